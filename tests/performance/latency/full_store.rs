//! Members whose store is at the default quota stay within their memory limit: beside floods, and
//! through a backup, a snapshot from the leader, a rebuild, a restart, a restore, and the deletion
//! of every key.
//!
//! Each step compares the peak of each process with the limit. `MEMORY_LIMIT_MIB` sets another
//! limit. If `MEMORY_CGROUP` names a cgroup's folder, each member runs in a new group below it, and
//! the kernel enforces the limit.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use harness::http::gauge;
use harness::{Client, Cluster, Member, Options, bulk, within};
use raft_node::proto::etcdserverpb as pb;
use tokio::sync::oneshot;

use crate::attacks::{self, AT_CLIENT_PORT, OF_BUFFERS};
use crate::frames::Attack;
use crate::loads::use_shipped_binary;

const SHED: &str = "raft_node_client_connections_shed_total";

/// The timeout of each step. A debug build on a busy machine takes long to load a million keys.
pub const TIMEOUT: Duration = Duration::from_mins(4);

/// The tolerance for the size of a full store. It covers the writes in flight when the store fills.
const SLACK_BYTES: i64 = 2 << 20;

/// How long the floods go on after they have filled the memory.
const FLOODED_FOR: Duration = Duration::from_secs(5);

/// The lengths of the keys and values in a store.
#[derive(Clone, Copy)]
pub struct Shape {
    key_bytes: usize,
    value_bytes: usize,
    /// Whether keys and values of these sizes have so much memory overhead that the store's quota
    /// must shrink.
    is_costly: bool,
}

pub const LARGE_VALUES: Shape = Shape { key_bytes: 16, value_bytes: 2048, is_costly: false };
pub const TINY_KEYS: Shape = Shape { key_bytes: 8, value_bytes: 1, is_costly: true };
pub const LONG_KEYS: Shape = Shape { key_bytes: 1030, value_bytes: 0, is_costly: true };

pub async fn stays_within_limit(shape: Shape) {
    let mut limit = Limit::from_environment();
    let mut cluster = limit.cluster(Options::default().long_timeouts()).await;
    let leader = cluster.settled().await.id;
    let follower = cluster.others(leader)[0];
    let client = cluster.new_client(leader).with_deadline(TIMEOUT);
    attacks::prepare(&client).await;
    let quota = client.status().await.expect("a status").db_size_quota;

    let written = fill(&client, shape, 0, 92).await;
    catch_up(&mut cluster, follower, &client).await;
    cluster.kill(follower);
    overflow_log(&client, limit.bytes / 12).await;
    let written = fill(&client, shape, written, 100).await;
    let size = client.status().await.expect("a status").db_size;
    println!("{written} keys, {} MiB", size >> 20);
    let quarter = limit.bytes.cast_signed() / 4;
    let (least, most) = if shape.is_costly { (quarter, quota * 4 / 5) } else { (quota, quota) };
    assert!((least - SLACK_BYTES..most + SLACK_BYTES).contains(&size), "full at {size}");
    limit.check("filling", &mut cluster);
    limit.start(cluster.member(follower));
    catch_up(&mut cluster, follower, &client).await;
    cluster.member(follower).logged("in place of the old data").await;
    limit.check("a snapshot over old data", &mut cluster);

    let addr = cluster.member(leader).client_addr.clone();
    assert_eq!(gauge(&addr, SHED).await, 0, "ordinary clients keep their connections");
    let backup = cluster.root().join("backup.db");
    cluster.kill(follower);
    fs::remove_dir_all(&cluster.member(follower).data_dir).expect("the directory is removed");
    let log = cluster.root().join(format!("node{leader}.log"));
    beside_floods(shape, &addr, &log, async {
        limit.start(cluster.member(follower));
        tokio::join!(save(&client, &backup), catch_up(&mut cluster, follower, &client));
        assert_eq!(count(&client).await, written + 1);
    })
    .await;
    limit.check("floods, a backup and a rebuild", &mut cluster);

    cluster.kill(follower);
    limit.start(cluster.member(follower));
    catch_up(&mut cluster, follower, &client).await;
    let all = pb::DeleteRangeRequest { key: "\0".into(), range_end: "\0".into(), prev_kv: false };
    client.timely(client.kv().delete_range(all)).await.expect("a deletion");
    catch_up(&mut cluster, follower, &client).await;
    limit.check("a restart, and deleting all keys", &mut cluster);

    for id in cluster.ids() {
        cluster.kill(id);
    }
    let restore = Options::single().env("RAFT_RESTORE", backup.display().to_string());
    let mut restored = limit.cluster(restore).await;
    assert_eq!(count(restored.client(1)).await, written + 1);
    limit.check("a restore", &mut restored);
}

