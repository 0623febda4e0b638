//! The results of an inspection, structured as in its JSON output. Random 64-bit ids are
//! hexadecimal strings, because many JSON parsers would round them.

use std::collections::BTreeMap;
use std::path::Path;

use serde::Serialize;

use crate::backup::{self, Content};
use crate::raft::{Configuration, EntryId, NodeId};
use crate::storage::inspect::{DirectoryReport, LogReport, SegmentReport, SnapshotReport};
use crate::storage::{self, Identity};

/// One instance of damage in a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct DamageView {
    /// A description, with the file and the offset if there is one.
    pub(super) what: String,
    /// The offset in the file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) offset_bytes: Option<u64>,
    /// Whether the file looks intact, but has the unknown format of another release.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) unknown_format: bool,
}

impl DamageView {
    fn of(error: &storage::Error) -> Self {
        let offset_bytes = match error {
            storage::Error::Corrupt { offset_bytes, .. } => Some(*offset_bytes),
            _ => None,
        };
        let unknown_format = matches!(error, storage::Error::Version { .. });
        Self { what: error.to_string(), offset_bytes, unknown_format }
    }
}

/// An entry of the log.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct EntryView {
    pub(super) index: u64,
    pub(super) term: u64,
}

impl EntryView {
    fn of(id: EntryId) -> Self {
        Self { index: id.index.0, term: id.term.0 }
    }
}

#[derive(Debug, Serialize)]
pub(super) struct MemberView {
    pub(super) id: u64,
    /// `voter`, `learner`, `replica` or `outgoing`. An outgoing member votes until the membership
    /// change is complete.
    pub(super) role: &'static str,
    pub(super) name: String,
    pub(super) peer_addr: String,
    pub(super) client_addr: String,
}

fn members(configuration: &Configuration) -> Vec<MemberView> {
    let member = |id: NodeId| {
        let attributes = configuration.published(id).unwrap_or_default();
        let role = match () {
            () if configuration.voters.contains(&id) => "voter",
            () if configuration.outgoing.contains(&id) => "outgoing",
            () if configuration.is_replica(id) => "replica",
            () => "learner",
        };
        MemberView {
            id: id.get(),
            role,
            name: attributes.name,
            peer_addr: configuration.addresses.get(&id).cloned().unwrap_or_default(),
            client_addr: attributes.client_addr,
        }
    };
    configuration.members().into_iter().map(member).collect()
}

/// The log as a whole.
#[derive(Debug, Serialize)]
pub(super) struct LogView {
    pub(super) term: u64,
    pub(super) vote: Option<u64>,
    /// The last recorded commit index. The true one may be higher.
    pub(super) commit_index: u64,
    pub(super) last: EntryView,
    /// The last entry of the snapshot before the log.
    pub(super) snapshot: Option<EntryView>,
    pub(super) members: Vec<MemberView>,
    pub(super) removed_ids: Vec<u64>,
}

impl LogView {
    fn of(log: &LogReport) -> Self {
        let base = log.base.last;
        Self {
            term: log.hard_state.term.0,
            vote: log.hard_state.vote.map(NodeId::get),
            commit_index: log.hard_state.commit.0,
            last: EntryView::of(log.last),
            snapshot: (base.index.0 > 0).then(|| EntryView::of(base)),
            members: members(&log.configuration),
            removed_ids: log.configuration.removed.iter().map(|id| id.get()).collect(),
        }
    }
}

#[derive(Debug, Serialize)]
pub(super) struct SegmentView {
    pub(super) name: String,
    pub(super) file_bytes: u64,
    pub(super) used_bytes: u64,
    pub(super) node_id: Option<u64>,
    pub(super) first: Option<EntryView>,
    pub(super) last: Option<EntryView>,
    pub(super) commands: u64,
    pub(super) configurations: u64,
    pub(super) noops: u64,
    /// Whether the last write is incomplete: a crash interrupted it, or it is in progress.
    pub(super) torn: bool,
    pub(super) needed: bool,
    pub(super) damages: Vec<DamageView>,
}

impl SegmentView {
    pub(super) fn of(report: &SegmentReport) -> Self {
        Self {
            name: report.name.clone(),
            file_bytes: report.file_bytes,
            used_bytes: report.used_bytes,
            node_id: report.identity.map(|identity| identity.node_id.get()),
            first: report.first.map(EntryView::of),
            last: report.last.map(EntryView::of),
            commands: report.commands,
            configurations: report.configurations,
            noops: report.noops,
            torn: report.torn,
            needed: report.needed,
            damages: report.damage.iter().map(DamageView::of).collect(),
        }
    }
}

#[derive(Debug, Serialize)]
pub(super) struct SnapshotView {
    pub(super) name: String,
    pub(super) file_bytes: u64,
    pub(super) content_bytes: u64,
    pub(super) node_id: Option<u64>,
    pub(super) last: Option<EntryView>,
    pub(super) members: Vec<MemberView>,
    pub(super) needed: bool,
    pub(super) damages: Vec<DamageView>,
}

impl SnapshotView {
    pub(super) fn of(report: &SnapshotReport) -> Self {
        let meta = report.meta.as_ref();
        Self {
            name: report.name.clone(),
            file_bytes: report.file_bytes,
            content_bytes: report.content_bytes,
            node_id: report.identity.map(|identity| identity.node_id.get()),
            last: meta.map(|meta| EntryView::of(meta.last)),
            members: meta.map_or_default(|meta| members(&meta.config)),
            needed: report.needed,
            damages: report.damage.iter().map(DamageView::of).collect(),
        }
    }
}

