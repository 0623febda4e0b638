//! What the member's own data directory holds, before and after its log is replayed.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::config::Config;
use crate::node::replay::Replayed;
use crate::node::survey::Lineage;
use crate::raft::{Configuration, EntryId, NodeId};
use crate::storage::{self, Ancestry, Disk, Fence, NewCluster};

use super::file_system::FileSystem;
use super::identity::{Bootstrap, Identity};

/// The temporary backup file that a restore from the archive creates. It is empty while the archive
/// is replayed. It is kept until the restore is complete, so that an interrupted start can
/// continue.
pub(super) const STAGED_BACKUP: &str = "restore-from-archive.db";

/// How long a confirmation code for `RAFT_FORCE_NEW_CLUSTER` is valid.
///
/// Example: member 1 prints a code, its volume is snapshotted, and the code is used. Weeks later
/// the snapshot is restored with the variable still set. Without expiry, member 1 would force
/// again.
const CODE_LIFETIME: Duration = Duration::from_hours(6);

/// The state of a data directory, read without replaying its log. The default describes a missing
/// directory.
#[derive(Clone, Debug, Default)]
#[allow(clippy::struct_excessive_bools, reason = "independent observations")]
pub struct Directory {
    /// The member id and the cluster id with which the directory was created.
    pub owner: Option<storage::Identity>,
    /// The id of the cluster that accepted this directory as the replacement of a lost one.
    pub rejoined: Option<u64>,
    /// The id of the cluster that the data belong to now, if a readable file records it.
    pub cluster: Option<u64>,
    pub fence: Option<Fence>,
    pub damage: Option<Damage>,
    /// Whether a member has ever opened the directory.
    pub(crate) is_used: bool,
    /// Whether the log has entries after the initial entry of a new cluster.
    pub has_history: bool,
    /// Whether a client write arrived after the node decided to fence the directory, but before the
    /// node stopped.
    pub(crate) has_late_writes: bool,
    /// The fingerprint of the backup from which the directory was restored.
    pub(crate) restored_from: Option<u64>,
    /// Whether a restore from the archive has begun, and has left its temporary backup file here.
    pub(crate) has_staged_backup: bool,
    /// Whether a confirmation code for `RAFT_FORCE_NEW_CLUSTER` was ever printed here.
    pub(crate) has_force_nonce: bool,
    /// In a pod: the member's id, once the member has learned of its removal from the cluster.
    pub removed: Option<NodeId>,
    /// In a pod: the UID hash of the last pod in which the member had a leader.
    pub(crate) served_in: u64,
}

/// The content of a [`storage::Error::Corrupt`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Damage {
    pub path: PathBuf,
    pub(crate) offset_bytes: u64,
    pub what: String,
}

impl TryFrom<storage::Error> for Damage {
    type Error = storage::Error;

    fn try_from(error: storage::Error) -> Result<Self, storage::Error> {
        let storage::Error::Corrupt { path, offset_bytes, what } = error else { return Err(error) };
        Ok(Self { path, offset_bytes, what })
    }
}

impl From<Damage> for storage::Error {
    fn from(Damage { path, offset_bytes, what }: Damage) -> Self {
        Self::Corrupt { path, offset_bytes, what }
    }
}

impl Directory {
    /// Reads the directory at `path`. A missing directory gives the default, and is not created.
    pub(crate) fn at(fs: &impl FileSystem, path: &Path) -> Result<Self, storage::Error> {
        if fs.is_dir(path) { Self::read(&fs.open_disk(path)?) } else { Ok(Self::default()) }
    }

    /// Reads the directory without locking or changing it.
    pub fn read<D: Disk>(disk: &D) -> Result<Self, storage::Error> {
        fn or_note<T: Default>(
            read: Result<T, storage::Error>,
            errors: &mut Vec<storage::Error>,
        ) -> T {
            read.map_err(|error| errors.push(error)).unwrap_or_default()
        }
        let fence = Fence::read(disk)?;
        let names = disk.list();
        let mut errors = Vec::new();
        let has = |file: &str| names.iter().flatten().any(|name| name == file);
        let mut directory = Self {
            rejoined: or_note(storage::rejoined(disk), &mut errors).map(|record| record.cluster_id),
            owner: or_note(storage::identity(disk), &mut errors),
            cluster: or_note(storage::cluster(disk), &mut errors),
            restored_from: or_note(storage::restored_from(disk), &mut errors),
            removed: NodeId::new(or_note(storage::REMOVED.read(disk), &mut errors)),
            served_in: storage::SERVED_IN.read(disk).unwrap_or_default(),
            is_used: has("identity") || has("instances"),
            has_history: storage::has_data(disk),
            has_staged_backup: has(STAGED_BACKUP),
            has_force_nonce: has(storage::FORCE_NONCE.name),
            fence,
            ..Self::default()
        };
        for error in errors.into_iter().rev() {
            directory.damage = Some(error.try_into()?);
        }
        Ok(directory)
    }

