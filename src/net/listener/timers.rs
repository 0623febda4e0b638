//! Timeouts that restart whenever bytes are transferred.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

use super::traffic::{Direction, Progress, Traffic};

/// The time without a request or a reply after which hyper pings a client.
pub(crate) const PING_INTERVAL: Duration = Duration::from_secs(30);

/// The idle time after which hyper has certainly sent a ping.
pub(super) const PINGED_AFTER: Duration = PING_INTERVAL.saturating_add(Duration::from_secs(5));

/// The idle time after which the peer port pings a connection. `PEER_PINGED_AFTER` adds a margin
/// for sending the ping. Members call each other every 5 s, so only unused connections are pinged.
pub(crate) const PEER_PING_INTERVAL: Duration = Duration::from_secs(6);
pub(super) const PEER_PINGED_AFTER: Duration = Duration::from_secs(7);

/// How many times a timer looks for progress within its timeout.
const STEPS: u32 = 10;

/// A timer that expires once no bytes have been transferred for the length of its timeout. It
/// checks in steps, so it may expire up to one step late.
///
/// Time is measured by counting these steps. So a long pause of this process counts as only one
/// step, and does not make the client time out.
#[derive(Debug)]
pub(crate) struct StallTimer {
    progress: Progress,
    step: Duration,
    steps_left: u32,
    timer: Pin<Box<Sleep>>,
}

impl StallTimer {
    pub(crate) fn new(progress: Progress, timeout: Duration) -> Self {
        let step = timeout / STEPS;
        Self { progress, step, steps_left: STEPS, timer: Box::pin(sleep(step)) }
    }

    pub(crate) fn poll_expired(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while self.steps_left > 0 {
            ready!(self.timer.as_mut().poll(cx));
            let has_advanced = self.progress.has_advanced();
            self.steps_left = if has_advanced { STEPS } else { self.steps_left - 1 };
            self.timer.as_mut().reset(Instant::now() + self.step);
        }
        Poll::Ready(())
    }
}

/// How long a client of HTTP/2 may leave a ping unanswered.
#[derive(Clone, Copy, Debug)]
pub(super) struct PingLimit {
    /// The idle time after which the server has certainly sent a ping.
    pub(super) sent_after: Duration,
    pub(super) reply: Duration,
}

/// Expires when a client neither replies to a ping nor reads any data. It replaces hyper's ping
/// timeout, which keeps running while the ping is queued behind a response.
#[derive(Debug)]
pub(super) struct PingTimer {
    limit: PingLimit,
    /// When the client last sent anything.
    last_read: Instant,
    silence: Pin<Box<Sleep>>,
    reply: Option<StallTimer>,
}

impl PingTimer {
    pub(super) fn new(limit: PingLimit) -> Self {
        let silence = Box::pin(sleep(limit.sent_after));
        Self { limit, last_read: Instant::now(), silence, reply: None }
    }

    pub(super) fn on_read(&mut self) {
        self.last_read = Instant::now();
        self.reply = None;
    }

    pub(super) fn poll_expired(&mut self, cx: &mut Context<'_>, traffic: &Traffic) -> Poll<()> {
        while self.reply.is_none() {
            ready!(self.silence.as_mut().poll(cx));
            if self.last_read.elapsed() >= self.limit.sent_after {
                break;
            }
            self.silence.as_mut().reset(self.last_read + self.limit.sent_after);
        }
        let begin = || StallTimer::new(traffic.progress(Direction::ToClient), self.limit.reply);
        self.reply.get_or_insert_with(begin).poll_expired(cx)
    }
}
