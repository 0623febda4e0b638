//! The report in which a member describes its data directory.

use std::collections::{BTreeMap, BTreeSet};

use crate::raft::{
    ADDRESS_BYTES_MAX, Configuration, DirectoryId, EntryId, Index, MEMBERS_MAX, NodeId,
};
use crate::storage::Ancestry;
use crate::testpoints::mutate;

/// The index of a new cluster's initial entry or restored backup. A log that ends here counts as
/// having no history, because members that start empty reach this index too.
pub(crate) const FIRST_INDEX: Index = Index(1);

/// The cluster id of a process that belongs to no cluster yet.
const NO_CLUSTER: u64 = 0;

const CONTACTS_MAX: usize = 2 * MEMBERS_MAX;

/// The log and the membership of an engine at one moment.
#[derive(Clone, Debug, Default)]
#[allow(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct LogView {
    /// The last entry.
    pub last: EntryId,
    /// The last entry that is known to be committed.
    pub committed: EntryId,
    /// The committed entry that is to be compared with a peer's log, if it is still in memory.
    pub probe: Option<Probe>,
    /// Whether the whole log is applied.
    pub(crate) is_applied: bool,
    /// Whether the member leads, and has committed an entry of its term.
    pub leads: bool,
    /// Whether the member knows a leader.
    pub has_leader: bool,
    /// Whether the member takes part in Raft, and its vote counts.
    pub(crate) is_counted: bool,
    /// The id of a leader whose entries contradicted this member's committed entries, if any.
    pub(crate) contradicted_by: Option<NodeId>,
    /// The configuration in force.
    pub config: Configuration,
    /// An index at or before which `config` was appended.
    pub(crate) config_index: Index,
    /// The configuration as of `committed`.
    pub committed_config: Configuration,
    /// The addresses of the other members, ignoring any locally configured address overrides.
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
///
/// Example: member 2 elects member 1 in term 5, is rolled back, and elects member 3 in term 5.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Probe {
    /// The entry's term and index.
    pub id: EntryId,
    /// A checksum of the entry's content.
    pub(crate) checksum: u32,
}

/// The process that answers at a member's address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Answers {
    /// The random id of the process.
    pub process: u64,
    /// How many surveys the process has answered.
    pub count: u64,
}

