//! Records what the console needs and no event reports: conditions, and the times of revisions.

use std::sync::Arc;
use std::time::Duration;

use crate::node::clock;
use crate::server::Server;
use crate::start::security::Security;
use crate::telemetry::metrics::Metrics;

const INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn record(server: Server, metrics: Arc<Metrics>, security: Security) {
    let handle = server.handle();
    loop {
        // A member that catches up would give old revisions new times.
        if handle.status().applied_at_start {
            let revision = handle.figures().revision();
            server.revision_times().note(clock::unix_ms(), revision);
        }
        let certificates = [("client", &security.clients), ("peer", &security.peers)]
            .into_iter()
            .filter_map(|(name, port)| Some((name.to_owned(), port.as_ref()?.expires_s()?)))
            .collect();
        handle.conditions().certificates = certificates;
        handle.conditions().disk_damaged = metrics.disk_damages.get() > 0;
        tokio::time::sleep(INTERVAL).await;
    }
}
