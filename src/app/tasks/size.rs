//! Removes the members of surplus pods after a scale-down. [`size`] decides which are surplus.
//!
//! A member looks up the declared size in DNS only if its own pod is deleted, or if it leads and
//! cannot reach the member of the last pod. So a healthy cluster sends no query, and no stale
//! answer is cached when a scale-down begins.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::config::Pod;
use crate::handlers::{PeerReports, Server};
use crate::node::{Handle, LoadHistory, RequestError};
use crate::os::threads::off_loop;
use crate::raft::{Change, NodeId};
use crate::start::pod::declaration::{declared_last, is_deleted};
use crate::start::pod::size::{self, PodMember, PodState};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn follow(pod: Pod, server: Server, peers: Arc<dyn PeerReports>) {
    let handle = server.handle();
    let mut known_since: BTreeMap<NodeId, Instant> = BTreeMap::new();
    let mut failure = None;
    loop {
        let local_pod = pod.clone();
        let is_deleted = off_loop(move || Ok(is_deleted(&local_pod))).await.unwrap_or(false);
        handle.conditions().is_deleted = is_deleted;
        let members = handle.members().into_iter().filter_map(|member| {
            let (id, ordinal) = (member.id, pod.address.ordinal_of(&member.peer_addr)?);
            let known_for = known_since.entry(id).or_insert_with(Instant::now).elapsed();
            Some(PodMember { id, ordinal, known_for, state: None })
        });
        let members: Vec<PodMember> = members.collect();
        known_since.retain(|id, _| members.iter().any(|member| member.id == *id));
        let last = members.iter().max_by_key(|member| member.ordinal).map(|member| member.id);
        let misses_last = handle.status().leader_confirmed
            && peers.contacts().iter().any(|peer| Some(peer.id) == last && !peer.reached);
        if is_deleted || misses_last {
            let latest = remove_surplus(&pod, &server, &*peers, members).await.err();
            let latest = latest.map(|why| why.to_string());
            if let Some(why) = latest.as_ref().filter(|_| latest != failure) {
                warn!(why, "could not remove the members of surplus pods; retrying");
            }
            failure = latest;
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn remove_surplus(
    pod: &Pod,
    server: &Server,
    peers: &dyn PeerReports,
    mut members: Vec<PodMember>,
) -> Result<(), RequestError> {
    let handle = server.handle();
    let declared = declared_last(pod, members.iter().map(|member| member.ordinal).collect()).await;
    let Some(last) = declared.filter(|last| members.iter().any(|member| member.ordinal > *last))
    else {
        return Ok(());
    };
    join_all(
        members.iter_mut().map(async |member| member.state = state(handle, peers, member.id).await),
    )
    .await;
    let surplus = size::surplus(last, &members);
    if !surplus.is_empty() {
        join_all(surplus.iter().map(|id| server.drain(*id))).await;
        handle.change_membership(surplus.into_iter().map(Change::Remove).collect()).await?;
        info!(
            "scale-down: removed the members of all pods numbered higher than {}",
            pod.address.name_of(last)
        );
    }
    Ok(())
}

async fn state(handle: &Handle, peers: &dyn PeerReports, id: NodeId) -> Option<PodState> {
    let report = if id == handle.status().node_id {
        handle.report()
    } else {
        timeout(REPORT_TIMEOUT, peers.report(id, LoadHistory::default())).await.ok()?.ok()?
    };
    let is_deleted = report.conditions.is_deleted;
    Some(PodState { is_ready: report.ready, is_deleted, uptime: report.uptime })
}
