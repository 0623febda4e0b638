//! Helpers for commands: printing results and errors, and running async code.

use std::io::{self, Write as _};
use std::process::ExitCode;

use crate::output::{exit, log};

pub(super) fn say(line: &str) {
    log::print(&mut io::stdout(), line);
}

/// Prints one line of a result. Ignores a closed pipe, as with `| head`, and returns any other
/// write error.
pub(super) fn deliver(line: &str) -> Result<(), String> {
    match writeln!(io::stdout(), "{line}") {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(format!("cannot write to standard output: {error}"))
        }
        _ => Ok(()),
    }
}

/// Prints `text` as a command's result. The exit code is a failure if the text cannot be written.
pub fn answer(text: &str) -> ExitCode {
    deliver(text).map_or_else(|why| complain(exit::DISK, &why), |()| ExitCode::from(exit::CLEAN))
}

pub(super) fn complain(code: u8, why: &str) -> ExitCode {
    log::print(&mut io::stderr(), why);
    ExitCode::from(code)
}

/// Runs `work` on a new runtime. If the runtime cannot start, prints the reason and returns the
/// exit code.
pub(super) fn block_on<T>(work: impl Future<Output = T>) -> Result<T, ExitCode> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| complain(exit::BUG, &error.to_string()))?;
    let done = runtime.block_on(work);
    // Shut down in the background, because a drop would wait for pending DNS lookups.
    runtime.shutdown_background();
    Ok(done)
}
