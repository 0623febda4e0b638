//! Tests of the client and peer ports, with generated clients on loopback. The member has the real
//! [`Handle`], but a fake driver that either applies each proposal at once or reports "no leader".

use std::net::SocketAddr;
use std::sync::{Arc, RwLock};
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio_stream::StreamExt;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{self, Channel, Endpoint};
use tonic::{Code, Request, Status};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;
use tonic_prost::ProstCodec;
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;

use crate::handlers::{self, Caller, Consistency, Outcome, Server};
use crate::kv;
use crate::net::dial::Dialer;
use crate::node::{
    self, Applied, Event, Handle, Limits, Member, ReplyChannels, RequestError, TestEnds,
};
use crate::os::sync::RwLockExt;
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::cluster_client::ClusterClient;
use crate::proto::etcdserverpb::kv_client::KvClient;
use crate::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use crate::proto::node::Empty;
use crate::proto::node::node_registration_client::NodeRegistrationClient;
use crate::raft::{Index, NodeId, Role, Term};
use crate::telemetry::metrics::{Constants, Format, Metrics, RpcKind};

use super::pipeline::methods::{LEARNER, METHODS, Method};

mod auth;
mod failover;
mod health;
mod leases;
mod old_tokens;
mod range_stream;
mod registration;
mod requests;
mod watches;

/// The older version of reflection.
mod v1alpha {
    pub(crate) use tonic_reflection::pb::v1alpha::ServerReflectionRequest;
    pub(crate) use tonic_reflection::pb::v1alpha::server_reflection_client::ServerReflectionClient;
    pub(crate) use tonic_reflection::pb::v1alpha::server_reflection_request::MessageRequest;
    pub(crate) use tonic_reflection::pb::v1alpha::server_reflection_response::MessageResponse;
}

const CLUSTER_ID: u64 = 0xc1;
const REQUEST_BYTES_MAX: usize = Limits::for_tests().request_bytes_max;
const RESPONSE_MEMORY_BYTES: u64 = 1 << 20;

/// One member without Raft. Its tasks end with the test's runtime.
struct TestServer {
    handle: Handle,
    server: Server,
    status: Arc<watch::Sender<Arc<node::Status>>>,
    client: Channel,
    peer: Channel,
    metrics: Arc<Metrics>,
    /// The service of the client port, for calls without a socket.
    service: super::ClientService,
    /// The lines of the audit log.
    audited: std::sync::mpsc::Receiver<String>,
}

impl TestServer {
    /// Makes the member a permanent learner, as if an operator had added it as one.
    fn become_learner(&self) {
        let mut config = crate::raft::Configuration::of_voters(NodeId::new(2));
        config.learners.extend(NodeId::new(1));
        self.handle.member_registry().set(&config);
        self.become_unready(|status| status.learner = true);
    }

    fn become_unready(&self, change: fn(&mut node::Status)) {
        self.status.send_modify(|status| change(Arc::make_mut(status)));
    }
}

