//! The leader's view of one follower (§5.3), and how fast it may send entries.
//!
//! ```text
//!           probe acknowledged                     log no longer reaches back
//!   Probe ───────────────────▶ Replicate    any ──────────────────────────────▶ Snapshot
//!     ▲                            │          ▲                                     │
//!     └──── rejected, link lost ───┘          └───── installed, failed, given up ───┘
//! ```
//!
//! Probe sends one message and waits; Replicate streams within a window counted in messages and in
//! bytes; Snapshot sends nothing. While a connection lasts, `matched` only grows, and `next` stays
//! beyond it, so no stale, reordered or repeated reply can undo an acknowledgement.
//!
//! A full queue may drop a message while the connection lasts. So if a follower replies to a
//! heartbeat and has not acknowledged everything, the leader sends an empty append after the last
//! entry that it sent: the follower rejects that if it lacks any of them. A slow disk is no reason
//! to send entries again.

use std::collections::VecDeque;

#[cfg(feature = "sim")]
use crate::raft::testing::state_encoding::StateEncoder;
use crate::raft::types::Index;

/// A follower or learner, as its leader sees it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Progress {
    matched: Index,
    next: Index,
    state: ProgressState,
    /// Ticks since the follower's last reply, not counting `missed_ticks`.
    pub(crate) ticks_since_contact: u32,
    /// The number of ticks that the leader missed because it was not running, counted since the
    /// follower's last reply.
    pub(crate) missed_ticks: u32,
    /// The latest ReadIndex heartbeat round that the follower confirmed.
    pub(crate) round_confirmed: u64,
    /// The commit index that was last sent to the follower.
    pub(crate) commit_sent: Index,
    /// Measures whether a learner keeps up with the log.
    pub(crate) catch_up: CatchUpRound,
    /// Whether the leader has already checked for lost appends in this heartbeat interval.
    pub(super) loss_checked: bool,
    /// The number of consecutive failed snapshot transfers.
    snapshot_failures: u32,
    /// Ticks until the next snapshot may be sent.
    pub(super) snapshot_rest_ticks: u32,
}

/// Measures whether a learner keeps up (thesis §4.2.1). A round ends when the learner holds all
/// entries that the leader had at its start. The learner keeps up if a round takes less than an
/// election timeout.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct CatchUpRound {
    goal: Index,
    ticks: u32,
    /// Whether the learner's previous catch-up round ended within an election timeout.
    kept_up: bool,
}

impl CatchUpRound {
    /// Adds one tick to the duration of the catch-up round, capped at `ticks_max`.
    pub(crate) fn tick(&mut self, ticks_max: u32) {
        self.ticks = self.ticks.saturating_add(1).min(ticks_max);
    }

    /// Begins the next catch-up round if the learner has reached the goal of the current round. The
    /// new goal is `last`, the leader's last index.
    pub(crate) fn advance(&mut self, matched: Index, last: Index, ticks_max: u32) {
        if matched >= self.goal {
            self.kept_up = self.ticks < ticks_max;
            self.goal = last;
            self.ticks = 0;
        }
    }

    /// Whether the learner keeps up with the log: its previous catch-up round ended in time, and
    /// the current round has lasted less than `ticks_max`.
    pub(crate) fn keeps_up(&self, ticks_max: u32) -> bool {
        self.kept_up && self.ticks < ticks_max
    }
}

/// Maximum number of doublings of the backoff after failed snapshots.
const SNAPSHOT_BACKOFF_DOUBLINGS_MAX: u32 = 6;

/// The replication state of a follower.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ProgressState {
    /// The last matching entry is unknown, so the leader sends one append at a time.
    Probe {
        /// The last index of the probe in flight, if any. Nothing more is sent until the follower
        /// replies.
        unanswered: Option<Index>,
    },
    /// A matching entry was found, so the leader streams appends without waiting for each reply.
    Replicate(Inflights),
    /// The follower waits for a snapshot.
    Snapshot {
        /// Ticks since the snapshot was asked for.
        waited_ticks: u32,
    },
}

/// Appends in flight, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Inflights {
    /// The last index and the size in bytes of each append.
    messages: VecDeque<(Index, usize)>,
    bytes: usize,
}

impl Inflights {
    /// Whether the window is full.
    pub(crate) fn is_full(&self, messages_max: usize, bytes_max: usize) -> bool {
        self.messages.len() >= messages_max || self.bytes >= bytes_max
    }

