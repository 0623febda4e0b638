//! The state of one member, its inputs and its output.
//!
//! Inputs change the state and fill an outbox; `ready` empties it. Each input is handled in the
//! file of its subject:
//!
//! | input | when | file |
//! |---|---|---|
//! | `step` | a message arrived | `step`, then by subject |
//! | `tick`, `tick_late`, `persisted`, `applied`, `peer_lost`, `peer_reached` | time, disk, state machine and connections | this one |
//! | `propose` | a client's commands | `proposal` |
//! | `read_index` | a linearizable read | `read_index` |
//! | `change_membership` | a change of the configuration | `reconfigure` |
//! | `transfer_leadership`, `campaign`, `campaign_as_learner` | another leader is wanted | `transfer`, `election` |
//! | `confirm_members` | members are known that the log lacks | `standing` |
//! | `snapshot_sent`, `shrink_log`, `compact` | snapshots, and the log in memory | `snapshot` |
//! | `apply_halted` | an entry cannot be applied | `halt` |
//!
//! `rejoin` says what a member may do after it lost its disk.
//!
//! One rule covers every message: the term and vote at the time of sending are durable before it
//! leaves (§5.1). Messages that have to wait for that are part of the batch that makes them
//! durable. Entries have their own rule, in `follower`.

use std::collections::{BTreeMap, BTreeSet};

use crate::testpoints::mutate;

use super::config::{Config, Restored};
use super::election::detector::Detector;
use super::forwarded_requests::ForwardedRequests;
use super::log::Log;
use super::membership::Membership;
use super::message::{Body, Message, Refusal};
use super::notice::{NOTICES_MAX, Notice};
use super::ready::{Persist, ReadState, Ready, Role, SoftState};
use super::rng::Rng;
use super::role::{Follower, RoleState};
use super::types::{HardState, Index, NodeId, PersistSeq, RequestId, SnapshotMeta, Term};

/// Maximum number of messages that wait for the disk. Correct peers do not cause more during one
/// write; the excess is dropped, which Raft tolerates.
const MESSAGES_WAITING_MAX: usize = 4096;

/// Maximum bytes of entries in one batch for the disk, unless a single entry is larger. The limit
/// keeps a new term or vote, which goes into the next batch, from waiting for a huge write.
const BATCH_BYTES_MAX: usize = 4 << 20;

/// One member of the cluster, without clock, network, disk or randomness of its own.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RaftNode {
    pub(super) config: Config,
    pub(super) term: Term,
    pub(super) vote: Option<NodeId>,
    /// The leader of this term, if known. The value is kept when contact with the leader is lost,
    /// because a term has only one leader.
    pub(super) term_leader: Option<NodeId>,
    pub(super) role: RoleState,
    pub(super) detector: Detector,
    pub(super) log: Log,
    pub(super) membership: Membership,
    pub(super) standing: Standing,
    /// Whether this member has lost an earlier data directory (see `rejoin`).
    pub(super) rejoined: bool,
    /// Whether a peer has answered this member's campaign with `Removed`.
    pub(super) removal_notified: bool,
    /// The address at which this member last connected to each peer, or `None` if it has not
    /// connected yet. A peer has no entry until the caller reports it with `peer_reached`.
    pub(super) reached: BTreeMap<NodeId, Option<String>>,
    /// Consecutive pre-votes that a quorum refused, capped where the backoff stops growing.
    pub(super) pre_votes_refused: u32,
    /// Consecutive elections that timed out without any refusal, capped where the backoff stops
    /// growing.
    pub(super) elections_unanswered: u32,
    pub(super) forwards: ForwardedRequests,
    /// Set while the state machine has halted at an entry that it cannot apply.
    pub(super) halt: Option<Halt>,
    pub(super) disk: DiskCursor,
    pub(super) out: Outbox,
    /// Term, role and leader as of the last `Ready`.
    pub(super) reported: SoftState,
    pub(super) rng: Rng,
}