/// Starts a member that is the leader if `leads` is true, and is leaderless otherwise.
async fn member(leads: bool) -> TestServer {
    let id = NodeId::new(1).expect("positive");
    let machine = Arc::new(RwLock::new(kv::Machine::new()));
    let members = vec![Member {
        id,
        name: "node1".to_owned(),
        peer_addr: "node1:5001".to_owned(),
        client_addrs: vec!["node1:2379".to_owned()],
        learner: false,
        replica: false,
    }];
    let (handle, ends) = Handle::for_tests(Arc::clone(&machine), members);
    // Set a lag limit, so that the member counts as stale if a test makes it a replica: its lag is
    // unknown here. Other roles ignore the limit.
    let handle = handle.with_lag_max(Some(Duration::from_secs(1)));
    let TestEnds { requests, status, .. } = ends;
    status.send_replace(Arc::new(node::Status {
        role: if leads { Role::Leader } else { Role::PreCandidate },
        leader: leads.then_some(id),
        leader_confirmed: leads,
        ..node::Status::leading(id)
    }));
    tokio::spawn(drive(requests, machine, leads));

    let metrics = Arc::new(Metrics::of(Constants::default(), super::rpc_names()));
    let rpcs = Arc::clone(&metrics.rpcs);
    let (work, to_do) = std::sync::mpsc::sync_channel(8);
    std::thread::spawn(move || to_do.into_iter().map(|work: handlers::Work| work()).count());
    let memory = handlers::ResponseMemory::new(RESPONSE_MEMORY_BYTES, work);
    tokio::spawn(memory.clone().cancel_stalled());
    let pages = axum::Router::new();
    let names = super::Names::default();
    let schemes = super::Schemes { peers: super::Scheme::Http, clients: super::Scheme::Http };
    let (lines, audited) = std::sync::mpsc::channel();
    let audit = super::AuditLog::new(move |line| {
        // The test may have dropped the receiver.
        let _ = lines.send(String::from_utf8_lossy(line).into_owned());
    });
    let logs = super::CallLogs { audit: Some(audit), ..super::CallLogs::default() };
    let server = Server::new(handle.clone(), memory)
        .with_authentication(handlers::Tokens::signed(auth::TOKEN_TTL), auth::passwords());
    tokio::spawn(server.watches().clone().run());
    tokio::spawn(server.leases().clone().run());
    tokio::spawn(server.health().clone().run());
    let service = super::client_service(server.clone(), |_| pages, rpcs, names, schemes, logs);
    let (client_addr, incoming) = listen().await;
    let serving = transport::Server::builder().accept_http1(true);
    tokio::spawn(serving.serve_with_incoming(service.clone(), incoming));
    let (peer_addr, incoming) = listen().await;
    let request_vote: super::RequestVote = Box::new(|candidate, term| {
        Box::pin(async move { Ok(candidate.get() == 1 && term > Term(5)) })
    });
    let services = tonic::service::Routes::default();
    let membership = handlers::Membership::new(handle.without_store());
    let routes = super::peer_routes(membership, registration::guards(), request_vote, services);
    let serving = transport::Server::builder().add_routes(routes);
    tokio::spawn(serving.serve_with_incoming(incoming));
    TestServer {
        handle,
        server,
        status: Arc::new(status),
        client: connect(client_addr).await,
        peer: connect(peer_addr).await,
        metrics,
        service,
        audited,
    }
}

async fn drive(
    mut inbox: mpsc::Receiver<Event<ReplyChannels>>,
    machine: Arc<RwLock<kv::Machine>>,
    leads: bool,
) {
    let mut index = 0;
    while let Some(event) = inbox.recv().await {
        match event {
            Event::Propose { reply, .. } if !leads => {
                drop(reply.send(Err(RequestError::NoLeader)));
            }
            Event::Read { reply } if !leads => {
                let _ = reply.send(Err(RequestError::NoLeader));
            }
            Event::Propose { data, reply } => {
                index += 1;
                let command = kv::Envelope::decode(&data).expect("encoded by the handle");
                let mut machine = machine.write_locked();
                let answer = machine.apply_and_answer(kv::LogPosition { term: 5, index }, command);
                machine.compact_step(0);
                drop(reply.send(Ok(Applied {
                    answer,
                    index: Index(index),
                    term: Term(5),
                    batch_began: None,
                })));
            }
            Event::Read { reply } => {
                let _ = reply.send(Ok(()));
            }
            Event::LeaseTimes { requests, reply } => {
                let machine = machine.read_locked();
                let time = |request: &node::LeaseRequest| {
                    let ttl_s = machine.store().lease(request.lease)?.ttl_s;
                    Some(node::LeaseTime { granted_ttl_s: ttl_s, remaining_s: ttl_s })
                };
                let _ = reply.send(Ok(requests.iter().map(time).collect()));
            }
            Event::Transfer { reply, .. } | Event::Change { reply, .. } => {
                let _ = reply.send(Err(RequestError::NotLeader));
            }
            other => panic!("unexpected event: {other:?}"),
        }
    }
}

