//! A leader's record of the followers that catch up from a snapshot.
//!
//! Such a follower needs every entry after its snapshot. If writes push one of them out of the log
//! in memory, it needs another snapshot, and under a steady load it never catches up. So the leader
//! keeps those entries. Once they fill half of the log cache, it paces writers to give the follower
//! time before the cache is full. Writers are not paced for a follower that makes no progress
//! (`docs/adr/0004`).
//!
//! Writers are never paced for a replica, which gets only the ordinary log cache. Replicas get
//! their snapshots one at a time, so that many cost the leader no more than one does (ADR 50).

use crate::node::client::reply::Replies;
use crate::node::event::Effect;
use crate::raft::{Index, NodeId, Notice, PeerState};
use crate::testpoints::mutate;

use super::Engine;
use super::pending::Tick;

/// How much client writes are slowed while a follower catches up. The index is the number of
/// snapshots that the follower has received in a row.
///
/// `Some(n)` limits writes to half of the log cache per `n` request timeouts. A follower that fails
/// to catch up under both limits is too slow to wait for. So its next six attempts do not slow
/// writes (`None`).
const PACES: [Option<u32>; 8] = [Some(2), Some(8), None, None, None, None, None, None];

/// A follower counts as stuck if it makes no progress for `request timeout / STUCK_PART`.
const STUCK_PART: u32 = 2;

/// How often the backoff between consecutive snapshots for one replica may double. The backoff
/// starts after the second snapshot, at two election timeouts.
const BACKOFF_DOUBLINGS_MAX: usize = 7;

/// A follower that needed a snapshot, and has not caught up since.
#[derive(Debug, Default)]
pub(super) struct Laggard {
    /// The follower needs the entries after this index.
    holds: Index,
    transfer: Transfer,
    /// The number of snapshots that the follower has received.
    snapshots: usize,
    /// How many snapshots the follower had received when its current attempt to catch up began.
    attempt: usize,
    /// Whether a snapshot transfer failed, or the follower made no progress. Writes are then not
    /// slowed for this follower, because its current attempt may hang as well.
    has_failed: bool,
    progressed_at: Tick,
    /// When the follower was last active. On a slow link, this advances far more often than
    /// `progressed_at`.
    heard_at: Tick,
    /// A target log index and a deadline. The follower counts as caught up if it reaches the index
    /// before the deadline passes.
    goal: (Index, Tick),
    is_pacing_logged: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Transfer {
    /// The snapshot is being sent. The transport ends a transfer that stalls.
    Pending,
    #[default]
    Ended,
}

impl<T: Replies> Engine<T> {
    /// Whether a snapshot is in flight to `peer`, and the log still has every entry after it.
    pub(super) fn is_snapshot_pending(&self, peer: NodeId) -> bool {
        let laggard = self.laggards.get(&peer);
        laggard.is_some_and(|laggard| {
            laggard.transfer == Transfer::Pending && self.log_continues(laggard.holds)
        })
    }

    /// Whether any snapshot is on its way to `peer`.
    pub(super) fn is_being_sent_snapshot(&self, peer: NodeId) -> bool {
        self.laggards.get(&peer).is_some_and(|laggard| laggard.transfer == Transfer::Pending)
    }

    /// Sends a snapshot to the first replica that waits for one, unless another is receiving one.
    /// A receiving replica that has stopped responding does not block the others.
    pub(super) fn serve_next_replica(&mut self) {
        self.snapshot_turns.retain(|id| self.raft.awaits_snapshot(*id));
        let is_receiving = |(id, laggard): (&NodeId, &Laggard)| {
            laggard.transfer == Transfer::Pending
                && self.is_replica(*id)
                && self.raft.is_in_touch(*id)
        };
        let is_taken = self.laggards.iter().any(is_receiving);
        mutate!(ReplicasCatchUpTogether => let is_taken = false);
        let is_backoff_over = |id: &NodeId| {
            let repeated = self.laggards.get(id).filter(|laggard| laggard.snapshots > 1);
            repeated.is_none_or(|laggard| {
                let doublings = (laggard.snapshots - 1).min(BACKOFF_DOUBLINGS_MAX);
                let backoff = Tick::from(self.config.raft.election_ticks_max) << doublings;
                self.now >= laggard.progressed_at + backoff
            })
        };
        let next = self.snapshot_turns.iter().position(is_backoff_over).filter(|_| !is_taken);
        if let Some(at) = next {
            let replica = self.snapshot_turns.remove(at);
            self.send_snapshot(replica);
        }
    }

    /// Whether any replica needed a snapshot and has not caught up yet.
    pub(super) fn has_replica_catching_up(&self) -> bool {
        self.laggards.keys().any(|id| self.is_replica(*id))
    }

    pub(super) fn is_replica(&self, id: NodeId) -> bool {
        self.raft.membership().is_replica(id)
    }

