//! What a command prints, and the runtime on which it waits.

use std::io::{self, Write as _};
use std::process::ExitCode;

use crate::output::{exit, log};

pub(super) fn say(line: &str) {
    log::print(&mut io::stdout(), line);
}

/// Prints a line of a result. A reader that has left, as after `| head`, wants no more; any other
/// error has lost the result.
pub(super) fn deliver(line: &str) -> Result<(), String> {
    match writeln!(io::stdout(), "{line}") {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(format!("cannot write to standard output: {error}"))
        }
        _ => Ok(()),
    }
}

/// Prints the result of a command whose whole work is that text.
pub fn answer(text: &str) -> ExitCode {
    deliver(text).map_or_else(|why| complain(exit::DISK, &why), |()| ExitCode::from(exit::CLEAN))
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
