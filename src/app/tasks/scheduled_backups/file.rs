//! The files of scheduled backups. A file gets its final name only when it is complete and was read
//! back.
//!
//! Within one history, revisions only grow. So a backup that is *ahead* of the store (has a higher
//! revision) contains data that the store has lost. Such a backup gets a keep marker, an empty file
//! beside it. Retention never deletes a marked backup, whatever revision the store reaches later.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use time::{Date, Month, OffsetDateTime, Time};
use tonic::Status;

use crate::backup::{self, Content, OnDisk};
use crate::config::member_name;
use crate::os::durable::sync_directory;
use crate::os::threads::off_loop;
use crate::os::{self, Space};

const EXTENSION: &str = ".db";
const TEMPORARY: &str = ".tmp";
/// The extension of the marker file that protects a backup from deletion. It is appended to the
/// backup's full name.
const KEEP_EXTENSION: &str = "keep";

/// A backup on the data directory's file system must leave a tenth of that file system free, up to
/// `RESERVE_BYTES_MAX`.
const RESERVE_DIVISOR: u64 = 10;
/// The maximum size of the reserve that a backup must leave free.
const RESERVE_BYTES_MAX: u64 = 4 << 30;

/// Why a backup failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    /// The store could not be read completely.
    #[error("could not read the store for the backup: {}", .0.message())]
    Store(Box<Status>),
    /// The directory cannot be used.
    #[error("{}: {source}", .path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// The backups are on a file system separate from the data directory, and that file system is
    /// full.
    #[error("the file system of {} (RAFT_BACKUP_DIR) is full", .0.display())]
    Full(PathBuf),
    /// The backup would use disk space that is reserved for the data directory.
    #[error(
        "not enough space for a backup. {} (RAFT_BACKUP_DIR) shares the file system of the data \
         directory: {} MiB are left there, and {} MiB must stay free for the member",
        .dir.display(), .left_bytes >> 20, .needed_bytes >> 20
    )]
    Room {
        /// The directory of the backups.
        dir: PathBuf,
        /// The free bytes on the file system.
        left_bytes: u64,
        /// The bytes that must stay free.
        needed_bytes: u64,
    },
    /// The file that was read back is damaged.
    #[error("{}: the written backup failed its verification: {source}", .path.display())]
    Damaged {
        /// The file, which was removed.
        path: PathBuf,
        /// The cause.
        source: backup::Error,
    },
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        Self::Store(Box::new(status))
    }
}

trait At<T> {
    fn at(self, path: &Path) -> Result<T, Error>;
}

impl<T> At<T> for io::Result<T> {
    fn at(self, path: &Path) -> Result<T, Error> {
        self.map_err(|source| Error::Io { path: path.to_owned(), source })
    }
}

/// Runs `work`, which waits for the disk, on a thread of its own.
pub(super) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let done = off_loop(move || Ok(work())).await;
    done.unwrap_or_else(|source| Err(Error::Io { path: PathBuf::new(), source }))
}

/// The names of one member's backups, such as `node1-000000c10057e41d-20261220T040000Z.db`. The
/// order of the names is the order in time. Backups of other members or clusters are never touched.
#[derive(Clone, Debug)]
pub(super) struct Names {
    /// The member's name as a part of a file name.
    member: String,
    prefix: String,
}

/// A backup with a higher revision than the store.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Ahead {
    pub(super) revision: i64,
    pub(super) path: PathBuf,
}

/// The latest existing backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Latest {
    /// When the backup was begun, in seconds since 1970.
    pub(super) unix_s: i64,
    pub(super) bytes: u64,
}

impl Names {
    pub(super) fn new(node_name: &str, cluster_id: u64) -> Self {
        Self::of_cluster(member_name::file_name(node_name), cluster_id)
    }

    fn of_cluster(member: String, cluster_id: u64) -> Self {
        Self { prefix: format!("{member}-{cluster_id:016x}-"), member }
    }

    fn name(&self, unix_s: i64) -> String {
        let at = OffsetDateTime::from_unix_timestamp(unix_s).unwrap_or(OffsetDateTime::UNIX_EPOCH);
        let (year, month, day) = at.to_calendar_date();
        let (hour, minute, second) = at.to_hms();
        let date = format!("{year:04}{:02}{day:02}", u8::from(month));
        format!("{}{date}T{hour:02}{minute:02}{second:02}Z{EXTENSION}", self.prefix)
    }

