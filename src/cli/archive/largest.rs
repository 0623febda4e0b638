//! The largest changes of a listing. A mistake such as a deleted prefix is one line among
//! thousands, but it changes more keys than ordinary writes do. No I/O.

const NAMED_MAX: usize = 5;

/// A change of more than one key.
#[derive(Debug)]
pub(super) struct LargeChange {
    pub(super) revision: i64,
    pub(super) key_count: usize,
    pub(super) description: String,
    /// Whether a lease took the keys with it. No undo returns such keys.
    pub(super) is_end_of_lease: bool,
}

/// The largest first. Of equal changes, the earliest are kept.
#[derive(Debug, Default)]
pub(super) struct Largest(Vec<LargeChange>);

impl Largest {
    /// Calls `describe` only for a change that is among the largest so far.
    pub(super) fn consider(&mut self, key_count: usize, describe: impl FnOnce() -> LargeChange) {
        let rank = self.0.partition_point(|known| known.key_count >= key_count);
        if key_count > 1 && rank < NAMED_MAX {
            self.0.insert(rank, describe());
            self.0.truncate(NAMED_MAX);
        }
    }

    /// None if each change has only one key. `undo` gives the command for one revision.
    pub(super) fn text(&self, undo: impl Fn(i64) -> String) -> Option<String> {
        let entry = |LargeChange { revision, description, is_end_of_lease, .. }: &LargeChange| {
            let no_undo = || "no undo returns these keys, because their lease has ended".to_owned();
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

    /// The changes have the revisions 1, 2, …, and a change of 7 keys is the end of a lease.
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
    fn five_largest_changes_are_named_with_their_own_commands() {
        let expected =
            "900 keys undo 8; 3 keys undo 4; 2 keys undo 1; 2 keys undo 3; 2 keys undo 5;";
        assert_eq!(named(&[2, 1, 2, 3, 2, 2, 2, 900, 2]).as_deref(), Some(expected));
        assert_eq!(named(&[1, 1, 1]), None);
    }

    #[test]
    fn end_of_a_lease_is_named_without_a_command() {
        assert!(named(&[7]).is_some_and(|text| text.starts_with("7 keys no undo returns")));
    }
}
