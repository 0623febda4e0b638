//! `/status`: the state of this member as JSON.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Response};
use serde::Serialize;

use crate::handlers::PeerContact;
use crate::kv::Alarm;
use crate::node::replica_lag::ReplicaLag;
use crate::node::{Member, Status};
use crate::telemetry::metrics::ArchiveReport;

use super::Admin;
use super::health::alarm_name;

/// One entry of the member list, as the local member sees it.
#[derive(Debug, Serialize)]
#[expect(clippy::struct_excessive_bools, reason = "scripts read each flag by name")]
struct MemberView {
    id: u64,
    name: String,
    peer_addr: String,
    client_addrs: Vec<String>,
    learner: bool,
    replica: bool,
    /// How far the member is behind. Null unless it is a replica that has reported its lag.
    lag: Option<LagView>,
    leader: bool,
    this: bool,
}

/// How far a replica is behind.
#[derive(Debug, Serialize)]
pub(super) struct LagView {
    /// A lower bound on the number of revisions that the replica lacks.
    revisions: u64,
    /// An upper bound on the age of the replica's data. Null if the age is unknown.
    seconds: Option<f64>,
}

impl From<ReplicaLag> for LagView {
    fn from(ReplicaLag { revisions, ms }: ReplicaLag) -> Self {
        Self { revisions, seconds: ms.map(|ms| Duration::from_millis(ms).as_secs_f64()) }
    }
}

/// The state of the local member's connection to one peer.
#[derive(Debug, Serialize)]
struct PeerView {
    id: u64,
    /// Whether a connection to the peer is open, and the peer has sent a message recently.
    reached: bool,
    /// The time since the peer's last message. Null if none has arrived since this member started.
    last_contact_seconds: Option<f64>,
    /// The peer's match index. Null unless this member is the leader.
    match_index: Option<u64>,
}

/// The response of `/status`.
#[expect(clippy::struct_excessive_bools, reason = "the console reads each flag by name")]
#[derive(Debug, Serialize)]
struct StatusView {
    name: String,
    node_id: u64,
    /// The cluster id in hexadecimal, as etcd prints it. Many JSON parsers would round a number.
    cluster_id: String,
    /// The version of etcd whose API is served.
    version: &'static str,
    /// The version of this program.
    node_version: &'static str,
    node_commit: Option<&'static str>,
    role: &'static str,
    replica: bool,
    /// How far this member is behind. Null unless it is a replica.
    lag: Option<LagView>,
    term: u64,
    leader: Option<u64>,
    commit_index: u64,
    applied_index: u64,
    last_index: u64,
    /// The size of the log since the latest snapshot.
    log_bytes: u64,
    revision: i64,
    compact_revision: i64,
    db_size_bytes: u64,
    proposals_pending: usize,
    alive: bool,
    ready: bool,
    applied_at_start: bool,
    disk_stalled: bool,
    disk_hung: bool,
    commit_stalled: bool,
    /// The index of the first entry that this release does not understand. The member has stopped
    /// applying just before that entry.
    halted_before: Option<u64>,
    leader_confirmed: bool,
    leader_priority: u16,
    shutting_down: bool,
    members: Vec<MemberView>,
    peers: Vec<PeerView>,
    alarms: Vec<AlarmView>,
    /// The state of the archive. Null if archiving is off.
    archive: Option<ArchiveReport>,
}

/// An active alarm, according to the local store.
#[derive(Debug, Serialize)]
struct AlarmView {
    member: u64,
    alarm: &'static str,
}

fn alarm_view(alarm: Alarm) -> AlarmView {
    AlarmView { member: alarm.member, alarm: alarm_name(alarm.kind) }
}

pub(super) async fn show(State(admin): State<Admin>) -> Response {
    const NO_STORE: HeaderValue = HeaderValue::from_static("no-store");
    let view = view(&admin);
    ([(header::CACHE_CONTROL, NO_STORE)], Json(view)).into_response()
}

