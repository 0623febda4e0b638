//! Messages, entries and configurations as lists of numbers, with the members renumbered: states
//! that differ only in the numbering are one state to the model checker. For tests only. A whole
//! node is in `node_encoding`.
//!
//! Symmetry: the core treats all ids alike, with one exception. Of two members that request
//! pre-votes with equal logs, the one with the lower id has priority. This tie-break affects no
//! durable state. However, a search that merges renumbered states explores only one of the two
//! possible winners.

use std::collections::BTreeSet;

use crate::raft::membership::change::{Change, TargetRole};
use crate::raft::message::{Body, Message, Refusal};
use crate::raft::types::{
    Configuration, Entry, EntryId, HardState, NodeId, Payload, PersistSeq, Proposal, RequestId,
    SnapshotMeta,
};

/// A renumbering of members 1 to n.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permutation {
    /// Maps the original member ids to their renumbered ids. Index 0 holds the new id of member 1.
    new: Vec<u64>,
    /// Maps renumbered ids back to the original member ids. Index 0 holds the member renumbered to
    /// 1.
    old: Vec<NodeId>,
}

impl Permutation {
    /// Renumbers member k + 1 to `new[k]`. `new` must hold each number from 1 to n once.
    pub fn new(new: Vec<u64>) -> Self {
        let mut old = vec![NodeId::new(1).expect("positive"); new.len()];
        for (at, number) in new.iter().enumerate() {
            old[*number as usize - 1] = NodeId::new(at as u64 + 1).expect("positive");
        }
        assert!(old.iter().collect::<BTreeSet<_>>().len() == new.len(), "a permutation");
        Self { new, old }
    }

    /// The new number of `id`.
    pub fn of(&self, id: NodeId) -> u64 {
        self.new[id.get() as usize - 1]
    }
}

/// Whether tick counters are part of the compared state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ticks {
    /// Tick counters are encoded. Use this when time passes tick by tick.
    Count,
    /// Tick counters are left out of the encoding. Use this only if the model checker ticks no
    /// member but a leader, and those ticks only trigger heartbeats.
    Ignore,
}

/// Encodes state as a list of numbers, from which the model checker computes a fingerprint.
#[derive(Debug)]
pub struct StateEncoder<'a> {
    members: &'a Permutation,
    ticks: Ticks,
    numbers: Vec<u64>,
}

impl<'a> StateEncoder<'a> {
    /// An empty encoder that renumbers members by `members`.
    pub fn new(members: &'a Permutation, ticks: Ticks) -> Self {
        Self { members, ticks, numbers: Vec::with_capacity(128) }
    }

    /// The numbers encoded so far.
    pub fn list(&self) -> &[u64] {
        &self.numbers
    }

    /// Encodes a number.
    pub fn number(&mut self, number: u64) {
        self.numbers.push(number);
    }

    fn pair(&mut self, first: u64, second: u64) {
        self.number(first);
        self.number(second);
    }

    /// Encodes a member's id, as renumbered by the model checker.
    pub fn member(&mut self, id: NodeId) {
        self.number(self.members.of(id));
    }

    pub(crate) fn maybe_member(&mut self, id: Option<NodeId>) {
        self.number(id.map_or(0, |id| self.members.of(id)));
    }

    /// Encodes a boolean.
    pub fn flag(&mut self, flag: bool) {
        self.number(u64::from(flag));
    }

    pub(crate) fn counts_ticks(&self) -> bool {
        self.ticks == Ticks::Count
    }

    pub(crate) fn tick_count(&mut self, ticks: u32) {
        if self.counts_ticks() {
            self.number(u64::from(ticks));
        }
    }

    pub(super) fn maybe_ticks(&mut self, ticks: Option<u32>) {
        self.tick_count(ticks.map_or(0, |ticks| ticks + 1));
    }

    pub(crate) fn set(&mut self, ids: &BTreeSet<NodeId>) {
        self.number(ids.iter().map(|id| 1 << self.members.of(*id)).sum());
    }

    /// Calls `put` for each member, in the order of their ids after the model checker's
    /// renumbering.
    pub(crate) fn by_member(&mut self, mut put: impl FnMut(&mut Self, NodeId)) {
        let members = self.members;
        members.old.iter().for_each(|id| put(self, *id));
    }

    /// Encodes the id of an entry.
    pub fn entry_id(&mut self, id: EntryId) {
        self.number(id.term.0);
        self.number(id.index.0);
    }

    /// Encodes the id of a request.
    pub fn request(&mut self, id: RequestId) {
        self.member(id.origin);
        self.number(id.sequence);
    }

    /// Encodes a list: its length, then its parts.
    pub fn list_of<T>(
        &mut self,
        parts: impl ExactSizeIterator<Item = T>,
        mut put: impl FnMut(&mut Self, T),
    ) {
        self.number(parts.len() as u64);
        parts.for_each(|part| put(self, part));
    }

    /// Encodes a collection so that the order of its parts does not matter.
    pub fn bag_of<T>(&mut self, parts: impl Iterator<Item = T>, put: impl Fn(&mut Self, T)) {
        let mut lists: Vec<Vec<u64>> = parts
            .map(|part| {
                let mut out =
                    Self { members: self.members, ticks: self.ticks, numbers: Vec::new() };
                put(&mut out, part);
                out.numbers
            })
            .collect();
        lists.sort_unstable();
        self.number(lists.len() as u64);
        for list in lists {
            self.number(list.len() as u64);
            self.numbers.extend(list);
        }
    }

