//! Loads a base snapshot, and applies the segments after it up to a target. The result is the
//! target's state or an error, never an older state.

use std::sync::{PoisonError, RwLock};

use bytes::Bytes;
use futures_util::{StreamExt, stream};

use crate::archive::base::{self, Snapshot};
use crate::archive::bucket::Bucket;
use crate::archive::catalog::{Base, Catalog, size_bytes};
use crate::archive::error::{Error, RestoreFailure};
use crate::archive::format::name::{Kind, Name};
use crate::archive::format::segment::{ArchivedEntry, Link, Point, Segment};
use crate::archive::objects::Archive;
use crate::archive::time::Moment;
use crate::kv::{
    Command, Envelope, KeyValue, LeaseRevokeRequest, LogPosition, Machine, Principal, RangeRequest,
    RequestOp, SnapshotError, SnapshotLoader, Store,
};

use super::clock;
use super::target::Target;

/// The number of key changes that one step of physical compaction examines.
const COMPACT_CHANGES: usize = 10_000;

/// The resource limits of a replay.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum size of the store.
    pub store_bytes: u64,
    /// Maximum concurrent downloads.
    pub downloads: usize,
}

impl Limits {
    /// The limits for a process that only replays, and has a memory limit of `memory_bytes`.
    pub fn offline(memory_bytes: Option<u64>) -> Self {
        let memory_bytes = memory_bytes.unwrap_or(u64::MAX);
        let downloads = (memory_bytes / (64 << 20)).clamp(1, 8) as usize;
        Self { store_bytes: memory_bytes / 3 * 2, downloads }
    }
}

/// The result of a replay.
#[derive(Debug)]
pub struct Restored {
    /// The restored state machine.
    pub machine: Machine,
    /// The last entry applied.
    pub end: Point,
    /// The time of the last entry applied, or of the base snapshot.
    pub time_ms: u64,
    /// How much earlier than `time_ms` the last entry may have been committed.
    pub uncertainty_ms: u64,
    /// The revision at which the replayed state was verified against the leader's store hash.
    /// `None` if the archive has no hash between the base snapshot and the target.
    pub compared_at: Option<i64>,
    /// The errors for unreadable objects that the replay did not need.
    pub warnings: Vec<Error>,
}

impl Restored {
    /// The keys from `key` to `range_end`, in order.
    pub(crate) fn keys(&self, key: Bytes, range_end: Bytes) -> Vec<KeyValue> {
        let request = RangeRequest { key, range_end, ..RangeRequest::default() };
        self.machine.store().range(&request).expect("the current revision is readable").kvs
    }
}

/// A command that has just changed keys.
pub(super) struct Applied<'a> {
    pub(super) record: &'a ArchivedEntry,
    pub(super) principal: Principal,
    pub(super) revocation: Option<LeaseRevokeRequest>,
    pub(super) is_undo: bool,
    pub(super) store: &'a Store,
}

/// Whether `command` looks like a write of `undo`: an unconditional transaction that contains only
/// nested transactions with one comparison each. Other clients rarely send this shape.
fn is_undo(command: &Command) -> bool {
    let is_guarded = |op: &RequestOp| matches!(op, RequestOp::Txn(txn) if txn.compare.len() == 1);
    let Command::Txn(txn) = command else { return false };
    txn.compare.is_empty() && txn.success.iter().all(is_guarded)
}

/// Replays the history of `catalog` up to `target`. `progress` gets the bytes read so far, and the
/// total to read.
pub async fn restore<B: Bucket>(
    archive: &Archive<B>,
    catalog: &Catalog,
    target: Target,
    limits: Limits,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Restored, RestoreFailure> {
    let ranges = catalog.ranges();
    if ranges.is_empty() {
        return Err(Error::NoBase(catalog.history.to_string()).into());
    }
    let is_covered = match target {
        Target::Latest => catalog.restores_its_end(),
        _ => ranges.iter().any(|range| target.is_within(range)),
    };
    let (earlier, later): (Vec<&Base>, Vec<&Base>) =
        catalog.bases.iter().partition(|base| target.includes(base.label));
    if !is_covered {
        let mut failure = target.outside(&ranges);
        if let Some(reached) = earlier.last().map(|base| catalog.reach(base).end)
            && let Some(end) = catalog.end().filter(|end| end.end > reached)
            && (target == Target::Latest || target.compare(end.moment()).is_le())
        {
            failure.error = Error::Gap(reached.index + 1);
        }
        return Err(failure);
    }
    let after = later.iter().find(|base| archive.has_key(base.parts[0].key_id));
    let after = after.map(|base| base.label.moment());
    let observe = &mut |_: Applied<'_>| {};
    let mut replay = Replay {
        archive,
        catalog,
        target,
        limits,
        progress,
        observe,
        read_bytes: 0,
        total_bytes: 0,
    };
    let restored = replay.run(&earlier, after).await?;
    if let Target::Time(time_ms) = target {
        clock::check(archive, catalog, restored.end, time_ms).await?;
    }
    Ok(restored)
}

pub(super) struct Replay<'a, B> {
    pub(super) archive: &'a Archive<B>,
    pub(super) catalog: &'a Catalog,
    pub(super) target: Target,
    pub(super) limits: Limits,
    pub(super) progress: &'a mut dyn FnMut(u64, u64),
    pub(super) observe: &'a mut dyn FnMut(Applied<'_>),
    /// The size of the objects read so far.
    pub(super) read_bytes: u64,
    /// The expected size of all objects that the replay reads.
    pub(super) total_bytes: u64,
}

