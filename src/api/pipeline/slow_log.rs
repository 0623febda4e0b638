//! The log of slow requests. Each entry has the size of the request, its client, and how long each
//! stage took.
//!
//! The number of entries is limited, because every request is slow when a disk hangs.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tracing::warn;

use crate::os::sync::MutexExt;
use crate::telemetry::log_limit::LogLimit;
use crate::telemetry::stages::{Stage, Stages};
use crate::telemetry::trace::Call;

/// Maximum log lines for one method in a period.
const BURST: u32 = 5;
const PERIOD: Duration = Duration::from_secs(10);

/// The log of slow requests. Clones share the rate limit.
#[derive(Clone)]
pub struct SlowLog(Arc<Inner>);

struct Inner {
    threshold: Duration,
    /// Limits the rate of log lines for each pair of service and method.
    limit: Mutex<LogLimit<(&'static str, &'static str)>>,
}

impl SlowLog {
    /// Logs requests that take `threshold` or longer.
    pub fn new(threshold: Duration) -> Self {
        let limit = Mutex::new(LogLimit::new(BURST, PERIOD));
        Self(Arc::new(Inner { threshold, limit }))
    }

    pub(super) fn is_slow(&self, took: Duration) -> bool {
        took >= self.0.threshold
    }

    /// Logs `call`, with the time spent in each of its `stages`.
    pub(crate) fn report(&self, call: &Call, client: Option<SocketAddr>, stages: Stages) {
        let Call { service, method, began, ended, code, request_bytes, response_bytes } = *call;
        let mut limit = self.0.limit.locked();
        let Some(suppressed) = limit.admit((service, method), ended) else { return };
        drop(limit);
        let suppressed = (suppressed > 0).then_some(suppressed);
        let stages = stages.entering(Stage::Other, ended);
        let spent_ms = |stage| stages.spent(stage).as_millis() as u64;
        warn!(
            method = format!("{service}/{method}"),
            client = client.map(tracing::field::display),
            took_ms = (ended - began).as_millis() as u64,
            arrival_ms = spent_ms(Stage::Arrival),
            admission_ms = spent_ms(Stage::Admission),
            read_index_ms = spent_ms(Stage::ReadIndex),
            commit_ms = spent_ms(Stage::Commit),
            apply_ms = spent_ms(Stage::Apply),
            other_ms = spent_ms(Stage::Other),
            request_bytes,
            response_bytes,
            code = ?code,
            suppressed,
            "slow request"
        );
    }
}
