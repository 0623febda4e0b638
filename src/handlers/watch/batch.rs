//! Matches the events of a new revision to watches.

use std::sync::Arc;

use super::watcher::Watcher;
use super::{Kinds, SharedEvent};

/// A watch, and the index of an event that matches its keys.
pub(super) type Match<'a> = (&'a Arc<Watcher>, usize);

/// The events of a revision that a watch receives.
pub(super) struct Batch<'a> {
    /// The positions of the matching events, before they are filtered by kind.
    wanted: &'a [Match<'a>],
    kinds: Kinds,
    pub(super) events: Arc<[Arc<SharedEvent>]>,
}

impl<'a> Batch<'a> {
    pub(super) fn new(all: &[Arc<SharedEvent>], wanted: &'a [Match<'a>], kinds: Kinds) -> Self {
        let events = wanted.iter().map(|(_, place)| &all[*place]);
        let events = events.filter(|event| kinds.contain(event.kind)).cloned().collect();
        Self { wanted, kinds, events }
    }

    /// Whether this batch can be reused for a watch that matches the events `wanted` and filters
    /// them by `kinds`.
    pub(super) fn suits(&self, wanted: &[Match<'_>], kinds: Kinds) -> bool {
        self.kinds == kinds
            && self.wanted.len() == wanted.len()
            && self.wanted.iter().zip(wanted).all(|((_, left), (_, right))| left == right)
    }
}
