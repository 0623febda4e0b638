//! Tells `node::space` who votes, and the quota of each other member.
//!
//! A quota changes only with a restart. So the members are asked when the configuration changes or
//! a connection is made, and not regularly.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use crate::handlers::PeerReports;
use crate::net::backoff::Backoff;
use crate::node::space::Quota;
use crate::node::{Handle, LoadHistory};
use crate::raft::NodeId;

/// Changes come in bursts: at a start, and while a new member applies the log.
const DEBOUNCE: Duration = Duration::from_millis(10);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_mins(1);

pub(crate) async fn learn(handle: Handle, peers: Arc<dyn PeerReports>) {
    let (own, mut changes) = (handle.status().node_id, handle.member_registry().changes());
    loop {
        let config = handle.membership();
        handle.space().follow(own, &config);
        let others = config.members().into_iter().filter(|id| *id != own);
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
    // Release 0.2.0 reports only the present size of its quota, and 0.1.0 nothing.
    let fixed = (report.quota_bytes > 0).then(|| Quota::fixed(report.quota_bytes));
    if let Some(quota) = report.conditions.quota.or(fixed) {
        handle.space().learn(id, quota);
    }
}
