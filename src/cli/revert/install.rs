//! Moves etcd's new files into place, and raft-node's data directory aside. Deletes no data.
//!
//! After an interruption, neither etcd nor raft-node serves stale or empty data. etcd cannot start
//! until its database is in place, which is moved last. From then on, raft-node detects the
//! replaced files, refuses to start, and names the remaining step.

use std::fs::{self, DirBuilder, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, lchown};
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};

use crate::backup::Footprint;
use crate::config::Config;
use crate::etcd::data_dir::{DataDir, Paths};
use crate::os::durable::sync_directory;
use crate::start::capacity::Capacity;
use crate::start::file_system::RealFileSystem;
use crate::start::import::marker_path;
use crate::start::import::revert::{Record, WAL_FLAG};
use crate::start::import::stale::{
    EtcdFiles, MEMBER, NOTE, RETIRED, note_in, segments_in, unused_name,
};
use crate::start::json_file;

use super::settings::{OF_REVERT, default_wal_dir, resolved, wal_dir_needed};
use super::source::{SourceDirectory, is_of_member, lock};
use super::{DISCARDED, Error, KEPT, bitnami};

/// The subdirectory of etcd's `--data-dir` and `--wal-dir` that holds the new files until they are
/// verified.
const STAGING: &str = "reverting.tmp";

/// The paths of an earlier revert whose files this run replaces.
#[derive(Clone, Copy)]
pub(super) struct Earlier<'a> {
    /// Where the earlier revert moved raft-node's data directory.
    pub(super) kept: &'a Path,
    /// The folder with etcd's log.
    pub(super) log: &'a Path,
}

/// The last existing path in the series `name`, `name.2`, … that [`unused_name`] generates.
pub(super) fn last_named(directory: &Path, name: &str) -> Option<PathBuf> {
    let names = [name.to_owned()].into_iter().chain((2..u32::MAX).map(|n| format!("{name}.{n}")));
    names.map(|name| directory.join(name)).take_while(|path| path.exists()).last()
}

/// The folder in which etcd looks for its log, with these flags.
pub(super) fn wal_dir(config: &Config, directory: &Path) -> PathBuf {
    config.etcd_wal_dir.clone().unwrap_or_else(|| default_wal_dir(directory))
}

pub(super) fn has_log(folder: &Path) -> Result<bool, Error> {
    let unreadable =
        |why| Error::refused(format!("cannot read {}: {why}. Run as its owner", folder.display()));
    Ok(!segments_in(&RealFileSystem, folder).map_err(unreadable)?.is_empty())
}

/// Refuses if an earlier revert used another `--wal-dir`. If etcd does not find its log, it forms
/// a new cluster from the database, and loses the writes that are only in the log.
pub(super) fn check_done(config: &Config, directory: &Path) -> Result<(), Error> {
    let (wal_dir, default) = (wal_dir(config, directory), default_wal_dir(directory));
    let why = if resolved(&wal_dir) != resolved(&default) && has_log(&default)? {
        format!(
            "an earlier run had no --wal-dir, so etcd's log is in {}. Move any *.wal files out of \
             {}, and then move that log there",
            default.display(),
            wal_dir.display()
        )
    } else if has_log(&wal_dir)? {
        return Ok(());
    } else {
        format!(
            "this member is reverted, but etcd's log is not in {}. Give etcd and this command the \
             --wal-dir of the earlier run, and mount that volume",
            wal_dir.display()
        )
    };
    Err(Error::refused(format!("{why}. Do not start etcd until this is fixed")))
}

/// Refuses if `--wal-dir` is missing, unless the files show that etcd runs without it. Used if the
/// member has recorded no settings.
pub(super) fn check_wal_flag(
    config: &Config,
    directory: &Path,
    is_from_backup: bool,
) -> Result<(), Error> {
    if config.etcd_wal_dir.is_some() {
        return Ok(());
    }
    let retired = note_in(&RealFileSystem, directory).and(last_named(directory, RETIRED));
    let of_etcd = retired.unwrap_or_else(|| directory.join(MEMBER));
    let evidence = if config.data_dir.join(WAL_FLAG).exists() {
        "this member ran with --wal-dir".to_owned()
    } else if has_log(&of_etcd.join("wal"))? {
        return Ok(());
    } else if of_etcd.join("snap/db").exists() && !of_etcd.ends_with(MEMBER) {
        format!("{} has no log, so etcd ran with --wal-dir", of_etcd.display())
    } else if is_from_backup || config.data_dir == directory {
        // A backup leaves no write in etcd's log, and a member with its files directly in
        // `directory` has never had etcd's flags.
        return Ok(());
    } else {
        "nothing records whether etcd runs with --wal-dir".to_owned()
    };
    Err(wal_dir_needed(&evidence, directory))
}

