//! The instances of the application.

pub mod command;
pub mod compose;
pub mod processes;
pub mod procfs;
pub mod relay;
