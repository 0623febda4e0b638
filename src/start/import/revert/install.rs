//! Puts etcd's new files in place, and the member's own directory aside. Deletes no data.
//!
//! After an interruption, neither program serves old data or none. etcd cannot start until its
//! database arrives, which is the last of its files. From then on, a start of the member finds
//! etcd's files replaced, and its refusal names the step that is left.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, lchown};
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};

use crate::backup::Footprint;
use crate::backup::data_dir::{DataDir, Paths};
use crate::config::Config;
use crate::start::capacity::Capacity;

use super::super::record::marker_path;
use super::super::stale::{EtcdFiles, MEMBER, NOTE, segments_in, unused_name};
use super::source::Source;
use super::{Error, KEPT};

/// Holds the new files until they are verified, in etcd's `--data-dir` and in its `--wal-dir`.
const STAGING: &str = "reverting.tmp";

pub(super) fn was_done(directory: &Path) -> bool {
    directory.join(KEPT).is_dir()
}

/// Refuses what would fail halfway.
pub(super) fn check(config: &Config, directory: &Path) -> Result<(), Error> {
    for folder in [Some(directory), config.etcd_wal_dir.as_deref()].into_iter().flatten() {
        if folder.exists() && access(folder, Access::WRITE_OK).is_err() {
            let why = "may not be written by this user. Run as its owner, or use `chown -R`";
            return Err(Error::refused(format!("{} {why}", folder.display())));
        }
    }
    let device = |path: &Path| path.symlink_metadata().ok().map(|found| found.dev());
    if device(&config.data_dir).is_some_and(|own| Some(own) != device(&directory.join("."))) {
        let why = "is a mount point, and cannot be renamed. Unmount it, and use --revert=BACKUP";
        return Err(Error::refused(format!("{} {why}", config.data_dir.display())));
    }
    Ok(())
}

/// Returns the footprint of the new database, and the new place of the member's own directory.
pub(super) fn install(
    config: &Config,
    directory: &Path,
    source: &mut Source,
) -> Result<(Footprint, Option<PathBuf>), Error> {
    let failed = |step| move |source| Error::Failed { step, source };
    let wal_dir = config.etcd_wal_dir.clone().unwrap_or_else(|| directory.join(MEMBER).join("wal"));
    // A log that is part of `member` moves away with it.
    let resolved = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let member = directory.join(MEMBER);
    let is_apart =
        !wal_dir.starts_with(&member) && !resolved(&wal_dir).starts_with(resolved(&member));
    let staging = directory.join(STAGING);
    let staged_log = if is_apart { wal_dir.join(STAGING) } else { staging.join("wal") };
    let clean = || [&staged_log, &staging].into_iter().try_for_each(|path| remove_staging(path));

    let staged = clean().and_then(|()| stage(config, source, &staging, &staged_log));
    let footprint = staged.inspect_err(|_| drop(clean()));
    let footprint = footprint.map_err(failed("etcd's files cannot be written"))?;
    let retired = EtcdFiles::of(config, directory).replace_by_note();
    retired.map_err(failed("etcd's old files cannot be moved away"))?;
    let placed = place(directory, &staging, &staged_log, &wal_dir).and_then(|()| clean());
    placed.map_err(failed("etcd's new files cannot be moved into place"))?;
    let kept = set_aside(config, directory).map_err(failed("raft-node's data cannot be moved"))?;
    Ok((footprint, kept))
}

fn remove_staging(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Writes the files, and reads them as an import would.
fn stage(
    config: &Config,
    source: &mut Source,
    staging: &Path,
    staged_log: &Path,
) -> io::Result<Footprint> {
    let (paths, new) = (Paths::new(staging, Some(staged_log)), &mut source.directory);
    new.write(source.machine.store(), &paths)?;
    let unreadable = |error: crate::backup::data_dir::Error| io::Error::other(error.cause());
    let read = DataDir::open(&paths).map_err(unreadable)?;
    let footprint = paths.footprint(Capacity::of(config).keys_max()).map_err(unreadable)?;
    let is_whole = (footprint.revision, footprint.keys) == source.expected
        && (read.committed(), read.unapplied()) == (new.committed, new.tail.len());
    if is_whole { Ok(footprint) } else { Err(io::Error::other("they differ when read back")) }
}

fn place(directory: &Path, staging: &Path, staged_log: &Path, wal_dir: &Path) -> io::Result<()> {
    let (member, snap) = (directory.join(MEMBER), staging.join(MEMBER).join(NOTE));
    DirBuilder::new().recursive(true).mode(0o700).create(wal_dir)?;
    fs::set_permissions(&member, Permissions::from_mode(0o700))?;
    let mut created = vec![member.clone(), wal_dir.to_owned(), snap.clone()];
    for file in fs::read_dir(&snap)? {
        created.push(file?.path());
    }
    let segments = segments_in(staged_log)?;
    created.extend(segments.iter().map(|name| staged_log.join(name)));
    // If root runs this for etcd's user, that user must own the files.
    let owner = directory.metadata()?;
    if rustix::process::geteuid().is_root() && owner.uid() != 0 {
        for path in created {
            lchown(path, Some(owner.uid()), Some(owner.gid()))?;
        }
    }
    for name in segments {
        fs::rename(staged_log.join(&name), wal_dir.join(&name))?;
    }
    sync(wal_dir)?;
    sync(&wal_dir.join(".."))?;
    // With this log, and without its snapshot, etcd does not start.
    fs::remove_file(member.join(NOTE))?;
    fs::rename(snap, member.join(NOTE))?;
    sync(&member)
}

/// Afterwards, a second swap imports etcd's files like the first.
fn set_aside(config: &Config, directory: &Path) -> io::Result<Option<PathBuf>> {
    let (kept, marker) = (unused_name(directory, KEPT), marker_path(directory));
    let has_own = config.data_dir.exists();
    if has_own {
        fs::rename(&config.data_dir, &kept)?;
    } else {
        fs::create_dir(&kept)?;
    }
    if let Some(name) = marker.file_name().filter(|_| marker.exists()) {
        fs::rename(&marker, kept.join(name))?;
    }
    sync(&kept)?;
    sync(directory)?;
    Ok(has_own.then_some(kept))
}

fn sync(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}
