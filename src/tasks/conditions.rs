//! Records what the console needs and no event reports: conditions, and the times of revisions.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use tokio::runtime::Runtime;

use crate::config::NodeConfig;
use crate::node::clock;
use crate::node::status::conditions::Conditions;
use crate::platform::threads::off_loop;
use crate::server::Server;
use crate::start::security::Security;
use crate::telemetry::metrics::Metrics;

const INTERVAL: Duration = Duration::from_secs(1);

pub(crate) fn start(
    runtime: &Runtime,
    config: &NodeConfig,
    server: &Server,
    metrics: &Arc<Metrics>,
    security: &Security,
) {
    let data_dir = config.data_dir.clone();
    runtime.spawn(record(server.clone(), Arc::clone(metrics), security.clone(), data_dir));
}

async fn record(server: Server, metrics: Arc<Metrics>, security: Security, data_dir: PathBuf) {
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
        handle.conditions().expire(clock::unix_ms());
        handle.conditions().disk_damaged = metrics.disk_damages.get() > 0;
        let archive = metrics.archive.report().map(|mut report| {
            report.error = report.error.as_ref().map(Conditions::excerpt);
            report
        });
        handle.conditions().archive = archive;
        let mut snapshot_bytes = 0;
        if handle.status().lacks_data {
            let data_dir = data_dir.clone();
            snapshot_bytes = off_loop(move || unfinished_bytes(&data_dir)).await.unwrap_or(0);
        }
        handle.conditions().snapshot_bytes = snapshot_bytes;
        tokio::time::sleep(INTERVAL).await;
    }
}

/// The size of the snapshot that still has its temporary name (docs/internals/snapshot.md).
fn unfinished_bytes(data_dir: &Path) -> io::Result<u64> {
    let files = fs::read_dir(data_dir)?.flatten();
    let unfinished = files.filter(|file| file.file_name().to_string_lossy().contains(".tmp-"));
    Ok(unfinished.filter_map(|file| Some(file.metadata().ok()?.len())).max().unwrap_or(0))
}
