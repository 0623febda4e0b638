//! The newest applied entries of one member, in a ring buffer between the applier and the uploader.
//!
//! The applier never waits for an upload: a full buffer drops its oldest entries. Followers keep a
//! feed too, so that a new leader continues where the archive ends.
//!
//! A member that catches up applies entries long after their commit. So each entry also gets a
//! lower bound for its commit time: the start of the last linearizable read that did not include
//! the entry.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;
use prost::Message;
use tokio::sync::Notify;

use crate::os::sync::MutexExt;

pub(crate) use super::format::segment::Point;
use super::format::segment::{ArchivedEntry, Link, RECORDS_MAX, Segment};

/// The size at which a block of the buffer is closed. The buffer grows and shrinks in blocks, so
/// that no append moves much memory.
const BLOCK_BYTES_MAX: usize = 64 << 10;
/// The maximum target size of an archived object. Such an object can be uploaded in one request
/// even on a slow link, so no multipart upload is needed.
const OBJECT_BYTES_MAX: usize = 2 << 20;

/// The ring buffer of applied entries. Lock order: take the store's lock before the buffer's.
pub struct Feed {
    buffer: Mutex<Buffer>,
    capacity_bytes: usize,
    clock: Box<dyn Fn() -> u64 + Send + Sync>,
    /// Wakes the uploader before the upload interval has passed.
    pub(super) upload_due: Notify,
}

#[derive(Default)]
struct Buffer {
    /// The position of the log entry just before the oldest buffered entry.
    start: Point,
    head: Point,
    /// Blocks of encoded records, each with the position of its last entry. The commands are
    /// copied, because sharing their bytes would keep network buffers alive.
    blocks: VecDeque<(Point, Bytes)>,
    open_block: Vec<u8>,
    block_bytes: usize,
    unannounced_bytes: usize,
    /// All entries after `head` are committed after this time.
    confirmed_ms: u64,
}

/// Appends entries that were applied at the same time.
pub struct Appender<'a> {
    feed: &'a Feed,
    buffer: MutexGuard<'a, Buffer>,
    now_ms: u64,
}

impl Feed {
    /// Creates an empty upload buffer for the entries after `start`. `clock` returns milliseconds
    /// since 1970.
    pub fn new(
        start: Point,
        capacity_bytes: usize,
        clock: impl Fn() -> u64 + Send + Sync + 'static,
    ) -> Self {
        let buffer = Mutex::new(Buffer { start, head: start, ..Buffer::default() });
        Self { buffer, capacity_bytes, clock: Box::new(clock), upload_due: Notify::new() }
    }

