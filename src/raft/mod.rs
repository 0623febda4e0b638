//! The Raft consensus algorithm, as a state machine without I/O.
//!
//! A cluster of members keeps identical logs of commands although messages are lost, repeated,
//! delayed and reordered, and members stop, crash and come back. This module decides what the log
//! contains and how far it is committed. It has no clock, no socket, no disk and no randomness of
//! its own. Time is [`RaftNode::tick`], a message is [`RaftNode::step`], a finished write is
//! [`RaftNode::persisted`], randomness is a seed in [`Config`]. [`RaftNode::ready`] returns
//! everything that is to be done. The same inputs give the same outputs, bit for bit, so a
//! simulator can replay a run from its seed, and a model checker can explore every order of events.
//!
//! References are to the extended Raft paper (Ongaro and Ousterhout, 2014: "§5.3") and to Ongaro's
//! dissertation (2014: "thesis §6.4").
//!
//! A `mutate!` call marks a rule that is easy to get wrong: tests use it to break the rule, and
//! check that the damage is detected. The comment nearby gives an example. In examples, members are
//! numbered, and the voters are 1, 2 and 3 unless others are named.
//!
//! # The protocol
//!
//! *Terms* (§5.1; `step`). Time is divided into terms, each with at most one leader. Every message
//! carries the term of its sender. A member that receives a higher term adopts it, and refuses
//! requests of a lower one. `step` compares terms before any other code handles a message.
//!
//! *Elections* (§5.2, §5.4.1; `election`). A member that does not hear from a leader requests
//! votes; a majority makes it leader. A member votes once per term, and only for a candidate whose
//! log is at least as up to date as its own, so the winner holds every committed entry. Before a
//! candidate raises its term, it requests pre-votes (PreVote, thesis §9.6). Members that hear from
//! a live leader refuse them (thesis §4.2.3), so a member that was partitioned causes no election
//! when it returns. A leader that does not hear from a quorum steps down (CheckQuorum, thesis §6.2;
//! `check_quorum`). A broken connection to the leader counts as a hint that it crashed: the
//! pre-vote starts after a small random delay instead of the whole timeout. Where live leaders are
//! late repeatedly, the timeouts become longer, within bounds (`detector`).
//!
//! *Replication* (§5.3; `replication`, `progress`, `follower`). Only the leader adds entries. A
//! follower accepts them only if it holds the entry before them, so two logs that agree on an entry
//! agree on everything before it. Otherwise it rejects them and names the highest of its entries
//! that could match the leader's log. The leader continues at the highest of its own that could, so
//! it needs at most one probe for each term in which the logs differ. Once they agree, appends
//! stream, within a window.
//!
//! *Commitment* (§5.4.2; `commit`, `quorum`). An entry is committed once a quorum holds it
//! durably and it is of the leader's own term; entries of earlier terms are committed with it. A
//! new leader appends an empty entry, so that this happens without delay.
//!
//! *Durability* (§5.1, thesis §10.2.1; `ready`, `log`, `node`). Term, vote and entries are on disk
//! before a message reveals them. A candidate's vote for itself, and a leader's own copy of an
//! entry, count once they are durable; but the leader's messages leave while its disk still writes.
//! Several writes may be in progress. If the log was truncated meanwhile, a finished write counts
//! only for entries that are still in it.
//!
//! *Snapshots* (§7; `snapshot`). The caller may discard any applied prefix of the log. A follower
//! that lacks part of it is sent a snapshot, which includes the configuration.
//!
//! *Reads* (§8, thesis §6.4; `read_index`). A linearizable read costs a round of heartbeats and
//! no log entry, on any member.
//!
//! *Leadership transfer* (thesis §3.10; `transfer`). The leader brings another member up to date
//! and makes it campaign.
//!
//! *Halted state machines* (`halt`). A member that cannot apply an entry still votes and stores
//! entries, and campaigns only if no other member does.
//!
//! *Membership* (§6, thesis §4; `membership`, `change`, `reconfigure`, `joint_consensus`). A
//! configuration is an entry, in force as soon as it is in the log. Every change of the voters goes
//! through a joint configuration, in which the majorities of both halves must agree; the leader
//! then appends the final one by itself. New members begin as learners, and become voters once they
//! have caught up.
//!
//! *Lost disks* (`rejoin`). A member whose disk was lost takes part again under its own id, once it
//! holds the entry that names its new data directory.
//!
//! # Where this departs from the paper
//!
//! - A member refuses its vote to a candidate that is no voter in its own configuration, unless the
//!   candidate's log is newer and a known member confirms the candidate. In the paper, members vote
//!   for any candidate (§6). That is needed when the voter is behind and does not know the
//!   candidate yet, and then the candidate's log is newer. In all other cases the candidate was
//!   removed, or was never a member. Messages of leaders are accepted by the same rule
//!   (`standing`).
//! - Every vote request gets a reply, since a caller may wait for it. Where the paper ignores a
//!   request, this implementation sends a refusal.
//! - A candidate that was refused by a quorum, or by one voter without having won, campaigns again
//!   after a short random delay instead of a whole election timeout. With one of three members
//!   down, a split vote would otherwise cost that timeout.
//! - Two members that request pre-votes at the same time would both get them, and split the vote.
//!   So one has priority: the one with the newer log, or with equal logs the one with the lower id.
//!
//! # What is deliberately absent
//!
//! - *Lease reads.* They depend on clocks; a pause at the wrong moment makes them return stale
//!   data.
//! - *Detecting a hung disk.* A leader can lead for as long as its followers' disks work.
//!   `Status` shows how far its own is behind; the caller decides when to transfer leadership.
//! - *Exactly-once.* A proposal enters the log at most once per term. A client that repeats one
//!   without a reply, under a new id, may see it take effect twice: the state machine must handle
//!   that.
//! - *Flow control by a follower's state machine.* Followers acknowledge what is durable, not what
//!   is applied. Only the leader's own state machine limits what it accepts.
//! - *Byzantine faults.* No message can make a node panic, disorder its log, or make it count
//!   entries that do not exist. Messages from hosts that are no members are ignored (`standing`).
//!   But a member that falsely claims to lead is followed.

pub mod types;

pub(crate) mod message;

pub(crate) mod config;
mod node;
pub(crate) mod notice;
pub(crate) mod ready;
pub(crate) mod status;

mod standing;
mod step;

mod election;
mod halt;
mod idle;
mod replication;

mod read_index;

mod forwarded_requests;
mod log;
mod membership;
mod role;

pub mod address_list;
pub mod peer_claim;
mod quorum;
mod rng;

#[cfg(any(test, feature = "sim"))]
pub mod testing;

pub use config::{Config, Restored};
pub(crate) use membership::change::{
    ADDRESS_BYTES_MAX, ATTRIBUTE_BYTES_MAX, CHANGES_MAX, MEMBERS_MAX, REMOVED_MAX, REPLICAS_MAX,
};
pub use membership::change::{Change, ChangeError, TargetRole};
pub use message::{Body, LogExtent, Message, Refusal};
pub use node::RaftNode;
pub(crate) use notice::Cause;
pub use notice::Notice;
pub(crate) use quorum::is_quorum;
pub use ready::{Persist, ReadState, Ready, Role, SoftState};
pub use replication::snapshot::LogCacheLimits;
pub(crate) use status::PeerState;
pub use types::{
    Attributes, Configuration, DirectoryId, Entry, EntryId, HardState, Index, NodeId, Payload,
    PersistSeq, Proposal, RequestId, SnapshotMeta, Term, is_current,
};
