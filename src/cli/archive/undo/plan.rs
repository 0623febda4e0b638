//! What an undo does with each key. No I/O. The console's undo has the same rules, in
//! `admin/console/keys/revert.js`.
//!
//! A key that has its earlier value and lease is left alone, so a second plan for the same target
//! contains only what an interrupted undo did not do.

use bytes::Bytes;

use crate::cli::archive::command::Scope;
use crate::proto::mvccpb::KeyValue;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verb {
    Delete,
    Revert,
    Recreate,
}

/// Why a key is not written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Skip {
    Leased,
    /// Without its lease, the key would never expire.
    LeaseEnded,
    /// The former owner would hold the lock again without knowing it.
    ReleasedLock,
    Changed,
    /// The cluster's reason.
    Refused(String),
}

impl Skip {
    pub(super) fn reason(&self) -> &str {
        match self {
            Self::Leased => "it belongs to a live lease, as a held lock does",
            Self::LeaseEnded => "its lease has ended",
            Self::ReleasedLock => "it is a released lock",
            Self::Changed => "it was changed meanwhile",
            Self::Refused(why) => why,
        }
    }

    /// Whether the undo was meant to write the key.
    pub(super) fn is_failure(&self) -> bool {
        matches!(self, Self::Changed | Self::Refused(_))
    }
}

/// A key that differs from its state at the target.
#[derive(Clone, Debug)]
pub(super) struct Change {
    pub(super) key: Bytes,
    /// The value and the lease at the target. None if the key did not exist.
    pub(super) earlier: Option<(Bytes, i64)>,
    /// The present revision of the key, which guards the write; 0 if it is absent.
    pub(super) mod_revision: i64,
    pub(super) is_leased: bool,
    pub(super) skip: Option<Skip>,
}

impl Change {
    pub(super) fn verb(&self) -> Verb {
        match (&self.earlier, self.mod_revision) {
            (None, _) => Verb::Delete,
            (Some(_), 0) => Verb::Recreate,
            (Some(_), _) => Verb::Revert,
        }
    }

    pub(super) fn earlier_lease(&self) -> i64 {
        self.earlier.as_ref().map_or(0, |(_, lease)| *lease)
    }

    pub(super) fn size_bytes(&self) -> usize {
        2 * self.key.len() + self.earlier.as_ref().map_or(0, |(value, _)| value.len())
    }
}

/// Merges the cluster's keys, page by page, with those of the target.
pub(super) struct Planner {
    /// The keys of the target that no page has reached, in descending order.
    earlier: Vec<KeyValue>,
    revision: i64,
    scope: Scope,
    changes: Vec<Change>,
    /// A key that the cluster had at the target, and that the archive has otherwise.
    contradiction: Option<Bytes>,
}

impl Planner {
    /// `earlier` has the keys at `revision`, in order.
    pub(super) fn new(mut earlier: Vec<KeyValue>, revision: i64, scope: Scope) -> Self {
        earlier.reverse();
        Self { earlier, revision, scope, changes: Vec::new(), contradiction: None }
    }

    /// Adds the cluster's next key.
    pub(super) fn add(&mut self, current: &KeyValue) {
        while let Some(absent) = self.earlier.pop_if(|earlier| earlier.key < current.key) {
            self.compare(Some(&absent), None);
        }
        let earlier = self.earlier.pop_if(|earlier| earlier.key == current.key);
        if contradicts(current, earlier.as_ref(), self.revision) {
            self.contradiction.get_or_insert_with(|| current.key.clone());
        }
        self.compare(earlier.as_ref(), Some(current));
    }

    /// The changes in the order of their keys, and a key that contradicts the archive.
    pub(super) fn finish(mut self) -> (Vec<Change>, Option<Bytes>) {
        while let Some(absent) = self.earlier.pop() {
            self.compare(Some(&absent), None);
        }
        (self.changes, self.contradiction)
    }

    fn compare(&mut self, earlier: Option<&KeyValue>, current: Option<&KeyValue>) {
        let content = |kv: &KeyValue| (kv.value.clone(), kv.lease);
        let Some(KeyValue { key, .. }) = earlier.or(current) else { return };
        if earlier.map(content) == current.map(content)
            || (earlier.is_none() && self.scope.keeps_new)
        {
            return;
        }
        let is_leased = current.is_some_and(|current| current.lease != 0);
        let skip = if is_leased && !self.scope.includes_leased {
            Some(Skip::Leased)
        } else {
            (current.is_none() && earlier.is_some_and(is_lock)).then_some(Skip::ReleasedLock)
        };
        self.changes.push(Change {
            // A slice would keep its whole page in memory.
            key: Bytes::copy_from_slice(key),
            earlier: earlier.map(content),
            mod_revision: current.map_or(0, |current| current.mod_revision),
            is_leased,
            skip,
        });
    }
}

