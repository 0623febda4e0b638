//! The report in which a member describes its data directory.

use std::collections::{BTreeMap, BTreeSet};

use crate::raft::{Configuration, DirectoryId, EntryId, Index, NodeId};
use crate::storage::Ancestry;
use crate::testpoints::mutate;

/// The index of the first leader's entry, or of the backup with which a cluster begins. Empty
/// directories can reach this index by themselves.
pub(crate) const FIRST_INDEX: Index = Index(1);

/// No cluster has this id.
const NO_CLUSTER: u64 = 0;

/// The log and the membership of an engine at one moment.
#[derive(Clone, Debug, Default)]
#[allow(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct LogView {
    /// The last entry.
    pub last: EntryId,
    /// The last entry that is known to be committed.
    pub committed: EntryId,
    /// The committed entry that was asked for, if it is in memory.
    pub probe: Option<Probe>,
    /// Whether the whole log is applied.
    pub is_applied: bool,
    /// Whether the member leads, and has committed an entry of its term.
    pub leads: bool,
    /// Whether the member knows a leader.
    pub has_leader: bool,
    /// Whether it takes part, and its vote counts.
    pub is_counted: bool,
    /// The leader that has sent entries which contradict committed ones.
    pub contradicted_by: Option<NodeId>,
    /// The configuration in force.
    pub config: Configuration,
    /// The configuration as of `committed`.
    pub committed_config: Configuration,
    /// The addresses of the other members, without this member's overrides.
    pub members: BTreeMap<NodeId, String>,
    /// The addresses at which peers are dialled.
    pub peers: BTreeMap<NodeId, String>,
    /// The latest committed entry that each peer acknowledged while this member led.
    pub acknowledged: BTreeMap<NodeId, EntryId>,
}

impl LogView {
    /// Whether the log goes beyond the initial entry of a new cluster.
    pub fn has_history(&self) -> bool {
        self.last.index > FIRST_INDEX
    }
}

/// A committed entry, to be compared with that of another member. The id alone is not enough: a
/// rolled-back voter can elect a second leader for a term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Probe {
    /// The entry.
    pub id: EntryId,
    /// A checksum of its content.
    pub checksum: u32,
}

/// The process that answers at a member's address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Answers {
    /// Its random number.
    pub process: u64,
    /// How many surveys it has answered.
    pub count: u64,
}

/// The report that processes exchange in a survey. Directory ids are
/// [digests](DirectoryId::digest).
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Report {
    /// The member.
    pub id: NodeId,
    /// Where the others reach it.
    pub address: String,
    /// Its cluster.
    pub cluster_id: u64,
    /// In a request: the members that the sender expects at the address that it calls.
    pub targets: BTreeSet<NodeId>,
    /// The id of the cluster that the founders' settings form from empty directories. Restored and
    /// forced clusters have other ids, and the same family. A member that joins learns it.
    pub family: Option<u64>,
    /// Whether its settings list it as an initial member.
    pub is_initial_member: bool,
    /// The forces and the restore that led to its cluster.
    pub ancestry: Ancestry,
    /// Whether it runs with `RAFT_RESTORE`.
    pub names_backup: bool,
    /// The revision of its store. Zero from a release before 0.5.0.
    pub revision: i64,
    /// The voters of its configuration. Releases before 0.5.0 list none.
    pub voters: BTreeSet<NodeId>,
    /// The peers that answer its surveys. Releases before 0.5.0 list none.
    pub reached: BTreeSet<NodeId>,
    /// Its data directory.
    pub directory: DirectoryId,
    /// The random number of this process.
    pub process: u64,
    /// When the oldest directory of its history was created, in milliseconds since 1970.
    pub origin_ms: u64,
    /// It has yielded to a history with this founding time.
    pub superseded_by: Option<u64>,
    /// It has found that it lacks entries which it acknowledged.
    pub is_rolled_back: bool,
    /// Whether its directory holds no client data.
    pub is_unused: bool,
    /// See [`LogView::leads`].
    pub leads: bool,
    /// Whether it has a leader and counts for a quorum. Earlier releases do not say.
    pub has_leader: Option<bool>,
    /// Whether it has had no leader since its start.
    pub is_starting: bool,
    /// Its last entry.
    pub last: EntryId,
    /// Its last committed entry.
    pub committed: EntryId,
    /// See [`LogView::probe`].
    pub probe: Option<Probe>,
    /// The addresses that it surveys.
    pub addresses: BTreeSet<String>,
    /// The members and their addresses, itself included. Earlier releases list none.
    pub members: BTreeMap<NodeId, String>,
    /// The directory by which it knows each other member, removed ones included.
    pub directories: BTreeMap<NodeId, DirectoryId>,
    /// The members that have published their names, and so have run before.
    pub started: BTreeSet<NodeId>,
    /// The members that were removed.
    pub removed: BTreeSet<NodeId>,
    /// See [`LogView::acknowledged`].
    pub acknowledged: BTreeMap<NodeId, EntryId>,
    /// The process that answers at each peer's address.
    pub answers: BTreeMap<NodeId, Answers>,
}

