//! Tests of a member whose data differs from the others', as after memory corruption.

use harness::{self, Cluster, Options, TIMEOUT, eventually};
use raft_node::kv::{ALARMS_MAX, Command, PutRequest};
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::AlarmType;
use raft_node::proto::etcdserverpb::alarm_request::AlarmAction;
use raft_node::storage::Fence;

use crate::storage::versions::{Directory, killed};

const DISK: i32 = 74;

/// Returns a killed cluster of three in which member 2 has a different value for the key `before`.
pub(crate) async fn diverged() -> Cluster {
    let (mut cluster, cluster_id) = killed(Options::default().long_timeouts()).await;
    alter(&mut cluster, cluster_id, 2);
    cluster
}

/// Starts the members, which then compare their data every second.
pub(crate) fn restart_with_hash_checks(cluster: &mut Cluster) {
    for id in cluster.ids() {
        cluster.member(id).set("RAFT_CORRUPT_CHECK_INTERVAL_MS", "1000");
        cluster.restart(id);
    }
}

/// Gives the key `before` a value of its own in the data directory of the stopped member `id`.
fn alter(cluster: &mut Cluster, cluster_id: u64, id: u64) {
    let value = format!("other {id}").into();
    let put = PutRequest { key: "before".into(), value, ..PutRequest::default() };
    Directory::open(&cluster.member(id).data_dir, cluster_id, id).save_altered(Command::Put(put));
}

fn is_fenced(cluster: &mut Cluster, id: u64) -> bool {
    cluster.member(id).data_dir.join(Fence::FILE).exists()
}

/// Checks that only member 2 is fenced, and that it refuses to start while no other member runs.
async fn assert_diverged_member_stays_down(cluster: &mut Cluster) {
    assert_eq!([1, 2, 3].map(|id| is_fenced(cluster, id)), [false, true, false]);
    for id in [1, 3] {
        cluster.kill(id);
    }
    cluster.restart(2);
    let end = cluster.member(2).exit(TIMEOUT).await;
    let log = cluster.member(2).log();
    assert_eq!(end.code(), Some(DISK), "{log}");
    assert!(log.contains("etcdctl member remove 2"), "{log}");
}

/// The member ids in the `CORRUPT` alarms that member `id` lists.
async fn corrupt_members(cluster: &mut Cluster, id: u64) -> Result<Vec<u64>, String> {
    let client = cluster.new_client(id);
    let request = pb::AlarmRequest { alarm: AlarmType::Corrupt.into(), ..Default::default() };
    let response = client.timely(client.maintenance().alarm(request)).await;
    let alarms = response.map_err(|status| status.to_string())?.alarms;
    Ok(alarms.iter().map(|alarm| alarm.member_id).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_members_with_equal_data_write_nothing() {
    let (mut cluster, _) = killed(Options::default().long_timeouts()).await;
    restart_with_hash_checks(&mut cluster);
    let lead = cluster.settled().await;
    let client = cluster.client(lead.id).clone();
    let last_index = async || client.status().await.expect("a status").raft_index;
    // This takes longer than the members need to hash their stores and to exchange the hashes.
    let quiet = std::time::Duration::from_secs(8);
    let idle = eventually("a time without any entry", async || {
        let before = last_index().await;
        tokio::time::sleep(quiet).await;
        (last_index().await == before).then_some(before).ok_or_else(|| format!("{before}"))
    })
    .await;
    client.surely_put("key", "").await;
    eventually("a check after the write", async || match last_index().await - idle {
        5.. => Ok(()),
        entries => Err(format!("{entries} entries")),
    })
    .await;
}

/// The other members keep serving, and list a `CORRUPT` alarm for the diverged member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diverged_member_exits_and_majority_continues() {
    let mut cluster = diverged().await;
    restart_with_hash_checks(&mut cluster);
    let end = cluster.member(2).exit(TIMEOUT).await;
    assert_eq!(end.code(), Some(DISK), "{}", cluster.member(2).log());
    assert!(cluster.member(2).log().contains("differs from the majority"));
    let lead = cluster.settled_among(&[1, 3]).await;
    let client = cluster.client(lead.id).clone();
    client.surely_put("after", "v").await;
    assert_eq!(client.sure_value("before").await, Some(b"it".to_vec()));
    let request = pb::AlarmRequest::default();
    let response = client.timely(client.maintenance().alarm(request)).await.expect("listed");
    let alarms: Vec<_> =
        response.alarms.iter().map(|alarm| (alarm.member_id, alarm.alarm())).collect();
    assert_eq!(alarms, [(2, AlarmType::Corrupt)]);
    let addr = cluster.member(lead.id).client_addr.clone();
    assert_eq!(harness::http::get(&addr, "/readyz").await.status, 200, "the leader must be ready");
    // After a restart, the diverged member exits again without serving its own data. Until then,
    // it may forward a read to the majority.
    cluster.restart(2);
    let reader = cluster.new_client(2);
    let reads = async {
        loop {
            let read = reader.value("before").await;
            assert!(read.as_ref().map_or(true, |value| *value == Some(b"it".to_vec())), "{read:?}");
            tokio::task::yield_now().await;
        }
    };
    let end = tokio::select! {
        end = cluster.member(2).exit(TIMEOUT) => end,
        never = reads => never,
    };
    assert_eq!(end.code(), Some(DISK), "{}", cluster.member(2).log());
    cluster.remove(2, lead.id).await;
    eventually("the alarm of a removed member to be over", async || {
        let request = pb::AlarmRequest::default();
        let response = client.timely(client.maintenance().alarm(request)).await;
        let alarms = response.map_err(|status| status.to_string())?.alarms;
        if alarms.is_empty() { Ok(()) } else { Err(format!("{alarms:?}")) }
    })
    .await;
}

/// The hash check must not count the learner: otherwise the two matching members would not be a
/// majority of the four.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hash_check_detects_diverged_data_while_a_learner_is_down() {
    let mut cluster = diverged().await;
    for id in cluster.ids() {
        cluster.restart(id);
    }
    let lead = cluster.settled().await;
    let client = cluster.client(lead.id).clone();
    let peer_ur_ls = vec![format!("http://127.0.0.1:{}", harness::free_port())];
    let add = pb::MemberAddRequest { peer_ur_ls, is_learner: true };
    client.timely(client.members().member_add(add)).await.expect("added");
    for id in cluster.ids() {
        cluster.kill(id);
    }
    restart_with_hash_checks(&mut cluster);
    let end = cluster.member(2).exit(TIMEOUT).await;
    assert_eq!(end.code(), Some(DISK), "{}", cluster.member(2).log());
}

