//! Tests of etcd's stale files after an import, and backups that are restored over them.

use std::fs;
use std::path::Path;
use std::process::Command;

use harness::etcd;
use harness::mount::Mount;
use harness::steps::host::Host;
use harness::steps::import::{content, copy_fixture};
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::auth_client::AuthClient;
use raft_node::proto::etcdserverpb::cluster_client::ClusterClient;
use rustix::process::Signal;

use super::{Deployment, entries};

fn run(tool: &str, arguments: &[&str]) {
    let output = Command::new(etcd::binary().with_file_name(tool)).args(arguments).output();
    let output = output.expect("the tool is installed with etcd");
    assert!(output.status.success(), "{output:?}");
}

pub(super) fn save(host: &Host, name: &str) -> String {
    let file = host.data_dir.with_file_name(name).display().to_string();
    run("etcdctl", &["--endpoints", &host.client_addr, "snapshot", "save", &file]);
    file
}

/// Replaces etcd's `member` directory with a restore of the backup `file`, as runbooks do.
fn put_back(host: &Host, file: &str) {
    put_back_in(&host.entry(), host, file);
}

fn put_back_in(cluster: &str, host: &Host, file: &str) {
    let (new, member) = (format!("{file}.{}", host.name), host.data_dir.join("member"));
    let peer = format!("http://{}", host.peer_addr);
    let flags = ["--initial-cluster", cluster, "--initial-advertise-peer-urls", &peer];
    let command = ["snapshot", "restore", file, "--data-dir", &new, "--name", &host.name];
    run("etcdutl", &[&command[..], &flags[..]].concat());
    fs::remove_dir_all(&member).expect("remove");
    fs::rename(Path::new(&new).join("member"), member).expect("rename");
}

fn forget_import(host: &Host) {
    fs::remove_dir_all(host.own_dir()).expect("remove");
    fs::remove_file(host.marker()).expect("remove");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn first_change_after_an_import_makes_the_old_etcd_files_unusable() {
    let mut deployment = Deployment::of_etcd(1, &[]).await;
    deployment.stop(Signal::TERM).await;
    let files = deployment.hosts[0].etcd_files();
    deployment.start_migrated().await;
    let host = &mut deployment.hosts[0];
    // Adding a role creates no revision, but must still count as a change that makes etcd's old
    // files stale.
    let role = pb::AuthRoleAddRequest { name: "role".into() };
    AuthClient::new(host.client().channel()).role_add(role).await.expect("add a role");
    assert_eq!(host.retired_files().await, files);
    fs::read(host.data_dir.join("member/snap/db")).expect_err("a backup job fails");
    host.stop(Signal::TERM).await;

    host.start_etcd();
    assert!(!host.exit().await.success());
    host.variables = vec![("RAFT_RESTORE", "/no/backup.db".to_owned())];
    host.start_migrated();
    host.healthy().await;
    host.logged("RAFT_RESTORE has no effect").await;
    host.stop(Signal::TERM).await;
    host.variables.clear();

    assert_eq!(host.check().0, 0);
    fs::remove_dir_all(host.own_dir()).expect("remove");
    assert_eq!(host.check().0, 1);
    fs::remove_file(host.marker()).expect("remove");
    assert!(host.refusal().await.contains("no longer has the imported data"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn migrated_member_refuses_to_start_after_a_backup_is_restored_into_etcds_directory() {
    let mut deployment = Deployment::of_etcd(1, &[]).await;
    let host = &mut deployment.hosts[0];
    let mut backups = Vec::new();
    for value in ["first", "second"] {
        host.client().surely_put("key", value).await;
        backups.push(save(host, value));
    }
    host.stop(Signal::TERM).await;
    put_back(host, &backups[0]);
    host.start_migrated();
    assert_eq!(host.client().sure_value("key").await, Some(b"first".to_vec()));

    // Restore the second backup over the imported data twice: first before raft-node has accepted
    // any write, and then after a write.
    for _ in 0..2 {
        host.stop(Signal::TERM).await;
        put_back(host, &backups[1]);
        assert!(host.refusal().await.contains("a backup was restored into its directory"));
        forget_import(host);
        host.start_migrated();
        assert_eq!(host.client().sure_value("key").await, Some(b"second".to_vec()));
        host.client().surely_put("key", "later").await;
        host.logged("stale, and retired").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, to mount a tmpfs"]
async fn read_only_etcd_directory_is_imported_with_a_warning() {
    let root = tempfile::tempdir().expect("a directory");
    let mut host = Host::new(root.path(), "one");
    let volume = Mount::tmpfs(host.data_dir.clone(), "16m");
    copy_fixture(&volume.path);
    let _own = Mount::tmpfs(host.own_dir(), "256m");
    let remounted = Command::new("mount").args(["-o", "remount,ro"]).arg(&volume.path).status();
    assert!(remounted.expect("mount is installed").success());
    for _ in 0..2 {
        host.start_migrated();
        assert_eq!(content(&host).await.len(), 5);
        host.logged("etcd's directory is read-only").await;
        host.stop(Signal::TERM).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn migration_refuses_a_stale_member_whose_peers_were_restored_from_a_backup() {
    let mut deployment = Deployment::of_etcd(3, &[]).await;
    let cluster = entries(&deployment.hosts);
    let (stale, restored) = deployment.hosts.split_first_mut().expect("three");
    stale.client().surely_put("key", "old").await;
    stale.stop(Signal::TERM).await;
    restored[0].client().surely_put("key", "new").await;
    let backup = save(&restored[0], "backup.db");
    for host in restored.iter_mut() {
        host.stop(Signal::KILL).await;
        put_back_in(&cluster, host, &backup);
    }
    restored.iter_mut().for_each(Host::start_migrated);
    assert!(stale.refusal().await.contains("restored or rolled back without this one"));
    assert!(!stale.own_dir().exists());

    put_back_in(&cluster, stale, &backup);
    stale.start_migrated();
    assert_eq!(stale.client().sure_value("key").await, Some(b"new".to_vec()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn migrated_member_needs_etcds_files_intact_until_a_member_add_makes_them_stale() {
    let root = tempfile::tempdir().expect("a directory");
    let mut host = Host::new(root.path(), "one");
    copy_fixture(&host.data_dir);
    host.start_migrated();
    let before = content(&host).await;
    host.stop(Signal::TERM).await;
    for file in ["member/snap/db", "member/wal/0000000000000000-0000000000000000.wal"] {
        let path = host.data_dir.join(file);
        let whole = fs::read(&path).expect("read");
        fs::write(&path, [&whole[..16], &[0xff; 9000]].concat()).expect("write");
        let log = host.refusal().await;
        assert!(log.contains("unknown whether etcd has run again") && log.contains(file), "{log}");
        fs::write(&path, whole).expect("write");
    }
    host.start_migrated();
    assert_eq!(content(&host).await, before);
    assert!(host.data_dir.join("member/snap/db").exists());

    let login = pb::AuthenticateRequest { name: "root".into(), password: "secret".into() };
    let login = AuthClient::new(host.client().channel()).authenticate(login).await;
    let peer_ur_ls = vec![format!("http://127.0.0.1:{}", harness::free_port())];
    let mut add = tonic::Request::new(pb::MemberAddRequest { peer_ur_ls, is_learner: true });
    let token = login.expect("log in").into_inner().token;
    add.metadata_mut().insert("token", token.parse().expect("a token is text"));
    ClusterClient::new(host.client().channel()).member_add(add).await.expect("add");
    host.logged("stale, and retired").await;
}
