//! One host: its settings and its volume, the platform on which the production start runs, and the
//! member that results.

pub mod env;
pub mod life;
pub mod platform;
pub mod process;
pub mod volume;