    /// When the backup with this name was begun; `None` if it is not one of this member's.
    fn parse(&self, name: &str) -> Option<i64> {
        let text = name.strip_prefix(&self.prefix)?.strip_suffix(EXTENSION)?.strip_suffix('Z')?;
        let (date, time) = text.split_once('T')?;
        let number = |text: &str, from: usize, to: usize| text.get(from..to)?.parse::<u8>().ok();
        let month = Month::try_from(number(date, 4, 6)?).ok()?;
        let year = date.get(..4)?.parse().ok()?;
        let date = Date::from_calendar_date(year, month, number(date, 6, 8)?).ok()?;
        let time =
            Time::from_hms(number(time, 0, 2)?, number(time, 2, 4)?, number(time, 4, 6)?).ok()?;
        let unix_s = date.with_time(time).assume_utc().unix_timestamp();
        (self.name(unix_s) == name).then_some(unix_s)
    }

    /// This member's backups in `dir`, oldest first.
    fn list(&self, dir: &Path) -> io::Result<Vec<(i64, PathBuf)>> {
        let mut found = Vec::new();
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            let unix_s = entry.file_name().to_str().and_then(|name| self.parse(name));
            found.extend(unix_s.map(|unix_s| (unix_s, entry.path())));
        }
        found.sort_unstable();
        Ok(found)
    }

    pub(super) fn latest(&self, dir: &Path) -> io::Result<Option<Latest>> {
        let Some((unix_s, path)) = self.list(dir)?.pop() else { return Ok(None) };
        Ok(Some(Latest { unix_s, bytes: fs::metadata(path)?.len() }))
    }

    /// Durably creates a keep marker for each of this member's backups with a higher revision than
    /// `revision`. Returns the backup with the highest revision among them.
    pub(super) fn keep_ahead(&self, dir: &Path, revision: i64) -> Result<Option<Ahead>, Error> {
        let found = match self.list(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            found => found.at(dir)?,
        };
        let ahead: Vec<_> =
            found.into_iter().filter_map(|(_, path)| ahead(path, revision)).collect();
        for marker in ahead.iter().map(|ahead| marker(&ahead.path)) {
            if !marker.exists() {
                File::create(&marker).at(&marker)?;
                sync_directory(dir).at(dir)?;
            }
        }
        Ok(ahead.into_iter().max_by_key(|ahead| ahead.revision))
    }

    /// Finds this member's backup with the highest revision above `revision`, under any cluster id.
    pub(super) fn ahead_in_any_cluster(&self, dir: &Path, revision: i64) -> Option<Ahead> {
        let own_backup_ahead = |entry: io::Result<fs::DirEntry>| {
            let name = entry.ok()?.file_name().into_string().ok()?;
            let id = name.strip_prefix(&self.member)?.get(1..17)?;
            Self::of_cluster(self.member.clone(), u64::from_str_radix(id, 16).ok()?)
                .parse(&name)?;
            ahead(dir.join(name), revision)
        };
        fs::read_dir(dir).ok()?.filter_map(own_backup_ahead).max_by_key(|ahead| ahead.revision)
    }

    /// Removes old backups until `keep` unmarked backups remain. Continues after an error, and
    /// returns the first error.
    ///
    /// The newest backup was begun at `latest_unix_s`. Backups with a later time were written while
    /// the clock was wrong, and are removed first.
    fn retain(&self, dir: &Path, keep: usize, latest_unix_s: i64) -> Result<(), Error> {
        let mut found = self.list(dir).at(dir)?;
        found.retain(|(_, path)| matches!(marker(path).try_exists(), Ok(false)));
        found.sort_by_key(|(unix_s, _)| (*unix_s <= latest_unix_s, *unix_s));
        let needless = found.len().saturating_sub(keep);
        let mut removed = Ok(());
        for (_, path) in &found[..needless] {
            removed = removed.and(match revision_of(path) {
                // Keep an unreadable backup, because it may contain data that the store has lost.
                Err(backup::Error::Io(error)) => Err(error).at(path),
                Ok(_) | Err(_) => fs::remove_file(path).at(path),
            });
        }
        removed
    }
}

fn marker(backup: &Path) -> PathBuf {
    backup.with_added_extension(KEEP_EXTENSION)
}

