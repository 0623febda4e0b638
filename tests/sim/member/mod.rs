//! A simulated member: its process, its workers, and the operations that it serves.

pub mod process;
pub mod processes;
pub mod rejoining;
pub mod service;
pub mod transfers;
pub mod workers;