#[derive(Debug, Serialize)]
pub(super) struct DirectoryView {
    pub(super) path: String,
    pub(super) node_id: Option<u64>,
    /// The id of the cluster to which the member currently belongs.
    pub(super) cluster_id: Option<String>,
    /// The clusters that the member has left, keeping its data (`RAFT_FORCE_NEW_CLUSTER`).
    pub(super) left_clusters: Vec<String>,
    /// The fingerprint of the backup file and the revision bump, if the cluster was restored from a
    /// backup.
    pub(super) restored_from: Option<String>,
    /// Why the member does not serve this directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) fence: Option<&'static str>,
    pub(super) starts: u64,
    /// The id by which the other members recognise this data directory. Its JSON key stays
    /// `instance`, because scripts rely on it.
    #[serde(rename = "instance")]
    pub(super) directory_id: Option<String>,
    /// The term in which the member rejoined, if it has lost an earlier data directory.
    pub(super) rejoined_in_term: Option<u64>,
    #[serde(rename = "peer_instances")]
    pub(super) peer_directories: BTreeMap<u64, String>,
    pub(super) log: Option<LogView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) replica: Option<ReplicaView>,
    pub(super) segments: Vec<SegmentView>,
    pub(super) snapshots: Vec<SnapshotView>,
    /// How many empty files are kept for the log.
    pub(super) spare_files: usize,
    pub(super) spare_bytes: u64,
    pub(super) damages: Vec<DamageView>,
}

/// A lower bound of a replica's progress. Both fields are null if the replica has recorded none.
#[derive(Debug, Serialize)]
pub(super) struct ReplicaView {
    pub(super) revision: Option<i64>,
    /// The replica has every write that was acknowledged before this time.
    pub(super) current_at: Option<String>,
}

impl ReplicaView {
    fn of(report: &DirectoryReport) -> Option<Self> {
        let is_replica = report.log.as_ref()?.configuration.is_replica(report.identity?.node_id);
        is_replica.then(|| Self {
            revision: report.replica_progress.map(|progress| progress.revision),
            current_at: report.replica_progress.map(storage::ReplicaProgress::current_at),
        })
    }
}

fn hex(number: u64) -> String {
    format!("{number:016x}")
}

impl DirectoryView {
    pub(super) fn of(path: &Path, report: &DirectoryReport) -> Self {
        let formed_in = report.identity.map(|Identity { cluster_id, .. }| cluster_id);
        let new = report.new_cluster.as_ref();
        let directories = report.directories.as_ref();
        let peers = directories.into_iter().flat_map(|ids| &ids.recorded);
        let rejoined = directories.and_then(|ids| ids.rejoined);
        Self {
            path: path.display().to_string(),
            node_id: report.identity.map(|identity| identity.node_id.get()),
            cluster_id: new.map(|new| new.cluster_id).or(formed_in).map(hex),
            left_clusters: new.iter().flat_map(|new| &new.left).copied().map(hex).collect(),
            fence: report.fence.as_ref().map(|fence| fence.reason.as_str()),
            restored_from: report.restored_from.map(hex),
            starts: report.restarts,
            directory_id: directories.map(|ids| hex(ids.own.0)),
            rejoined_in_term: rejoined.map(|rejoined| rejoined.term.0),
            peer_directories: peers.map(|(id, directory)| (id.get(), hex(directory.0))).collect(),
            log: report.log.as_ref().map(LogView::of),
            replica: ReplicaView::of(report),
            segments: report.segments.iter().map(SegmentView::of).collect(),
            snapshots: report.snapshots.iter().map(SnapshotView::of).collect(),
            spare_files: report.spares.0,
            spare_bytes: report.spares.1,
            damages: report.all_damages().map(DamageView::of).collect(),
        }
    }
}

/// A file of `etcdctl snapshot save`, or a scheduled backup.
#[derive(Debug, Serialize)]
pub(super) struct BackupView {
    pub(super) path: String,
    pub(super) file_bytes: u64,
    /// Without a hash, only the file's structure was checked.
    pub(super) has_hash: bool,
    pub(super) revision: i64,
    /// The number of keys. For a file written by etcd, the number of key versions.
    pub(super) keys: u64,
    pub(super) leases: u64,
    pub(super) users: u64,
    pub(super) roles: u64,
    pub(super) largest_prefixes: Vec<PrefixView>,
    pub(super) damages: Vec<DamageView>,
}

#[derive(Debug, Serialize)]
pub(super) struct PrefixView {
    pub(super) prefix: String,
    pub(super) bytes: u64,
}

impl BackupView {
    pub(super) fn of(
        path: &Path,
        file_bytes: u64,
        has_hash: bool,
        content: Result<(Content, Vec<(String, u64)>), backup::Error>,
    ) -> Self {
        let path = path.display().to_string();
        let damage = content.as_ref().err().map(|error| DamageView {
            what: format!("{path}: {error}"),
            offset_bytes: None,
            unknown_format: false,
        });
        let (content, prefixes) = content.unwrap_or_default();
        let prefixes = prefixes.into_iter().map(|(prefix, bytes)| PrefixView { prefix, bytes });
        Self {
            path,
            file_bytes,
            has_hash,
            revision: content.revision,
            keys: content.changes,
            leases: content.leases,
            users: content.users,
            roles: content.roles,
            largest_prefixes: prefixes.collect(),
            damages: damage.into_iter().collect(),
        }
    }
}
