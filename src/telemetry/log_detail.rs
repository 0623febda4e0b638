//! Chooses the log level of detailed events, such as single votes, role changes and connections.
//!
//! A text log is for people, and has these details at `debug`. A JSON log feeds queries and alerts
//! that select events by their message and fields, so it has them at `info`.

use std::sync::atomic::{AtomicBool, Ordering};

static AT_INFO: AtomicBool = AtomicBool::new(false);

/// From now on, logs the events of the `detail!` macro at `info` instead of `debug`.
pub(crate) fn raise_to_info() {
    AT_INFO.store(true, Ordering::Relaxed);
}

pub(crate) fn is_at_info() -> bool {
    AT_INFO.load(Ordering::Relaxed)
}

/// Logs at `info` in a JSON log, and at `debug` otherwise. Takes the arguments of `tracing::info!`.
macro_rules! detail {
    ($($argument:tt)*) => {
        if $crate::telemetry::log_detail::is_at_info() {
            tracing::info!($($argument)*);
        } else {
            tracing::debug!($($argument)*);
        }
    };
}
pub(crate) use detail;
