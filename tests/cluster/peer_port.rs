//! Tests that the peer port gives a host without credentials neither data nor a place in a cluster
//! whose clients need credentials, and that the ordinary ways to join stay open.

use std::fs;

use harness::steps::users::{PUT, call, done, login, with_users};
use harness::tls::Files;
use harness::{Cluster, Options, eventually};
use raft_node::proto::node::{NodeInfo, RequestVoteArgs};
use raft_node::proto::raft as wire;
use raft_node::proto::raft::diagnostics_client::DiagnosticsClient;
use raft_node::proto::raft::raft_client::RaftClient;
use tonic::Code;

const PASSWORD: (&str, &str) = ("RAFT_ROOT_PASSWORD", "root");
const REPLICA: (&str, &str) = ("RAFT_ROLE", "replica");
const REMEDY: &str = "etcdctl member add";

/// Starts a cluster with logins and the key `a`.
async fn closed_cluster() -> Cluster {
    let (mut cluster, _) = with_users(Options::default().long_timeouts()).await;
    let root = login(&mut cluster, 1, "root").await;
    done(&mut cluster, 1, "kv/put", &root, PUT).await;
    cluster
}

async fn member_count(cluster: &mut Cluster) -> usize {
    cluster.status_page(1).await["members"].as_array().expect("a list").len()
}

