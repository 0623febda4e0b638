//! Batches the responses of one connection into one socket write, on a multi-threaded runtime.
//!
//! That runtime runs a newly woken task first. Each response wakes its connection's task, so each
//! would cost its own system call. A single-threaded runtime runs tasks in FIFO order, which
//! batches the responses anyway.

use std::future::poll_fn;
use std::task::Poll;

use futures_util::FutureExt;
use tokio::runtime::{Handle, RuntimeFlavor};

/// Runs `connection`. While `is_busy` returns true, yields to other tasks before each poll.
pub(super) fn batching<F: Future>(
    connection: F,
    is_busy: impl Fn() -> bool,
) -> impl Future<Output = F::Output> {
    let has_threads = Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread;
    let (mut connection, mut yields) = (Box::pin(connection), false);
    poll_fn(move |cx| {
        yields = has_threads && !yields && is_busy();
        if yields {
            // A task that wakes itself goes to the end of the queue.
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        connection.poll_unpin(cx)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn connection_yields_to_other_tasks_only_when_it_is_busy() {
        assert_eq!(batching(async { 7 }, || false).now_or_never(), Some(7));
        assert_eq!(batching(async { 7 }, || true).now_or_never(), None);
        assert_eq!(batching(async { 7 }, || true).await, 7);
    }

    #[tokio::test]
    async fn response_batching_is_disabled_on_a_single_threaded_runtime() {
        assert_eq!(batching(async { 7 }, || true).now_or_never(), Some(7));
    }
}
