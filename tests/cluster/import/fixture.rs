//! Tests of compatibility with an import that an earlier release made. The test uses a fixture
//! instead of a running etcd.

use std::fs;

use harness::steps::host::Host;
use harness::steps::import::{content, copy_fixture};
use rustix::process::Signal;
use serde_json::json;

/// Imitates an import made by raft-node at commit fb6fc0d. That version wrote fewer fields in the
/// import record, and no `members` file.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_starts_on_data_imported_by_an_earlier_release() {
    let root = tempfile::tempdir().expect("a directory");
    let mut host = Host::new(root.path(), "one");
    copy_fixture(&host.data_dir);
    let files = host.etcd_files();
    host.start_migrated();
    let before = content(&host).await;
    host.stop(Signal::TERM).await;
    let record = fs::read(host.marker()).expect("read");
    let now: serde_json::Value = serde_json::from_slice(&record).expect("JSON");
    let outcome = &now["outcome"];
    let outcome = json!({
        "cluster_id": outcome["cluster_id"], "last": outcome["last"], "members": outcome["members"],
    });
    let earlier = json!({
        "version": 1, "own": now["own"], "last_entry": now["last_entry"], "outcome": outcome,
    });
    for path in [host.marker(), host.own_dir().join("imported")] {
        fs::write(path, earlier.to_string()).expect("write");
    }
    fs::remove_file(host.own_dir().join("members")).expect("remove");
    host.start_migrated();
    assert_eq!(content(&host).await, before);
    assert_eq!(host.retired_files().await, files);
}
