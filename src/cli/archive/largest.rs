//! Tracks the changes with the most keys in `archive log`. They help to find a mistake such as a
//! deleted prefix among thousands of ordinary writes. No I/O.

const NAMED_MAX: usize = 5;

/// A change of more than one key.
#[derive(Debug)]
pub(super) struct LargeChange {
    pub(super) revision: i64,
    pub(super) key_count: usize,
    pub(super) description: String,
    /// Whether the keys were deleted because their lease ended. An undo cannot restore such keys.
    pub(super) is_end_of_lease: bool,
}

/// The largest changes so far, in descending size. Ties favour the earlier change.
#[derive(Debug, Default)]
pub(super) struct Largest(Vec<LargeChange>);

impl Largest {
    /// Records a change if it is among the largest so far. Calls `describe` only in that case.
    pub(super) fn consider(&mut self, key_count: usize, describe: impl FnOnce() -> LargeChange) {
        let rank = self.0.partition_point(|known| known.key_count >= key_count);
        if key_count > 1 && rank < NAMED_MAX {
            self.0.insert(rank, describe());
            self.0.truncate(NAMED_MAX);
        }
    }

    /// Lists the largest changes, each with the command that `undo` builds for its revision.
    /// Returns `None` if no change has more than one key.
    pub(super) fn text(&self, undo: impl Fn(i64) -> String) -> Option<String> {
        let entry = |LargeChange { revision, description, is_end_of_lease, .. }: &LargeChange| {
            let no_undo = || "undo cannot restore these keys: their lease has ended".to_owned();
            format!(
                "\n  {description}\n    {}",
                if *is_end_of_lease { no_undo() } else { undo(*revision) }
            )
        };
        let entries: String = self.0.iter().map(entry).collect();
        let heading =
            "The largest changes, each with the command that takes back only that change:";
        (!entries.is_empty()).then(|| format!("{heading}{entries}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Renders the list for changes of these sizes, at revisions 1, 2, …. A change of 7 keys is
    /// marked as the end of a lease.
    fn named(key_counts: &[usize]) -> Option<String> {
        let mut largest = Largest::default();
        for (revision, &key_count) in (1..).zip(key_counts) {
            let (description, is_end_of_lease) = (format!("{key_count} keys"), key_count == 7);
            largest.consider(key_count, || LargeChange {
                revision,
                key_count,
                description,
                is_end_of_lease,
            });
        }
        let text = largest.text(|revision| format!("undo {revision};"))?;
        Some(text.lines().skip(1).map(str::trim).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn five_largest_changes_are_listed_with_their_undo_commands() {
        let expected =
            "900 keys undo 8; 3 keys undo 4; 2 keys undo 1; 2 keys undo 3; 2 keys undo 5;";
        assert_eq!(named(&[2, 1, 2, 3, 2, 2, 2, 900, 2]).as_deref(), Some(expected));
        assert_eq!(named(&[1, 1, 1]), None);
    }

    #[test]
    fn archive_log_suggests_no_undo_for_keys_that_were_deleted_with_their_lease() {
        assert!(named(&[7]).is_some_and(|text| text.starts_with("7 keys undo cannot restore")));
    }
}
