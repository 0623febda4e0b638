//! What an undo does with each key. No I/O. The console's undo has the same rules, in
//! `admin/console/keys/revert.js`, and `cases.json` tests both.
//!
//! A key that has its earlier value and lease is left alone, so a second plan for the same target
//! contains only what an interrupted undo did not do.

use std::collections::BTreeMap;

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
    /// The key is skipped because it has a lease, now or in its earlier state. The lease's owner
    /// would not notice the undo's write.
    Leased,
    /// The key is skipped because its earlier lease has ended. Restored without a lease, the key
    /// would never expire.
    LeaseEnded,
    /// The key is a released lock. Restoring it would give the lock back to its former owner
    /// unnoticed.
    ReleasedLock,
    /// The key was deleted and created again, and `--keep-new` is set.
    CreatedAgain,
    /// The key was written again after the changes to undo.
    ChangedSince,
    /// The key was written after the preview.
    Changed,
    /// The cluster refused the write with this message.
    Refused(String),
}

impl Skip {
    pub(super) fn reason(&self) -> &str {
        match self {
            Self::Leased => "it belongs to a live lease, as a lock or a leader key does",
            Self::LeaseEnded => "its lease has ended",
            Self::ReleasedLock => "it is a released lock",
            Self::CreatedAgain => "it was created again",
            Self::ChangedSince => "it has changed since",
            Self::Changed => "it was changed meanwhile",
            Self::Refused(why) => why,
        }
    }

    /// Whether a planned write failed, as opposed to a key that was skipped on purpose.
    pub(super) fn is_failure(&self) -> bool {
        matches!(self, Self::Changed | Self::Refused(_))
    }
}

/// The state to which the undo restores a key.
#[derive(Clone, Debug, Default)]
pub(super) struct Goal {
    /// The key's earlier state; `None` if it did not exist.
    pub(super) earlier: Option<KeyValue>,
    pub(super) left: Left,
}

/// The state in which the selected changes left a key. The planner uses it to detect later writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Left {
    /// Any current state may be overwritten, because all changes up to now are undone (`--to`).
    #[default]
    Anything,
    /// The selected changes left the key at this `mod_revision`; 0 if they deleted it.
    Revision(i64),
    /// Another change wrote the key after the selected changes.
    Rewritten,
}

/// A key whose current state differs from the state to restore.
#[derive(Clone, Debug)]
pub(super) struct Change {
    pub(super) key: Bytes,
    /// The earlier value and lease. None if the key did not exist.
    pub(super) earlier: Option<(Bytes, i64)>,
    /// The key's current `mod_revision`, or 0 if the key is absent. The undo writes the key only if
    /// this revision is unchanged.
    pub(super) mod_revision: i64,
    /// Whether the key has a lease, now or in the state to restore.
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

#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The changes, sorted by key.
    pub(super) changes: Vec<Change>,
    /// Whether any selected key exists, either now or in the state to restore.
    pub(super) has_keys: bool,
    /// Whether some key has already been restored, for example by an earlier run of the undo.
    pub(super) has_returned: bool,
}

/// Plans an undo by comparing the cluster's keys with the states to restore.
pub(super) struct Planner {
    /// The state to restore for each key that the scan of the cluster has not found yet.
    goals: BTreeMap<Bytes, Goal>,
    /// Whether to delete the keys that are not in `goals`, because they did not exist in the state
    /// to restore. If false, such keys are ignored.
    deletes_others: bool,
    scope: Scope,
    plan: Plan,
}

impl Planner {
    pub(super) fn new(goals: BTreeMap<Bytes, Goal>, deletes_others: bool, scope: Scope) -> Self {
        Self { goals, deletes_others, scope, plan: Plan::default() }
    }

    /// Adds a key that the cluster has.
    pub(super) fn add(&mut self, current: &KeyValue) {
        let absent = || self.deletes_others.then(Goal::default);
        if let Some(goal) = self.goals.remove(&current.key).or_else(absent) {
            self.compare(&current.key, &goal, Some(current));
        }
    }

    pub(super) fn finish(mut self) -> Plan {
        while let Some((key, goal)) = self.goals.pop_first() {
            self.compare(&key, &goal, None);
        }
        self.plan.changes.sort_unstable_by(|left, right| left.key.cmp(&right.key));
        self.plan
    }

    fn compare(&mut self, key: &[u8], goal: &Goal, current: Option<&KeyValue>) {
        let (earlier, scope) = (goal.earlier.as_ref(), self.scope);
        let content = |kv: &KeyValue| (kv.value.clone(), kv.lease);
        let revision = |kv: Option<&KeyValue>| kv.map_or(0, |kv| kv.mod_revision);
        let has_changed = ![Left::Anything, Left::Revision(revision(current))].contains(&goal.left);
        self.plan.has_keys |= earlier.or(current).is_some();
        if earlier.map(content) == current.map(content) {
            let is_newer = goal.left == Left::Anything && revision(current) != revision(earlier);
            self.plan.has_returned |= has_changed || is_newer;
            return;
        }
        let is_leased = [earlier, current].iter().flatten().any(|kv| kv.lease != 0);
        let skip = match (earlier, current) {
            (None, _) if scope.keeps_new => return,
            (Some(old), Some(new))
                if scope.keeps_new && old.create_revision != new.create_revision =>
            {
                Some(Skip::CreatedAgain)
            }
            _ if has_changed && !scope.overwrites => Some(Skip::ChangedSince),
            (Some(old), None) if is_lock(old) => Some(Skip::ReleasedLock),
            _ if is_leased && !scope.includes_leased => Some(Skip::Leased),
            _ => None,
        };
        self.plan.changes.push(Change {
            // Copy the key, because a slice would keep the whole range response in memory.
            key: Bytes::copy_from_slice(key),
            earlier: earlier.map(content),
            mod_revision: revision(current),
            is_leased,
            skip,
        });
    }
}