/// Tracks the members that this member's log does not list yet (see `standing`). Holds the ids
/// learned from peers' member lists, and a rate limit for requesting those lists.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Standing {
    pub(super) confirmed: BTreeSet<NodeId>,
    /// Ticks until the list of members may be requested again.
    pub(super) rest_ticks: u32,
}

/// The state of a member whose state machine has stopped at an entry that it cannot apply (see
/// `halt`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Halt {
    /// The index of the entry that the state machine cannot apply.
    pub(super) before: Index,
    /// How many campaigns this member has skipped because its state machine is halted. A message
    /// from a leader resets the count.
    pub(super) campaigns_skipped: u32,
}

/// Tracks the batches sent to the disk, to tell whether the present term and vote are durable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct DiskCursor {
    /// The latest disk write batch that was handed to the caller.
    pub(super) issued: PersistSeq,
    /// The latest disk write batch that is durable.
    pub(super) done: PersistSeq,
    /// Whether the term or the vote has changed since the latest batch was issued.
    pub(super) dirty: bool,
    /// The disk batch that contains the current term and vote. Outdated while `dirty` is set.
    pub(super) hard_state_in: PersistSeq,
}

impl DiskCursor {
    /// Records that the term or the vote changed, and must be written.
    pub(crate) fn hard_state_changed(&mut self) {
        self.dirty = true;
    }

    /// Whether the present term and vote are durable.
    pub(crate) fn hard_state_durable(&self) -> bool {
        !self.dirty && self.hard_state_in <= self.done
    }
}

/// Output that waits for the next `Ready`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Outbox {
    pub(super) messages: Vec<Message>,
    pub(super) reads: Vec<ReadState>,
    pub(super) refused: Vec<(RequestId, Refusal)>,
    pub(super) snapshots_wanted: Vec<NodeId>,
    /// Events to be logged, at most [`NOTICES_MAX`].
    pub(super) notices: Vec<Notice>,
}

impl Outbox {
    /// Keeps `notice` for the next `Ready`, unless the limit is reached.
    pub(super) fn note(&mut self, notice: Notice) {
        if self.notices.len() < NOTICES_MAX {
            self.notices.push(notice);
        }
    }
}

impl RaftNode {
    /// A member as restored from its disk.
    pub fn new(config: Config, restored: Restored) -> Self {
        config.assert_sound();
        let Restored { mut hard_state, base, entries, applied, rejoined_in } = restored;
        let mut disk = DiskCursor::default();
        // A member that lost its disk starts in the term in which it rejoined. Example: leader 1 is
        // paused while the others elect a new leader and grow to five voters. If member 3 rejoined
        // in term 0, it could follow 1 and give it a quorum of the old voters {1, 2, 3}.
        let later_term = rejoined_in.filter(|term| *term > hard_state.term);
        mutate!(RejoinTermForgotten => let later_term = None);
        if let Some(term) = later_term {
            hard_state.term = term;
            hard_state.vote = None;
            disk.hard_state_changed();
        }
        let mut membership = Membership::new(base.config);
        for entry in &entries {
            membership.append(entry);
        }
        let log = Log::new(base.last, entries, hard_state.commit, applied);
        assert!(log.last().term <= hard_state.term, "the term is durable before its entries");
        let mut rng = Rng::new(config.seed, config.id.get());
        let timeout_ticks = rng.between(config.election_ticks_min, config.election_ticks_max);
        let follower = Follower::new(None, timeout_ticks, log.persisted());
        let node = Self {
            term: hard_state.term,
            vote: hard_state.vote,
            term_leader: None,
            role: RoleState::Follower(follower),
            detector: Detector::default(),
            log,
            membership,
            standing: Standing::default(),
            rejoined: rejoined_in.is_some(),
            removal_notified: false,
            reached: BTreeMap::new(),
            pre_votes_refused: 0,
            elections_unanswered: 0,
            forwards: ForwardedRequests::after_restart(),
            halt: None,
            disk,
            out: Outbox::default(),
            reported: SoftState { term: hard_state.term, role: Role::Follower, leader: None },
            rng,
            config,
        };
        node.assert_invariants();
        node
    }

