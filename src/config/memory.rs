//! The memory limit, and the defaults that are derived from it.
//!
//! A member needs 1.5 times its data plus [`BASE_BYTES`], and the default quota follows from that.
//! Below [`FULL_BYTES`], the default of each budget shrinks in proportion to the limit. A variable
//! that is set is never changed, and no budget is checked against stored data (ADR 43).

use std::ops::RangeInclusive;

use super::{Reader, value};

const LIMIT: &str = "RAFT_MEMORY_LIMIT_BYTES";
const LIMIT_BYTES: RangeInclusive<u64> = 32 << 20..=1 << 50;

/// With at least this much memory, no default is scaled down.
const FULL_BYTES: u64 = 8 << 30;

/// The fixed part of a member's memory need, which is `BASE_BYTES + 1.5 * data size`.
const BASE_BYTES: u64 = 128 << 20;

/// The worst-case ratio of memory to data size, for any key and value sizes. Under a small memory
/// limit, this ratio allows more data than the formula with [`BASE_BYTES`].
const MEMORY_PER_DATA_MAX: u64 = 4;

const QUOTA: &str = "RAFT_QUOTA_BYTES";
const QUOTA_BYTES: RangeInclusive<u64> = 1 << 20..=1 << 40;

/// How much memory the process may use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemoryLimit {
    bytes: Option<u64>,
    is_quota_set: bool,
}

impl MemoryLimit {
    /// The limit, if there is one.
    pub(crate) fn bytes(self) -> Option<u64> {
        self.bytes
    }

    /// Whether the limit is low enough that the default budgets are scaled down.
    pub(crate) fn is_tight(self) -> bool {
        self.bytes.is_some_and(|bytes| bytes < FULL_BYTES)
    }

    /// Scales a budget of `full` to this limit, with `least` as the minimum.
    pub(crate) fn scale(self, full: u64, least: u64) -> u64 {
        let limit = self.bytes.unwrap_or(FULL_BYTES).min(FULL_BYTES);
        let scaled = u128::from(full) * u128::from(limit) / u128::from(FULL_BYTES);
        (scaled as u64).max(least)
    }

    /// The largest data size that fits under this limit.
    pub(crate) fn data_bytes_max(self) -> u64 {
        let Some(limit) = self.bytes else { return u64::MAX };
        (limit.saturating_sub(BASE_BYTES) / 3 * 2).max(limit / MEMORY_PER_DATA_MAX)
    }

    /// The lowest limit that is enough for `data_bytes`.
    pub(crate) fn planned_bytes(data_bytes: u64) -> u64 {
        (data_bytes.div_ceil(2) * 3 + BASE_BYTES).min(MEMORY_PER_DATA_MAX * data_bytes)
    }

    /// Reads `RAFT_QUOTA_BYTES`. If it is unset, the default is reduced to fit this memory limit,
    /// but not below `least`.
    pub(super) fn quota(self, reader: &mut Reader, least: u64) -> Option<u64> {
        let mut quota = reader.get(QUOTA, |raw| value::size(QUOTA_BYTES, raw))?;
        if !self.is_quota_set {
            quota = quota.min(self.data_bytes_max()).max(least).max(*QUOTA_BYTES.start());
        }
        if let Some(limit) = self.bytes.filter(|limit| quota > self.data_bytes_max().max(limit / 2))
        {
            reader.warnings.push(format!(
                "{QUOTA}={quota} is more than half of the memory limit of {limit} bytes, and needs \
                 a limit of {}: the system may kill this member before it refuses writes",
                Self::planned_bytes(quota)
            ));
        }
        Some(quota)
    }

    /// Whether the quota is derived from this limit, because `RAFT_QUOTA_BYTES` is unset.
    pub(crate) fn sets_quota(self) -> bool {
        self.bytes.is_some() && !self.is_quota_set
    }

    /// The quota that fits the memory limit even for keys with the worst-case overhead. The result
    /// is clamped between `least` and `quota_bytes`. An explicitly set quota is not reduced.
    pub(crate) fn quota_bytes_min(self, quota_bytes: u64, least: u64) -> u64 {
        let limit = self.bytes.filter(|_| !self.is_quota_set).unwrap_or(u64::MAX);
        (limit / MEMORY_PER_DATA_MAX).max(least).min(quota_bytes)
    }

    /// Reads the budget in the variable `name`. If it is unset, the default is scaled to this
    /// memory limit, but not below `least`.
    pub(super) fn budget(
        self,
        reader: &mut Reader,
        name: &'static str,
        least: u64,
        parse: impl FnOnce(&str) -> Result<u64, String>,
    ) -> Option<u64> {
        let value = reader.get(name, parse)?;
        Some(if reader.is_set(name) { value } else { self.scale(value, least) })
    }
}

/// Reads `RAFT_MEMORY_LIMIT_BYTES`, which defaults to the cgroup's limit `of_cgroup`.
pub(super) fn read(reader: &mut Reader, of_cgroup: Option<u64>) -> MemoryLimit {
    let set = reader.get(LIMIT, |raw| match value::switch(raw) {
        Ok(false) => Ok(None),
        Ok(true) | Err(_) => value::size(LIMIT_BYTES, raw).map(Some),
    });
    MemoryLimit { bytes: set.unwrap_or(of_cgroup), is_quota_set: reader.is_set(QUOTA) }
}