/// Whether a key in the cluster contradicts the archive. `current` is the key as the cluster has it
/// now. `earlier` is the same key as the archive has it at `revision`.
pub(super) fn contradicts(current: &KeyValue, earlier: Option<&KeyValue>, revision: i64) -> bool {
    if current.mod_revision <= revision {
        return earlier != Some(current);
    }
    current.create_revision <= revision
        && earlier.is_none_or(|earlier| earlier.create_revision != current.create_revision)
}

/// Whether the key belongs to an etcd lock or election. Such a key ends with its lease id in
/// hexadecimal.
fn is_lock(kv: &KeyValue) -> bool {
    let sign = if kv.lease < 0 { "-" } else { "" };
    kv.lease != 0 && kv.key.ends_with(format!("/{sign}{:x}", kv.lease.unsigned_abs()).as_bytes())
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    /// Plans the undo of one key. Returns the action or the reason to skip it, and whether the key
    /// is already restored.
    fn judge(key: &str, goal: Goal, current: Option<&KeyValue>, scope: Scope) -> (String, bool) {
        let mut planner = Planner::new([(key.to_owned().into(), goal)].into(), false, scope);
        current.inspect(|current| planner.add(current));
        let Plan { changes, has_returned, .. } = planner.finish();
        let shown = changes.first().map(|change| match &change.skip {
            Some(skip) => skip.reason().to_owned(),
            None => format!("{:?}", change.verb()).to_lowercase(),
        });
        (shown.unwrap_or_default(), has_returned)
    }

    fn kv(value: &str, create_revision: i64, mod_revision: i64) -> KeyValue {
        let (key, value) = ("key".into(), value.to_owned().into());
        KeyValue { key, value, create_revision, mod_revision, ..<_>::default() }
    }

    #[test]
    fn undo_planner_chooses_the_same_action_for_a_key_as_the_web_console() {
        let cases: Vec<Value> = serde_json::from_str(include_str!("cases.json")).expect("JSON");
        for case in cases {
            let key = case["key"].as_str().expect("a key");
            let [earlier, current] = ["earlier", "current"].map(|side| {
                let (value, number) =
                    (case[side]["value"].as_str()?, |name| case[side][name].as_i64());
                let (key, lease) = (key.to_owned().into(), number("lease").unwrap_or(0));
                Some(KeyValue { key, lease, ..kv(value, number("created")?, 9) })
            });
            let [keeps_new, includes_leased] =
                ["keepsNew", "includesLeased"].map(|name| case[name] == true);
            let scope = Scope { keeps_new, includes_leased, overwrites: false };
            let goal = Goal { earlier, left: Left::Anything };
            assert_eq!(judge(key, goal, current.as_ref(), scope).0, case["expected"], "{case}");
        }
    }

    #[test]
    fn undo_skips_a_key_that_was_written_again_unless_overwrite_is_set() {
        let (old, changed) = (Some(kv("old", 2, 2)), "it has changed since");
        for (earlier, left, current, expected, overwritten, has_returned) in [
            (&old, Left::Revision(5), Some(kv("bad", 2, 5)), "revert", "revert", false),
            (&old, Left::Revision(5), Some(kv("bad", 2, 6)), changed, "revert", false),
            (&old, Left::Revision(5), None, changed, "recreate", false),
            (&old, Left::Revision(0), None, "recreate", "recreate", false),
            (&old, Left::Revision(0), Some(kv("new", 6, 6)), changed, "revert", false),
            (&old, Left::Rewritten, None, changed, "recreate", false),
            (&None, Left::Revision(5), Some(kv("bad", 5, 5)), "delete", "delete", false),
            (&None, Left::Revision(5), Some(kv("new", 5, 6)), changed, "delete", false),
            (&old, Left::Revision(0), Some(kv("old", 6, 6)), "", "", true),
            (&None, Left::Revision(5), None, "", "", true),
            // The changes cancel each other.
            (&None, Left::Revision(0), None, "", "", false),
            (&old, Left::Revision(5), Some(kv("old", 2, 5)), "", "", false),
        ] {
            for (overwrites, expected) in [(false, expected), (true, overwritten)] {
                let (goal, scope) = (Goal { earlier: earlier.clone(), left }, Scope::default());
                let found = judge("key", goal, current.as_ref(), Scope { overwrites, ..scope });
                assert_eq!(found, (expected.to_owned(), has_returned), "{left:?} {current:?}");
            }
        }
    }

    #[test]
    fn undo_detects_a_key_in_the_cluster_that_contradicts_its_archived_state() {
        for (current, earlier, expected) in [
            (kv("new", 3, 6), Some(kv("old", 3, 4)), false),
            (kv("new", 6, 7), Some(kv("old", 3, 4)), false),
            (kv("new", 6, 7), None, false),
            (kv("old", 3, 4), Some(kv("old", 3, 4)), false),
            (kv("new", 2, 6), Some(kv("old", 3, 4)), true),
            (kv("new", 5, 6), None, true),
            (kv("other", 3, 4), Some(kv("old", 3, 4)), true),
            (kv("other", 5, 5), None, true),
        ] {
            assert_eq!(contradicts(&current, earlier.as_ref(), 5), expected, "{current:?}");
        }
    }
}
