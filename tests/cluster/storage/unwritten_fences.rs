//! Tests of a member that must not serve its data directory, while the disk refuses the fence.

use std::fs;
use std::path::PathBuf;

use harness::{Cluster, Options, eventually, http};
use raft_node::storage::Fence;

use super::corruption::diverged;
use super::histories::{assert_fenced, emptied_without_the_third};

/// Makes each fence write of member `id` fail, even for root, by putting a directory at the path of
/// the temporary file. Returns that path.
fn block_fence(cluster: &mut Cluster, id: u64) -> PathBuf {
    let obstacle = cluster.member(id).data_dir.join("fence.tmp");
    fs::create_dir(&obstacle).expect("create a directory");
    obstacle
}

/// Checks that member `id` passes both liveness probes, is not ready, and refuses a local read.
async fn assert_alive_without_serving(cluster: &mut Cluster, id: u64) {
    const NOTICE: &str = "cannot write the fence file";
    let member = cluster.member(id);
    member.logged(NOTICE).await;
    let addr = member.client_addr.clone();
    eventually("the advice to name the fence", async || {
        let advice = http::request(&addr, "GET", "/advice").await;
        let advice = advice.map_err(|error| error.to_string())?.body;
        if advice.contains(NOTICE) { Ok(()) } else { Err(advice) }
    })
    .await;
    assert_eq!(http::get(&addr, "/livez").await.status, 200);
    let probe = member.command().args(["health", ""]).output().expect("run health");
    assert!(probe.status.success(), "{probe:?}");
    assert_eq!(http::get(&addr, "/readyz").await.status, 503);
    let all_keys = r#"{"key": "AA==", "range_end": "AA==", "serializable": true}"#;
    let read = http::post(&addr, "/v3/kv/range", all_keys).await;
    assert_eq!(read.status, 503, "{}", read.body);
    member.assert_runs();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diverged_member_exits_only_after_the_disk_accepts_its_fence() {
    let mut cluster = diverged().await;
    let obstacle = block_fence(&mut cluster, 2);
    for id in cluster.ids() {
        // A member polls every second, and must see a check's result before the next check begins.
        cluster.member(id).set("RAFT_CORRUPT_CHECK_INTERVAL_MS", "5000");
        cluster.restart(id);
    }
    assert_alive_without_serving(&mut cluster, 2).await;
    cluster.settled_among(&[1, 3]).await;
    cluster.client(1).surely_put("after", "v").await;

    fs::remove_dir(obstacle).expect("remove the obstacle");
    assert_fenced(cluster.member(2), "differs from the majority").await;
    assert!(cluster.member(2).data_dir.join(Fence::FILE).exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn superseded_member_without_a_fence_exits_with_a_warning_on_sigterm() {
    let mut cluster = emptied_without_the_third(Options::default().formed_by_a_majority()).await;
    cluster.settled_among(&[1, 2]).await;
    for id in [1, 2] {
        cluster.client(id).surely_put("new", "data").await;
    }
    block_fence(&mut cluster, 2);
    cluster.restart(3);
    assert_fenced(cluster.member(1), "there are two histories").await;
    assert_alive_without_serving(&mut cluster, 2).await;

    cluster.member(2).terminate();
    assert_fenced(cluster.member(2), "Do not start this member again").await;
    assert!(cluster.member(2).log().contains("there are two histories"));
}
