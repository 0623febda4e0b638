//! Checks the invariants over the members of a golden script, after each of its steps.

use std::collections::BTreeMap;

use super::super::{Configuration, HardState, Index, Message, NodeId, ReadState, RequestId, Role};
use super::durable::Durable;
use super::invariants::{
    self, Committed, Leaders, Requests, Watermarks, Written, assert_holds, configuration_in,
    is_quorum,
};
use super::member::Member;

/// Accumulates what the members of a script have done, and checks it against Raft's invariants.
#[derive(Default)]
pub(crate) struct Checker {
    leaders: Leaders,
    committed: Committed,
    written: Written,
    requests: Requests,
    /// The highest term and log indexes that each member has reached since its last start.
    watermarks: BTreeMap<NodeId, Watermarks>,
    /// The configuration committed last.
    configuration: Option<Configuration>,
}

impl Checker {
    /// Checks the invariants after an event at `members[at]`.
    pub(crate) fn observe(&mut self, members: &[Member], at: usize) {
        let Some(node) = &members[at].node else { return };
        let (id, term) = (node.id(), node.term());
        let watermarks = self.watermarks.entry(id).or_default();
        let commit_before = watermarks.hard_state.commit;
        assert_holds(watermarks.advance(node));
        if node.committed() > commit_before {
            self.check_commit(members, at, commit_before);
        }
        if node.role() == Role::Leader && assert_holds(self.leaders.elected(id, term)) {
            let contains = |last| node.log.holds(last) || last.index < node.log.base().index;
            assert_holds(self.committed.in_log_of(id, term, contains));
        }
        self.check_log(&members[at]);
    }

    /// Resets the highest term and indexes recorded for a crashed member to the values on its disk.
    pub(crate) fn crashed(&mut self, id: NodeId, durable: &Durable) {
        let applied = durable.base.last.index;
        let hard_state = HardState { commit: applied, ..durable.hard_state };
        self.watermarks.insert(id, Watermarks { hard_state, applied });
    }

    fn check_commit(&mut self, members: &[Member], at: usize, before: Index) {
        let node = members[at].node.as_ref().expect("observed");
        let from = before.max(node.log.base().index).next();
        for entry in node.log.slice(from, node.committed(), usize::MAX) {
            // On a leader, check the quorum against the latest configuration in its log. On other
            // members, use the configuration as of the entry.
            let leads = node.role() == Role::Leader;
            let config = if leads { node.membership() } else { node.membership_at(entry.id.index) };
            let on_disk = |id: NodeId| {
                let member = members.iter().find(|member| member.config.id == id);
                member.is_some_and(|member| member.durable.holds(entry.id))
            };
            if self.committed.at(entry.id.index).is_none() {
                assert_holds(self.requests.committed(&entry, &self.committed));
            }
            let is_durable = || is_quorum(config, on_disk);
            if assert_holds(self.committed.commit(node.id(), &entry, is_durable))
                && let Some(next) = configuration_in(&entry)
            {
                if let Some(last) = &self.configuration {
                    assert_holds(invariants::configuration_follows(last, next));
                }
                self.configuration = Some(next.clone());
            }
        }
    }

    fn check_log(&mut self, member: &Member) {
        let Some(node) = &member.node else { return };
        let mut before = node.log.base();
        for entry in node.log.slice(before.index.next(), node.log.last().index, usize::MAX) {
            assert_holds(self.written.add(before.term, &entry));
            before = entry.id;
        }
    }

    /// Checks that the term, vote or entries reported in `message` are already on the sender's disk
    /// (`durable`).
    pub(crate) fn check_message(durable: &Durable, message: &Message) {
        let (hard_state, last) = (&durable.hard_state, durable.last());
        assert_holds(invariants::revealed_is_durable(hard_state, last, message));
    }

    /// Records the start of a read.
    pub(crate) fn read_requested(&mut self, id: RequestId) {
        self.requests.read(id, &self.committed);
    }

    /// Checks that the read index in `state` is not stale.
    pub(crate) fn read_answered(&mut self, state: ReadState) {
        assert_holds(self.requests.read_answered(state));
    }

    /// Records a refused request, and checks that it has not been committed.
    pub(crate) fn refused(&mut self, id: RequestId) {
        assert_holds(self.requests.refused(id, &self.committed));
    }

    /// Stops tracking the pending reads of member `id`.
    pub(crate) fn forget_reads(&mut self, id: NodeId) {
        self.requests.crashed(id);
    }
}
