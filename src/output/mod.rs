//! What the process tells its operator, whichever command it runs: its log and its exit code.

pub mod exit;
pub mod log;
mod moved;
