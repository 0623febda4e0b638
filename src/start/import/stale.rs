//! *Retires* etcd's files once they are stale: moves them away, and leaves a *note* file in their
//! place (ADR 40). Otherwise a job that copies `member/snap/db` would keep succeeding, and a
//! restarted etcd would serve the old data.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use tracing::{info, warn};

use crate::config::Config;
use crate::etcd::data_dir::Outcome;
use crate::kv::Store;
use crate::raft::Configuration;
use crate::start::file_system::{FileSystem, Metadata};
use crate::start::identity::{Bootstrap, Identity};
use crate::testpoints::mutate;

use super::record::{ImportRecord, marker_path, own_path};

pub(crate) const MEMBER: &str = "member";
pub(crate) const RETIRED: &str = "member.imported";
/// The subdirectory of `--wal-dir` to which etcd's log is moved. `--wal-dir` itself is often a
/// mount point, which cannot be renamed.
const RETIRED_LOG: &str = "imported";
/// The name of the explanatory text file that raft-node leaves in etcd's `member/`. etcd needs a
/// directory of this name for its database, so the file keeps etcd from starting.
pub(crate) const NOTE: &str = "snap";
/// The name of an empty file in etcd's `member/` that marks a cluster that began without data. See
/// [`began_empty`].
const BEGAN_EMPTY: &str = "began-empty";
const NOTE_TEXT: &str = "\
raft-node has served this directory, and the cluster has changed. This file is here so that etcd,
and jobs that copy its database, fail instead of using old data or none. If etcd had files here,
they are in ../member.imported; those of later imports have a number.

The present data are in ../raft-node. For a backup, use `etcdctl snapshot save`. To go back to
etcd, use `raft-node etcd --revert`. See docs/from-etcd.md.
";

/// A checksum of the store's revisions, its lease count, and whether authentication is on. A change
/// since the import shows that clients have made writes that etcd's files lack.
pub(crate) fn store_checksum(store: &Store) -> u32 {
    let auth = store.auth();
    let numbers = [
        store.revision().cast_unsigned(),
        auth.revision(),
        u64::from(auth.is_enabled()),
        store.lease_count() as u64,
    ];
    crc32c::crc32c(numbers.map(u64::to_le_bytes).as_flattened())
}

fn has_other_members(imported: &Outcome, now: &Configuration) -> bool {
    let first = Bootstrap::imported(imported).first;
    let has_moved = |(id, address)| now.addresses.get(id).is_some_and(|now| now != address);
    (&first.voters, &first.learners) != (&now.voters, &now.learners)
        || first.addresses.iter().any(has_moved)
}

/// The path of the note file that replaced etcd's files in `directory`, if there is one.
pub(crate) fn note_in(fs: &impl FileSystem, directory: &Path) -> Option<PathBuf> {
    Some(directory.join(MEMBER).join(NOTE)).filter(|note| fs.is_file(note))
}

/// Whether the note file in `directory` was written by a cluster that began without data.
pub(crate) fn began_empty(fs: &impl FileSystem, directory: &Path) -> bool {
    fs.exists(&directory.join(MEMBER).join(BEGAN_EMPTY))
}

/// Writes the note file, so that etcd cannot form an empty cluster in this directory. Called when
/// an empty member learns that other members have data.
pub(crate) fn keep_etcd_out(fs: &impl FileSystem, config: &Config, is_launched: bool) {
    if let Some(files) =
        EtcdFiles::find(fs, config, is_launched).filter(|files| files.records.is_empty())
    {
        EtcdFiles { began_empty: true, ..files }.retire();
    }
}

/// etcd's files, which have to be moved away once they are stale.
#[derive(Debug)]
pub struct EtcdFiles<F> {
    fs: F,
    directory: PathBuf,
    wal_dir: Option<PathBuf>,
    records: Vec<(PathBuf, ImportRecord)>,
    /// The file metadata of etcd's database at startup. A later difference shows that the database
    /// was replaced.
    database: Option<Metadata>,
    /// See [`began_empty`].
    began_empty: bool,
    imported: Option<Outcome>,
}

impl<F: FileSystem> EtcdFiles<F> {
    /// Finds the etcd files to move away. Returns `None` if nothing is left to do. Under `raft-node
    /// etcd`, the result can be `Some` even without an import, because a file must still be written
    /// that keeps etcd from starting here.
    fn find(fs: &F, config: &Config, is_launched: bool) -> Option<Self> {
        let directory = config.etcd_data_dir.as_deref().filter(|directory| fs.is_dir(directory))?;
        let files = Self::of(fs, config, directory);
        let is_done = match files.records.first() {
            Some((_, record)) => {
                let has_log = !files.segments().is_ok_and(|segments| segments.is_empty());
                record.is_retired && note_in(fs, directory).is_some() && !has_log
            }
            None => !is_launched || fs.exists(&directory.join(MEMBER)),
        };
        (!is_done).then_some(files)
    }

