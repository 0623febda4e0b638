//! When a peer was last heard, and under which name.
//!
//! Any frame of the peer counts. A leader and its followers exchange heartbeats, but followers have
//! no messages for each other. So a member pings a peer that sends no messages: see `session`.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crate::raft::types::NodeId;
use crate::sync::MutexExt;

/// A peer that is silent for longer counts as unreachable. Members exchange frames twice a second,
/// which leaves a margin for late ones. A dead member is detected within a second.
const SILENCE_MAX: Duration = Duration::from_millis(800);

/// A peer whose last message is not older than this needs no additional pings.
const MESSAGE_AGE_MAX: Duration = Duration::from_millis(100);

/// How many times [`Contact::silence`] looks for a frame within its limit.
const SILENCE_STEPS: u32 = 6;

/// When the last frames of one peer came, in microseconds since the start. Zero if none came.
#[derive(Debug, Default)]
pub struct Contact {
    /// Any frame.
    frame_us: AtomicU64,
    /// A frame that is neither a ping nor the answer to one.
    message_us: AtomicU64,
    has_stopped: AtomicBool,
    name: Mutex<Option<String>>,
}

impl Contact {
    /// Peers choose their names, so `name` is escaped for the log.
    pub(super) fn introduced_as(&self, name: &str) {
        *self.name.locked() = Some(name.escape_debug().to_string());
    }

    /// What a line of the log calls the peer `id`.
    pub(super) fn name(&self, id: NodeId) -> String {
        self.name.locked().clone().unwrap_or_else(|| format!("member {id}"))
    }

    /// Notes a ping, or the answer to one.
    pub fn ping_came(&self, now_us: u64) {
        self.frame_us.store(now_us.max(1), Ordering::Relaxed);
    }

    /// Notes any other frame.
    pub fn message_came(&self, now_us: u64) {
        self.ping_came(now_us);
        self.message_us.store(now_us.max(1), Ordering::Relaxed);
    }

    /// Notes whether the peer has announced its stop since it was last connected.
    pub(super) fn set_stopped(&self, has_stopped: bool) {
        self.has_stopped.store(has_stopped, Ordering::Relaxed);
    }

    pub(super) fn has_stopped(&self) -> bool {
        self.has_stopped.load(Ordering::Relaxed)
    }

    /// The time since the last frame. None if none came.
    pub fn age(&self, now_us: u64) -> Option<Duration> {
        age(&self.frame_us, now_us)
    }

    /// Whether the last frame is recent enough for a peer that is alive.
    pub fn is_recent(&self, now_us: u64) -> bool {
        self.age(now_us).is_some_and(|age| age <= SILENCE_MAX)
    }

    /// Waits until no frame has come for `limit`, and returns that as a reason. It counts steps
    /// instead of reading the clock, so a pause of this process costs the peer one step.
    pub(super) async fn silence(&self, limit: Duration) -> String {
        let (mut seen_us, mut steps) = (self.frame_us.load(Ordering::Relaxed), 0);
        while steps < SILENCE_STEPS {
            tokio::time::sleep(limit / SILENCE_STEPS).await;
            let before_us = std::mem::replace(&mut seen_us, self.frame_us.load(Ordering::Relaxed));
            steps = if seen_us == before_us { steps + 1 } else { 0 };
        }
        format!("the peer has been silent for {limit:?}")
    }

    /// Whether messages are frequent enough to make pings redundant.
    pub fn has_recent_message(&self, now_us: u64) -> bool {
        age(&self.message_us, now_us).is_some_and(|age| age <= MESSAGE_AGE_MAX)
    }
}

fn age(at_us: &AtomicU64, now_us: u64) -> Option<Duration> {
    let at_us = at_us.load(Ordering::Relaxed);
    // A frame may have come since the caller read the clock.
    (at_us > 0).then(|| Duration::from_micros(now_us.saturating_sub(at_us)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND_US: u64 = 1_000_000;

    #[test]
    fn a_silent_peer_is_not_recent_within_a_second() {
        let contact = Contact::default();
        assert_eq!((contact.age(5), contact.is_recent(5)), (None, false), "never heard");
        contact.ping_came(0);
        assert!(contact.is_recent(SECOND_US / 2), "the next ping may be late");
        assert!(!contact.is_recent(SECOND_US));
        contact.message_came(SECOND_US);
        assert_eq!(contact.age(SECOND_US + 7), Some(Duration::from_micros(7)));
        assert!(contact.is_recent(SECOND_US));
    }

    #[tokio::test(start_paused = true)]
    async fn silence_begins_again_with_each_frame() {
        let (contact, limit) = (Contact::default(), Duration::from_secs(3));
        let mut silence = std::pin::pin!(contact.silence(limit));
        for frame in 1..10 {
            let early = tokio::time::timeout(limit * 9 / 10, &mut silence).await;
            early.expect_err("the peer is slow");
            contact.ping_came(frame);
        }
        tokio::time::timeout(limit * 5 / 4, silence).await.expect("the peer is gone");
    }

    #[test]
    fn only_messages_suppress_pings() {
        let contact = Contact::default();
        contact.ping_came(SECOND_US);
        assert!(!contact.has_recent_message(SECOND_US));
        contact.message_came(SECOND_US);
        assert!(contact.has_recent_message(SECOND_US + 50_000));
        assert!(!contact.has_recent_message(2 * SECOND_US));
    }
}
