//! Calls between members outside of Raft: lease requests, and the console's status reports and
//! leadership transfers.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

use crate::api;
use crate::handlers::{LeaderCalls, PeerContact, PeerReports, TransferCalls};
use crate::kv::LeaseId;
use crate::net::tunnel::Tunnel;
use crate::node::status::conditions::Conditions;
use crate::node::status::load::CountedSample;
use crate::node::{
    CallSample, Event, Handle, LeaseRequest, LeaseTime, LoadHistory, LoadSample, MemberReport,
    NoStore, ReplyChannels, RequestError, TimelineEvent,
};
use crate::proto::CONDITIONS_KEY;
use crate::proto::raft as wire;
use crate::raft::{Index, NodeId, Term};
use crate::transport::{Drain, LeaseReply, PeerCalls, PeerCounts};

/// Calls other members through the transport. Calls fail until the transport has started.
pub(super) struct CallsByTransport(Arc<OnceLock<PeerCalls>>);

impl CallsByTransport {
    pub(super) fn new(calls: Arc<OnceLock<PeerCalls>>) -> Self {
        Self(calls)
    }
}

/// Replies to a lease request of a peer, if this member leads. If there is no reply, the peer
/// repeats the request.
pub(super) async fn answer(
    driver: mpsc::Sender<Event<ReplyChannels>>,
    questions: Vec<wire::LeaseQuestion>,
    peer: LeaseReply,
) {
    let request = |wire::LeaseQuestion { lease, renews }| LeaseRequest {
        lease: LeaseId(lease),
        keep_alive: renews,
    };
    let time = |LeaseTime { granted_ttl_s, remaining_s }| wire::LeaseTime {
        found: true,
        granted_ttl_s,
        remaining_s,
    };
    let (reply, times) = oneshot::channel();
    let event = Event::ForwardedLeaseTimes {
        requests: questions.into_iter().map(request).collect(),
        reply,
        follower: peer.sender(),
        term: peer.term(),
    };
    // The send fails only if the driver has ended, and then the process ends too.
    drop(driver.send(event).await);
    if let Ok(Ok(times)) = times.await {
        peer.send(times.into_iter().map(|found| found.map_or_default(time)).collect());
    }
}

/// Creates the callback that drains this member when a peer is about to remove it.
pub(super) fn drain_of(handle: &Handle<NoStore>) -> Drain {
    let handle = handle.clone();
    Box::new(move || {
        let handle = handle.clone();
        Box::pin(async move { handle.drain().await })
    })
}

impl api::Tunnels for CallsByTransport {
    fn peers(&self) -> Vec<NodeId> {
        let peers = self.0.get().into_iter().flat_map(PeerCalls::counts);
        peers.filter(|peer| peer.connected).map(|peer| peer.id).collect()
    }

    fn open(&self, peer: NodeId) -> BoxFuture<'static, io::Result<Tunnel>> {
        let calls = self.0.get().cloned();
        Box::pin(async move { calls.ok_or(io::ErrorKind::NotConnected)?.open_tunnel(peer).await })
    }
}

impl LeaderCalls for CallsByTransport {
    fn lease_times(
        &self,
        term: Term,
        leader: NodeId,
        requests: Vec<LeaseRequest>,
    ) -> BoxFuture<'static, Result<Vec<Option<LeaseTime>>, RequestError>> {
        let calls = self.0.get().cloned();
        let question = |LeaseRequest { lease, keep_alive }| wire::LeaseQuestion {
            lease: lease.0,
            renews: keep_alive,
        };
        let questions = requests.into_iter().map(question).collect();
        Box::pin(async move {
            let calls = calls.ok_or(RequestError::ConnectionLost)?;
            let times = calls.lease_times(term, leader, questions).await;
            let times = times.map_err(|status| failure(&status))?;
            let time = |time: wire::LeaseTime| {
                let wire::LeaseTime { found, granted_ttl_s, remaining_s } = time;
                found.then_some(LeaseTime { granted_ttl_s, remaining_s })
            };
            Ok(times.into_iter().map(time).collect())
        })
    }
}

