//! The memory budgets of requests in progress. Streams and unary calls have separate budgets, so a
//! client with many watches can still write.

use std::sync::Arc;

use crate::net::budget::{FairBudget, Held};
use crate::net::listener::ClientConnection;
use crate::telemetry::metrics::{Metrics, RequestMetrics};

use super::request_body::RequestKind;

/// The default size of each budget. It is enough for all requests of one connection.
const BUDGET_BYTES: usize = 256 << 20;

/// Clones share the budgets.
#[derive(Clone)]
pub(crate) struct RequestBudgets {
    calls: Arc<FairBudget>,
    streams: Arc<FairBudget>,
}

impl RequestBudgets {
    /// Two budgets of `bytes` each, which are reported in `metrics`.
    pub(crate) fn new(bytes: u64, metrics: &Metrics) -> Self {
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        let calls = budget(bytes, metrics.calls.clone());
        Self { calls, streams: budget(bytes, metrics.streams.clone()) }
    }

    pub(super) fn of(&self, kind: RequestKind) -> &FairBudget {
        match kind {
            RequestKind::Single => &self.calls,
            RequestKind::Stream => &self.streams,
        }
    }

    /// An empty reservation, which counts towards the share of `connection`.
    pub(super) fn reservation(&self, connection: &ClientConnection, kind: RequestKind) -> Held {
        match kind {
            RequestKind::Single => Held::empty(&self.calls, &connection.calls),
            RequestKind::Stream => Held::empty(&self.streams, &connection.streams),
        }
    }
}

impl Default for RequestBudgets {
    fn default() -> Self {
        let [calls, streams] = [(); 2].map(|()| budget(BUDGET_BYTES, RequestMetrics::default()));
        Self { calls, streams }
    }
}

fn budget(bytes: usize, metrics: RequestMetrics) -> Arc<FairBudget> {
    Arc::new(FairBudget::new(bytes, bytes / 2).counted_in(metrics.memory_bytes, metrics.refused))
}