fn revision_of(path: &Path) -> Result<i64, backup::Error> {
    backup::revision(&OnDisk::open(path)?)
}

fn ahead(path: PathBuf, store_revision: i64) -> Option<Ahead> {
    let revision = revision_of(&path).ok()?;
    (revision > store_revision).then_some(Ahead { revision, path })
}

/// A backup that was written and verified.
#[derive(Debug)]
pub(super) struct Written {
    pub(super) path: PathBuf,
    pub(super) bytes: u64,
    pub(super) content: Content,
    /// The result of syncing the directory and removing old backups. The backup counts as
    /// successful even if this failed, since a retry would meet the same error.
    pub(super) cleanup: Result<(), Error>,
}

/// A backup that is being written, under a temporary name. If this is dropped before the end, the
/// file is removed.
#[derive(Debug)]
pub(super) struct Writing {
    file: File,
    temporary: PathBuf,
    path: PathBuf,
    dir: PathBuf,
    unix_s: i64,
    /// How many bytes must stay free on the file system.
    reserve_bytes: u64,
    /// How many bytes of the backup are written between two syncs. A sync of the Raft log may have
    /// to wait until that many bytes are flushed.
    pub(super) sync_interval_bytes: u64,
    unsynced_bytes: u64,
    is_finished: bool,
}

impl Writing {
    pub(super) fn begin(
        dir: &Path,
        names: &Names,
        mut unix_s: i64,
        data_dir: &Path,
    ) -> Result<Self, Error> {
        DirBuilder::new().recursive(true).mode(0o700).create(dir).at(dir)?;
        // All backups have the same temporary name, so the next one overwrites what a crash has
        // left.
        let temporary = dir.join(format!("{}{TEMPORARY}", names.prefix.trim_end_matches('-')));
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(true).mode(0o600);
        let file = options.open(&temporary).at(&temporary)?;
        // Skip names that have a keep marker, so that a restart within the same second does not
        // overwrite a protected backup.
        while marker(&dir.join(names.name(unix_s))).exists() {
            unix_s += 1;
        }
        let path = dir.join(names.name(unix_s));
        let reserve_bytes = reserve_bytes(dir, data_dir).at(dir)?;
        let dir = dir.to_owned();
        Ok(Self {
            file,
            temporary,
            path,
            dir,
            unix_s,
            reserve_bytes,
            sync_interval_bytes: 0,
            unsynced_bytes: 0,
            is_finished: false,
        })
    }

    /// Writes the next piece, and syncs the file if that is due.
    pub(super) fn write(mut self, piece: &[u8]) -> Result<Self, Error> {
        let free_bytes = Space::of(&self.dir).at(&self.dir)?.free_bytes;
        let needed_bytes = self.reserve_bytes;
        if free_bytes < needed_bytes + piece.len() as u64 {
            let dir = self.dir.clone();
            return Err(match needed_bytes {
                0 => Error::Full(dir),
                _ => Error::Room { dir, left_bytes: free_bytes, needed_bytes },
            });
        }
        self.file.write_all(piece).at(&self.temporary)?;
        self.unsynced_bytes += piece.len() as u64;
        if self.unsynced_bytes >= self.sync_interval_bytes {
            self.file.sync_data().at(&self.temporary)?;
            self.unsynced_bytes = 0;
        }
        Ok(self)
    }

    /// Reads the whole file back, gives it its final name, and removes all but the latest `keep`
    /// backups.
    pub(super) fn finish(mut self, names: &Names, keep: usize) -> Result<Written, Error> {
        self.file.sync_all().at(&self.temporary)?;
        // Evict the file from the page cache, so that the check reads the disk. Not every file
        // system supports this.
        os::forget_cached(&self.file);
        let source = OnDisk::open(&self.temporary).at(&self.temporary)?;
        let bytes = self.file.metadata().at(&self.temporary)?.len();
        let content = if backup::has_hash(&source) {
            Content::check(&source)
        } else {
            Err(backup::Error::NoHash { bytes })
        };
        let content =
            content.map_err(|source| Error::Damaged { path: self.temporary.clone(), source })?;
        fs::rename(&self.temporary, &self.path).at(&self.path)?;
        self.is_finished = true;
        let cleanup = sync_directory(&self.dir)
            .at(&self.dir)
            .and_then(|()| names.keep_ahead(&self.dir, content.revision))
            .and_then(|_| names.retain(&self.dir, keep, self.unix_s));
        Ok(Written { path: self.path.clone(), bytes, content, cleanup })
    }
}

