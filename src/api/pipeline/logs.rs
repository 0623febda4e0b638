//! The logs and traces of calls to the client port, in one type.

use crate::telemetry::trace::Tracer;

use super::audit::AuditLog;
use super::slow_log::SlowLog;

/// The logs that the client port keeps of its calls.
#[derive(Clone, Default)]
pub struct CallLogs {
    /// Of administrative calls.
    pub audit: Option<AuditLog>,
    /// Of slow calls.
    pub slow: Option<SlowLog>,
    /// Traces of some calls, for a collector.
    pub traces: Option<Tracer>,
}
