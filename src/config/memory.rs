//! The memory limit, and the defaults that follow it.
//!
//! With the documented defaults, the data and all budgets together fit into [`FULL_BYTES`]. Under a
//! lower limit each default shrinks in proportion, so the sum still fits. A variable that is set is
//! never changed, and no budget is checked against stored data.

use std::ops::RangeInclusive;

use super::{Reader, value};

const LIMIT: &str = "RAFT_MEMORY_LIMIT_BYTES";
const LIMIT_BYTES: RangeInclusive<u64> = 32 << 20..=1 << 50;

/// From this limit on, every default is as documented.
const FULL_BYTES: u64 = 8 << 30;

/// How much memory the process may use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryLimit(Option<u64>);

impl MemoryLimit {
    /// The limit, if there is one.
    pub fn bytes(self) -> Option<u64> {
        self.0
    }

    /// Whether it makes defaults smaller.
    pub(crate) fn is_tight(self) -> bool {
        self.0.is_some_and(|bytes| bytes < FULL_BYTES)
    }

    /// Scales a budget of `full` to this limit, with `least` as the minimum.
    pub(crate) fn scale(self, full: u64, least: u64) -> u64 {
        let limit = self.0.unwrap_or(FULL_BYTES).min(FULL_BYTES);
        let scaled = u128::from(full) * u128::from(limit) / u128::from(FULL_BYTES);
        (scaled as u64).max(least)
    }

    /// The value of `name` if it is set, else its default under this limit.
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

/// The limit in the variable if it is set, else `of_cgroup`.
pub(super) fn read(reader: &mut Reader, of_cgroup: Option<u64>) -> MemoryLimit {
    let set = reader.get(LIMIT, |raw| match value::switch(raw) {
        Ok(false) => Ok(None),
        Ok(true) | Err(_) => value::size(LIMIT_BYTES, raw).map(Some),
    });
    MemoryLimit(set.unwrap_or(of_cgroup))
}
