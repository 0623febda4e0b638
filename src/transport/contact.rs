//! Tracks when a peer's last frame arrived, and the name that the peer announced.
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

/// After a message from a peer arrives, no extra liveness pings are sent to that peer for this
/// long.
const MESSAGE_AGE_MAX: Duration = Duration::from_millis(100);

/// How many times a peer's activity is checked within one silence timeout.
const SILENCE_STEPS: u32 = 6;

/// The minimum traffic, in bytes, that shows that a peer is alive. Less traffic proves nothing,
/// because the kernel of a frozen peer still acknowledges heartbeat packets.
const TRANSFER_BYTES: u64 = 8 << 10;

/// The byte counts of the connections with one peer. They are checked together, because on a
/// congested link a transfer on one connection can starve the others for seconds.
#[derive(Debug, Default)]
pub(super) struct Gauges {
    pub(super) control: Gauge,
    pub(super) bulk: Gauge,
    pub(super) snapshot: Gauge,
    /// Only a tunnel's received bytes count. The kernel of a frozen peer acknowledges forwarded
    /// calls until its buffer is full, which can take a minute.
    pub(super) tunnel: Gauge,
    /// The bulk connection that the peer has dialled. It carries the entries of a peer that this
    /// member cannot dial.
    pub(super) accepted_bulk: Gauge,
    /// The counts when [`Self::has_delivered`] last returned true.
    delivered: Mutex<[u64; 3]>,
}

impl Gauges {
    fn moved_bytes(&self) -> u64 {
        let lanes = [&self.control, &self.bulk, &self.snapshot];
        lanes.map(Gauge::moved_bytes).iter().sum::<u64>() + self.tunnel.received_bytes()
    }

    pub(super) fn has_delivered(&self) -> bool {
        let lanes = [&self.bulk, &self.accepted_bulk, &self.snapshot];
        has_grown(&mut self.delivered.locked(), lanes.map(Gauge::acknowledged_bytes))
    }
}

/// Whether the `counts` of some connections show a transfer since the counts `before`, which they
/// then replace. A count starts over with each connection, so handshakes do not add up.
fn has_grown(before: &mut [u64; 3], counts: [u64; 3]) -> bool {
    *before = std::array::from_fn(|lane| before[lane].min(counts[lane]));
    let is_transfer = counts.iter().sum::<u64>() - before.iter().sum::<u64>() >= TRANSFER_BYTES;
    if is_transfer {
        *before = counts;
    }
    is_transfer
}

/// When the last frames of one peer came, in microseconds since the start. Zero if none came.
#[derive(Debug, Default)]
pub(crate) struct Contact {
    /// When the last frame of any kind arrived.
    frame_us: AtomicU64,
    /// When the last frame other than a ping or a pong arrived.
    message_us: AtomicU64,
    /// When the first heartbeat since the last ping or pong arrived.
    unconfirmed_us: AtomicU64,
    /// Whether a heartbeat was refused since the last ping or pong.
    is_one_way: AtomicBool,
    has_stopped: AtomicBool,
    name: Mutex<Option<String>>,
    pub(super) gauges: Gauges,
}

impl Contact {
    /// Stores the peer's name, escaped for the log because the peer can choose any text.
    pub(super) fn introduced_as(&self, name: &str) {
        *self.name.locked() = Some(name.escape_debug().to_string());
    }

    /// The peer's name for the log, or `member <id>` if it has announced none.
    pub(super) fn name(&self, id: NodeId) -> String {
        self.name.locked().clone().unwrap_or_else(|| format!("member {id}"))
    }

    /// Records the arrival of a ping or a pong.
    pub(crate) fn ping_came(&self, now_us: u64) {
        self.frame_us.store(now_us.max(1), Ordering::Relaxed);
        self.unconfirmed_us.store(0, Ordering::Relaxed);
        self.is_one_way.store(false, Ordering::Relaxed);
    }

    /// Records the arrival of a frame other than a ping or a pong.
    pub(crate) fn message_came(&self, now_us: u64) {
        self.frame_us.store(now_us.max(1), Ordering::Relaxed);
        self.message_us.store(now_us.max(1), Ordering::Relaxed);
    }

    /// Records the arrival of a heartbeat. Returns false if heartbeats have come for `limit`
    /// without a sign that the peer hears this member.
    ///
    /// Pings and pongs are such signs, because a peer pings only on a connection that answers.
    /// Example: the link from follower 3 to leader 1 drops everything. If member 3 still took the
    /// heartbeats, it would call itself ready, although none of its writes reach the leader.
    pub(super) fn accepts_heartbeat(&self, now_us: u64, limit: Duration) -> bool {
        let unconfirmed = age(&self.unconfirmed_us, now_us);
        if unconfirmed.is_none() {
            self.unconfirmed_us.store(now_us.max(1), Ordering::Relaxed);
        }
        let is_one_way = unconfirmed.is_some_and(|unconfirmed| unconfirmed > limit);
        self.is_one_way.store(is_one_way, Ordering::Relaxed);
        !is_one_way
    }

    /// Notes whether the peer has announced its stop since it was last connected.
    pub(super) fn set_stopped(&self, has_stopped: bool) {
        self.has_stopped.store(has_stopped, Ordering::Relaxed);
    }

    pub(super) fn has_stopped(&self) -> bool {
        self.has_stopped.load(Ordering::Relaxed)
    }

    /// The time since the last frame. None if none came.
    pub(crate) fn age(&self, now_us: u64) -> Option<Duration> {
        age(&self.frame_us, now_us)
    }

