//! The commands of the binary that start no member.

mod archive;
mod check;
mod doctor;
mod health;
mod inspect;
mod kubernetes;
mod neighbour;
mod outcome;

use crate::api;

pub use archive::archive;
pub(crate) use check::check;
pub use doctor::doctor;
pub use health::health;
pub use inspect::inspect;
pub use kubernetes::{hold, shrink, smoke_test};
pub use neighbour::{Uses, beside, stop};

/// The version of this program and of the API that it serves, in one line.
pub fn version() -> String {
    format!("raft-node {} (serves the API of etcd {})", crate::version::described(), api::VERSION)
}