/// Waits until member `id` is ready, and serves the key `a` from its own store.
async fn assert_has_the_data(cluster: &mut Cluster, id: u64) {
    eventually(&format!("member {id} to be ready"), async || {
        cluster.member(id).assert_runs();
        cluster.client(id).serves("ready").await.then_some(()).ok_or_else(String::new)
    })
    .await;
    let root = login(cluster, id, "root").await;
    let found = done(cluster, id, "kv/range", &root, PUT).await;
    assert!(found.contains(r#""count":"1""#), "{found}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_without_roots_password_joins_in_no_role() {
    let mut cluster = closed_cluster().await;
    cluster.kill(3);
    let wrong = ("RAFT_ROOT_PASSWORD", "wrong");
    for (id, settings, cause) in [
        (4, &[][..], "logins are on"),
        (5, &[REPLICA], "logins are on"),
        (6, &[("RAFT_REPLACES", "3")], "logins are on"),
        (7, &[wrong], "is not root's present password"),
    ] {
        cluster.join(id, &[1], settings);
        cluster.member(id).logged(cause).await;
        cluster.member(id).logged(REMEDY).await;
        let log = cluster.member(id).log();
        assert_eq!(log.contains("member remove 3`, run `etcdctl member add"), id == 6, "{log}");
        let local = r#"{"key":"YQ==","serializable":true}"#;
        assert_eq!(call(&mut cluster, id, "kv/range", "", local).await.status, 503);
        cluster.kill(id);
    }
    let stranger = NodeInfo { id: "8".into(), addr: "127.0.0.1:1".into() };
    let refusal = cluster.client(1).registration().register_node(stranger).await;
    let refusal = refusal.expect_err("a stranger is not registered");
    assert!(refusal.code() == Code::PermissionDenied && refusal.message().contains(REMEDY));
    assert_eq!(member_count(&mut cluster).await, 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_roots_password_joins_in_each_role() {
    let mut cluster = closed_cluster().await;
    cluster.kill(3);
    for (id, settings) in
        [(4, &[PASSWORD, ("RAFT_REPLACES", "3")][..]), (5, &[PASSWORD]), (6, &[PASSWORD, REPLICA])]
    {
        cluster.join(id, &[1], settings);
        assert_has_the_data(&mut cluster, id).await;
    }
    assert_eq!(member_count(&mut cluster).await, 5);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_node_joins_by_the_remedy_in_its_log() {
    let mut cluster = closed_cluster().await;
    let root = login(&mut cluster, 1, "root").await;
    for (id, role) in [(4, "voter"), (5, "replica")] {
        cluster.join(id, &[1], &[("RAFT_ROLE", role)]);
        let name = format!("node{id}");
        cluster.member(id).logged(&format!("RAFT_NODE_ID=auto and RAFT_NODE_NAME={name}")).await;
        let member = cluster.member(id);
        let is_learner = member.log().contains(" --learner");
        assert_eq!(is_learner, role == "replica", "{}", member.log());
        let add =
            format!(r#"{{"peerURLs":["http://{}"],"isLearner":{is_learner}}}"#, member.peer_addr);
        cluster.kill(id);
        done(&mut cluster, 1, "cluster/member/add", &root, &add).await;
        cluster.member(id).set("RAFT_NODE_ID", "auto");
        cluster.member(id).set("RAFT_NODE_NAME", &name);
        cluster.restart(id);
        assert_has_the_data(&mut cluster, id).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn emptied_member_is_rebuilt_at_its_address_without_a_password() {
    let mut cluster = closed_cluster().await;
    cluster.kill(3);
    fs::remove_dir_all(&cluster.member(3).data_dir).expect("remove the data");
    cluster.restart(3);
    assert_has_the_data(&mut cluster, 3).await;
}

/// Member 3 has never heard of its new leader, and must still tell that leader from a stranger.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_follows_a_leader_that_joined_while_it_was_down() {
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    cluster.kill(3);
    cluster.join(4, &[1], &[]);
    cluster.voters(&[1, 2, 3, 4], 1).await;
    cluster.lead_with(4, &[1, 2, 4]).await;
    cluster.client(4).surely_put("key", "value").await;
    cluster.restart(3);
    cluster.caught_up(3, 4).await;
    assert_eq!(cluster.client(3).sure_value("key").await, Some(b"value".to_vec()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_certificates_close_the_peer_port_to_a_node_without_the_secret() {
    let folder = tempfile::tempdir().expect("a directory");
    let secret = folder.path().join("secret");
    fs::write(&secret, "sixteen-characters-or-more").expect("a file");
    let files = Files::new();
    for secret in [None, secret.to_str()] {
        let mut options = Options::single().env("RAFT_TLS_CLIENT_AUTH", "required");
        options = options.env("RAFT_PEER_SECRET_FILE", secret.unwrap_or_default());
        let mut cluster = files.cluster(options).await;
        for name in ["CERT", "KEY", "CA"] {
            cluster.member(1).unset(&format!("RAFT_PEER_TLS_{name}_FILE"));
        }
        cluster.restart(1);
        cluster.join(2, &[1], &[("RAFT_TLS_CLIENT_AUTH", "")]);
        // Only a node that has passed the checks of its credentials learns of this obstacle.
        let next_obstacle = "with RAFT_BOOTSTRAP=never and RAFT_JOIN";
        cluster.member(2).logged(if secret.is_some() { next_obstacle } else { REMEDY }).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_between_members_are_refused_to_a_stranger() {
    let (mut cluster, lead) = with_users(Options::default().long_timeouts()).await;
    let root = login(&mut cluster, lead, "root").await;
    let status = done(&mut cluster, lead, "maintenance/status", &root, "{}").await;
    let status: serde_json::Value = serde_json::from_str(&status).expect("JSON");
    let id = status["header"]["cluster_id"].as_str().and_then(|id| id.parse().ok());
    let client = cluster.client(lead);
    for from in [cluster.others(lead)[0], 77] {
        let route = Some(wire::Route { cluster: id.expect("an id"), from, to: lead });
        let report = wire::ReportRequest { route, ..<_>::default() };
        let refusal = DiagnosticsClient::new(client.peer_channel()).report(report).await;
        assert_eq!(refusal.expect_err("a report").code(), Code::PermissionDenied);
        let body = Some(wire::forward_request::Body::Hello(<_>::default()));
        let hello = tokio_stream::once(wire::ForwardRequest { route, body, ..<_>::default() });
        let refusal = RaftClient::new(client.peer_channel()).forward(hello).await;
        let refusal = refusal.expect_err("a stream of proposals");
        assert!(matches!(refusal.code(), Code::PermissionDenied | Code::Unavailable), "{refusal}");
    }
    let vote = RequestVoteArgs { candidate_term: 1000, candidate_id: "2".into() };
    let refusal = client.registration().request_vote(vote).await.expect_err("a vote");
    assert_eq!(refusal.code(), Code::PermissionDenied, "{refusal}");
}
