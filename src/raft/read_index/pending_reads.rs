//! Reads that wait for their read index (thesis §6.4): on a leader for a round of heartbeats, on a
//! follower for the leader's reply. `read_index` says when they are answered.

use std::collections::{BTreeMap, VecDeque};

use crate::raft::types::{Index, NodeId, RequestId};
use crate::testpoints::mutate;

#[cfg(feature = "sim")]
use crate::raft::testing::state_encoding::StateEncoder;

/// Maximum number of ReadIndex heartbeat rounds in progress.
const ROUNDS_MAX: usize = 16;

/// A ReadIndex heartbeat round counts as slow after this many ticks, and the next may start
/// alongside it. On a local network rounds end sooner, so only one runs at a time, which maximises
/// batching.
const SPACING_TICKS: u32 = 2;

/// One in this many ReadIndex heartbeat rounds goes to all voters, to find out which reply fastest.
/// The other rounds go only to the fastest quorum.
const ROUNDS_PER_BROADCAST: u64 = 16;

/// The reads that wait on a leader for a read index, grouped by the heartbeat round that will
/// confirm them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct ReadRounds {
    /// Number of the latest round.
    round: u64,
    /// The ReadIndex heartbeat rounds in progress, oldest first.
    current: VecDeque<Round>,
    queue: Vec<RequestId>,
    /// The peers that replied fastest to the previous heartbeat round. The next round goes only to
    /// them, or to all voters if this list is empty.
    fastest: Vec<NodeId>,
}

/// A round in progress.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Round {
    number: u64,
    /// The age of this heartbeat round in ticks, capped at [`SPACING_TICKS`]. It stops growing once
    /// a later round starts.
    ticks: u32,
    /// The read index: the commit index at the start of the round.
    index: Index,
    reads: Vec<RequestId>,
}

impl ReadRounds {
    /// Number of the latest round.
    pub(crate) fn round(&self) -> u64 {
        self.round
    }

    /// How many reads wait.
    pub(crate) fn pending(&self) -> usize {
        self.queue.len() + self.current.iter().map(|round| round.reads.len()).sum::<usize>()
    }

    /// Whether any reads are queued for the next heartbeat round.
    pub(crate) fn has_queued(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Counts a tick.
    pub(crate) fn tick(&mut self) {
        if let Some(latest) = self.current.back_mut() {
            latest.ticks = (latest.ticks + 1).min(SPACING_TICKS);
        }
    }

    fn is_slow(&self) -> bool {
        self.current.back().is_some_and(|latest| latest.ticks >= SPACING_TICKS)
    }

    /// Whether `voter` is among the recipients of the latest ReadIndex heartbeat round.
    pub(crate) fn asks(&self, voter: NodeId) -> bool {
        self.fastest.is_empty() || self.fastest.contains(&voter)
    }

    /// Whether a read round is in progress that was sent only to the fastest voters.
    pub(crate) fn is_narrow(&self) -> bool {
        !self.fastest.is_empty() && !self.current.is_empty()
    }

    /// If a heartbeat round that went to only some voters is slow, extends it to all voters.
    /// Returns the voters that were asked already.
    pub(crate) fn widen_if_slow(&mut self) -> Option<Vec<NodeId>> {
        (self.is_narrow() && self.is_slow()).then(|| std::mem::take(&mut self.fastest))
    }

    /// Records the `voters` that confirmed the latest heartbeat round. Unless that round was slow,
    /// the next round goes only to them.
    pub(crate) fn note_fastest(&mut self, voters: impl Iterator<Item = NodeId>) {
        if self.current.len() == 1 && !self.is_slow() {
            self.fastest.clear();
            self.fastest.extend(voters);
        }
    }

    /// Whether the read `id` is already pending.
    pub(crate) fn holds(&self, id: RequestId) -> bool {
        let in_round = self.current.iter().flat_map(|round| &round.reads);
        self.queue.iter().chain(in_round).any(|known| *known == id)
    }

    /// Queues the read `id` for the next round. It must not join a round in progress.
    ///
    /// Example: leader 1 starts a round at commit index 6, then commits entry 7 and answers the
    /// writer. A read that arrives now would miss that write if it joined the round.
    pub(crate) fn add(&mut self, id: RequestId) {
        self.queue.push(id);
        mutate!(ReadJoinsRound => if let Some(round) = self.current.back_mut() {
            round.reads.append(&mut self.queue);
        });
    }

    /// Starts a heartbeat round for the queued reads and returns its number, provided that the
    /// previous round has ended or is slow.
    pub(crate) fn start(&mut self, committed: Index) -> Option<u64> {
        let may_start = self.current.is_empty() || self.is_slow();
        if !may_start || self.current.len() >= ROUNDS_MAX || self.queue.is_empty() {
            return None;
        }
        // Every round gets a new number. Example: member 2 replies to leader 1 and then votes for
        // member 3. Its delayed reply must not confirm a round that began after that vote.
        self.round += 1;
        mutate!(ReadRoundReused => self.round = 1);
        if self.round.is_multiple_of(ROUNDS_PER_BROADCAST) {
            self.fastest.clear();
        }
        let reads = std::mem::take(&mut self.queue);
        self.current.push_back(Round { number: self.round, ticks: 0, index: committed, reads });
        Some(self.round)
    }

    /// Completes `round`, which a quorum has confirmed, and all earlier rounds. Returns their
    /// reads, each with its read index.
    pub(crate) fn confirmed(&mut self, round: u64) -> Vec<(RequestId, Index)> {
        let count = self.current.iter().take_while(|pending| pending.number <= round).count();
        let reads_of =
            |Round { index, reads, .. }: Round| reads.into_iter().map(move |id| (id, index));
        self.current.drain(..count).flat_map(reads_of).collect()
    }

    /// Gives up on all waiting reads, and returns their ids in order of arrival.
    pub(crate) fn abandon(self) -> Vec<RequestId> {
        let mut reads: Vec<RequestId> =
            self.current.into_iter().flat_map(|round| round.reads).collect();
        reads.extend(self.queue);
        reads
    }
}

/// The reads that a follower has forwarded to the leader, each with its age in ticks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct ForwardedReads {
    waiting_ticks: BTreeMap<RequestId, u32>,
}