impl Drop for Writing {
    fn drop(&mut self) {
        if !self.is_finished {
            // If this fails, the next backup overwrites the file.
            fs::remove_file(&self.temporary).ok();
        }
    }
}

/// How many bytes a backup in `dir` must leave free.
fn reserve_bytes(dir: &Path, data_dir: &Path) -> io::Result<u64> {
    if fs::metadata(dir)?.dev() != fs::metadata(data_dir)?.dev() {
        return Ok(0);
    }
    Ok((Space::of(dir)?.total_bytes / RESERVE_DIVISOR).min(RESERVE_BYTES_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::Export;
    use crate::kv::{Command, LogPosition, Machine, PutRequest};
    use sha2::{Digest, Sha256};

    fn whole() -> Vec<u8> {
        at_revision(1)
    }

    fn at_revision(revision: u64) -> Vec<u8> {
        let mut machine = Machine::new();
        for index in 1..revision {
            let put = Command::Put(PutRequest { key: "k".into(), ..PutRequest::default() });
            machine.apply(LogPosition { term: 1, index }, put).expect("an effect");
        }
        let mut export = Export::new(machine.store(), 1, 1);
        let mut file = Vec::new();
        while let Some(piece) = export.step(machine.store(), 100).expect("not replaced") {
            file.extend(piece);
        }
        let hash = Sha256::digest(&file);
        file.extend(hash);
        file
    }

    fn names_in(dir: &Path) -> Vec<String> {
        let name = |entry: io::Result<fs::DirEntry>| {
            entry.expect("an entry").file_name().into_string().expect("text")
        };
        let mut names: Vec<_> = fs::read_dir(dir).expect("a directory").map(name).collect();
        names.sort_unstable();
        names
    }

    #[test]
    fn backup_file_name_contains_the_time_member_name_and_cluster_id() {
        let names = Names::new("node-1", 0xc1);
        let name = names.name(1_797_739_200);
        assert_eq!(name, "node-1-00000000000000c1-20261220T040000Z.db");
        assert_eq!(names.parse(&name), Some(1_797_739_200));
        for other in [Names::new("node", 0xc1), Names::new("node-1", 0xc2)] {
            assert_eq!(other.parse(&name), None);
        }
        for wrong in ["20261320T040000Z.db", "20261220T040000Z.db.tmp", "20261220T04Z.db", "é.db"]
        {
            assert_eq!(names.parse(&format!("node-1-00000000000000c1-{wrong}")), None, "{wrong}");
        }
    }

    #[test]
    fn backup_of_a_member_with_any_name_stays_in_its_directory_and_is_found_again() {
        for name in ["../büro/1".to_owned(), "/".repeat(255)] {
            let (root, names) = (tempfile::tempdir().expect("a directory"), Names::new(&name, 1));
            write(root.path(), &names, 10, 7);
            assert_eq!(fs::read_dir(root.path()).expect("a directory").count(), 1);
            let ahead = names.keep_ahead(root.path(), 1).expect("the marker's name fits too");
            assert!(ahead.is_some());
            assert_eq!(Names::new(&name, 2).ahead_in_any_cluster(root.path(), 1), ahead);
        }
    }

    #[test]
    fn backup_retention_deletes_old_and_future_dated_backups_but_no_foreign_files() {
        let root = tempfile::tempdir().expect("a directory");
        let dir = root.path().join("made/here");
        let names = Names::new("a", 1);
        fs::create_dir_all(&dir).expect("a directory");
        for other in ["notes.txt", &Names::new("a", 2).name(5), &Names::new("b", 1).name(5)] {
            fs::write(dir.join(other), "kept").expect("writes");
        }
        assert_eq!(names.latest(&dir).expect("a directory"), None);
        // The backup at time 90 stands for a clock that was temporarily ahead.
        let expected = [(10, vec![10]), (90, vec![10, 90]), (20, vec![10, 20]), (30, vec![20, 30])];
        for (unix_s, kept) in expected {
            let file = Writing::begin(&dir, &names, unix_s, root.path()).expect("begins");
            let file = file.write(&whole()).expect("room");
            let written = file.finish(&names, 2).expect("a sound file");
            assert_eq!(written.bytes, whole().len() as u64);
            let left = names.list(&dir).expect("a directory");
            assert_eq!(left.iter().map(|(unix_s, _)| *unix_s).collect::<Vec<_>>(), kept);
        }
        assert_eq!(names_in(&dir).len(), 5);
        let latest = names.latest(&dir).expect("a directory").expect("a backup");
        assert_eq!(latest, Latest { unix_s: 30, bytes: whole().len() as u64 });
    }

    #[test]
    fn backup_succeeds_even_if_an_old_backup_cannot_be_removed() {
        let root = tempfile::tempdir().expect("a directory");
        let names = Names::new("a", 1);
        // A directory with a backup's name makes the removal fail.
        fs::create_dir(root.path().join(names.name(5))).expect("a directory");
        fs::write(root.path().join(names.name(6)), "old").expect("writes");
        let file = Writing::begin(root.path(), &names, 10, root.path()).expect("begins");
        let written = file.write(&whole()).expect("room").finish(&names, 1).expect("a sound file");
        assert!(matches!(written.cleanup, Err(Error::Io { .. })), "{:?}", written.cleanup);
        let left = names.list(root.path()).expect("a directory");
        assert_eq!(left.iter().map(|(unix_s, _)| *unix_s).collect::<Vec<_>>(), [5, 10]);
    }

    fn write(dir: &Path, names: &Names, unix_s: i64, revision: u64) -> PathBuf {
        let file = Writing::begin(dir, names, unix_s, dir).expect("begins");
        let written = file.write(&at_revision(revision)).expect("room").finish(names, 2);
        let Written { path, cleanup, .. } = written.expect("a sound file");
        cleanup.expect("a sound directory");
        path
    }

    fn revisions(dir: &Path, names: &Names) -> Vec<i64> {
        let found = names.list(dir).expect("a directory");
        found.iter().map(|(_, path)| revision_of(path).expect("a backup")).collect()
    }

    #[test]
    fn backup_is_never_deleted_after_a_later_backup_has_a_lower_revision() {
        let (root, names) = (tempfile::tempdir().expect("a directory"), Names::new("a", 1));
        for (unix_s, revision) in (1..).zip([7, 8, 9, 1, 2, 10, 11, 12]) {
            write(root.path(), &names, unix_s, revision);
        }
        assert_eq!(revisions(root.path(), &names), [8, 9, 11, 12]);
    }

    #[test]
    fn backup_is_never_deleted_after_the_member_starts_at_a_lower_revision() {
        let (root, names) = (tempfile::tempdir().expect("a directory"), Names::new("a", 1));
        let dir = root.path();
        assert_eq!(names.keep_ahead(&dir.join("missing"), 1).expect("no error"), None);
        write(dir, &names, 1, 3);
        let path = write(dir, &names, 2, 4);
        assert_eq!(names.keep_ahead(dir, 4).expect("readable"), None);
        let highest = Some(Ahead { revision: 4, path });
        assert_eq!(names.keep_ahead(dir, 1).expect("readable"), highest);
        assert_eq!(Names::new("a", 2).ahead_in_any_cluster(dir, 1), highest);
        assert_eq!(Names::new("b", 1).ahead_in_any_cluster(dir, 1), None);
        // The first of these backups has the same time as a protected backup, and must not replace
        // it.
        for (unix_s, revision) in [(2, 20), (5, 21), (6, 22)] {
            write(dir, &names, unix_s, revision);
        }
        assert_eq!(revisions(dir, &names), [3, 4, 21, 22]);
    }

    #[test]
    fn truncated_or_abandoned_backup_leaves_no_file() {
        let root = tempfile::tempdir().expect("a directory");
        let names = Names::new("a", 1);
        let begin = || Writing::begin(root.path(), &names, 10, root.path()).expect("begins");
        let file = whole();
        for missing_bytes in [32, 4096] {
            let cut = begin().write(&file[..file.len() - missing_bytes]).expect("room");
            let error = cut.finish(&names, 2).expect_err("the file is truncated");
            assert!(matches!(error, Error::Damaged { .. }), "{error}");
        }
        drop(begin().write(&file).expect("room"));
        assert_eq!(names_in(root.path()), [""; 0]);
    }
}