    /// Whether the log in memory has every entry after `index`.
    pub(super) fn log_continues(&self, index: Index) -> bool {
        index.next() >= self.raft.first_index()
    }

    /// Records that `peer` will get a snapshot that reaches at least `upto`.
    pub(super) fn laggard_awaits(&mut self, peer: NodeId, upto: Index) {
        let (now, stuck_ticks) = (self.now, self.stuck_ticks());
        let laggard = self.laggards.entry(peer).or_default();
        if laggard.snapshots > laggard.attempt {
            laggard.has_failed = !laggard.progresses(now, stuck_ticks);
            let notice = Notice::SnapshotRepeated { follower: peer, received: laggard.snapshots };
            self.effects.push(Effect::Notice(notice));
        }
        laggard.holds = upto;
        laggard.transfer = Transfer::Pending;
        laggard.attempt = laggard.snapshots;
        laggard.is_pacing_logged = false;
    }

    /// Handles the end of a snapshot transfer to `peer`.
    pub(super) fn snapshot_sent(&mut self, peer: NodeId, upto: Index, ok: bool) {
        self.raft.snapshot_sent(peer, ok, upto);
        let Some(laggard) = self.laggards.get_mut(&peer) else { return };
        laggard.transfer = Transfer::Ended;
        laggard.has_failed |= !ok;
        if ok {
            laggard.holds = laggard.holds.max(upto);
            laggard.snapshots = laggard.attempt + 1;
            laggard.progressed_at = self.now;
        }
    }

    /// Notes progress, and forgets the followers that have caught up or are gone.
    pub(super) fn tick_laggards(&mut self) {
        if self.laggards.is_empty() {
            return;
        }
        let status = self.raft.status();
        let now = self.now;
        let stuck_ticks = self.stuck_ticks();
        let round_ticks = Tick::from(self.config.raft.election_ticks_min);
        self.laggards.retain(|id, laggard| {
            let Some(peer) = status.peers.get(id) else { return false };
            if peer.state == PeerState::Replicate {
                laggard.transfer = Transfer::Ended;
                if peer.matched > laggard.holds {
                    laggard.holds = peer.matched;
                    laggard.progressed_at = now;
                    laggard.has_failed = false;
                }
                if now >= laggard.goal.1 {
                    laggard.goal = (status.commit, now + round_ticks);
                }
                if peer.matched >= laggard.goal.0 {
                    return false;
                }
            }
            if peer.recent_active {
                laggard.heard_at = now;
            }
            now < laggard.heard_at + stuck_ticks || laggard.progresses(now, stuck_ticks)
        });
    }

    /// Each follower that is catching up, with the index after which it needs the log. These
    /// entries are kept even if the follower is silent, because receiving and loading a snapshot
    /// may delay its responses.
    pub(super) fn log_needs(&self) -> Vec<(NodeId, Index)> {
        mutate!(LaggardLogDropped => return Vec::new());
        self.progressing().map(|(id, laggard)| (id, laggard.holds)).collect()
    }

    /// The rate limit for client writes while a follower catches up, or `None` if there is no
    /// limit. The limit is returned as a period in ticks: in each period, clients may write half
    /// the size of the log cache.
    pub(super) fn pace_ticks(&mut self) -> Option<u64> {
        mutate!(WritersUnpaced => return None);
        mutate!(WriterWaitsForReplica if self.has_replica_catching_up()
            => return Some(u64::from(self.config.request_ticks)));
        if self.raft.log_bytes() <= self.config.log_cache_limits.lagging_bytes_max / 2 {
            return None;
        }
        let paces = self.progressing().filter_map(|(id, laggard)| {
            let is_helped =
                !laggard.has_failed && self.log_continues(laggard.holds) && !self.is_replica(id);
            let timeouts = PACES[laggard.attempt % PACES.len()]?;
            (is_helped && self.raft.is_in_touch(id)).then_some((timeouts, id))
        });
        let (timeouts, follower) = paces.max()?;
        let laggard = self.laggards.get_mut(&follower)?;
        if !std::mem::replace(&mut laggard.is_pacing_logged, true) {
            self.effects.push(Effect::Notice(Notice::WritesPaced { follower }));
        }
        Some(u64::from(timeouts) * u64::from(self.config.request_ticks))
    }

    fn progressing(&self) -> impl Iterator<Item = (NodeId, &Laggard)> {
        let laggards = self.laggards.iter().map(|(id, laggard)| (*id, laggard));
        laggards.filter(|(_, laggard)| laggard.progresses(self.now, self.stuck_ticks()))
    }

    fn stuck_ticks(&self) -> Tick {
        mutate!(StuckLaggardAwaited => return Tick::from(u32::MAX));
        Tick::from(self.config.request_ticks / STUCK_PART)
    }
}

impl Laggard {
    fn progresses(&self, now: Tick, stuck_ticks: Tick) -> bool {
        self.transfer == Transfer::Pending || now < self.progressed_at + stuck_ticks
    }
}
