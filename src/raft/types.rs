//! The types of Raft (§5.1, §5.3): members, terms, indexes, entries and configurations.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::num::NonZeroU64;

use bytes::Bytes;

use crate::testpoints::mutate;

/// The maximum value of a term or an index. At a million elections per second, a cluster would
/// reach it after 100 000 years. The limits in the `standing` module keep a hostile host from
/// jumping to it.
pub(crate) const NUMBER_MAX: u64 = 1 << 62;

/// A member's identity: positive, chosen by the operator, never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(NonZeroU64);

impl NodeId {
    /// Converts `raw` to a member id. Returns `None` for zero, which means "no member" on the wire
    /// and on disk.
    pub const fn new(raw: u64) -> Option<Self> {
        match NonZeroU64::new(raw) {
            Some(id) => Some(Self(id)),
            None => None,
        }
    }

    /// The number itself.
    pub const fn get(self) -> u64 {
        self.0.get()
    }
}

impl From<NonZeroU64> for NodeId {
    fn from(id: NonZeroU64) -> Self {
        Self(id)
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Identifies a member's data directory. A member that starts again with an empty directory gets a
/// new id, so that its peers can tell that the old data is gone.
///
/// The lower 48 bits are random. The upper 16 count the directories that the member lost before.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DirectoryId(pub u64);

impl DirectoryId {
    const RANDOM_BITS: u32 = 48;

    /// Builds a data directory's id from `lost`, the number of directories that the member lost
    /// earlier, and the lower bits of `random`.
    pub const fn new(lost: u16, random: u64) -> Self {
        let random = random & ((1 << Self::RANDOM_BITS) - 1);
        // Zero stands for no directory.
        let random = if random == 0 { 1 } else { random };
        Self((lost as u64) << Self::RANDOM_BITS | random)
    }

    /// Reads the hexadecimal form that calls carry. Zero stands for no directory.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        u64::from_str_radix(text, 16).ok().filter(|id| *id != 0).map(Self)
    }

    /// How many data directories the member lost before this one.
    pub const fn lost(self) -> u16 {
        (self.0 >> Self::RANDOM_BITS) as u16
    }

    /// The random bits of this directory id. They stay the same when the cluster sets the id's
    /// other part, the count of directories that the member has lost.
    pub const fn random(self) -> u64 {
        self.0 & ((1 << Self::RANDOM_BITS) - 1)
    }

    /// A shortened directory id that keeps only 8 of the random bits. It tells two directories
    /// apart in nearly all cases, but is too little to impersonate the member.
    #[must_use]
    pub const fn fingerprint(self) -> Self {
        const MASK: u64 = 0xff;
        Self((self.lost() as u64) << Self::RANDOM_BITS | (self.0 & MASK))
    }

    /// A shortened directory id that keeps 16 of the 48 random bits, and so collides less often
    /// than a [`fingerprint`](Self::fingerprint). The 32 hidden bits are still too many to guess
    /// at the rate that the peer port allows.
    #[must_use]
    pub const fn digest(self) -> Self {
        Self((self.lost() as u64) << Self::RANDOM_BITS | (self.0 & 0xffff))
    }

    /// Whether this id is a placeholder rather than the id of a real data directory. The
    /// configuration lists a placeholder for a member that has lost its directory and has no new
    /// one yet. Unlike a real id, a placeholder can be guessed by any host.
    pub(crate) const fn is_vacant(self) -> bool {
        self.random() <= 1
    }
}

/// Whether `directory` is the current data directory of member `id`, and not a lost one.
///
/// The current directory is the one in `named`, which comes from the configuration in force. If the
/// member has no entry there, it is the `first` directory that was recorded for the member.
///
/// A directory that is newer than the known one is accepted too.
pub fn is_current(
    named: &BTreeMap<NodeId, DirectoryId>,
    first: Option<DirectoryId>,
    id: NodeId,
    directory: Option<DirectoryId>,
) -> bool {
    let Some(known) = named.get(&id).copied().or(first) else { return true };
    // Accept a newer directory. Example with five voters: member 3 rejoins with a new disk and
    // becomes leader while member 5 is down. Member 5 can learn of the new disk only from member
    // 3's appends.
    let is_later = directory.is_some_and(|directory| directory.lost() > known.lost());
    mutate!(LaterDirectoryRefused => let is_later = false);
    // Refuse a replaced directory. Example: if member 3's old disk came back to life, the old and
    // the new disk could each cast member 3's vote in the same term.
    mutate!(OldDirectoryCounted if directory == first => return true);
    directory == Some(known) || is_later
}

/// A logical epoch with at most one leader (§5.1). Zero is before the first election.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Term(pub u64);

impl Term {
    /// The term after this one.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A position in the log. The first entry has index 1; zero is before the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Index(pub u64);

impl Index {
    /// The position after this one.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// The position before this one. Zero stays zero.
    #[must_use]
    pub const fn prev(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

impl fmt::Display for Index {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Identifies an entry: two logs that hold the same id hold the same entry, and the same entries
/// before it (Log Matching, §5.3). Ordered as §5.4.1 compares logs: term, then index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EntryId {
    /// The term in which a leader created the entry.
    pub term: Term,
    /// Its position.
    pub index: Index,
}

impl EntryId {
    /// Whether the two entries cannot be in the same log, given that terms never decrease along a
    /// log.
    pub(crate) fn contradicts(self, other: Self) -> bool {
        (self.index <= other.index && self.term > other.term)
            || (other.index <= self.index && other.term > self.term)
    }
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.index, self.term)
    }
}

/// Identifies a request (a proposal, a read or a change), so that `origin` recognises its outcome.
/// `sequence` strictly increases at its origin, also across restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId {
    /// The member that received the request from its client.
    pub origin: NodeId,
    /// The request's sequence number at the `origin` member.
    pub sequence: u64,
}

/// A command that is to be appended. Raft does not interpret `data`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Proposal {
    /// The id of the request that proposed the command.
    pub id: RequestId,
    /// The encoded command.
    pub data: Bytes,
}

