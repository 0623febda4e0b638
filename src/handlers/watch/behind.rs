//! A watch that catches up, and its reads of history.

use std::sync::Arc;

use crate::kv::{self, Compacted, History};

use super::SharedEvent;
use super::cohort::{Interest, Membership, Step, StepLimits};
use super::hub::Hub;
use super::pace::Pace;
use super::readers::HeldReader;
use super::search::Search;
use super::watcher::Watcher;

/// The state of a watch that is catching up from history.
pub(super) struct Behind {
    pub(super) watcher: Arc<Watcher>,
    /// Reads the watch's next revision in parts. Set only if that revision has too many events for
    /// the stream's queue.
    pub(super) reader: Option<HeldReader>,
    pub(super) pace: Pace,
    search: Search,
    cohort: Membership,
}

/// The outcome of a read of history.
pub(super) struct Read {
    pub(super) step: Step,
    /// Whether the revision after the step is known to be too large to be read at once.
    pub(super) next_is_large: bool,
    /// The current revision of the store.
    pub(super) revision: i64,
}

/// Why a watch cannot read its history.
pub(super) enum Unreadable {
    Denied(kv::Error),
    Compacted(Compacted),
}

/// The history that was found while the store was locked.
enum Found {
    InCohort(Read),
    InStore { history: History, compacted: i64 },
}

impl Behind {
    pub(super) fn new(hub: &Hub, watcher: Arc<Watcher>, reader: Option<HeldReader>) -> Self {
        let Watcher { kinds, prev_kv, .. } = *watcher;
        let cohort = hub.cohorts().join(Interest { keys: watcher.keys.clone(), kinds, prev_kv });
        Self { watcher, reader, pace: Pace::default(), search: Search::default(), cohort }
    }

    /// Whether another watch has already read this watch's next step.
    pub(super) fn has_shared_step(&self, limits: StepLimits) -> bool {
        self.reader.is_none() && self.cohort.has_step(self.watcher.next(), limits)
    }

    /// Reads the watch's next step: from its cohort if possible, and otherwise from the store.
    pub(super) fn read(&mut self, hub: &Hub, limits: StepLimits) -> Result<Read, Unreadable> {
        let Watcher { keys, owner, kinds, prev_kv, .. } = &*self.watcher;
        let from = self.watcher.next();
        let found = hub.handle().with_store(|store| {
            owner.check(store, keys).map_err(Unreadable::Denied)?;
            let (revision, compacted) = (store.revision(), store.compacted_revision());
            if let Some(step) = self.cohort.step(from, limits, compacted) {
                return Ok(Found::InCohort(Read { step, next_is_large: false, revision }));
            }
            let sparse = self.search.changes(store, keys, from, hub.limits().step_changes);
            let StepLimits { changes_max, bytes_max } = limits;
            store
                .history_among(sparse.as_ref(), keys, from, *prev_kv, changes_max, bytes_max)
                .map(|history| Found::InStore { history, compacted })
                .map_err(Unreadable::Compacted)
        })?;
        Ok(match found {
            Found::InCohort(read) => read,
            Found::InStore { history, compacted } => {
                let History { events, next, next_is_large, revision } = history;
                let wanted = events.into_iter().filter(|event| kinds.contain(event.kind));
                let step = Step { from, next, events: wanted.map(SharedEvent::new).collect() };
                self.cohort.offer(&step, limits, compacted);
                Read { step, next_is_large, revision }
            }
        })
    }
}
