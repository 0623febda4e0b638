//! The inputs and outputs of a [`Survey`](super::Survey).

use std::collections::{BTreeMap, BTreeSet};

use crate::raft::{DirectoryId, EntryId, NodeId};
use crate::storage::{self, Ancestry, Disk, Fence};

use super::bootstrap::Formation;
use super::report::LogView;

/// Why a running member does not serve. The addresses are those of the voters that do not answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stall {
    /// It is empty, and waits for the other initial members.
    InitialMembers(Vec<String>),
    /// It is empty, and forms no cluster.
    NoData,
    NoLeader {
        silent: Vec<String>,
        has_data: bool,
    },
    /// The member at this address has a leader, and its cluster does not expect this member.
    LeftOut(String),
    /// It has no leader, and another cluster has taken the place of its own.
    Displaced,
    /// This member was rolled back, and the other voters that answer are too few to rebuild it.
    RolledBack {
        own: NodeId,
        silent: Vec<NodeId>,
    },
    /// This member was rolled back, and votes for nobody, because no member that answers has the
    /// entries that it lost.
    LostEntries,
}

/// The settings of this process, fixed at its start.
#[derive(Clone, Debug)]
#[allow(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Settings {
    /// This member.
    pub id: NodeId,
    /// Where the others reach it.
    pub address: String,
    /// Its cluster.
    pub cluster_id: u64,
    /// See [`Report::is_initial_member`](super::Report::is_initial_member).
    pub is_initial_member: bool,
    /// It runs with etcd's flags: its id stands for its name, and its list of initial members may
    /// be as old as the cluster.
    pub is_launched: bool,
    /// See [`Report::names_backup`](super::Report::names_backup).
    pub names_backup: bool,
    /// The end of etcd's log, if its history began with an import.
    pub imported: Option<EntryId>,
    /// Its data directory.
    pub directory: DirectoryId,
    /// A random number for this process.
    pub process: u64,
    /// What it has learned in earlier runs.
    pub lineage: Lineage,
    /// The initial members, if this member can form a cluster with them; else none.
    pub initial: BTreeSet<NodeId>,
    /// The peer addresses that the operator has configured.
    pub configured: BTreeSet<String>,
    /// When it forms a cluster.
    pub formation: Formation,
    /// No other cluster can know its address, as in a test. So it waits for no other member, and
    /// the first of the initial members campaigns at once.
    pub forms_at_once: bool,
}

/// Where a history comes from. Members that have met copy it from each other, and store it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lineage {
    /// See [`Report::origin_ms`](super::Report::origin_ms).
    pub origin_ms: u64,
    /// See [`Report::family`](super::Report::family).
    pub family: Option<u64>,
    /// See [`Report::ancestry`](super::Report::ancestry).
    pub ancestry: Ancestry,
}

impl Lineage {
    /// Stores the lineage of the cluster `cluster_id`, durably.
    pub fn write<D: Disk>(&self, disk: &D, cluster_id: u64) -> Result<(), storage::Error> {
        self.ancestry.write(disk, cluster_id)?;
        storage::FOUNDED.write(disk, self.origin_ms)?;
        storage::FAMILY.write(disk, self.family.unwrap_or_default())
    }
}

/// The state of a member at one moment.
#[derive(Clone, Debug)]
pub struct Local {
    /// The time since its start.
    pub now_ms: u64,
    /// Its log and membership.
    pub log: LogView,
    /// The first directory seen for each peer.
    pub met: BTreeMap<NodeId, DirectoryId>,
    /// Whether no client has ever changed its store.
    pub is_store_unused: bool,
    /// The revision of its store.
    pub revision: i64,
}

impl Local {
    /// Whether the directory holds no client data. Unapplied entries may contain some.
    pub(super) fn is_unused(&self) -> bool {
        !self.log.has_history() || (self.log.is_applied && self.is_store_unused)
    }
}

/// How a report arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReportSource<'a> {
    /// In response to a survey of this address.
    Asked(&'a str),
    /// In a survey request from its sender.
    Called,
}

/// The extent to which a member takes part in Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Participation {
    /// Not now: it ignores messages, and does not campaign.
    Waiting,
    /// It is empty, and its cluster is not: it follows, and votes for members with data.
    Following,
    /// It counts for the quorum, and refuses clients.
    Replicating,
    /// Without restriction.
    Full,
    /// Like `Full`, and it campaigns without waiting for an election timeout.
    Campaigning,
    /// No more: it ignores messages, and refuses clients.
    Stopped,
}

/// The reason why a member exits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It was removed from the cluster.
    Removed,
    /// Its directory must not be served.
    Fenced(Fence),
}

/// What a report shows about its sender. Each is logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Finding {
    /// It belongs to another cluster.
    Stranger,
    /// It serves a second cluster that has a common past with this one.
    Rival,
    /// It serves a copy of this member's directory.
    Clone,
    /// It has forced a new cluster, and is not at its member's address.
    Forced,
    /// Its directory is not the one that this member's history has for it.
    OtherHistory,
    /// It has a new directory, and this member has no history that depends on the old one. The
    /// caller has to delete the record of the old directory.
    Recreated,
    /// It lacks entries that it acknowledged.
    RolledBack,
    /// This member lacks entries that it acknowledged to the sender.
    Ahead,
    /// It has committed entries that differ from this leader's.
    Contradicts,
}