async fn listen() -> (SocketAddr, TcpIncoming) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    (listener.local_addr().expect("bound"), TcpIncoming::from(listener))
}

async fn connect(addr: SocketAddr) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{addr}")).expect("an address");
    endpoint.connect().await.expect("it listens")
}

fn put(key: &'static str, value: impl Into<bytes::Bytes>) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), value: value.into(), ..Default::default() }
}

fn get(key: &'static str, serializable: bool) -> pb::RangeRequest {
    pb::RangeRequest { key: key.into(), serializable, ..Default::default() }
}

fn assert_refused<T: std::fmt::Debug>(answer: Result<T, Status>, code: Code, message: &str) {
    let status = answer.expect_err("refused");
    assert_eq!((status.code(), status.message()), (code, message));
}

#[tokio::test]
async fn kv_response_headers_carry_the_cluster_id_member_id_revision_and_term() {
    let node = member(true).await;
    let mut kv = KvClient::new(node.client);
    let header = |revision| {
        Some(pb::ResponseHeader { cluster_id: CLUSTER_ID, member_id: 1, revision, raft_term: 5 })
    };
    let answer = kv.put(put("k", "v")).await.expect("done").into_inner();
    assert_eq!(answer.header, header(2));
    let answer = kv.range(get("k", false)).await.expect("done").into_inner();
    assert_eq!((answer.header, answer.count), (header(2), 1));
    assert_eq!(&answer.kvs[0].value[..], b"v");
    let deletion = pb::DeleteRangeRequest { key: "k".into(), ..Default::default() };
    let answer = kv.delete_range(deletion).await.expect("done").into_inner();
    assert_eq!((answer.header, answer.deleted), (header(3), 1));
    let answer = kv.txn(pb::TxnRequest::default()).await.expect("done").into_inner();
    assert_eq!((answer.header, answer.succeeded), (header(3), true));
    let compaction = pb::CompactionRequest { revision: 3, physical: false };
    let answer = kv.compact(compaction).await.expect("done").into_inner();
    assert_eq!(answer.header, header(3));
    let text = "etcdserver: mvcc: required revision has been compacted";
    assert_refused(kv.compact(compaction).await, Code::OutOfRange, text);
}

#[tokio::test]
async fn range_too_large_for_one_scan_step_returns_all_keys_in_order() {
    let node = member(true).await;
    let mut kv = KvClient::new(node.client);
    for number in 0..1200 {
        let key = format!("key{number:04}");
        let request = pb::PutRequest { key: key.into(), ..Default::default() };
        kv.put(request).await.expect("done");
    }
    let all = pb::RangeRequest { range_end: "z".into(), ..get("key", false) };
    let answer = kv.range(all).await.expect("done").into_inner();
    assert_eq!((answer.count, answer.kvs.len(), answer.more), (1200, 1200, false));
    assert!(answer.kvs.windows(2).all(|pair| pair[0].key < pair[1].key));
}

/// Writes `count` keys, each with a value of 1 KiB.
async fn kilobytes(kv: &mut KvClient<Channel>, count: usize) {
    for number in 0..count {
        kv.put(put_of(format!("key{number:04}"), vec![b'v'; 1024])).await.expect("done");
    }
}

fn put_of(key: String, value: Vec<u8>) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), value: value.into(), ..Default::default() }
}

fn all() -> pb::RangeRequest {
    pb::RangeRequest { range_end: "z".into(), ..get("key", false) }
}

