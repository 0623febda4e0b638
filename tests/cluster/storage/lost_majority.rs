//! Tests of recovery from the loss of a majority: one member continues as a new cluster. Members
//! that return with their old data cannot disturb it, and can join it once their directories are
//! empty.

use std::fs;

use harness::{Cluster, Options, TIMEOUT, eventually};

use crate::storage::lost_disks::wait_until_readmission_refused;

const VARIABLE: &str = "RAFT_FORCE_NEW_CLUSTER";
const CONFIGURATION: i32 = 78;
const DISK: i32 = 74;
/// Starts member `id` with `RAFT_FORCE_NEW_CLUSTER=true`, and returns the confirmation value that
/// it prints before it exits.
pub async fn confirmation(cluster: &mut Cluster, id: u64) -> String {
    let member = cluster.member(id);
    member.clear_log();
    member.set(VARIABLE, "true");
    member.start();
    let status = member.exit(TIMEOUT).await;
    let log = member.log();
    assert_eq!(status.code(), Some(CONFIGURATION), "{log}");
    let (_, rest) = log.split_once("continues alone with RAFT_FORCE_NEW_CLUSTER=").expect(&log);
    let value = rest.split(['.', ' ', '"']).next().expect("a value");
    assert!(value.starts_with(&format!("{id}@")), "{value}");
    value.to_owned()
}

