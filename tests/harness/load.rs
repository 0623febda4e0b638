//! Test clients that keep writing and reading during faults, and record every operation.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::mvccpb::KeyValue;
use tokio::task::JoinSet;

use super::history::{Recorder, Told};
use super::{Client, Cluster, eventually};

const WRITERS: usize = 6;
const READERS: usize = 3;
const KEYS: usize = 5;
/// The pause between two requests of one client. It leaves CPU time for other tests.
const PAUSE: Duration = Duration::from_millis(4);
/// The pause after a failed write. It keeps such writes rare, because the linearizability search
/// must try each of them as applied and as not applied.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(50);
/// The deadline of each request. Without it, a frozen member would block a client for ever.
const DEADLINE: Duration = Duration::from_millis(500);
/// Concurrent reads during the read-back of a history. Reads that wait for the leader at the same
/// time share one round of heartbeats.
const READS_AT_ONCE: usize = 32;

/// Running writers and readers.
pub struct Load {
    recorder: Recorder,
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

#[derive(Default)]
struct Shared {
    /// The last value seen of each key, for compare-and-swap.
    seen: Mutex<BTreeMap<String, String>>,
    acked: AtomicUsize,
    stop: AtomicBool,
}

/// The result of a load.
pub struct Outcome {
    recorder: Recorder,
    /// The history of its clients.
    pub history: Told,
}

impl Load {
    /// Starts clients of `members`. Each writer stays with one member, so that a hung member blocks
    /// only its own writers. Readers choose any member for each request.
    pub fn start(members: &[Client]) -> Self {
        Self::paced(members, PAUSE)
    }

    /// Like `start`, with `pause` between two requests of a client.
    pub fn paced(members: &[Client], pause: Duration) -> Self {
        let shared = Arc::new(Shared::default());
        let mut tasks = JoinSet::new();
        let recorder = members[0].recorder().cloned().unwrap_or_default();
        let members: Vec<Client> = members
            .iter()
            .map(|client| client.with_deadline(DEADLINE).recorded(&recorder))
            .collect();
        for writer in 0..WRITERS {
            let member = members[writer % members.len()].clone();
            tasks.spawn(write(writer, member, pause, Arc::clone(&shared)));
        }
        for _ in 0..READERS {
            tasks.spawn(read(members.clone(), pause, Arc::clone(&shared)));
        }
        Self { recorder, shared, tasks }
    }

    /// Waits until `count` more writes are acknowledged. The timeout is for each write, because a
    /// timeout for all of them would demand a rate that a busy disk may not reach.
    pub async fn acknowledged(&self, count: usize) {
        let acked = || self.shared.acked.load(Ordering::Relaxed);
        let goal = acked() + count;
        for next in acked() + 1..=goal {
            eventually("another write to be acknowledged", async || {
                if acked() >= next { Ok(()) } else { Err(format!("{} of {goal}", acked())) }
            })
            .await;
        }
    }

