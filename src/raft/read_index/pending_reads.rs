//! Reads that wait for their read index (thesis §6.4): on a leader for a round of heartbeats, on a
//! follower for the leader's reply. `read_index` says when they are answered.

use std::collections::{BTreeMap, VecDeque};

use crate::raft::types::{Index, NodeId, RequestId};
use crate::testpoints::mutate;

#[cfg(feature = "sim")]
use crate::raft::testing::state_encoding::StateEncoder;

/// Maximum number of rounds in progress.
const ROUNDS_MAX: usize = 16;

/// The next round starts once the latest has lasted this many ticks. On a local network it is over
/// by then, so only one round runs at a time, which maximises batching.
const SPACING_TICKS: u32 = 2;

/// One in this many rounds goes to all voters, since others may have become the fastest.
const ROUNDS_PER_BROADCAST: u64 = 16;

/// On a leader: the reads of the rounds in progress, and those of the next.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ReadRounds {
    /// Number of the latest round.
    round: u64,
    /// Oldest first.
    current: VecDeque<Round>,
    queue: Vec<RequestId>,
    /// The peers whose replies have confirmed the last round. Empty if that round was slow.
    fastest: Vec<NodeId>,
}

/// A round in progress.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Round {
    number: u64,
    /// How long it has lasted, up to [`SPACING_TICKS`]; counted for the latest.
    ticks: u32,
    /// The commit index when it started, after its reads had arrived.
    index: Index,
    reads: Vec<RequestId>,
}

impl ReadRounds {
    /// Number of the latest round.
    pub fn round(&self) -> u64 {
        self.round
    }

    /// How many reads wait.
    pub fn pending(&self) -> usize {
        self.queue.len() + self.current.iter().map(|round| round.reads.len()).sum::<usize>()
    }

    /// Whether reads wait for the next round.
    pub fn has_queued(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Counts a tick.
    pub fn tick(&mut self) {
        if let Some(latest) = self.current.back_mut() {
            latest.ticks = (latest.ticks + 1).min(SPACING_TICKS);
        }
    }

    fn is_slow(&self) -> bool {
        self.current.back().is_some_and(|latest| latest.ticks >= SPACING_TICKS)
    }

    /// Whether the latest round goes to `voter`.
    pub(crate) fn asks(&self, voter: NodeId) -> bool {
        self.fastest.is_empty() || self.fastest.contains(&voter)
    }

    /// Whether a round is in progress that has left out some voters.
    pub(crate) fn is_narrow(&self) -> bool {
        !self.fastest.is_empty() && !self.current.is_empty()
    }

    /// Extends a slow round to all voters. Returns those that it has asked already.
    pub(crate) fn widen_if_slow(&mut self) -> Option<Vec<NodeId>> {
        (self.is_narrow() && self.is_slow()).then(|| std::mem::take(&mut self.fastest))
    }

    /// `voters` have confirmed the latest round. If they were quick, the next asks only them.
    pub(crate) fn note_fastest(&mut self, voters: impl Iterator<Item = NodeId>) {
        if self.current.len() == 1 && !self.is_slow() {
            self.fastest.clear();
            self.fastest.extend(voters);
        }
    }

    /// Whether `id` waits already: the request was repeated.
    pub fn holds(&self, id: RequestId) -> bool {
        let in_round = self.current.iter().flat_map(|round| &round.reads);
        self.queue.iter().chain(in_round).any(|known| *known == id)
    }

    /// Adds `id` to the next round.
    pub fn add(&mut self, id: RequestId) {
        self.queue.push(id);
        mutate!(ReadJoinsRound => if let Some(round) = self.current.back_mut() {
            round.reads.append(&mut self.queue);
        });
    }

    /// Starts a round if reads wait and the latest is over or slow.
    pub fn start(&mut self, committed: Index) -> Option<u64> {
        let follows = self.current.is_empty() || self.is_slow();
        if !follows || self.current.len() >= ROUNDS_MAX || self.queue.is_empty() {
            return None;
        }
        self.round += 1;
        mutate!(ReadRoundReused => self.round = 1);
        if self.round.is_multiple_of(ROUNDS_PER_BROADCAST) {
            self.fastest.clear();
        }
        let reads = std::mem::take(&mut self.queue);
        self.current.push_back(Round { number: self.round, ticks: 0, index: committed, reads });
        Some(self.round)
    }

    /// A quorum confirmed `round`, and with it all earlier rounds. Returns their reads, each with
    /// its index.
    pub fn confirmed(&mut self, round: u64) -> Vec<(RequestId, Index)> {
        let count = self.current.iter().take_while(|one| one.number <= round).count();
        let reads_of =
            |Round { index, reads, .. }: Round| reads.into_iter().map(move |id| (id, index));
        self.current.drain(..count).flat_map(reads_of).collect()
    }

    /// Every read that waits, in order of arrival.
    pub fn abandon(self) -> Vec<RequestId> {
        let mut reads: Vec<RequestId> =
            self.current.into_iter().flat_map(|round| round.reads).collect();
        reads.extend(self.queue);
        reads
    }
}

/// On a follower: its reads that were forwarded to the leader, and for how many ticks they wait.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ForwardedReads {
    waiting_ticks: BTreeMap<RequestId, u32>,
}

impl ForwardedReads {
    /// The number of forwarded reads.
    pub fn pending(&self) -> usize {
        self.waiting_ticks.len()
    }

    /// Whether `id` may be forwarded, again or for the first time.
    pub fn has_room(&self, id: RequestId, pending_max: usize) -> bool {
        self.waiting_ticks.contains_key(&id) || self.pending() < pending_max
    }

    /// Records a forwarded read, or its repetition.
    pub fn add(&mut self, id: RequestId) {
        self.waiting_ticks.insert(id, 0);
    }

    /// Removes an answered read. False if no caller waits for it.
    pub fn remove(&mut self, id: RequestId) -> bool {
        self.waiting_ticks.remove(&id).is_some()
    }

    /// Counts a tick. Returns and drops those for which no caller can be waiting any more.
    pub fn tick(&mut self, ticks_max: u32) -> Vec<RequestId> {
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

    /// Removes all reads, since the leader is lost.
    pub fn abandon(self) -> Vec<RequestId> {
        self.waiting_ticks.into_keys().collect()
    }
}

#[cfg(feature = "sim")]
impl ReadRounds {
    /// For fingerprints of the model checker.
    pub fn encode(&self, out: &mut StateEncoder<'_>) {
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
    /// For fingerprints of the model checker.
    pub fn encode(&self, out: &mut StateEncoder<'_>) {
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
    fn slow_round_does_not_delay_the_next() {
        let id = |sequence| RequestId { origin: NodeId::new(1).expect("positive"), sequence };
        let mut rounds = ReadRounds::default();
        rounds.add(id(1));
        assert_eq!(rounds.start(Index(5)), Some(1));
        rounds.add(id(2));
        assert_eq!(rounds.start(Index(6)), None, "it may be over soon");
        (0..SPACING_TICKS).for_each(|_| rounds.tick());
        assert_eq!(rounds.start(Index(7)), Some(2));
        assert_eq!(rounds.confirmed(1), [(id(1), Index(5))], "a later read waits for its own");
        assert_eq!(rounds.confirmed(2), [(id(2), Index(7))]);
    }
}
