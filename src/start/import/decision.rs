//! Decides whether a member imports etcd's data. etcd's files stay on disk after an import and
//! become stale, so a second import would silently undo every write since the first.

/// The cluster id that was found in an import record or a data directory.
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
    /// The cluster id in the import record in the member's data directory.
    pub own: Found,
    /// The record beside etcd's files.
    pub(crate) marker: Found,
    /// The cluster id in the member's data directory.
    pub directory: Found,
    /// Whether `RAFT_RESTORE` is set.
    pub names_backup: bool,
    /// Whether etcd's directory has data, but no record of an earlier import.
    pub(crate) has_unmarked_data: bool,
    /// Whether the import was interrupted: the member has written its record, but not the data.
    pub(crate) is_unfinished: bool,
    /// Whether etcd's last log entry differs from the one in the import record.
    pub(crate) has_etcd_run_again: bool,
    /// Whether etcd's database was replaced after the import. Either `member/` holds a different
    /// database, or `member/` was moved aside and a new one with data has appeared.
    pub is_replaced: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// No import is needed, and the member starts without etcd's data.
    Skip,
    Import,
    /// Repeat an interrupted import.
    Repeat,
    /// Start as the member in the import record, and rewrite any missing copy of the record.
    Resume,
    /// Like `Resume`, but the data directory is lost, so another member has to send the data.
    ResumeEmpty,
    /// Delete the member's import record, and restore the backup in `RAFT_RESTORE`.
    Forget,
    Refuse(Refusal),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    UnreadableRecord,
    /// etcd's data were never imported, and there are other data too.
    TwoSources,
    /// etcd has run since the import, or a backup was restored into its directory.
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
        // The import stopped before it wrote the data and marked etcd's directory as imported, so
        // repeat it.
        (Found::Cluster(_), Found::Nothing) if facts.is_unfinished => Decision::Repeat,
        // The member's own record shows a completed import.
        (Found::Cluster(_), _) => resume(Decision::Resume),
        // The member's own import record is missing or unreadable, but the copy in etcd's directory
        // shows an earlier import.
        (_, Found::Cluster(marked)) => match facts.directory {
            // The data belong to another cluster, so a backup was restored after the import.
            Found::Cluster(other) if other != marked && !facts.is_replaced => Decision::Skip,
            Found::Cluster(_) | Found::Unreadable => resume(Decision::Resume),
            // Never import etcd's files a second time. Example: member 1 loses its data directory a
            // week after the import. etcd's files lack that week's writes, so member 2 or 3 must
            // send the data.
            Found::Nothing => resume(Decision::ResumeEmpty),
        },
        // Without a readable record, it is unknown whether etcd's files are stale.
        (Found::Unreadable, _) | (_, Found::Unreadable) => {
            Decision::Refuse(Refusal::UnreadableRecord)
        }
        // There is nothing to import.
        _ if !facts.has_unmarked_data => Decision::Skip,
        // The operator must choose between etcd's data and the existing data or the backup.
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
    fn first_import_runs_only_if_etcd_is_the_sole_source_of_data() {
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
    fn import_of_etcd_data_is_repeated_only_if_it_was_interrupted() {
        let unmarked = ImportFacts { own: Cluster(7), has_unmarked_data: true, ..BLANK };
        check(&[
            (ImportFacts { is_unfinished: true, ..unmarked }, Repeat),
            (ImportFacts { is_unfinished: true, has_etcd_run_again: true, ..unmarked }, Repeat),
            (ImportFacts { directory: Cluster(7), ..unmarked }, Resume),
            (ImportFacts { has_unmarked_data: false, ..unmarked }, Resume),
        ]);
    }

    #[test]
    fn completed_import_of_etcd_data_is_never_repeated() {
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
    fn start_is_refused_if_etcd_files_were_replaced_after_the_import() {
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
