//! A simulated disk with all its faults, for the tests of this module and for simulated members.
//! [`Life`] is a member that writes to it at random.

mod inode;
mod life;
pub(in crate::storage) mod model;
pub(in crate::storage) mod rng;
mod sim_disk;

pub use life::Life;
pub use model::{Model, command, reopen};
pub use rng::Rng;
pub use sim_disk::{Fault, SimDisk, SimFile, SimLock};

// The names of release 0.1.0.
#[doc(hidden)]
pub use model::reopen as recover;