    /// Locks the buffer for appending. The caller must hold the store's write lock, so that readers
    /// of the store always see a buffer that ends at the store's last applied entry.
    pub fn appender(&self) -> Appender<'_> {
        Appender { feed: self, buffer: self.buffer.locked(), now_ms: self.now_ms() }
    }

    /// Empties the buffer of applied entries, because a snapshot up to `start` has replaced the
    /// store.
    pub fn reset(&self, start: Point) {
        *self.buffer.locked() = Buffer { start, head: start, ..Buffer::default() };
    }

    pub(super) fn now_ms(&self) -> u64 {
        (self.clock)()
    }

    /// The target size of an archived object (a segment, or a part of a base snapshot), before
    /// compression.
    pub(super) fn object_bytes(&self) -> usize {
        (self.capacity_bytes / 8).min(OBJECT_BYTES_MAX)
    }

    /// The position of the log entry just before the oldest buffered entry.
    pub(super) fn start(&self) -> Point {
        self.buffer.locked().start
    }

    /// The last entry, and a lower bound for the commit time of all later entries.
    pub(super) fn head(&self) -> (Point, u64) {
        let buffer = self.buffer.locked();
        (buffer.head, buffer.confirmed_ms)
    }

    /// Notes that all entries committed before `time_ms` have been appended.
    pub(super) fn confirm(&self, time_ms: u64) {
        self.buffer.locked().confirmed_ms = time_ms;
    }

    /// Builds a segment from the buffered entries after `index`. Returns `None` if `index` is
    /// outside the upload buffer.
    pub(super) fn read(&self, index: u64) -> Option<Segment> {
        let (start, blocks) = self.blocks_from(index)?;
        let mut segment = Segment { previous: Link::of_snapshot(start), records: Vec::new() };
        let mut at = start.index;
        for mut block in blocks {
            while !block.is_empty() && segment.records.len() < RECORDS_MAX {
                let record =
                    ArchivedEntry::decode_length_delimited(&mut block).expect("`push` encoded it");
                at += 1;
                if at > index {
                    segment.records.push(record);
                } else if at == index {
                    segment.previous = record.link(at);
                }
            }
        }
        Some(segment)
    }

    /// The blocks for one segment, starting with the block that contains the entry `index`. Also
    /// returns the entry before the first block.
    fn blocks_from(&self, index: u64) -> Option<(Point, Vec<Bytes>)> {
        let buffer = self.buffer.locked();
        if !(buffer.start.index..=buffer.head.index).contains(&index) {
            return None;
        }
        let first = buffer.blocks.partition_point(|(last, _)| last.index < index);
        let start = first.checked_sub(1).map_or(buffer.start, |before| buffer.blocks[before].0);
        let (mut blocks, mut bytes) = (Vec::new(), 0);
        for (last, block) in buffer.blocks.range(first..) {
            blocks.push(block.clone());
            bytes += if last.index > index { block.len() } else { 0 };
            // Allow 25% above the target size, so that the upload of a full segment does not leave
            // a small remainder behind.
            if bytes >= self.object_bytes() * 5 / 4 {
                return Some((start, blocks));
            }
        }
        blocks.push(Bytes::copy_from_slice(&buffer.open_block));
        Some((start, blocks))
    }
}

impl Appender<'_> {
    /// Appends the next entry. `command` is empty if the entry has none.
    pub fn push(&mut self, at: Point, command: Bytes) {
        let (feed, buffer) = (self.feed, &mut *self.buffer);
        assert!(at.index == buffer.head.index + 1, "the feed gets every entry, in order");
        let record = ArchivedEntry {
            term: at.term,
            revision: at.revision,
            applied_ms: self.now_ms,
            uncertainty_ms: self.now_ms.saturating_sub(buffer.confirmed_ms),
            command,
        };
        record.encode_length_delimited(&mut buffer.open_block).expect("writing to a Vec succeeds");
        buffer.head = at;
        if buffer.open_block.len() < BLOCK_BYTES_MAX.min(feed.object_bytes()) {
            return;
        }
        let block = Bytes::copy_from_slice(&buffer.open_block);
        buffer.open_block.clear();
        buffer.open_block.shrink_to(2 * BLOCK_BYTES_MAX);
        buffer.block_bytes += block.len();
        buffer.unannounced_bytes += block.len();
        // Evict before adding the new block, so that even a block larger than the capacity can be
        // uploaded.
        while buffer.block_bytes > feed.capacity_bytes
            && let Some((last, oldest)) = buffer.blocks.pop_front()
        {
            buffer.start = last;
            buffer.block_bytes -= oldest.len();
        }
        buffer.blocks.push_back((at, block));
        if buffer.unannounced_bytes >= feed.object_bytes() {
            buffer.unannounced_bytes = 0;
            feed.upload_due.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archive_upload_buffer_drops_only_its_oldest_entries_when_full() {
        let feed = Feed::new(Point::default(), 8000, || 5);
        let command = |index: u64| Bytes::from(vec![index as u8; 90]);
        for index in 1..=1000 {
            feed.appender().push(Point { index, term: 1, revision: 1 }, command(index));
        }
        let start = feed.start().index;
        assert!((910..=930).contains(&start), "{start}");
        assert_eq!((feed.read(start - 1), feed.read(1001)), (None, None));
        for index in start..1000 {
            let segment = feed.read(index).expect("in the feed");
            assert_eq!(segment.previous.point.index, index);
            assert_eq!(segment.records[0].command, command(index + 1));
        }
    }
}
