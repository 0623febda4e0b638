//! What a process has only once, whichever command it runs: its log and its exit code.

pub mod exit;
pub mod log;
