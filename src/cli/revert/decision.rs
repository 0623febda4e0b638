//! Whether a directory is given back to etcd.

use std::path::Path;

use crate::start::import::decision::{Decision as Import, Refusal as Conflict};

use super::Error;

#[derive(Clone, Copy, Debug)]
#[allow(clippy::struct_excessive_bools, reason = "they are independent observations")]
pub struct Facts {
    pub is_etcd_running: bool,
    /// What a start would do with etcd's files.
    pub import: Import,
    /// Whether there are files of etcd that are not retired.
    pub has_etcds_data: bool,
    pub has_own_data: bool,
    /// Whether an earlier way back has ended here.
    pub was_reverted: bool,
    pub names_backup: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    Revert,
    /// The command is repeated, perhaps with other flags.
    Done,
    /// etcd's files may have writes that the member lacks.
    Conflict(Conflict),
    Refuse(Refusal),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    EtcdIsRunning,
    NotImported,
    BackupOverEtcd,
    NoData,
}

impl Refusal {
    pub(super) fn at(self, directory: &Path) -> Error {
        let why = match self {
            Self::EtcdIsRunning => "etcd is running on this directory",
            Self::NotImported => {
                "it has only etcd's own data, which raft-node never imported, so there is nothing \
                 to revert. If etcd has run on them since the way back, or if no member was \
                 swapped, just start etcd, and take this command out of any init container. But \
                 if the others ran raft-node without this member, start etcd on the others, and \
                 replace this member with `etcdctl member remove` and `member add`"
            }
            Self::BackupOverEtcd => {
                "it has data of etcd, which may be newer than the backup. To keep them, start etcd \
                 with any --wal-dir of the earlier revert. To use the backup, move `member` and \
                 the logs in any --wal-dir away, and repeat the command"
            }
            Self::NoData => {
                "it has no data of raft-node. Run this with the member's flags and volumes, in its \
                 working directory. A member that was added after the way back needs no revert: \
                 take this command out of its init container. If only this member has lost its \
                 data, start etcd on the others, and replace it with `etcdctl member remove` and \
                 `member add`. If all have, use --revert=BACKUP on all members"
            }
        };
        Error::refused(format!("{}: {why}", directory.display()))
    }
}

pub fn decide(facts: Facts) -> Decision {
    let is_etcds = facts.has_etcds_data && matches!(facts.import, Import::Import | Import::Repeat);
    match facts.import {
        _ if facts.is_etcd_running => Decision::Refuse(Refusal::EtcdIsRunning),
        Import::Refuse(why) => Decision::Conflict(why),
        _ if is_etcds && facts.was_reverted => Decision::Done,
        _ if is_etcds && facts.names_backup => Decision::Refuse(Refusal::BackupOverEtcd),
        _ if is_etcds => Decision::Refuse(Refusal::NotImported),
        _ if facts.has_own_data || facts.names_backup => Decision::Revert,
        _ => Decision::Refuse(Refusal::NoData),
    }
}

#[cfg(test)]
mod tests {
    use super::Decision::{Done, Refuse, Revert};
    use super::*;

    #[test]
    fn only_data_that_etcd_lacks_are_reverted() {
        let empty = Facts {
            is_etcd_running: false,
            import: Import::Skip,
            has_etcds_data: false,
            has_own_data: false,
            was_reverted: false,
            names_backup: false,
        };
        let swapped = Facts { import: Import::Resume, has_own_data: true, ..empty };
        let of_etcd = Facts { import: Import::Import, has_etcds_data: true, ..empty };
        let ran_again = Conflict::EtcdRanAgain;
        for (facts, expected) in [
            (swapped, Revert),
            (Facts { has_etcds_data: true, ..swapped }, Revert),
            (Facts { was_reverted: true, ..swapped }, Revert),
            (Facts { import: Import::Skip, ..swapped }, Revert),
            (Facts { is_etcd_running: true, ..swapped }, Refuse(Refusal::EtcdIsRunning)),
            (Facts { import: Import::Refuse(ran_again), ..swapped }, Decision::Conflict(ran_again)),
            (empty, Refuse(Refusal::NoData)),
            (Facts { was_reverted: true, ..empty }, Refuse(Refusal::NoData)),
            (Facts { import: Import::ResumeEmpty, ..empty }, Refuse(Refusal::NoData)),
            (Facts { names_backup: true, ..empty }, Revert),
            (of_etcd, Refuse(Refusal::NotImported)),
            (Facts { was_reverted: true, ..of_etcd }, Done),
            (Facts { names_backup: true, ..of_etcd }, Refuse(Refusal::BackupOverEtcd)),
        ] {
            assert_eq!(decide(facts), expected, "{facts:?}");
        }
    }
}