/// Raises the alarm `kind` for each of `members` as a client of the killed `cluster`. Then restarts
/// the cluster with hash checks.
async fn restart_with_alarms(
    cluster: &mut Cluster,
    kind: AlarmType,
    members: impl Iterator<Item = u64>,
) {
    for id in cluster.ids() {
        cluster.restart(id);
    }
    let lead = cluster.settled().await;
    let client = cluster.client(lead.id).clone();
    for member_id in members {
        let action = AlarmAction::Activate.into();
        let request = pb::AlarmRequest { action, member_id, alarm: kind.into() };
        client.timely(client.maintenance().alarm(request)).await.expect("raised");
    }
    for id in cluster.ids() {
        cluster.kill(id);
    }
    for id in cluster.ids() {
        // A member polls every second, and must see a check's result before the next check begins.
        cluster.member(id).set("RAFT_CORRUPT_CHECK_INTERVAL_MS", "3000");
        cluster.restart(id);
    }
}

/// Raises the alarm `kind` for each of `members` as a client. Then checks that a hash check stops
/// the diverged member 2, and that the members 1 and 3 keep answering.
async fn assert_only_diverged_member_exits(kind: AlarmType, members: impl Iterator<Item = u64>) {
    let mut cluster = diverged().await;
    restart_with_alarms(&mut cluster, kind, members).await;
    let end = cluster.member(2).exit(TIMEOUT).await;
    assert_eq!(end.code(), Some(DISK), "{}", cluster.member(2).log());
    assert!(cluster.member(2).log().contains("differs from the majority"));
    for id in [1, 3] {
        let list = async || corrupt_members(&mut cluster, id).await;
        let corrupt = eventually("a matching member to list the alarms", list).await;
        assert!(!corrupt.contains(&0), "a majority has the same hash");
    }
    assert_diverged_member_stays_down(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_without_a_majority_raises_its_alarm_when_the_maximum_number_is_active() {
    let (mut cluster, cluster_id) = killed(Options::default().long_timeouts()).await;
    for id in [2, 3] {
        alter(&mut cluster, cluster_id, id);
    }
    restart_with_alarms(&mut cluster, AlarmType::Nospace, (1..).take(ALARMS_MAX)).await;
    eventually("the alarm CORRUPT that names no member", async || {
        let corrupt = corrupt_members(&mut cluster, 1).await?;
        if corrupt == [0] { Ok(()) } else { Err(format!("{corrupt:?}")) }
    })
    .await;
    assert_eq!([1, 2, 3].map(|id| is_fenced(&mut cluster, id)), [false; 3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diverged_member_exits_when_the_maximum_number_of_alarms_is_active() {
    assert_only_diverged_member_exits(AlarmType::Nospace, (1..).take(ALARMS_MAX)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diverged_member_exits_when_a_client_has_already_raised_its_alarm() {
    assert_only_diverged_member_exits(AlarmType::Corrupt, 1..=3).await;
}

/// A single voter is a majority, so its hash decides. The matching replica keeps serving, and the
/// diverged replica exits.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diverged_replica_exits_without_an_alarm() {
    let mut cluster = Cluster::start(Options::growing()).await;
    cluster.client(1).surely_put("before", "it").await;
    for id in [2, 3] {
        cluster.join_replica(id, &[]).await;
    }
    cluster.client(2).surely_put("later", "it").await;
    let header = cluster.client(1).status().await.expect("a status").header.expect("a header");
    cluster.kill(2);
    alter(&mut cluster, header.cluster_id, 2);
    cluster.kill(1);
    for id in [1, 2] {
        cluster.member(id).set("RAFT_CORRUPT_CHECK_INTERVAL_MS", "3000");
        cluster.restart(id);
    }
    let end = cluster.member(2).exit(TIMEOUT).await;
    assert_eq!(end.code(), Some(DISK), "{}", cluster.member(2).log());
    assert!(cluster.member(2).log().contains("differs from the majority"));
    cluster.client(3).surely_put("after", "v").await;
    assert_eq!(cluster.status_page(1).await["alarms"], serde_json::json!([]));
    assert_diverged_member_stays_down(&mut cluster).await;
}
