//! Readers for revisions that have too many events for a watch stream's queue. Each reader protects
//! its revision from compaction. The protection expires, because the client may never read.

use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use crate::handlers::STALL_MAX;
use crate::kv::RevisionReader;
use crate::os::sync::MutexExt;

/// How long an oversized revision is protected from compaction before its watch starts reading it.
/// After this time, a compaction may cancel the watch.
const UNUSED_MAX: Duration = Duration::from_secs(30);

pub(super) type HeldReader = Arc<Mutex<Pinned>>;

/// A revision reader that protects its history from compaction only until a deadline.
#[derive(Debug)]
pub(super) struct Pinned {
    pub(super) reader: RevisionReader,
    until: Instant,
}

impl Pinned {
    /// Protects the revision from compaction for longer, so that the client can read the next part.
    pub(super) fn extend(&mut self) {
        self.until = Instant::now() + STALL_MAX;
    }
}

/// The registry of all revision readers that temporarily protect history from compaction.
#[derive(Debug, Default)]
pub(super) struct HeldReaders(Mutex<Vec<Weak<Mutex<Pinned>>>>);

impl HeldReaders {
    /// Registers `reader`. Its revision is protected from compaction until its deadline has passed
    /// and [`Self::release`] is called.
    pub(super) fn hold(&self, reader: RevisionReader) -> HeldReader {
        let reader = Arc::new(Mutex::new(Pinned { reader, until: Instant::now() + UNUSED_MAX }));
        self.0.locked().push(Arc::downgrade(&reader));
        reader
    }

    /// Allows compaction of the history held by revision readers that have expired by `now`.
    pub(super) fn release(&self, now: Instant) {
        self.0.locked().retain(|held| {
            let Some(held) = held.upgrade() else { return false };
            let mut held = held.locked();
            let is_over = now >= held.until;
            if is_over {
                held.reader.release();
            }
            !is_over
        });
    }
}
