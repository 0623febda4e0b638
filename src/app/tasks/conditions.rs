//! Polls two things for the console, because no event announces their changes: the member's
//! conditions (such as free disk space), and the time at which the store reached each revision.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::handlers::Server;
use crate::node::clock;
use crate::node::status::conditions::Conditions;
use crate::os::timer::sleep_aligned;
use crate::start::security::Security;
use crate::telemetry::metrics::Metrics;
use crate::transport::PeerCalls;

const INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn record(
    server: Server,
    metrics: Arc<Metrics>,
    security: Security,
    calls: Arc<OnceLock<PeerCalls>>,
) {
    let handle = server.handle();
    loop {
        // Record no times while the member catches up: old revisions would get the current time.
        if handle.status().applied_at_start {
            let revision = handle.figures().revision();
            server.revision_times().note(clock::unix_ms(), revision);
        }
        let certificates = [("client", &security.clients), ("peer", &security.peers)]
            .into_iter()
            .filter_map(|(name, port)| Some((name.to_owned(), port.as_ref()?.expires_s()?)))
            .collect();
        handle.conditions().certificates = certificates;
        handle.conditions().expire(clock::unix_ms());
        handle.conditions().disk_damaged = metrics.disk_damages.get() > 0;
        let archive = metrics.archive.report().map(|mut report| {
            report.error = report.error.as_ref().map(Conditions::excerpt);
            report
        });
        handle.conditions().archive = archive;
        handle.conditions().snapshot_bytes = calls.get().map_or(0, PeerCalls::snapshot_bytes);
        sleep_aligned(INTERVAL).await;
    }
}
