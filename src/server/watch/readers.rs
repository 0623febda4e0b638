//! The readers of revisions that are too large for a queue. Each pins its history against
//! compaction, but only for a limited time: its client may never read the events.

use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use crate::kv::RevisionReader;
use crate::sync::MutexExt;

/// A reader whose pin on history expires.
pub(super) type HeldReader = Arc<Mutex<RevisionReader>>;

/// All such readers, each with its start time.
#[derive(Debug, Default)]
pub(super) struct HeldReaders(Mutex<Vec<(Instant, Weak<Mutex<RevisionReader>>)>>);

impl HeldReaders {
    /// Lets `reader` keep its history until [`Self::release`].
    pub(super) fn hold(&self, reader: RevisionReader) -> HeldReader {
        let reader = Arc::new(Mutex::new(reader));
        let mut readers = self.0.locked();
        readers.push((Instant::now(), Arc::downgrade(&reader)));
        reader
    }

    /// Releases the history of the readers that began `held_max` ago or earlier.
    pub(super) fn release(&self, held_max: Duration) {
        let mut readers = self.0.locked();
        readers.retain(|(began, reader)| {
            let Some(reader) = reader.upgrade() else { return false };
            let is_over = began.elapsed() >= held_max;
            if is_over {
                reader.locked().release();
            }
            !is_over
        });
    }
}
