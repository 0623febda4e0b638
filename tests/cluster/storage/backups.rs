//! Tests of scheduled backups: each member writes its own, raft-node and etcd can restore them, and
//! an unusable backup directory does not disturb the member.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use harness::etcd::Etcd;
use harness::http::gauge;
use harness::mount::Mount;
use harness::steps::inspections::inspected;
use harness::{Client, Cluster, Options, eventually, within};
use raft_node::proto::etcdserverpb as pb;

const KEEP: usize = 2;

async fn prepared(options: Options, dir: &str) -> (Cluster, PathBuf) {
    let mut cluster = Cluster::prepare(options).await;
    let dir = cluster.root().join(dir);
    for id in cluster.ids() {
        let member = cluster.member(id);
        member.set("RAFT_BACKUP_DIR", &dir.display().to_string());
        member.set("RAFT_BACKUP_INTERVAL_MS", "1000");
        member.set("RAFT_BACKUP_KEEP", &KEEP.to_string());
        member.start();
    }
    cluster.settled().await;
    (cluster, dir)
}

/// The backups of one member, oldest first.
fn backups_of(dir: &Path, id: u64) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().filter_map(Result::ok);
    let paths = entries.map(|entry| entry.path());
    let prefix = format!("node{id}-");
    let is_backup = |path: &PathBuf| {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        name.starts_with(&prefix) && path.extension().is_some_and(|end| end == "db")
    };
    let mut found: Vec<PathBuf> = paths.filter(is_backup).collect();
    found.sort_unstable();
    found
}

