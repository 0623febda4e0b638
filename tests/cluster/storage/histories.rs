//! Tests of members that start on empty, rolled-back or cloned data directories, or on slow disks.
//! The simulator tests the rules in every order of events (`tests/sim/starts`); these tests show
//! that the binary follows them.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use harness::steps::watches::{everything, open};
use harness::{Cluster, Member, Options, TIMEOUT, eventually};
use raft_node::proto::etcdserverpb as pb;
use tonic::Code;

const DISK: i32 = 74;

/// Copies the files of a directory.
pub fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("create a directory");
    for entry in fs::read_dir(from).expect("a directory") {
        let entry = entry.expect("an entry");
        fs::copy(entry.path(), to.join(entry.file_name())).expect("copy a file");
    }
}

/// Copies the data directory of a running member, like a volume snapshot. Returns the copy's path.
pub fn snapshot(cluster: &mut Cluster, id: u64) -> PathBuf {
    let to = cluster.root().join(format!("volume {id}"));
    let member = cluster.member(id);
    member.freeze();
    copy(&member.data_dir, &to);
    member.thaw();
    to
}

pub fn empty(cluster: &mut Cluster, id: u64) {
    fs::remove_dir_all(&cluster.member(id).data_dir).expect("remove the data");
}

pub fn move_away(cluster: &mut Cluster, id: u64) {
    let kept = cluster.root().join(format!("kept {id}"));
    fs::rename(&cluster.member(id).data_dir, kept).expect("move the data");
}

/// Saves a backup of member 1, and returns its path.
pub async fn backup(cluster: &Cluster) -> String {
    let (file, mut bytes) = (cluster.root().join("backup.db"), Vec::new());
    let saved = cluster.client(1).maintenance().snapshot(pb::SnapshotRequest {}).await;
    let mut saved = saved.expect("a backup").into_inner();
    while let Some(part) = saved.message().await.expect("a part") {
        bytes.extend_from_slice(&part.blob);
    }
    fs::write(&file, bytes).expect("write the backup");
    file.display().to_string()
}

pub fn roll_back(cluster: &mut Cluster, id: u64, volume: &Path) {
    empty(cluster, id);
    copy(volume, &cluster.member(id).data_dir);
}

pub async fn write(cluster: &Cluster, id: u64, prefix: &str) {
    for count in 0..20 {
        cluster.client(id).surely_put(&format!("{prefix} {count}"), "v").await;
    }
}

/// Waits for the member to exit, and asserts that it was fenced, logged `why` and kept its data.
pub async fn assert_fenced(member: &mut Member, why: &str) {
    let (code, log) = (member.exit(TIMEOUT).await.code(), member.log());
    assert!(code == Some(DISK) && log.contains(why), "{code:?}: {log}");
    assert!(member.data_dir.join("wal-0000000001").exists(), "nothing is deleted");
}

