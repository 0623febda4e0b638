//! Lists the key changes in an archived history, including those that the cluster has compacted
//! since.
//!
//! A command alone does not say what it changed: a transaction depends on its comparisons, and a
//! deletion on the keys that existed. So the changes come from a replay.

use std::sync::Arc;

use bytes::Bytes;

use crate::archive::bucket::Bucket;
use crate::archive::catalog::{Base, Catalog};
use crate::archive::error::RestoreFailure;
use crate::archive::format::name::Label;
use crate::archive::objects::Archive;
use crate::archive::time::Moment;
use crate::kv::{EventKind, KeyValue, Principal, Store};

use super::replay::{Applied, Limits, Replay, Restored};
use super::target::Target;

/// The range of revisions or times whose key changes are listed. Both ends are included.
#[derive(Clone, Copy, Debug, Default)]
pub struct Window {
    /// The start of the window, or `None` for the beginning of the history.
    pub since: Option<Target>,
    /// The end of the window, or `None` for the end of the history.
    pub until: Option<Target>,
}

/// Why keys changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A put, a deletion or a transaction.
    Write,
    /// A client revoked this lease.
    Revocation(i64),
    /// This lease expired.
    Expiry(i64),
}

/// The key changes of one revision.
pub struct Change<'a> {
    /// The revision, and when the uploading member applied it.
    pub at: Moment,
    /// How much earlier than `at` the revision may have been committed.
    pub uncertainty_ms: u64,
    /// The user who made the change. `None` without authentication, and for the expiry of a lease.
    pub user: Option<Arc<str>>,
    /// The cause.
    pub cause: Cause,
    /// Whether the command looks like a transaction that the `undo` command writes.
    pub(crate) is_undo: bool,
    store: &'a Store,
}

/// One key of a [`Change`].
pub(crate) struct KeyChange {
    pub(crate) key: Bytes,
    /// The new value, or `None` for a deletion.
    pub(crate) value: Option<Bytes>,
    /// The key's previous version, or `None` if the key was created.
    pub(crate) previous: Option<KeyValue>,
}

impl Change<'_> {
    /// The changed keys.
    pub(crate) fn keys(&self) -> impl Iterator<Item = KeyChange> {
        self.store.events(self.at.revision).map(|event| KeyChange {
            key: event.kv.key,
            value: (event.kind == EventKind::Put).then_some(event.kv.value),
            previous: event.prev_kv,
        })
    }
}

impl Window {
    pub(crate) fn is_before(self, moment: Moment) -> bool {
        self.until.is_some_and(|until| until.compare(moment).is_lt())
    }

    fn is_after(self, moment: Moment) -> bool {
        self.since.is_some_and(|since| since.compare(moment).is_gt())
    }

    /// The requested range of changes as log indexes: (exclusive start, inclusive end). If a wrong
    /// clock makes several ranges match, returns the widest.
    fn indexes(self, catalog: &Catalog) -> (u64, u64) {
        let labels = || catalog.segments.iter().map(|name| name.label);
        let first = labels().find(|label| !self.is_after(label.moment()));
        let passed = labels().rfind(|label| !self.is_before(label.moment()));
        let last = labels().find(|label| Some(label.end) > passed.map(|passed| passed.end));
        (
            first.map_or(u64::MAX, |first| first.previous_index()),
            last.map_or(u64::MAX, |last| last.end.index),
        )
    }
}

/// Visits the changes within `window`, oldest first. Returns the archive's gaps within the window,
/// and the last replayed state. Each gap is given by the points before and after it; the changes
/// between them are unknown.
pub async fn changes<B: Bucket>(
    archive: &Archive<B>,
    catalog: &Catalog,
    window: Window,
    limits: Limits,
    progress: &mut dyn FnMut(u64, u64),
    visit: &mut dyn FnMut(&Change<'_>),
) -> Result<(Vec<(Moment, Moment)>, Option<Restored>), RestoreFailure> {
    let (after, last) = window.indexes(catalog);
    let observe = &mut |applied: Applied<'_>| {
        let change = describe(applied);
        if !window.is_after(change.at) && !window.is_before(change.at) {
            visit(&change);
        }
    };
    let mut gaps = Vec::new();
    let mut reached = None::<Label>;
    let mut state = None;
    let mut note_gap = |from: Option<Label>, to: Label| {
        let from =
            from.filter(|from| from.end.revision < to.end.revision).map(|from| from.moment());
        let is_within = |from: &Moment| !window.is_before(*from) && !window.is_after(to.moment());
        gaps.extend(from.filter(is_within).map(|from| (from, to.moment())));
    };
    for bases in catalog.chains() {
        let reach = catalog.reach(&bases[bases.len() - 1]);
        note_gap(reached.replace(reach), bases[0].label);
        let usable = bases.partition_point(|base| base.label.end.index <= after).max(1);
        let next = bases[usable..].iter().find(|base| archive.has_key(base.parts[0].key_id));
        let bases: Vec<&Base> = bases[..usable].iter().collect();
        let index = reach.end.index.min(last);
        if index > after.max(bases[usable - 1].label.end.index) {
            let target = Target::Entry { revision: reach.end.revision, index };
            let (progress, observe) = (&mut *progress, &mut *observe);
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
            // Free the previous store first, because two stores might not fit into memory.
            drop(state.take());
            state = Some(replay.run(&bases, next.map(|base| base.label.moment())).await?);
        }
    }
    if let Some(end) = catalog.end() {
        note_gap(reached, end);
    }
    Ok((gaps, state))
}

fn describe(Applied { record, principal, revocation, is_undo, store }: Applied<'_>) -> Change<'_> {
    let cause = revocation.map_or(Cause::Write, |request| match request.expired_in {
        Some(_) => Cause::Expiry(request.id.0),
        None => Cause::Revocation(request.id.0),
    });
    let user = match principal {
        Principal::Client(identity) => Some(identity.user).filter(|user| !user.is_empty()),
        Principal::Member => None,
    };
    let at = Moment { revision: record.revision, time_ms: record.applied_ms };
    Change { at, uncertainty_ms: record.uncertainty_ms, user, cause, is_undo, store }
}
