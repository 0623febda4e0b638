//! Selects runs and reports their results: tests, commands, sweeps and shrinking.

pub mod cli;
pub mod own_trials;
pub mod shrink;
pub mod stats;
pub mod sweep;
pub mod trials;
