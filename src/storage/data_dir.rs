//! Opens a data directory: takes the lock, checks the identity, opens the log and the snapshot, and
//! then replays the records.
//!
//! ```text
//! let opening = storage::open(&disk, Options::default(), identity, &first_members)?;
//! if let Some(mut snapshot) = opening.read_snapshot()? { /* load the machine from its chunks */ }
//! let DataDir { wal, snapshots } = opening.replay(|record| …)?;
//! ```

use std::sync::Arc;

use crate::raft::types::{Configuration, DirectoryId, EntryId, HardState, Index, SnapshotMeta};
use crate::testpoints::{Mark, mark, mutate};

use super::disk::{Disk, DiskFile};
use super::error::{Context, Error};
use super::identity::Identity;
use super::inspect;
use super::meta::peer_directories::{self, PeerDirectories, Rejoined};
use super::meta::{fence, identity_file, new_cluster, numbers, restart_count, restored};
use super::reserve::with_reserve;
use super::snapshot::{self, SnapshotInfo, SnapshotReader, SnapshotStore};
use super::wal::frame::Place;
use super::wal::options::Options;
use super::wal::reader::{self, Record, WalReader};
use super::wal::record::LogRecord;
use super::wal::segment::{self, GroupReader, Next};
use super::wal::spare::SpareJob;
use super::wal::state::LogState;
use super::wal::{self, Wal};

const LOCK: &str = "lock";

/// An open data directory. It stays locked until `wal`, `snapshots` and all clones of `snapshots`
/// are dropped.
pub struct DataDir<D: Disk> {
    /// The log.
    pub wal: Wal<D>,
    /// The snapshots.
    pub snapshots: SnapshotStore<D>,
}

/// A data directory that was locked and checked; the log is not replayed yet.
pub struct OpenedDataDir<D: Disk> {
    reader: WalReader<D>,
    snapshots: SnapshotStore<D>,
    restarts: u64,
}

/// Opens the data directory of `identity`. If the directory is empty, it is initialised with the
/// configuration `first`. Otherwise `first` is ignored.
pub fn open<D: Disk>(
    disk: &D,
    options: Options,
    identity: Identity,
    first: &Configuration,
) -> Result<OpenedDataDir<D>, Error> {
    options.check();
    let directory = || disk.path("");
    let lock = Arc::new(lock(disk)?);
    let found = identity_file::read(disk)?;
    if let Some(found) = found {
        // A mismatched identity after a rejoin means that `begin_again` was interrupted, so report
        // damage. Do so only if the node id is this member's: another member's directory may be
        // healthy.
        let is_own = found.node_id == identity.node_id;
        if is_own && found != identity && peer_directories::rejoined(disk)?.is_some() {
            let what = "an interrupted rejoin did not finish emptying the directory";
            return Err(Error::corrupt(disk.path(identity_file::FILE), 0, what));
        }
        identity.check(disk, identity_file::FILE, found)?;
    } else {
        initialise(disk, options, identity, first)?;
    }
    let reader = WalReader::open(disk, options, identity, Arc::clone(&lock))?
        .ok_or_else(|| Error::corrupt(directory(), 0, "the log is missing"))?;
    let snapshots = SnapshotStore::open(disk, identity, reader.base(), lock)?;
    // Use the reserved space if the disk is full: the member must start so that data can be
    // deleted.
    let restarts = with_reserve(disk, || restart_count::count(disk))?;
    Ok(OpenedDataDir { reader, snapshots, restarts })
}

impl<D: Disk> OpenedDataDir<D> {
    /// The number of times that the member has started with this directory, including the current
    /// start.
    pub fn restarts(&self) -> u64 {
        self.restarts
    }

    /// Term, vote and commit as of the end of the log.
    pub fn hard_state(&self) -> HardState {
        self.reader.hard_state()
    }

    /// The start of the log: a snapshot, or index 0 and the first configuration.
    pub(crate) fn base(&self) -> &SnapshotMeta {
        self.reader.base()
    }

    /// The last entry of the log.
    pub fn last(&self) -> EntryId {
        self.reader.last()
    }

    /// The base snapshot, after which the log begins. `None` if the log begins at index 0.
    pub fn snapshot(&self) -> Option<SnapshotInfo> {
        self.snapshots.latest()
    }

    /// Opens the base snapshot. The caller must load it before applying the log's records.
    pub fn read_snapshot(&self) -> Result<Option<SnapshotReader<D>>, Error> {
        self.snapshots.read()
    }