/// Adds keys in scattered order, until the store is at `percent` of its quota or refuses them.
/// Returns the new number of keys.
async fn fill(client: &Client, shape: Shape, mut written: u32, percent: i64) -> u32 {
    const KEYS_PER_TXN: u32 = 128;
    let put = |number: u32| {
        let key = format!("{:01$x}", number.wrapping_mul(0x9e37_79b1), shape.key_bytes);
        bulk::put(key, vec![7; shape.value_bytes])
    };
    loop {
        let firsts = (0..4).map(|txn| written + txn * KEYS_PER_TXN);
        let txns = firsts.map(async |first| {
            let success = (first..first + KEYS_PER_TXN).map(put).collect();
            client.timely(client.kv().txn(pb::TxnRequest { success, ..Default::default() })).await
        });
        let mut is_refused = false;
        for outcome in join_all(txns).await {
            match outcome {
                Ok(_) => written += KEYS_PER_TXN,
                Err(why) if why.message().contains("space exceeded") => is_refused = true,
                Err(why) => panic!("a write: {why}"),
            }
        }
        let status = client.status().await.expect("a status");
        if is_refused || status.db_size * 100 > status.db_size_quota * percent {
            return written;
        }
    }
}

/// Adds `bytes` to the log and nothing to the store, so that an absent follower needs a snapshot.
async fn overflow_log(client: &Client, bytes: u64) {
    let missing = pb::DeleteRangeRequest { key: vec![1; 1 << 20].into(), ..Default::default() };
    for _ in 0..bytes >> 20 {
        client.timely(client.kv().delete_range(missing.clone())).await.expect("a deletion");
    }
}

/// Waits until `follower` has caught up with the member that `client` is connected to.
pub async fn catch_up(cluster: &mut Cluster, follower: u64, client: &Client) {
    let goal = client.status().await.expect("a status").raft_applied_index;
    within(TIMEOUT, "the follower to catch up", async || {
        cluster.member(follower).assert_runs();
        let status = cluster.client(follower).status().await.map_err(|why| why.to_string())?;
        if status.raft_applied_index >= goal { Ok(()) } else { Err(format!("{status:?}")) }
    })
    .await;
}

async fn count(client: &Client) -> u32 {
    let all = pb::RangeRequest { count_only: true, ..bulk::everything() };
    let counted = client.timely(client.kv().range(all)).await.expect("a count");
    counted.count.try_into().expect("not negative")
}

pub async fn save(client: &Client, path: &Path) {
    let mut file = File::create(path).expect("a file");
    let parts = client.timely(client.maintenance().snapshot(pb::SnapshotRequest {})).await;
    let mut parts = parts.expect("a backup begins");
    while let Some(part) = parts.message().await.expect("a part of the backup") {
        file.write_all(&part.blob).expect("written");
    }
}

