//! Tests that data directories in earlier formats (`tests/fixtures`) can still be opened.

use std::fs;
use std::path::Path;

use harness::steps::inspections::inspected;
use harness::steps::leases::keep_alive;
use harness::steps::users::done;
use harness::{Cluster, Options};
use raft_node::proto::etcdserverpb as pb;
use serde_json::json;

/// Copies a fixture to `directory`, and pads each log segment with zeros to its original length.
fn unpack(format: &str, directory: &Path) {
    const LENGTH_AT: usize = 0x51;
    fs::create_dir_all(directory).expect("create");
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(format);
    for entry in fs::read_dir(fixture).expect("a fixture") {
        let entry = entry.expect("an entry");
        let mut bytes = fs::read(entry.path()).expect("a file");
        if entry.file_name().to_string_lossy().starts_with("wal-") {
            let length = bytes[LENGTH_AT..].first_chunk().expect("a segment header");
            bytes.resize(u64::from_le_bytes(*length) as usize, 0);
        }
        fs::write(directory.join(entry.file_name()), bytes).expect("write");
    }
}

/// Starts a member on a fixture, and checks the content that all fixtures share.
async fn opened(format: &str) -> Cluster {
    let mut cluster = Cluster::prepare(Options::single()).await;
    let directory = cluster.member(1).data_dir.clone();
    unpack(format, &directory);
    let (code, found) = inspected(&directory.display().to_string());
    assert_eq!((code, &found["log"]["removed_ids"]), (Some(0), &json!([2, 3])), "{found:#}");
    assert_eq!(found["snapshots"][0]["members"][1]["id"], 2, "{found:#}");
    let mut expected = vec![("history".to_owned(), "three".to_owned(), 47)];
    expected.extend((10..50).map(|n| (format!("key{n}"), n.to_string().repeat(100), n - 4)));
    let others = [("last", "x", 48), ("leased", "x", 5), ("txn", "yes", 47)];
    expected.extend(others.map(|(key, value, at)| (key.to_owned(), value.to_owned(), at)));
    // Start twice. The second start reads a log with entries from both the old and the current
    // release.
    for next in [49, 50] {
        cluster.restart(1);
        cluster.settled().await;
        let read = async |revision| {
            let (key, range_end) = ("a".into(), "u".into());
            let request = pb::RangeRequest { key, range_end, revision, ..Default::default() };
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            let kvs = cluster.client(1).range(request).await.ok()?.kvs;
            Some(kvs.iter().map(|kv| (text(&kv.key), text(&kv.value), kv.mod_revision)).collect())
        };
        assert_eq!(read(0).await.as_ref(), Some(&expected));
        assert_eq!(read(3).await, Some(vec![("history".to_owned(), "two".to_owned(), 3)]));
        assert_eq!(read(2).await, None, "it is compacted");
        assert_eq!(cluster.client(1).put("written", "now").await.expect("a write"), next);
        cluster.kill(1);
    }
    cluster.restart(1);
    cluster.settled().await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_directory_written_by_commit_392f18e_opens_with_all_data() {
    opened("392f18e").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_directory_written_by_commit_c4bd72d_opens_with_all_data() {
    has_lease_and_user(opened("c4bd72d").await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_directory_written_by_commit_fb6fc0d_opens_with_all_data() {
    has_lease_and_user(opened("fb6fc0d").await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_directory_written_by_commit_77bbb127_opens_with_all_data() {
    has_lease_and_user(opened("77bbb127").await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_directory_written_by_commit_a9044437_opens_with_all_data() {
    has_lease_and_user(opened("a9044437").await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_directory_written_by_commit_36a3b026_opens_with_all_data() {
    has_lease_and_user(opened("36a3b026").await).await;
}

async fn has_lease_and_user(mut cluster: Cluster) {
    let lease = cluster.client(1).get("leased").await.expect("a read").kvs[0].lease;
    assert_eq!(keep_alive(cluster.client(1), lease).await, Some(100_000));
    let user = done(&mut cluster, 1, "auth/user/get", "", r#"{"name":"ann"}"#).await;
    assert!(user.contains(r#""roles":["app"]"#), "{user}");
    let role = done(&mut cluster, 1, "auth/role/get", "", r#"{"role":"app"}"#).await;
    assert!(role.contains(r#""key":"a2V5""#), "{role}");
}
