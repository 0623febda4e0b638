//! Defences against abuse of HTTP/2, for connections that `frame_filter` has singled out.
//!
//! - A client's frames cost credit, and responses earn it back. A connection that runs out of
//!   credit is paused until the port's token bucket covers the debt. No request is refused.
//! - Unfinished header blocks are limited in number and duration, because each takes up to 1 MiB.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Sleep, sleep};

use super::connections::UnfinishedHeaders;

/// The maximum time from the first frame of a header block to its end.
pub(super) const HEADERS_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a flooding connection may be paused in total before it is closed. Without this limit, a
/// dead client's connection would stay open until all its buffered bytes had been read.
const FLOOD_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct FloodControl {
    pause: Option<Pin<Box<Sleep>>>,
    paused_for: Duration,
    /// Whether the server has written to the client since reading was last paused. A flood counts
    /// as over only after such a write. Before it, an empty socket proves nothing, because a dead
    /// client's kernel keeps sending buffered data until it gets a response.
    is_answered: bool,
    unfinished: Option<Unfinished>,
}

struct Unfinished {
    stream: u32,
    timeout: Pin<Box<Sleep>>,
    _permit: UnfinishedHeaders,
}

impl FloodControl {
    /// Stops reading for `wait`. Fails if the flood has lasted too long.
    pub(super) fn pause(&mut self, wait: Duration) -> io::Result<()> {
        let left = FLOOD_TIMEOUT.saturating_sub(self.paused_for);
        if left.is_zero() {
            return Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "the client keeps sending too many HTTP/2 frames",
            ));
        }
        self.paused_for += wait;
        self.is_answered = false;
        self.pause = Some(Box::pin(sleep(wait.min(left))));
        Ok(())
    }

    pub(super) fn poll_resumed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(cx));
            self.pause = None;
        }
        Poll::Ready(())
    }

    pub(super) fn on_write(&mut self) {
        self.is_answered = true;
    }

    pub(super) fn on_empty_socket(&mut self) {
        if self.is_answered {
            self.paused_for = Duration::ZERO;
        }
    }

    /// Enforces the limits on an unfinished header block. `unfinished` is its stream id, if there
    /// is such a block. Fails if the block has timed out, or if `permit` returns `None`.
    pub(super) fn check_headers(
        &mut self,
        cx: &mut Context<'_>,
        unfinished: Option<u32>,
        permit: impl FnOnce() -> Option<UnfinishedHeaders>,
    ) -> io::Result<()> {
        self.unfinished.take_if(|known| Some(known.stream) != unfinished);
        let Some(stream) = unfinished else { return Ok(()) };
        let known = if let Some(known) = &mut self.unfinished {
            known
        } else {
            let too_many = || io::Error::other("too many connections have unfinished headers");
            let timeout = Box::pin(sleep(HEADERS_TIMEOUT));
            let new = Unfinished { stream, timeout, _permit: permit().ok_or_else(too_many)? };
            self.unfinished.insert(new)
        };
        if known.timeout.as_mut().poll(cx).is_ready() {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for headers"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::sync::Arc;
    use std::task::Waker;

    use super::*;
    use crate::net::listener::Connections;
    use crate::telemetry::metrics::PortMetrics;

    #[tokio::test(start_paused = true)]
    async fn port_allows_at_most_64_connections_with_unfinished_http2_headers() {
        let port = Arc::new(Connections::new("clients", 1, PortMetrics::default()));
        let slot = poll_fn(|cx| port.poll_slot(None, cx)).await.expect("a free slot");
        let cx = &mut Context::from_waker(Waker::noop());
        let mut begin = || {
            let mut control = FloodControl::default();
            control.check_headers(cx, Some(1), || slot.wait_for_headers()).ok().map(|()| control)
        };
        let mut waiting: Vec<_> = std::iter::from_fn(&mut begin).take(1000).collect();
        assert_eq!(waiting.len(), 64);
        let cx = &mut Context::from_waker(Waker::noop());
        tokio::time::advance(2 * HEADERS_TIMEOUT).await;
        waiting[0]
            .check_headers(cx, None, || panic!("no permit is needed"))
            .expect("finished headers do not time out");
        waiting[1]
            .check_headers(cx, Some(1), || panic!("the permit is already held"))
            .expect_err("unfinished headers time out");
        assert!(begin().is_some(), "a permit is free again");
    }

    #[tokio::test(start_paused = true)]
    async fn connection_is_closed_when_its_http2_frame_flood_does_not_stop() {
        for (is_answered, is_read) in [(false, false), (true, false), (false, true), (true, true)] {
            let mut control = FloodControl::default();
            let mut pauses = 0;
            while pauses < 20 && control.pause(Duration::from_secs(1)).is_ok() {
                poll_fn(|cx| control.poll_resumed(cx)).await;
                pauses += 1;
                if is_answered {
                    control.on_write();
                }
                if is_read {
                    control.on_empty_socket();
                }
            }
            assert_eq!(pauses, if is_answered && is_read { 20 } else { 5 });
        }
    }
}
