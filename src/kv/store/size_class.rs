//! The sizes in which mimalloc hands out memory. They are computed here, so that the store counts
//! the same under any allocator.

/// A larger block has pages of its own.
pub(super) const SHARED_BYTES_MAX: usize = 512 << 10;

/// The least and the greatest distance between two sizes.
const STEP_BYTES_MIN: usize = 16;
const STEP_BYTES_MAX: usize = 64 << 10;

/// The size of the block for `bytes`. There are four sizes from one power of two to the next.
pub(super) fn block_bytes(bytes: usize) -> u64 {
    let mask = (bytes.next_power_of_two() / 8).clamp(STEP_BYTES_MIN, STEP_BYTES_MAX) - 1;
    ((bytes + mask) & !mask) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_those_of_the_allocator() {
        for bytes in STEP_BYTES_MIN..=64 << 10 {
            assert_eq!(block_bytes(bytes), mimalloc::good_size(bytes) as u64, "{bytes}");
        }
    }
}
