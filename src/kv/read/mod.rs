//! Reads of the store. A potentially long read runs as a scan in short steps, and protects the
//! revision that it reads from compaction.

pub(crate) mod answer;
mod count;
pub(crate) mod found;
pub(crate) mod hash;
pub(crate) mod live_scan;
pub(crate) mod outline;
pub(crate) mod range;
pub(crate) mod txn_scan;
