//! The commands of the binary that start no member.

mod archive;
mod check;
pub mod client;
mod command_line;
mod completions;
mod doctor;
mod health;
mod inspect;
mod kubernetes;
mod local_member;
mod outcome;
mod path_argument;
mod pod_check;
mod preview;
pub mod revert;

pub(crate) use check::check;
pub use command_line::{run, version};
pub use completions::completions;
pub use outcome::answer;
pub use path_argument::local_path;
