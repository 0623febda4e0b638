//! The first checks of every message: whether it is valid, and its term (§5.1).
//!
//! A message that no correct member would send is dropped. Then terms are compared, here and
//! nowhere else.
//!
//! A higher term makes this member a follower, with exceptions that protect a working leader: a
//! pre-vote changes no term, a candidate must pass `should_consider`, a leader must be an accepted
//! sender (`standing`), and replies count only from members. A term that is too far ahead is
//! approached in steps.
//!
//! A request of a lower term gets a reply with this member's term, so that an old leader steps down
//! and a lagging member catches up.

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
            // An acknowledgement counts only in its own term. Example: member 2 acknowledged index
            // 7 in term 3. When member 1 leads again in term 5, its entry 7 may be a different one.
            mutate!(StaleAckCounted if matches!(message.body, Body::Appended { .. })
                => message.term = message.term.max(self.term));
            // A vote counts only in its own term. Example: member 2 voted for member 1 in term 3,
            // but may have voted for member 3 in term 4.
            mutate!(StaleVoteCounted if matches!(message.body, Body::Vote { .. })
                => message.term = message.term.max(self.term));
            // `TimeoutNow` counts only in its own term. Example: a delayed order from the former
            // leader 1 must not make member 2 campaign against the new leader 3.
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

    /// Handles a message of a lower term. A request is refused, and the reply gives its sender the
    /// current term.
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
            // Tell the sender the current term, by a `Refused` message with an empty list. The
            // requests themselves must not be refused, because this member may have appended them
            // in the earlier term.
            Body::Propose { .. } | Body::Change { .. } => {
                self.send(from, Body::Refused { ids: Vec::new(), why: Refusal::NotLeader });
            }
            Body::ReadIndex { id } => {
                self.send(from, Body::Refused { ids: vec![id], why: Refusal::NotLeader });
            }
            // The list of members does not depend on terms.
            Body::AskMembers => self.handle_ask_members(from),
            Body::Members { ids } => self.handle_members(from, ids),
            // Accept a refusal even from an earlier term, because a refused request stays refused.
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

    /// Adopts the higher term of `message` if its sender may raise this member's term. Returns
    /// false if the message must be dropped.
    fn handle_higher_term(&mut self, message: &Message) -> bool {
        let from = message.from;
        let follow = match &message.body {
            // Follow a leader only if it is known to belong to the cluster. An unknown leader may
            // have joined recently, so `may_claim_to_lead` asks the other members about it.
            Body::Append { .. } | Body::Heartbeat { .. } | Body::InstallSnapshot { .. } => {
                if self.may_claim_to_lead(from) { true } else { return false }
            }
            Body::RequestVote { last, pre_vote, transfer } => {
                let request = VoteRequest {
                    candidate: from,
                    term: message.term,
                    last: *last,
                    pre_vote: *pre_vote,
                    transfer: *transfer,
                };
                // A pre-vote never raises the term. Example: member 2 has missed a few heartbeats
                // when member 3, which cannot win, requests a pre-vote. If 2 adopted the term, its
                // next reply would depose leader 1.
                let raises_term = !pre_vote;
                mutate!(PreVoteRaisesTerm => let raises_term = true);
                raises_term && self.should_consider(request)
            }
            // These messages never raise the term. A granted pre-vote only echoes the term of its
            // request, and the other three are independent of terms.
            Body::Vote { granted: true, pre_vote: true }
            | Body::AskMembers
            | Body::Members { .. }
            | Body::Removed { .. } => false,
            // Drop `TimeoutNow`: only the leader of this member's current term may send it.
            Body::TimeoutNow => {
                mark(Mark::TimeoutNowIgnored);
                return false;
            }
            // Replies and forwarded requests raise the term only if a member sent them.
            Body::Vote { .. }
            | Body::Appended { .. }
            | Body::Rejected { .. }
            | Body::HeartbeatReply { .. }
            | Body::Propose { .. }
            | Body::Change { .. }
            | Body::ReadIndex { .. }
            | Body::ReadIndexReply { .. }
            | Body::Refused { .. } => {
                if self.membership.contains(from) {
                    true
                } else {
                    return false;
                }
            }
        };
        // A leader adopts a higher term too. Example: member 3 is in term 5 and refuses the appends
        // of leader 1 in term 4. It cannot catch up until 1 steps down and a new term begins.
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

    /// Passes `message` to the handler for its kind. The message must be of the current term,
    /// unless that handler checks the term itself.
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
            Body::Heartbeat { commit, round, successor, leader_log: _ } => {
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

/// Whether a correct member could have sent `message` to the member `own_id`.
fn is_valid(own_id: NodeId, message: &Message) -> bool {
    let Message { from, to, term, body } = message;
    *to == own_id
        && *from != own_id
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

/// Whether `body` is an append, a heartbeat or a snapshot, by which its sender claims to lead.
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

/// Whether all proposals have `from` as their origin, and strictly increasing sequence numbers.
fn originate_from(from: NodeId, proposals: &[Proposal]) -> bool {
    proposals.iter().all(|proposal| proposal.id.origin == from)
        && proposals.is_sorted_by(|previous, next| previous.id.sequence < next.id.sequence)
}
