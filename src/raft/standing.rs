//! Which senders this member accepts as a leader or as a candidate.
//!
//! A sender has *standing* if this member has evidence that it belongs to the cluster. Only a
//! sender with standing can change this member's term, leader, log or snapshot. Without this rule,
//! any host that reaches the peer port could claim to lead a high term, and every member would
//! follow it.
//!
//! Three kinds of evidence give standing:
//!
//! - A configuration in the in-memory log lists the sender.
//! - The operator's settings, or the response to a join request, list the sender.
//! - A member with standing has *confirmed* the sender, by including it in its member list.
//!
//! Confirmation lets a member with an outdated log accept a new leader (thesis §4.2.2). Example:
//! while member 3 is partitioned, member 4 joins and becomes leader. Member 3 drops the first
//! heartbeat from 4, and asks 1 and 2 for their member lists. These include 4, so member 3 accepts
//! the next heartbeat.
//!
//! Confirmations are not stored on disk: after a restart, the member asks again. If all the members
//! that it knows are gone, the operator has to configure the current ones
//! (`Config::address_overrides`).
//!
//! A new node has no configuration yet, so it relies on its join targets and the members that they
//! confirm. If it knows no member at all, it accepts every sender, since it has no data to lose.
//!
//! Even a sender with standing can raise the term only by [`TERM_STEP_MAX`] per message.

use crate::testpoints::{Mark, mark, mutate};

use super::config::Config;
use super::message::Body;
use super::node::RaftNode;
use super::types::{Index, NodeId, Term};

/// The maximum amount by which one message can raise the term. Exhausting the valid terms thus
/// takes millions of messages. A member that really lags by more (two years at a thousand elections
/// per second) catches up over several messages.
pub(super) const TERM_STEP_MAX: u64 = 1 << 36;

/// The maximum number of entries by which a received snapshot may be ahead of the log. It equals
/// eight years of writes at a million entries per second.
const INDEX_STEP_MAX: u64 = 1 << 48;

/// Maximum number of member ids to remember from peers' member lists, in addition to the ids known
/// locally.
const CONFIRMED_MAX: usize = 256;

impl RaftNode {
    /// Whether `id` is known to belong to the cluster, so that this member may follow it or vote
    /// for it.
    ///
    /// Example: host 9, which no member knows, sends member 1 a snapshot in a high term. Without
    /// this check, that snapshot would replace member 1's data.
    pub fn has_standing(&self, id: NodeId) -> bool {
        mutate!(UnknownSenderFollowed => return true);
        self.membership.has_named(id)
            || self.standing.confirmed.contains(&id)
            || self.configured().any(|configured| configured == id)
            || (self.is_blank() && self.configured().next().is_none())
    }

    /// The other members that the operator's settings or the join response list.
    fn configured(&self) -> impl Iterator<Item = NodeId> {
        let Config { id, addresses, address_overrides, .. } = &self.config;
        let named = addresses.keys().chain(address_overrides.keys());
        named.copied().filter(move |configured| configured != id)
    }

    /// Whether this node is new, and has not received a configuration yet.
    fn is_blank(&self) -> bool {
        self.membership.current().voters.is_empty()
    }

    /// Whether this member accepts `from` as a leader. If `from` is unknown, this member asks its
    /// peers for their member lists.
    pub(super) fn may_claim_to_lead(&mut self, from: NodeId) -> bool {
        let accepted = self.has_standing(from);
        if !accepted {
            self.ask_for_members();
        }
        accepted
    }

    /// Asks the peers for their member lists, to find out whether an unknown sender belongs to the
    /// cluster.
    pub(super) fn ask_for_members(&mut self) {
        mark(Mark::UnknownSenderIgnored);
        if self.standing.rest_ticks > 0 {
            return;
        }
        self.standing.rest_ticks = self.config.heartbeat_ticks;
        let own_id = self.config.id;
        let mut known = self.membership.current().members();
        if self.is_blank() {
            known.extend(self.configured());
        }
        for member in known.into_iter().filter(|member| *member != own_id) {
            self.send(member, Body::AskMembers);
        }
    }

    /// Replies with the list of members. Any host may request it.
    pub(super) fn handle_ask_members(&mut self, from: NodeId) {
        let ids = self.membership.current().members().into_iter().collect();
        self.send(from, Body::Members { ids });
    }

    /// Handles a peer's member list: accepts the listed ids as members, provided that the sender is
    /// itself known to belong to the cluster.
    pub(super) fn handle_members(&mut self, from: NodeId, ids: Vec<NodeId>) {
        if self.has_standing(from) {
            self.confirm_members(ids);
        }
    }

