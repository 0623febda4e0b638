//! Tests that a node with an unusable data directory reports the file and the reason, and does not
//! serve the data.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Duration;

use harness::http::gauge;
use harness::mount::Mount;
use harness::steps::inspections::inspected;
use harness::{self, Cluster, Member, Options, eventually, within};
use raft_node::proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest};

const DISK: i32 = 74;
const DISK_FULL: i32 = 75;
const CONFIGURATION: i32 = 78;

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Runs a member that is expected to refuse to start, and returns its output.
fn refused(member: &Member) -> Output {
    member.command().output().expect("start raft-node")
}

/// Starts a single-member cluster and writes 200 keys.
async fn written() -> Cluster {
    let cluster = Cluster::start(Options::single()).await;
    for count in 0..200 {
        let value = format!("value {count} {}", "x".repeat(1000));
        cluster.client(1).surely_put(&format!("key {count}"), value).await;
    }
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_refuses_to_start_on_the_directory_of_another_member_or_cluster() {
    let mut cluster = written().await;
    cluster.stop(1).await;
    for (variable, value) in [("RAFT_CLUSTER_TOKEN", "another"), ("RAFT_NODE_ID", "7")] {
        let before = fingerprint(&cluster.member(1).data_dir);
        let member = cluster.member(1);
        let peers = format!("1={0},7=127.0.0.1:1", member.peer_addr);
        if variable == "RAFT_NODE_ID" {
            member.set("RAFT_PEERS", &peers);
        }
        member.set(variable, value);
        let output = refused(member);
        assert_eq!(output.status.code(), Some(DISK), "{output:?}");
        let stderr = stderr(&output);
        let directory = member.data_dir.display().to_string();
        assert!(stderr.contains(&directory) && stderr.contains("belongs to node 1"), "{stderr}");
        assert_eq!(fingerprint(&cluster.member(1).data_dir), before, "nothing was touched");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_process_on_the_same_directory_is_refused() {
    let mut cluster = written().await;
    let other = Cluster::prepare(Options::single()).await;
    let (peer, client) = (other.client(1).id, harness::free_port());
    assert_eq!(peer, 1);
    let mut second = Member::new(1, other.root(), Vec::new());
    second.set("RAFT_DATA_DIR", &cluster.member(1).data_dir.display().to_string());
    second.set("RAFT_CLIENT_LISTEN", &format!("127.0.0.1:{client}"));
    let output = refused(&second);
    assert_eq!(output.status.code(), Some(DISK), "{output:?}");
    assert!(stderr(&output).contains("in use by another process"), "{output:?}");
    cluster.client(1).surely_put("k", "v").await;
}

/// The member must not skip the damaged bytes, because they hold acknowledged writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_refuses_to_start_when_its_wal_is_damaged_in_the_middle() {
    let mut cluster = written().await;
    cluster.kill(1);
    let (file, offset) = place_of(&cluster.member(1).data_dir, b"value 10");
    flip(&file, offset + 20);
    let output = refused(cluster.member(1));
    assert_eq!(output.status.code(), Some(DISK), "{output:?}");
    let stderr = stderr(&output);
    let line = stderr.lines().find(|line| line.contains(&file.display().to_string()));
    let line = line.unwrap_or_else(|| panic!("{} is not in {stderr}", file.display()));
    let at = line.split("damaged at byte ").nth(1).and_then(|rest| rest.split(':').next());
    let at: u64 = at.and_then(|at| at.parse().ok()).unwrap_or_else(|| panic!("no offset: {line}"));
    assert!(at <= offset + 20 && offset < at + 4096, "{offset} is not near {at}: {line}");
    assert!(line.contains("RAFT_RESTORE"), "the error must name the remedy: {line}");
    // Once repaired, the log works again: the refusal itself changed nothing.
    flip(&file, offset + 20);
    cluster.restart(1);
    cluster.settled().await;
    for count in 0..200 {
        let value = cluster.client(1).sure_value(&format!("key {count}")).await;
        let value = value.unwrap_or_else(|| panic!("key {count} is lost"));
        assert!(value.starts_with(format!("value {count} x").as_bytes()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_refuses_to_start_when_its_newest_wal_segment_was_deleted() {
    let mut cluster = Cluster::start(Options::single()).await;
    // Write more than the first segment holds, so that the log has two segments.
    cluster.client(1).surely_put("large", vec![7; 1 << 20]).await;
    cluster.kill(1);
    let member = cluster.member(1);
    let newest = member.data_dir.join("wal-0000000002");
    fs::remove_file(&newest).expect("the log has two segments");
    assert_eq!(inspected(&member.data_dir.display().to_string()).0, Some(DISK));
    member.start();
    assert_eq!(member.exit(harness::TIMEOUT).await.code(), Some(DISK));
    assert!(member.log().contains(&format!("{} is damaged", newest.display())), "{}", member.log());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directory_of_etcd_is_refused_and_not_changed() {
    let mut cluster = Cluster::prepare(Options::single()).await;
    let volume = cluster.root().join("volume");
    let database = volume.join("default.etcd/member/snap/db");
    fs::create_dir_all(database.parent().expect("a parent")).expect("create");
    let saved = include_bytes!("../../../src/backup/testdata/etcd-3.5.1.db");
    fs::write(&database, &saved[..saved.len() - 32]).expect("write");
    let before = fingerprint(&volume);
    let member = cluster.member(1);
    for directory in database.ancestors().skip(1).take(4) {
        member.set("RAFT_DATA_DIR", &directory.display().to_string());
        member.clear_log();
        member.start();
        assert_eq!(member.exit(harness::TIMEOUT).await.code(), Some(CONFIGURATION));
        let log = member.log();
        let named = database.display().to_string();
        assert!(log.contains("RAFT_RESTORE_SKIP_HASH_CHECK") && log.contains(&named), "{log}");
        assert_eq!(fingerprint(&volume), before);
    }
    // Restoring from etcd's database must work although that file is on the member's own volume.
    // The second start needs no `RAFT_RESTORE`.
    member.set("RAFT_RESTORE", &database.display().to_string());
    member.set("RAFT_RESTORE_SKIP_HASH_CHECK", "true");
    for _ in 0..2 {
        cluster.restart(1);
        cluster.settled().await;
        assert_eq!(cluster.client(1).sure_value("t2").await, Some(b"v2".to_vec()));
        cluster.kill(1);
        cluster.member(1).unset("RAFT_RESTORE");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, to mount a tmpfs"]
async fn member_writes_data_and_backups_on_a_file_system_that_reports_no_size() {
    let mut cluster = Cluster::prepare(Options::single()).await;
    let mount = Mount::tmpfs(cluster.root().join("disk"), "0");
    let member = cluster.member(1);
    member.set("RAFT_DATA_DIR", &mount.path.join("data").display().to_string());
    member.set("RAFT_BACKUP_DIR", &mount.path.join("backups").display().to_string());
    member.start();
    member.logged("backup written").await;
    cluster.client(1).surely_put("key", "value").await;
    assert_eq!(gauge(&cluster.member(1).client_addr, "raft_node_disk_full").await, 0);
}

/// Root ignores permissions, so the test uses a path where nobody can write.
#[tokio::test]
async fn member_refuses_to_start_with_an_unwritable_data_directory() {
    let mut cluster = Cluster::prepare(Options::single()).await;
    let file = cluster.root().join("a-file");
    fs::write(&file, "not a directory").expect("write");
    for place in [file.join("data"), PathBuf::from("/proc/raft-node")] {
        cluster.member(1).set("RAFT_DATA_DIR", &place.display().to_string());
        let output = refused(cluster.member(1));
        assert_eq!(output.status.code(), Some(DISK), "{output:?}");
        assert!(stderr(&output).contains(&place.display().to_string()), "{output:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, to mount a tmpfs"]
async fn member_refuses_to_start_on_a_read_only_file_system() {
    let mut cluster = Cluster::prepare(Options::single()).await;
    let mount = Mount::tmpfs(cluster.root().join("disk"), "16m,ro");
    cluster.member(1).set("RAFT_DATA_DIR", &mount.path.display().to_string());
    let output = refused(cluster.member(1));
    assert_eq!(output.status.code(), Some(DISK), "{output:?}");
    let stderr = stderr(&output);
    assert!(stderr.contains(&mount.path.display().to_string()), "{stderr}");
    assert!(stderr.contains("Read-only file system"), "{stderr}");
}

/// A member with a full disk waits for space; the others continue.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, to mount a tmpfs"]
async fn full_disk_pauses_only_the_affected_member_and_loses_no_write() {
    let mut cluster = Cluster::prepare(Options::default()).await;
    let mount = Mount::tmpfs(cluster.root().join("disk"), "640m");
    cluster.member(2).set("RAFT_DATA_DIR", &mount.path.display().to_string());
    for id in cluster.ids() {
        cluster.member(id).start();
    }
    cluster.settled().await;
    cluster.client(2).surely_put("before", "v").await;
    mount.fill();
    let addr = cluster.member(2).client_addr.clone();
    let writer = cluster.client(1).clone();
    let filling = tokio::spawn(async move {
        // Write more than a segment, but bound the total: a snapshot of the data must fit on the
        // disk once space is freed, however slow the machine is.
        for count in 0..1000 {
            let key = format!("fill/{}", count % 8);
            drop(writer.put(&key, vec![7; 256 << 10]).await);
        }
    });
    // A member whose log is blocked is not ready. It stays live, because a restart would not help.
    within(Duration::from_mins(2), "member 2 to wait for room", async || {
        let is_ready = harness::http::get(&addr, "/readyz").await.status == 200;
        if is_ready { Err("it is ready".to_owned()) } else { Ok(()) }
    })
    .await;
    assert_eq!(gauge(&addr, "raft_node_disk_full").await, 1);
    assert_eq!(harness::http::get(&addr, "/livez").await.status, 200);
    filling.abort();
    cluster.settled_among(&[1, 3]).await;
    cluster.client(1).surely_put("after", "v").await;
    cluster.member(2).assert_runs();
    // Member 2 catches up once its disk has free space again.
    mount.make_room();
    let lead = cluster.settled().await;
    cluster.caught_up(2, lead.id).await;
    assert_eq!(cluster.client(2).sure_value("after").await, Some(b"v".to_vec()));
    let log = cluster.member(2).log();
    let reports = log.lines().filter(|line| line.contains("the disk is full")).count();
    assert!((1..4).contains(&reports), "{reports} lines: {log}");
    cluster.member(2).assert_runs();
}

/// The data that fills the disk can be deleted, which frees space without a restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, to mount a tmpfs"]
async fn member_with_a_full_disk_accepts_writes_again_after_deletion_and_compaction() {
    let mut cluster = Cluster::prepare(Options::single()).await;
    let mount = Mount::tmpfs(cluster.root().join("disk"), "256m");
    cluster.member(1).set("RAFT_DATA_DIR", &mount.path.display().to_string());
    cluster.member(1).start();
    cluster.settled().await;
    let client = cluster.client(1).clone();
    let mut refused = None;
    for count in 0..1024 {
        if let Err(status) = client.put(&format!("fill/{count:04}"), vec![7; 256 << 10]).await {
            refused = Some((count, status));
            break;
        }
    }
    let (count, status) = refused.expect("256 MiB do not fit");
    assert_eq!(status.code(), tonic::Code::ResourceExhausted, "{status}");
    assert_eq!(status.message(), "etcdserver: mvcc: database space exceeded");
    let addr = cluster.member(1).client_addr.clone();
    assert_eq!(gauge(&addr, "raft_node_disk_full").await, 1);
    assert_eq!(harness::http::get(&addr, "/readyz").await.status, 200);
    assert!(client.value("fill/0000").await.expect("reads are served").is_some());
    let mut revision = 0;
    for key in 0..count {
        revision = client.delete(&format!("fill/{key:04}")).await.expect("deletes are taken").0;
    }
    let compact = CompactionRequest { revision, physical: true };
    client.timely(client.kv().compact(compact)).await.expect("compaction is taken");
    within(Duration::from_mins(1), "writes to be taken again", async || {
        client.put("after", "v").await.map_err(|status| status.to_string())
    })
    .await;
    cluster.member(1).assert_runs();
    cluster.kill(1);
    cluster.restart(1);
    cluster.settled().await;
    assert_eq!(client.sure_value("after").await, Some(b"v".to_vec()));
    assert_eq!(client.sure_value("fill/0000").await, None);
}

/// One deletion of few, large values is compacted in a single step. The disk fills right after a
/// snapshot, so the log is too short to make the next snapshot due.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, to mount a tmpfs"]
async fn deleting_the_data_of_a_snapshot_frees_a_full_disk_without_a_further_write() {
    let mut cluster = Cluster::prepare(Options::single()).await;
    let mount = Mount::tmpfs(cluster.root().join("disk"), "320m");
    let member = cluster.member(1);
    member.set("RAFT_DATA_DIR", &mount.path.join("data").display().to_string());
    member.start();
    let addr = member.client_addr.clone();
    let client = cluster.client(1).clone();
    let compact = async |revision| {
        let request = CompactionRequest { revision, physical: false };
        client.timely(client.kv().compact(request)).await.expect("a compaction");
    };
    // A snapshot is due once the log exceeds the data, so overwrite and compact.
    for count in 0.. {
        let key = format!("fill/{:02}", count % 60);
        client.surely_put(&key, vec![7; 500_000]).await;
        compact(client.get(&key).await.expect("a read").header.expect("a header").revision).await;
        if gauge(&addr, "raft_node_snapshots_saved_total").await > 0 {
            break;
        }
    }
    // The disk must stay full, so it is filled until the member has no spare files left to delete.
    // A margin stays free, as when writes are first refused, because a snapshot needs some space.
    let is_full = async || gauge(&addr, "raft_node_disk_full").await == 1;
    let margin = mount.path.join("margin");
    eventually("a full disk", async || {
        fs::write(&margin, vec![1; 1 << 19]).expect("write");
        mount.fill();
        fs::remove_file(&margin).expect("remove");
        // The gauge counts only after three of the member's checks, one a second, because no event
        // says that the member has nothing more to delete.
        tokio::time::sleep(Duration::from_secs(3)).await;
        is_full().await.then_some(()).ok_or_else(String::new)
    })
    .await;

    let (key, range_end) = (b"fill/".to_vec(), b"fill0".to_vec());
    let delete =
        DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv: false };
    let deleted = client.timely(client.kv().delete_range(delete)).await.expect("a deletion");
    compact(deleted.header.expect("a header").revision).await;
    eventually("free space", async || (!is_full().await).then_some(()).ok_or_else(String::new))
        .await;
    client.surely_put("after", "v").await;
}

/// A full disk has a different exit code than a broken disk, because a later start may succeed.
#[tokio::test]
#[ignore = "needs root, to mount a tmpfs"]
async fn start_on_full_disk_has_its_own_exit_code() {
    let mut cluster = Cluster::prepare(Options::single()).await;
    let mount = Mount::tmpfs(cluster.root().join("disk"), "64m");
    mount.fill();
    cluster.member(1).set("RAFT_DATA_DIR", &mount.path.display().to_string());
    let output = refused(cluster.member(1));
    assert_eq!(output.status.code(), Some(DISK_FULL), "{output:?}");
    mount.make_room();
    cluster.member(1).start();
    cluster.settled().await;
    cluster.client(1).surely_put("k", "v").await;
}

/// Every file below `directory` with its bytes.
fn files(directory: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            found.push((path.clone(), fs::read(&path).expect("a file")));
        }
    }
    found.sort();
    found
}

/// The path and the checksum of every file below `directory`.
fn fingerprint(directory: &Path) -> Vec<(PathBuf, u32)> {
    files(directory).into_iter().map(|(path, bytes)| (path, crc32fast::hash(&bytes))).collect()
}

/// Returns the first file that contains `bytes`, and their offset. Choose bytes that occur in
/// several values, because the log stores a few values scrambled (docs/internals/wal.md), which
/// hides them from this search.
pub fn place_of(directory: &Path, bytes: &[u8]) -> (PathBuf, u64) {
    let found = files(directory).into_iter().find_map(|(path, content)| {
        let offset = content.windows(bytes.len()).position(|window| window == bytes)?;
        Some((path, offset as u64))
    });
    found.expect("what was written is on the disk")
}

pub fn flip(file: &Path, offset: u64) {
    let file = fs::File::options().read(true).write(true).open(file).expect("open");
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).expect("read");
    file.write_all_at(&[byte[0] ^ 0x55], offset).expect("write");
}
