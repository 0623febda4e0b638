//! Metrics, traces and the log.

pub(crate) mod causes;
pub(crate) mod condition_log;
pub(crate) mod log_detail;
pub mod log_limit;
pub mod metrics;
pub mod stages;
pub mod times;
pub mod trace;
