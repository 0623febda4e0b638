//! The side of the node that runs on its callers' threads: the handle, admission control, batching.

pub(crate) mod admission;
mod drain;
pub(crate) mod handle;
pub(crate) mod large_writes;
pub(crate) mod leadership;
pub(crate) mod proposal_batcher;
pub(crate) mod read_batcher;
pub(crate) mod reply;
pub mod reply_batcher;
pub(crate) mod store_gate;
