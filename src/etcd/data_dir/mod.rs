//! Reads the data directory of a stopped etcd member, 3.4 or later. The directory is never
//! modified. For a revert to etcd, `write` creates a new directory.
//!
//! etcd commits its database only every 100 ms, so after a crash the last writes exist only in its
//! log. The import therefore takes these steps:
//!
//! - `database` reads the store.
//! - `wal` and `log` rebuild the Raft log.
//! - `replay` applies the log entries that the database lacks.
//! - `roster` determines the members, in most cases starting from the `snapshot`.
//! - `agreement` selects the member whose copy the cluster imports, since the copies can differ.

mod agreement;
#[cfg(feature = "sim")]
pub mod bare;
mod database;
mod log;
mod members;
mod messages;
mod replay;
mod roster;
mod snapshot;
mod tail;
#[cfg(test)]
mod tests;
mod v2_keys;
mod wal;
mod write;

use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rustix::process::{Flock, FlockType, fcntl_getlk};
use serde::{Deserialize, Serialize};

use crate::kv::{Machine, SnapshotError, SnapshotLoader, Store};
use crate::proto::etcdserverpb::AlarmType;

use crate::backup::footprint::Footprint;
use crate::backup::pinned::Pinned;
use crate::backup::reader::{self, OnDisk, Source};
use crate::backup::restore::CHUNK_BYTES;

use database::Summary;
use log::Log;
use replay::{ConvertTxn, Replay};
use roster::Roster;
use snapshot::Snapshot;
use wal::Segments;

pub(crate) use agreement::Successor;
pub use agreement::{Offer, Outcome};
pub(crate) use agreement::{Turn, is_outvoted};
pub(crate) use database::History;
pub use members::Member;
pub(crate) use write::NewDirectory;

/// The position of an entry in etcd's log. Ordered by term and then by index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    pub term: u64,
    pub index: u64,
}

/// Why a directory cannot be imported.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("etcd is running on this directory")]
    InUse,
    #[error("{} cannot be read: {source}. {}", .path.display(), io_remedy(.source))]
    Io { path: PathBuf, source: io::Error },
    #[error(
        "found etcd's database, but no log in {}, so writes may be missing. Pass etcd's \
         --wal-dir if it had one. If this etcd has never served, remove its folder `member`",
        .0.display()
    )]
    NoLog(PathBuf),
    #[error(
        "found etcd's log, but no database {}. Mount all of etcd's volumes. If the file is \
         lost, start and stop etcd, which rebuilds it if its log is complete. Otherwise: \
         {DAMAGE_REMEDY}. If the log is left from an earlier cluster, move it away",
        .0.display()
    )]
    NoDatabase(PathBuf),
    #[error("{}: {what}. {DAMAGE_REMEDY}", .path.display())]
    Damaged { path: PathBuf, what: &'static str },
    #[error("{}: {source}. {DAMAGE_REMEDY}", .path.display())]
    Database { path: PathBuf, source: reader::Error },
    #[error("{}: {source}", .path.display())]
    Version { path: PathBuf, source: reader::Error },
    #[error("etcd's database does not contain a valid key-value store: {0}. {DAMAGE_REMEDY}")]
    Content(#[from] SnapshotError),
    #[error(
        "cannot import etcd's data: entry {index} of etcd's log is not in its database yet, and \
         {why}. Start etcd again on all members, disarm any alarm, write a key, stop etcd with \
         SIGTERM, and repeat the migration"
    )]
    Uncertain { index: u64, why: &'static str },
    #[error(
        "etcd's CORRUPT alarm is active: its members hold different data. Start etcd again, \
         replace the member that `etcdctl alarm list` names, disarm the alarm, and repeat the \
         migration"
    )]
    Corrupt,
}

const DAMAGE_REMEDY: &str = "Start etcd again on the other members, remove this one with `etcdctl \
    member remove`, and repeat the migration; or restore a backup (docs/from-etcd.md)";

fn io_remedy(error: &io::Error) -> &'static str {
    if error.kind() == ErrorKind::NotFound {
        "Mount all of etcd's volumes"
    } else {
        "Run as the user that ran etcd, or give the directory to this user with `chown -R`"
    }
}

impl Error {
    /// The error message without the advice that applies only to an import.
    pub(crate) fn cause(&self) -> String {
        match self {
            Self::Io { path, source } => format!("{}: {source}", path.display()),
            Self::Damaged { path, what } => format!("{}: {what}", path.display()),
            Self::Database { path, source } => format!("{}: {source}", path.display()),
            other => other.to_string(),
        }
    }

    fn io(path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { path: path.to_owned(), source }
    }

    fn of_database(path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| match source.kind() {
            ErrorKind::NotFound | ErrorKind::NotADirectory => Self::NoDatabase(path.to_owned()),
            _ => Self::io(path)(source),
        }
    }
}

/// Where an etcd member has its files.
#[derive(Clone, Debug)]
pub(crate) struct Paths {
    snap: PathBuf,
    wal: PathBuf,
}