    pub(crate) fn of(fs: &F, config: &Config, directory: &Path) -> Self {
        let read = |path: PathBuf| ImportRecord::read(fs, &path).ok()?.map(|record| (path, record));
        let records = [own_path(config), marker_path(directory)].into_iter().filter_map(read);
        Self {
            fs: fs.clone(),
            imported: None,
            directory: directory.to_owned(),
            wal_dir: config.etcd_wal_dir.clone(),
            records: records.collect(),
            database: database_in(fs, directory),
            began_empty: false,
        }
    }

    /// The etcd files that a member of cluster `cluster_id` must move away once they are stale.
    pub fn to_retire(
        fs: &F,
        config: &Config,
        identity: &Identity,
        cluster_id: u64,
    ) -> Option<Self> {
        let files = Self::find(fs, config, identity.is_launched)?;
        let began_empty = identity.imported.is_none() && cluster_id == identity.plain_cluster_id;
        // A note file in place of etcd's database shows that an earlier run found the files stale.
        // There is then no need to compare the store with the imported state.
        let imported =
            identity.imported.clone().filter(|_| note_in(fs, &files.directory).is_none());
        Some(Self { began_empty, imported, ..files })
    }

    /// Whether etcd's files no longer match `store` and `members`. They always count as stale if
    /// the import recorded no checksum. If the cluster began empty, etcd's directory becomes stale
    /// at the first write. Before that write, starting etcd would lose nothing.
    pub fn are_stale(&self, store: &Store, members: &Configuration) -> bool {
        mutate!(EmptyEtcdAllowed if self.imported.is_none() => return false);
        match &self.imported {
            Some(outcome) => {
                outcome.store_checksum != Some(store_checksum(store))
                    || has_other_members(outcome, members)
            }
            None => !(self.began_empty && store.is_unused()),
        }
    }

    /// Moves etcd's stale files away. A failure is logged, and the next start tries again.
    pub fn retire(self) {
        let member = self.directory.join(MEMBER);
        let has_files = self.database.is_some();
        match self.replace_by_note() {
            Ok(()) if !has_files => {
                info!(note = %member.display(), "wrote a note file in place of etcd's database \
                    directory, so etcd can no longer start here");
            }
            Ok(()) => info!(directory = %member.display(), "etcd's files are stale, and retired: \
                they were moved aside"),
            Err(error) => warn!(
                directory = %member.display(),
                %error,
                "etcd's files are stale, and cannot be renamed. Do not start etcd on them, and do \
                 not copy them as a backup"
            ),
        }
    }

    pub(crate) fn replace_by_note(self) -> io::Result<()> {
        let (fs, directory, member) = (&self.fs, &self.directory, self.directory.join(MEMBER));
        if database_in(fs, directory).is_some_and(|found| Some(found) != self.database) {
            return Err(io::Error::other("etcd's files have changed since this member started"));
        }
        if note_in(fs, directory).is_none() {
            // Build the new `member/` directory under a temporary name first. This shortens the
            // time without a `member/`, in which etcd would start empty.
            let prepared = directory.join("member.tmp");
            fs.create_dir_all(&prepared)?;
            fs.replace(&prepared.join(NOTE), 0o666, NOTE_TEXT.as_bytes())?;
            if self.began_empty {
                fs.replace(&prepared.join(BEGAN_EMPTY), 0o666, &[])?;
            }
            if fs.exists(&member) {
                fs.rename(&member, &unused_name(fs, directory, RETIRED))?;
            }
            fs.rename(&prepared, &member)?;
            fs.sync_dir(directory)?;
        }
        self.retire_log()?;
        for (path, record) in self.records {
            record.retired().write(fs, &path)?;
        }
        Ok(())
    }

    /// Moves the log in a separate `--wal-dir` away. Otherwise etcd would replay it over any
    /// database that is put here later.
    fn retire_log(&self) -> io::Result<()> {
        let (fs, segments) = (&self.fs, self.segments()?);
        let Some(wal_dir) = self.wal_dir.as_deref().filter(|_| !segments.is_empty()) else {
            return Ok(());
        };
        let retired = unused_name(fs, wal_dir, RETIRED_LOG);
        fs.create_dir_all(&retired)?;
        // Move the oldest WAL segment first. After a crash, the last entry of the remaining log
        // then still matches the import record.
        for name in segments {
            fs.rename(&wal_dir.join(&name), &retired.join(&name))?;
        }
        fs.sync_dir(&retired)?;
        fs.sync_dir(wal_dir)
    }

    fn segments(&self) -> io::Result<Vec<OsString>> {
        self.wal_dir.as_deref().map_or(Ok(Vec::new()), |path| segments_in(&self.fs, path))
    }
}

