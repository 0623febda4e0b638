//! A leader's record of the followers that catch up from a snapshot.
//!
//! Such a follower needs every entry after its snapshot. If writes push one of them out of the log
//! in memory, it needs another snapshot, and under a steady load it never catches up. So the leader
//! keeps those entries, and once they fill half of the limit, it paces writers so that the other
//! half lasts. A follower that makes no progress slows nobody (`docs/adr/0004`).
//!
//! A replica never slows a writer, and has to make do with the ordinary log cache. Replicas get
//! their snapshots in turns, so that together they cost the leader no more than one (ADR 50).

use crate::node::client::reply::Replies;
use crate::node::event::Effect;
use crate::raft::{Index, NodeId, Notice, PeerState};
use crate::testpoints::mutate;

use super::Engine;
use super::pending::Tick;

/// For how many request timeouts half of the log's limit must last, by the number of snapshots that
/// the follower has received in a row. If the slower pace fails too, the follower is too slow to
/// wait for, and writers are left alone for six snapshots.
const PACES: [Option<u32>; 8] = [Some(2), Some(8), None, None, None, None, None, None];

/// A follower is stuck after this fraction of a request timeout without progress.
const STUCK_PART: u32 = 2;

/// Maximum number of doublings of a replica's wait between snapshots in a row, which starts from an
/// election timeout.
const REST_DOUBLINGS_MAX: usize = 7;

/// A follower that needed a snapshot, and has not caught up since.
#[derive(Debug, Default)]
pub(super) struct Laggard {
    /// It needs the entries after this one.
    holds: Index,
    transfer: Transfer,
    /// The snapshots that arrived.
    snapshots: usize,
    /// How many had arrived when the present attempt began.
    attempt: usize,
    /// A transfer failed or the follower was stuck, so this attempt may hang as well.
    has_failed: bool,
    progressed_at: Tick,
    /// When it was last in touch. On a slow link, it acknowledges entries far less often.
    heard_at: Tick,
    /// It has caught up if it holds this index by this tick.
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
    /// Whether a snapshot that the log still continues is on its way to `peer`.
    pub(super) fn is_snapshot_pending(&self, peer: NodeId) -> bool {
        let laggard = self.laggards.get(&peer);
        laggard
            .is_some_and(|one| one.transfer == Transfer::Pending && self.log_continues(one.holds))
    }

    /// Whether any snapshot is on its way to `peer`.
    pub(super) fn is_being_sent_snapshot(&self, peer: NodeId) -> bool {
        self.laggards.get(&peer).is_some_and(|one| one.transfer == Transfer::Pending)
    }

    /// Sends a snapshot to the first replica that waits for one, unless another is receiving one.
    /// A replica that has fallen silent holds up no other.
    pub(super) fn serve_next_replica(&mut self) {
        self.snapshot_turns.retain(|id| self.raft.awaits_snapshot(*id));
        let is_receiving = |(id, laggard): (&NodeId, &Laggard)| {
            laggard.transfer == Transfer::Pending
                && self.is_replica(*id)
                && self.raft.is_in_touch(*id)
        };
        let is_taken = self.laggards.iter().any(is_receiving);
        mutate!(ReplicasCatchUpTogether => let is_taken = false);
        let has_rested = |id: &NodeId| {
            let repeated = self.laggards.get(id).filter(|laggard| laggard.snapshots > 1);
            repeated.is_none_or(|laggard| {
                let doublings = (laggard.snapshots - 1).min(REST_DOUBLINGS_MAX);
                let rest = Tick::from(self.config.raft.election_ticks_max) << doublings;
                self.now >= laggard.progressed_at + rest
            })
        };
        let next = self.snapshot_turns.iter().position(has_rested).filter(|_| !is_taken);
        if let Some(at) = next {
            let replica = self.snapshot_turns.remove(at);
            self.send_snapshot(replica);
        }
    }

    /// Whether a replica is on its way from a snapshot to the end of the log.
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

    /// `peer` will get a snapshot that reaches at least `upto`.
    pub(super) fn laggard_awaits(&mut self, peer: NodeId, upto: Index) {
        let (now, patience) = (self.now, self.stuck_ticks());
        let laggard = self.laggards.entry(peer).or_default();
        if laggard.snapshots > laggard.attempt {
            laggard.has_failed = !laggard.progresses(now, patience);
            let notice = Notice::SnapshotRepeated { follower: peer, received: laggard.snapshots };
            self.effects.push(Effect::Notice(notice));
        }
        (laggard.holds, laggard.transfer) = (upto, Transfer::Pending);
        (laggard.attempt, laggard.is_pacing_logged) = (laggard.snapshots, false);
    }

    /// The transfer of a snapshot to `peer` has ended.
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
        let (status, now, patience) = (self.raft.status(), self.now, self.stuck_ticks());
        let round_ticks = Tick::from(self.config.raft.election_ticks_min);
        self.laggards.retain(|id, laggard| {
            let Some(peer) = status.peers.get(id) else { return false };
            if peer.state == PeerState::Replicate {
                laggard.transfer = Transfer::Ended;
                if peer.matched > laggard.holds {
                    (laggard.holds, laggard.progressed_at) = (peer.matched, now);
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
            now < laggard.heard_at + patience || laggard.progresses(now, patience)
        });
    }

    /// The followers for which the log is kept even if they are silent, each with the entry after
    /// which it needs the log. Receiving and loading a snapshot may delay a follower's replies.
    pub(super) fn log_needs(&self) -> Vec<(NodeId, Index)> {
        mutate!(LaggardLogDropped => return Vec::new());
        self.progressing().map(|(id, laggard)| (id, laggard.holds)).collect()
    }

    /// Within how many ticks writers may add half of the log's limit. None if they are not paced.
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
    fn progresses(&self, now: Tick, patience: Tick) -> bool {
        self.transfer == Transfer::Pending || now < self.progressed_at + patience
    }
}