/// A report without what changes with every write or every survey.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Outline(Report);

impl Report {
    pub(super) fn outline(mut self) -> Outline {
        self.answers.values_mut().for_each(|answers| answers.count = 0);
        Outline(Self {
            targets: BTreeSet::new(),
            revision: 0,
            is_unused: false,
            last: EntryId { index: Index(0), ..self.last },
            committed: EntryId { index: Index(0), ..self.committed },
            probe: None,
            acknowledged: BTreeMap::new(),
            ..self
        })
    }

    /// The request of a process that is in no cluster yet, and only wants the callee's report.
    pub fn inquiry(id: NodeId, address: String) -> Self {
        Self {
            id,
            address,
            cluster_id: NO_CLUSTER,
            targets: BTreeSet::new(),
            family: None,
            is_initial_member: false,
            ancestry: Ancestry::default(),
            names_backup: false,
            revision: 0,
            voters: BTreeSet::new(),
            reached: BTreeSet::new(),
            directory: DirectoryId::default(),
            process: 0,
            origin_ms: 0,
            superseded_by: None,
            is_rolled_back: false,
            is_unused: true,
            leads: false,
            has_leader: Some(false),
            is_starting: true,
            last: EntryId::default(),
            committed: EntryId::default(),
            probe: None,
            addresses: BTreeSet::new(),
            members: BTreeMap::new(),
            directories: BTreeMap::new(),
            started: BTreeSet::new(),
            removed: BTreeSet::new(),
            acknowledged: BTreeMap::new(),
            answers: BTreeMap::new(),
        }
    }

    pub(crate) fn is_inquiry(&self) -> bool {
        self.cluster_id == NO_CLUSTER
    }

    /// See [`LogView::has_history`].
    pub fn has_history(&self) -> bool {
        self.last.index > FIRST_INDEX
    }

    /// Whether the directory that this member has recorded for `other` is its current one.
    pub(super) fn knows(&self, other: &Self) -> bool {
        self.directories.get(&other.id) == Some(&other.directory)
    }

    pub(super) fn directory_of(&self, id: NodeId) -> Option<DirectoryId> {
        if id == self.id { Some(self.directory) } else { self.directories.get(&id).copied() }
    }

    /// Whether both know some member by the same directory, so that their histories have a common
    /// beginning.
    pub(super) fn shares_a_directory(&self, other: &Self) -> bool {
        let ids = self.directories.keys().chain([&self.id]);
        let mut known = ids.filter_map(|id| Some((*id, self.directory_of(*id)?)));
        // Every forced cluster names the same vacant directories.
        let is_real = |id, one: DirectoryId| !one.is_vacant() || id == self.id || id == other.id;
        known.any(|(id, one)| other.directory_of(id) == Some(one) && is_real(id, one))
    }

    /// Whether the cluster of this member was forced from that of `other`.
    pub(super) fn has_left(&self, other: &Self) -> bool {
        self.ancestry.force_from(other.cluster_id).is_some()
    }

    /// Whether the two histories began together. Many clusters have the same id, but a history
    /// keeps its founding time through every force and rebuild.
    pub(super) fn was_founded_with(&self, other: &Self) -> bool {
        // Release 0.1.0 recorded no time.
        self.origin_ms == other.origin_ms && (self.origin_ms != 0 || self.shares_a_directory(other))
    }

    /// Whether its cluster began without data, and so was neither restored, imported nor forced.
    pub(crate) fn began_empty(&self) -> bool {
        self.family == Some(self.cluster_id)
    }

    /// Whether the member `id` has run in its cluster.
    pub(crate) fn has_met(&self, id: NodeId) -> bool {
        self.directories.contains_key(&id)
            || self.started.contains(&id)
            || self.removed.contains(&id)
    }

    /// A cluster without a quorum displaces nobody.
    pub(crate) fn has_quorum(&self) -> bool {
        mutate!(MinorityDisplaces => return self.has_history());
        self.has_leader == Some(true) || self.leads
    }

    /// False if `id` is certainly not in its configuration.
    pub(super) fn may_list(&self, id: NodeId) -> bool {
        self.members.is_empty() || self.members.contains_key(&id)
    }
}
