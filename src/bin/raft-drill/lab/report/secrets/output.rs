//! The lab's terminal, which shows no secret.

use super::redact;
use crate::shared::output;

pub use output::table_lines;

/// Prints one line of the report to standard output.
pub fn line(text: &str) {
    output::line(&redact(text));
}

/// Prints one line of progress to standard error.
pub fn progress(text: &str) {
    output::progress(&redact(text));
}

/// Prints one of the lab's own variables. The user needs its value, also if that is a password.
pub fn export(name: &str, quoted_value: &str) {
    output::line(&format!("export {name}={quoted_value}"));
}
