//! The sizes of the log's files. Tests choose small ones, so that few writes fill a segment.
//!
//! Segments and the reserve begin small and double with each segment, so a member takes space in
//! proportion to what it has written. The lengths follow from the segment's number alone, so a
//! restart changes none of them.

use super::frame::SECTOR_BYTES;

/// The maximum length of the file reserved for a full disk, as a multiple of
/// `urgent_segment_bytes`.
const RESERVE_URGENT_SEGMENTS: u64 = 4;

/// The length of the first segment, unless `urgent_segment_bytes` is smaller.
const FIRST_SEGMENT_BYTES: u64 = 1 << 20;

/// The sizes of the log's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// The length to which preallocated segments grow. A multiple of 512.
    pub segment_bytes: u64,
    /// The minimum length of a segment that an append creates itself because no preallocated
    /// segment is ready. The length is small, since the append waits while the segment is created.
    /// A multiple of 512.
    pub urgent_segment_bytes: u64,
    /// The maximum number of obsolete segments that are kept for reuse.
    pub recycled_max: usize,
    /// The average sync size from which preallocated segments are no longer filled by writing
    /// zeros. The file system marks their blocks as blank instead.
    pub large_sync_bytes: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            segment_bytes: 64 << 20,
            urgent_segment_bytes: 4 << 20,
            recycled_max: 2,
            large_sync_bytes: 64 << 10,
        }
    }
}

impl Options {
    /// The sizes for a file system of `total_bytes`. A segment is limited to a sixteenth of the
    /// disk, because several segments exist at a time and space is freed only in whole segments.
    pub fn for_disk(total_bytes: u64) -> Self {
        let sizes = Self::default();
        let part_bytes = (total_bytes / 16).next_multiple_of(1 << 20);
        let segment_bytes = part_bytes.clamp(sizes.urgent_segment_bytes, sizes.segment_bytes);
        Self { segment_bytes, ..sizes }
    }

    /// The maximum length of the file that is reserved for a full disk.
    pub(crate) fn reserve_bytes(&self) -> u64 {
        RESERVE_URGENT_SEGMENTS * self.urgent_segment_bytes
    }

    /// The length of the first segment.
    pub(crate) fn first_segment_bytes(&self) -> u64 {
        self.urgent_segment_bytes.min(FIRST_SEGMENT_BYTES)
    }

    /// The length of the preallocated segment that follows segment number `active`.
    pub(super) fn spare_bytes(&self, active: u64) -> u64 {
        self.doubled_bytes(active).min(self.segment_bytes)
    }

    /// The length of the file reserved for a full disk, while segment `active` is written. This
    /// reserve grows with the log, because deleting more data needs more log space. Once there is a
    /// snapshot, which may hold any amount of data, the reserve has its maximum length.
    pub(super) fn reserve_bytes_at(&self, active: u64, has_snapshot: bool) -> u64 {
        let needed_bytes = if has_snapshot { u64::MAX } else { self.doubled_bytes(active) };
        needed_bytes.min(self.reserve_bytes())
    }

    fn doubled_bytes(&self, doublings: u64) -> u64 {
        self.first_segment_bytes() << doublings.min(32)
    }

    pub(crate) fn check(&self) {
        for bytes in [self.segment_bytes, self.urgent_segment_bytes] {
            let whole_sectors = bytes.is_multiple_of(SECTOR_BYTES as u64);
            assert!(whole_sectors && bytes >= 2048, "a segment is at least four whole sectors");
        }
    }
}