/// What an entry carries.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Payload {
    /// An empty entry, which a new leader appends to commit those of earlier terms (§5.4.2, §8).
    Noop,
    /// A command for the state machine.
    Command(Proposal),
    /// A new membership, in force on every member from the moment it is appended there.
    Config(Box<Configuration>),
}

/// One log entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Entry {
    /// Its term and index.
    pub id: EntryId,
    /// Its content.
    pub payload: Payload,
}

impl Entry {
    /// Bytes that count against batch, window and cache limits: content plus a fixed overhead.
    pub fn size_bytes(&self) -> usize {
        const OVERHEAD_BYTES: usize = 64;
        let content = match &self.payload {
            Payload::Noop => 0,
            Payload::Command(proposal) => proposal.data.len(),
            Payload::Config(config) => config.size_bytes(),
        };
        content + OVERHEAD_BYTES
    }
}

/// The persistent state of a member (§5.1). `commit` is stored only to speed up a restart: it may
/// lag behind the true commit index, but never exceeds it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct HardState {
    /// The latest term seen.
    pub term: Term,
    /// The candidate that got this member's vote in `term`.
    pub vote: Option<NodeId>,
    /// Highest index known to be committed.
    pub commit: Index,
}

/// The attributes that a member publishes for operators and clients.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Attributes {
    /// The member's name.
    pub name: String,
    /// The member's client address, as `host:port`.
    pub client_addr: String,
}

/// The members of a cluster (§6, thesis chapter 4). In force as soon as it is in the log.
///
/// During a joint change both `voters` and `outgoing` must agree; otherwise `outgoing` is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Configuration {
    /// The voters; in a joint configuration, the incoming half.
    pub voters: BTreeSet<NodeId>,
    /// The outgoing half of a joint configuration.
    pub outgoing: BTreeSet<NodeId>,
    /// Members that receive the log and have no vote.
    pub learners: BTreeSet<NodeId>,
    /// The learners that become voters automatically once they have caught up, and the member that
    /// each of them replaces.
    pub promoting: BTreeMap<NodeId, Option<NodeId>>,
    /// The ids of removed members. They are never reused, since delayed messages may still carry
    /// them. Only the highest [`REMOVED_MAX`](super::membership::change::REMOVED_MAX) are listed.
    pub removed: BTreeSet<NodeId>,
    /// Every id up to this value counts as removed, unless a member has it. This covers the ids
    /// that no longer fit into `removed`.
    pub removed_upto: u64,
    /// The peer address of each member, outgoing voters included. A member that is not listed is
    /// reached at the address in the local settings.
    pub addresses: BTreeMap<NodeId, String>,
    /// The published attributes of each member.
    pub attributes: BTreeMap<NodeId, Attributes>,
    /// The current data directory of each member that has lost an earlier one. A member that is not
    /// listed still uses its first directory.
    pub directories: BTreeMap<NodeId, DirectoryId>,
    /// The membership request that produced this configuration, if any.
    pub request: Option<RequestId>,
}

impl Configuration {
    /// A configuration of voters alone.
    pub fn of_voters(voters: impl IntoIterator<Item = NodeId>) -> Self {
        Self { voters: voters.into_iter().collect(), ..Self::default() }
    }

    /// The approximate size of this configuration, as counted against the byte limits on log
    /// entries.
    fn size_bytes(&self) -> usize {
        let sets = [&self.voters, &self.outgoing, &self.learners, &self.removed];
        let ids: usize = sets.iter().map(|set| set.len() * 8).sum();
        let addresses: usize = self.addresses.values().map(|address| address.len() + 8).sum();
        let size_of_attributes =
            |published: &Attributes| published.name.len() + published.client_addr.len() + 8;
        let attributes: usize = self.attributes.values().map(size_of_attributes).sum();
        let pairs = self.promoting.len() + self.directories.len();
        ids + pairs * 16 + addresses + attributes
    }

    /// Voters and learners.
    pub fn members(&self) -> BTreeSet<NodeId> {
        self.voters.iter().chain(&self.outgoing).chain(&self.learners).copied().collect()
    }

    /// Whether `id` counts in any quorum.
    pub fn is_voter(&self, id: NodeId) -> bool {
        self.voters.contains(&id) || self.outgoing.contains(&id)
    }

    /// Whether `id` is a voter or a learner.
    pub fn is_member(&self, id: NodeId) -> bool {
        self.is_voter(id) || self.learners.contains(&id)
    }

    /// Whether `id` belongs to a removed member. Any non-member id up to `removed_upto` counts as
    /// removed too.
    pub fn was_removed(&self, id: NodeId) -> bool {
        !self.is_member(id) && (self.removed.contains(&id) || id.get() <= self.removed_upto)
    }

    /// Whether this is a joint configuration, which needs majorities of both old and new voters.
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }
}

/// The metadata of a snapshot. It covers the log up to and including `last`, and the configuration
/// there (§7).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SnapshotMeta {
    /// The last entry that the snapshot covers.
    pub last: EntryId,
    /// The membership as of that entry.
    pub config: Configuration,
}

/// The sequence number of a batch for the disk. When a batch is reported durable, all earlier
/// batches are durable too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PersistSeq(pub u64);
