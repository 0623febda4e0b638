//! Tests of the dry run of a migration: `raft-node etcd --check`.

use std::fs;

use harness::http;
use harness::steps::host::Host;
use harness::steps::import::copy_fixture;
use harness::tls::Files;
use rustix::process::Signal;

use super::Deployment;

#[track_caller]
fn assert_report(host: &Host, code: i32, parts: &[&str]) {
    let (exit, report) = host.check();
    assert!(exit == code && parts.iter().all(|part| report.contains(part)), "{exit}\n{report}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn migration_dry_run_prints_a_complete_report_and_writes_nothing() {
    let (root, files) = (tempfile::tempdir().expect("a directory"), Files::new());
    let mut host = Host::new(root.path(), "one");
    assert_report(&host, 1, &["has no data of etcd"]);
    assert!(!host.data_dir.exists());

    copy_fixture(&host.data_dir);
    let before = host.etcd_files();
    let (cert, key) = files.authority.issue("one", &["127.0.0.1"]).write(root.path(), "one");
    host.flags = vec![
        format!("--listen-client-urls=https://{}", host.client_addr),
        format!("--cert-file={}", cert.display()),
        format!("--key-file={}", key.display()),
        "--snapshot-count=5".to_owned(),
    ];
    let parts = [
        "--bcrypt-cost becomes RAFT_BCRYPT_COST=4",
        "--snapshot-count is ignored",
        "clients: the files are usable",
        "\"one\" at 127.0.0.1:23801: voter, this member",
        // Two of these keys are only in etcd's log, not yet in its database.
        "keys: 5, leases: 1, users: 3",
        "memory needed: ",
        "keys in the v2 store: 0",
        "Verdict: ready",
    ];
    assert_report(&host, 0, &parts);
    fs::remove_file(key).expect("remove");
    assert_report(&host, 78, &["would not start", "one-key.pem", "keys: 5"]);
    host.flags = vec!["--proxy=on".to_owned()];
    assert_report(&host, 78, &["--name becomes", "--proxy is refused"]);
    assert_eq!(host.etcd_files(), before);
    assert_eq!(fs::read_dir(&host.data_dir).expect("list").count(), 1);

    host.flags.clear();
    host.start_migrated();
    host.healthy().await;
    assert_report(&host, 0, &["is imported already"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn dry_run_finds_the_v2_keys_of_a_running_etcd() {
    let mut deployment = Deployment::of_etcd(1, &["--enable-v2", "--snapshot-count=5"]).await;
    let host = &mut deployment.hosts[0];
    host.client().surely_put("key", "value").await;
    assert_report(host, 0, &["etcd is running", "voter, this member", "Verdict: ready"]);
    // Write enough v2 keys that the first ones are in a snapshot and the last ones only in the log.
    for number in 0..8 {
        let path = format!("/v2/keys/folder/{number}?value=x");
        let answer = http::request(&host.client_addr, "PUT", &path).await;
        assert_eq!(answer.expect("an answer").status, 201);
    }
    host.stop(Signal::TERM).await;
    assert_report(host, 1, &["etcd is stopped", "keys: 1,", "about 8 keys in the v2 store"]);
}
