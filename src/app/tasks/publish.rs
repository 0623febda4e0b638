//! Publishes this member's name and client address to the cluster.
//!
//! As in etcd, names and addresses are stored in the log, so they are known even for members that
//! are down. A member publishes once per start. The leader appends no entry if nothing would
//! change.

use std::time::Duration;

use tracing::{debug, warn};

use crate::net::backoff::Backoff;
use crate::node::{Handle, RequestError};
use crate::raft::{Attributes, Change, ChangeError};
use crate::telemetry::log_detail::detail;

/// The initial backoff after the cluster has refused to publish this member's attributes. Refusals
/// are normal, because only one membership change can be in progress.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// Publishes `attributes`. Ends when the cluster has accepted them, or when the member stops.
pub(crate) async fn publish(handle: Handle, attributes: Attributes, joins_as_replica: bool) {
    let mut status = handle.watch_status();
    let id = handle.status().node_id;
    let mut claims_role = joins_as_replica;
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    loop {
        let ready_or_stopping = status.wait_for(|status| {
            status.shutting_down
                || status.removed
                || status.leader.is_some() && status.applied_at_start
        });
        match ready_or_stopping.await {
            Ok(status) if !status.shutting_down && !status.removed => {}
            Ok(_) | Err(_) => return,
        }
        // Publish the replica flag also if only `RAFT_ROLE` claims it, because that is how a
        // learner without the flag becomes a replica.
        let is_replica =
            handle.status().replica || (claims_role && handle.membership().stays_learner(id));
        let marked = if is_replica { attributes.clone().of_replica() } else { attributes.clone() };
        let change = Change::Publish { id, attributes: marked };
        match handle.change_membership(vec![change]).await {
            Ok(()) => {
                let Attributes { name, client_addr } = &attributes;
                detail!(name, client_addr, "published");
                warn_of_other_role(is_replica, joins_as_replica);
                return;
            }
            Err(RequestError::Change(ChangeError::NoChange) | RequestError::Stopped) => return,
            Err(RequestError::Change(ChangeError::TooMany)) => claims_role = false,
            Err(why) => debug!(%why, "could not publish this member's name and address; retrying"),
        }
        tokio::time::sleep(backoff.wait()).await;
    }
}

/// Warns if `RAFT_ROLE` differs from the member's role in the log. Call this only after the member
/// has caught up, because it may have been promoted while it was down.
fn warn_of_other_role(is_replica: bool, joins_as_replica: bool) {
    let why = match (is_replica, joins_as_replica) {
        (true, false) => {
            "the log says that this member is a replica. Use `member promote` to make it a voter"
        }
        (false, true) => {
            "the log says that this member is no replica. A node can become a replica only when it \
             joins, with an unused RAFT_NODE_ID and an empty data directory"
        }
        (true, true) | (false, false) => return,
    };
    warn!(variable = "RAFT_ROLE", why, "a variable has no effect");
}