/// Describes the connection to every member except the local one.
fn peers(members: &[Member], contacts: &[PeerContact], status: &Status) -> Vec<PeerView> {
    let others = members.iter().filter(|member| member.id != status.node_id);
    let peer = |member: &Member| {
        let contact = contacts.iter().find(|contact| contact.id == member.id);
        let last_contact = contact.and_then(|contact| contact.last_contact);
        PeerView {
            id: member.id.get(),
            reached: contact.is_some_and(|contact| contact.reached),
            last_contact_seconds: last_contact.map(|time| time.as_secs_f64()),
            match_index: status.match_indexes.get(&member.id).map(|index| index.0),
        }
    };
    others.map(peer).collect()
}

fn view(admin: &Admin) -> StatusView {
    let Admin { server, overview, versions, .. } = admin;
    let handle = server.handle();
    let status = handle.status();
    let store = handle.figures().summary();
    let members = handle.members();
    let peers = peers(&members, &overview.contacts(), &status);
    let member_view = |member: Member| MemberView {
        lag: overview.replica_lag(&member).map(LagView::from),
        leader: status.leader == Some(member.id),
        this: member.id == status.node_id,
        id: member.id.get(),
        name: member.name,
        peer_addr: member.peer_addr,
        client_addrs: member.client_addrs,
        learner: member.learner,
        replica: member.replica,
    };
    StatusView {
        name: status.name.to_string(),
        node_id: status.node_id.get(),
        cluster_id: format!("{:x}", status.cluster_id),
        version: versions.server,
        node_version: versions.node,
        node_commit: crate::version::commit(),
        role: status.role.as_str(),
        replica: status.replica,
        lag: handle.replica_lag().map(LagView::from),
        term: status.term.0,
        leader: status.leader.map(crate::raft::NodeId::get),
        commit_index: status.commit.0,
        applied_index: status.applied.0,
        last_index: status.last_index.0,
        log_bytes: status.log_bytes,
        revision: store.revision,
        compact_revision: store.compacted_revision,
        db_size_bytes: store.size_bytes,
        proposals_pending: status.proposals_pending,
        alive: status.alive,
        ready: status.is_ready(),
        applied_at_start: status.applied_at_start,
        disk_stalled: status.disk_stalled,
        disk_hung: status.disk_hung,
        commit_stalled: status.commit_stalled,
        halted_before: status.halted_before.map(|index| index.0),
        leader_confirmed: status.leader_confirmed,
        leader_priority: handle.leadership().rank().priority.0,
        shutting_down: status.shutting_down,
        members: members.into_iter().map(member_view).collect(),
        peers,
        alarms: server.known_alarms().into_iter().map(alarm_view).collect(),
        archive: handle.conditions().archive.clone(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use serde_json::json;

    use super::*;
    use crate::raft::{Index, NodeId};

    #[test]
    fn status_route_lists_a_peer_that_was_never_reached() {
        let [local, reached, silent] = [1, 2, 3].map(|id| NodeId::new(id).expect("positive"));
        let member = |id| Member {
            id,
            name: String::new(),
            peer_addr: String::new(),
            client_addrs: Vec::new(),
            learner: false,
            replica: false,
        };
        let last_contact = Some(Duration::from_millis(250));
        let contacts = [PeerContact { id: reached, reached: true, last_contact }];
        let match_indexes = Arc::new(BTreeMap::from([(reached, Index(9))]));
        let status = Status { match_indexes, ..Status::leading(local) };
        let peers = peers(&[local, reached, silent].map(member), &contacts, &status);
        let expected = json!([
            {"id": 2, "reached": true, "last_contact_seconds": 0.25, "match_index": 9},
            {"id": 3, "reached": false, "last_contact_seconds": null, "match_index": null},
        ]);
        assert_eq!(serde_json::to_value(peers).expect("JSON"), expected);
    }
}