    /// Passes every record after the base snapshot to `visit`, in order. Then discards a torn write
    /// at the end of the log, removes unneeded files, and returns the directory.
    pub fn replay<E: From<Error>>(
        self,
        visit: impl FnMut(Record) -> Result<(), E>,
    ) -> Result<DataDir<D>, E> {
        let wal = self.reader.replay(visit)?;
        self.snapshots.remove_leftovers()?;
        Ok(DataDir { wal, snapshots: self.snapshots })
    }
}

/// The id of the cluster whose data the directory holds, if it can be read. The first of these that
/// exists is used:
/// 1. The new cluster that the member forced.
/// 2. The cluster that the member rejoined.
/// 3. The cluster for which the directory was created.
///
/// # Errors
///
/// Fails if the record of a forced new cluster cannot be read, because this directory may hold the
/// only copy of that cluster's data.
pub fn cluster<D: Disk>(disk: &D) -> Result<Option<u64>, Error> {
    if let Some(alone) = new_cluster::read(disk)? {
        return Ok(Some(alone.cluster_id));
    }
    let rejoined = peer_directories::rejoined(disk).ok().flatten();
    let owner = || identity_file::read(disk).ok().flatten().or_else(|| writer(disk));
    let began = || owner().map(|identity| identity.cluster_id);
    Ok(rejoined.map(|rejoined| rejoined.cluster_id).or_else(began))
}

/// The identity recorded in the first readable log segment or snapshot.
fn writer<D: Disk>(disk: &D) -> Option<Identity> {
    let names = disk.list().ok()?;
    let of_log = names.iter().filter_map(|name| inspect::segment(disk, name)?.identity);
    let of_snapshots = names.iter().filter_map(|name| inspect::snapshot(disk, name)?.identity);
    of_log.chain(of_snapshots).next()
}

/// Whether the directory may have data worth keeping: a snapshot, or log entries beyond the first
/// leader's initial entry. A snapshot at index 1 is the backup with which a cluster begins, and
/// does not count. Takes no lock.
///
/// A start may clear a directory without data. So the answer is false only if the whole log was
/// read without a fault. A damaged or missing log counts as data, and [`open`] reports it.
pub(crate) fn has_data<D: Disk>(disk: &D) -> bool {
    let Ok(names) = disk.list() else { return true };
    let holds_data = |name: &String| match segment::parse_name(name) {
        Some(number) => has_second_entry(disk, number).unwrap_or(true),
        None => snapshot::parse_file_name(name).is_some_and(|last| last.index > Index(1)),
    };
    let is_blank_log = |identity| {
        mutate!(DamagedLogCleared => return true);
        let last = reader::last_entry(disk, identity);
        last.is_ok_and(|last| last.is_some_and(|last| last.index <= Index(1)))
    };
    let owner = || identity_file::read(disk).ok().flatten();
    names.iter().any(holds_data) || owner().is_some_and(|identity| !is_blank_log(identity))
}

/// Whether segment `number` has an entry with an index above 1. Fails if the segment is damaged.
fn has_second_entry<D: Disk>(disk: &D, number: u64) -> Result<bool, Error> {
    let mut reader = GroupReader::open(disk, number)?;
    while let Next::Group(group) = reader.next()? {
        for record in group.records {
            if matches!(record, LogRecord::Entry(entry) if entry.id.index > Index(1)) {
                return Ok(true);
            }
        }
    }
    mutate!(DamagedLogCleared => return Ok(false));
    reader.examine_rest().map(|_| false)
}

/// Removes the member's data from a lost or damaged directory, so that the member can rejoin with
/// the cluster and term in `rejoined`. The directory gets the new id `own`. Unrelated files are
/// kept.
///
/// The new id is recorded first. Then the files that identify the owner are removed, and then the
/// data. If this is interrupted, the next start finds an empty directory, a damaged one, or a valid
/// prefix of the log, which is harmless (see `raft::rejoin`).
pub fn begin_again<D: Disk>(disk: &D, own: DirectoryId, rejoined: Rejoined) -> Result<(), Error> {
    let _lock = lock(disk)?;
    // The new id must be durable before any file is removed.
    with_reserve(disk, || PeerDirectories::begin_again(disk, own, rejoined))?;
    remove_data(disk)
}

/// Removes the member's data from a directory that holds no client writes. If the call is
/// interrupted, the caller must repeat it.
pub(crate) fn clear<D: Disk>(disk: &D) -> Result<(), Error> {
    let _lock = lock(disk)?;
    remove_data(disk)
}