    /// Advances time by one tick, during which this member was able to receive messages.
    pub fn tick(&mut self) {
        self.detector.tick(&self.config);
        self.standing.rest_ticks = self.standing.rest_ticks.saturating_sub(1);
        match &mut self.role {
            RoleState::Follower(_) => self.tick_follower(),
            RoleState::PreCandidate(_) | RoleState::Candidate(_) => self.tick_candidate(),
            RoleState::Leader(_) => self.tick_leader(),
        }
        self.assert_invariants();
    }

    /// Advances time by one tick that this member missed because it was not running. The tick
    /// counts towards a leader's next heartbeat, but not towards any election timeout.
    pub(crate) fn tick_late(&mut self) {
        if self.role.is_leader() {
            self.tick_leader_late();
        }
        self.assert_invariants();
    }

    /// Reports that every batch up to `seq` is durable.
    pub fn persisted(&mut self, seq: PersistSeq) {
        assert!(seq <= self.disk.issued, "a batch was reported durable before it was issued");
        self.disk.done = self.disk.done.max(seq);
        self.log.batches_done(seq);
        if self.disk.hard_state_durable() {
            self.count_own_vote();
        }
        self.advance_commit();
        self.assert_invariants();
    }

    /// Reports that the state machine has reached `index`, by applying entries or a snapshot.
    pub fn applied(&mut self, index: Index) {
        self.log.applied_to(index);
        self.end_halt(index);
        self.assert_invariants();
    }

    /// Reports that the connection to `peer` broke.
    pub fn peer_lost(&mut self, peer: NodeId) {
        self.detector.lost(peer);
        match &self.role {
            RoleState::Follower(follower) if follower.leader == Some(peer) => {
                self.leader_link_lost();
            }
            RoleState::Leader(_) => self.follower_link_lost(peer),
            RoleState::Follower(_) | RoleState::PreCandidate(_) | RoleState::Candidate(_) => {}
        }
        self.assert_invariants();
    }

    /// Reports the address at which this member has connected to `peer`, or `None` if it has not
    /// connected yet. When a membership change is checked, a peer counts as unreachable if the log
    /// lists a different address for it.
    pub fn peer_reached(&mut self, peer: NodeId, address: Option<String>) {
        let members = self.membership.current().members();
        self.reached.retain(|id, _| *id == peer || members.contains(id));
        self.reached.insert(peer, address);
    }

    /// Returns the pending work for the caller, such as messages to send and entries to write. See
    /// [`Ready`] for the order in which to do it.
    pub fn ready(&mut self) -> Ready {
        self.start_read_round();
        self.replicate();
        self.send_pending_ack();
        let mut ready = Ready::default();
        if self.disk.dirty || self.log.needs_batch() {
            ready.persist = Some(self.next_batch());
        }
        // Hold messages back until term and vote are durable. Example: member 3 sends its vote to
        // member 1 and crashes before the write ends. After the restart it could vote for member 2
        // in the same term, and both would lead.
        let may_send = self.disk.hard_state_durable();
        mutate!(RevealEarly => let may_send = true);
        if may_send {
            ready.messages = std::mem::take(&mut self.out.messages);
        }
        self.out.messages.truncate(MESSAGES_WAITING_MAX);
        ready.committed = self.log.take_committed(self.config.ready_bytes_max);
        ready.reads = std::mem::take(&mut self.out.reads);
        ready.refused = std::mem::take(&mut self.out.refused);
        ready.snapshots_wanted = std::mem::take(&mut self.out.snapshots_wanted);
        ready.notices = std::mem::take(&mut self.out.notices);
        ready.configuration = self.membership.take_changed();
        let now = SoftState { term: self.term, role: self.role(), leader: self.leader() };
        if now != self.reported {
            self.reported = now;
            ready.soft_state = Some(now);
        }
        self.assert_invariants();
        ready
    }