    /// Adds an append that ends with `last`.
    pub(crate) fn push(&mut self, last: Index, bytes: usize) {
        self.bytes += bytes;
        self.messages.push_back((last, bytes));
    }

    /// Removes the appends up to `index` from the window, once they are acknowledged.
    pub(crate) fn free_to(&mut self, index: Index) {
        while self.messages.front().is_some_and(|(last, _)| *last <= index) {
            let (_, bytes) = self.messages.pop_front().expect("the queue is not empty");
            self.bytes -= bytes;
        }
    }
}

impl Progress {
    /// The progress of a follower whose log is unknown. Probing starts at `next`.
    pub(crate) fn new(next: Index) -> Self {
        Self {
            matched: Index(0),
            next,
            state: ProgressState::Probe { unanswered: None },
            ticks_since_contact: 0,
            missed_ticks: 0,
            round_confirmed: 0,
            commit_sent: Index(0),
            catch_up: CatchUpRound { goal: next.prev(), ticks: 0, kept_up: false },
            loss_checked: false,
            snapshot_failures: 0,
            snapshot_rest_ticks: 0,
        }
    }

    /// The index up to which the follower durably holds the leader's log.
    pub(crate) fn matched(&self) -> Index {
        self.matched
    }

    /// The index of the next entry to send.
    pub(crate) fn next(&self) -> Index {
        self.next
    }

    /// The replication state.
    pub(crate) fn state(&self) -> &ProgressState {
        &self.state
    }

    /// The replication state, mutably.
    pub(super) fn state_mut(&mut self) -> &mut ProgressState {
        &mut self.state
    }

    /// Records the follower's acknowledgement up to `index`, which must be within the leader's log.
    pub(crate) fn confirm(&mut self, index: Index, log_base: Index) {
        self.matched = self.matched.max(index);
        self.next = self.next.max(self.matched.next());
        match &mut self.state {
            ProgressState::Replicate(window) => window.free_to(index),
            ProgressState::Probe { .. } => {
                self.next = self.matched.next();
                self.state = ProgressState::Replicate(Inflights::default());
                self.snapshot_arrived();
            }
            ProgressState::Snapshot { .. } => {
                // Stop waiting for a snapshot once the follower can catch up from the leader's log.
                if self.matched >= log_base {
                    self.next = self.matched.next();
                    self.state = ProgressState::Replicate(Inflights::default());
                    self.snapshot_arrived();
                }
            }
        }
    }

    /// Records that the follower lacks the entry at `prev`, and matches at best up to `possible`.
    /// Returns false if the rejection is stale.
    pub(crate) fn reject(&mut self, prev: Index, possible: Index) -> bool {
        match &mut self.state {
            ProgressState::Replicate(_) => {
                // Ignore the rejection as stale if the follower has already acknowledged that
                // entry. Otherwise an append was lost, so go back to probing.
                if prev <= self.matched {
                    return false;
                }
                self.probe_from(self.matched.next());
                true
            }
            ProgressState::Probe { unanswered } => {
                // Ignore a rejection that does not belong to the current probe. It belongs to the
                // probe if `prev` is the entry just before the probe's entries, or the last of
                // them.
                let is_current = prev.next() == self.next || *unanswered == Some(prev);
                if !is_current || prev <= self.matched {
                    return false;
                }
                let next = possible.next().min(prev).min(self.next).max(self.matched.next());
                self.probe_from(next);
                true
            }
            ProgressState::Snapshot { .. } => false,
        }
    }

    /// Goes back to probing after the connection broke. A snapshot transfer is not affected, since
    /// its outcome is reported separately.
    ///
    /// `matched` is valid for one connection only: the peer may come back with an empty disk, and
    /// its rejection must not count as stale then. Resetting `matched` can delay a commit by one
    /// round trip, but never undoes a commit.
    pub(crate) fn link_lost(&mut self) {
        self.catch_up.kept_up = false;
        match &self.state {
            // Keep the probe position if `matched` is already reset, as when the same broken
            // connection is reported twice.
            ProgressState::Probe { .. } if self.matched == Index(0) => self.probe_from(self.next),
            ProgressState::Probe { .. } | ProgressState::Replicate(_) => {
                let next = self.matched.next();
                self.matched = Index(0);
                self.probe_from(next);
            }
            ProgressState::Snapshot { .. } => {}
        }
    }

