//! Metrics, traces and the log.

pub mod log_limit;
pub mod metrics;
pub mod stages;
pub mod trace;
