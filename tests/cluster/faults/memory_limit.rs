//! Tests that, under a memory limit, writes are refused before memory runs out, and the cluster
//! recovers.
//!
//! The tests set `RAFT_MEMORY_LIMIT_BYTES` and compare it with each process's peak memory, so they
//! need no permission to create a cgroup.

use std::time::Duration;

use futures_util::future::join_all;
use harness::steps::users::{done, login, with_users};
use harness::{Client, Cluster, Options, bulk, eventually};
use raft_node::proto::etcdserverpb as pb;
use serde_json::json;

const LIMIT_BYTES: u64 = 128 << 20;
const VALUE_BYTES: usize = 500_000;
const WRITERS: usize = 24;

/// Overwrites keys until there is no space.
async fn fill(client: &Client, writer: usize) {
    let mut written = 0;
    for _ in 0..10_000 {
        let key = format!("key/{writer}").into();
        let put = pb::PutRequest { key, value: vec![7; VALUE_BYTES].into(), ..Default::default() };
        match client.timely(client.kv().put(put)).await {
            Ok(_) => written += VALUE_BYTES as u64,
            Err(status) if status.message().contains("space exceeded") => return,
            Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
        }
        assert!(written < LIMIT_BYTES, "no write was refused");
    }
    panic!("no write was refused for lack of space");
}

/// Deletes and compacts the keys, and waits until writes succeed again. Meanwhile, a stalled backup
/// stream keeps the deleted keys in memory. Writes must resume despite that.
async fn delete_and_compact(client: &Client) {
    let mut maintenance = client.maintenance();
    let mut backup = client.timely(maintenance.snapshot(pb::SnapshotRequest {})).await;
    backup.as_mut().expect("a backup begins").message().await.expect("its first part");
    eventually("deletion and compaction", async || {
        let (key, range_end) = ("key/".into(), "key0".into());
        let delete = pb::DeleteRangeRequest { key, range_end, ..Default::default() };
        let deleted = client.timely(client.kv().delete_range(delete)).await;
        let revision = deleted.map_err(|why| why.to_string())?.header.expect("a header").revision;
        let compact = pb::CompactionRequest { revision, physical: false };
        match client.timely(client.kv().compact(compact)).await {
            Err(why) if why.code() != tonic::Code::OutOfRange => Err(why.to_string()),
            Ok(_) | Err(_) => Ok(()),
        }
    })
    .await;
    eventually("the alarm to end", async || {
        let put = pb::PutRequest { key: "small".into(), ..Default::default() };
        client.timely(client.kv().put(put)).await.map_err(|why| why.to_string())
    })
    .await;
    drop(backup);
}

