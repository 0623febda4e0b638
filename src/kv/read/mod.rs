//! Reads of the store. A read of unknown length runs as a scan in steps, at a pinned revision.

pub(crate) mod answer;
mod count;
pub(crate) mod found;
pub(crate) mod hash;
pub(crate) mod live_scan;
pub(crate) mod outline;
pub(crate) mod range;
pub(crate) mod txn_scan;