    fn next_batch(&mut self) -> Persist {
        let disk = &mut self.disk;
        disk.issued = PersistSeq(disk.issued.0 + 1);
        let seq = disk.issued;
        let mut messages_after = Vec::new();
        if disk.dirty {
            disk.dirty = false;
            disk.hard_state_in = seq;
            // These messages may reveal the new term or vote, so they wait for this batch.
            messages_after = std::mem::take(&mut self.out.messages);
            mutate!(RevealEarly => self.out.messages = std::mem::take(&mut messages_after));
        }
        let (restart, entries) = self.log.begin_batch(seq, BATCH_BYTES_MAX);
        let snapshot = restart.then(|| SnapshotMeta {
            last: self.log.base(),
            config: self.membership.at(self.log.base().index).clone(),
        });
        Persist { seq, hard_state: self.hard_state(), snapshot, entries, messages_after }
    }

    fn hard_state(&self) -> HardState {
        HardState { term: self.term, vote: self.vote, commit: self.log.committed() }
    }

    /// Sends a message in the present term.
    pub(super) fn send(&mut self, to: NodeId, body: Body) {
        self.send_as(self.term, to, body);
    }

    /// Sends a message in `term`.
    pub(super) fn send_as(&mut self, term: Term, to: NodeId, body: Body) {
        self.out.messages.push(Message { from: self.config.id, to, term, body });
    }

    /// The other voters.
    pub(super) fn other_voters(&self) -> impl Iterator<Item = NodeId> {
        let config = self.membership.current();
        let outgoing = config.outgoing.difference(&config.voters);
        config.voters.iter().chain(outgoing).copied().filter(|voter| *voter != self.config.id)
    }

    /// Changes the role, and refuses the reads that were pending in the old role.
    pub(super) fn enter(&mut self, role: RoleState) {
        match std::mem::replace(&mut self.role, role) {
            RoleState::Follower(follower) => {
                self.refuse_reads(follower.reads.abandon(), Refusal::NotLeader);
            }
            RoleState::Leader(leader) => {
                self.refuse_reads(leader.reads.abandon(), Refusal::NotLeader);
            }
            RoleState::PreCandidate(_) | RoleState::Candidate(_) => {}
        }
    }

    /// Enters a later term. The caller sets the role.
    pub(super) fn raise_term(&mut self, term: Term) {
        assert!(term > self.term, "terms only rise");
        self.note_suspicion();
        self.term = term;
        self.vote = None;
        self.term_leader = None;
        self.pre_votes_refused = 0;
        self.forwards = ForwardedRequests::in_new_term();
        // The term must survive a restart. Example: member 3 follows leader 2 in term 5. If it
        // restarted in term 4, it would accept entries from the deposed leader 1 again.
        mutate!(TermUnsaved => return);
        self.disk.hard_state_changed();
    }

    /// Asserts the invariants that hold after every input. A violation is a bug.
    pub(super) fn assert_invariants(&self) {
        self.log.assert_invariants();
        assert!(self.log.last().term <= self.term, "an entry's term exceeds the current term");
        assert!(self.reported.term <= self.term, "terms only rise");
        match &self.role {
            RoleState::Follower(follower) => {
                let leader = follower.leader;
                assert!(
                    leader.is_none_or(|id| self.term_leader == Some(id)),
                    "a follower follows only the leader of its term"
                );
                assert!(leader != Some(self.config.id), "a member never follows itself");
            }
            RoleState::PreCandidate(_) => {}
            RoleState::Candidate(_) => {
                assert!(self.vote == Some(self.config.id), "a candidate votes for itself");
            }
            RoleState::Leader(leader) => {
                assert!(self.vote == Some(self.config.id), "a leader voted for itself");
                assert!(self.term_leader == Some(self.config.id), "a term has one leader");
                let last = self.log.last().index;
                leader.peers.values().for_each(|peer| peer.assert_invariants(last));
            }
        }
    }
}
