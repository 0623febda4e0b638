//! Defragmentation: moves the remaining versions together after a compaction, so that whole pages
//! of memory can be returned to the operating system.
//!
//! Versions are allocated in the order of writes. After a compaction, the remaining ones are spread
//! over all pages, so no page is free. The allocator fills a page before it uses the next one, so
//! copying all remaining versions frees the old pages. A run copies all remaining data once, so it
//! starts only after compactions have freed more than a quarter of that amount.
//!
//! Like physical compaction it affects nothing but memory, and its progress differs between
//! members.

use super::key_index::KeyIndex;

/// Defragmentation starts only after compactions have freed at least this many bytes.
const FREED_BYTES_MIN: u64 = 4 << 20;

/// A defragmentation step ends once it has copied this many bytes, which takes tens of
/// microseconds.
const STEP_BYTES: usize = 256 << 10;

/// The progress of defragmentation.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Defrag {
    /// The bytes that compactions have freed since the last defragmentation.
    freed_bytes: u64,
    /// The next record to copy, and the index of its next version. `None` while no defragmentation
    /// is in progress.
    next: Option<(u32, usize)>,
}

impl Defrag {
    /// Records that a compaction step has freed `bytes`.
    pub(crate) fn note_freed(&mut self, bytes: u64) {
        self.freed_bytes += bytes;
    }

    /// Runs one step of defragmentation: copies up to `budget` records of `index` to new
    /// allocations. Returns true if none are left.
    pub(crate) fn step(&mut self, index: &mut KeyIndex, budget: usize) -> bool {
        let (used_bytes, _) = index.size_bytes();
        let worthwhile = self.freed_bytes >= FREED_BYTES_MIN && self.freed_bytes > used_bytes / 4;
        if self.next.is_none() && !worthwhile {
            return true;
        }
        let (mut next, mut place) = self.next.unwrap_or_else(|| {
            self.freed_bytes = 0;
            (0, 0)
        });
        let end = index.numbers_end();
        let mut copied_bytes = 0;
        for _ in 0..budget {
            if next >= end || copied_bytes >= STEP_BYTES {
                break;
            }
            let left_bytes = STEP_BYTES - copied_bytes;
            let (bytes, rest) = index.relocate(next, place, left_bytes);
            copied_bytes += bytes;
            if rest.is_none() {
                next += 1;
            }
            place = rest.unwrap_or(0);
        }
        if next < end {
            self.next = Some((next, place));
            return false;
        }
        self.next = None;
        true
    }
}
