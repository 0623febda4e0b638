//! The size classes of mimalloc. They are computed here, so that the store's memory accounting is
//! the same under any allocator.

/// The largest block that shares pages with other blocks. A larger block gets its own pages.
pub(super) const SHARED_BYTES_MAX: usize = 512 << 10;

/// The minimum and maximum distance between adjacent size classes.
const STEP_BYTES_MIN: usize = 16;
const STEP_BYTES_MAX: usize = 64 << 10;

/// Rounds `bytes` up to its size class. There are four classes from one power of two to the next.
pub(super) fn block_bytes(bytes: usize) -> u64 {
    let mask = (bytes.next_power_of_two() / 8).clamp(STEP_BYTES_MIN, STEP_BYTES_MAX) - 1;
    ((bytes + mask) & !mask) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_classes_match_mimalloc() {
        for bytes in STEP_BYTES_MIN..=64 << 10 {
            assert_eq!(block_bytes(bytes), mimalloc::good_size(bytes) as u64, "{bytes}");
        }
    }
}
