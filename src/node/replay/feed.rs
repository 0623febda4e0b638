//! Queues the entries that were replayed at startup for the archive, so that a crash leaves no gap
//! in the archive.

use crate::archive::feed::Feed;
use crate::node::workers::committed::{encoded_command, point_of};
use crate::storage::Disk;

use super::Replayed;

impl<D: Disk> Replayed<D> {
    /// Creates the queue of entries for the archive, and fills it with the entries that the replay
    /// has applied.
    pub(crate) fn feed(&self, capacity_bytes: usize, clock: fn() -> u64) -> Feed {
        let start = point_of(self.restored.base.last, self.revisions[0]);
        let feed = Feed::new(start, capacity_bytes, clock);
        let mut appender = feed.appender();
        for (entry, revision) in self.restored.entries.iter().zip(&self.revisions[1..]) {
            appender.push(point_of(entry.id, *revision), encoded_command(entry));
        }
        drop(appender);
        feed
    }
}
