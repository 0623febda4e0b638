//! A node's state as a list of numbers: the input of the model checker's fingerprints. For tests
//! only.
//!
//! Two nodes with equal settings and equal encodings behave alike, apart from the numbering of the
//! members. State that cannot affect behaviour is left out:
//!
//! - addresses, and the settings other than the data directory's id, since they never change;
//! - future random numbers: they choose timeouts, and a model checker tries every timeout;
//! - the last reported `SoftState`, which only prevents a second report;
//! - ticks, if the caller lets no timeout expire (see [`Ticks`](super::state_encoding::Ticks));
//! - the number of the last durable batch. Other batches are counted from it.
//!
//! Each structure is destructured completely, so that a new field cannot be forgotten. A type with
//! private fields has its `encode` method in its own file.

use crate::raft::node::{DiskCursor, Halt, Outbox, RaftNode, Standing};
use crate::raft::ready::ReadState;
use crate::raft::role::{Candidacy, Follower, Leader, RoleState, Transfer};

use super::state_encoding::StateEncoder;

impl StateEncoder<'_> {
    /// Encodes a node's state. The node must have no pending output: its last call to `ready` must
    /// have returned no work.
    pub fn node(&mut self, node: &RaftNode) {
        let RaftNode {
            config,
            term,
            vote,
            term_leader,
            role,
            detector,
            log,
            membership,
            standing,
            rejoined,
            removal_notified,
            // Not encoded, because the model checker never reports peer addresses to a node.
            reached: _,
            pre_votes_refused,
            elections_unanswered,
            forwards,
            halt,
            disk,
            out,
            reported: _,
            rng: _,
        } = node;
        self.number(config.directory_id.0);
        self.flag(*rejoined);
        self.number(term.0);
        self.maybe_member(*vote);
        self.maybe_member(*term_leader);
        self.role(role);
        detector.encode(self);
        log.encode(self, disk.done);
        membership.encode(self);
        let Standing { confirmed, rest_ticks } = standing;
        self.set(confirmed);
        self.flag(*rest_ticks > 0);
        self.tick_count(*rest_ticks);
        self.flag(*removal_notified);
        // These two counters affect only the length of timeouts, so they are encoded like ticks.
        self.tick_count(*pre_votes_refused);
        self.tick_count(*elections_unanswered);
        forwards.encode(self);
        if let Some(Halt { before, campaigns_skipped }) = halt {
            self.number(before.0);
            self.number(u64::from(*campaigns_skipped));
        }
        let DiskCursor { issued, done, dirty, hard_state_in } = disk;
        self.batch_number(*issued, *done);
        self.batch_number(*hard_state_in, *done);
        self.flag(*dirty);
        self.outbox(out);
    }

    fn role(&mut self, role: &RoleState) {
        match role {
            RoleState::Follower(follower) => {
                self.number(0);
                self.follower(follower);
            }
            RoleState::PreCandidate(candidacy) => {
                self.number(1);
                self.candidacy(candidacy);
            }
            RoleState::Candidate(candidacy) => {
                self.number(2);
                self.candidacy(candidacy);
            }
            RoleState::Leader(leader) => {
                self.number(3);
                self.leader(leader);
            }
        }
    }

    fn follower(&mut self, follower: &Follower) {
        let Follower {
            leader,
            elapsed_ticks,
            timeout_ticks,
            campaign_in_ticks,
            link_lost,
            pending_ack,
            confirmed,
            successor,
            reads,
        } = follower;
        self.maybe_member(*leader);
        self.tick_count(*elapsed_ticks);
        self.tick_count(*timeout_ticks);
        self.maybe_ticks(*campaign_in_ticks);
        self.flag(*link_lost);
        self.number(pending_ack.map_or(0, |pending_ack| pending_ack.0 + 1));
        self.number(confirmed.0);
        self.maybe_member(*successor);
        reads.encode(self);
    }

    fn candidacy(&mut self, candidacy: &Candidacy) {
        let Candidacy { votes, elapsed_ticks, timeout_ticks, sync_ticks } = candidacy;
        self.by_member(|out, id| {
            out.number(votes.get(&id).map_or(2, |granted| u64::from(*granted)));
        });
        self.tick_count(*elapsed_ticks);
        self.tick_count(*timeout_ticks);
        self.tick_count(*sync_ticks);
    }

    fn leader(&mut self, leader: &Leader) {
        let Leader { peers, heartbeat_elapsed_ticks, reads, transfer, targets_failed } = leader;
        self.by_member(|out, id| match peers.get(&id) {
            Some(progress) => progress.encode(out),
            None => out.number(0),
        });
        self.tick_count(*heartbeat_elapsed_ticks);
        reads.encode(self);
        match transfer {
            Some(Transfer { target, elapsed_ticks, ordered }) => {
                self.member(*target);
                self.tick_count(*elapsed_ticks);
                self.flag(*ordered);
            }
            None => self.number(0),
        }
        self.set(targets_failed);
    }

    fn outbox(&mut self, out: &Outbox) {
        // Notices affect no decision.
        let Outbox { messages, reads, refused, snapshots_wanted, notices: _ } = out;
        self.bag_of(messages.iter(), Self::message);
        self.list_of(reads.iter(), |out, ReadState { id, index }| {
            out.request(*id);
            out.number(index.0);
        });
        self.list_of(refused.iter(), |out, (id, why)| {
            out.request(*id);
            out.refusal(*why);
        });
        self.list_of(snapshots_wanted.iter(), |out, id| out.member(*id));
    }
}