async fn assert_all_there(cluster: &Cluster, id: u64, count: u64) {
    for key in 0..count {
        let value = cluster.client(id).sure_value(&format!("key {key}")).await;
        assert_eq!(value, Some(format!("value {key}").into_bytes()), "key {key} at member {id}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_forced_from_a_sole_survivor_keeps_its_writes_and_accepts_new_members() {
    let mut cluster = Cluster::start(Options::default()).await;
    for key in 0..200 {
        cluster.client(1).surely_put(&format!("key {key}"), format!("value {key}")).await;
    }
    for id in [3, 2, 1] {
        cluster.kill(id);
    }
    let confirmed = confirmation(&mut cluster, 1).await;
    cluster.member(1).set(VARIABLE, &confirmed);
    // `RAFT_FORCE_NEW_CLUSTER` takes effect only once, even if it stays set for later starts.
    for _ in 0..2 {
        cluster.restart(1);
        cluster.settled_among(&[1]).await;
        assert_all_there(&cluster, 1, 200).await;
        cluster.client(1).surely_put("alone", "v").await;
        cluster.stop(1).await;
    }
    cluster.restart(1);
    cluster.settled_among(&[1]).await;
    cluster.member(1).logged("RAFT_FORCE_NEW_CLUSTER has no effect").await;

    // New members replace the lost members, even if they have `RAFT_FORCE_NEW_CLUSTER` set too.
    for (id, lost) in [(4, "2"), (5, "3")] {
        cluster.join(id, &[1], &[(VARIABLE, &confirmed), ("RAFT_REPLACES", lost)]);
    }
    cluster.voters(&[1, 4, 5], 1).await;
    cluster.settled_among(&[1, 4, 5]).await;
    cluster.kill(1);
    cluster.restart(1);
    cluster.voters(&[1, 4, 5], 1).await;
    assert_all_there(&cluster, 4, 200).await;

    // The old members 2 and 3 are a quorum of the old cluster, but exit once they reach member 1.
    for id in [2, 3] {
        cluster.member(id).clear_log();
        cluster.restart(id);
    }
    for id in [2, 3] {
        let status = cluster.member(id).exit(TIMEOUT).await;
        let log = cluster.member(id).log();
        assert_eq!(status.code(), Some(DISK), "{log}");
        assert!(log.contains("continues alone as a new cluster"), "the reason is missing: {log}");
        assert!(log.contains("To join the other cluster, move"), "the remedy is missing: {log}");
    }
    cluster.settled_among(&[1, 4, 5]).await;

    // The survivor is now an ordinary member: after disk damage, its peers rebuild it.
    cluster.kill(1);
    damage(&mut cluster, 1);
    let asked = cluster.member(4).peer_addr.clone();
    cluster.member(1).set("RAFT_PEER_OVERRIDES", &format!("4={asked}"));
    cluster.restart(1);
    cluster.voters(&[1, 4, 5], 1).await;
    cluster.settled_among(&[1, 4, 5]).await;
    assert_all_there(&cluster, 1, 200).await;

    // Forcing a new cluster a second time needs a new confirmation code.
    for id in [5, 1, 4] {
        cluster.kill(id);
    }
    let again = confirmation(&mut cluster, 4).await;
    cluster.member(4).set(VARIABLE, &again);
    cluster.restart(4);
    cluster.settled_among(&[4]).await;
    assert_all_there(&cluster, 4, 200).await;
}

/// A member forces a new cluster, and then its disk is damaged. It has the only copy of that
/// cluster's data. Its former peers restart without knowing of that cluster, and must not rebuild
/// the member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_cluster_does_not_rebuild_a_damaged_member_that_forced_a_new_cluster() {
    let mut cluster = Cluster::start(Options::default()).await;
    for id in [3, 2, 1] {
        cluster.kill(id);
    }
    let confirmed = confirmation(&mut cluster, 1).await;
    cluster.member(1).set(VARIABLE, &confirmed);
    cluster.restart(1);
    cluster.settled_among(&[1]).await;
    cluster.client(1).surely_put("only", "here").await;
    cluster.kill(1);
    damage(&mut cluster, 1);
    for id in [2, 3] {
        cluster.restart(id);
    }
    cluster.settled_among(&[2, 3]).await;
    cluster.restart(1);
    refused_with_its_data(&mut cluster, 1).await;
}

/// Waits until the damaged member `id` is refused readmission. Then asserts that the member still
/// has its data.
async fn refused_with_its_data(cluster: &mut Cluster, id: u64) {
    cluster.member(id).logged("its data belongs to another cluster").await;
    assert!(cluster.member(id).data_dir.join("wal-0000000001").exists(), "nothing is removed");
}

fn damage(cluster: &mut Cluster, id: u64) {
    fs::write(cluster.member(id).data_dir.join("identity"), "nonsense").expect("write");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forced_new_cluster_is_refused_while_quorum_exists() {
    let mut cluster = Cluster::start(Options::default()).await;
    cluster.client(1).surely_put("k", "v").await;
    cluster.stop(1).await;
    let confirmed = confirmation(&mut cluster, 1).await;
    cluster.member(1).set(VARIABLE, &confirmed);
    cluster.restart(1);
    let status = cluster.member(1).exit(TIMEOUT).await;
    let log = cluster.member(1).log();
    assert_eq!(status.code(), Some(CONFIGURATION), "{log}");
    assert!(log.contains("the majority is not lost"), "{log}");

    // With an empty directory, the member is readmitted and `RAFT_FORCE_NEW_CLUSTER` still has no
    // effect.
    fs::remove_dir_all(&cluster.member(1).data_dir).expect("remove the data");
    cluster.restart(1);
    cluster.settled().await;
    assert_eq!(cluster.client(1).sure_value("k").await, Some(b"v".to_vec()));
}

/// Once refused, a confirmation code for `RAFT_FORCE_NEW_CLUSTER` must stay invalid. Otherwise a
/// supervisor's restart could force a new cluster while the peers are briefly down. `short` is the
/// code in the shorter format of release 0.1.0.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn force_new_cluster_needs_a_new_confirmation_code_after_a_refusal() {
    let mut cluster = Cluster::start(Options::default()).await;
    cluster.stop(1).await;
    let confirmed = confirmation(&mut cluster, 1).await;
    let (short, _) = confirmed.split_once('-').expect("it ends with a state");
    cluster.member(1).set(VARIABLE, short);
    cluster.restart(1);
    assert_eq!(cluster.member(1).exit(TIMEOUT).await.code(), Some(CONFIGURATION));
    assert!(cluster.member(1).log().contains("the majority is not lost"));
    for id in [2, 3] {
        cluster.kill(id);
    }
    for expired in [short, &confirmed] {
        cluster.member(1).clear_log();
        cluster.member(1).set(VARIABLE, expired);
        cluster.restart(1);
        cluster.member(1).logged("has no effect: the confirmation code was refused").await;
        cluster.kill(1);
        assert!(!cluster.member(1).data_dir.join("new-cluster").exists());
    }
    let again = confirmation(&mut cluster, 1).await;
    cluster.member(1).set(VARIABLE, &again);
    cluster.restart(1);
    cluster.settled_among(&[1]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_without_data_refuses_to_force_a_new_cluster() {
    let mut cluster = Cluster::prepare(Options::single()).await;
    for value in ["true", "1@000000c10057e41d"] {
        let member = cluster.member(1);
        member.set(VARIABLE, value);
        member.start();
        let status = member.exit(TIMEOUT).await;
        let log = member.log();
        assert_eq!(status.code(), Some(CONFIGURATION), "{log}");
        assert!(log.contains("there is no member's data in"), "{log}");
        assert!(!member.data_dir.join("identity").exists(), "no identity may be written");
    }
}

/// All members have the same variables, as the pods of a `StatefulSet` do. The emptied members are
/// a majority and start first.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn emptied_members_keep_their_ids_when_the_survivor_forces_a_new_cluster() {
    let mut cluster = Cluster::start(Options::default()).await;
    cluster.client(1).surely_put("k", "v").await;
    for id in [3, 2, 1] {
        cluster.kill(id);
    }
    let confirmed = confirmation(&mut cluster, 1).await;
    cluster.member(1).set(VARIABLE, &confirmed);
    for id in [2, 3] {
        let member = cluster.member(id);
        member.set(VARIABLE, &confirmed);
        fs::remove_dir_all(&member.data_dir).expect("remove the data");
        member.start();
    }
    wait_until_readmission_refused(&mut cluster, &[2, 3]).await;
    cluster.restart(1);
    cluster.voters(&[1, 2, 3], 1).await;
    cluster.settled().await;
    for id in [2, 3] {
        assert_eq!(cluster.client(id).sure_value("k").await, Some(b"v".to_vec()));
    }

    // Next, member 1 loses its disk with `RAFT_FORCE_NEW_CLUSTER` still set, and its peers rebuild
    // it. First wait for the end of the joint configuration, whose quorum may need member 1.
    for id in [2, 3] {
        eventually("the joint configuration to be left", async || {
            let log = cluster.member(id).log();
            let latest =
                log.lines().rfind(|line| line.contains(" membership ")).unwrap_or_default();
            if latest.contains(r#"voters="1,2,3" outgoing="""#) { Ok(()) } else { Err(log) }
        })
        .await;
    }
    cluster.kill(1);
    fs::remove_dir_all(&cluster.member(1).data_dir).expect("remove the data");
    cluster.settled_among(&[2, 3]).await;
    cluster.client(2).surely_put("k", "without the first").await;
    cluster.restart(1);
    cluster.settled().await;
    assert_eq!(cluster.client(1).sure_value("k").await, Some(b"without the first".to_vec()));
}

/// Starts two members, kills both, and forces member 1 to continue alone.
async fn one_of_two() -> Cluster {
    let mut cluster = Cluster::start(Options { members: 2, ..Options::default() }).await;
    for id in [2, 1] {
        cluster.kill(id);
    }
    let confirmed = confirmation(&mut cluster, 1).await;
    // Use the confirmation code in the format of release 0.1.0, which lacks the part after the
    // dash.
    cluster.member(1).set(VARIABLE, confirmed.split_once('-').expect("a state").0);
    cluster.restart(1);
    cluster.settled_among(&[1]).await;
    cluster
}

/// The old member's remaining data may still be needed, so only the operator removes it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn former_member_joins_a_forced_new_cluster_once_its_directory_is_emptied() {
    let mut cluster = one_of_two().await;
    damage(&mut cluster, 2);
    cluster.restart(2);
    refused_with_its_data(&mut cluster, 2).await;
    cluster.kill(2);
    fs::remove_dir_all(&cluster.member(2).data_dir).expect("remove the data");
    cluster.restart(2);
    cluster.voters(&[1, 2], 1).await;
    cluster.settled().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn emptied_former_member_joins_a_forced_new_cluster_through_raft_join() {
    let mut cluster = one_of_two().await;
    let asked = cluster.member(1).peer_addr.clone();
    let member = cluster.member(2);
    fs::remove_dir_all(&member.data_dir).expect("remove the data");
    member.unset("RAFT_PEERS");
    member.set("RAFT_JOIN", &asked);
    member.start();
    cluster.voters(&[1, 2], 1).await;
    cluster.settled().await;
}

/// Simulates a crash after the `new-cluster` file was written, but before the log was changed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_force_new_cluster_finishes_at_the_next_start() {
    let mut cluster = Cluster::start(Options::default()).await;
    cluster.client(1).surely_put("k", "v").await;
    for id in [3, 2, 1] {
        cluster.kill(id);
    }
    let confirmed = confirmation(&mut cluster, 1).await;
    let directory = cluster.member(1).data_dir.clone();
    let before = cluster.root().join("before");
    fs::create_dir(&before).expect("create");
    for entry in fs::read_dir(&directory).expect("a directory") {
        let entry = entry.expect("an entry");
        fs::copy(entry.path(), before.join(entry.file_name())).expect("copy");
    }
    cluster.member(1).set(VARIABLE, &confirmed);
    cluster.restart(1);
    cluster.settled_among(&[1]).await;
    cluster.kill(1);
    fs::copy(directory.join("new-cluster"), before.join("new-cluster")).expect("copy");
    fs::remove_dir_all(&directory).expect("remove");
    fs::rename(&before, &directory).expect("rename");
    cluster.member(1).unset(VARIABLE);
    cluster.restart(1);
    cluster.settled_among(&[1]).await;
    assert_eq!(cluster.client(1).sure_value("k").await, Some(b"v".to_vec()));
}
