//! The inputs and outputs of a [`Survey`](super::Survey).

use std::collections::{BTreeMap, BTreeSet};

use crate::raft::{DirectoryId, EntryId, NodeId};
use crate::storage::Fence;

use super::backup::NamedBackup;
use super::bootstrap::Formation;
use super::lineage::Lineage;
use super::report::LogView;

/// Why a running member does not serve. Some variants list the voters that do not answer.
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
    /// This member's disk was rolled back, and too few other voters answer to rebuild the member.
    RolledBack {
        own: NodeId,
        silent: Vec<NodeId>,
    },
    /// This member's disk was rolled back, and no reachable member has the lost entries. So this
    /// member votes for nobody.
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
    /// list of initial members may be out of date.
    pub is_launched: bool,
    /// The backup in `RAFT_RESTORE`, if that variable is set.
    pub backup: Option<NamedBackup>,
    /// The end of etcd's log, if this member's history began with an import.
    pub imported: Option<EntryId>,
    /// The id of this member's data directory.
    pub directory: DirectoryId,
    /// A random id for this process.
    pub process: u64,
    /// The lineage of this member's history, as stored by earlier runs.
    pub lineage: Lineage,
    /// The initial members with which this member can form a cluster. Empty if it cannot form one.
    pub initial: BTreeSet<NodeId>,
    /// The peer addresses that the operator has configured.
    pub configured: BTreeSet<String>,
    /// When this member may form a new cluster.
    pub formation: Formation,
    /// How long a peer's survey of this member's address can hang while the machine is down.
    pub hanging_call_ms: u64,
    /// Whether to skip the startup waits for other members, so that the first initial member
    /// campaigns at once. Safe only if no other cluster can know this address, as in a test.
    pub forms_at_once: bool,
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
    pub(crate) fn is_unused(&self) -> bool {
        !self.log.has_history() || (self.log.is_applied && self.is_store_unused)
    }
}

/// How a report arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReportSource<'a> {
    /// The report is the response to this member's survey of the given address.
    Asked(&'a str),
    /// The report came in a survey request that the sender made to this member.
    Called {
        /// The host from which the request came, with the port that the sender advertises.
        origin: &'a str,
    },
}

impl<'a> ReportSource<'a> {
    /// Where the report came from, whatever address its sender advertises.
    pub(crate) fn address(self) -> &'a str {
        let (Self::Asked(address) | Self::Called { origin: address }) = self;
        address
    }
}

/// The extent to which a member takes part in Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Participation {
    /// The member ignores messages and does not campaign, for now.
    Waiting,
    /// The member is empty, and neither follows nor campaigns until it has stored its [`Lineage`].
    /// Unlike a waiting member, it keeps its timers running, and so reports a missing leader.
    AwaitingLineage {
        /// Whether the member answers vote requests. A caller of `NodeRegistration` asks for votes
        /// without ever sending a lineage.
        may_vote: bool,
    },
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
    /// The sender belongs to a second cluster that has this cluster's family or founding time, and
    /// also serves clients.
    Rival,
    /// The sender runs on a copy of this member's directory.
    Clone,
    /// The sender's report would stop this member, but the sender is no witness.
    Unconfirmed,
    /// The sender's history began by accident, after this member's.
    OtherHistory,
    /// The sender has a new data directory. That is harmless, because this member has no data yet.
    /// The caller has to forget the sender's old directory id.
    Recreated,
    /// The sender lacks entries that it acknowledged.
    RolledBack,
    /// The sender is ahead: this member has lost entries that it once acknowledged to the sender.
    Ahead,
    /// This member leads, and the sender's committed entries differ from this member's entries.
    Contradicts,
    /// The sender's report cannot be decoded, or the sender cannot decode this member's.
    Unreadable,
}