/// Whether the cluster that has `current` cannot have had `earlier` at `revision`.
pub(super) fn contradicts(current: &KeyValue, earlier: Option<&KeyValue>, revision: i64) -> bool {
    if current.mod_revision <= revision {
        return earlier != Some(current);
    }
    current.create_revision <= revision
        && earlier.is_none_or(|earlier| earlier.create_revision != current.create_revision)
}

/// etcd's locks and elections name a key after its lease.
fn is_lock(kv: &KeyValue) -> bool {
    let sign = if kv.lease < 0 { "-" } else { "" };
    kv.lease != 0 && kv.key.ends_with(format!("/{sign}{:x}", kv.lease.unsigned_abs()).as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The key, its value, its lease and its revision. The target is revision 5.
    type Row = (&'static str, &'static str, i64, i64);

    fn plan(earlier: &[Row], current: &[Row], scope: Scope) -> (Vec<String>, Option<Bytes>) {
        let kv = |&(key, value, lease, mod_revision): &Row| KeyValue {
            key: key.into(),
            value: value.into(),
            lease,
            mod_revision,
            create_revision: mod_revision,
            ..KeyValue::default()
        };
        let mut planner = Planner::new(earlier.iter().map(kv).collect(), 5, scope);
        for row in current {
            planner.add(&kv(row));
        }
        let (changes, contradiction) = planner.finish();
        let shown = |change: &Change| match &change.skip {
            Some(skip) => format!("{skip:?} {}", change.key.escape_ascii()),
            None => format!("{:?} {}", change.verb(), change.key.escape_ascii()),
        };
        (changes.iter().map(shown).collect(), contradiction)
    }

    #[test]
    fn differences_are_taken_back_but_no_lock_is_broken() {
        let earlier = [
            ("a", "gone", 0, 2),
            ("b", "same", 0, 2),
            ("c", "old", 0, 3),
            ("d", "returned", 0, 3),
            ("lock/1a", "", 26, 4),
            ("owner", "one", 26, 4),
            ("service", "gone", 26, 5),
        ];
        let current = [
            ("b", "same", 0, 2),
            ("c", "new", 0, 6),
            ("d", "returned", 0, 9),
            ("e", "new", 0, 7),
            ("lock/1b", "", 27, 8),
            ("owner", "two", 27, 8),
        ];
        for (keeps_new, includes_leased, expected) in [
            (false, false, "Delete e, ReleasedLock lock/1a, Leased lock/1b, Leased owner"),
            (false, true, "Delete e, ReleasedLock lock/1a, Delete lock/1b, Revert owner"),
            (true, false, "ReleasedLock lock/1a, Leased owner"),
        ] {
            let (changes, contradiction) =
                plan(&earlier, &current, Scope { keeps_new, includes_leased });
            let expected = format!("Recreate a, Revert c, {expected}, Recreate service");
            assert_eq!((changes.join(", "), contradiction), (expected, None));
        }
    }

    #[test]
    fn key_that_changed_after_the_target_must_have_its_archived_creation() {
        let kv = |create_revision, mod_revision| KeyValue {
            create_revision,
            mod_revision,
            ..KeyValue::default()
        };
        for (current, earlier, expected) in [
            (kv(3, 6), Some(kv(3, 4)), false),
            (kv(6, 7), Some(kv(3, 4)), false),
            (kv(6, 7), None, false),
            (kv(2, 6), Some(kv(3, 4)), true),
            (kv(5, 6), None, true),
        ] {
            assert_eq!(contradicts(&current, earlier.as_ref(), 5), expected, "{current:?}");
        }
    }

    #[test]
    fn old_key_that_the_archive_has_otherwise_is_a_contradiction() {
        for (current, is_contradiction) in [
            (("a", "other", 0, 3), true),
            (("b", "unknown", 0, 5), true),
            (("a", "other", 0, 6), false),
        ] {
            let (_, found) = plan(&[("a", "old", 0, 3)], &[current], Scope::default());
            assert_eq!(found.is_some(), is_contradiction, "{current:?}");
        }
    }
}