impl ForwardedReads {
    /// The number of forwarded reads.
    pub(crate) fn pending(&self) -> usize {
        self.waiting_ticks.len()
    }

    /// Whether the read `id` may be forwarded to the leader: either it is already pending, or fewer
    /// than `pending_max` reads are.
    pub(crate) fn has_room(&self, id: RequestId, pending_max: usize) -> bool {
        self.waiting_ticks.contains_key(&id) || self.pending() < pending_max
    }

    /// Records a read that is forwarded to the leader. Forwarding the same read again restarts its
    /// timeout.
    pub(crate) fn add(&mut self, id: RequestId) {
        self.waiting_ticks.insert(id, 0);
    }

    /// Removes an answered read. False if no caller waits for it.
    pub(crate) fn remove(&mut self, id: RequestId) -> bool {
        self.waiting_ticks.remove(&id).is_some()
    }

    /// Counts a tick. Removes and returns the reads that have waited for `ticks_max`.
    pub(crate) fn tick(&mut self, ticks_max: u32) -> Vec<RequestId> {
        for ticks in self.waiting_ticks.values_mut() {
            *ticks += 1;
        }
        let mut lost = Vec::new();
        self.waiting_ticks.retain(|id, ticks| {
            let keep = *ticks < ticks_max;
            if !keep {
                lost.push(*id);
            }
            keep
        });
        lost
    }

    /// Gives up on all forwarded reads after the leader is lost, and returns their ids.
    pub(crate) fn abandon(self) -> Vec<RequestId> {
        self.waiting_ticks.into_keys().collect()
    }
}

#[cfg(feature = "sim")]
impl ReadRounds {
    /// Encodes this state for the model checker, which uses it to recognise visited states.
    pub(crate) fn encode(&self, out: &mut StateEncoder<'_>) {
        let Self { round, current, queue, fastest } = self;
        out.bag_of(fastest.iter(), |out, id| out.maybe_member(Some(*id)));
        out.number(*round);
        out.list_of(current.iter(), |out, Round { number, ticks, index, reads }| {
            out.number(*number);
            out.tick_count(*ticks);
            out.number(index.0);
            out.bag_of(reads.iter(), |out, id| out.request(*id));
        });
        out.bag_of(queue.iter(), |out, id| out.request(*id));
    }
}

#[cfg(feature = "sim")]
impl ForwardedReads {
    /// Encodes this state for the model checker, which uses it to recognise visited states.
    pub(crate) fn encode(&self, out: &mut StateEncoder<'_>) {
        let Self { waiting_ticks } = self;
        out.list_of(waiting_ticks.iter(), |out, (id, ticks)| {
            out.request(*id);
            out.tick_count(*ticks);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_read_index_round_starts_without_waiting_for_a_slow_round() {
        let id = |sequence| RequestId { origin: NodeId::new(1).expect("positive"), sequence };
        let mut rounds = ReadRounds::default();
        rounds.add(id(1));
        assert_eq!(rounds.start(Index(5)), Some(1));
        rounds.add(id(2));
        assert_eq!(rounds.start(Index(6)), None, "round 1 is not slow yet");
        (0..SPACING_TICKS).for_each(|_| rounds.tick());
        assert_eq!(rounds.start(Index(7)), Some(2));
        assert_eq!(rounds.confirmed(1), [(id(1), Index(5))], "read 2 waits for round 2");
        assert_eq!(rounds.confirmed(2), [(id(2), Index(7))]);
    }
}