impl Paths {
    /// Derives the paths from etcd's `--data-dir` and `--wal-dir`.
    pub(crate) fn new(data_dir: &Path, wal_dir: Option<&Path>) -> Self {
        let wal = wal_dir.map_or_else(|| data_dir.join("member/wal"), Path::to_owned);
        Self { snap: data_dir.join("member/snap"), wal }
    }

    /// Whether etcd has left a database or a log.
    pub(crate) fn has_data(&self) -> Result<bool, Error> {
        let has_database = file_names(&self.snap)?.iter().any(|name| name == "db");
        match Segments::list(&self.wal) {
            Err(Error::NoLog(_)) => Ok(has_database),
            listed => listed.map(|_| true),
        }
    }

    /// The position of the last entry in etcd's log. Even a brief run of etcd with a quorum changes
    /// this position.
    pub(crate) fn last_entry(&self) -> Result<Position, Error> {
        Segments::list(&self.wal)?.last_entry()
    }

    /// Whether a running etcd holds a lock on the log or the database.
    pub(crate) fn is_in_use(&self) -> bool {
        Segments::list(&self.wal).is_ok_and(|segments| is_locked(segments.newest()))
            || matches!(lock(&self.snap.join("db")), Err(Error::InUse))
    }

    /// Estimates the memory that etcd's database would need once loaded, ignoring the log.
    pub(crate) fn footprint(&self, keys_max: usize) -> Result<Footprint, Error> {
        let path = self.snap.join("db");
        let file = OnDisk::open(&path).map_err(Error::of_database(&path))?;
        Footprint::of(&file, keys_max).map_err(|source| Error::Database { path, source })
    }
}

/// An etcd data directory that is open for reading.
pub(crate) struct DataDir {
    _lock: Option<File>,
    path: PathBuf,
    database: Pinned<OnDisk>,
    v2_keys: usize,
    alarms: BTreeSet<(u64, i32)>,
    repeats_a_range: bool,
    log: Log,
    roster: Roster,
}

impl DataDir {
    /// Opens the directory, and reads the log and the membership but no keys. A lock prevents etcd
    /// from starting while the directory is open.
    pub(crate) fn open(paths: &Paths) -> Result<Self, Error> {
        let lock = lock(&paths.snap.join("db"))?;
        let segments = Segments::list(&paths.wal)?;
        // Also check the lock on the log: etcd unlocks its database while it replaces that file.
        if is_locked(segments.newest()) {
            return Err(Error::InUse);
        }
        Self::read(paths, &segments, Some(lock))
    }

    /// Like [`open`](Self::open), but takes no lock, so it works while etcd runs. A concurrent
    /// compaction or snapshot may cause an error.
    pub(crate) fn inspect(paths: &Paths) -> Result<Self, Error> {
        Self::read(paths, &Segments::list(&paths.wal)?, None)
    }

    fn read(paths: &Paths, segments: &Segments, lock: Option<File>) -> Result<Self, Error> {
        let Start { path, database, summary, snapshot, log } = Start::find(paths, segments)?;
        log.check().map_err(|what| Error::Damaged { path: segments.newest().to_owned(), what })?;
        let roster = Roster::of(&summary, &snapshot, &log, &paths.snap)?;
        let v2_keys = v2_keys::count(&snapshot, log.after_snapshot());
        let Summary { alarms, repeats_a_range, .. } = summary;
        Ok(Self { _lock: lock, path, database, v2_keys, alarms, repeats_a_range, log, roster })
    }

    pub(crate) fn offer(&self) -> Offer {
        let (cluster_id, member_id) = (self.log.owner.cluster_id, self.log.owner.member_id);
        let is_candidate = self.roster.is_candidate;
        Offer { cluster_id, member_id, last: self.log.last(), is_candidate }
    }

    /// The last entry of the log that is known to be committed.
    pub(crate) fn committed(&self) -> Position {
        self.log.last_committed()
    }

    /// The members at the end of the log.
    pub(crate) fn members(&self) -> &[Member] {
        &self.roster.members
    }

    /// All members that are voters either at the commit index or at the end of the log.
    pub(crate) fn voters(&self) -> &[Member] {
        &self.roster.voters
    }

    /// The latest term that the member has seen.
    pub(crate) fn term(&self) -> u64 {
        self.log.state.term.max(self.log.last().term)
    }

    /// The id that the member voted for in its latest term, or 0 if it has not voted.
    pub(crate) fn vote(&self) -> u64 {
        if self.log.state.term == self.term() { self.log.state.vote } else { 0 }
    }

    pub(crate) fn database_bytes(&self) -> u64 {
        self.database.len_bytes()
    }

    /// The number of log entries that have not been applied to the database.
    pub(crate) fn unapplied(&self) -> usize {
        self.log.unapplied().len()
    }

    /// The approximate number of client keys in the v2 store.
    pub(crate) fn v2_keys(&self) -> usize {
        self.v2_keys
    }

