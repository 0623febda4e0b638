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
pub struct ImportFacts {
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

pub fn decide(facts: ImportFacts) -> Decision {
    let is_empty = facts.directory == Found::Nothing;
    let resume = |decision| match facts {
        ImportFacts { is_replaced: true, .. } => Decision::Refuse(Refusal::EtcdRanAgain),
        ImportFacts { names_backup: true, .. } if is_empty => Decision::Forget,
        ImportFacts { has_etcd_run_again: true, .. } => Decision::Refuse(Refusal::EtcdRanAgain),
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

    const BLANK: ImportFacts = ImportFacts {
        own: Nothing,
        marker: Nothing,
        directory: Nothing,
        names_backup: false,
        has_unmarked_data: false,
        is_unfinished: false,
        has_etcd_run_again: false,
        is_replaced: false,
    };

    fn check(table: &[(ImportFacts, Decision)]) {
        for (facts, expected) in table {
            assert_eq!(decide(*facts), *expected, "{facts:?}");
        }
    }

    #[test]
    fn first_import_needs_etcds_data_and_no_other() {
        let migrated = ImportFacts { has_unmarked_data: true, ..BLANK };
        check(&[
            (BLANK, Skip),
            (ImportFacts { directory: Cluster(9), ..BLANK }, Skip),
            (ImportFacts { names_backup: true, ..BLANK }, Skip),
            (migrated, Import),
            (ImportFacts { directory: Cluster(9), ..migrated }, Refuse(Refusal::TwoSources)),
            (ImportFacts { directory: Unreadable, ..migrated }, Refuse(Refusal::TwoSources)),
            (ImportFacts { names_backup: true, ..migrated }, Refuse(Refusal::TwoSources)),
            (ImportFacts { own: Unreadable, ..BLANK }, Refuse(Refusal::UnreadableRecord)),
            (ImportFacts { marker: Unreadable, ..BLANK }, Refuse(Refusal::UnreadableRecord)),
        ]);
    }

    #[test]
    fn only_an_unmarked_import_without_data_is_repeated() {
        let unmarked = ImportFacts { own: Cluster(7), has_unmarked_data: true, ..BLANK };
        check(&[
            (ImportFacts { is_unfinished: true, ..unmarked }, Repeat),
            (ImportFacts { is_unfinished: true, has_etcd_run_again: true, ..unmarked }, Repeat),
            (ImportFacts { directory: Cluster(7), ..unmarked }, Resume),
            (ImportFacts { has_unmarked_data: false, ..unmarked }, Resume),
        ]);
    }

    #[test]
    fn marked_data_are_never_imported_again() {
        let done =
            ImportFacts { own: Cluster(7), marker: Cluster(7), directory: Cluster(7), ..BLANK };
        let emptied = ImportFacts { own: Nothing, directory: Nothing, ..done };
        check(&[
            (done, Resume),
            (ImportFacts { marker: Unreadable, ..done }, Resume),
            (ImportFacts { own: Unreadable, ..done }, Resume),
            (ImportFacts { own: Nothing, directory: Unreadable, ..done }, Resume),
            (ImportFacts { directory: Nothing, ..done }, Resume),
            (ImportFacts { names_backup: true, ..done }, Resume),
            (ImportFacts { has_etcd_run_again: true, ..done }, Refuse(Refusal::EtcdRanAgain)),
            (emptied, ResumeEmpty),
            (ImportFacts { has_etcd_run_again: true, ..emptied }, Refuse(Refusal::EtcdRanAgain)),
            (ImportFacts { names_backup: true, ..emptied }, Forget),
            (ImportFacts { names_backup: true, has_etcd_run_again: true, ..emptied }, Forget),
            (ImportFacts { names_backup: true, directory: Nothing, ..done }, Forget),
            (ImportFacts { directory: Cluster(9), ..emptied }, Skip),
        ]);
    }

    #[test]
    fn replaced_files_are_never_ignored() {
        let marked = ImportFacts { marker: Cluster(7), is_replaced: true, ..BLANK };
        let cases = [
            marked,
            ImportFacts { own: Cluster(7), directory: Cluster(7), ..marked },
            ImportFacts { directory: Cluster(9), ..marked },
            ImportFacts { names_backup: true, ..marked },
        ];
        check(&cases.map(|facts| (facts, Refuse(Refusal::EtcdRanAgain))));
    }
}
