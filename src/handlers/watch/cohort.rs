//! Shares the reads of history among watches that catch up on the same events.
//!
//! After a restart, the replicas of an application resume the same watch at nearly the same
//! revision. The watches that are behind and want the same events form a *cohort*. The first of
//! them to reach a revision reads a step of history, and the cohort keeps that step for the others.
//! So its events are read and encoded once. No watch waits for another: one that finds no step
//! reads the store itself.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};

use crate::kv::KeySet;
use crate::os::sync::MutexExt;

use super::{Kinds, SharedEvent};

/// One cohort may use `1 / COHORT_PART` of the memory for kept steps, so that a client that stops
/// reading leaves room for others.
const COHORT_PART: usize = 4;

/// The maximum number of steps that a cohort keeps. It bounds the search for a step.
const STEPS_MAX: usize = 256;

/// The memory of a kept event, apart from its keys, its values and their encoding.
const EVENT_OVERHEAD_BYTES: usize = 256;

/// The events that a watch wants.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Interest {
    pub(super) keys: KeySet,
    pub(super) kinds: Kinds,
    pub(super) prev_kv: bool,
}

/// How much history one step may read. See [`Store::history`](crate::kv::Store::history).
#[derive(Clone, Copy, Debug)]
pub(super) struct StepLimits {
    pub(super) changes_max: usize,
    pub(super) bytes_max: usize,
}

/// The wanted events of the revisions `from..next`.
#[derive(Clone, Debug)]
pub(super) struct Step {
    pub(super) from: i64,
    pub(super) next: i64,
    pub(super) events: Arc<[Arc<SharedEvent>]>,
}

impl Step {
    /// The part of this step that begins at revision `from`.
    fn since(&self, from: i64) -> Self {
        let events = match self.events.partition_point(|event| event.kv.mod_revision < from) {
            0 => Arc::clone(&self.events),
            earlier => self.events[earlier..].into(),
        };
        Self { from, next: self.next, events }
    }

    /// The memory that keeping this step takes, with the encodings of its events.
    fn memory_bytes(&self) -> usize {
        let events = self.events.iter().map(|event| 2 * event.size_bytes() + EVENT_OVERHEAD_BYTES);
        size_of::<Kept>() + events.sum::<usize>()
    }
}

/// All cohorts of a member.
#[derive(Debug)]
pub(super) struct Cohorts(Arc<Mutex<Table>>);

#[derive(Debug)]
struct Table {
    cohorts: BTreeMap<Interest, Cohort>,
    /// The memory of the kept steps of all cohorts.
    bytes: usize,
    bytes_max: usize,
}

#[derive(Debug, Default)]
struct Cohort {
    watches: usize,
    /// The steps, in the order in which they were read.
    kept: VecDeque<Kept>,
    bytes: usize,
}

#[derive(Debug)]
struct Kept {
    step: Step,
    limits: StepLimits,
    /// The store's compacted revision when the step was read. A later compaction outdates the step,
    /// because it may remove events or their previous values.
    compacted: i64,
    bytes: usize,
}

impl Cohort {
    /// The newest step that contains revision `from`, and was read within `limits`.
    fn find(&self, from: i64, limits: StepLimits) -> Option<&Kept> {
        self.kept.iter().rfind(|kept| {
            (kept.step.from..kept.step.next).contains(&from)
                && kept.limits.changes_max <= limits.changes_max
                && kept.limits.bytes_max <= limits.bytes_max
        })
    }
}

impl Cohorts {
    /// Creates cohorts whose kept steps take at most `bytes_max` together.
    pub(super) fn new(bytes_max: usize) -> Self {
        Self(Arc::new(Mutex::new(Table { cohorts: BTreeMap::new(), bytes: 0, bytes_max })))
    }

    /// Adds a watch to the cohort of `interest`, until the result is dropped.
    pub(super) fn join(&self, interest: Interest) -> Membership {
        self.0.locked().cohorts.entry(interest.clone()).or_default().watches += 1;
        Membership { table: Arc::clone(&self.0), interest }
    }
}

/// A watch's place in its cohort. The cohort's steps are freed when its last watch leaves.
#[derive(Debug)]
pub(super) struct Membership {
    table: Arc<Mutex<Table>>,
    interest: Interest,
}

impl Membership {
    /// Whether the cohort has a step from revision `from` on. The step may be outdated.
    pub(super) fn has_step(&self, from: i64, limits: StepLimits) -> bool {
        self.table.locked().cohorts[&self.interest].find(from, limits).is_some()
    }

    /// The step from revision `from` on, if a watch has read it since the compaction at revision
    /// `compacted`.
    pub(super) fn step(&self, from: i64, limits: StepLimits, compacted: i64) -> Option<Step> {
        let table = self.table.locked();
        let kept = table.cohorts[&self.interest].find(from, limits)?;
        (kept.compacted == compacted).then(|| kept.step.since(from))
    }

