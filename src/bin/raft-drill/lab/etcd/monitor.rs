//! Records the cluster's actual state, over connections that bypass the proxy and its faults.

use super::client::{Client, within};
use super::wire::LOGIN;
use crate::lab::history::{Change, Election, History, Ms, Role, member_name};
use crate::lab::instances::procfs;
use crate::lab::run::Stage;
use futures_util::stream::{self, StreamExt as _};
use raft_node::proto::etcdserverpb::watch_request::RequestUnion;
use raft_node::proto::etcdserverpb::{
    LeaseLeasesRequest, LeaseLeasesResponse, RangeRequest, RangeResponse, StatusRequest,
    StatusResponse, WatchCreateRequest, WatchRequest,
};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::sleep;

// Members push neither their role nor the end of a lease, so the monitor polls.
const STATUS_INTERVAL: Duration = Duration::from_millis(50);
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
const LEASES_INTERVAL: Duration = Duration::from_millis(200);
const DEADLINE: Duration = Duration::from_secs(1);
/// A member on a busy CI runner may take this long to answer.
pub const BUSY_DEADLINE: Duration = Duration::from_secs(5);
/// The cluster counts as serving between two successful reads only if they are at most this far
/// apart. This avoids blaming a client for a stall of the host.
const PROBE_GAP_MAX: Ms = 600;

/// The id of the leader and the term, as each member reports them.
type Views = Arc<Mutex<Vec<Option<(u64, u64)>>>>;

pub fn start(stage: &Arc<Stage>, clients: &[Client]) {
    let views: Views = Arc::new(Mutex::new(vec![None; clients.len()]));
    for (member, client) in clients.iter().enumerate() {
        tokio::spawn(follow_role(stage.clone(), client.clone(), member, views.clone()));
    }
    tokio::spawn(follow_leases(stage.clone(), clients.to_vec()));
    tokio::spawn(probe(stage.clone(), clients.to_vec()));
    tokio::spawn(follow_changes(stage.clone(), clients.to_vec()));
    tokio::spawn(follow_processes(stage.clone()));
}

async fn follow_processes(stage: Arc<Stage>) {
    loop {
        sleep(LEASES_INTERVAL).await;
        let (now, history) = (stage.now(), &mut *stage.history());
        for process in history.etcd.processes.iter_mut().filter(|process| process.ended.is_none()) {
            process.ended = process.pid.filter(|pid| !procfs::runs(*pid)).map(|_| now);
        }
    }
}

async fn follow_role(stage: Arc<Stage>, client: Client, member: usize, views: Views) {
    loop {
        let asked = stage.now();
        let deadline = if stage.is_unattended { BUSY_DEADLINE } else { DEADLINE / 2 };
        let status = status(&client, deadline).await;
        if let Some(head) = status.as_ref().and_then(|status| status.header) {
            stage.history().etcd.ids[member] = head.member_id;
        }
        let view = status.map(|status| (status.leader, status.raft_term));
        {
            let mut views = views.lock().expect("nothing panics with this lock");
            views[member] = view;
            note_role(&mut stage.history(), &views, stage.voters, member, asked);
        }
        // Poll less often in `lab run`: only the interactive page shows elections in detail.
        let interval = if stage.is_unattended { 3 * STATUS_INTERVAL } else { STATUS_INTERVAL };
        sleep(interval).await;
    }
}

fn note_role(
    history: &mut History,
    views: &[Option<(u64, u64)>],
    voters: usize,
    member: usize,
    at: Ms,
) {
    let ids = history.etcd.ids.clone();
    let claims = |member: usize| views[member].filter(|(id, _)| *id == ids[member]);
    let role = match views[member] {
        None => Role::Unreachable,
        Some((0, _)) => Role::Leaderless,
        Some(_) if claims(member).is_some() => Role::Leader,
        Some(_) => Role::Follower,
    };
    if history.etcd.lanes[member].last().map_or(Role::Unreachable, |(_, last)| *last) != role {
        history.etcd.lanes[member].push((at, role));
    }
    // A deposed leader may still claim the role, so a claim counts only with a quorum.
    let has_quorum =
        |claim| 2 * views[..voters].iter().filter(|view| **view == claim).count() > voters;
    let leader =
        (0..views.len()).find(|index| claims(*index).is_some() && has_quorum(claims(*index)));
    history.etcd.leader = leader;
    if let Some((leader, (_, term))) = leader.zip(leader.and_then(claims))
        && history.etcd.elections.last().is_none_or(|last| last.term < term)
    {
        history.etcd.elections.push(Election { at_ms: at, leader: member_name(leader), term });
    }
}