/// Refuses an unwritable directory, or a mount point that must be renamed. Either would make the
/// revert fail halfway.
pub(super) fn check(config: &Config, directory: &Path) -> Result<(), Error> {
    for folder in [Some(directory), config.etcd_wal_dir.as_deref()].into_iter().flatten() {
        if folder.exists() && access(folder, Access::WRITE_OK).is_err() {
            let why = "is not writable by this user. Run as its owner, or use `chown -R`";
            return Err(Error::refused(format!("{} {why}", folder.display())));
        }
    }
    let device = |path: &Path| path.symlink_metadata().ok().map(|found| found.dev());
    if device(&config.data_dir)
        .filter(|_| config.data_dir != directory)
        .is_some_and(|data_device| Some(data_device) != device(&directory.join(".")))
    {
        let why = "is a mount point, and cannot be renamed. Unmount it, and use --revert=BACKUP";
        return Err(Error::refused(format!("{} {why}", config.data_dir.display())));
    }
    Ok(())
}

/// Stages, verifies and installs etcd's files. Returns the footprint of the new database, and where
/// raft-node's data directory was moved.
pub(super) fn install(
    config: &Config,
    directory: &Path,
    source: &mut SourceDirectory,
    earlier: Option<Earlier<'_>>,
) -> Result<(Footprint, Option<PathBuf>), Error> {
    let failed = |step| move |source| Error::Failed { step, source };
    let wal_dir = wal_dir(config, directory);
    // Stage the new log inside `wal_dir` only if `wal_dir` is outside etcd's `member` directory,
    // which is moved away below.
    let member = directory.join(MEMBER);
    let is_wal_separate =
        !wal_dir.starts_with(&member) && !resolved(&wal_dir).starts_with(resolved(&member));
    let staging = directory.join(STAGING);
    let staged_log = if is_wal_separate { wal_dir.join(STAGING) } else { staging.join("wal") };
    let clean = || [&staged_log, &staging].into_iter().try_for_each(|path| remove_staging(path));

    let staged = clean().and_then(|()| stage(config, source, &staging, &staged_log));
    let footprint = staged.inspect_err(|_| drop(clean()));
    let footprint = footprint.map_err(failed("etcd's files cannot be written"))?;
    let retired = earlier.map_or(Ok(()), |earlier| undo_earlier_run(config, directory, earlier));
    let retired =
        retired.and_then(|()| EtcdFiles::of(&RealFileSystem, config, directory).replace_by_note());
    retired.map_err(failed("etcd's old files cannot be moved away"))?;
    bitnami::update_files(directory, source.directory.member_id)
        .map_err(failed("the files of Bitnami's image cannot be updated"))?;
    let placed = place(directory, &staging, &staged_log, &wal_dir).and_then(|()| clean());
    placed.map_err(failed("etcd's new files cannot be moved into place"))?;
    let used = Record { is_https: source.directory.cluster.is_https, ..Record::of(config) };
    let kept =
        set_aside(config, directory, &used).map_err(failed("raft-node's data cannot be moved"))?;
    Ok((footprint, kept))
}

/// Discards an unused import by moving raft-node's data directory aside, and returns the new path.
/// The import marker moves first, because a marker without that directory signals lost data.
pub(super) fn discard(config: &Config, directory: &Path) -> Result<PathBuf, Error> {
    let _lock = lock(&config.data_dir)?;
    check(config, directory)?;
    let aside = unused_name(&RealFileSystem, directory, DISCARDED);
    let marker = marker_path(directory);
    let move_aside = || {
        if let Some(name) = marker.file_name().filter(|_| marker.exists()) {
            fs::rename(&marker, config.data_dir.join(name))?;
            sync_directory(directory)?;
        }
        fs::rename(&config.data_dir, &aside)?;
        sync_directory(directory)
    };
    let step = "the imported data cannot be moved aside";
    move_aside().map_err(|source| Error::Failed { step, source })?;
    Ok(aside)
}