impl<B: Bucket> Replay<'_, B> {
    /// Replays from the newest readable snapshot in `bases`; all of them lead to the same state.
    /// `after` is the nearest restorable point after the target. If the replay fails, the error
    /// suggests that point to the user.
    pub(super) async fn run(
        &mut self,
        bases: &[&Base],
        after: Option<Moment>,
    ) -> Result<Restored, RestoreFailure> {
        let mut warnings = Vec::new();
        for base in bases.iter().rev() {
            match self.load(base).await {
                Ok(machine) => {
                    let state = Restored {
                        machine,
                        end: base.label.end,
                        time_ms: base.label.time_ms,
                        uncertainty_ms: 0,
                        compared_at: None,
                        warnings,
                    };
                    return self.finish(base, state, after).await;
                }
                Err(error) if error.is_unreadable_object() => warnings.push(error),
                Err(error) => return Err(error.into()),
            }
        }
        let error = warnings.into_iter().next().unwrap_or(Error::Empty);
        Err(RestoreFailure { error, before: None, after })
    }

    async fn load(&mut self, base: &Base) -> Result<Machine, Error> {
        let (archive, history) = (self.archive, self.catalog.history);
        let segments = self.catalog.chain(base).filter(|name| self.includes(name));
        let total_bytes = size_bytes(base.parts.iter().chain(segments));
        self.read_bytes = 0;
        self.total_bytes = total_bytes;
        let invalid = |name: &Name, error: SnapshotError| {
            if error.is_of_later_release() {
                return Error::LaterRelease(name.path(history));
            }
            Error::Damaged(name.path(history), "the content is not a valid snapshot")
        };
        let mut parts = stream::iter(&base.parts)
            .map(|name| async move { (name, archive.read(history, *name).await) })
            .buffered(self.limits.downloads);
        let mut loader = SnapshotLoader::new();
        while let Some((name, part)) = parts.next().await {
            let size = base::load_part(part?, &mut loader).map_err(|error| invalid(name, error))?;
            self.account(name, size)?;
        }
        let store = loader.finish().map_err(|error| invalid(&base.parts[0], error))?;
        Ok(Machine::restore(store, base.label.end.index))
    }

    async fn finish(
        &mut self,
        base: &Base,
        mut state: Restored,
        after: Option<Moment>,
    ) -> Result<Restored, RestoreFailure> {
        let Err(error) = self.apply_chain(base, &mut state).await else { return Ok(state) };
        // Suggest the nearest restorable point in the error. If the replayed state did not match
        // the cluster's, that point is the base snapshot, because the replay may have diverged at
        // any later entry.
        let before = match error {
            Error::Unavailable(_) | Error::TooLarge(_) => return Err(error.into()),
            Error::Mismatch(_) => base.label.moment(),
            _ => Moment { revision: state.end.revision, time_ms: state.time_ms },
        };
        let after = after.filter(|_| !matches!(error, Error::InexactTime(..)));
        Err(RestoreFailure { error, before: Some(before), after })
    }

    /// Applies the segments after `base` to `state`, up to the target.
    ///
    /// Invariant: `link` identifies the last entry applied, and a segment is applied only if it has
    /// the same entry at that index. So the entries of two different logs are never mixed.
    async fn apply_chain(&mut self, base: &Base, state: &mut Restored) -> Result<(), Error> {
        let (archive, catalog) = (self.archive, self.catalog);
        // Compare only the last hash before the target. Each comparison has to read the whole
        // store, and the last hash covers the earlier revisions too.
        let hash = catalog
            .states
            .iter()
            .rfind(|name| name.label.kind == Kind::Hash && self.includes(name));
        let mut segments = stream::iter(catalog.chain(base))
            .map(|name| async move { (name, archive.segment(catalog.history, *name).await) })
            .buffered(self.limits.downloads);
        let mut link = Link::of_snapshot(state.end);
        let mut obstacle = state.warnings.first().cloned();
        while let Some((name, segment)) = segments.next().await {
            let (at, end) = (state.end.index, name.label.end.index);
            let continues =
                |name: &Name| (name.label.previous_index()..name.label.end.index).contains(&at);
            if !continues(name) {
                continue;
            }
            let segment = match segment {
                Ok(segment) => segment,
                Err(error) if error.is_unreadable_object() => {
                    state.warnings.push(error.clone());
                    obstacle = Some(error);
                    // Skip the unreadable segment if another segment has the same entries, as can
                    // happen after a leader change.
                    if catalog.chain(base).any(|other| other > name && continues(other)) {
                        continue;
                    }
                    break;
                }
                Err(error) => return Err(error),
            };
            if !segment.link(at).is_some_and(|archived| archived.matches(link)) {
                return Err(Error::Mismatch(name.path(catalog.history)));
            }
            self.apply_segment(name, &segment, hash, state).await?;
            // If the segment was applied only in part, the target has been reached.
            if state.end.index < end {
                return Ok(());
            }
            link = segment.link(end).expect("a segment contains its last entry");
            self.account(name, state.machine.store().size_bytes())?;
        }
        if self.is_at_target(state) {
            return Ok(());
        }
        Err(obstacle.unwrap_or(Error::Gap(state.end.index.saturating_add(1))))
    }

    /// Applies the entries of `segment` that follow `state`, up to the target.
    async fn apply_segment(
        &mut self,
        name: &Name,
        segment: &Segment,
        hash: Option<&Name>,
        state: &mut Restored,
    ) -> Result<(), Error> {
        let history = self.catalog.history;
        let path = || name.path(history);
        let applied = state.end.index.checked_sub(segment.previous.point.index);
        let applied = applied.expect("the segment has a link for the last entry applied");
        for record in &segment.records[applied as usize..] {
            if self.is_beyond_target(record, state.end.index + 1)? {
                break;
            }
            let end = record.point(state.end.index + 1);
            if !record.command.is_empty() {
                let command = Envelope::decode(&record.command);
                let command = command.map_err(|_| Error::LaterRelease(path()))?;
                let at = LogPosition { term: end.term, index: end.index };
                let principal = command.origin.clone();
                let revocation = match command.command {
                    Command::LeaseRevoke(request) => Some(request),
                    _ => None,
                };
                let is_undo = is_undo(&command.command);
                // Ignore an error: the cluster refused this command in the same way.
                let _ = state.machine.apply(at, command);
                let store = state.machine.store();
                if store.revision() == end.revision && end.revision > state.end.revision {
                    (self.observe)(Applied { record, principal, revocation, is_undo, store });
                }
                state.time_ms = record.applied_ms;
                state.uncertainty_ms = record.uncertainty_ms;
            }
            // Detect a diverging replay: each record has the leader's revision after that entry.
            if state.machine.store().revision() != end.revision {
                return Err(Error::Mismatch(path()));
            }
            state.end = end;
            if let Some(hash) = hash.filter(|hash| hash.label.end.index == end.index) {
                self.compare(*hash, state).await?;
            }
        }
        // Discard a replayed corruption check, because its scan would pin compacted history.
        drop(state.machine.take_hash_check());
        while !state.machine.compact_step(COMPACT_CHANGES) {}
        Ok(())
    }

    fn is_beyond_target(&self, record: &ArchivedEntry, at: u64) -> Result<bool, Error> {
        match self.target {
            Target::Entry { index, .. } => Ok(at > index),
            Target::Revision(revision) => Ok(record.revision > revision),
            Target::Time(time_ms) if time_ms < record.applied_ms => {
                // Fail if the target lies between a write's earliest and latest possible commit
                // time: including or excluding the write would be a guess.
                let is_beyond = time_ms <= record.earliest_ms();
                if is_beyond || record.command.is_empty() {
                    return Ok(is_beyond);
                }
                Err(Error::InexactTime(record.earliest_ms(), record.applied_ms))
            }
            Target::Latest | Target::Time(_) => Ok(false),
        }
    }

    /// Whether `state` has reached the target. Called when no further entry can be read.
    fn is_at_target(&self, state: &Restored) -> bool {
        match self.target {
            Target::Latest => self.catalog.end().is_some_and(|last| last.end == state.end),
            Target::Revision(revision) => state.end.revision == revision,
            Target::Entry { index, .. } => state.end.index == index,
            Target::Time(time_ms) => {
                let mut names = self.catalog.segments.iter().chain(&self.catalog.states);
                names.any(|name| name.label.end == state.end && name.label.time_ms >= time_ms)
            }
        }
    }

    /// Compares `state` with the hash that the leader took of its own store.
    async fn compare(&self, name: Name, state: &mut Restored) -> Result<(), Error> {
        let expected = match self.archive.read(self.catalog.history, name).await {
            Err(error) if error.is_unreadable_object() => {
                state.warnings.push(error);
                return Ok(());
            }
            expected => expected?,
        };
        let machine = RwLock::new(std::mem::take(&mut state.machine));
        let hash = Snapshot::take(&machine, || ()).0.hash().await?;
        state.machine = machine.into_inner().unwrap_or_else(PoisonError::into_inner);
        if expected != hash[..] {
            return Err(Error::Mismatch(name.path(self.catalog.history)));
        }
        state.compared_at = Some(state.end.revision);
        Ok(())
    }

    fn includes(&self, name: &Name) -> bool {
        self.target.includes(name.label)
    }

    /// Reports the progress after reading `name`, and fails if the store exceeds its size limit.
    fn account(&mut self, name: &Name, store_bytes: u64) -> Result<(), Error> {
        self.read_bytes += u64::from(name.size_bytes);
        (self.progress)(self.read_bytes, self.total_bytes.max(self.read_bytes));
        if store_bytes > self.limits.store_bytes {
            return Err(Error::TooLarge(self.limits.store_bytes));
        }
        Ok(())
    }
}
