//! Tests that a member that cannot serve forwards its clients' calls, or makes the clients try
//! another member. `tests/clients/walk_rotation.py` tests the same with published client libraries.

mod limits;
mod recall;

use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use harness::link::Way;
use harness::steps::kv::{put, range, refused};
use harness::steps::tls::{run, started};
use harness::steps::users::{PUT, call, done, login, with_users};
use harness::steps::watches;
use harness::tls::Files;
use harness::{Cluster, Options, TIMEOUT, eventually};
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::auth_client::AuthClient;
use raft_node::proto::raft::tunnel_client::TunnelClient;
use raft_node::proto::raft::{Route, TunnelFrame};
use tokio::net::TcpStream;
use tonic::{Code, Request};

const STALE: &str = "etcdserver: replica is further behind than RAFT_REPLICA_MAX_LAG";

fn linked() -> Options {
    Options::default().long_timeouts().linked()
}

/// Restarts member 3 so that it reaches only follower 2, and therefore never finishes starting.
async fn keep_starting(cluster: &mut Cluster) {
    cluster.stop(3).await;
    cluster.net().set_way(1, 3, Way::Silent);
    cluster.net().set_way(3, 1, Way::Silent);
    cluster.member(3).clear_log();
    cluster.restart(3);
    eventually("member 3 to forward", async || {
        drop(cluster.new_client(3).kv().range(range("key", "")).await);
        cluster.member(3).log().contains("forwarding").then_some(()).ok_or_else(String::new)
    })
    .await;
}