/// The report that processes exchange in a survey. Directory ids are
/// [digests](DirectoryId::digest).
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Report {
    /// The sender's member id.
    pub id: NodeId,
    /// The sender's advertised peer address.
    pub address: String,
    /// The sender's cluster id.
    pub cluster_id: u64,
    /// In a request: the members that the sender expects at the address that it calls.
    pub targets: BTreeSet<NodeId>,
    /// The cluster family: the id that the initial settings would give a new, empty cluster.
    /// Restored and forced clusters get other cluster ids, but keep the family. A joining member
    /// learns the family from its peers.
    pub family: Option<u64>,
    /// Whether the sender's settings list it as an initial member.
    pub is_initial_member: bool,
    /// The forced recoveries and the restore that led to the sender's cluster.
    pub ancestry: Ancestry,
    /// Whether the sender runs with `RAFT_RESTORE`.
    pub names_backup: bool,
    /// The revision of the sender's store.
    pub revision: i64,
    /// The voters in the sender's configuration.
    pub voters: BTreeSet<NodeId>,
    /// The peers that answer the sender's surveys.
    pub reached: BTreeSet<NodeId>,
    /// The id of the sender's data directory.
    pub directory: DirectoryId,
    /// The random id of the sending process.
    pub process: u64,
    /// The founding time of the sender's history: the earliest start time of the members that
    /// formed the cluster, in milliseconds since 1970.
    pub founded_ms: u64,
    /// The founding time of the history that has superseded the sender's, if any.
    pub superseded_by: Option<u64>,
    /// Whether the sender has found that it lacks entries which it acknowledged.
    pub is_rolled_back: bool,
    /// Whether the sender's directory holds no client data.
    pub is_unused: bool,
    /// See [`LogView::leads`].
    pub leads: bool,
    /// Whether the sender has a leader and counts for a quorum.
    pub has_leader: bool,
    /// Whether the sender has had no leader since its start.
    pub is_starting: bool,
    /// The last entry of the sender's log.
    pub last: EntryId,
    /// The sender's last committed entry.
    pub committed: EntryId,
    /// See [`LogView::probe`].
    pub probe: Option<Probe>,
    /// The members and their addresses, including the sender.
    pub members: BTreeMap<NodeId, String>,
    /// The directory that the sender has recorded for each other member, including removed ones.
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

/// A report without the fields that change with every write or survey. Comparing two outlines shows
/// whether anything significant has changed.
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
            founded_ms: 0,
            superseded_by: None,
            is_rolled_back: false,
            is_unused: true,
            leads: false,
            has_leader: false,
            is_starting: true,
            last: EntryId::default(),
            committed: EntryId::default(),
            probe: None,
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

    /// Whether this report records the directory that `other` currently uses.
    pub(super) fn knows(&self, other: &Self) -> bool {
        self.directories.get(&other.id) == Some(&other.directory)
    }

    pub(super) fn directory_of(&self, id: NodeId) -> Option<DirectoryId> {
        if id == self.id { Some(self.directory) } else { self.directories.get(&id).copied() }
    }

    /// Whether both reports record the same directory for some member, which shows that their
    /// histories have a common beginning.
    pub(super) fn shares_a_directory(&self, other: &Self) -> bool {
        let ids = self.directories.keys().chain([&self.id]);
        let mut known = ids.filter_map(|id| Some((*id, self.directory_of(*id)?)));
        // Forcing a new cluster gives the lost members placeholder directory ids. Ignore those ids,
        // because they are the same in every forced cluster.
        let is_real =
            |id, directory: DirectoryId| !directory.is_vacant() || id == self.id || id == other.id;
        known.any(|(id, directory)| {
            other.directory_of(id) == Some(directory) && is_real(id, directory)
        })
    }

    /// Whether the two senders belong to different clusters or histories. This alone is no reason
    /// to stop either.
    pub(super) fn is_apart_from(&self, other: &Self) -> bool {
        let have_histories = self.has_history() && other.has_history();
        self.cluster_id != other.cluster_id || (have_histories && !self.shares_a_directory(other))
    }

    /// Whether a restore or a force has split the two clusters: their ids differ, but they have the
    /// same family or founding time.
    pub(super) fn has_common_past_with(&self, other: &Self) -> bool {
        let is_family = self.family.is_some() && self.family == other.family;
        self.cluster_id != other.cluster_id && (is_family || self.was_founded_with(other))
    }

    /// Whether an operator created this member's cluster by forcing a new cluster from the cluster
    /// of `other`.
    pub(super) fn has_left(&self, other: &Self) -> bool {
        self.ancestry.force_from(other.cluster_id).is_some()
    }

    /// Whether the sender's cluster began without data: it was not restored, imported or forced.
    pub(crate) fn began_empty(&self) -> bool {
        self.family == Some(self.cluster_id)
    }

    /// The addresses at which the member at `own_address` can reach the sender's cluster. A fence
    /// stores them and messages print them, so only a bounded number of plain words count.
    pub(crate) fn contacts(&self, own_address: &str) -> Vec<String> {
        let is_word = |address: &str| {
            (1..=ADDRESS_BYTES_MAX).contains(&address.len())
                && address.bytes().all(|byte| byte.is_ascii_graphic())
        };
        let others = self.members.values().filter(|at| *at != own_address && is_word(at));
        others.collect::<BTreeSet<_>>().into_iter().take(CONTACTS_MAX).cloned().collect()
    }

    /// Whether the sender's configuration has the member `id`.
    pub(super) fn lists(&self, id: NodeId) -> bool {
        self.members.contains_key(&id)
    }

    /// Whether the member `id` has ever run in the sender's cluster.
    pub(crate) fn has_met(&self, id: NodeId) -> bool {
        self.directories.contains_key(&id)
            || self.started.contains(&id)
            || self.removed.contains(&id)
    }

    /// Whether the sender's cluster has a leader. Only such a cluster can displace another.
    pub(crate) fn has_quorum(&self) -> bool {
        mutate!(MinorityDisplaces => return self.has_history());
        self.has_leader || self.leads
    }
}
