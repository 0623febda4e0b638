//! Starts and stops threads and tokio runtimes, and reports when the system refuses to start one.

use std::io;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::task::spawn_blocking;

/// How long a runtime's shutdown waits for threads that are blocked on disk I/O or DNS.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(1);

/// The system is out of threads or sockets.
#[derive(Debug, thiserror::Error)]
#[error("cannot {what}: {source}")]
pub struct SystemError {
    /// The operation that failed.
    pub what: &'static str,
    /// The error of the system.
    pub source: io::Error,
}

/// Starts a thread of the process.
pub(crate) fn start_thread(
    name: &'static str,
    work: impl FnOnce() + Send + 'static,
) -> Result<JoinHandle<()>, SystemError> {
    let spawned = thread::Builder::new().name(name.to_owned()).spawn(work);
    spawned.map_err(|source| SystemError { what: "start a thread", source })
}

/// tokio's `event_interval`: a thread polls for I/O and for wake-ups from other threads after this
/// many tasks. A large response is sent by tasks that are always ready, each for about 0.1 ms. With
/// the default of 61, a concurrent small request would wait 6 ms.
const TASKS_BETWEEN_EVENTS: u32 = 8;

/// Starts a runtime with timers and sockets.
pub(crate) fn runtime(mut builder: Builder) -> Result<Runtime, SystemError> {
    builder.event_interval(TASKS_BETWEEN_EVENTS).global_queue_interval(TASKS_BETWEEN_EVENTS);
    let built = builder.enable_all().build();
    built.map_err(|source| SystemError { what: "start a runtime", source })
}

/// Shuts a runtime down, waiting only briefly for blocked threads. Dropping it would wait for every
/// DNS lookup. Abandoning a disk write is safe, because nothing relies on a write before its
/// completion is reported.
pub(crate) fn end_runtime(runtime: Runtime) {
    runtime.shutdown_timeout(BLOCKED_TIMEOUT);
}

/// Runs `work`, which may wait for the disk, on another thread, so that no event loop waits.
pub(crate) async fn off_loop<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    spawn_blocking(work).await.map_err(io::Error::other)?
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn runtime_shutdown_does_not_wait_for_a_blocked_thread() {
        const TIMEOUT: Duration = Duration::from_mins(1);
        let runtime = runtime(Builder::new_current_thread()).expect("the runtime starts");
        let (start, started) = mpsc::channel();
        let (answer, answered) = mpsc::channel::<()>();
        let resolving = runtime.spawn_blocking(move || {
            start.send(()).expect("the test waits");
            answered.recv_timeout(TIMEOUT)
        });
        started.recv().expect("the blocking task starts");
        end_runtime(runtime);
        assert!(!resolving.is_finished(), "the shutdown must not wait for the blocked thread");
        drop(answer);
    }
}
