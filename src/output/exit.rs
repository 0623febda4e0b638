//! The exit codes of the process. They are those of `sysexits.h`, where one fits.

use tracing::error;

use crate::storage;

use super::log;

/// The node was stopped by a signal, or removed from the cluster.
pub(crate) const CLEAN: u8 = 0;
/// The result of `raft-node health` for a node that is not healthy.
pub(crate) const UNHEALTHY: u8 = 1;
/// A command found something that needs the operator's attention. For example, `raft-node etcd
/// --check` has concerns about a start, or an undo could not write some keys.
pub(crate) const NEEDS_ATTENTION: u8 = 1;
/// A port is in use, or its address is not on this machine yet. A later start may succeed, for
/// example once the previous process has exited.
pub(crate) const PORT_UNAVAILABLE: u8 = 69;
/// A bug: an assertion failed, or the data on the disk are intact and yet invalid.
pub const BUG: u8 = 70;
/// The disk failed, or its data are damaged or out of date.
pub(crate) const DISK: u8 = 74;
/// The disk is full. The node can start again once space is freed.
pub(crate) const DISK_FULL: u8 = 75;
/// The configuration is wrong. Nothing was started.
pub const CONFIGURATION: u8 = 78;

/// The exit code for `error`.
pub(crate) fn of_storage(error: &storage::Error) -> u8 {
    if error.is_full() { DISK_FULL } else { DISK }
}

/// Logs `why` regardless of the log level, and exits at once, so that no further request is
/// acknowledged.
pub(crate) fn fatal(code: u8, why: &str) -> ! {
    if tracing::enabled!(tracing::Level::ERROR) {
        error!(exit_code = code, "{why}");
    } else {
        log::write_unfiltered(why);
    }
    log::flush();
    std::process::exit(i32::from(code))
}

/// Makes every panic, on any thread, end the process after it is logged. A member that has lost one
/// of its threads must not look alive.
pub fn assertions_end_the_process() {
    std::panic::set_hook(Box::new(|panic| {
        let place = panic.location().map_or_default(ToString::to_string);
        let message = panic.payload_as_str().unwrap_or("assertion failed");
        let backtrace = std::backtrace::Backtrace::capture();
        fatal(BUG, &format!("bug at {place}: {message}\n{backtrace}"));
    }));
}