    /// Encodes a configuration.
    pub fn configuration(&mut self, config: &Configuration) {
        let Configuration {
            voters,
            outgoing,
            learners,
            promoting,
            removed,
            removed_upto,
            // Leave out the addresses. They affect no decision, since the model checker never calls
            // `peer_reached`.
            addresses: _,
            attributes: _,
            directories,
            request,
        } = config;
        self.set(voters);
        self.set(outgoing);
        self.set(learners);
        self.set(removed);
        self.number(*removed_upto);
        self.by_member(|out, id| match promoting.get(&id) {
            Some(replaced) => out.maybe_member(*replaced),
            None => out.number(u64::MAX),
        });
        self.by_member(|out, id| {
            out.number(directories.get(&id).map_or(0, |directory| directory.0));
        });
        match request {
            Some(id) => self.request(*id),
            None => self.number(0),
        }
    }

    /// Encodes an entry.
    pub fn entry(&mut self, entry: &Entry) {
        let Entry { id, payload } = entry;
        self.entry_id(*id);
        match payload {
            Payload::Noop => self.number(0),
            Payload::Command(proposal) => {
                self.number(1);
                self.proposal(proposal);
            }
            Payload::Config(config) => {
                self.number(2);
                self.configuration(config);
            }
        }
    }

    fn proposal(&mut self, proposal: &Proposal) {
        let Proposal { id, data } = proposal;
        self.request(*id);
        self.list_of(data.iter(), |out, byte| out.number(u64::from(*byte)));
    }

    /// Encodes the metadata of a snapshot.
    pub fn snapshot(&mut self, meta: &SnapshotMeta) {
        self.entry_id(meta.last);
        self.configuration(&meta.config);
    }

    /// Encodes term, vote and commit index.
    pub fn hard_state(&mut self, state: &HardState) {
        let HardState { term, vote, commit } = state;
        self.number(term.0);
        self.maybe_member(*vote);
        self.number(commit.0);
    }

    pub(crate) fn refusal(&mut self, why: Refusal) {
        self.number(match why {
            Refusal::NotLeader => 0,
            Refusal::Transferring => 1,
            Refusal::Busy => 2,
            Refusal::Change(why) => 3 + why as u64,
        });
    }

    /// Encodes a message.
    pub fn message(&mut self, message: &Message) {
        let Message { from, to, term, body } = message;
        self.member(*from);
        self.member(*to);
        self.number(term.0);
        self.body(body);
    }

    fn body(&mut self, body: &Body) {
        match body {
            Body::RequestVote { last, pre_vote, transfer } => {
                self.number(0);
                self.entry_id(*last);
                self.flag(*pre_vote);
                self.flag(*transfer);
            }
            Body::Vote { granted, pre_vote } => {
                self.number(1);
                self.flag(*granted);
                self.flag(*pre_vote);
            }
            Body::Append { prev, entries, commit } => {
                self.number(2);
                self.entry_id(*prev);
                self.list_of(entries.iter(), Self::entry);
                self.number(commit.0);
            }
            Body::Appended { last } => self.pair(3, last.0),
            Body::Rejected { prev, hint } => {
                self.number(4);
                self.number(prev.0);
                self.entry_id(*hint);
            }
            Body::Heartbeat { commit, round, successor, leader_log: _ } => {
                self.number(5);
                self.number(commit.0);
                self.number(*round);
                self.maybe_member(*successor);
            }
            Body::HeartbeatReply { round } => self.pair(6, *round),
            Body::InstallSnapshot { meta } => {
                self.number(7);
                self.snapshot(meta);
            }
            Body::TimeoutNow => self.number(8),
            Body::Propose { proposals } => {
                self.number(9);
                self.list_of(proposals.iter(), Self::proposal);
            }
            Body::ReadIndex { id } => {
                self.number(10);
                self.request(*id);
            }
            Body::ReadIndexReply { id, index } => {
                self.number(11);
                self.request(*id);
                self.number(index.0);
            }
            Body::Change { id, changes } => {
                self.number(13);
                self.request(*id);
                self.list_of(changes.iter(), Self::change);
            }
            Body::Removed { pre_vote } => {
                self.number(14);
                self.flag(*pre_vote);
            }
            Body::AskMembers => self.number(15),
            Body::Members { ids } => {
                self.number(16);
                self.list_of(ids.iter(), |out, id| out.member(*id));
            }
            Body::Refused { ids, why } => {
                self.number(12);
                self.list_of(ids.iter(), |out, id| out.request(*id));
                self.refusal(*why);
            }
        }
    }

    fn change(&mut self, change: &Change) {
        match change {
            Change::Add { id, address: _, role: TargetRole::Learner } => {
                self.number(0);
                self.member(*id);
            }
            Change::Add { id, address: _, role: TargetRole::Voter { replaces } } => {
                self.number(1);
                self.member(*id);
                self.maybe_member(*replaces);
            }
            Change::Promote(id) => {
                self.number(2);
                self.member(*id);
            }
            Change::Remove(id) => {
                self.number(3);
                self.member(*id);
            }
            Change::UpdateAddress { id, address: _ } => {
                self.number(4);
                self.member(*id);
            }
            Change::Publish { id, attributes: _ } => {
                self.number(5);
                self.member(*id);
            }
            Change::Rejoin { id, directory } => {
                self.number(6);
                self.member(*id);
                self.number(directory.0);
            }
        }
    }

    pub(crate) fn batch_number(&mut self, seq: PersistSeq, done: PersistSeq) {
        self.number(seq.0.saturating_sub(done.0));
    }
}
