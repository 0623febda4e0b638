//! One simulated host: its settings, its volume, the platform for the production startup code, and
//! the running member.

pub mod env;
pub mod life;
pub mod platform;
pub mod process;
pub mod volume;