impl PeerReports for CallsByTransport {
    fn report(
        &self,
        member: NodeId,
        load: LoadHistory,
    ) -> BoxFuture<'static, Result<MemberReport, String>> {
        let calls = self.0.get().cloned();
        Box::pin(async move {
            let calls = calls.ok_or("this member is starting")?;
            let reply = calls.report(member, load.latest_ms()).await;
            let (metadata, mut reply, _) =
                reply.map_err(|status| status.message().to_owned())?.into_parts();
            load.add_counted(std::mem::take(&mut reply.samples).into_iter().map(load_sample));
            let conditions =
                conditions(&metadata).ok_or("the report's conditions are unreadable")?;
            Ok(member_report(reply, conditions))
        })
    }

    fn has_stopped(&self, member: NodeId) -> bool {
        self.0.get().is_some_and(|calls| calls.has_stopped(member))
    }

    fn contacts(&self) -> Vec<PeerContact> {
        let peers = self.0.get().map_or_default(PeerCalls::counts);
        let contact = |PeerCounts { id, reached, last_contact, .. }| PeerContact {
            id,
            reached,
            last_contact,
        };
        peers.into_iter().map(contact).collect()
    }
}

impl TransferCalls for CallsByTransport {
    fn drain(&self, member: NodeId) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Some(calls) = self.0.get() {
                // Ignore a failure: it means that the member is down.
                drop(calls.drain(member).await);
            }
        })
    }

    fn transfer(&self, leader: NodeId, target: NodeId) -> BoxFuture<'_, Result<(), RequestError>> {
        Box::pin(async move {
            let calls = self.0.get().ok_or(RequestError::ConnectionLost)?;
            let outcome = calls.request_transfer(leader, Some(target)).await;
            outcome.map_err(|status| match status.code() {
                // Report `NotLeader` if the leader cannot confirm this member as the sender,
                // because the client then has to ask that leader directly.
                Code::PermissionDenied => RequestError::NotLeader,
                _ => failure(&status),
            })
        })
    }
}

/// Reads a member's conditions (health facts such as free disk space) from the response metadata.
fn conditions(metadata: &MetadataMap) -> Option<Conditions> {
    serde_json::from_slice(&metadata.get_bin(CONDITIONS_KEY)?.to_bytes().ok()?).ok()
}

fn member_report(reply: wire::ReportReply, conditions: Conditions) -> MemberReport {
    let event =
        |wire::ReportEvent { at_ms, term, text }| TimelineEvent { at_ms, term: Term(term), text };
    let match_index =
        |wire::MatchIndex { member, index }| Some((NodeId::new(member)?, Index(index)));
    let match_indexes: BTreeMap<_, _> =
        reply.match_indexes.into_iter().filter_map(match_index).collect();
    MemberReport {
        version: reply.version,
        role: reply.role,
        term: Term(reply.term),
        commit_index: Index(reply.commit_index),
        applied_index: Index(reply.applied_index),
        uptime: Duration::from_millis(reply.uptime_ms),
        log_bytes: reply.log_bytes,
        match_indexes: Arc::new(match_indexes),
        revision: reply.revision,
        data_bytes: reply.data_bytes,
        quota_bytes: reply.quota_bytes,
        alive: reply.alive,
        ready: reply.ready,
        leader_confirmed: reply.leader_confirmed,
        shutting_down: reply.shutting_down,
        events: reply.events.into_iter().map(event).collect(),
        conditions,
    }
}

fn load_sample(sample: wire::LoadSample) -> CountedSample {
    let calls = |sample: Option<wire::CallSample>| {
        let wire::CallSample { calls, p50_us, p99_us } = sample.unwrap_or_default();
        CallSample { calls, p50_us, p99_us }
    };
    let load = LoadSample {
        at_ms: sample.at_ms,
        reads: calls(sample.reads),
        writes: calls(sample.writes),
        syncs: calls(sample.syncs),
        connections: sample.connections,
        watches: sample.watches,
        leases: sample.leases,
    };
    CountedSample { load, failed_calls: sample.failed_calls }
}

/// Converts the error of a call to another member.
fn failure(status: &Status) -> RequestError {
    match status.code() {
        Code::FailedPrecondition => RequestError::NotLeader,
        Code::ResourceExhausted => RequestError::TooManyRequests,
        // The member could not be reached, or is no longer the leader.
        _ => RequestError::ConnectionLost,
    }
}
