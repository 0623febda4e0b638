//! Tests what a hung disk costs the long calls and the leases of a member's clients.

use std::time::Duration;

use harness::mount::Mount;
use harness::steps::kv::range;
use harness::steps::leases::{grant, leases};
use harness::steps::watches;
use harness::{Client, Cluster, Options, TIMEOUT, despite_stalls, eventually};
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::v3lockpb::lock_client::LockClient;
use raft_node::proto::v3lockpb::{LockRequest, UnlockRequest};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Code;

/// Shorter than the request timeout, for which a call may wait at a hung disk.
const TTL_S: i64 = 6;

/// Longer than it takes to find a disk hung.
const FREEZE_S: u64 = 9;

/// A cluster that member 1 leads, in which some members have a file system of their own.
struct Stage {
    /// First, so that the disks are thawed before the members are killed.
    disks: Vec<Mount>,
    cluster: Cluster,
}

async fn with_disks(ids: &[u64]) -> Stage {
    let options = Options { timing_ms: (100, 500, 1000), ..Options::default() };
    let mut stage = Stage { disks: Vec::new(), cluster: Cluster::prepare(options).await };
    for id in [1, 2, 3] {
        let path = stage.cluster.root().join(format!("disk{id}"));
        stage.cluster.member(id).set("RAFT_DATA_DIR", &path.join("data").display().to_string());
        stage.disks.extend(ids.contains(&id).then(|| Mount::ext4(path, 128)));
        stage.cluster.member(id).start();
    }
    stage.cluster.lead_with(1, &[1, 2, 3]).await;
    stage
}

/// Renews `id` over one stream, twice a second and each time after the last answer.
async fn renew_during_freeze(client: &Client, id: i64) -> Result<(), String> {
    let (requests, receiver) = mpsc::unbounded_channel();
    let answers = leases(client).lease_keep_alive(UnboundedReceiverStream::new(receiver)).await;
    let mut answers = answers.map_err(|status| status.to_string())?.into_inner();
    for _ in 0..2 * FREEZE_S {
        requests.send(pb::LeaseKeepAliveRequest { id }).expect("the stream is open");
        match timeout(TIMEOUT, answers.message()).await {
            Ok(Ok(Some(answer))) if answer.ttl == TTL_S => sleep(Duration::from_millis(500)).await,
            other => return Err(format!("{other:?}")),
        }
    }
    Ok(())
}

pub async fn keep_alives_go_on_at_a_leader_or_a_follower_whose_disk_hangs() {
    for hung in [1, 3] {
        despite_stalls(async || {
            let stage = with_disks(&[hung]).await;
            let (client, writer) = (stage.cluster.client(hung), stage.cluster.client(2));
            let lease = grant(client, TTL_S).await;
            stage.disks[0].freeze();
            writer.surely_put("key", "").await;
            renew_during_freeze(client, lease).await?;
            let is_unready = !client.serves("ready").await;
            is_unready.then_some(()).ok_or_else(|| "the hung disk went unnoticed".to_owned())
        })
        .await;
    }
}

pub async fn freezing_all_idle_disks_costs_no_lease_and_no_election() {
    despite_stalls(async || {
        let mut stage = with_disks(&[1, 2, 3]).await;
        let before = stage.cluster.settled().await;
        let lease = grant(stage.cluster.client(2), TTL_S).await;
        for client in stage.cluster.clients() {
            client.get("key").await.map_err(|status| status.to_string())?;
        }
        stage.disks.iter().for_each(Mount::freeze);
        renew_during_freeze(stage.cluster.client(2), lease).await?;
        let after = stage.cluster.lead_by(2).await?;
        (after == before).then_some(()).ok_or_else(|| format!("{before:?} became {after:?}"))
    })
    .await;
}

pub async fn watch_and_wait_for_a_lock_leave_a_member_whose_disk_hangs() {
    let stage = with_disks(&[3]).await;
    let (healthy, client) = (stage.cluster.client(1), stage.cluster.client(3));
    let lock = async |client: &Client, lease| {
        LockClient::new(client.channel()).lock(LockRequest { name: "lock".into(), lease }).await
    };
    let held = lock(healthy, grant(healthy, 600).await).await.expect("the lock is free");
    let (lease, watch) =
        (grant(client, 600).await, watches::open(client, watches::everything(0)).await);
    let hang = async {
        eventually("the waiter's key", async || {
            let queue = client.range(range("lock/", "lock0")).await;
            queue.ok().filter(|queue| queue.count == 2).ok_or_else(String::new)
        })
        .await;
        stage.disks[0].freeze();
        healthy.put("key", "").await.expect("written")
    };
    let (wait, revision) = tokio::join!(timeout(TIMEOUT, lock(client, lease)), hang);
    assert_eq!(wait.expect("the wait ends").expect_err("no lock").code(), Code::Unavailable);
    assert_eq!(watches::end(watch.expect("a watch")).await.code(), Code::Unavailable);

    let mut resumed = watches::open(client, watches::everything(revision)).await.expect("a watch");
    let mut next = async || {
        let response = timeout(TIMEOUT, resumed.message()).await.expect("in time");
        response.expect("no error").expect("no end")
    };
    assert!(next().await.created);
    assert_eq!(next().await.events[0].kv.as_ref().expect("a key").key, "key");
    let unlock = UnlockRequest { key: held.into_inner().key };
    LockClient::new(client.channel()).unlock(unlock).await.expect("forwarded");
    timeout(TIMEOUT, lock(client, lease)).await.expect("in time").expect("the lock is free");
}
