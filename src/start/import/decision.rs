//! Whether a member imports etcd's data. The files stay beside the member after an import, and grow
//! stale, so a second import would silently undo every write since the first.

/// What a record or a data directory belongs to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Found {
    #[default]
    Nothing,
    Unreadable,
    Cluster(u64),
}

#[derive(Clone, Copy, Debug, Default)]
#[allow(clippy::struct_excessive_bools, reason = "they are independent observations")]
pub struct Facts {
    /// The record in the member's directory.
    pub own: Found,
    /// The record beside etcd's files.
    pub marker: Found,
    /// The member's data.
    pub directory: Found,
    /// Whether `RAFT_RESTORE` is set.
    pub names_backup: bool,
    /// Whether etcd's directory has data, and no marker.
    pub has_unmarked_data: bool,
    /// Whether the member has none of those data, despite its own record.
    pub is_unfinished: bool,
    /// Whether etcd's log ends elsewhere than the record says.
    pub has_etcd_run_again: bool,
    /// Whether `member/` has other data than the recorded ones, or has any after its retirement.
    pub is_replaced: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The member does not continue etcd's cluster.
    Skip,
    Import,
    /// It imports again, after an interruption.
    Repeat,
    /// It starts as the member in the record, and writes the copy that is missing.
    Resume,
    /// Like `Resume`, after the loss of its directory: another member has to send the data.
    ResumeEmpty,
    /// It removes its own record, and begins with the backup.
    Forget,
    Refuse(Refusal),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    UnreadableRecord,
    /// etcd's data were never imported, and there are other data too.
    TwoSources,
    /// Or a backup was restored into its directory.
    EtcdRanAgain,
}

pub fn decide(facts: Facts) -> Decision {
    let is_empty = facts.directory == Found::Nothing;
    let resume = |decision| match facts {
        Facts { is_replaced: true, .. } => Decision::Refuse(Refusal::EtcdRanAgain),
        Facts { names_backup: true, .. } if is_empty => Decision::Forget,
        Facts { has_etcd_run_again: true, .. } => Decision::Refuse(Refusal::EtcdRanAgain),
        _ => decision,
    };
    match (facts.own, facts.marker) {
        (Found::Cluster(_), Found::Nothing) if facts.is_unfinished => Decision::Repeat,
        (Found::Cluster(_), _) => resume(Decision::Resume),
        (_, Found::Cluster(marked)) => match facts.directory {
            // A backup has been restored since.
            Found::Cluster(other) if other != marked && !facts.is_replaced => Decision::Skip,
            Found::Cluster(_) | Found::Unreadable => resume(Decision::Resume),
            Found::Nothing => resume(Decision::ResumeEmpty),
        },
        (Found::Unreadable, _) | (_, Found::Unreadable) => {
            Decision::Refuse(Refusal::UnreadableRecord)
        }
        _ if !facts.has_unmarked_data => Decision::Skip,
        _ if !is_empty || facts.names_backup => Decision::Refuse(Refusal::TwoSources),
        _ => Decision::Import,
    }
}

#[cfg(test)]
mod tests {
    use super::Decision::{Forget, Import, Refuse, Repeat, Resume, ResumeEmpty, Skip};
    use super::Found::{Cluster, Nothing, Unreadable};
    use super::*;

    const BLANK: Facts = Facts {
        own: Nothing,
        marker: Nothing,
        directory: Nothing,
        names_backup: false,
        has_unmarked_data: false,
        is_unfinished: false,
        has_etcd_run_again: false,
        is_replaced: false,
    };

    fn check(table: &[(Facts, Decision)]) {
        for (facts, expected) in table {
            assert_eq!(decide(*facts), *expected, "{facts:?}");
        }
    }

    #[test]
    fn first_import_needs_etcds_data_and_no_other() {
        let swapped = Facts { has_unmarked_data: true, ..BLANK };
        check(&[
            (BLANK, Skip),
            (Facts { directory: Cluster(9), ..BLANK }, Skip),
            (Facts { names_backup: true, ..BLANK }, Skip),
            (swapped, Import),
            (Facts { directory: Cluster(9), ..swapped }, Refuse(Refusal::TwoSources)),
            (Facts { directory: Unreadable, ..swapped }, Refuse(Refusal::TwoSources)),
            (Facts { names_backup: true, ..swapped }, Refuse(Refusal::TwoSources)),
            (Facts { own: Unreadable, ..BLANK }, Refuse(Refusal::UnreadableRecord)),
            (Facts { marker: Unreadable, ..BLANK }, Refuse(Refusal::UnreadableRecord)),
        ]);
    }

    #[test]
    fn only_an_unmarked_import_without_data_is_repeated() {
        let unmarked = Facts { own: Cluster(7), has_unmarked_data: true, ..BLANK };
        check(&[
            (Facts { is_unfinished: true, ..unmarked }, Repeat),
            (Facts { is_unfinished: true, has_etcd_run_again: true, ..unmarked }, Repeat),
            (Facts { directory: Cluster(7), ..unmarked }, Resume),
            (Facts { has_unmarked_data: false, ..unmarked }, Resume),
        ]);
    }

    #[test]
    fn marked_data_are_never_imported_again() {
        let done = Facts { own: Cluster(7), marker: Cluster(7), directory: Cluster(7), ..BLANK };
        let emptied = Facts { own: Nothing, directory: Nothing, ..done };
        check(&[
            (done, Resume),
            (Facts { marker: Unreadable, ..done }, Resume),
            (Facts { own: Unreadable, ..done }, Resume),
            (Facts { own: Nothing, directory: Unreadable, ..done }, Resume),
            (Facts { directory: Nothing, ..done }, Resume),
            (Facts { names_backup: true, ..done }, Resume),
            (Facts { has_etcd_run_again: true, ..done }, Refuse(Refusal::EtcdRanAgain)),
            (emptied, ResumeEmpty),
            (Facts { has_etcd_run_again: true, ..emptied }, Refuse(Refusal::EtcdRanAgain)),
            (Facts { names_backup: true, ..emptied }, Forget),
            (Facts { names_backup: true, has_etcd_run_again: true, ..emptied }, Forget),
            (Facts { names_backup: true, directory: Nothing, ..done }, Forget),
            (Facts { directory: Cluster(9), ..emptied }, Skip),
        ]);
    }

    #[test]
    fn replaced_files_are_never_ignored() {
        let marked = Facts { marker: Cluster(7), is_replaced: true, ..BLANK };
        let cases = [
            marked,
            Facts { own: Cluster(7), directory: Cluster(7), ..marked },
            Facts { directory: Cluster(9), ..marked },
            Facts { names_backup: true, ..marked },
        ];
        check(&cases.map(|facts| (facts, Refuse(Refusal::EtcdRanAgain))));
    }
}
