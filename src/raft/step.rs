//! The first checks of every message: whether it is valid, and its term (§5.1).
//!
//! Terms are compared here and nowhere else. A higher term makes this member a follower, unless the
//! sender could disturb a working leader with it: a pre-vote changes no term, a candidate must pass
//! `should_consider`, a leader must have standing (`standing`), and replies count only from
//! members. A term that is too far ahead is approached in steps. The sender of a lower term gets a
//! reply with the higher one, so that an old leader steps down and a member that is behind catches
//! up. A message that no correct member sends is dropped.

use crate::testpoints::{Mark, mark, mutate};

use super::election::VoteRequest;
use super::membership::change::{ADDRESS_BYTES_MAX, ATTRIBUTE_BYTES_MAX, CHANGES_MAX, Change};
use super::message::{Body, Message, Refusal};
use super::node::RaftNode;
use super::notice::Notice;
use super::types::{
    Attributes, Entry, EntryId, Index, NUMBER_MAX, NodeId, Payload, Proposal, SnapshotMeta, Term,
};

impl RaftNode {
    /// Handles a message from a peer. Never panics, whatever its content.
    pub fn step(&mut self, mut message: Message) {
        if is_valid(self.id(), &message) {
            self.detector.heard(message.from, &self.config);
            mutate!(StaleAckCounted if matches!(message.body, Body::Appended { .. })
                => message.term = message.term.max(self.term));
            mutate!(StaleVoteCounted if matches!(message.body, Body::Vote { .. })
                => message.term = message.term.max(self.term));
            mutate!(StaleTimeoutNow if matches!(message.body, Body::TimeoutNow)
                => message.term = self.term);
            match message.term.cmp(&self.term) {
                std::cmp::Ordering::Less => self.handle_lower_term(message),
                std::cmp::Ordering::Equal => {
                    if !claims_to_lead(&message.body) || self.may_claim_to_lead(message.from) {
                        self.dispatch(message);
                    }
                }
                std::cmp::Ordering::Greater => {
                    if self.handle_higher_term(&message) {
                        self.dispatch(message);
                    }
                }
            }
        }
        self.assert_invariants();
    }

    /// A message of a lower term has no effect here, but its sender may need this member's term.
    fn handle_lower_term(&mut self, message: Message) {
        let from = message.from;
        match message.body {
            Body::Append { .. } | Body::Heartbeat { .. } | Body::InstallSnapshot { .. } => {
                self.send(from, Body::HeartbeatReply { round: 0 });
            }
            Body::RequestVote { pre_vote, .. } if self.has_removed(from) => {
                self.send(from, Body::Removed { pre_vote });
            }
            Body::RequestVote { pre_vote, .. } => {
                self.send(from, Body::Vote { granted: false, pre_vote });
            }
            Body::Removed { .. } => self.handle_removed(from),
            // Whether the proposals were appended in that term is not known any more: the reply
            // says nothing about them, and only carries the term.
            Body::Propose { .. } | Body::Change { .. } => {
                self.send(from, Body::Refused { ids: Vec::new(), why: Refusal::NotLeader });
            }
            Body::ReadIndex { id } => {
                self.send(from, Body::Refused { ids: vec![id], why: Refusal::NotLeader });
            }
            // The list of members does not depend on terms.
            Body::AskMembers => self.handle_ask_members(from),
            Body::Members { ids } => self.handle_members(from, ids),
            // A refusal is valid in every later term.
            Body::Refused { ids, why } if self.membership.contains(from) => {
                self.handle_refused(ids, why);
            }
            Body::Refused { .. }
            | Body::Vote { .. }
            | Body::Appended { .. }
            | Body::Rejected { .. }
            | Body::HeartbeatReply { .. }
            | Body::TimeoutNow
            | Body::ReadIndexReply { .. } => mark(Mark::StaleAnswerIgnored),
        }
    }

