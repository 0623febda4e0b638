//! What a command prints, and the runtime on which it waits.

use std::io;
use std::process::ExitCode;

use crate::process::{exit, log};

pub(super) fn say(line: &str) {
    log::print(&mut io::stdout(), line);
}

pub(super) fn complain(code: u8, why: &str) -> ExitCode {
    log::print(&mut io::stderr(), why);
    ExitCode::from(code)
}

/// Runs `work` to its end. The error is the exit code, and its reason has been printed.
pub(super) fn block_on<T>(work: impl Future<Output = T>) -> Result<T, ExitCode> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| complain(exit::BUG, &error.to_string()))?;
    let done = runtime.block_on(work);
    // Dropping the runtime would wait until every name is resolved.
    runtime.shutdown_background();
    Ok(done)
}
