//! The commands of the binary that start no member.

mod archive;
mod check;
mod command_line;
mod doctor;
mod health;
mod inspect;
mod kubernetes;
mod neighbour;
mod outcome;

pub(crate) use check::check;
pub use command_line::{inspect, run, version};
pub use health::health;