    /// Starts probing at `next`.
    pub(crate) fn probe_from(&mut self, next: Index) {
        assert!(next > self.matched, "a probe starts after the match index");
        self.next = next;
        self.state = ProgressState::Probe { unanswered: None };
    }

    /// Stops probing until the follower replies to a heartbeat, as if an empty probe were in
    /// flight.
    pub(crate) fn pause(&mut self) {
        if let ProgressState::Probe { unanswered } = &mut self.state {
            *unanswered = Some(self.next.prev());
        }
    }

    /// Allows the next probe, even if the last one is unanswered.
    pub(crate) fn resume(&mut self) {
        if let ProgressState::Probe { unanswered } = &mut self.state {
            *unanswered = None;
        }
    }

    /// Records a failed snapshot transfer. The first failure may be a network glitch, and is
    /// retried without backoff. After that, the backoff starts at `first_rest_ticks` and doubles
    /// each time.
    pub(crate) fn snapshot_failed(&mut self, first_rest_ticks: u32) {
        self.snapshot_failures = self.snapshot_failures.saturating_add(1);
        if let Some(doublings) = self.snapshot_failures.checked_sub(2) {
            let doublings = doublings.min(SNAPSHOT_BACKOFF_DOUBLINGS_MAX);
            self.snapshot_rest_ticks = first_rest_ticks.saturating_mul(1 << doublings);
        }
    }

    /// Resets the snapshot backoff, because a snapshot arrived or none is needed any more.
    pub(crate) fn snapshot_arrived(&mut self) {
        self.snapshot_failures = 0;
        self.snapshot_rest_ticks = 0;
    }

    /// Stops sending entries until the follower has received a snapshot.
    pub(crate) fn await_snapshot(&mut self) {
        self.state = ProgressState::Snapshot { waited_ticks: 0 };
    }

    /// Records that an append of `bytes` bytes was sent, ending at index `last`.
    pub(crate) fn sent(&mut self, last: Index, bytes: usize) {
        match &mut self.state {
            ProgressState::Probe { unanswered } => *unanswered = Some(last),
            ProgressState::Replicate(window) => {
                if last >= self.next {
                    self.next = last.next();
                    window.push(last, bytes);
                }
            }
            ProgressState::Snapshot { .. } => {}
        }
    }

    /// Asserts the invariants that hold after every input.
    pub(crate) fn assert_invariants(&self, log_last: Index) {
        assert!(self.matched < self.next, "the next index is above the match index");
        assert!(self.matched <= log_last, "no follower confirms more than the leader has");
        assert!(self.next <= log_last.next(), "nothing was sent that the leader lacks");
    }
}

