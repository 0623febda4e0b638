//! The readers of revisions that are too large for a queue. Each pins its history against
//! compaction, but only for a limited time: its client may never read the events.

use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use crate::handlers::STALL_MAX;
use crate::kv::RevisionReader;
use crate::os::sync::MutexExt;

/// How long a reader pins its history before its first step. After that, a compaction cancels its
/// watch like any other watch that is behind.
const UNUSED_MAX: Duration = Duration::from_secs(30);

pub(super) type HeldReader = Arc<Mutex<Pinned>>;

/// A reader whose pin on history expires.
#[derive(Debug)]
pub(super) struct Pinned {
    pub(super) reader: RevisionReader,
    until: Instant,
}

impl Pinned {
    /// Extends the pin, so that the client has time to read the next part.
    pub(super) fn extend(&mut self) {
        self.until = Instant::now() + STALL_MAX;
    }
}

/// The registry of all readers with an expiring pin.
#[derive(Debug, Default)]
pub(super) struct HeldReaders(Mutex<Vec<Weak<Mutex<Pinned>>>>);

impl HeldReaders {
    /// Registers `reader`, which pins its history until [`Self::release`] finds the pin expired.
    pub(super) fn hold(&self, reader: RevisionReader) -> HeldReader {
        let reader = Arc::new(Mutex::new(Pinned { reader, until: Instant::now() + UNUSED_MAX }));
        self.0.locked().push(Arc::downgrade(&reader));
        reader
    }

    /// Unpins the history of the readers whose deadline has passed at `now`.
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