    /// Keeps `step` for the other watches of the cohort, in place of the oldest steps if necessary.
    /// It was read within `limits`, from a store that was compacted at revision `compacted`.
    pub(super) fn offer(&self, step: &Step, limits: StepLimits, compacted: i64) {
        let Table { cohorts, bytes: all_bytes, bytes_max } = &mut *self.table.locked();
        let cohort = cohorts.get_mut(&self.interest).expect("a cohort outlives its watches");
        if cohort.watches == 1 || step.next == step.from {
            return;
        }
        let others_bytes = *all_bytes - cohort.bytes;
        let room_bytes = (*bytes_max / COHORT_PART).min(*bytes_max - others_bytes);
        let bytes = step.memory_bytes();
        if bytes > room_bytes {
            return;
        }
        while (cohort.bytes + bytes > room_bytes || cohort.kept.len() == STEPS_MAX)
            && let Some(oldest) = cohort.kept.pop_front()
        {
            cohort.bytes -= oldest.bytes;
        }
        cohort.kept.push_back(Kept { step: step.clone(), limits, compacted, bytes });
        cohort.bytes += bytes;
        *all_bytes = others_bytes + cohort.bytes;
    }
}

impl Drop for Membership {
    fn drop(&mut self) {
        let Table { cohorts, bytes, .. } = &mut *self.table.locked();
        let cohort = cohorts.get_mut(&self.interest).expect("a cohort outlives its watches");
        cohort.watches -= 1;
        if cohort.watches == 0 {
            *bytes -= cohort.bytes;
            cohorts.remove(&self.interest);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use crate::kv::{Event, EventKind, KeyValue};

    use super::*;

    const LIMITS: StepLimits = StepLimits { changes_max: 100, bytes_max: 1000 };
    const COMPACTED: i64 = 1;

    fn interest(key: u8) -> Interest {
        let keys = KeySet::new(vec![key].into(), Bytes::new()).expect("a valid key");
        Interest { keys, kinds: Kinds { put: true, delete: true }, prev_kv: false }
    }

    /// A step with one event, at `revision`.
    fn step(revision: i64) -> Step {
        let kv = KeyValue { mod_revision: revision, ..KeyValue::default() };
        let event = SharedEvent::new(Event { kind: EventKind::Put, kv, prev_kv: None });
        Step { from: revision, next: revision + 1, events: Arc::new([event]) }
    }

    /// Offers a step for each of ten revisions, and returns the revisions of the kept steps.
    fn kept_of_ten(watch: &Membership) -> Vec<i64> {
        (0..10).for_each(|revision| watch.offer(&step(revision), LIMITS, COMPACTED));
        (0..10).filter(|revision| watch.has_step(*revision, LIMITS)).collect()
    }

    #[test]
    fn watch_without_a_companion_keeps_no_step() {
        let cohorts = Cohorts::new(usize::MAX);
        let [watch, _of_another_key] = [1, 2].map(|key| cohorts.join(interest(key)));
        assert_eq!(kept_of_ten(&watch), [0; 0]);
    }

    #[test]
    fn cohorts_keep_their_newest_steps_within_the_memory_limit() {
        let cohorts = Cohorts::new(2 * COHORT_PART * step(0).memory_bytes());
        let pair = |key: usize| [(); 2].map(|()| cohorts.join(interest(key as u8)));
        let mut pairs: Vec<_> = (0..COHORT_PART).map(pair).collect();
        for [watch, _] in &pairs {
            assert_eq!(kept_of_ten(watch), [8, 9]);
        }
        let late = pair(COHORT_PART);
        assert_eq!(kept_of_ten(&late[0]), [0; 0], "the memory is used up");
        pairs.pop();
        assert_eq!(kept_of_ten(&late[0]), [8, 9]);
        drop((pairs, late));
        let table = cohorts.0.locked();
        assert_eq!((table.cohorts.len(), table.bytes), (0, 0));
    }

    #[test]
    fn watch_gets_no_step_that_was_read_with_higher_limits_than_its_own() {
        let cohorts = Cohorts::new(usize::MAX);
        let [first, second] = [(); 2].map(|()| cohorts.join(interest(1)));
        first.offer(&step(5), LIMITS, COMPACTED);
        assert!(second.step(5, LIMITS, COMPACTED).is_some());
        assert!(second.step(5, StepLimits { bytes_max: 999, ..LIMITS }, COMPACTED).is_none());
        assert!(second.step(5, StepLimits { changes_max: 99, ..LIMITS }, COMPACTED).is_none());
    }
}