    /// A message of a higher term: adopts it if the sender may raise it. False: the message is
    /// dropped.
    fn handle_higher_term(&mut self, message: &Message) -> bool {
        let from = message.from;
        let follow = match &message.body {
            // The leader of a later term may have joined in a configuration that has not arrived
            // here.
            Body::Append { .. } | Body::Heartbeat { .. } | Body::InstallSnapshot { .. } => {
                if !self.may_claim_to_lead(from) {
                    return false;
                }
                true
            }
            Body::RequestVote { last, pre_vote, transfer } => {
                let (candidate, term, last) = (from, message.term, *last);
                let (pre_vote, transfer) = (*pre_vote, *transfer);
                let request = VoteRequest { candidate, term, last, pre_vote, transfer };
                let raises_term = !pre_vote;
                mutate!(PreVoteRaisesTerm => let raises_term = true);
                raises_term && self.should_consider(request)
            }
            // A granted pre-vote carries the term of its request. The term of the others does not
            // matter.
            Body::Vote { granted: true, pre_vote: true }
            | Body::AskMembers
            | Body::Members { .. }
            | Body::Removed { .. } => false,
            // Only valid for a follower of its sender, in the same term.
            Body::TimeoutNow => {
                mark(Mark::TimeoutNowIgnored);
                return false;
            }
            Body::Vote { .. }
            | Body::Appended { .. }
            | Body::Rejected { .. }
            | Body::HeartbeatReply { .. }
            | Body::Propose { .. }
            | Body::Change { .. }
            | Body::ReadIndex { .. }
            | Body::ReadIndexReply { .. }
            | Body::Refused { .. } => {
                if !self.membership.contains(from) {
                    return false;
                }
                true
            }
        };
        mutate!(FutureIgnored if self.role.is_leader() => let follow = false);
        if follow {
            let term = self.within_reach(message.term);
            self.raise_term(term);
            self.out.note(Notice::HigherTerm { from, term });
            self.become_follower(None);
            return term == message.term;
        }
        true
    }

    /// Handles a message of this term, or one whose handler checks the term.
    fn dispatch(&mut self, message: Message) {
        let Message { from, to: _, term, body } = message;
        match body {
            Body::RequestVote { last, pre_vote, transfer } => {
                let candidate = from;
                let request = VoteRequest { candidate, term, last, pre_vote, transfer };
                self.handle_request_vote(request);
            }
            Body::Vote { granted, pre_vote } => self.handle_vote(from, term, granted, pre_vote),
            Body::Append { prev, entries, commit } => {
                if self.accept_leader(from) {
                    self.handle_append(from, prev, entries, commit);
                }
            }
            Body::Heartbeat { commit, round, successor } => {
                if self.accept_leader(from) {
                    self.handle_heartbeat(from, commit, round, successor);
                }
            }
            Body::InstallSnapshot { meta } => {
                if self.is_snapshot_within_reach(meta.last.index)
                    && self.accept_leader(from)
                    && !self.is_contradicted_by(from, std::iter::once(meta.last))
                {
                    self.handle_install_snapshot(*meta);
                }
            }
            Body::Appended { last } => self.handle_appended(from, last),
            Body::Rejected { prev, hint } => self.handle_rejected(from, prev, hint),
            Body::HeartbeatReply { round } => self.handle_heartbeat_reply(from, round),
            Body::TimeoutNow => self.handle_timeout_now(from),
            Body::Propose { proposals } => {
                if self.membership.contains(from) {
                    self.handle_propose(from, proposals);
                }
            }
            Body::ReadIndex { id } => {
                if self.membership.contains(from) {
                    self.handle_read_index(from, id);
                }
            }
            Body::Change { id, changes } => {
                if self.membership.contains(from) {
                    self.handle_change(from, id, &changes);
                }
            }
            Body::Removed { .. } => self.handle_removed(from),
            Body::ReadIndexReply { id, index } => self.handle_read_index_reply(from, id, index),
            Body::AskMembers => self.handle_ask_members(from),
            Body::Members { ids } => self.handle_members(from, ids),
            Body::Refused { ids, why } => {
                if self.membership.contains(from) {
                    self.handle_refused(ids, why);
                }
            }
        }
    }
}

