//! Tests of quota checks for members that join or are rebuilt, and the cleanup after a member's
//! removal.

use std::fs;

use harness::steps::kv::refused;
use harness::{Cluster, Options, TIMEOUT, eventually, http};
use raft_node::proto::etcdserverpb as pb;
use tonic::Code;

const SMALL: (&str, &str) = ("RAFT_QUOTA_BYTES", "1MiB");

async fn with_values(options: Options, count: usize) -> Cluster {
    let cluster = Cluster::start(options).await;
    for number in 0..count {
        cluster.client(1).surely_put(&format!("large/{number}"), vec![7; 500_000]).await;
    }
    cluster
}

async fn is_refused(cluster: &mut Cluster, id: u64, setting: &str) {
    assert_eq!(cluster.member(id).exit(TIMEOUT).await.code(), Some(78));
    cluster.member(id).logged(setting).await;
    cluster.client(1).surely_put("writes", "go on").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_cannot_become_a_voter_while_the_clusters_data_exceed_its_quota() {
    let mut cluster = with_values(Options::default(), 3).await;
    cluster.join(4, &[2], &[SMALL]);
    is_refused(&mut cluster, 4, "Set its RAFT_QUOTA_BYTES").await;
    cluster.voters(&[1, 2, 3], 1).await;

    cluster.kill(3);
    fs::remove_dir_all(&cluster.member(3).data_dir).expect("removed");
    cluster.member(3).set(SMALL.0, SMALL.1);
    cluster.restart(3);
    is_refused(&mut cluster, 3, "Set its RAFT_QUOTA_BYTES").await;

    for id in [3, 4] {
        cluster.member(id).set(SMALL.0, "2MiB");
        cluster.restart(id);
    }
    cluster.voters(&[1, 2, 3, 4], 1).await;
    cluster.client(3).surely_put("it", "serves").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_over_its_quota_accepts_writes_but_cannot_be_promoted() {
    let mut cluster = with_values(Options::growing(), 3).await;
    cluster.join_replica(2, &[SMALL]).await;
    cluster.client(2).surely_put("beyond", "its own quota").await;
    // A request for `/advice` makes the voter fetch the replica's quota.
    http::get(&cluster.member(1).client_addr, "/advice").await;
    let text = "etcdserver: the data exceed the quota of that member: give it the voters' \
                RAFT_QUOTA_BYTES and memory limit";
    for client in [1, 2].map(|id| cluster.client(id)) {
        let request = pb::MemberPromoteRequest { id: 2 };
        let promoted = client.timely(client.members().member_promote(request)).await;
        refused(promoted, Code::FailedPrecondition, text);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removing_a_member_deletes_its_metrics_and_its_recorded_directory_id() {
    let mut cluster = Cluster::start(Options::growing()).await;
    let addr = cluster.member(1).client_addr.clone();
    let file = cluster.member(1).data_dir.join("instances");
    let traces = async |id: u64| {
        let metrics = http::get(&addr, "/metrics").await.body;
        let records = fs::read_to_string(&file).expect("the file");
        let series = format!("round_trip_time_seconds_count{{To=\"{id}\"}}");
        [metrics.contains(&series), records.contains(&format!("node {id} "))]
    };
    let await_traces = async |id, expected| {
        eventually(&format!("the traces of {id} to be {expected:?}"), async || {
            let found = traces(id).await;
            if found == expected { Ok(()) } else { Err(format!("{found:?}")) }
        })
        .await;
    };
    for id in [2, 3] {
        cluster.join_replica(id, &[]).await;
        await_traces(id, [true; 2]).await;
    }
    cluster.remove(2, 1).await;
    await_traces(2, [false; 2]).await;
    assert_eq!(traces(3).await, [true; 2]);
}