/// The names of the segments of etcd's log, oldest first.
pub(crate) fn segments_in(fs: &impl FileSystem, directory: &Path) -> io::Result<Vec<OsString>> {
    if !fs.is_dir(directory) {
        return Ok(Vec::new());
    }
    let names =
        fs.read_dir(directory)?.into_iter().filter_map(|path| Some(path.file_name()?.into()));
    let mut names: Vec<OsString> = names.collect();
    names.retain(|name| Path::new(name).extension().is_some_and(|ending| ending == "wal"));
    names.sort();
    Ok(names)
}

fn database_in(fs: &impl FileSystem, directory: &Path) -> Option<Metadata> {
    fs.metadata(&directory.join("member/snap/db")).ok()
}

/// The first unused path among `name`, `name.2`, `name.3` and so on, so that no files of an earlier
/// import are overwritten.
pub(crate) fn unused_name(fs: &impl FileSystem, directory: &Path, name: &str) -> PathBuf {
    let (mut path, mut number) = (directory.join(name), 1);
    while fs.exists(&path) {
        number += 1;
        path = directory.join(format!("{name}.{number}"));
    }
    path
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::etcd::data_dir::Successor;
    use crate::raft::NodeId;
    use crate::start::file_system::RealFileSystem;

    fn put_database(directory: &Path, content: &str) {
        fs::create_dir_all(directory.join("new/snap")).unwrap();
        fs::write(directory.join("new/snap/db"), content).unwrap();
        drop(fs::remove_dir_all(directory.join(MEMBER)));
        fs::rename(directory.join("new"), directory.join(MEMBER)).unwrap();
    }

    fn files(directory: &Path) -> EtcdFiles<RealFileSystem> {
        let (wal_dir, database) =
            (Some(directory.join("wal")), database_in(&RealFileSystem, directory));
        EtcdFiles {
            fs: RealFileSystem,
            imported: None,
            directory: directory.into(),
            wal_dir,
            records: vec![],
            database,
            began_empty: false,
        }
    }

    #[test]
    fn stale_etcd_wal_is_moved_aside_even_when_the_database_was_already_moved() {
        let root = tempfile::tempdir().unwrap();
        let wal = root.path().join("wal");
        put_database(root.path(), "imported");
        fs::create_dir_all(wal.join("lost+found")).unwrap();
        for retired in ["imported", "imported.2"] {
            fs::write(wal.join("0-0.wal"), retired).unwrap();
            files(root.path()).replace_by_note().unwrap();
            assert!(segments_in(&RealFileSystem, &wal).unwrap().is_empty());
            assert_eq!(fs::read_to_string(wal.join(retired).join("0-0.wal")).unwrap(), retired);
        }
        assert!(wal.join("lost+found").is_dir());
    }

    #[test]
    fn imported_membership_counts_as_changed_when_a_role_or_address_differs() {
        let member = |id: u64, is_learner| Successor {
            etcd_id: id,
            id: id.try_into().unwrap(),
            address: format!("m{id}:1"),
            is_learner,
        };
        let members = vec![member(1, false), member(2, true)];
        let imported =
            Outcome { cluster_id: 7, last: <_>::default(), members, store_checksum: None };
        let second = NodeId::from(imported.members[1].id);
        let differs = |change: &dyn Fn(&mut Configuration)| {
            let mut now = Bootstrap::imported(&imported).first;
            change(&mut now);
            has_other_members(&imported, &now)
        };
        assert!(!differs(&|now| _ = now.attributes.insert(second, <_>::default())));
        assert!(differs(&|now| now.learners.clear()));
        assert!(differs(&|now| now.voters.append(&mut now.learners)));
        assert!(differs(&|now| _ = now.addresses.insert(second, "moved:1".to_owned())));
    }

    #[test]
    fn moving_etcd_files_aside_does_not_overwrite_those_of_an_earlier_import() {
        let root = tempfile::tempdir().unwrap();
        for name in [RETIRED, "member.imported.2"] {
            put_database(root.path(), name);
            files(root.path()).replace_by_note().unwrap();
            files(root.path()).replace_by_note().unwrap();
            assert_eq!(fs::read_to_string(root.path().join(name).join("snap/db")).unwrap(), name);
            assert!(note_in(&RealFileSystem, root.path()).is_some());
        }
        assert_eq!(root.path().read_dir().unwrap().count(), 3);
    }

    #[test]
    fn etcd_database_is_not_moved_aside_if_it_was_replaced_after_the_member_started() {
        let root = tempfile::tempdir().unwrap();
        put_database(root.path(), "imported");
        let imported = files(root.path());
        put_database(root.path(), "restored");
        imported.replace_by_note().unwrap_err();
        assert!(database_in(&RealFileSystem, root.path()).is_some());
    }
}