fn lock<D: Disk>(disk: &D) -> Result<D::Lock, Error> {
    let lock = disk.lock(LOCK).context("lock", || disk.path(LOCK))?;
    lock.ok_or_else(|| Error::Locked { path: disk.path("") })
}

/// Removes the files that identify the owner, then the data, and then the fence. The fence is
/// removed last, because it records why the other files may be removed.
fn remove_data<D: Disk>(disk: &D) -> Result<(), Error> {
    let directory = || disk.path("");
    let mut data = disk.list().context("list", directory)?;
    data.retain(|name| is_data(name));
    let mut take = |names: [&str; 2]| -> Vec<String> {
        data.extract_if(.., |name| names.contains(&name.as_str())).collect()
    };
    let owner = take([identity_file::FILE, new_cluster::FILE]);
    let fence = take([fence::FILE, fence::REPORTER_FILE]);
    for names in [owner, data, fence].iter().filter(|names| !names.is_empty()) {
        for name in names {
            disk.remove(name).context("remove", || disk.path(name))?;
        }
        disk.sync_dir().context("sync the directory", directory)?;
    }
    Ok(())
}

/// Whether `name` is one of this module's data files. Other files, such as an operator's backups or
/// `lost+found`, must be kept.
fn is_data(name: &str) -> bool {
    const TEXTS: [&str; 4] =
        [identity_file::FILE, new_cluster::FILE, restart_count::FILE, restored::FILE];
    name == segment::RESERVE
        || name == restart_count::FORMER_FILE
        || segment::parse_name(name).is_some()
        || segment::parse_spare_name(name).is_some()
        || snapshot::is_snapshot(name)
        || TEXTS.contains(&name)
        || name == super::meta::replica_progress::FILE
        || [fence::FILE, fence::REPORTER_FILE].contains(&name)
        || [numbers::FOUNDED, numbers::FAMILY, numbers::FORCE_REFUSALS, numbers::FORCE_NONCE]
            .iter()
            .any(|file| file.name == name)
}

/// Initialises an empty directory for `identity`. The identity file comes last: until it is
/// durable, the next start initialises the directory again.
fn initialise<D: Disk>(
    disk: &D,
    options: Options,
    identity: Identity,
    first: &Configuration,
) -> Result<(), Error> {
    let names = disk.list().context("list", || disk.path(""))?;
    if names.iter().any(|name| name != LOCK) {
        mark(Mark::FormedAnew);
    }
    for name in &names {
        let unformed = match segment::parse_name(name) {
            Some(number) => is_unformed(disk, number)?,
            None => snapshot::parse_file_name(name).is_none(),
        };
        if !unformed {
            let what = format!("the identity file is missing, but the data file {name} exists");
            return Err(Error::corrupt(disk.path(identity_file::FILE), 0, what));
        }
    }
    // Remove a leftover directory id: the old data are gone, and peers detect that loss only if the
    // id changes. Keep an id that `begin_again` wrote for a rejoin, because that id is already new.
    let is_directory_id = |name: &str| name == peer_directories::FILE;
    let begins_again = peer_directories::rejoined(disk)?.is_some();
    let is_leftover = |name: &&String| {
        segment::parse_name(name).is_some()
            || segment::parse_spare_name(name).is_some()
            || (is_directory_id(name) && !begins_again)
    };
    for name in names.iter().filter(is_leftover) {
        disk.remove(name).context("remove", || disk.path(name))?;
    }
    let state = LogState {
        hard_state: HardState::default(),
        base: SnapshotMeta { last: EntryId::default(), config: first.clone() },
        last: EntryId::default(),
        keep_from: 1,
    };
    let name = segment::spare_name(1);
    let bytes = options.first_segment_bytes();
    let spare = SpareJob::new(disk, name, bytes).run()?;
    let place = Place { segment: 1, offset_bytes: 0, previous: 0 };
    let active = wal::begin_segment(disk, spare, place, state.start(identity, 0))?;
    active.file.sync_data().context("sync", || disk.path(&segment::name(1)))?;
    identity_file::write(disk, identity)
}

/// Whether segment `number` could be left from an interrupted first start: it is segment 1 and
/// holds at most one record group.
fn is_unformed<D: Disk>(disk: &D, number: u64) -> Result<bool, Error> {
    let mut reader = GroupReader::open(disk, number)?;
    let begun = matches!(reader.next()?, Next::Group(_));
    if begun && matches!(reader.next()?, Next::Group(_)) {
        return Ok(false);
    }
    let remains = reader.examine_rest()?;
    Ok(number == 1 && !(begun && remains))
}
