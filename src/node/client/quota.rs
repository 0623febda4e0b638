//! The size of the data at which writes are refused.
//!
//! The size counts 128 bytes for each version besides its key and value. Some data cost far more:
//! tiny keys, long keys, leases. A quota that follows the memory limit shrinks by that surcharge.
//! A quota that an operator has set does not.

/// Memory that is enough for some data also holds a surcharge of this fraction of them.
const FREE_SURCHARGE_PART: u64 = 8;

/// The range of a quota. Both ends are equal unless it follows the memory limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Quota {
    pub(crate) bytes_min: u64,
    pub(crate) bytes_max: u64,
    /// The size of ordinary data that the memory limit is enough for.
    pub(crate) fitting_bytes: u64,
}

impl Quota {
    pub(crate) fn fixed(bytes: u64) -> Self {
        Self { bytes_min: bytes, bytes_max: bytes, fitting_bytes: bytes }
    }

    /// The quota for a store with this [surcharge](crate::kv::Store::surcharge_bytes).
    pub(crate) fn bytes(self, surcharge_bytes: u64) -> u64 {
        let excess_bytes = surcharge_bytes.saturating_sub(self.fitting_bytes / FREE_SURCHARGE_PART);
        self.fitting_bytes.saturating_sub(excess_bytes).clamp(self.bytes_min, self.bytes_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quota_shrinks_by_the_surcharge_that_does_not_fit() {
        let quota = Quota { bytes_min: 128, bytes_max: 256, fitting_bytes: 256 };
        let quotas = [0, 32, 33, 160, 1000].map(|surcharge| quota.bytes(surcharge));
        assert_eq!(quotas, [256, 256, 255, 128, 128]);
        assert_eq!(Quota { fitting_bytes: 512, ..quota }.bytes(300), 256);
        assert_eq!(Quota::fixed(256).bytes(1000), 256);
    }
}