#[cfg(feature = "sim")]
impl Progress {
    /// Encodes this state for the model checker, which uses it to recognise visited states.
    pub(crate) fn encode(&self, out: &mut StateEncoder<'_>) {
        let Self {
            matched,
            next,
            state,
            ticks_since_contact,
            missed_ticks,
            round_confirmed,
            commit_sent,
            catch_up: CatchUpRound { goal, ticks, kept_up },
            loss_checked,
            snapshot_failures,
            snapshot_rest_ticks,
        } = self;
        out.number(matched.0);
        out.number(next.0);
        out.tick_count(*ticks_since_contact);
        out.tick_count(*missed_ticks);
        out.number(*round_confirmed);
        out.number(commit_sent.0);
        out.number(goal.0);
        out.tick_count(*ticks);
        out.flag(*kept_up);
        out.flag(*loss_checked);
        // Always encode the snapshot backoff. Even when the model checker ignores other tick
        // counters, it still ticks the leader, which can end the backoff.
        out.number(u64::from(*snapshot_failures));
        out.number(u64::from(*snapshot_rest_ticks));
        match state {
            ProgressState::Probe { unanswered } => {
                out.number(1);
                out.number(unanswered.map_or(0, |last| last.0 + 1));
            }
            ProgressState::Replicate(Inflights { messages, bytes: _ }) => {
                out.number(2);
                out.list_of(messages.iter(), |out, (last, bytes)| {
                    out.number(last.0);
                    out.number(*bytes as u64);
                });
            }
            ProgressState::Snapshot { waited_ticks } => {
                out.number(3);
                out.tick_count(*waited_ticks);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replicating(matched: u64) -> Progress {
        let mut progress = Progress::new(Index(matched + 1));
        progress.confirm(Index(matched), Index(0));
        progress
    }

    #[test]
    fn inflight_window_limits_both_messages_and_bytes() {
        let mut window = Inflights::default();
        assert!(!window.is_full(2, 100));
        window.push(Index(1), 40);
        assert!(!window.is_full(2, 100));
        window.push(Index(3), 40);
        assert!(window.is_full(2, 100));
        assert!(window.is_full(9, 80));
        window.free_to(Index(2));
        assert!(!window.is_full(2, 41));
        assert!(window.is_full(2, 40));
        window.free_to(Index(9));
        assert_eq!(window, Inflights::default());
    }

    #[test]
    fn stale_append_rejection_leaves_the_follower_progress_unchanged() {
        let mut progress = replicating(5);
        progress.sent(Index(9), 10);
        let before = progress.clone();
        for prev in 0..=5 {
            assert!(!progress.reject(Index(prev), Index(0)), "matched prev {prev}");
        }
        assert_eq!(progress, before);

        assert!(progress.reject(Index(9), Index(0)));
        assert_eq!(progress.next(), Index(6), "probing restarts right after the match index");
        let before = progress.clone();
        for prev in [0, 4, 5, 6, 9, u64::MAX - 1] {
            assert!(!progress.reject(Index(prev), Index(0)), "not the probe's prev: {prev}");
        }
        assert_eq!(progress, before);
    }

    #[test]
    fn rejected_probe_moves_the_next_index_back_using_the_conflict_hint() {
        let mut progress = Progress::new(Index(11));
        assert!(progress.reject(Index(10), Index(4)));
        assert_eq!(progress.next(), Index(5));
        // Even if the conflict hint is at or beyond the rejected entry, the next index moves back
        // by one.
        assert!(progress.reject(Index(4), Index(99)));
        assert_eq!(progress.next(), Index(4));
        assert!(progress.reject(Index(3), Index(0)));
        assert_eq!(progress.next(), Index(1));
        assert!(!progress.reject(Index(0), Index(0)), "nothing comes before the log");
        assert_eq!(progress.next(), Index(1));
    }

    #[test]
    fn leader_probes_again_when_the_follower_lacks_the_last_entry_of_a_probe() {
        let mut progress = Progress::new(Index(5));
        progress.sent(Index(9), 10);
        assert!(!progress.reject(Index(7), Index(2)), "entry 7 is not a boundary of the probe");
        assert!(progress.reject(Index(9), Index(7)));
        assert_eq!(progress.next(), Index(5), "a probe never moves forward");
        progress.sent(Index(9), 10);
        assert!(progress.reject(Index(9), Index(2)));
        assert_eq!(progress.next(), Index(3), "the probe moves back to the hint");
    }

    #[test]
    fn leader_sends_one_probe_at_a_time() {
        let mut progress = Progress::new(Index(1));
        progress.sent(Index(3), 9);
        assert_eq!(progress.state(), &ProgressState::Probe { unanswered: Some(Index(3)) });
        progress.resume();
        assert_eq!(progress.state(), &ProgressState::Probe { unanswered: None });
        progress.sent(Index(3), 9);
        assert_eq!(progress.next(), Index(1), "sending a probe does not advance the next index");
        progress.confirm(Index(3), Index(0));
        assert_eq!(progress.state(), &ProgressState::Replicate(Inflights::default()));
        assert_eq!(progress.next(), Index(4));
    }

    #[test]
    fn leader_stops_waiting_for_a_snapshot_once_the_follower_can_catch_up_from_the_log() {
        let mut progress = Progress::new(Index(1));
        progress.await_snapshot();
        assert!(!progress.reject(Index(0), Index(0)));
        progress.confirm(Index(4), Index(9));
        assert_eq!(progress.state(), &ProgressState::Snapshot { waited_ticks: 0 });
        progress.confirm(Index(9), Index(9));
        assert_eq!(progress.state(), &ProgressState::Replicate(Inflights::default()));
        assert_eq!((progress.matched(), progress.next()), (Index(9), Index(10)));
    }

    #[test]
    fn leader_resends_acknowledged_entries_that_a_reconnected_follower_has_lost() {
        // A follower that returns with an empty disk rejects entries that it once acknowledged. If
        // the leader ignored that as stale, the follower would never catch up.
        let mut progress = Progress::new(Index(1));
        progress.confirm(Index(9), Index(0));
        progress.link_lost();
        assert_eq!((progress.matched(), progress.next()), (Index(0), Index(10)));
        assert!(progress.reject(Index(9), Index(0)), "valid on a new connection");
        assert_eq!(progress.next(), Index(1));
    }
}
