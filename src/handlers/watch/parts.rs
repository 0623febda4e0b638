//! Delivers an oversized revision, whose events do not fit in a queue. The revision is read from
//! history in parts, so that only one part is in memory at a time.

use std::sync::Arc;

use crate::kv::{Compacted, RevisionReader};
use crate::os::sync::MutexExt;

use super::hub::Hub;
use super::readers::HeldReader;
use super::watcher::Watcher;
use super::{SharedEvent, WatchResponse};

/// The state of delivering one oversized revision to one watch, in several responses.
#[derive(Debug)]
pub(super) struct Parts {
    pub(super) watcher: Arc<Watcher>,
    reader: HeldReader,
    /// The events of the next part.
    events: Vec<Arc<SharedEvent>>,
    bytes: usize,
    has_begun: bool,
    has_ended: bool,
}

impl Parts {
    /// Prepares to deliver one oversized revision to `watcher`. `reader` supplies its events.
    pub(super) fn new(watcher: Arc<Watcher>, reader: HeldReader) -> Self {
        Self { watcher, reader, events: Vec::new(), bytes: 0, has_begun: false, has_ended: false }
    }

    /// Whether the revision's first part was returned. If so, all its other parts must follow.
    pub(super) fn are_begun(&self) -> bool {
        self.has_begun
    }

    /// Whether the last part of the revision's events has been returned.
    pub(super) fn are_complete(&self) -> bool {
        self.has_ended
    }

    /// The revision that is read.
    pub(super) fn revision(&self) -> i64 {
        self.reader.locked().reader.revision()
    }

    /// A new reader that starts again at the first event of the revision.
    pub(super) fn restarted(&self) -> RevisionReader {
        self.reader.locked().reader.restarted()
    }

    /// Reads more events of the revision. Returns a response once `bytes_max` bytes are collected
    /// or the revision is complete, and `None` until then.
    ///
    /// # Errors
    ///
    /// The revision is compacted.
    pub(super) fn step(
        &mut self,
        hub: &Hub,
        bytes_max: usize,
    ) -> Result<Option<WatchResponse>, Compacted> {
        let changes_max = hub.limits().step_changes;
        let mut held = self.reader.locked();
        held.extend();
        let reader = &mut held.reader;
        let found = hub.handle().with_store(|store| reader.step(store, changes_max, bytes_max))?;
        let (revision, has_ended) = (reader.revision(), reader.has_ended());
        drop(held);
        let Watcher { id, kinds, prev_kv, fragment, .. } = *self.watcher;
        for event in found.into_iter().filter(|event| kinds.contain(event.kind)) {
            self.bytes += event.size_bytes();
            self.events.push(SharedEvent::new(event));
        }
        self.has_ended = has_ended;
        if !has_ended && self.bytes < bytes_max {
            return Ok(None);
        }
        self.bytes = 0;
        let events: Arc<[_]> = std::mem::take(&mut self.events).into();
        if events.is_empty() && !self.has_begun {
            return Ok(None);
        }
        self.has_begun = true;
        let term = hub.handle().status().term;
        let more = !has_ended;
        Ok(Some(WatchResponse::Events { id, revision, term, events, prev_kv, fragment, more }))
    }
}
