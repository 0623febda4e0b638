//! The commands of the binary that start no member.

mod archive;
mod check;
mod doctor;
mod health;
mod inspect;

use crate::api;

pub use archive::archive;
pub(crate) use check::check;
pub use doctor::doctor;
pub use health::health;
pub use inspect::inspect;

/// The version of this program and of the API that it serves, in one line.
pub fn version() -> String {
    format!("raft-node {} (serves the API of etcd {})", crate::version::described(), api::VERSION)
}
