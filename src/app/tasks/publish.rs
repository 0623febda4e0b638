//! Publishes this member's name and client address to the cluster.
//!
//! As in etcd they are in the log, so every member knows those of all others, even of members that
//! do not run. Each start requests this once. The leader appends nothing if nothing would change.

use std::time::Duration;

use tracing::{debug, warn};

use crate::net::backoff::Backoff;
use crate::node::{Handle, RequestError};
use crate::raft::{Attributes, Change, ChangeError};
use crate::telemetry::log_detail::detail;

/// The backoff after a refusal: only one change of the membership can be in progress.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// Publishes `attributes`. Ends when the cluster has accepted them, or when the member stops.
pub(crate) async fn publish(handle: Handle, attributes: Attributes, joins_as_replica: bool) {
    let mut status = handle.watch_status();
    let id = handle.status().node_id;
    let mut claims_role = joins_as_replica;
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    loop {
        let turned = status.wait_for(|status| {
            status.shutting_down
                || status.removed
                || status.leader.is_some() && status.applied_at_start
        });
        match turned.await {
            Ok(status) if !status.shutting_down && !status.removed => {}
            Ok(_) | Err(_) => return,
        }
        // Release 0.2.0 drops the mark when its leader accepts a name without one. So a replica
        // repeats the mark, and gets it back after it has run as that release itself.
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
            Err(why) => debug!(%why, "not published yet"),
        }
        tokio::time::sleep(backoff.wait()).await;
    }
}

/// Only a member that has caught up knows its role: it may have been promoted while it was away.
fn warn_of_other_role(is_replica: bool, joins_as_replica: bool) {
    let why = match (is_replica, joins_as_replica) {
        (true, false) => {
            "the log says that this member is a replica. `member promote` changes that"
        }
        (false, true) => {
            "the log says that this member is no replica. A machine becomes a replica when it \
             joins: with an id that was never used (RAFT_NODE_ID) and an empty data directory"
        }
        (true, true) | (false, false) => return,
    };
    warn!(variable = "RAFT_ROLE", why, "a variable has no effect");
}
