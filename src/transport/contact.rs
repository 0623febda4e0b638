//! When a peer was last heard, and under which name.
//!
//! Any frame of the peer counts. A leader and its followers exchange heartbeats, but followers have
//! no messages for each other. So a member pings a peer that sends no messages: see `session`.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crate::net::dial::Gauge;
use crate::os::sync::MutexExt;
use crate::os::timer::sleep_aligned;
use crate::raft::types::NodeId;

/// A peer that is silent for longer counts as unreachable. Members exchange frames twice a second,
/// which leaves a margin for late ones. A dead member is detected within a second.
const SILENCE_MAX: Duration = Duration::from_millis(800);

/// A peer whose last message is not older than this needs no additional pings.
const MESSAGE_AGE_MAX: Duration = Duration::from_millis(100);

/// How many times a peer is looked at within the limit of its silence.
const SILENCE_STEPS: u32 = 6;

/// Minimum bytes that count as a transfer: the host of a frozen peer acknowledges heartbeats too.
const TRANSFER_BYTES: u64 = 8 << 10;

/// The connections that this member has dialled to one peer. On a congested link, a transfer on one
/// of them can starve the others for seconds.
#[derive(Debug, Default)]
pub(super) struct Gauges {
    pub(super) control: Gauge,
    pub(super) bulk: Gauge,
    pub(super) snapshot: Gauge,
}

/// When the last frames of one peer came, in microseconds since the start. Zero if none came.
#[derive(Debug, Default)]
pub struct Contact {
    /// Any frame.
    frame_us: AtomicU64,
    /// A frame that is neither a ping nor the answer to one.
    message_us: AtomicU64,
    has_stopped: AtomicBool,
    name: Mutex<Option<String>>,
    pub(super) gauges: Gauges,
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

    /// Waits until the peer has sent no frame for `limit`, and no transfer has moved either.
    pub(super) async fn silence(&self, limit: Duration) -> String {
        self.silence_of(&self.frame_us, limit).await
    }

    /// The same for the frames of one connection, each of which changes `frames`.
    pub(super) async fn silence_of(&self, frames: &AtomicU64, limit: Duration) -> String {
        let Gauges { control, bulk, snapshot } = &self.gauges;
        let moved = || [control, bulk, snapshot].map(Gauge::moved_bytes).iter().sum();
        standstill(|| frames.load(Ordering::Relaxed), moved, limit).await;
        format!("the peer has been silent for {limit:?}")
    }

    /// Whether messages are frequent enough to make pings redundant.
    pub fn has_recent_message(&self, now_us: u64) -> bool {
        age(&self.message_us, now_us).is_some_and(|age| age <= MESSAGE_AGE_MAX)
    }
}

/// Waits until neither `frames` nor `moved_bytes` has moved for `limit`. It counts steps
/// instead of reading the clock, so a pause of this process costs the peer one step.
async fn standstill(frames: impl Fn() -> u64, moved_bytes: impl Fn() -> u64, limit: Duration) {
    let (mut seen, mut steps, mut since_bytes) = (frames(), 0, None);
    while steps < SILENCE_STEPS {
        sleep_aligned(limit / SILENCE_STEPS).await;
        let before = std::mem::replace(&mut seen, frames());
        if seen != before {
            (steps, since_bytes) = (0, None);
            continue;
        }
        let bytes = moved_bytes();
        steps += 1;
        if bytes.abs_diff(*since_bytes.get_or_insert(bytes)) >= TRANSFER_BYTES {
            (steps, since_bytes) = (0, Some(bytes));
        }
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
    async fn peer_is_silent_only_without_frames_and_without_a_transfer() {
        for (frames_per_min, bytes_per_s, is_silent, case) in [
            (0, 0, true, "the host is gone"),
            (0, 2000, true, "the host of a frozen peer takes heartbeats"),
            (0, 12_500, false, "a transfer starves the frames"),
            (24, 0, false, "frames are rare"),
        ] {
            let start = tokio::time::Instant::now();
            let ms = || start.elapsed().as_millis() as u64;
            let (frames, bytes) = (|| ms() * frames_per_min / 60_000, || ms() * bytes_per_s / 1000);
            let waiting = standstill(frames, bytes, Duration::from_secs(3));
            let outcome = tokio::time::timeout(Duration::from_mins(1), waiting).await;
            assert_eq!(outcome.is_ok(), is_silent, "{case}");
        }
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
