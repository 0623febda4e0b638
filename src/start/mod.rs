//! From settings and a data directory to a member that can run (etcd: `etcdserver/bootstrap.go`).
//!
//! | part | job |
//! |---|---|
//! | [`description`] | what the directories hold |
//! | [`round`] | what the other members answer |
//! | [`decision`] | the next step, from the settings and those two. Read this first |
//! | [`cause`], [`remedy`] | why a start stops or waits, and what the operator does about it |
//! | `driver` | carries the steps out, with `ask`, [`import`], [`pod`], [`join`], `restore` and [`force`] |
//!
//! `tests/sim/starts` has a driver of its own, and an operator who obeys every remedy. Whether the
//! opened member takes part in Raft is decided by [`node::survey`](crate::node::survey).

mod ask;
pub(crate) mod capacity;
pub mod cause;
pub mod decision;
pub mod description;
pub mod directory;
mod driver;
mod early_port;
mod error;
pub mod force;
mod identity;
pub mod import;
pub mod join;
pub(crate) mod json_file;
pub mod known_members;
pub(crate) mod listeners;
pub mod pod;
pub mod remedy;
mod restore;
pub mod round;
pub(crate) mod security;
mod stray;

pub(crate) use driver::{Awaited, Opened, Start, refusal};
pub use error::{NewClusterError, RestoreError, StartError};
pub use identity::{Bootstrap, Identity};
