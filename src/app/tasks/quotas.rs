//! Keeps `node::space` up to date with the set of voters and the other members' quotas.
//!
//! A quota changes only with a restart. So the members are asked when the configuration changes or
//! a connection is made, and not regularly.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use crate::handlers::PeerReports;
use crate::net::backoff::Backoff;
use crate::node::{Handle, LoadHistory};
use crate::raft::NodeId;

/// How long to wait after a change of members or connections before asking the peers for their
/// quotas. Such changes come in bursts: at a start, and while a new member applies the log.
const DEBOUNCE: Duration = Duration::from_millis(10);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_mins(1);

pub(crate) async fn learn(handle: Handle, peers: Arc<dyn PeerReports>) {
    let local_id = handle.status().node_id;
    let mut changes = handle.member_registry().changes();
    loop {
        let config = handle.membership();
        handle.space().follow(local_id, &config);
        let others = config.members().into_iter().filter(|id| *id != local_id);
        let asking = async {
            sleep(DEBOUNCE).await;
            join_all(others.map(|id| ask(&handle, &*peers, id))).await;
            std::future::pending::<()>().await;
        };
        tokio::select! {
            Ok(()) = changes.changed() => {}
            () = asking => {}
        }
    }
}

async fn ask(handle: &Handle, peers: &dyn PeerReports, id: NodeId) {
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    let report = loop {
        match timeout(CALL_TIMEOUT, peers.report(id, LoadHistory::default())).await {
            Ok(Ok(report)) => break report,
            Ok(Err(_)) | Err(_) => sleep(backoff.wait()).await,
        }
    };
    if let Some(quota) = report.conditions.quota {
        handle.space().learn(id, quota);
    }
}
