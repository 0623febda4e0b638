//! The sizes of the log's files. Tests choose small ones, so that few writes fill a segment.

use super::frame::SECTOR_BYTES;

/// The length of the reserve, as a multiple of the shortest segment.
const RESERVE_URGENT_SEGMENTS: u64 = 4;

/// Sizes of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// The length of a preallocated segment. A multiple of 512.
    pub segment_bytes: u64,
    /// The shortest segment made by an append: the first, and any that is needed before a spare is
    /// ready. Small, since the append waits for it. A multiple of 512.
    pub urgent_segment_bytes: u64,
    /// Released segments that are kept for reuse.
    pub recycled_max: usize,
    /// If the syncs of a segment had this many bytes on average, the zeros of the next spare are
    /// allocated and not written.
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
    /// Sizes for a file system of `total_bytes`: a segment takes at most a sixteenth of it, since
    /// several exist at a time, and only whole ones are freed.
    pub fn for_disk(total_bytes: u64) -> Self {
        let sizes = Self::default();
        let part_bytes = (total_bytes / 16).next_multiple_of(1 << 20);
        let segment_bytes = part_bytes.clamp(sizes.urgent_segment_bytes, sizes.segment_bytes);
        Self { segment_bytes, ..sizes }
    }

    /// The length of the reserve.
    pub fn reserve_bytes(&self) -> u64 {
        RESERVE_URGENT_SEGMENTS * self.urgent_segment_bytes
    }

    pub(crate) fn check(&self) {
        for bytes in [self.segment_bytes, self.urgent_segment_bytes] {
            let whole_sectors = bytes.is_multiple_of(SECTOR_BYTES as u64);
            assert!(whole_sectors && bytes >= 2048, "a segment is at least four whole sectors");
        }
    }
}