    /// Stops the load, and returns its history.
    pub async fn stop(mut self) -> Outcome {
        self.shared.stop.store(true, Ordering::Relaxed);
        while let Some(ended) = self.tasks.join_next().await {
            ended.expect("no client panics");
        }
        let history = self.recorder.told();
        assert!(history.counts().2 > 0, "no read of the load was answered");
        Outcome { history, recorder: self.recorder }
    }
}

impl Outcome {
    /// Asserts that no acknowledged write is lost, no linearizable read was stale, and all running
    /// members of `cluster` hold the same data.
    pub async fn judge(self, cluster: &mut Cluster) {
        let (writes, acked, reads) = self.history.counts();
        let gap = self.history.longest_gap();
        println!("{acked} of {writes} writes acknowledged, {reads} reads, longest gap {gap:?}");
        let running: Vec<u64> =
            cluster.ids().into_iter().filter(|id| cluster.member(*id).runs()).collect();
        for id in cluster.ids() {
            let log = cluster.member(id).log();
            assert!(!log.contains("bug at "), "an assertion of member {id} failed");
        }
        for id in &running {
            find_all(cluster.client(*id), &self.history).await;
        }
        same_data(cluster, &running).await;
        settle_unclaimed(cluster.client(running[0]), &self.recorder).await;
        self.recorder.told().assert_linearizable();
    }
}

/// Reads the whole store at each revision that no acknowledged write accounts for. From these
/// reads, the checker can usually tell which unacknowledged write created the revision.
pub async fn settle_unclaimed(client: &Client, recorder: &Recorder) {
    for revision in recorder.told().unclaimed() {
        let request = pb::RangeRequest {
            key: vec![0].into(),
            range_end: vec![0].into(),
            revision,
            ..pb::RangeRequest::default()
        };
        eventually(&format!("{} to answer a read", client.id), async || {
            client.range(request.clone()).await.map_err(|status| status.to_string())
        })
        .await;
    }
}

/// Asserts that `client`'s member has every acknowledged write, at the revision of that write.
pub async fn find_all(client: &Client, history: &Told) {
    let reads = history.acked().map(|(key, value, revision)| find(client, key, value, revision));
    stream::iter(reads).buffer_unordered(READS_AT_ONCE).collect::<()>().await;
}

async fn find(client: &Client, key: &[u8], value: &[u8], revision: i64) {
    let key = Bytes::copy_from_slice(key);
    let request = pb::RangeRequest { key, revision, ..pb::RangeRequest::default() };
    let answer = eventually(&format!("{} to answer a read", client.id), async || {
        client.range(request.clone()).await.map_err(|status| status.to_string())
    })
    .await;
    let found = answer.kvs.first().map(|kv| (&kv.value[..], kv.mod_revision));
    assert_eq!(found, Some((value, revision)), "member {} lost {request:?}", client.id);
}

/// Waits until the members `ids` hold the same local data. They may differ at first, because a
/// write whose client gave up may still be in flight.
pub async fn same_data(cluster: &Cluster, ids: &[u64]) {
    eventually(&format!("{ids:?} to hold the same data"), async || {
        let first = local_data(cluster.client(ids[0])).await?;
        for id in &ids[1..] {
            let other = local_data(cluster.client(*id)).await?;
            if other != first {
                let differ = format!("{} has revision {}, {id} has {}", ids[0], first.0, other.0);
                let same_revision = first.0 == other.0;
                assert!(!same_revision, "{differ}, but their data differ:\n{first:?}\n{other:?}");
                return Err(differ);
            }
        }
        Ok(())
    })
    .await;
    same_hash(cluster, ids).await;
}

/// A member's revision and local data, after a linearizable read through it.
async fn local_data(client: &Client) -> Result<(i64, Vec<KeyValue>), String> {
    client.get("any").await.map_err(|status| status.to_string())?;
    let everything = pb::RangeRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        serializable: true,
        ..pb::RangeRequest::default()
    };
    let answer = client.range(everything).await.map_err(|status| status.to_string())?;
    Ok((answer.header.expect("a header").revision, answer.kvs))
}

/// Waits until the members' hashes of their whole histories are equal.
async fn same_hash(cluster: &Cluster, ids: &[u64]) {
    // Retry, because one member may have applied a compaction that another has yet to apply.
    eventually(&format!("{ids:?} to have one history"), async || {
        let mut hashes = Vec::new();
        for id in ids {
            let client = cluster.client(*id);
            let mut maintenance = client.maintenance();
            let answer = client.timely(maintenance.hash(pb::HashRequest {})).await;
            hashes.push(answer.map_err(|status| status.to_string())?.hash);
        }
        let same = hashes.iter().all(|hash| *hash == hashes[0]);
        if same { Ok(()) } else { Err(format!("the hashes differ: {hashes:?}")) }
    })
    .await;
}

fn any(members: &[Client]) -> &Client {
    &members[rand::random_range(0..members.len())]
}

fn any_key() -> String {
    format!("load/{}", rand::random_range(0..KEYS))
}

async fn write(writer: usize, member: Client, pause: Duration, shared: Arc<Shared>) {
    for count in 0.. {
        if shared.stop.load(Ordering::Relaxed) {
            return;
        }
        let (key, value) = (any_key(), format!("writer {writer} count {count}"));
        let acked = match rand::random_range(0..10) {
            0 => member.delete(&key).await.is_ok(),
            1 | 2 => {
                let other = any_key();
                let expected = shared.seen.lock().expect("no client panics").get(&key).cloned();
                let keys = [key.as_str(), if other == key { "load/other" } else { &other }];
                member.swap(keys, &expected.unwrap_or_default(), &value).await.is_ok()
            }
            _ => member.put(&key, value.clone()).await.is_ok(),
        };
        shared.acked.fetch_add(usize::from(acked), Ordering::Relaxed);
        tokio::time::sleep(if acked { pause } else { pause.max(PAUSE_AFTER_FAILURE) }).await;
    }
}

async fn read(members: Vec<Client>, pause: Duration, shared: Arc<Shared>) {
    while !shared.stop.load(Ordering::Relaxed) {
        let (key, member) = (any_key(), any(&members));
        if rand::random_range(0..10) == 0 {
            // The recorded result may be stale, but must match an earlier state.
            let _ = member.get_local(&key).await;
        } else if let Ok(Some(value)) = member.value(&key).await {
            let value = String::from_utf8_lossy(&value).into_owned();
            shared.seen.lock().expect("no client panics").insert(key, value);
        }
        tokio::time::sleep(pause).await;
    }
}
