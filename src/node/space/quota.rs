//! The size of the data at which this member refuses writes. `peers` lowers that to the smallest
//! quota in the cluster.
//!
//! The size counts 128 bytes for each version besides its key and value. Some data take far more
//! memory: tiny keys, long keys, leases. A quota derived from the memory limit shrinks by that
//! extra memory. A quota that an operator has set does not.

use serde::{Deserialize, Serialize};

use crate::kv::Sizes;

/// Data may take more memory than their counted size. This extra memory shrinks the quota only
/// beyond `fitting_bytes / FREE_EXTRA_MEMORY_PART`.
const FREE_EXTRA_MEMORY_PART: u64 = 8;

/// Keys of any shape take less memory than this multiple of their size.
const MEMORY_PER_KEY_BYTE: u64 = 3;

/// The parameters from which a quota is computed. For a fixed quota, all fields have the same
/// value. They differ for a quota that is derived from the memory limit. Members report these
/// parameters to each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Quota {
    /// The lower bound of the quota, which ensures that an emptied store accepts writes.
    pub(crate) bytes_min: u64,
    pub(crate) bytes_max: u64,
    /// How much ordinary data fits under the memory limit.
    pub(crate) fitting_bytes: u64,
    /// How much data fits under the memory limit if its keys have the worst-case overhead.
    pub(crate) costly_bytes: u64,
}

impl Quota {
    pub(crate) fn fixed(bytes: u64) -> Self {
        Self { bytes_min: bytes, bytes_max: bytes, fitting_bytes: bytes, costly_bytes: bytes }
    }

    /// Computes the quota for a store with these `sizes`. A higher memory overhead can lower it.
    pub(crate) fn bytes(self, sizes: &Sizes) -> u64 {
        let excess = sizes.extra_memory.saturating_sub(self.fitting_bytes / FREE_EXTRA_MEMORY_PART);
        let ordinary = self.fitting_bytes.saturating_sub(excess);
        let costly = self.costly_bytes.saturating_sub(sizes.overhead / MEMORY_PER_KEY_BYTE);
        ordinary.max(costly).max(self.bytes_min).min(self.bytes_max)
    }

    /// Whether more memory would raise the quota for a store with these `sizes`.
    pub(super) fn follows_memory(self, sizes: &Sizes) -> bool {
        self.bytes_min < self.bytes_max
            && (self.fitting_bytes <= self.bytes_max || self.bytes(sizes) < self.bytes_max)
    }

    /// How much the quota will grow at the next compaction, which frees the tombstones that the
    /// previous compaction left.
    pub(super) fn returning_bytes(self, sizes: &Sizes) -> u64 {
        let Sizes { extra_memory, overhead, tombstones, .. } = *sizes;
        let later = Sizes {
            extra_memory: extra_memory - tombstones,
            overhead: overhead - tombstones,
            ..*sizes
        };
        self.bytes(&later) - self.bytes(sizes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quota_shrinks_when_the_data_have_a_high_memory_overhead() {
        let default = Quota { bytes_min: 6, bytes_max: 256, fitting_bytes: 256, costly_bytes: 128 };
        let larger_limit = Quota { fitting_bytes: 512, ..default };
        for (quota, extra_memory, overhead, expected) in [
            (default, 0, 0, 256),
            (default, 32, 32, 256),
            (default, 33, 0, 255),
            (default, 160, 0, 128),
            (default, 1000, 0, 128),
            (default, 1000, 300, 28),
            (default, 1000, 1000, 6),
            (larger_limit, 300, 0, 256),
            (Quota::fixed(256), 1000, 1000, 256),
        ] {
            let sizes = Sizes { extra_memory, overhead, ..Sizes::default() };
            assert_eq!(quota.bytes(&sizes), expected, "{quota:?} {sizes:?}");
        }
        let sizes = Sizes { extra_memory: 100, overhead: 50, tombstones: 50, ..Sizes::default() };
        assert_eq!(
            [default, Quota::fixed(256)].map(|quota| quota.returning_bytes(&sizes)),
            [50, 0]
        );
    }
}