/// Runs `work` while all memory-consuming floods hit the member. The floods that fill buffers
/// (`OF_BUFFERS`) start first: they must open streams before the other floods exhaust the member's
/// stream budget.
async fn beside_floods(shape: Shape, addr: &str, log: &Path, work: impl Future<Output = ()>) {
    let of_budgets = AT_CLIENT_PORT.iter().filter(|attack| attack.reaches.is_some());
    let (filled, is_filled) = oneshot::channel();
    let floods = beside(&OF_BUFFERS, addr, async {
        if shape.is_costly {
            // Wait a fixed time. With the reduced quota, the floods may never fill the memory.
            tokio::time::sleep(FLOODED_FOR).await;
        } else {
            // Poll the log file, because the flooded client port might not answer.
            within(TIMEOUT, "the floods to fill the memory", async || {
                let log = fs::read_to_string(log).map_err(|why| why.to_string())?;
                log.contains("near its memory limit").then_some(()).ok_or(log)
            })
            .await;
        }
        filled.send(()).expect("the work waits");
        beside(of_budgets, addr, tokio::time::sleep(FLOODED_FOR)).await;
    });
    tokio::join!(floods, async {
        is_filled.await.expect("the floods go on");
        work.await;
    });
}

/// Runs the floods in `attacks` until the future `meanwhile` completes.
async fn beside(
    attacks: impl IntoIterator<Item = &Attack>,
    addr: &str,
    meanwhile: impl Future<Output = ()>,
) {
    let (mut ends, mut floods) = (Vec::new(), Vec::new());
    for attack in attacks {
        let (end, ended) = oneshot::channel();
        ends.push(end);
        floods.push(attack.flood(addr.to_owned(), Arc::default(), ended));
    }
    tokio::join!(join_all(floods), async move {
        meanwhile.await;
        drop(ends);
    });
}

/// The memory limit of each member.
pub struct Limit {
    pub bytes: u64,
    groups: Vec<PathBuf>,
}

impl Limit {
    pub fn from_environment() -> Self {
        let mib = std::env::var("MEMORY_LIMIT_MIB").map_or(Ok(384), |mib| mib.parse::<u64>());
        Self { bytes: mib.expect("MEMORY_LIMIT_MIB is a number") << 20, groups: Vec::new() }
    }

    pub async fn cluster(&mut self, options: Options) -> Cluster {
        let mut cluster = Cluster::prepare(options).await;
        for id in cluster.ids() {
            self.start(cluster.member(id));
        }
        within(TIMEOUT, "the data to be loaded", async || {
            cluster.member(1).assert_runs();
            cluster.lead_by(1).await
        })
        .await;
        cluster.settled().await;
        cluster
    }

    pub fn start(&mut self, member: &mut Member) {
        use_shipped_binary(member);
        let bytes = self.bytes.to_string();
        let Some(parent) = std::env::var_os("MEMORY_CGROUP") else {
            member.set("RAFT_MEMORY_LIMIT_BYTES", &bytes);
            return member.start();
        };
        let name = format!("raft-node-{}-{}", std::process::id(), self.groups.len());
        let group = Path::new(&parent).join(name);
        fs::create_dir(&group).expect("MEMORY_CGROUP is writable");
        self.groups.push(group.clone());
        // cgroup v1 counts socket memory only if that has a limit of its own.
        let v1 = ["memory.limit_in_bytes", "memory.kmem.tcp.limit_in_bytes"];
        let files: &[&str] = if group.join("memory.max").exists() { &["memory.max"] } else { &v1 };
        for file in files {
            fs::write(group.join(file), &bytes).expect("the group has the memory controller");
        }
        member.start_after(&format!("echo $$ > '{}/cgroup.procs'", group.display()));
    }

    /// Asserts that each member's peak memory since the last check is below the limit.
    pub fn check(&self, step: &str, cluster: &mut Cluster) {
        const RESET_PEAK: &str = "5";
        let mut peaks_mib = Vec::new();
        for id in cluster.ids() {
            let member = cluster.member(id);
            if member.runs() {
                member.assert_runs();
                peaks_mib.push(member.memory_peak_bytes() >> 20);
                fs::write(format!("/proc/{}/clear_refs", member.pid()), RESET_PEAK).expect("reset");
            }
        }
        println!("{step}: {peaks_mib:?} MiB");
        assert!(peaks_mib.iter().all(|peak| *peak < self.bytes >> 20), "{step}: {peaks_mib:?}");
    }
}

impl Drop for Limit {
    fn drop(&mut self) {
        for group in &self.groups {
            fs::remove_dir(group).ok();
        }
    }
}