pub async fn status(client: &Client, deadline: Duration) -> Option<StatusResponse> {
    within(deadline, client.maintenance().status(StatusRequest::default())).await.ok()
}

/// A linearizable read.
pub async fn read(client: &Client, deadline: Duration) -> Option<RangeResponse> {
    let read = RangeRequest { key: vec![0].into(), ..RangeRequest::default() };
    within(deadline, client.kv().range(read)).await.ok()
}

/// Records the periods in which the cluster is available. The time between two consecutive reads
/// counts if both succeed in the same term.
async fn probe(stage: Arc<Stage>, clients: Vec<Client>) {
    let mut previous = None;
    loop {
        sleep(PROBE_INTERVAL).await;
        let Some(leader) = stage.history().etcd.leader else { continue };
        let term = read(&clients[leader], DEADLINE)
            .await
            .and_then(|answer| answer.header)
            .map(|head| head.raft_term);
        let is_same_term = std::mem::replace(&mut previous, term) == term;
        let (now, mut history) = (stage.now(), stage.history());
        match history.etcd.serving.last_mut() {
            _ if term.is_none() => {}
            Some(last) if is_same_term && now - last.end <= PROBE_GAP_MAX => last.end = now,
            _ => history.etcd.serving.push(now..now),
        }
    }
}

async fn follow_leases(stage: Arc<Stage>, clients: Vec<Client>) {
    loop {
        sleep(LEASES_INTERVAL).await;
        let Some(leader) = stage.history().etcd.leader else { continue };
        let list =
            within(DEADLINE, clients[leader].lease().lease_leases(LeaseLeasesRequest {})).await;
        let Ok(LeaseLeasesResponse { leases, .. }) = list else { continue };
        let leases: BTreeSet<i64> = leases.iter().map(|lease| lease.id).collect();
        let now = stage.now();
        let history = &mut *stage.history();
        let ended: Vec<i64> = history.etcd.leases.difference(&leases).copied().collect();
        for id in ended {
            history.etcd.ttls_s.remove(&id);
            if history.admits(size_of::<(i64, Ms)>()) {
                history.etcd.lease_ends.insert(id, now);
            }
        }
        // If a lease reappears, forget that it had ended. It may have been missing only because a
        // newly started leader had not applied the lease's grant yet.
        for id in leases.difference(&history.etcd.leases) {
            history.etcd.lease_ends.remove(id);
        }
        history.etcd.leases = leases;
    }
}

/// Watches all keys at the leader.
async fn follow_changes(stage: Arc<Stage>, clients: Vec<Client>) {
    let mut next = 1;
    loop {
        sleep(STATUS_INTERVAL).await;
        let Some(leader) = stage.history().etcd.leader else { continue };
        let deposed = async {
            while stage.history().etcd.leader == Some(leader) {
                sleep(STATUS_INTERVAL).await;
            }
        };
        tokio::select! {
            _ = read_changes(&stage, &clients[leader], &mut next) => {}
            () = deposed => {}
        }
    }
}

async fn read_changes(stage: &Stage, client: &Client, next: &mut i64) -> Option<()> {
    let create = WatchCreateRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        start_revision: *next,
        ..WatchCreateRequest::default()
    };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    // The requests never end, because a server may end the watch with them.
    let requests = stream::iter([request]).chain(stream::pending());
    let mut responses = client.watch().watch(requests).await.ok()?.into_inner();
    loop {
        let response = responses.message().await.ok()??;
        if response.compact_revision != 0 {
            // Skip the compacted changes. No client is blamed for missing an unrecorded change.
            *next = response.compact_revision;
            return None;
        }
        let mut history = stage.history();
        if response.canceled {
            if !history.course.needs_login {
                history.go_blind(LOGIN);
            }
            return None;
        }
        for event in response.events {
            let is_delete = event.r#type != 0;
            let kv = event.kv?;
            let (revision, key, lease) = (kv.mod_revision, kv.key.to_vec(), kv.lease);
            if history.admits(size_of::<Change>() + key.len()) {
                history.etcd.changes.push(Change {
                    at: stage.now(),
                    revision,
                    key,
                    is_delete,
                    lease,
                });
            }
            *next = revision + 1;
        }
    }
}
