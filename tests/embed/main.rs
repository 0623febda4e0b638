//! Tests the embedded cluster through the API that other programs use in their tests.

#![allow(clippy::unwrap_used, reason = "a test fails by its panic")]

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use raft_node::embed::{AsyncCluster, Cluster, Error};
use raft_node::proto::etcdserverpb::kv_client::KvClient;
use raft_node::proto::etcdserverpb::lease_client::LeaseClient;
use raft_node::proto::etcdserverpb::{LeaseGrantRequest, PutRequest, RangeRequest};
use tokio::sync::Mutex;
use tonic::transport::{Channel, Endpoint};

const TIMEOUT: Duration = Duration::from_mins(1);

/// Makes the tests run one at a time, because one of them counts the threads of the process.
static ALONE: Mutex<()> = Mutex::const_new(());

fn client(endpoint: String) -> KvClient<Channel> {
    KvClient::new(Endpoint::new(endpoint).unwrap().connect_lazy())
}

fn put(value: Vec<u8>) -> PutRequest {
    PutRequest { key: "key".into(), value: value.into(), ..PutRequest::default() }
}

async fn get(endpoint: String) -> Vec<u8> {
    let request = RangeRequest { key: "key".into(), ..RangeRequest::default() };
    client(endpoint).range(request).await.unwrap().get_ref().kvs[0].value.to_vec()
}

fn cluster_without_spontaneous_elections() -> Cluster {
    Cluster::builder(3)
        .env("RAFT_ELECTION_TIMEOUT_MIN_MS", "5000")
        .env("RAFT_ELECTION_TIMEOUT_MAX_MS", "6000")
        .start()
        .unwrap()
}

fn size_bytes(directory: &Path) -> u64 {
    fs::read_dir(directory)
        .unwrap()
        .filter_map(|file| file.ok()?.metadata().ok())
        .map(|file| file.len())
        .sum()
}

#[tokio::test]
async fn embedded_cluster_keeps_its_data_when_killed_or_stopped_members_restart() {
    let _alone = ALONE.lock().await;
    let mut cluster = Cluster::start(3).unwrap();
    let (endpoints, first) = (cluster.endpoints(), cluster.leader().unwrap());
    // The value is larger than a segment of the log.
    let value = vec![7; 1 << 20];
    client(endpoints[first].clone()).put(put(value.clone())).await.unwrap();
    cluster.member(first).kill().unwrap();
    assert!(!cluster.member(first).is_running());
    client(endpoints[first].clone()).put(put(Vec::new())).await.unwrap_err();
    let second = cluster.leader().unwrap();
    assert_eq!(get(endpoints[second].clone()).await, value);
    for member in cluster.members() {
        member.stop().unwrap();
    }
    for member in cluster.members() {
        member.restart().unwrap();
    }
    cluster.leader().unwrap();
    assert_eq!(cluster.endpoints(), endpoints);
    assert_eq!(get(endpoints[first].clone()).await, value);
}