    /// The id of the cluster that this directory rejoined, or else of the cluster it was created
    /// in.
    pub(super) fn accepted_by(&self) -> Option<u64> {
        self.rejoined.or(self.owner.map(|owner| owner.cluster_id))
    }
}

/// The replayed log of a data directory.
#[derive(Clone, Debug, Default)]
pub(crate) struct Log {
    /// Whether the directory has no vote, no entry and no snapshot.
    pub(crate) is_blank: bool,
    pub(crate) last: EntryId,
    /// The revision of the store, without the entries that are not known to be committed.
    pub(crate) revision: i64,
    pub(crate) members: Configuration,
    /// The cluster that this member created with `RAFT_FORCE_NEW_CLUSTER`, if any.
    pub(crate) forced: Option<NewCluster>,
    /// How many confirmed attempts to force a new cluster were refused since the last success.
    pub(crate) refusals: u64,
    /// When the confirmation code was printed ([`storage::FORCE_NONCE`]). Zero if no code was
    /// printed, or if it has expired.
    pub(crate) nonce: u64,
    /// The current cluster id. After `RAFT_FORCE_NEW_CLUSTER` it differs from the original id.
    pub(crate) cluster_id: u64,
    pub(crate) lineage: Lineage,
}

impl Log {
    pub(super) fn read<D: Disk>(
        config: &Config,
        identity: &Identity,
        cluster: &Bootstrap,
        disk: &D,
        replayed: &Replayed<D>,
        now: Duration,
    ) -> Result<Self, storage::Error> {
        let forced = storage::new_cluster(disk)?;
        let ancestry = match &forced {
            Some(new) => Ancestry::of_forced(disk, new, identity.node_id(), 0)?,
            None => Ancestry::read(disk, cluster.cluster_id)?,
        };
        let learned = Some(storage::FAMILY.read(disk)?).filter(|family| *family != 0);
        let family = (!identity.peers.is_empty()).then_some(identity.plain_cluster_id).or(learned);
        let mut log = Self {
            is_blank: replayed.is_blank(),
            last: replayed.wal.last(),
            revision: replayed.machine.store().revision(),
            members: replayed.restored.membership().clone(),
            cluster_id: forced.as_ref().map_or(cluster.cluster_id, |new| new.cluster_id),
            lineage: Lineage { founded_ms: storage::FOUNDED.read(disk)?, family, ancestry },
            forced,
            refusals: 0,
            nonce: 0,
        };
        // Read the state of the confirmation code only if `RAFT_FORCE_NEW_CLUSTER` is set, so that
        // damage in these two files cannot stop an ordinary start.
        if config.force_new_cluster.is_some() && !log.is_half_forced() {
            log.refusals = storage::FORCE_REFUSALS.read(disk)?;
            log.nonce = unless_expired(storage::FORCE_NONCE.read(disk)?, now);
        }
        Ok(log)
    }

    /// Whether forcing a new cluster was interrupted: the new cluster is recorded on disk, but the
    /// log lacks that cluster's first entry.
    pub(super) fn is_half_forced(&self) -> bool {
        self.forced.as_ref().is_some_and(|new| self.last.index < new.first.index)
    }
}

fn unless_expired(printed_ms: u64, now: Duration) -> u64 {
    if now.abs_diff(Duration::from_millis(printed_ms)) < CODE_LIFETIME { printed_ms } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn force_confirmation_code_expires_after_six_hours() {
        let after =
            |hours| unless_expired(1000, Duration::from_secs(1) + Duration::from_hours(hours));
        assert_eq!([0, 5, 6].map(after), [1000, 1000, 0]);
    }
}