/// Restores the state before the `earlier` revert. raft-node's directory moves back first, so
/// that an interruption leaves the same state as in a first run.
fn undo_earlier_run(config: &Config, directory: &Path, earlier: Earlier<'_>) -> io::Result<()> {
    // If raft-node was started since the revert, it left a directory without data. Move that
    // away.
    if config.data_dir.exists() {
        fs::rename(&config.data_dir, unused_name(&RealFileSystem, earlier.kept, "empty"))?;
    }
    fs::rename(earlier.kept, &config.data_dir)?;
    let marker = marker_path(directory);
    let moved = marker.file_name().map(|name| config.data_dir.join(name));
    if let Some(moved) = moved.filter(|moved| moved.exists()) {
        fs::rename(moved, marker)?;
    }
    sync_directory(directory)?;
    let config = Config { etcd_wal_dir: Some(earlier.log.to_owned()), ..config.clone() };
    EtcdFiles::of(&RealFileSystem, &config, directory).replace_by_note()
}

fn remove_staging(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Writes etcd's files to the staging directories, and verifies them by reading them as an import
/// would.
fn stage(
    config: &Config,
    source: &mut SourceDirectory,
    staging: &Path,
    staged_log: &Path,
) -> io::Result<Footprint> {
    let paths = Paths::new(staging, Some(staged_log));
    let new = &mut source.directory;
    new.write(source.machine.store(), &paths)?;
    let unreadable = |error: crate::etcd::data_dir::Error| io::Error::other(error.cause());
    let read = DataDir::open(&paths).map_err(unreadable)?;
    let footprint = paths.footprint(Capacity::of(config).keys_max()).map_err(unreadable)?;
    let is_whole = (footprint.revision, footprint.keys) == source.expected
        && (read.committed(), read.unapplied()) == (new.committed, new.tail.len());
    if is_whole {
        Ok(footprint)
    } else {
        Err(io::Error::other("verification failed: the written files differ when read back"))
    }
}

fn place(directory: &Path, staging: &Path, staged_log: &Path, wal_dir: &Path) -> io::Result<()> {
    let (member, snap) = (directory.join(MEMBER), staging.join(MEMBER).join(NOTE));
    DirBuilder::new().recursive(true).mode(0o700).create(wal_dir)?;
    fs::set_permissions(&member, Permissions::from_mode(0o700))?;
    let mut created = vec![member.clone(), wal_dir.to_owned(), snap.clone()];
    for file in fs::read_dir(&snap)? {
        created.push(file?.path());
    }
    let segments = segments_in(&RealFileSystem, staged_log)?;
    created.extend(segments.iter().map(|name| staged_log.join(name)));
    // When running as root, give the new files to the directory's owner, so that etcd can use them.
    let owner = directory.metadata()?;
    if rustix::process::geteuid().is_root() && owner.uid() != 0 {
        for path in created {
            lchown(path, Some(owner.uid()), Some(owner.gid()))?;
        }
    }
    for name in segments {
        fs::rename(staged_log.join(&name), wal_dir.join(&name))?;
    }
    sync_directory(wal_dir)?;
    sync_directory(wal_dir.join(".."))?;
    // Remove the placeholder file that keeps etcd from starting, and move the snapshot directory to
    // its path. A crash in between is safe, because etcd refuses to start if the log's snapshot is
    // missing.
    fs::remove_file(member.join(NOTE))?;
    fs::rename(snap, member.join(NOTE))?;
    sync_directory(&member)
}

/// Moves raft-node's data and the import marker aside, so that a later migration imports etcd's
/// files afresh. Returns the new path if the member had data.
fn set_aside(config: &Config, directory: &Path, used: &Record) -> io::Result<Option<PathBuf>> {
    let kept = unused_name(&RealFileSystem, directory, KEPT);
    let marker = marker_path(directory);
    let has_own = is_of_member(&config.data_dir);
    if config.data_dir.exists() && config.data_dir != directory {
        fs::rename(&config.data_dir, &kept)?;
    } else {
        fs::create_dir(&kept)?;
    }
    if config.data_dir == directory {
        // Move the files one by one, because the directory is often a mount point. Leave
        // subdirectories and backups, which are not the member's files.
        let mut files = fs::read_dir(directory)?
            .map(|entry| Ok(entry?.path()))
            .collect::<io::Result<Vec<_>>>()?;
        files.retain(|path| path.is_file() && path.extension().is_none_or(|ending| ending != "db"));
        for path in files {
            fs::rename(&path, kept.join(path.file_name().unwrap_or_default()))?;
        }
    }
    json_file::write(&RealFileSystem, &kept.join(OF_REVERT), used)?;
    if let Some(name) = marker.file_name().filter(|_| marker.exists()) {
        fs::rename(&marker, kept.join(name))?;
    }
    sync_directory(&kept)?;
    sync_directory(directory)?;
    Ok(has_own.then_some(kept))
}