async fn backed_up(dir: &Path, id: u64, revision: i64) -> PathBuf {
    eventually(&format!("a backup of member {id} at revision {revision}"), async || {
        let latest = backups_of(dir, id).pop().ok_or("none is there")?;
        // Rotation may have deleted the file meanwhile, so a failed inspection only causes a retry.
        let (_, found) = inspected(&latest.display().to_string());
        let there = found["revision"].as_i64().unwrap_or_default();
        if there >= revision { Ok(latest) } else { Err(format!("{}: {found}", latest.display())) }
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_keep_latest_backups_and_a_cluster_restores_one() {
    let (mut cluster, dir) = prepared(Options::default().long_timeouts(), "backups").await;
    let mut revision = 0;
    for key in 0..50 {
        revision =
            cluster.client(2).put(&format!("key {key}"), "v".repeat(key)).await.expect("a write");
    }
    for id in cluster.ids() {
        backed_up(&dir, id, revision).await;
    }
    within(Duration::from_secs(20), "old backups to be removed", async || {
        let counts: Vec<usize> = (1..=3).map(|id| backups_of(&dir, id).len()).collect();
        if counts == [KEEP; 3] { Ok(()) } else { Err(format!("{counts:?}")) }
    })
    .await;
    let addr = cluster.member(1).client_addr.clone();
    assert!(gauge(&addr, "raft_node_backup_last_success_timestamp_seconds").await > 1_700_000_000);
    assert!(gauge(&addr, "raft_node_backup_last_size_bytes").await > 4096);
    assert_eq!(gauge(&addr, "raft_node_backup_failures_total").await, 0);
    let file = cluster.root().join("kept.db");
    eventually("a backup to be copied before it is removed", async || {
        let latest = backed_up(&dir, 3, revision).await;
        fs::copy(latest, &file).map_err(|error| error.to_string())
    })
    .await;
    for id in cluster.ids() {
        cluster.kill(id);
    }
    let restore = file.display().to_string();
    let mut again = Cluster::start(Options::default().env("RAFT_RESTORE", restore)).await;
    assert_all_there(&again, 3).await;

    // An emptied member must be rebuilt both with and without `RAFT_RESTORE` still set.
    for (id, is_set) in [(3, true), (2, false)] {
        again.kill(id);
        fs::remove_dir_all(&again.member(id).data_dir).expect("remove the data");
        if !is_set {
            again.member(id).unset("RAFT_RESTORE");
        }
        again.restart(id);
        let lead = again.settled().await;
        again.caught_up(id, lead.id).await;
        assert_all_there(&again, id).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_that_restarts_empty_keeps_its_earlier_backups_and_warns() {
    let (mut cluster, dir) = prepared(Options::single(), "backups").await;
    let mut revision = 0;
    for _ in 0..10 {
        revision = cluster.client(1).put("precious", "v").await.expect("a write");
    }
    backed_up(&dir, 1, revision).await;
    cluster.kill(1);
    let precious = backups_of(&dir, 1).pop().expect("a backup");
    fs::remove_dir_all(&cluster.member(1).data_dir).expect("remove the data");
    cluster.restart(1);
    cluster.member(1).logged("a backup is ahead of the store").await;
    for _ in 0..20 {
        cluster.client(1).surely_put("other", "v").await;
    }
    let overtaking = backed_up(&dir, 1, 2 * revision - 1).await;
    eventually("a later backup to be rotated away", async || {
        if overtaking.exists() { Err("it is there".to_owned()) } else { Ok(()) }
    })
    .await;
    assert_eq!(inspected(&precious.display().to_string()).1["revision"], revision);
}

/// Tests the sizes at which a bbolt branch page overflows. Such a page holds 123 leaves, and each
/// large value fills one leaf.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn etcd_restores_and_compacts_backups_at_the_sizes_where_a_branch_page_overflows() {
    const BUMP: i64 = 100;
    let (cluster, dir) = prepared(Options::single(), "backups").await;
    let (client, file) = (cluster.client(1), cluster.root().join("kept.db"));
    let mut large = 0;
    for leaves in [123, 124, 125, 246, 247] {
        while large < leaves - 1 {
            client.surely_put(&format!("large {large}"), vec![7; 5000]).await;
            large += 1;
        }
        for key in ["a", "b", "gone"] {
            client.surely_put(key, "small").await;
        }
        let (revision, _) = client.delete("gone").await.expect("a deletion");
        eventually("a backup to be copied before it is removed", async || {
            fs::copy(backed_up(&dir, 1, revision).await, &file).map_err(|error| error.to_string())
        })
        .await;
        let etcd = Etcd::restored(&file, BUMP).await;
        let restored = Client::new(1, &etcd.client_addr, &etcd.client_addr);
        assert_eq!(restored.put("a", "new").await.expect("a write"), revision + BUMP + 1);
        for key in ["b", "large 0", &format!("large {}", large - 1)] {
            let (revision, _) = restored.delete(key).await.expect("a deletion");
            let compaction = pb::CompactionRequest { revision, physical: true };
            restored.kv().compact(compaction).await.expect("etcd survives");
        }
        let (key, range_end) = ("\0".into(), "\0".into());
        let all = pb::RangeRequest { key, range_end, count_only: true, ..Default::default() };
        assert_eq!(restored.range(all).await.expect("a read").count, large - 1, "{leaves} leaves");
    }
}

async fn assert_all_there(cluster: &Cluster, id: u64) {
    for key in 0..50 {
        let value = cluster.client(id).sure_value(&format!("key {key}")).await;
        assert_eq!(value, Some("v".repeat(key).into_bytes()), "key {key} at member {id}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_keeps_serving_and_retries_backups_while_the_backup_directory_is_unusable() {
    let (mut cluster, dir) = prepared(Options::single(), "a-file/backups").await;
    let addr = cluster.member(1).client_addr.clone();
    backed_up(&dir, 1, 1).await;
    let before = gauge(&addr, "raft_node_backup_failures_total").await;
    let parent = dir.parent().expect("a parent");
    // Freeze the member, so that it cannot recreate the directory while a file replaces the parent.
    cluster.member(1).freeze();
    fs::remove_dir_all(parent).expect("remove");
    fs::write(parent, "no directory").expect("write");
    cluster.member(1).thaw();
    eventually("a failure to be counted", async || {
        let failures = gauge(&addr, "raft_node_backup_failures_total").await;
        if failures > before { Ok(()) } else { Err(format!("{failures}")) }
    })
    .await;
    let warning = format!("no backup was written; retrying dir={}", dir.display());
    cluster.member(1).logged(&warning).await;
    let revision = cluster.client(1).put("k", "v").await.expect("the member goes on");
    fs::remove_file(parent).expect("remove");
    backed_up(&dir, 1, revision).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, to mount a tmpfs"]
async fn full_backup_directory_keeps_old_backups_and_harms_no_member() {
    let mut cluster = Cluster::prepare(Options::single()).await;
    let mount = Mount::tmpfs(cluster.root().join("disk"), "4m");
    let member = cluster.member(1);
    member.set("RAFT_BACKUP_DIR", &mount.path.display().to_string());
    member.set("RAFT_BACKUP_INTERVAL_MS", "1000");
    member.start();
    cluster.settled().await;
    let revision = cluster.client(1).put("small", "v").await.expect("a write");
    backed_up(&mount.path, 1, revision).await;
    for key in 0..40 {
        cluster.client(1).surely_put(&format!("large {key}"), vec![7; 128 << 10]).await;
    }
    let addr = cluster.member(1).client_addr.clone();
    eventually("a failure to be counted", async || {
        let failures = gauge(&addr, "raft_node_backup_failures_total").await;
        if failures > 0 { Ok(()) } else { Err("none".to_owned()) }
    })
    .await;
    let kept = backups_of(&mount.path, 1);
    assert!(!kept.is_empty());
    for file in kept {
        assert_eq!(inspected(&file.display().to_string()).0, Some(0), "{}", file.display());
    }
    cluster.client(1).surely_put("after", "v").await;
    cluster.member(1).assert_runs();
}
