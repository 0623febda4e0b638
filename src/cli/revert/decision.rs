//! Decides whether a data directory can be reverted to etcd.

use std::path::Path;

use crate::raft::{Entry, Index, Payload};
use crate::start::import::decision::{Decision as Import, Refusal as Conflict};
use crate::start::import::{Outcome, snapshot_index};

use super::Error;

#[derive(Clone, Copy, Debug)]
#[allow(clippy::struct_excessive_bools, reason = "they are independent observations")]
pub struct RevertFacts {
    pub is_etcd_running: bool,
    /// What raft-node would do with etcd's files if it were started now.
    pub import: Import,
    /// Whether etcd's data files are in place, rather than absent or moved aside after an import.
    pub has_etcds_data: bool,
    pub has_own_data: bool,
    /// See [`is_import_unused`].
    pub is_import_unused: bool,
    /// Whether an earlier revert has completed in this directory.
    pub was_reverted: bool,
    pub names_backup: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    Revert,
    /// Nothing was imported, so etcd continues with its own files.
    NotImported,
    /// Move the unused import aside, so that etcd continues with its own files. Other members may
    /// not have imported, and would not know the new member id that a full revert writes.
    DiscardImport,
    /// An earlier run did the revert, perhaps with other flags.
    Done,
    /// etcd's files may have writes that the member lacks.
    Conflict(Conflict),
    Refuse(Refusal),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    EtcdIsRunning,
    BackupOverEtcd,
    NoData,
}

impl Refusal {
    pub(super) fn at(self, directory: &Path) -> Error {
        let why = match self {
            Self::EtcdIsRunning => {
                "etcd is running on this directory. Stop etcd, and repeat the command"
            }
            Self::BackupOverEtcd => {
                "the directory holds etcd data, which may be newer than the backup. To keep these \
                 data, start etcd, with the earlier revert's --wal-dir if it had one. To use the \
                 backup, move `member` and the logs in any --wal-dir away, and repeat the command"
            }
            Self::NoData => {
                "the directory holds no raft-node data. Run this command with the member's flags \
                 and volumes, in its working directory. A member that was added after the revert \
                 needs no revert: take this command out of its init container. If only this member \
                 has lost its data, start etcd on the others, and replace it with `etcdctl member \
                 remove` and `member add`. If all members have lost their data, use \
                 --revert=BACKUP on all members"
            }
        };
        Error::refused(format!("{}: {why}", directory.display()))
    }
}

/// Whether the import can be discarded without losing a write: the member has applied nothing
/// since, and its log holds only no-op entries.
pub fn is_import_unused(import: &Outcome, applied: Index, entries: &[Entry]) -> bool {
    // An import without a checksum must not be discarded. It was made by an older release, which
    // leaves stale etcd files in place.
    import.store_checksum.is_some()
        && applied <= snapshot_index(import)
        && entries.iter().all(|entry| matches!(entry.payload, Payload::Noop))
}

pub fn decide(facts: RevertFacts) -> Decision {
    let is_etcd_data_current =
        facts.has_etcds_data && matches!(facts.import, Import::Import | Import::Repeat);
    match facts.import {
        _ if facts.is_etcd_running => Decision::Refuse(Refusal::EtcdIsRunning),
        Import::Refuse(why) => Decision::Conflict(why),
        // Nothing is left to do if an earlier revert wrote etcd's current files.
        _ if is_etcd_data_current && facts.was_reverted => Decision::Done,
        // Never replace etcd's current data with a backup, which may be older.
        _ if is_etcd_data_current && facts.names_backup => {
            Decision::Refuse(Refusal::BackupOverEtcd)
        }
        _ if is_etcd_data_current => Decision::NotImported,
        // The import was never used, so etcd's original files are still up to date.
        Import::Resume if facts.has_etcds_data && facts.is_import_unused && !facts.names_backup => {
            Decision::DiscardImport
        }
        _ if facts.has_own_data || facts.names_backup => Decision::Revert,
        _ => Decision::Refuse(Refusal::NoData),
    }
}

#[cfg(test)]
mod tests {
    use super::Decision::{DiscardImport, Done, NotImported, Refuse, Revert};
    use super::*;
    use crate::raft::EntryId;
    use crate::start::import::Position;

    #[test]
    fn revert_runs_only_if_etcds_files_are_stale_or_missing() {
        let empty = RevertFacts {
            is_etcd_running: false,
            import: Import::Skip,
            has_etcds_data: false,
            has_own_data: false,
            is_import_unused: false,
            was_reverted: false,
            names_backup: false,
        };
        let migrated = RevertFacts { import: Import::Resume, has_own_data: true, ..empty };
        let of_etcd = RevertFacts { import: Import::Import, has_etcds_data: true, ..empty };
        let unused = RevertFacts { has_etcds_data: true, is_import_unused: true, ..migrated };
        let ran_again = Conflict::EtcdRanAgain;
        for (facts, expected) in [
            (migrated, Revert),
            (RevertFacts { has_etcds_data: true, ..migrated }, Revert),
            (RevertFacts { was_reverted: true, ..migrated }, Revert),
            (RevertFacts { import: Import::Skip, ..migrated }, Revert),
            (RevertFacts { is_etcd_running: true, ..migrated }, Refuse(Refusal::EtcdIsRunning)),
            (
                RevertFacts { import: Import::Refuse(ran_again), ..migrated },
                Decision::Conflict(ran_again),
            ),
            (empty, Refuse(Refusal::NoData)),
            (RevertFacts { was_reverted: true, ..empty }, Refuse(Refusal::NoData)),
            (RevertFacts { import: Import::ResumeEmpty, ..empty }, Refuse(Refusal::NoData)),
            (RevertFacts { names_backup: true, ..empty }, Revert),
            (of_etcd, NotImported),
            (RevertFacts { is_etcd_running: true, ..of_etcd }, Refuse(Refusal::EtcdIsRunning)),
            (unused, DiscardImport),
            (RevertFacts { has_own_data: false, ..unused }, DiscardImport),
            (RevertFacts { has_etcds_data: false, ..unused }, Revert),
            (RevertFacts { names_backup: true, ..unused }, Revert),
            (RevertFacts { was_reverted: true, ..of_etcd }, Done),
            (RevertFacts { names_backup: true, ..of_etcd }, Refuse(Refusal::BackupOverEtcd)),
        ] {
            assert_eq!(decide(facts), expected, "{facts:?}");
        }
    }

    #[test]
    fn revert_treats_imported_data_as_modified_after_a_commit_or_a_membership_change() {
        let last = Position { term: 2, index: 30 };
        let import = Outcome { cluster_id: 7, last, members: vec![], store_checksum: Some(1) };
        let entry = |payload| Entry { id: EntryId::default(), payload };
        for (applied, entries, expected) in [
            (0, vec![], true),
            (30, vec![entry(Payload::Noop)], true),
            (31, vec![entry(Payload::Noop)], false),
            (30, vec![entry(Payload::Noop), entry(Payload::Config(<_>::default()))], false),
        ] {
            assert_eq!(
                is_import_unused(&import, Index(applied), &entries),
                expected,
                "{entries:?}"
            );
        }
        assert!(!is_import_unused(&Outcome { store_checksum: None, ..import }, Index(0), &[]));
    }
}