fn assert_within_limit(cluster: &mut Cluster) {
    for id in cluster.ids() {
        let peak = cluster.member(id).memory_peak_bytes();
        assert!(peak < LIMIT_BYTES, "member {id} has used {} MiB", peak >> 20);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_are_refused_before_memory_runs_out() {
    let options = Options::default().long_timeouts().env("RAFT_MEMORY_LIMIT_BYTES", "128Mi");
    let mut cluster = Cluster::start(options).await;
    cluster.member(1).logged("memory_limit_bytes=134217728 quota_bytes=33554432").await;
    let clients = cluster.clients().iter().cycle().take(WRITERS);
    join_all(clients.enumerate().map(|(writer, client)| fill(client, writer))).await;
    assert_within_limit(&mut cluster);

    // Lower the memory limit, so that the data exceed the resulting quota.
    for id in cluster.ids() {
        cluster.kill(id);
        cluster.member(id).set("RAFT_MEMORY_LIMIT_BYTES", "96Mi");
    }
    for id in cluster.ids() {
        cluster.member(id).start();
    }
    cluster.settled().await;
    delete_and_compact(cluster.client(2)).await;
    assert_within_limit(&mut cluster);
}

/// A slow backup pins compacted versions in a follower's memory. The follower must limit them
/// itself: the leader has freed these versions, so the quota does not stop further writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_backup_is_aborted_only_when_the_key_versions_that_it_pins_fill_the_memory() {
    let options = Options::default().long_timeouts().env("RAFT_MEMORY_LIMIT_BYTES", "128Mi");
    let mut cluster = Cluster::start(options).await;
    let leader = cluster.settled().await.id;
    let follower = cluster.others(leader)[0];
    let (writer, reader) = (cluster.new_client(leader), cluster.new_client(follower));
    bulk::fill_large(&writer, 16).await;
    for (writes, completes) in [(20, true), (300, false)] {
        cluster.caught_up(follower, leader).await;
        let backup = reader.timely(reader.maintenance().snapshot(pb::SnapshotRequest {})).await;
        let mut backup = backup.expect("a backup begins");
        backup.message().await.expect("its first part");
        for _ in 0..writes {
            let put = async || {
                writer.put("hot", vec![7; VALUE_BYTES]).await.map_err(|why| why.to_string())
            };
            let revision = eventually("a write", put).await;
            let compact = pb::CompactionRequest { revision, physical: false };
            writer.timely(writer.kv().compact(compact)).await.expect("a compaction");
            cluster.caught_up(follower, leader).await;
        }
        let mut part = backup.message().await;
        while let Ok(Some(_)) = part {
            part = backup.message().await;
        }
        assert_eq!(part.is_ok(), completes, "after {writes} writes: {part:?}");
    }
    assert_within_limit(&mut cluster);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_warns_when_its_data_hardly_fit_a_lowered_memory_limit() {
    const WARNING: &str = "barely fits into the memory limit of 64.0 MiB";
    let mut cluster = Cluster::start(Options::single()).await;
    for key in 0..128 {
        cluster.client(1).surely_put(&key.to_string(), vec![7; VALUE_BYTES]).await;
    }
    for (limit, fits) in [("384Mi", true), ("64Mi", false)] {
        cluster.kill(1);
        cluster.member(1).clear_log();
        cluster.member(1).set("RAFT_MEMORY_LIMIT_BYTES", limit);
        cluster.restart(1);
        cluster.settled().await;
        let log = cluster.member(1).log();
        assert_eq!([log.contains(WARNING), log.contains("barely fits")], [!fits; 2], "{log}");
    }
    cluster.member(1).logged("alarm NOSPACE").await;
}

/// Memory must grow by less than 16 MiB. Copying the role's permissions for each user would take 48
/// MB.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn permissions_of_a_role_are_not_copied_in_memory_for_each_user() {
    let (mut cluster, _) = with_users(Options::single()).await;
    let root = login(&mut cluster, 1, "root").await;
    done(&mut cluster, 1, "auth/role/add", &root, r#"{"name":"large"}"#).await;
    for number in 0..1000 {
        // Twelve digits are valid base64.
        let perm = json!({"permType": "READWRITE", "key": format!("{number:012}")});
        let grant = json!({"name": "large", "perm": perm}).to_string();
        done(&mut cluster, 1, "auth/role/grant", &root, &grant).await;
    }
    let names: Vec<_> = (0..300).map(|number| format!("host{number}")).collect();
    for name in &names {
        let user = json!({"name": name, "password": name}).to_string();
        done(&mut cluster, 1, "auth/user/add", &root, &user).await;
        let grant = json!({"user": name, "role": "large"}).to_string();
        done(&mut cluster, 1, "auth/user/grant", &root, &grant).await;
    }
    let before = cluster.member(1).memory_peak_bytes();
    for name in &names {
        let token = login(&mut cluster, 1, name).await;
        done(&mut cluster, 1, "kv/put", &token, r#"{"key":"000000000007"}"#).await;
    }
    let grown = cluster.member(1).memory_peak_bytes() - before;
    assert!(grown < 16 << 20, "{grown} bytes");
}
