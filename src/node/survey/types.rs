//! The inputs and outputs of a [`Survey`](super::Survey).

use std::collections::{BTreeMap, BTreeSet};

use crate::raft::{DirectoryId, EntryId, NodeId};
use crate::storage::{self, Ancestry, Disk, Fence};

use super::bootstrap::Formation;
use super::report::LogView;

/// Why a running member does not serve. The addresses are those of the voters that do not answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stall {
    /// The member is empty, and waits for the other initial members.
    InitialMembers(Vec<String>),
    /// The member is empty, and its settings, such as `RAFT_BOOTSTRAP=never`, forbid forming a
    /// cluster.
    NoData,
    NoLeader {
        silent: Vec<String>,
        has_data: bool,
    },
    /// The member at this address has a leader, and its cluster does not expect this member.
    LeftOut(String),
    /// The member has no leader, and a different cluster uses the addresses of this cluster.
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
    /// This member's id.
    pub id: NodeId,
    /// This member's advertised peer address.
    pub address: String,
    /// This member's cluster id.
    pub cluster_id: u64,
    /// See [`Report::is_initial_member`](super::Report::is_initial_member).
    pub is_initial_member: bool,
    /// Whether the member runs with etcd's flags. Its id is then derived from its name, and its
    /// list of initial members may be as old as the cluster.
    pub is_launched: bool,
    /// See [`Report::names_backup`](super::Report::names_backup).
    pub names_backup: bool,
    /// The end of etcd's log, if this member's history began with an import.
    pub imported: Option<EntryId>,
    /// The id of this member's data directory.
    pub directory: DirectoryId,
    /// A random id for this process.
    pub process: u64,
    /// The origin of this member's history, as stored by earlier runs.
    pub lineage: Lineage,
    /// The initial members, if this member can form a cluster with them; else none.
    pub initial: BTreeSet<NodeId>,
    /// The peer addresses that the operator has configured.
    pub configured: BTreeSet<String>,
    /// When this member may form a new cluster.
    pub formation: Formation,
    /// Whether to skip the startup waits for other members, so that the first initial member
    /// campaigns at once. Safe only if no other cluster can know this address, as in a test.
    pub forms_at_once: bool,
}

/// The origin of a history. Members of the history copy it from each other, and store it.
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
    /// The time since the member's start.
    pub now_ms: u64,
    /// The member's log and membership.
    pub log: LogView,
    /// The first directory seen for each peer.
    pub met: BTreeMap<NodeId, DirectoryId>,
    /// Whether no client has ever changed the member's store.
    pub is_store_unused: bool,
    /// The revision of the member's store.
    pub revision: i64,
}

impl Local {
    /// Whether the directory certainly holds no client data, not even in unapplied entries.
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
    /// The member ignores messages and does not campaign, for now.
    Waiting,
    /// The member is empty but its cluster has data. It follows, and votes for members with data.
    Following,
    /// The member counts for the quorum, but refuses clients.
    Replicating,
    /// The member takes part without restriction.
    Full,
    /// Like `Full`, but the member campaigns without waiting for an election timeout.
    Campaigning,
    /// The member permanently ignores messages and refuses clients.
    Stopped,
}

/// The reason why a member exits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The member was removed from the cluster.
    Removed,
    /// The member's directory must not be served.
    Fenced(Fence),
}

/// What a report shows about its sender. Each finding is logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Finding {
    /// The sender belongs to another cluster.
    Stranger,
    /// The sender serves a second cluster that has a common past with this one.
    Rival,
    /// The sender runs on a copy of this member's directory.
    Clone,
    /// The sender is in a cluster forced from this one, but was not found at a member's address.
    Forced,
    /// The sender's directory differs from the one that this member's history records for it.
    OtherHistory,
    /// The sender has a new directory, and this member has no history that depends on the old one.
    /// The caller has to delete the record of the old directory.
    Recreated,
    /// The sender lacks entries that it acknowledged.
    RolledBack,
    /// This member lacks entries that it acknowledged to the sender.
    Ahead,
    /// The sender has committed entries that differ from this leader's.
    Contradicts,
}