/// Whether a correct member could have sent this to `own`.
fn is_valid(own: NodeId, message: &Message) -> bool {
    let Message { from, to, term, body } = message;
    *to == own
        && *from != own
        && term.0 <= NUMBER_MAX
        && match body {
            Body::RequestVote { last, .. } => is_valid_id(*last, *term),
            Body::Append { prev, entries, commit } => {
                is_valid_id(*prev, *term)
                    && is_valid_index(*commit)
                    && are_consecutive(*prev, entries, *term)
            }
            Body::Appended { last } => is_valid_index(*last),
            Body::Rejected { prev, hint } => is_valid_index(*prev) && is_valid_id(*hint, *term),
            Body::Heartbeat { commit, .. } => is_valid_index(*commit),
            Body::InstallSnapshot { meta } => is_valid_snapshot(meta, *term),
            Body::Propose { proposals } => originate_from(*from, proposals),
            Body::ReadIndex { id } => id.origin == *from,
            Body::Change { id, changes } => {
                id.origin == *from
                    && changes.len() <= CHANGES_MAX
                    && changes.iter().all(is_valid_change)
            }
            Body::ReadIndexReply { index, .. } => is_valid_index(*index),
            Body::Vote { .. }
            | Body::HeartbeatReply { .. }
            | Body::TimeoutNow
            | Body::Removed { .. }
            | Body::AskMembers
            | Body::Members { .. }
            | Body::Refused { .. } => true,
        }
}

/// Whether only a leader sends this.
fn claims_to_lead(body: &Body) -> bool {
    matches!(body, Body::Append { .. } | Body::Heartbeat { .. } | Body::InstallSnapshot { .. })
}

fn is_valid_index(index: Index) -> bool {
    index.0 <= NUMBER_MAX
}

fn is_valid_id(id: EntryId, term: Term) -> bool {
    is_valid_index(id.index) && id.term <= term && (id.index.0 == 0) == (id.term.0 == 0)
}

fn are_consecutive(prev: EntryId, entries: &[Entry], term: Term) -> bool {
    let mut last = prev;
    entries.iter().all(|entry| {
        let follows = entry.id.index == last.index.next() && entry.id.term >= last.term;
        last = entry.id;
        let payload_ok = match &entry.payload {
            Payload::Noop | Payload::Command(_) => true,
            Payload::Config(config) => !config.voters.is_empty(),
        };
        follows && payload_ok && entry.id.term.0 > 0 && is_valid_id(entry.id, term)
    })
}

fn is_valid_snapshot(meta: &SnapshotMeta, term: Term) -> bool {
    meta.last.index.0 > 0 && is_valid_id(meta.last, term) && !meta.config.voters.is_empty()
}

fn is_valid_change(change: &Change) -> bool {
    match change {
        Change::Add { address, .. } | Change::UpdateAddress { address, .. } => {
            !address.is_empty() && address.len() <= ADDRESS_BYTES_MAX
        }
        Change::Publish { attributes: Attributes { name, client_addr }, .. } => {
            name.len() <= ATTRIBUTE_BYTES_MAX && client_addr.len() <= ATTRIBUTE_BYTES_MAX
        }
        Change::Rejoin { directory, .. } => directory.0 > 0,
        Change::Promote(_) | Change::Remove(_) => true,
    }
}

/// Whether proposals come from the member where they arrived, in order.
fn originate_from(from: NodeId, proposals: &[Proposal]) -> bool {
    proposals.iter().all(|proposal| proposal.id.origin == from)
        && proposals.is_sorted_by(|one, next| one.id.sequence < next.id.sequence)
}
