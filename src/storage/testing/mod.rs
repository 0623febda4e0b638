//! A simulated disk with fault injection, for storage tests and simulated members. [`Life`] runs a
//! member's storage operations on it in random order.

mod inode;
mod life;
pub(in crate::storage) mod model;
pub(in crate::storage) mod rng;
mod sim_disk;

pub use life::Life;
pub use model::{command, reopen};
pub use sim_disk::{Fault, SimDisk};