fn op(request: pb::request_op::Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

#[tokio::test]
async fn large_range_and_txn_responses_are_complete() {
    let node = member(true).await;
    let mut kv = KvClient::new(node.client);
    kilobytes(&mut kv, 150).await;
    let sorted = pb::RangeRequest {
        sort_order: pb::range_request::SortOrder::Descend.into(),
        sort_target: pb::range_request::SortTarget::Create.into(),
        ..all()
    };
    let answer = kv.range(sorted).await.expect("done").into_inner();
    let header = answer.header.expect("present");
    assert_eq!((header.revision, header.member_id, header.raft_term), (151, 1, 5));
    assert_eq!((answer.count, answer.kvs.len()), (150, 150));
    assert!(answer.kvs.windows(2).all(|pair| pair[0].create_revision > pair[1].create_revision));
    assert!(answer.kvs.iter().all(|kv| kv.value.len() == 1024));
    let range = || op(pb::request_op::Request::RequestRange(all()));
    let deletion =
        pb::DeleteRangeRequest { key: "key".into(), range_end: "z".into(), prev_kv: true };
    let request = pb::TxnRequest {
        success: vec![range(), op(pb::request_op::Request::RequestDeleteRange(deletion)), range()],
        ..Default::default()
    };
    let answer = kv.txn(request).await.expect("done").into_inner();
    assert_eq!(answer.header.expect("present").revision, 152);
    let outcomes: Vec<_> = answer.responses.into_iter().map(|op| op.response).collect();
    let [
        Some(pb::response_op::Response::ResponseRange(before)),
        Some(pb::response_op::Response::ResponseDeleteRange(deleted)),
        Some(pb::response_op::Response::ResponseRange(after)),
    ] = &outcomes[..]
    else {
        panic!("expected a range, a deletion and a range: {outcomes:?}");
    };
    assert_eq!((before.kvs.len(), deleted.deleted, after.kvs.len()), (150, 150, 0));
    assert_eq!(before.kvs, deleted.prev_kvs);
    assert_eq!(after.header.expect("present").revision, 152);
}

#[tokio::test]
async fn long_read_yields_to_other_requests() {
    let node = member(true).await;
    for chunk in 0..16 {
        let puts = (0..128).map(|number| kv::PutRequest {
            key: format!("key{chunk:02}{number:03}").into(),
            ..kv::PutRequest::default()
        });
        let success = puts.map(kv::RequestOp::Put).collect();
        let txn = kv::TxnRequest { success, ..kv::TxnRequest::default() };
        node.handle.propose(kv::Command::Txn(txn)).await.expect("done");
    }
    let request = kv::RangeRequest {
        key: "key".into(),
        range_end: "z".into(),
        ..kv::RangeRequest::default()
    };
    let (caller, consistency) = (&Caller::default(), Consistency::Serializable);
    let mut read = std::pin::pin!(node.server.range(caller, request, consistency));
    let mut turns = 0;
    let read = std::future::poll_fn(|cx| {
        turns += 1;
        read.as_mut().poll(cx)
    });
    let Outcome { response, reservation, .. } = read.await.expect("done");
    assert_eq!((response.count, response.kvs.len(), reservation.is_some()), (2048, 2048, true));
    assert!(turns >= 4, "2048 keys in {turns} turns");
}

#[tokio::test]
async fn request_whose_response_would_be_too_large_is_refused_before_it_writes() {
    let node = member(true).await;
    let mut kv = KvClient::new(node.client);
    // Store enough that a full range needs just over half of the response memory.
    kilobytes(&mut kv, RESPONSE_MEMORY_BYTES as usize / 2 / 1024).await;
    let too_large = "etcdserver: response is too large";
    assert_refused(kv.range(all()).await, Code::ResourceExhausted, too_large);
    let range = || op(pb::request_op::Request::RequestRange(all()));
    let read_only = pb::TxnRequest { success: vec![range()], ..Default::default() };
    assert_refused(kv.txn(read_only).await, Code::ResourceExhausted, too_large);
    let put_op = op(pb::request_op::Request::RequestPut(put("new", "v")));
    let write = pb::TxnRequest { success: vec![put_op, range()], ..Default::default() };
    assert_refused(kv.txn(write).await, Code::ResourceExhausted, too_large);
    let deletion =
        pb::DeleteRangeRequest { key: "key".into(), range_end: "z".into(), prev_kv: true };
    assert_refused(kv.delete_range(deletion.clone()).await, Code::ResourceExhausted, too_large);
    assert_eq!(kv.range(get("new", false)).await.expect("done").into_inner().count, 0);
    let count = pb::RangeRequest { count_only: true, ..all() };
    assert_eq!(kv.range(count).await.expect("done").into_inner().count, 512);
    let part = pb::RangeRequest { limit: 100, ..all() };
    assert_eq!(kv.range(part).await.expect("done").into_inner().kvs.len(), 100);
    let blind = pb::DeleteRangeRequest { prev_kv: false, ..deletion };
    assert_eq!(kv.delete_range(blind).await.expect("done").into_inner().deleted, 512);
}

#[tokio::test]
async fn without_a_leader_only_serializable_reads_are_served() {
    let node = member(false).await;
    let mut kv = KvClient::new(node.client);
    let no_leader = "etcdserver: no leader";
    assert_refused(kv.put(put("k", "v")).await, Code::Unavailable, no_leader);
    assert_refused(kv.range(get("k", false)).await, Code::Unavailable, no_leader);
    let read_only = pb::TxnRequest {
        success: vec![pb::RequestOp {
            request: Some(pb::request_op::Request::RequestRange(get("k", false))),
        }],
        ..Default::default()
    };
    assert_refused(kv.txn(read_only).await, Code::Unavailable, no_leader);
    kv.range(get("k", true)).await.expect("served");
    // A client that requires a leader is refused at once, whatever the call.
    let mut request = Request::new(get("k", true));
    request.metadata_mut().insert("hasleader", "true".parse().expect("ascii"));
    assert_refused(kv.range(request).await, Code::Unavailable, no_leader);
}

#[tokio::test]
async fn oversized_requests_get_etcds_errors() {
    let node = member(true).await;
    let mut kv = KvClient::new(node.client.clone());
    let value = vec![0; REQUEST_BYTES_MAX + 1];
    let text = "etcdserver: request is too large";
    assert_refused(kv.put(put("k", value)).await, Code::InvalidArgument, text);
    let request = put("k", vec![0; REQUEST_BYTES_MAX + 512 * 1024]);
    let (found, limit) = (prost::Message::encoded_len(&request), REQUEST_BYTES_MAX + 512 * 1024);
    let text = format!("grpc: received message larger than max ({found} vs. {limit})");
    assert_refused(kv.put(request).await, Code::ResourceExhausted, &text);
    let request = pb::MemberAddRequest { peer_ur_ls: vec!["x".repeat(limit)], is_learner: false };
    let found = prost::Message::encoded_len(&request);
    let text = format!("grpc: received message larger than max ({found} vs. {limit})");
    let refused = ClusterClient::new(node.client).member_add(request).await;
    assert_refused(refused, Code::ResourceExhausted, &text);
}

#[tokio::test]
async fn member_list_and_status_calls_report_the_urls_and_the_leader() {
    let node = member(true).await;
    let mut cluster = ClusterClient::new(node.client.clone());
    let request = pb::MemberListRequest { linearizable: true };
    let answer = cluster.member_list(request).await.expect("done").into_inner();
    assert_eq!(answer.header.expect("present").revision, 0);
    assert_eq!(answer.members[0].peer_ur_ls, ["http://node1:5001"]);
    assert_eq!(answer.members[0].client_ur_ls, ["http://node1:2379"]);
    let mut maintenance = MaintenanceClient::new(node.client);
    let answer = maintenance.status(pb::StatusRequest {}).await.expect("done").into_inner();
    assert_eq!((answer.version.as_str(), answer.leader, answer.raft_term), (super::VERSION, 1, 5));
    assert!(answer.errors.is_empty());
    node.status.send_modify(|status| Arc::make_mut(status).leader = None);
    let answer = maintenance.status(pb::StatusRequest {}).await.expect("done").into_inner();
    assert_eq!((answer.leader, answer.errors), (0, vec!["etcdserver: no leader".to_owned()]));
    let request = pb::MoveLeaderRequest { target_id: 1 };
    let moved = maintenance.move_leader(request).await;
    assert_refused(moved, Code::FailedPrecondition, "etcdserver: not leader");
}

#[tokio::test]
async fn unknown_service_is_named_in_unimplemented_error() {
    let node = member(true).await;
    let mut registration = NodeRegistrationClient::new(node.client);
    let nodes = registration.get_nodes(Empty {}).await;
    assert_refused(nodes, Code::Unimplemented, "unknown service proto.NodeRegistration");
}

/// Sends one request to the `v1` reflection service, and returns its response.
async fn reflected(channel: Channel, question: MessageRequest) -> MessageResponse {
    let request = ServerReflectionRequest { host: String::new(), message_request: Some(question) };
    let mut reflection = ServerReflectionClient::new(channel);
    let answers = reflection.server_reflection_info(tokio_stream::iter([request])).await;
    let answer = answers.expect("served").into_inner().next().await;
    answer.expect("one answer").expect("no error").message_response.expect("a message")
}

/// Asks the `v1alpha` reflection service for the file that contains `symbol`.
async fn reflected_alpha(channel: Channel, symbol: &str) -> v1alpha::MessageResponse {
    let request = v1alpha::ServerReflectionRequest {
        host: String::new(),
        message_request: Some(v1alpha::MessageRequest::FileContainingSymbol(symbol.to_owned())),
    };
    let mut reflection = v1alpha::ServerReflectionClient::new(channel);
    let answers = reflection.server_reflection_info(tokio_stream::iter([request])).await;
    let answer = answers.expect("served").into_inner().next().await;
    answer.expect("one answer").expect("no error").message_response.expect("a message")
}

#[tokio::test]
async fn reflection_describes_exactly_the_served_services() {
    let node = member(true).await;
    for (channel, served) in
        [(node.client, super::CLIENT_SERVICES), (node.peer, super::PEER_SERVICES)]
    {
        let list = MessageRequest::ListServices(String::new());
        let answer = reflected(channel.clone(), list).await;
        let MessageResponse::ListServicesResponse(list) = answer else {
            panic!("expected a list of services: {answer:?}");
        };
        let names: Vec<_> = list.service.iter().map(|service| service.name.as_str()).collect();
        assert_eq!(names, served);
        for service in served {
            let symbol = MessageRequest::FileContainingSymbol((*service).to_owned());
            let answer = reflected(channel.clone(), symbol).await;
            let described = matches!(answer, MessageResponse::FileDescriptorResponse(_));
            assert!(described, "{service}: {answer:?}");
            let answer = reflected_alpha(channel.clone(), service).await;
            let described = matches!(answer, v1alpha::MessageResponse::FileDescriptorResponse(_));
            assert!(described, "{service}: {answer:?}");
        }
    }
}

/// Calls a method with an empty message, which is valid for any request type.
async fn call(channel: &Channel, method: &Method) -> Result<(), Status> {
    let mut grpc = tonic::client::Grpc::new(channel.clone());
    grpc.ready().await.map_err(|error| Status::unknown(error.to_string()))?;
    let path = format!("/{}/{}", method.service, method.name).parse().expect("a path");
    let codec = ProstCodec::<(), ()>::default();
    match method.kind {
        RpcKind::Unary => grpc.unary(Request::new(()), path, codec).await.map(drop),
        RpcKind::ServerStream => {
            grpc.server_streaming(Request::new(()), path, codec).await.map(drop)
        }
        RpcKind::BidiStream => {
            let nothing = Request::new(tokio_stream::empty::<()>());
            grpc.streaming(nothing, path, codec).await.map(drop)
        }
    }
}

#[tokio::test]
async fn learner_serves_only_calls_that_need_no_quorum() {
    let node = member(true).await;
    let text = "etcdserver: rpc not supported for learner";
    node.become_learner();
    for method in METHODS {
        let answer = call(&node.client, method).await;
        let refused = answer.is_err_and(|status| {
            (status.code(), status.message()) == (Code::FailedPrecondition, text)
        });
        let expected = !method.is(LEARNER) || method.name == "Range";
        assert_eq!(refused, expected, "{}/{}", method.service, method.name);
    }
    let mut kv = KvClient::new(node.client.clone());
    kv.range(get("k", true)).await.expect("a learner serves serializable reads");
    assert_refused(kv.range(get("k", false)).await, Code::FailedPrecondition, text);

    node.status.send_modify(|status| Arc::make_mut(status).learner = false);
    kv.range(get("k", false)).await.expect("a voter serves linearizable reads");
    kv.put(put("k", "v")).await.expect("a voter serves writes");
}

#[tokio::test]
async fn grpc_metrics_count_calls_by_their_final_status_code() {
    let node = member(true).await;
    let mut kv = KvClient::new(node.client.clone());
    kv.put(put("k", "v")).await.expect("done");
    kv.put(put("", "v")).await.expect_err("no key");
    kv.range(get("k", false)).await.expect("done");
    let mut registration = NodeRegistrationClient::new(node.client.clone());
    registration.get_nodes(Empty {}).await.expect_err("no such service");
    let list = MessageRequest::ListServices(String::new());
    reflected(node.client.clone(), list).await;
    let mut health = HealthClient::new(node.client.clone());
    let mut verdicts =
        health.watch(HealthCheckRequest::default()).await.expect("known").into_inner();
    verdicts.next().await.expect("goes on").expect("no error");
    drop(verdicts);

    let labels = |method: &str, service: &str, kind: &str| {
        format!("grpc_method=\"{method}\",grpc_service=\"{service}\",grpc_type=\"{kind}\"}}")
    };
    let put = labels("Put", "etcdserverpb.KV", "unary");
    let range = labels("Range", "etcdserverpb.KV", "unary");
    let info = labels("ServerReflectionInfo", super::REFLECTION, "bidi_stream");
    let watch = labels("Watch", super::HEALTH, "server_stream");
    let expected = [
        format!("grpc_server_started_total{{{put} 2"),
        format!("grpc_server_handled_total{{grpc_code=\"OK\",{put} 1"),
        format!("grpc_server_handled_total{{grpc_code=\"InvalidArgument\",{put} 1"),
        format!("grpc_server_msg_received_total{{{put} 2"),
        format!("grpc_server_msg_sent_total{{{put} 1"),
        format!("grpc_server_handled_total{{grpc_code=\"OK\",{range} 1"),
        format!("grpc_server_handling_seconds_count{{{range} 1"),
        format!("grpc_server_started_total{{{info} 1"),
        format!("grpc_server_handled_total{{grpc_code=\"OK\",{info} 1"),
        format!("grpc_server_msg_received_total{{{info} 1"),
        format!("grpc_server_msg_sent_total{{{info} 1"),
        format!("grpc_server_handled_total{{grpc_code=\"Canceled\",{watch} 1"),
        format!("grpc_server_msg_sent_total{{{watch} 1"),
    ];
    // Poll the metrics, because the server notices the cancelled watch only after a delay.
    for _ in 0..1000 {
        let text = node.metrics.render(Format::Prometheus);
        if expected.iter().all(|line| text.lines().any(|printed| printed == line)) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let text = node.metrics.render(Format::Prometheus);
    for line in &expected {
        assert!(text.lines().any(|printed| printed == line), "{line} is not in\n{text}");
    }
}