    /// Accepts `ids` as members, so that this member may follow them or vote for them. The ids come
    /// from a configuration that is not in the local log.
    pub(crate) fn confirm_members(&mut self, ids: Vec<NodeId>) {
        let own_id = self.config.id;
        let unknown = |id: &NodeId| *id != own_id && !self.membership.has_named(*id);
        let unknown_ids: Vec<NodeId> = ids.into_iter().filter(unknown).collect();
        if unknown_ids.is_empty() {
            return;
        }
        mark(Mark::UnknownSenderConfirmed);
        if self.standing.confirmed.len() + unknown_ids.len() > CONFIRMED_MAX {
            self.standing.confirmed.clear();
        }
        self.standing.confirmed.extend(unknown_ids.into_iter().take(CONFIRMED_MAX));
    }

    /// Caps a message's `term` at [`TERM_STEP_MAX`] above this member's term.
    ///
    /// Example: a faulty member 2 sends the highest valid term. If members 1 and 3 adopted it, no
    /// term would be left for another election.
    pub(super) fn within_reach(&self, term: Term) -> Term {
        mutate!(TermUnbounded => return term);
        term.min(Term(self.term.0.saturating_add(TERM_STEP_MAX)))
    }

    /// Whether a snapshot that ends at `last` is at most [`INDEX_STEP_MAX`] ahead of this log.
    ///
    /// Example: a faulty leader 1 sends a snapshot at the highest valid index. If member 2
    /// installed it, it could never accept another entry.
    pub(super) fn is_snapshot_within_reach(&self, last: Index) -> bool {
        mutate!(IndexUnbounded => return true);
        last.0 <= self.log.last().index.0.saturating_add(INDEX_STEP_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::testing::{config, id};
    use crate::raft::types::{Configuration, EntryId, HardState, SnapshotMeta};
    use crate::raft::{Message, Restored};

    /// A node that has just joined, with these members configured.
    fn blank(configured: &[u64]) -> RaftNode {
        let mut config = config(7, 1);
        config.addresses = configured.iter().map(|raw| (id(*raw), format!("host{raw}"))).collect();
        let base = SnapshotMeta { last: EntryId::default(), config: Configuration::default() };
        let hard_state = HardState::default();
        let applied = Index(0);
        RaftNode::new(
            config,
            Restored { hard_state, base, entries: Vec::new(), applied, rejoined_in: None },
        )
    }

    fn receive(node: &mut RaftNode, from: u64, term: u64, body: Body) {
        node.step(Message { from: id(from), to: id(7), term: Term(term), body });
    }

    fn heartbeat() -> Body {
        Body::Heartbeat {
            commit: Index(0),
            round: 1,
            successor: None,
            leader_log: crate::raft::LogExtent::default(),
        }
    }

    fn asked(node: &mut RaftNode) -> Vec<NodeId> {
        let messages = node.ready().messages;
        let questions = messages.iter().filter(|message| message.body == Body::AskMembers);
        questions.map(|message| message.to).collect()
    }

    #[test]
    fn new_node_accepts_a_configured_member_as_leader() {
        let mut node = blank(&[1, 2]);
        receive(&mut node, 2, 5, heartbeat());
        assert_eq!((node.term(), node.leader()), (Term(5), Some(id(2))));
    }

    #[test]
    fn new_node_follows_an_unknown_leader_only_after_a_member_confirms_it() {
        let mut node = blank(&[1, 2]);
        receive(&mut node, 9, 5, heartbeat());
        assert_eq!((node.term(), node.leader()), (Term(0), None));
        assert_eq!(asked(&mut node), [id(1), id(2)]);
        receive(&mut node, 9, 5, Body::Members { ids: vec![id(9)] });
        receive(&mut node, 9, 5, heartbeat());
        assert_eq!(node.leader(), None, "an unknown host cannot confirm its own membership");
        receive(&mut node, 1, 5, Body::Members { ids: vec![id(1), id(9)] });
        receive(&mut node, 9, 5, heartbeat());
        assert_eq!((node.term(), node.leader()), (Term(5), Some(id(9))));
    }

    #[test]
    fn member_list_is_requested_at_most_once_per_heartbeat() {
        let mut node = blank(&[1]);
        let mut questions = 0;
        for _ in 0..30 {
            (0..100).for_each(|_| receive(&mut node, 9, 5, heartbeat()));
            questions += asked(&mut node).len();
            node.tick();
        }
        assert_eq!(questions, 10, "heartbeats are 3 ticks apart");
    }

    #[test]
    fn number_of_member_ids_learned_from_peers_is_bounded() {
        let mut node = blank(&[1]);
        for from in 0..50 {
            let ids = (0..100).map(|nth| id(100 + 100 * from + nth)).collect();
            receive(&mut node, 1, 1, Body::Members { ids });
            assert!(node.standing.confirmed.len() <= CONFIRMED_MAX);
        }
    }
}