/// Members 1 and 2 lose their disks while member 3 is down, and start again.
pub async fn emptied_without_the_third(options: Options) -> Cluster {
    let mut cluster = Cluster::start(options).await;
    cluster.client(3).surely_put("only", "here").await;
    for id in [3, 2, 1] {
        cluster.kill(id);
    }
    for id in [1, 2] {
        empty(&mut cluster, id);
        cluster.restart(id);
    }
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_sent_just_after_a_new_member_starts_listening_succeeds() {
    let mut cluster = Cluster::prepare(Options::single()).await;
    cluster.member(1).start();
    cluster.member(1).logged("serving").await;
    cluster.new_client(1).put("first", "v").await.expect("it is not refused");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn initial_member_that_loses_its_data_is_rebuilt_by_members_that_joined_later() {
    let mut cluster = Cluster::start(Options::growing()).await;
    cluster.client(1).surely_put("k", "v").await;
    cluster.join(2, &[1], &[]);
    cluster.join(3, &[1], &[]);
    cluster.voters(&[1, 2, 3], 1).await;
    let all = [1, 2, 3].map(|id| cluster.member(id).peer_addr.clone()).join(",");
    // In the first round `RAFT_JOIN` is empty, so member 1 depends on the other members dialling
    // it.
    for join in ["", &all] {
        cluster.lead_with(2, &[1, 2, 3]).await;
        cluster.kill(1);
        empty(&mut cluster, 1);
        cluster.member(1).clear_log();
        cluster.member(1).set("RAFT_JOIN", join);
        cluster.restart(1);
        cluster.member(1).logged("begins again with an empty directory").await;
        cluster.settled().await;
        assert_eq!(cluster.client(1).sure_value("k").await, Some(b"v".to_vec()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn emptied_majority_with_new_writes_stops_when_a_member_with_the_old_data_returns() {
    let mut cluster = emptied_without_the_third(Options::default().formed_by_a_majority()).await;
    cluster.settled_among(&[1, 2]).await;
    for id in [1, 2] {
        cluster.client(id).surely_put("new", "data").await;
    }
    cluster.restart(3);
    for id in [1, 2] {
        assert_fenced(cluster.member(id), "there are two histories").await;
    }
    cluster.member(3).logged("a peer has a different data directory").await;
    cluster.kill(3);
    for id in [1, 2] {
        cluster.member(id).clear_log();
        cluster.restart(id);
        assert_fenced(cluster.member(id), "It is not known which side has the newer data").await;
    }
    let inspected = cluster.member(1).command().arg("inspect").output().expect("run inspect");
    assert!(String::from_utf8_lossy(&inspected.stdout).contains("fenced         superseded"));
    // Keep the history of members 1 and 2 by deleting their fence files, as their logs advise.
    for id in [1, 2] {
        fs::remove_file(cluster.member(id).data_dir.join("fence")).expect("remove the fence");
        cluster.restart(id);
    }
    cluster.settled_among(&[1, 2]).await;
    empty(&mut cluster, 3);
    cluster.restart(3);
    cluster.settled().await;
    assert_eq!(cluster.client(3).sure_value("new").await, Some(b"data".to_vec()));
}

/// Two emptied members form a cluster before the member with the data starts. In Kubernetes, this
/// happens if that member's pod is the last to appear in DNS.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn emptied_members_that_met_a_peer_with_data_await_readmission_even_after_a_restart() {
    let mut cluster = emptied_without_the_third(Options::default().formed_by_a_majority()).await;
    cluster.settled_among(&[1, 2]).await;
    cluster.restart(3);
    for id in [1, 2] {
        cluster.member(id).logged("not accepted yet").await;
    }
    for id in [3, 2, 1] {
        cluster.kill(id);
    }
    for id in [1, 2] {
        cluster.member(id).clear_log();
        cluster.restart(id);
    }
    for id in [1, 2] {
        cluster.member(id).logged("not accepted yet").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_restored_again_by_mistake_stops_when_a_member_with_newer_data_returns() {
    let source = Cluster::start(Options::single()).await;
    source.client(1).surely_put("base", "v").await;
    let options =
        Options::default().formed_by_a_majority().env("RAFT_RESTORE", backup(&source).await);
    let options = options.env("RAFT_RESTORE_BUMP_REVISION", "0");
    let mut cluster = emptied_without_the_third(options).await;
    cluster.settled_among(&[1, 2]).await;
    cluster.client(1).surely_put("new", "data").await;
    cluster.restart(3);
    for id in [1, 2] {
        assert_fenced(cluster.member(id), "there are two histories").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn emptied_majority_forms_no_cluster_and_names_the_member_that_it_awaits() {
    let mut cluster = emptied_without_the_third(Options::default()).await;
    let awaited = cluster.member(3).peer_addr.clone();
    for id in [1, 2] {
        let member = cluster.member(id);
        member.logged("A new cluster needs every one").await;
        eventually("/readyz to name member 3", async || {
            let reason = harness::http::get(&member.client_addr, "/readyz").await.body;
            reason.contains(&awaited).then_some(()).ok_or(reason)
        })
        .await;
    }
    let client = cluster.client(1).clone();
    assert_eq!(client.status().await.expect("it answers probes").leader, 0);
    let range = pb::RangeRequest { key: "only".into(), serializable: true, ..Default::default() };
    let refusals = [
        client.kv().range(range).await.map(drop),
        client.maintenance().snapshot(pb::SnapshotRequest {}).await.map(drop),
        client.maintenance().hash_kv(pb::HashKvRequest::default()).await.map(drop),
        open(&client, everything(0)).await.map(drop),
    ];
    assert_eq!(
        refusals.map(|result| result.map_err(|why| why.code())),
        [Err(Code::Unavailable); 4]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn empty_members_form_no_cluster_when_raft_bootstrap_is_set_to_never() {
    let mut cluster = Cluster::prepare(Options::default().env("RAFT_BOOTSTRAP", "never")).await;
    for id in cluster.ids() {
        cluster.restart(id);
    }
    cluster.member(1).logged("RAFT_BOOTSTRAP=never").await;
    assert_eq!(cluster.client(1).status().await.expect("it answers probes").raft_term, 0);
    for id in [1, 2] {
        cluster.kill(id);
        cluster.member(id).unset("RAFT_BOOTSTRAP");
        cluster.restart(id);
    }
    cluster.settled().await;
    cluster.client(3).surely_put("k", "v").await;
    cluster.kill(3);
    empty(&mut cluster, 3);
    cluster.restart(3);
    cluster.settled().await;
    assert_eq!(cluster.client(3).sure_value("k").await, Some(b"v".to_vec()));
}

async fn restart_without_acknowledged_writes(cluster: &mut Cluster, id: u64) {
    let volume = snapshot(cluster, id);
    write(cluster, id, "acknowledged").await;
    cluster.kill(id);
    roll_back(cluster, id, &volume);
    cluster.restart(id);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_restarted_on_an_outdated_volume_is_reported_and_rebuilt() {
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    let lead = cluster.settled().await;
    let id = cluster.others(lead.id)[0];
    restart_without_acknowledged_writes(&mut cluster, id).await;
    cluster.member(id).logged("its volume was rolled back").await;
    cluster.member(id).logged("begins again with an empty directory").await;
    cluster.member(lead.id).logged("less than it acknowledged").await;
    cluster.settled().await;
    assert_eq!(cluster.client(id).sure_value("acknowledged 19").await, Some(b"v".to_vec()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_on_an_outdated_disk_serves_after_a_second_restart_in_a_cluster_of_two() {
    let mut cluster =
        Cluster::start(Options { members: 2, ..Options::default().long_timeouts() }).await;
    let lead = cluster.settled().await;
    let id = cluster.others(lead.id)[0];
    restart_without_acknowledged_writes(&mut cluster, id).await;
    cluster.member(id).logged("lacks entries that it acknowledged").await;
    // Commit a write to ensure that the follower has caught up: with two members, every commit
    // needs the follower.
    cluster.client(lead.id).surely_put("later", "v").await;
    match cluster.client(id).get("later").await {
        Ok(forwarded) => assert_eq!(forwarded.header.expect("a header").member_id, lead.id),
        Err(refusal) => assert_eq!(refusal.code(), Code::Unavailable),
    }
    assert!(!cluster.client(id).serves("ready").await);
    cluster.kill(id);
    cluster.restart(id);
    cluster.settled().await;
    assert_eq!(cluster.client(id).sure_value("acknowledged 19").await, Some(b"v".to_vec()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_whose_committed_entries_conflict_is_fenced_and_keeps_its_data() {
    let mut cluster = Cluster::start(Options::default()).await;
    let volume = snapshot(&mut cluster, 2);
    cluster.kill(3);
    cluster.settled_among(&[1, 2]).await;
    write(&cluster, 1, "lost").await;
    for id in [1, 2] {
        cluster.kill(id);
    }
    roll_back(&mut cluster, 2, &volume);
    for id in [2, 3] {
        cluster.restart(id);
    }
    cluster.settled_among(&[2, 3]).await;
    cluster.client(2).surely_put("other", "history").await;
    for _ in 0..2 {
        cluster.member(1).clear_log();
        cluster.restart(1);
        assert_fenced(cluster.member(1), "may be the only copy").await;
    }
    cluster.settled_among(&[2, 3]).await;
    move_away(&mut cluster, 1);
    cluster.restart(1);
    cluster.settled().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clone_of_a_running_member_refuses_to_serve_and_both_processes_log_the_conflict() {
    let mut cluster = Cluster::start(Options::default()).await;
    let volume = snapshot(&mut cluster, 2);
    let root = tempfile::tempdir().expect("a directory");
    let mut clone = Member::new(2, root.path(), Vec::new());
    let peers = [1, 2, 3].map(|id| format!("{id}={}", cluster.member(id).peer_addr));
    clone.set("RAFT_PEERS", &peers.join(","));
    copy(&volume, &clone.data_dir);
    clone.start();
    assert_fenced(&mut clone, "is a clone").await;
    cluster.member(2).logged("a second process runs on a clone").await;
    cluster.settled().await;
    cluster.client(2).surely_put("k", "v").await;
}

/// Builds an `LD_PRELOAD` library that delays each sync by 900 ms while a flag file exists. Returns
/// the paths of both. Uses the C compiler, which the allocator's build needs anyway.
pub fn slow_syncs(root: &Path) -> (String, PathBuf) {
    let [source, library, flag] = ["slow.c", "slow.so", "slow"].map(|name| root.join(name));
    let text = format!(
        "#include <sys/syscall.h>\n#include <unistd.h>\nint fdatasync(int fd) {{\n\
         if (access(\"{}\", F_OK) == 0) usleep(900000);\nreturn syscall(SYS_fdatasync, fd);\n}}\n",
        flag.display()
    );
    fs::write(&source, text).expect("write the source");
    let mut compiler = std::process::Command::new("cc");
    let built = compiler.args(["-shared", "-fPIC", "-o"]).arg(&library).arg(&source).status();
    assert!(built.expect("run cc").success());
    (library.display().to_string(), flag)
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_is_elected_although_disk_syncs_outlast_the_election_timeout() {
    let root = tempfile::tempdir().expect("a directory");
    let (library, flag) = slow_syncs(root.path());
    let options = Options::default().env("LD_PRELOAD", library);
    let mut cluster = Cluster::start(options).await;
    let lead = cluster.settled().await;
    fs::write(&flag, "").expect("write the flag");
    cluster.kill(lead.id);
    let client = cluster.client(cluster.others(lead.id)[0]).with_deadline(Duration::from_secs(10));
    for _ in 0..3 {
        eventually("a write on slow disks", async || {
            client.put("k", "v").await.map_err(|status| status.to_string())
        })
        .await;
    }
}
