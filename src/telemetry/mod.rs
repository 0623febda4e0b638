//! Metrics, traces and the log.

pub(crate) mod causes;
pub(crate) mod condition_log;
pub(crate) mod log_detail;
pub(crate) mod log_limit;
pub mod metrics;
pub(crate) mod stages;
pub(crate) mod times;
pub(crate) mod trace;
