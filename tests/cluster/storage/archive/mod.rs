//! End-to-end tests of an archive in a local directory, with real members and commands.

mod mistakes;
mod undo;
mod undo_model;

use std::fs;

use harness::mount::Mount;
use harness::steps::archive::{
    INTERVAL, archived, command, delete_a_prefix, keys, restore, restore_cluster,
};
use harness::{Cluster, Options, TIMEOUT, eventually, http};
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::lease_client::LeaseClient;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn archive_restores_the_cluster_to_a_time_just_before_a_deletion() {
    let folder = tempfile::tempdir().expect("a folder");
    let [url, key] =
        ["an archive", "key"].map(|name| folder.path().join(name).display().to_string());
    fs::write(&key, "1".repeat(64)).expect("a key");
    let options =
        Options::default().long_timeouts().env("RAFT_ARCHIVE_URL", &url).env(INTERVAL, "200");
    let mut cluster = Cluster::start(options.env("RAFT_ARCHIVE_KEY_FILE", &key)).await;
    let (before, revision) = delete_a_prefix(&mut cluster).await;
    let expected = keys(cluster.client(1), revision).await;
    let leader = cluster.settled().await.id;
    let addr = cluster.member(leader).client_addr.clone();
    eventually("a verification", async || {
        let metrics = http::get(&addr, "/metrics").await.body;
        metrics
            .contains("\nraft_node_archive_last_verification_replayed 1")
            .then_some(())
            .ok_or_else(String::new)
    })
    .await;
    for id in cluster.ids() {
        cluster.kill(id);
    }
    assert_eq!(restore(&mut cluster, "latest").1, revision + 1);
    assert_eq!(restore(&mut cluster, &before).1, revision);
    let (code, text) = command(&mut cluster, &["restore", "--to", "2020-01-01 12:00", "old.db"]);
    assert!(code == 1 && text.contains("local time") && text.contains("is revision 1 ("), "{text}");
    assert_eq!(command(&mut cluster, &["restore", "14:02"]).0, 78, "--to is missing");
    assert!(!cluster.root().join("old.db").exists());

    let (_, text) = command(&mut cluster, &["restore", "--to", &before, "restored.db"]);
    restore_cluster(&mut cluster, text.split('\'').nth(1).expect("the printed RAFT_RESTORE")).await;
    let leases =
        LeaseClient::new(cluster.client(1).channel()).lease_leases(pb::LeaseLeasesRequest {}).await;
    assert!(leases.expect("the leases").get_ref().leases.is_empty(), "granted after that time");
    assert_eq!(keys(cluster.client(2), 0).await, expected);
    let listing = archived(&mut cluster, 1_000_000_000).await;
    assert_eq!(listing.matches("restorable").count(), 2, "{listing}");
    assert_eq!(command(&mut cluster, &["verify", "--history", "1"]).0, 0);
    fs::write(&key, "2".repeat(64)).expect("another key");
    let (code, text) = command(&mut cluster, &["verify"]);
    assert!(code == 78 && text.contains("is encrypted with the key"), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn archive_commands_follow_symlinks_and_print_the_archive_path() {
    let folder = tempfile::tempdir().expect("a folder");
    let options = Options::single().env("RAFT_ARCHIVE_URL", folder.path().display().to_string());
    let mut cluster = Cluster::start(options).await;
    archived(&mut cluster, 1).await;
    cluster.stop(1).await;
    let [relative, link, file] = ["linked", "link.db", "file.db"].map(|n| cluster.root().join(n));
    std::os::unix::fs::symlink(folder.path(), &relative).expect("a link");
    fs::write(&file, "").expect("a file");
    std::os::unix::fs::symlink(&file, &link).expect("a link");

    cluster.member(1).set("RAFT_ARCHIVE_URL", "linked");
    let (code, text) = command(&mut cluster, &["restore", "link.db"]);
    assert!(code == 0 && text.contains("RAFT_RESTORE='/") && text.contains("/linked?"), "{text}");
    assert!(link.is_symlink() && !fs::read(&file).expect("the backup").is_empty());

    cluster.member(1).set("RAFT_ARCHIVE_URL", "mistyped");
    let (code, text) = command(&mut cluster, &["list"]);
    assert!(code == 1 && text.contains("below mistyped"), "{text}");
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn archive_restore_writes_to_a_file_whose_name_is_not_utf8() {
    use std::os::unix::ffi::OsStrExt;

    let folder = tempfile::tempdir().expect("a folder");
    let options = Options::single().env("RAFT_ARCHIVE_URL", folder.path().display().to_string());
    let mut cluster = Cluster::start(options).await;
    archived(&mut cluster, 1).await;
    let file = cluster.root().join(std::ffi::OsStr::from_bytes(b"caf\xe9.db"));
    let restored = cluster.member(1).command().args(["archive", "restore"]).arg(&file).output();
    let restored = restored.expect("it runs");
    assert!(restored.status.success(), "{restored:?}");
    assert!(!fs::read(&file).expect("the backup").is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_from_an_archive_directory_is_refused_without_a_target_revision() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut cluster = Cluster::start(Options::single()).await;
    cluster.stop(1).await;
    let mut start = cluster.member(1).command();
    start.env("RAFT_DATA_DIR", cluster.root().join("empty")).env("RAFT_RESTORE", folder.path());
    let output = start.output().expect("it runs");
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(78) && text.contains("?revision=NUMBER"), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_starts_with_an_unusable_archive_directory_but_not_with_a_bad_key_file() {
    let mut cluster = Cluster::prepare(Options::single().env(INTERVAL, "200")).await;
    let obstacle = cluster.root().join("obstacle").display().to_string();
    fs::write(&obstacle, "a file").expect("a file");
    let member = cluster.member(1);
    member.set("RAFT_ARCHIVE_URL", &format!("{obstacle}/archive"));
    member.set("RAFT_ARCHIVE_KEY_FILE", &obstacle);
    member.start();
    assert_eq!(member.exit(TIMEOUT).await.code(), Some(78));
    member.unset("RAFT_ARCHIVE_KEY_FILE");
    member.start();
    member.logged("the archive is unavailable").await;
    cluster.client(1).surely_put("key", "v").await;
    fs::remove_file(&obstacle).expect("remove the file");
    archived(&mut cluster, 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_url_printed_by_the_archive_command_excludes_writes_archived_later() {
    let folder = tempfile::tempdir().expect("a folder");
    let options = Options::single().env("RAFT_ARCHIVE_URL", folder.path().display().to_string());
    let mut cluster = Cluster::start(options.env(INTERVAL, "200")).await;
    let revision = cluster.client(1).put("key", "v").await.expect("a write");
    archived(&mut cluster, revision).await;
    let (_, text) = command(&mut cluster, &["restore", "restored.db"]);
    let grant = pb::LeaseGrantRequest { ttl: 600, id: 0 };
    LeaseClient::new(cluster.client(1).channel()).lease_grant(grant).await.expect("a lease");
    cluster.client(1).surely_put("later", "v").await;
    archived(&mut cluster, revision + 1).await;
    cluster.kill(1);

    restore_cluster(&mut cluster, text.split('\'').nth(1).expect("the printed RAFT_RESTORE")).await;
    let leases =
        LeaseClient::new(cluster.client(1).channel()).lease_leases(pb::LeaseLeasesRequest {}).await;
    assert_eq!(leases.expect("the leases").get_ref().leases, []);
    assert_eq!(keys(cluster.client(1), 0).await.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn archive_encryption_is_turned_off_only_by_setting_the_key_to_none() {
    let folder = tempfile::tempdir().expect("a folder");
    let [url, key] = ["archive", "key"].map(|name| folder.path().join(name).display().to_string());
    fs::write(&key, "1".repeat(64)).expect("a key");
    let options = Options::single().env("RAFT_ARCHIVE_URL", &url).env(INTERVAL, "200");
    let mut cluster = Cluster::prepare(options).await;
    cluster.member(1).set("RAFT_ARCHIVE_KEY_FILE", &key);
    cluster.member(1).start();
    archived(&mut cluster, 1).await;

    cluster.kill(1);
    cluster.member(1).unset("RAFT_ARCHIVE_KEY_FILE");
    cluster.restart(1);
    cluster.client(1).surely_put("secret", "v").await;
    cluster.member(1).logged("set RAFT_ARCHIVE_KEY_FILE").await;
    cluster.stop(1).await;
    let (_, listing) = command(&mut cluster, &["list"]);
    assert!(!listing.contains("not encrypted"), "{listing}");

    fs::write(&key, format!("none\n{}", "1".repeat(64))).expect("keys");
    cluster.member(1).set("RAFT_ARCHIVE_KEY_FILE", &key);
    cluster.restart(1);
    let listing = archived(&mut cluster, 2).await;
    assert!(listing.contains("not encrypted"), "{listing}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_refuses_to_start_with_an_archive_url_that_has_no_scheme() {
    let mut cluster = Cluster::prepare(Options::single()).await;
    let mut start = cluster.member(1).command();
    start.current_dir(cluster.root()).env("RAFT_ARCHIVE_URL", "minio.example.com/bucket");
    let output = start.output().expect("it runs");
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(78) && text.contains("s3://BUCKET/PREFIX"), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, to mount a tmpfs"]
async fn member_writes_no_archive_while_the_archives_file_system_is_unmounted() {
    let mut cluster = Cluster::prepare(Options::single().env(INTERVAL, "200")).await;
    let path = cluster.root().join("mount");
    let mount = Mount::tmpfs(path.clone(), "8m");
    cluster.member(1).set("RAFT_ARCHIVE_URL", &path.join("archive").display().to_string());
    cluster.member(1).start();
    archived(&mut cluster, 1).await;
    cluster.stop(1).await;
    drop(mount);

    cluster.restart(1);
    cluster.member(1).logged("the archive's file system is not mounted").await;
    cluster.client(1).surely_put("key", "v").await;
    assert!(!path.join("archive").exists());
    let _mount = Mount::tmpfs(path, "8m");
    archived(&mut cluster, 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn archive_verify_reports_a_missing_hash_and_a_stale_archive() {
    let folder = tempfile::tempdir().expect("a folder");
    let options = Options::single().env("RAFT_ARCHIVE_URL", folder.path().display().to_string());
    let mut cluster = Cluster::start(options).await;
    archived(&mut cluster, 1).await;
    cluster.stop(1).await;
    let (code, text) = command(&mut cluster, &["verify"]);
    assert!(code == 0 && text.contains("no hash") && !text.contains("hash equals"), "{text}");
    eventually("an archive that is too old", async || {
        let (code, text) = command(&mut cluster, &["verify", "--max-age", "1s"]);
        if code == 1 && text.contains("nothing uploads") { Ok(()) } else { Err(text) }
    })
    .await;
}
