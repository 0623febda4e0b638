//! The output that all commands have in common: the log and the exit code.

pub mod exit;
pub mod log;
