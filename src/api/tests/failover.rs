//! Tests how a member that is not ready, and has no voter to forward to, refuses calls. Covers each
//! transient state, each kind of call, and each generation of etcd's Go client.

use prost::Message;
use tonic::codec::Streaming;

use crate::proto::etcdserverpb::watch_client::WatchClient;
use crate::proto::v3lockpb::LockRequest;

use super::*;

/// A state's name, whether the fake driver acts as leader, and the change to the member's status.
type State = (&'static str, bool, fn(&mut node::Status));

const STATES: [State; 6] = [
    ("starting", false, |status| {
        status.lacks_data = true;
        status.applied_at_start = false;
    }),
    ("rebuilding", false, |status| {
        status.lacks_data = true;
        status.applied_at_start = false;
        status.leader = NodeId::new(2);
    }),
    ("joining", false, |status| {
        status.lacks_data = true;
        status.learner = true;
    }),
    ("waiting for its promotion", true, |status| status.learner = true),
    ("stale replica", true, |status| {
        status.learner = true;
        status.replica = true;
    }),
    ("removed", true, |status| status.removed = true),
];

/// How the Go client treats the errors of a call.
#[derive(Clone, Copy, Debug)]
enum Policy {
    NonRepeatable,
    Repeatable,
    Stream,
}

impl Policy {
    /// Whether every release of the Go client retries the call after `status`.
    fn retries(self, status: &Status) -> bool {
        status.code() == Code::Unavailable
            && match self {
                Self::NonRepeatable => status.message() == "there is no connection available",
                Self::Repeatable => true,
                Self::Stream => status.message() != "etcdserver: no leader",
            }
    }
}

fn calls() -> [(&'static str, Policy, Vec<u8>); 9] {
    let lease = pb::LeaseKeepAliveRequest { id: 1 };
    let lock = LockRequest { name: "k".into(), lease: 1 };
    [
        ("/etcdserverpb.KV/Put", Policy::NonRepeatable, put("k", "v").encode_to_vec()),
        ("/etcdserverpb.KV/Range", Policy::Repeatable, get("k", false).encode_to_vec()),
        ("/etcdserverpb.Auth/Authenticate", Policy::NonRepeatable, Vec::new()),
        ("/etcdserverpb.Cluster/MemberRemove", Policy::NonRepeatable, Vec::new()),
        ("/etcdserverpb.Lease/LeaseGrant", Policy::NonRepeatable, Vec::new()),
        ("/etcdserverpb.Lease/LeaseTimeToLive", Policy::Repeatable, lease.encode_to_vec()),
        ("/etcdserverpb.Lease/LeaseKeepAlive", Policy::Stream, lease.encode_to_vec()),
        ("/etcdserverpb.Watch/Watch", Policy::Stream, Vec::new()),
        ("/v3lockpb.Lock/Lock", Policy::NonRepeatable, lock.encode_to_vec()),
    ]
}

/// The error that ends the call before its first response.
async fn error_of(node: &TestServer, path: &str, message: &[u8], headers: [&str; 2]) -> Status {
    let length = u32::try_from(message.len()).expect("short").to_be_bytes();
    let body = axum::body::Body::from([&[0], &length[..], message].concat());
    let request = http::Request::post(path)
        .version(http::Version::HTTP_2)
        .header("content-type", "application/grpc")
        .header("client-api-version", headers[0])
        .header("hasleader", headers[1])
        .body(tonic::body::Body::new(body));
    let service = node.service.clone();
    let Ok(response) = tower::ServiceExt::oneshot(service, request.expect("a request")).await;
    if let Some(status) = Status::from_header_map(response.headers()) {
        return status;
    }
    let decoder = tonic::codec::Codec::decoder(&mut ProstCodec::<(), ()>::default());
    let mut stream =
        Streaming::new_response(decoder, response.into_body(), http::StatusCode::OK, None, None);
    stream.message().await.expect_err(path)
}

#[tokio::test]
async fn member_in_a_transient_state_returns_errors_that_clients_retry() {
    for (state, leads, change) in STATES {
        let node = member(leads).await;
        node.become_unready(change);
        for (path, policy, message) in calls() {
            for headers in ["3.4", "3.5", "3.6"]
                .map(|version| [[version, "true"], [version, "false"]])
                .concat()
            {
                let status = error_of(&node, path, &message, headers).await;
                assert!(policy.retries(&status), "{state}, {path}, {headers:?}: {status}");
            }
        }
    }
}

#[tokio::test]
async fn member_without_recent_data_refuses_a_clients_snapshot_request() {
    for (state, leads, change) in STATES {
        let node = member(leads).await;
        node.become_unready(change);
        let mut maintenance = MaintenanceClient::new(node.client.clone());
        let refusal = maintenance.snapshot(pb::SnapshotRequest {}).await.err();
        let expected = match state {
            "waiting for its promotion" | "removed" => None,
            "stale replica" => Some(Code::FailedPrecondition),
            _ => Some(Code::Unavailable),
        };
        assert_eq!(refusal.map(|status| status.code()), expected, "{state}");
    }
}

#[tokio::test]
async fn only_a_member_that_cannot_serve_gives_its_status_before_root_is_set_up() {
    use futures_util::FutureExt;

    let anyone = Caller::new(None, handlers::Credentials::None);
    let awaiting_root = |server: &Server| {
        let handle = server.handle().clone().with_required_authentication(true);
        Server::new(handle, server.response_memory().clone())
    };
    let node = member(true).await;
    let ready = awaiting_root(&node.server);
    assert!(node.server.is_ready() && !ready.is_ready());
    assert_eq!(ready.authorize_status(&anyone).now_or_never(), None);
    for (state, leads, change) in STATES {
        let node = member(leads).await;
        node.become_unready(change);
        let server = awaiting_root(&node.server);
        assert_eq!(server.authorize_status(&anyone).now_or_never(), Some(Ok(())), "{state}");
        let other_call = server.authorize(&anyone, kv::Access::Administration).now_or_never();
        let expected = server.handle().status().lacks_data.then_some(handlers::Error::NotReady);
        assert_eq!(other_call.map(|outcome| outcome.expect_err(state)), expected, "{state}");
    }
}

#[tokio::test]
async fn no_leader_error_is_retryable_only_during_startup_or_shutdown() {
    type Change = fn(&mut node::Status);
    let changes: [(Change, bool); 3] = [
        (|_| (), false),
        (|status| status.applied_at_start = false, true),
        (|status| status.shutting_down = true, true),
    ];
    for (change, is_retried) in changes {
        let node = member(false).await;
        node.become_unready(change);
        let status = error_of(&node, "/etcdserverpb.Watch/Watch", &[], ["3.6", "true"]).await;
        assert_eq!(Policy::Stream.retries(&status), is_retried, "{status}");
    }
}

#[tokio::test]
async fn stream_that_requires_a_leader_waits_for_an_election() {
    let node = member(false).await;
    tokio::time::pause();
    let mut client = WatchClient::new(node.service.clone());
    let mut request = Request::new(tokio_stream::pending());
    request.metadata_mut().insert("hasleader", "true".parse().expect("text"));
    let mut opening = std::pin::pin!(client.watch(request));
    let early = tokio::time::timeout(Duration::from_millis(500), &mut opening).await;
    assert!(early.is_err(), "{early:?}");
    node.status.send_modify(|status| Arc::make_mut(status).leader = NodeId::new(2));
    opening.await.expect("the stream opens");
}

#[tokio::test]
async fn health_check_is_answered_while_a_long_write_locks_the_store() {
    let node = member(true).await;
    let (mut kv, handle) = (KvClient::new(node.client.clone()), node.handle.clone());
    let closed = handle.store_gate().close();
    let mut reading = std::pin::pin!(kv.range(get("k", true)));
    assert!(tokio::time::timeout(Duration::from_millis(100), &mut reading).await.is_err());
    let probe = HealthCheckRequest::default();
    HealthClient::new(node.client.clone()).check(probe).await.expect("a verdict");
    let mut maintenance = MaintenanceClient::new(node.client.clone());
    maintenance.status(pb::StatusRequest {}).await.expect("a status");
    drop(closed);
    reading.await.expect("the read ends");
}

#[tokio::test(start_paused = true)]
async fn write_at_a_starting_member_is_refused_when_catching_up_takes_too_long() {
    for (leader, read_ms, expected) in [
        (None, 3000, Ok(())),
        (Some(2), 100, Ok(())),
        (Some(2), 3000, Err(handlers::Error::NotReady)),
    ] {
        let (handle, mut ends) = Handle::for_tests(Arc::default(), Vec::new());
        ends.status.send_modify(|status| {
            let status = Arc::make_mut(status);
            status.applied_at_start = false;
            status.leader = leader.and_then(NodeId::new);
        });
        tokio::spawn(async move {
            let Some(Event::Read { reply }) = ends.requests.recv().await else { return };
            tokio::time::sleep(Duration::from_millis(read_ms)).await;
            let _ = reply.send(Ok(()));
        });
        let memory = handlers::ResponseMemory::new(0, std::sync::mpsc::sync_channel(0).0);
        assert_eq!(Server::new(handle, memory).wait_for_start().await, expected, "{leader:?}");
    }
}
