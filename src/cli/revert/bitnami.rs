//! Updates the files in which Bitnami's etcd image records a member's state. Bitnami's chart uses
//! them up to version 10.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

use crate::os::durable::sync_directory;
use crate::start::pod::BITNAMI_RECORD;

/// The file with the member's id, in etcd's data directory. Bitnami's image exits at startup if the
/// cluster lacks that member.
const MEMBER_ID: &str = "member_id";
/// The name of a log file next to etcd's data directory. If it records a member removal, Bitnami's
/// image deletes the data.
const REMOVAL_LOG: &str = "member_removal.log";

/// Updates Bitnami's state files for the reverted member. Does nothing unless the directory is on a
/// Bitnami volume.
pub(super) fn update_files(directory: &Path, member_id: u64) -> io::Result<()> {
    let (id_file, volume) = (directory.join(MEMBER_ID), directory.join(".."));
    // Also recognise a Bitnami volume by its record file. A volume initialised by raft-node's chart
    // has no id file, but older Bitnami images need that file.
    if !id_file.exists() && !volume.join(BITNAMI_RECORD).exists() {
        return Ok(());
    }
    // Replace the file instead of overwriting it, so that root does not follow a symlink planted by
    // the directory's owner.
    remove(&id_file)?;
    let mut file = File::create_new(id_file)?;
    writeln!(file, "{member_id:x}")?;
    if rustix::process::geteuid().is_root() {
        let owner = directory.metadata()?;
        fchown(&file, Some(owner.uid()), Some(owner.gid()))?;
    }
    file.sync_all()?;
    sync_directory(directory)?;
    remove(&volume.join(REMOVAL_LOG))
}

fn remove(path: &Path) -> io::Result<()> {
    if path.exists() {
        fs::remove_file(path)?;
        path.parent().map_or(Ok(()), sync_directory)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_id_file_is_updated_only_on_a_bitnami_volume() {
        for (present, expected_id) in
            [("data/member_id", Some("ab\n")), (BITNAMI_RECORD, Some("ab\n")), ("data/other", None)]
        {
            let volume = tempfile::tempdir().unwrap();
            let [directory, log] = ["data", REMOVAL_LOG].map(|name| volume.path().join(name));
            fs::create_dir(&directory).unwrap();
            fs::write(volume.path().join(present), "8e9e05c52164694d\n").unwrap();
            fs::write(&log, "Member 1 removed from cluster 2").unwrap();
            update_files(&directory, 0xab).unwrap();
            assert_eq!(fs::read_to_string(directory.join(MEMBER_ID)).ok().as_deref(), expected_id);
            assert_eq!(log.exists(), expected_id.is_none(), "{present}");
        }
    }
}
