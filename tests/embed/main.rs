//! The embedded cluster, as the tests of other programs use it.

#![allow(clippy::unwrap_used, reason = "a test fails by its panic")]

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use raft_node::embed::{Cluster, Error};
use raft_node::proto::etcdserverpb::kv_client::KvClient;
use raft_node::proto::etcdserverpb::{PutRequest, RangeRequest};
use tokio::sync::Mutex;
use tonic::transport::{Channel, Endpoint};

const TIMEOUT: Duration = Duration::from_mins(1);

/// One test counts the threads of the process.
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

fn size_bytes(directory: &Path) -> u64 {
    fs::read_dir(directory)
        .unwrap()
        .filter_map(|file| file.ok()?.metadata().ok())
        .map(|file| file.len())
        .sum()
}

#[tokio::test]
async fn data_survives_kill_stop_and_restart() {
    let _alone = ALONE.lock().await;
    let mut cluster = Cluster::start(3).unwrap();
    let (endpoints, first) = (cluster.endpoints(), cluster.leader().unwrap());
    // Larger than a segment of the log.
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
async fn member_takes_little_disk_and_drop_deletes_it() {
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
async fn drop_ends_all_threads() {
    let _alone = ALONE.lock().await;
    // The harness's threads are named after tests, which have an underscore, or after this binary.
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
async fn disk_error_is_returned() {
    let _alone = ALONE.lock().await;
    let mut cluster = Cluster::start(1).unwrap();
    let mut kv = client(cluster.endpoints().remove(0));
    let directory = cluster.member(0).data_dir().to_owned();
    fs::rename(&directory, directory.with_extension("moved")).unwrap();
    fs::write(&directory, "no directory").unwrap();
    // The log fails when it needs its next segment.
    let deadline = Instant::now() + TIMEOUT;
    while cluster.member(0).is_running() {
        assert!(Instant::now() < deadline, "it goes on");
        drop(kv.put(put(vec![7; 256 << 10])).await);
    }
    let error = cluster.leader().unwrap_err();
    assert!(matches!(&error, Error::Failed { why, .. } if why.contains("node1")), "{error}");
    assert!(matches!(cluster.member(0).restart(), Err(Error::Start(_))));
}

#[tokio::test]
async fn invalid_settings_are_returned() {
    let _alone = ALONE.lock().await;
    assert!(matches!(Cluster::start(0), Err(Error::NoMembers)));
    let error = Cluster::builder(1).env("RAFT_QUOTA_BYTES", "plenty").start().unwrap_err();
    assert!(error.to_string().contains("RAFT_QUOTA_BYTES"), "{error}");
}
