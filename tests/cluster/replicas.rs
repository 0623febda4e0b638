//! End-to-end tests of `RAFT_ROLE=replica`: joining, serving and reporting lag. The simulator tests
//! the detailed rules.

use std::fs;

use harness::steps::inspections::inspected;
use harness::steps::kv::refused;
use harness::steps::leases::{grant, keep_alive};
use harness::steps::users::{PUT, done, login, with_users};
use harness::steps::watches;
use harness::{Cluster, Load, Options, TIMEOUT, eventually, free_port, http};
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::raft::JoinRequest;
use raft_node::proto::raft::replicas_client::ReplicasClient;
use tonic::Code;

use crate::storage::lost_majority::confirmation;

const STALE: &str = "etcdserver: replica is further behind than RAFT_REPLICA_MAX_LAG";

async fn probe(cluster: &mut Cluster, id: u64, path: &str) -> u16 {
    http::get(&cluster.member(id).client_addr, path).await.status
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_serves_like_a_follower_across_a_restart_and_a_lost_disk() {
    let mut cluster = Cluster::start(Options::default()).await;
    cluster.join_replica(4, &[]).await;
    let replica = cluster.client(4).clone();
    let mut watch = watches::open(&replica, watches::everything(1)).await.expect("a watch");
    replica.surely_put("key", "value").await;
    while watch.message().await.expect("a response").expect("open").events.is_empty() {}
    assert_eq!(keep_alive(&replica, grant(&replica, 60).await).await, Some(60));
    assert!(
        replica.status().await.expect("a status").is_learner,
        "etcd's tools must see a learner"
    );
    assert_eq!(probe(&mut cluster, 4, "/readyz").await, 200);

    let traffic = Load::start(cluster.clients());
    for loses_disk in [false, true] {
        cluster.kill(4);
        if loses_disk {
            fs::remove_dir_all(&cluster.member(4).data_dir).expect("removed");
        }
        cluster.member(4).unset("RAFT_ROLE");
        cluster.restart(4);
        cluster.settled().await;
        let listed = cluster.status_page(1).await["members"][3].clone();
        assert_eq!((&listed["replica"], &listed["name"]), (&true.into(), &"node4".into()));
        traffic.acknowledged(20).await;
    }
    cluster.member(4).logged("the log says that this member is a replica").await;
    traffic.stop().await.judge(&mut cluster).await;
    cluster.remove(4, 4).await;
    cluster.ended_as_removed(4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_issued_by_a_replica_is_valid_at_every_member() {
    let (mut cluster, _) = with_users(Options::growing()).await;
    cluster.join_replica(2, &[("RAFT_ROOT_PASSWORD", "root")]).await;
    let token = login(&mut cluster, 2, "ann").await;
    for id in [2, 1] {
        done(&mut cluster, id, "kv/put", &token, PUT).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promoted_replica_stays_a_voter_although_configured_as_a_replica() {
    let mut cluster = Cluster::start(Options::growing()).await;
    cluster.join_replica(2, &[]).await;
    let client = cluster.client(1).clone();
    eventually("the promotion", async || {
        let request = pb::MemberPromoteRequest { id: 2 };
        client.timely(client.members().member_promote(request)).await.map_err(|why| why.to_string())
    })
    .await;
    cluster.stop(2).await;
    cluster.restart(2);
    cluster.member(2).logged("the log says that this member is no replica").await;
    cluster.lead_with(2, &[1, 2]).await;
    assert!(cluster.status_page(2).await["lag"].is_null());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn limit_of_sixteen_replicas_does_not_apply_to_learners() {
    let mut cluster = Cluster::start(Options::growing()).await;
    let client = cluster.client(1).clone();
    let address = || format!("127.0.0.1:{}", free_port());
    for id in 2..=17 {
        let request = JoinRequest { id, address: address(), ..JoinRequest::default() };
        let mut replicas = ReplicasClient::new(client.peer_channel());
        client.timely(replicas.join(request)).await.expect("room for it");
    }
    cluster.join(18, &[1], &[("RAFT_ROLE", "replica")]);
    assert_eq!(cluster.member(18).exit(TIMEOUT).await.code(), Some(78));
    cluster.member(18).logged("a cluster has at most 16 replicas").await;
    let add_learner = async || {
        let peer_ur_ls = vec![format!("http://{}", address())];
        let request = pb::MemberAddRequest { peer_ur_ls, is_learner: true };
        client.timely(client.members().member_add(request)).await
    };
    add_learner().await.expect("replicas do not count");
    refused(
        add_learner().await,
        Code::FailedPrecondition,
        "etcdserver: too many learner members in cluster",
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitioned_replica_reports_its_lag_and_can_force_a_new_cluster() {
    let mut cluster = Cluster::start(Options::growing()).await;
    cluster.join_replica(2, &[]).await;
    cluster.join_replica(3, &[("RAFT_REPLICA_MAX_LAG", "1s")]).await;
    let revision = cluster.client(2).put("key", "value").await.expect("written");
    let watch = eventually("a watch", async || {
        watches::open(cluster.client(3), watches::everything(0))
            .await
            .map_err(|why| why.to_string())
    })
    .await;
    cluster.kill(1);
    assert_eq!(watches::end(watch).await.message(), STALE);
    eventually("replica 3 to refuse", async || match cluster.client(3).get_local("key").await {
        Err(status) if (status.code(), status.message()) == (Code::Unavailable, STALE) => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    cluster.member(2).logged("this replica is cut off").await;
    assert_eq!(cluster.client(2).get_local("key").await.expect("no limit").count, 1);
    refused(cluster.client(2).get("key").await, Code::Unavailable, "etcdserver: no leader");
    for (path, expected) in [
        ("/readyz", [503, 503]),
        ("/readyz?exclude=linearizable_read", [200, 503]),
        ("/livez", [200, 200]),
        ("/health?serializable=true", [200, 200]),
    ] {
        let found = [probe(&mut cluster, 2, path).await, probe(&mut cluster, 3, path).await];
        assert_eq!(found, expected, "{path}");
    }
    assert!(cluster.status_page(2).await["lag"]["seconds"].as_f64().expect("known") > 1.0);
    let metrics = http::get(&cluster.member(2).client_addr, "/metrics").await.body;
    assert!(metrics.contains(r#"raft_node_replica_lag_seconds{replica="2"}"#), "{metrics}");

    cluster.stop(2).await;
    let (_, found) = inspected(&cluster.member(2).data_dir.display().to_string());
    assert_eq!(found["replica"]["revision"], revision);
    let value = confirmation(&mut cluster, 2).await;
    let time = found["replica"]["current_at"].as_str().expect("a time");
    cluster.member(2).logged(&format!("with every write up to {time}")).await;
    cluster.member(2).set("RAFT_FORCE_NEW_CLUSTER", &value);
    cluster.restart(2);
    assert_eq!(cluster.client(2).sure_value("key").await, Some(b"value".to_vec()));
    let after = cluster.client(2).put("after", "the loss").await.expect("written");
    assert!(after > revision + 1_000_000_000, "the voter may have handed out later revisions");

    // The old voter is removed, and is refused when it restarts with an empty directory.
    cluster.remove(1, 2).await;
    std::fs::remove_dir_all(&cluster.member(1).data_dir).expect("removed");
    cluster.restart(1);
    assert_eq!(cluster.member(1).exit(harness::TIMEOUT).await.code(), Some(78));
    cluster.member(1).logged("RAFT_NODE_ID=4").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_replica_never_serves_a_read_that_lacks_its_last_recorded_write() {
    let mut cluster = Cluster::start(Options::growing()).await;
    cluster.join_replica(2, &[("RAFT_REPLICA_MAX_LAG", "1h")]).await;
    let revision = cluster.client(2).put("key", "value").await.expect("written");
    cluster.kill(1);
    let directory = cluster.member(2).data_dir.display().to_string();
    eventually("the record of the write", async || match inspected(&directory).1 {
        found if found["replica"]["revision"] == revision => Ok(()),
        found => Err(found.to_string()),
    })
    .await;
    cluster.kill(2);
    cluster.restart(2);
    let client = cluster.client(2).clone();
    let answer = eventually("an answer", async || match client.get_local("key").await {
        Ok(found) => Ok(Some(found.count)),
        Err(status) if status.message() == STALE => Ok(None),
        Err(status) => Err(status.to_string()),
    });
    assert_ne!(answer.await, Some(0), "a store that lacks the write was served as current");
    cluster.restart(1);
    assert_eq!(client.sure_value("key").await, Some(b"value".to_vec()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn learner_accepts_writes_only_after_raft_role_is_set_to_replica() {
    let mut cluster = Cluster::start(Options::growing()).await;
    let client = cluster.client(1).clone();
    let address = format!("127.0.0.1:{}", free_port());
    let request =
        pb::MemberAddRequest { peer_ur_ls: vec![format!("http://{address}")], is_learner: true };
    client.timely(client.members().member_add(request)).await.expect("added");
    cluster.join(2, &[1], &[("RAFT_PEER_LISTEN", &address)]);
    cluster.caught_up(2, 1).await;
    let served = cluster.client(2).put("key", "value").await;
    refused(served, Code::FailedPrecondition, "etcdserver: rpc not supported for learner");
    cluster.stop(2).await;
    cluster.member(2).set("RAFT_ROLE", "replica");
    cluster.restart(2);
    let client = cluster.client(2).clone();
    eventually("a write", async || client.put("key", "value").await.map_err(|why| why.to_string()))
        .await;
    eventually("the role in the status", async || {
        let member = cluster.status_page(2).await["members"][1].clone();
        if member["replica"] == true { Ok(()) } else { Err(member.to_string()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voter_reports_the_lag_of_a_replica_that_is_down() {
    let mut cluster = Cluster::start(Options::growing()).await;
    cluster.join_replica(2, &[]).await;
    // A request for `/advice` makes the voter fetch the replica's report.
    let addr = cluster.member(1).client_addr.clone();
    http::get(&addr, "/advice").await;
    cluster.kill(2);
    for _ in 0..3 {
        cluster.client(1).put("key", "value").await.expect("written");
    }
    eventually("advice about the replica", async || {
        let advice = http::get(&addr, "/advice").await.body;
        if advice.contains(r#""kind":"replica""#) { Ok(()) } else { Err(advice) }
    })
    .await;
    assert_eq!(cluster.status_page(1).await["members"][1]["lag"]["revisions"], 3);
}