    /// Estimates the memory that the imported data would need. Counts each unapplied log entry as
    /// one more key version.
    pub(crate) fn footprint(&self, keys_max: usize) -> Result<Footprint, Error> {
        let mut footprint = Footprint::of(&self.database, keys_max)
            .map_err(|source| Error::Database { path: self.path.clone(), source })?;
        for entry in self.log.unapplied() {
            footprint.add(Store::version_bytes(&[], &entry.data, false));
        }
        Ok(footprint)
    }

    /// Fails if the database has an alarm that prevents the import.
    pub(crate) fn check_alarms(&self) -> Result<(), Error> {
        let is_corrupt = self.alarms.iter().any(|(_, kind)| *kind == AlarmType::Corrupt as i32);
        if is_corrupt { Err(Error::Corrupt) } else { Ok(()) }
    }

    /// Loads the database and replays the whole log, as if this member had been elected and had
    /// committed every entry.
    pub(crate) fn load(&self, history: History, convert: ConvertTxn) -> Result<Machine, Error> {
        let mut snapshot = database::store(&self.database, history)
            .map_err(|source| Error::Database { path: self.path.clone(), source })?;
        let mut store = SnapshotLoader::new();
        while let Some(chunk) = snapshot.next_chunk(CHUNK_BYTES) {
            store.chunk(&chunk)?;
        }
        let machine = Machine::restore(store.finish()?, 0);
        let (alarms, repeats_a_range) = (self.alarms.clone(), self.repeats_a_range);
        let mut replay = Replay { machine, alarms, repeats_a_range, history, convert };
        let mut entries = self.log.unapplied().iter();
        while !replay.has_alarm(AlarmType::Corrupt) {
            let Some(entry) = entries.next() else { return Ok(replay.machine) };
            replay.apply(entry).map_err(|why| Error::Uncertain { index: entry.index, why })?;
        }
        Err(Error::Corrupt)
    }
}

/// The files from which etcd would start.
struct Start {
    path: PathBuf,
    database: Pinned<OnDisk>,
    summary: Summary,
    snapshot: Snapshot,
    log: Log,
}

impl Start {
    /// Selects the newest snapshot that is undamaged and that the log confirms, as etcd does.
    fn find(paths: &Paths, segments: &Segments) -> Result<Self, Error> {
        let mut names = file_names(&paths.snap)?;
        names.retain(|name| Path::new(name).extension().is_some_and(|ending| ending == "snap"));
        names.sort();
        for path in names.iter().rev().map(|name| paths.snap.join(name)) {
            let bytes = Bytes::from(fs::read(&path).map_err(Error::io(&path))?);
            let Some(snapshot) = Snapshot::parse(bytes) else { continue };
            let start = Self::at(snapshot, paths, segments)?;
            if start.log.confirms_snapshot() {
                return Ok(start);
            }
        }
        Self::at(Snapshot::default(), paths, segments)
    }

    fn at(snapshot: Snapshot, paths: &Paths, segments: &Segments) -> Result<Self, Error> {
        let mut path = paths.snap.join("db");
        let (mut database, mut summary) = open_database(&path)?;
        // If etcd stopped while installing a snapshot from the leader, the current database is
        // still in this `.snap.db` file.
        let received = paths.snap.join(format!("{:016x}.snap.db", snapshot.last.index));
        if summary.applied < snapshot.last.index && received.exists() {
            let (received_database, received_summary) = open_database(&received)?;
            database = received_database;
            summary = received_summary;
            path = received;
        }
        let log = segments.read(snapshot.last, summary.applied)?;
        Ok(Self { path, database, summary, snapshot, log })
    }
}

/// Takes a shared lock on the file that a running etcd locks exclusively.
fn lock(database: &Path) -> Result<File, Error> {
    let file = File::open(database).map_err(Error::of_database(database))?;
    match file.try_lock_shared() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(Error::InUse),
        Err(TryLockError::Error(source)) => Err(Error::io(database)(source)),
    }
}

/// Whether etcd holds its `fcntl` lock on `segment`.
fn is_locked(segment: &Path) -> bool {
    let holder = |file| fcntl_getlk(&file, &Flock::from(FlockType::ReadLock));
    File::open(segment).is_ok_and(|file: File| matches!(holder(file), Ok(Some(_))))
}

fn open_database(path: &Path) -> Result<(Pinned<OnDisk>, Summary), Error> {
    let file = Pinned::new(OnDisk::open(path).map_err(Error::of_database(path))?);
    let summary = database::summary(&file).map_err(|source| match source {
        reader::Error::Version(_) => Error::Version { path: path.to_owned(), source },
        _ => Error::Database { path: path.to_owned(), source },
    })?;
    Ok((file, summary))
}

/// The names of the files in `directory`. Empty if the directory does not exist.
fn file_names(directory: &Path) -> Result<Vec<String>, Error> {
    let entries = match fs::read_dir(directory) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            return Ok(Vec::new());
        }
        entries => entries.map_err(Error::io(directory))?,
    };
    let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    names.collect::<io::Result<_>>().map_err(Error::io(directory))
}
