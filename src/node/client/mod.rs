//! The side of the node that runs on its callers' threads: the handle, admission control, batching.

pub mod admission;
mod drain;
pub mod handle;
pub mod large_writes;
pub(crate) mod leadership;
pub mod proposal_batcher;
pub mod read_batcher;
pub mod reply;
pub mod reply_batcher;
pub mod store_gate;