/// A cluster in which member 1 leads, and member 3 forwards to member 2.
async fn forwarding(options: Options) -> Cluster {
    let mut cluster = Cluster::start(options).await;
    cluster.lead_with(1, &[1, 2, 3]).await;
    keep_starting(&mut cluster).await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn starting_member_forwards_client_calls_but_answers_health_probes_itself() {
    let mut cluster = forwarding(linked()).await;
    let client = cluster.new_client(3);
    let large = "v".repeat(1 << 20);
    client.kv().put(put("healthy", &large)).await.expect("written");
    let found = client.kv().range(range("healthy", "")).await.expect("read").into_inner();
    assert_eq!((found.header.unwrap().member_id, &found.kvs[0].value), (2, &large.into()));
    let oversized = client.kv().put(put("key", &"v".repeat(3 << 20))).await;
    assert_eq!(oversized.expect_err("too large").code(), Code::ResourceExhausted);

    assert!(client.serves("").await && !client.serves("ready").await);
    assert_eq!(client.status().await.expect("a status").header.unwrap().member_id, 3);
    let probe = client.kv().range(range("health", "")).await;
    assert_eq!(probe.expect_err("etcdctl's probe fails").code(), Code::Unavailable);

    cluster.net().heal();
    cluster.settled().await;
    let written = client.kv().put(put("later", "")).await.expect("written").into_inner();
    assert_eq!(written.header.unwrap().member_id, 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_that_has_lost_its_leader_ends_a_watch_only_if_another_voter_is_ready() {
    let mut cluster = Cluster::start(linked()).await;
    cluster.lead_with(1, &[1, 2, 3]).await;
    let client = cluster.new_client(3);
    let mut watch = watches::open(&client, watches::everything(0)).await.expect("a watch");
    cluster.net().cut(3);
    eventually("member 3 to lose its leader", async || match client.get("key").await {
        Err(status) if status.message().contains("no leader") => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    cluster.client(1).surely_put("key", "").await;
    cluster.net().set_way(1, 3, Way::Silent);
    cluster.net().set_way(3, 1, Way::Silent);
    assert!(watch.message().await.expect("no error").expect("no end").created);
    let silence = tokio::time::timeout(Duration::from_secs(1), watch.message()).await;
    silence.expect_err("the watch is open and silent");
    cluster.net().reconnect();
    assert_eq!(watches::end(watch).await.message(), "etcdserver: member is not ready");
}

/// Member 3 first forwards a write, and then is cut off, with a restart or without one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn serializable_reads_at_one_member_never_go_back() {
    let mut cluster = Cluster::start(linked()).await;
    cluster.lead_with(1, &[1, 2, 3]).await;
    let client = cluster.new_client(3);
    let revision_at = async |client: &harness::Client| {
        client.get_local("key").await.map(|found| found.header.expect("a header").revision)
    };
    client.get("key").await.expect("member 3 serves");
    cluster.net().set_way(1, 3, Way::Silent);
    cluster.net().set_way(3, 1, Way::Silent);
    let written = eventually("a forwarded write", async || {
        client.put("key", "").await.map_err(|status| status.to_string())
    })
    .await;
    assert!(revision_at(&client).await.expect("a forwarded read") >= written);

    cluster.net().cut(3);
    for is_restarted in [false, true] {
        if is_restarted {
            cluster.kill(3);
            cluster.restart(3);
        }
        let client = cluster.new_client(3);
        eventually("member 3 to refuse", async || match revision_at(&client).await {
            Err(status) if status.message() == "etcdserver: no leader" => Ok(()),
            Ok(revision) if revision < written => panic!("revision {revision} after {written}"),
            other => Err(format!("{other:?}")),
        })
        .await;
    }

    cluster.net().heal();
    cluster.settled().await;
    let client = cluster.new_client(3);
    client.get("key").await.expect("member 3 has caught up");
    cluster.kill(1);
    cluster.kill(2);
    let read = async || revision_at(&client).await.map_err(|status| status.to_string());
    assert!(eventually("a read without a quorum", read).await >= written);
}

/// The voter may lag behind the member that forwards to it, and only its leader can tell.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voter_answers_a_forwarded_serializable_read_only_after_asking_its_leader() {
    let mut cluster = forwarding(linked()).await;
    let (direct, forwarded) = (cluster.new_client(2), cluster.new_client(3));
    direct.get("key").await.expect("member 2 has caught up");
    forwarded.get_local("key").await.expect("a forwarded read");
    cluster.net().set_way(2, 1, Way::Silent);
    direct.get_local("key").await.expect("a read from the voter's own copy");
    let answer = tokio::time::timeout(Duration::from_secs(1), forwarded.get_local("key")).await;
    assert!(!matches!(answer, Ok(Ok(_))), "{answer:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_call_that_blocks_the_tunnel_does_not_block_later_calls() {
    let mut cluster = forwarding(linked()).await;
    let client = cluster.new_client(3).with_deadline(Duration::from_secs(1));
    cluster.net().set_way(3, 2, Way::Narrow);
    client.put("large", vec![7; 100_000]).await.expect_err("the link drops it");
    eventually("a small put", async || {
        client.put("small", "").await.map_err(|status| status.to_string())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_removal_does_not_fail_writes_in_flight() {
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    cluster.lead_with(1, &[1, 2, 3]).await;
    for id in [3, 1] {
        let client = cluster.new_client(id);
        let write_until_closed = async || loop {
            if let Err(status) = client.kv().put(put("key", "")).await {
                let is_transport_error = std::error::Error::source(&status).is_some();
                break assert!(is_transport_error, "{status}");
            }
        };
        tokio::join!(write_until_closed(), write_until_closed(), cluster.remove(id, 2));
        cluster.ended_as_removed(id).await;
        assert!(!cluster.member(id).log().contains("grace period ended"));
    }
}

/// Base64 of `{"certificate_name":"root","uses_json":false}`: the header of a call that a member
/// forwards for root.
const AS_ROOT: &str = "eyJjZXJ0aWZpY2F0ZV9uYW1lIjoicm9vdCIsInVzZXNfanNvbiI6ZmFsc2V9";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forwarded_call_is_authorised_by_the_clients_certificate() {
    let files = Files::new();
    let mut cluster = started(files.cluster(linked()).await).await;
    cluster.lead_with(1, &[1, 2, 3]).await;
    for command in [
        "user add root --no-password",
        "user grant-role root root",
        "user add alice --no-password",
        "role add a",
        "role grant-permission a readwrite a",
        "user grant-role alice a",
        "auth enable",
    ] {
        let (is_done, output) = run(etcdctl(&cluster.member(1).client_addr, command)
            .env("ETCDCTL_CACERT", files.path("ca.pem"))
            .env("ETCDCTL_CERT", files.path("alice.pem"))
            .env("ETCDCTL_KEY", files.path("alice-key.pem")));
        assert!(is_done, "{command}: {output}");
    }
    keep_starting(&mut cluster).await;
    for client in [2, 3].map(|id| cluster.new_client(id)) {
        client.kv().put(put("a", "")).await.expect("alice has permission");
        let mut request = Request::new(pb::AuthUserListRequest {});
        request.metadata_mut().insert("raft-forwarded-client", AS_ROOT.parse().expect("text"));
        let listed = AuthClient::new(client.channel()).user_list(request).await;
        refused(listed, Code::PermissionDenied, "etcdserver: permission denied");
        let login = pb::AuthenticateRequest { name: "nobody".into(), password: "secret".into() };
        let login = AuthClient::new(client.channel()).authenticate(login).await;
        assert_eq!(login.expect_err("the voter knows no such user").code(), Code::InvalidArgument);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forwarded_json_call_is_authorised_by_the_clients_token() {
    let (mut cluster, leader) = with_users(linked()).await;
    let root = login(&mut cluster, leader, "root").await;
    done(&mut cluster, leader, "maintenance/transfer-leadership", &root, r#"{"targetID":1}"#).await;
    keep_starting(&mut cluster).await;
    let ann = login(&mut cluster, 3, "ann").await;
    done(&mut cluster, 3, "kv/put", &ann, PUT).await;
    assert_eq!(call(&mut cluster, 3, "kv/put", &ann, r#"{"key":"Yg=="}"#).await.status, 403);
    assert_eq!(call(&mut cluster, 3, "kv/put", "", PUT).await.status, 400);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_port_refuses_a_forwarding_tunnel_from_a_caller_with_an_unproven_member_id() {
    let cluster = Cluster::start(Options::default()).await;
    let header = cluster.client(1).status().await.expect("a status").header.unwrap();
    for from in [2, 9] {
        let route = Some(Route { cluster: header.cluster_id, from, to: 1 });
        let hello = tokio_stream::iter([TunnelFrame { route, data: Bytes::new() }]);
        let opened = TunnelClient::new(cluster.client(1).peer_channel()).open(hello).await;
        let refusal = opened.expect_err("nothing proves the id");
        assert!(refusal.message().contains(&format!(" {from}")), "{refusal}");
    }
}

fn etcdctl(endpoint: &str, command: &str) -> Command {
    let mut etcdctl = Command::new(harness::etcd::binary().with_file_name("etcdctl"));
    etcdctl.arg(format!("--endpoints={endpoint}")).args(command.split(' '));
    etcdctl
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stale_replica_refuses_clients_with_a_reason_when_no_voter_is_reachable() {
    let mut cluster = Cluster::start(Options::growing()).await;
    cluster.join_replica(2, &[("RAFT_REPLICA_MAX_LAG", "1s")]).await;
    cluster.kill(1);
    let client = cluster.new_client(2);
    let addr = cluster.member(2).client_addr.clone();
    eventually("the replica to be stale", async || match client.get_local("key").await {
        Err(status) if status.message() == STALE => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    refused(client.kv().put(put("key", "")).await, Code::Unavailable, STALE);
    let (is_done, output) = run(&mut etcdctl(&addr, "put key value"));
    assert!(!is_done && output.contains(STALE), "{output}");

    let socket = TcpStream::connect(&addr).await.expect("connected");
    let (mut requests, connection) = h2::client::handshake(socket).await.expect("HTTP/2");
    tokio::spawn(connection);
    let mut send = async |path: &str| {
        let request = http::Request::post(format!("http://{addr}{path}"))
            .header("content-type", "application/grpc")
            .header("user-agent", "grpc-java-netty/1.70.0");
        let (response, mut body) = requests.send_request(request.body(()).unwrap(), false)?;
        body.send_data(Bytes::from_static(&[0; 5]), true)?;
        tokio::time::timeout(TIMEOUT, response).await.expect("an answer")
    };
    send("/grpc.health.v1.Health/Check").await.expect("a probe is answered");
    let error = send("/etcdserverpb.KV/Put").await.expect_err("the stream was not processed");
    assert!(error.is_go_away() && error.to_string().contains(STALE), "{error}");
    assert!(cluster.new_client(2).serves("").await);
}
