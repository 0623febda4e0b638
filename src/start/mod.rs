//! Turns the settings and a data directory into a member that is ready to run (etcd:
//! `etcdserver/bootstrap.go`).
//!
//! | part | job |
//! |---|---|
//! | [`description`] | what the directories hold |
//! | [`round`] | what the other members answer |
//! | [`decision`] | the next step, from the settings, directories and answers. Read this first |
//! | [`cause`], [`remedy`] | why a start stops or waits, and what the operator does about it |
//! | `driver` | carries the steps out, with [`import`], [`pod`], [`join`], `restore` and `force` |
//! | [`platform`], [`file_system`] | the files, the clock and the peers that the driver uses |
//!
//! `tests/sim/starts` runs all of this on a simulated platform, with an operator who obeys every
//! remedy. [`node::survey`](crate::node::survey) decides whether the opened member takes part in
//! Raft.

pub(crate) mod capacity;
pub mod cause;
pub(crate) mod decision;
pub mod description;
pub(crate) mod directory;
mod driver;
mod error;
pub mod file_system;
mod force;
mod identity;
pub mod import;
pub mod join;
pub(crate) mod json_file;
pub(crate) mod known_members;
pub(crate) mod listeners;
mod misplaced;
pub mod platform;
pub mod pod;
pub mod remedy;
mod restore;
pub mod round;
pub(crate) mod security;

pub use decision::refuses_growth;
pub(crate) use decision::{could_form_alone, refusal};
pub use driver::{Opened, PhaseFailure, Start};
pub use error::{NewClusterError, StartError};
pub(crate) use identity::Bootstrap;
pub use identity::Identity;
pub(crate) use platform::{Awaited, RealPlatform};