    /// Whether the last frame is recent enough to consider the peer alive. Frames over a one-way
    /// link do not count.
    pub(crate) fn is_recent(&self, now_us: u64) -> bool {
        self.age(now_us).is_some_and(|age| age <= SILENCE_MAX)
            && !self.is_one_way.load(Ordering::Relaxed)
    }

    /// Waits until the peer has been silent for `limit`: no frame has arrived, and no transfer has
    /// progressed. Returns the reason for the log.
    pub(super) async fn silence(&self, limit: Duration) -> String {
        self.silence_of(&self.frame_us, limit).await
    }

    /// Like [`Self::silence`], but detects incoming frames by changes of the counter `frames`. This
    /// lets the caller watch a single connection.
    pub(super) async fn silence_of(&self, frames: &AtomicU64, limit: Duration) -> String {
        let moved = || self.gauges.moved_bytes();
        wait_for_stall(|| frames.load(Ordering::Relaxed), moved, limit).await;
        format!("the peer has been silent for {limit:?}")
    }

    /// Whether the peer has sent a message so recently that no ping is needed to check that it is
    /// alive.
    pub(crate) fn has_recent_message(&self, now_us: u64) -> bool {
        age(&self.message_us, now_us).is_some_and(|age| age <= MESSAGE_AGE_MAX)
    }
}

/// Waits until neither `frames` nor `moved_bytes` has advanced for `limit`. Time is measured by
/// counting short sleeps, so that a long pause of this process counts as only one sleep.
async fn wait_for_stall(frames: impl Fn() -> u64, moved_bytes: impl Fn() -> u64, limit: Duration) {
    let mut seen = frames();
    let mut steps = 0;
    let mut since_bytes = None;
    while steps < SILENCE_STEPS {
        sleep_aligned(limit / SILENCE_STEPS).await;
        let before = std::mem::replace(&mut seen, frames());
        if seen != before {
            steps = 0;
            since_bytes = None;
            continue;
        }
        let bytes = moved_bytes();
        steps += 1;
        if bytes.abs_diff(*since_bytes.get_or_insert(bytes)) >= TRANSFER_BYTES {
            steps = 0;
            since_bytes = Some(bytes);
        }
    }
}

fn age(at_us: &AtomicU64, now_us: u64) -> Option<Duration> {
    let at_us = at_us.load(Ordering::Relaxed);
    // Saturate, because a frame may have arrived since the caller read the clock.
    (at_us > 0).then(|| Duration::from_micros(now_us.saturating_sub(at_us)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND_US: u64 = 1_000_000;

    #[test]
    fn peer_counts_as_unreachable_after_one_second_without_a_frame() {
        let contact = Contact::default();
        assert_eq!((contact.age(5), contact.is_recent(5)), (None, false), "no frame yet");
        contact.ping_came(0);
        assert!(contact.is_recent(SECOND_US / 2), "the next ping may be late");
        assert!(!contact.is_recent(SECOND_US));
        contact.message_came(SECOND_US);
        assert_eq!(contact.age(SECOND_US + 7), Some(Duration::from_micros(7)));
        assert!(contact.is_recent(SECOND_US));
    }

    #[tokio::test(start_paused = true)]
    async fn peer_counts_as_alive_while_frames_arrive_or_a_transfer_progresses() {
        for (frames_per_min, bytes_per_s, is_silent, case) in [
            (0, 0, true, "the host is gone"),
            (0, 2000, true, "the kernel of a frozen peer acknowledges heartbeats"),
            (0, 12_500, false, "a transfer starves the frames"),
            (24, 0, false, "frames are rare"),
        ] {
            let start = tokio::time::Instant::now();
            let ms = || start.elapsed().as_millis() as u64;
            let frames = || ms() * frames_per_min / 60_000;
            let bytes = || ms() * bytes_per_s / 1000;
            let waiting = wait_for_stall(frames, bytes, Duration::from_secs(3));
            let outcome = tokio::time::timeout(Duration::from_mins(1), waiting).await;
            assert_eq!(outcome.is_ok(), is_silent, "{case}");
        }
    }

    #[test]
    fn slow_transfer_counts_as_delivery_but_repeated_handshakes_do_not() {
        for (snapshot_counts, expected, case) in [
            ([3000, 6000, 9000, 12_000], [false, false, true, false], "a slow transfer"),
            ([5000, 0, 5000, 5000], [false; 4], "each attempt hangs after its handshake"),
            ([90_000, 90_000, 0, 9000], [true, false, false, true], "a second transfer"),
        ] {
            let mut before = [1 << 20, 0, 0];
            let found = snapshot_counts.map(|count| has_grown(&mut before, [1 << 20, 0, count]));
            assert_eq!(found, expected, "{case}");
        }
    }

    #[test]
    fn ping_from_a_peer_does_not_update_the_time_of_its_last_raft_message() {
        let contact = Contact::default();
        contact.ping_came(SECOND_US);
        assert!(!contact.has_recent_message(SECOND_US));
        contact.message_came(SECOND_US);
        assert!(contact.has_recent_message(SECOND_US + 50_000));
        assert!(!contact.has_recent_message(2 * SECOND_US));
    }

    #[test]
    fn heartbeats_are_accepted_only_while_pings_show_that_the_peer_hears_this_member() {
        let contact = Contact::default();
        let accepts = |second: u64| {
            contact.message_came(second * SECOND_US);
            contact.accepts_heartbeat(second * SECOND_US, Duration::from_secs(6))
        };
        assert_eq!([100, 106, 107].map(accepts), [true, true, false]);
        assert!(!contact.is_recent(107 * SECOND_US));
        contact.ping_came(108 * SECOND_US);
        assert!(contact.is_recent(108 * SECOND_US));
        assert!(accepts(900), "time without heartbeats does not count");
    }
}
