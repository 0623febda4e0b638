//! The record of an import: a small JSON file, in two places.
//!
//! The copy in the member's own directory names the cluster of the data there. The *marker* beside
//! etcd's files survives the loss of that directory, and marks those files as stale.

use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::config::Config;
use crate::etcd::data_dir::{Outcome, Position, Successor};
use crate::start::file_system::FileSystem;
use crate::start::json_file;

/// The format version of the record. Version 1 lacks the checksums and `is_retired`.
const VERSION: u32 = 2;

pub(super) fn own_path(config: &Config) -> PathBuf {
    config.data_dir.join("imported")
}

pub(crate) fn marker_path(etcd_data_dir: &Path) -> PathBuf {
    etcd_data_dir.join("raft-node.imported")
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportRecord {
    pub(super) version: u32,
    /// This member.
    pub own: Successor,
    /// The last entry of etcd's log on this member, at the time of the import.
    pub last_entry: Position,
    /// The checksum of this member's etcd database at the import. Earlier releases omit it.
    pub(super) database_checksum: Option<u32>,
    /// Whether etcd's files were moved away. If so, any files found there later are new.
    #[serde(default)]
    pub(crate) is_retired: bool,
    pub outcome: Outcome,
}

impl ImportRecord {
    /// The record for etcd's member `etcd_id`. Returns `None` if `outcome` does not list it.
    pub(super) fn new(etcd_id: u64, outcome: Outcome) -> Option<Self> {
        let own = outcome.members.iter().find(|member| member.etcd_id == etcd_id)?.clone();
        Some(Self {
            version: VERSION,
            own,
            last_entry: Position::default(),
            database_checksum: None,
            is_retired: false,
            outcome,
        })
    }

    pub(super) fn retired(self) -> Self {
        Self { version: VERSION, is_retired: true, ..self }
    }

    pub(super) fn read(fs: &impl FileSystem, path: &Path) -> io::Result<Option<Self>> {
        let record: Option<Self> = json_file::read(fs, path)?;
        if record.as_ref().is_some_and(|record| !(1..=VERSION).contains(&record.version)) {
            return Err(io::Error::other(
                "this import record has an unknown format: a later release wrote it",
            ));
        }
        Ok(record)
    }

    /// Writes the record to `path`, atomically and durably.
    pub(super) fn write(&self, fs: &impl FileSystem, path: &Path) -> io::Result<()> {
        json_file::write(fs, path, self)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::start::file_system::RealFileSystem;

    #[test]
    fn import_record_parser_accepts_version_1_and_rejects_an_unknown_version() {
        let member = r#"{"etcd_id": 9, "id": 4, "address": "a:2380", "is_learner": false}"#;
        let last = r#"{"term": 2, "index": 30}"#;
        let text = format!(
            r#"{{"version": 1, "own": {member}, "last_entry": {last},
                 "outcome": {{"cluster_id": 7, "last": {last}, "members": [{member}]}}}}"#
        );
        let directory = tempfile::tempdir().expect("a directory");
        let (path, copy) = (directory.path().join("first"), marker_path(directory.path()));
        fs::write(&path, &text).expect("writes");
        let record = ImportRecord::read(&RealFileSystem, &path).expect("reads").expect("exists");
        assert_eq!((record.own.id.get(), record.outcome.cluster_id), (4, 7));
        record.write(&RealFileSystem, &copy).expect("writes");
        assert_eq!(ImportRecord::read(&RealFileSystem, &copy).expect("reads"), Some(record));
        fs::write(&path, text.replace(r#""version": 1"#, r#""version": 3"#)).expect("writes");
        ImportRecord::read(&RealFileSystem, &path).expect_err("that format is unknown");
    }

    #[test]
    fn import_record_of_version_2_is_read_with_its_checksums() {
        let member = r#"{"etcd_id": 9, "id": 4, "address": "a:2380", "is_learner": false}"#;
        let last = r#"{"term": 2, "index": 30}"#;
        let text = format!(
            r#"{{"version": 2, "own": {member}, "last_entry": {last}, "database_checksum": 5,
                 "is_retired": true, "outcome": {{"cluster_id": 7, "last": {last},
                 "members": [{member}], "store_checksum": 6}}}}"#
        );
        let file = tempfile::NamedTempFile::new().expect("a file");
        fs::write(&file, text).expect("writes");
        let record =
            ImportRecord::read(&RealFileSystem, file.path()).expect("reads").expect("exists");
        assert_eq!((record.database_checksum, record.outcome.store_checksum), (Some(5), Some(6)));
        assert!(record.is_retired);
    }
}