#[tokio::test]
async fn embedded_cluster_deletes_its_small_data_directory_when_dropped() {
    let _alone = ALONE.lock().await;
    let mut cluster = Cluster::start(1).unwrap();
    client(cluster.endpoints().remove(0)).put(put(vec![7])).await.unwrap();
    let directory = cluster.member(0).data_dir().to_owned();
    assert!((1..2 << 20).contains(&size_bytes(&directory)), "{}", size_bytes(&directory));
    drop(cluster);
    assert!(!directory.parent().unwrap().exists());
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn dropping_an_embedded_cluster_ends_all_its_threads() {
    let _alone = ALONE.lock().await;
    // Count only the cluster's threads. The test runner names its threads after this binary or
    // after a test, and every test name contains an underscore.
    let threads = || {
        let names = fs::read_dir("/proc/self/task").unwrap();
        let names =
            names.filter_map(|task| fs::read_to_string(task.ok()?.path().join("comm")).ok());
        names.filter(|name| !name.contains('_') && !name.starts_with("embed")).collect::<Vec<_>>()
    };
    let cluster = Cluster::start(3).unwrap();
    let mut open = client(cluster.endpoints().remove(0));
    open.put(put(vec![7])).await.unwrap();
    assert!(threads().len() >= 3 * 6, "{:?}", threads());
    drop(cluster);
    let deadline = Instant::now() + TIMEOUT;
    while !threads().is_empty() {
        assert!(Instant::now() < deadline, "{:?}", threads());
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn embedded_cluster_returns_an_error_after_the_disk_of_a_member_fails() {
    let _alone = ALONE.lock().await;
    let mut cluster = Cluster::start(1).unwrap();
    let mut kv = client(cluster.endpoints().remove(0));
    let directory = cluster.member(0).data_dir().to_owned();
    fs::rename(&directory, directory.with_extension("moved")).unwrap();
    fs::write(&directory, "no directory").unwrap();
    // Writing the log fails only when the member has to create its next log segment.
    let deadline = Instant::now() + TIMEOUT;
    while cluster.member(0).is_running() {
        assert!(Instant::now() < deadline, "the member still runs despite the disk error");
        drop(kv.put(put(vec![7; 256 << 10])).await);
    }
    let error = cluster.leader().unwrap_err();
    assert!(matches!(&error, Error::Failed { why, .. } if why.contains("node1")), "{error}");
    assert!(matches!(cluster.member(0).restart(), Err(Error::Start(_))));
}

#[tokio::test]
async fn embedded_cluster_refuses_to_start_with_invalid_settings() {
    let _alone = ALONE.lock().await;
    assert!(matches!(Cluster::start(0), Err(Error::NoMembers)));
    let error = Cluster::builder(1).env("RAFT_QUOTA_BYTES", "plenty").start().unwrap_err();
    assert!(error.to_string().contains("RAFT_QUOTA_BYTES"), "{error}");
}

#[tokio::test]
async fn isolated_embedded_member_serves_stale_data_until_it_is_reconnected() {
    let _alone = ALONE.lock().await;
    let cluster = AsyncCluster::start(3).await.unwrap();
    let (endpoints, old) = (cluster.endpoints(), cluster.leader().await.unwrap());
    client(endpoints[old].clone()).put(put(vec![1])).await.unwrap();
    cluster.isolate(old).unwrap();
    assert_ne!(cluster.current_leader(), Some(old));
    let new = cluster.leader().await.unwrap();
    client(endpoints[new].clone()).put(put(vec![2])).await.unwrap();
    let local = RangeRequest { key: "key".into(), serializable: true, ..RangeRequest::default() };
    let stale = client(endpoints[old].clone()).range(local).await.unwrap();
    assert_eq!(stale.get_ref().kvs[0].value.to_vec(), [1]);
    cluster.isolate(new).unwrap();
    assert_eq!(cluster.current_leader(), None);
    // While one task waits for a leader, another task can still restart and heal members.
    let waiting = tokio::spawn({
        let cluster = cluster.clone();
        async move { cluster.leader().await }
    });
    tokio::task::yield_now().await;
    cluster.restart(old).await.unwrap();
    cluster.heal(old);
    cluster.heal(new);
    waiting.await.unwrap().unwrap();
    cluster.leader().await.unwrap();
    assert_eq!(get(endpoints[old].clone()).await, [2]);
}

#[tokio::test]
async fn embedded_members_are_rebuilt_after_their_data_is_wiped() {
    let _alone = ALONE.lock().await;
    let mut cluster = Cluster::start(3).unwrap();
    let endpoints = cluster.endpoints();
    client(endpoints[0].clone()).put(put(vec![7])).await.unwrap();
    for (index, endpoint) in endpoints.into_iter().enumerate() {
        let marker = cluster.member(index).data_dir().join("marker");
        fs::write(&marker, "").unwrap();
        cluster.member(index).wipe().unwrap();
        cluster.leader().unwrap();
        assert!(!marker.exists());
        assert_eq!(get(endpoint).await, [7]);
    }
}

#[tokio::test]
async fn wiped_member_can_be_stopped_while_the_cluster_has_no_quorum() {
    let _alone = ALONE.lock().await;
    let mut cluster = Cluster::start(3).unwrap();
    client(cluster.endpoints().remove(0)).put(put(vec![7])).await.unwrap();
    cluster.member(1).kill().unwrap();
    cluster.member(2).wipe().unwrap();
    assert_eq!(cluster.current_leader(), None);
    cluster.member(2).stop().unwrap();
}

#[tokio::test]
async fn embedded_cluster_can_transfer_leadership_to_any_running_member() {
    let _alone = ALONE.lock().await;
    let mut cluster = cluster_without_spontaneous_elections();
    for index in [1, 2, 2, 0] {
        cluster.transfer_leadership(index).unwrap();
        assert_eq!(cluster.current_leader(), Some(index));
    }
    cluster.member(1).kill().unwrap();
    assert!(matches!(cluster.transfer_leadership(1), Err(Error::Refused { .. })));
}

/// A new leader publishes its status between two ticks, when its log has just gained a term.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn status_of_a_new_leader_has_the_term_of_its_first_entry() {
    let _alone = ALONE.lock().await;
    let mut cluster = cluster_without_spontaneous_elections();
    for _ in 0..10 {
        let next = (cluster.leader().unwrap() + 1) % 3;
        let mut statuses = cluster.member(next).watch_status().unwrap();
        let first_status = tokio::spawn(async move {
            statuses.wait_for(|status| status.leader_confirmed).await.unwrap().clone()
        });
        cluster.transfer_leadership(next).unwrap();
        let status = tokio::time::timeout(TIMEOUT, first_status).await.unwrap().unwrap();
        assert_eq!(status.term_starts.last_term(), status.term);
    }
}

#[tokio::test]
async fn expire_lease_deletes_the_leased_keys() {
    let _alone = ALONE.lock().await;
    let cluster = AsyncCluster::start(1).await.unwrap();
    let endpoint = cluster.endpoints().remove(0);
    let mut leases = LeaseClient::new(Endpoint::new(endpoint.clone()).unwrap().connect_lazy());
    let grant = LeaseGrantRequest { ttl: 3600, ..LeaseGrantRequest::default() };
    let lease = leases.lease_grant(grant).await.unwrap().get_ref().id;
    client(endpoint.clone()).put(PutRequest { lease, ..put(vec![7]) }).await.unwrap();
    cluster.expire_lease(lease).await.unwrap();
    let request = RangeRequest { key: "key".into(), ..RangeRequest::default() };
    assert_eq!(client(endpoint).range(request).await.unwrap().get_ref().count, 0);
    assert!(matches!(cluster.expire_lease(lease).await, Err(Error::NoLease(id)) if id == lease));
}

#[tokio::test]
async fn embedded_cluster_refuses_to_isolate_members_when_a_node_id_is_set_by_hand() {
    let _alone = ALONE.lock().await;
    let cluster = Cluster::builder(2).member_env(0, "RAFT_NODE_ID", "1").start().unwrap();
    assert!(matches!(cluster.isolate(0), Err(Error::NotIsolable)));
}

#[tokio::test]
async fn embedded_replica_serves_clients_but_cannot_become_leader() {
    let _alone = ALONE.lock().await;
    let mut cluster = Cluster::builder(1).replicas(2).start().unwrap();
    let endpoints = cluster.endpoints();
    client(endpoints[1].clone()).put(put(vec![1])).await.unwrap();
    assert!(matches!(cluster.transfer_leadership(2), Err(Error::Refused { .. })));
    cluster.isolate(1).unwrap();
    cluster.member(2).kill().unwrap();
    client(endpoints[0].clone()).put(put(vec![2])).await.unwrap();
    cluster.heal(1);
    cluster.member(2).wipe().unwrap();
    assert_eq!(cluster.leader().unwrap(), 0);
    for endpoint in endpoints {
        assert_eq!(get(endpoint).await, [2]);
    }
}
