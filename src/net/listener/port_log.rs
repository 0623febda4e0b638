//! The log lines and counts about a port's connections.

use std::net::IpAddr;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use tracing::warn;

use crate::os::sync::MutexExt;
use crate::telemetry::log_limit::LogLimit;
use crate::telemetry::metrics::PortMetrics;

/// The minimum time between two log lines about a full port, or about one sender.
pub(super) const LOG_INTERVAL: Duration = Duration::from_mins(1);

/// The key by which log lines are rate-limited: the message, the reason, and the client's address.
type Line = (&'static str, Option<String>, Option<IpAddr>);

#[derive(Debug)]
pub(super) struct PortLog {
    /// The name of the port in the log.
    pub(super) port: &'static str,
    pub(super) counts: PortMetrics,
    logged: Mutex<LogLimit<Line>>,
}

impl PortLog {
    pub(super) fn new(port: &'static str, counts: PortMetrics) -> Self {
        Self { port, counts, logged: Mutex::new(LogLimit::new(1, LOG_INTERVAL)) }
    }

    /// Logs an action against a connection of `sender`, rate-limited.
    pub(super) fn warn(&self, sender: Option<IpAddr>, what: &'static str, why: Option<String>) {
        let key = (what, why, sender);
        let admitted = self.logged.locked().admit(key.clone(), Instant::now());
        let Some(suppressed) = admitted else { return };
        let sender = sender.map(|sender| sender.to_string());
        let suppressed = (suppressed > 0).then_some(suppressed);
        warn!(port = self.port, sender, why = key.1, suppressed, "{what}");
    }
}
