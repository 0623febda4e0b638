//! Tests the advice that the console and `raft-node doctor` give, by causing each problem in a real
//! cluster.

use std::fs;
use std::time::Duration;

use harness::mount::Mount;
use harness::steps::browser::Browser;
use harness::steps::console::{advised, doctor_says};
use harness::steps::inspections::inspected;
use harness::{Cluster, Options};
use serde_json::json;

use super::{call, start};
use crate::storage::corruption::{diverged, restart_with_hash_checks};
use crate::storage::histories::{assert_fenced, backup, empty, move_away, slow_syncs};
use crate::storage::versions::{Directory, killed};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver"]
async fn console_finds_the_prefix_that_fills_the_store_and_clears_alarms() {
    let (browser, mut cluster, addr) =
        start(Options::single().env("RAFT_QUOTA_BYTES", "1MiB")).await;
    let client = cluster.client(1).clone();
    client.surely_put("/app/small", "v").await;
    for _ in 0..9 {
        client.surely_put("/reports/daily", vec![b'x'; 110 << 10]).await;
    }
    advised(&browser, cluster.member(1), "near-quota", "its quota is 1.0 MiB").await;
    client.put("/reports/daily", vec![b'x'; 110 << 10]).await.expect_err("no space");
    advised(&browser, cluster.member(1), "nospace", "etcdctl compact 11").await;
    cluster.member(1).logged("/reports/ 991.").await;
    let (_, file) = inspected(&backup(&cluster).await);
    assert_eq!(file["largest_prefixes"][0]["prefix"], "/reports/");
    browser.press("Show what fills the store").await;
    browser.shows(".entries li:first-child", "/reports/\n1 key\n110.1\u{a0}KiB\n881.").await;
    browser.shows("#quota", "of its quota of 1\u{a0}MiB").await;
    browser.press("Actions").await;
    browser.press("Compact").await;
    browser.press("Compact").await;
    browser.counts("#advice-nospace, #advice-near-quota", 0).await;

    for (alarm, kind) in [("NOSPACE", "nospace-raised"), ("CORRUPT", "corrupt")] {
        let raise = json!({"action": "ACTIVATE", "memberID": 1, "alarm": alarm});
        call(&addr, "maintenance/alarm", raise).await;
        advised(&browser, cluster.member(1), kind, alarm).await;
        browser.press("Go to the alarms").await;
        browser.press(&format!("Disarm {alarm}")).await;
        browser.press("Disarm").await;
        browser.counts(&format!("#advice-{kind}"), 0).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver"]
async fn console_advice_names_a_member_whose_data_has_diverged() {
    let (browser, mut cluster) = tokio::join!(Browser::start(), diverged());
    restart_with_hash_checks(&mut cluster);
    cluster.member(2).logged("differs from the majority").await;
    advised(&browser, cluster.member(1), "diverged", "etcdctl member remove 2").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver"]
async fn console_warns_about_a_fenced_member_until_the_member_is_rebuilt() {
    let (browser, mut cluster, _) = start(Options::default()).await;
    cluster.client(3).surely_put("key", "value").await;
    let file = backup(&cluster).await;
    cluster.stop(3).await;
    for id in cluster.others(3) {
        cluster.kill(id);
    }
    for id in [1, 2] {
        empty(&mut cluster, id);
        cluster.member(id).set("RAFT_RESTORE", &file);
        cluster.member(id).set("RAFT_BOOTSTRAP", "majority");
        cluster.restart(id);
    }
    cluster.settled_among(&[1, 2]).await;
    cluster.restart(3);
    assert_fenced(cluster.member(3), "was restored from a backup").await;
    advised(
        &browser,
        cluster.member(1),
        "fenced",
        "3 started with data from a conflicting history",
    )
    .await;
    doctor_says(cluster.member(3), 1, "was restored from a backup").await;
    move_away(&mut cluster, 3);
    cluster.restart(3);
    browser.counts("#advice-fenced", 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver"]
async fn console_reports_certificate_backup_and_disk_problems_of_another_member() {
    let (browser, mut cluster, _) = start(Options::default().long_timeouts()).await;
    let root = cluster.root().to_owned();
    let key = rcgen::KeyPair::generate().expect("a key");
    let mut params = rcgen::CertificateParams::new(["localhost".to_owned()]).expect("a name");
    params.not_after = (std::time::SystemTime::now() + Duration::from_hours(60)).into();
    fs::write(root.join("cert"), params.self_signed(&key).expect("signed").pem()).expect("write");
    fs::write(root.join("key"), key.serialize_pem()).expect("write");
    let (library, slow) = slow_syncs(&root);
    cluster.stop(3).await;
    let third = cluster.member(3);
    for (name, file) in
        [("TLS_CERT_FILE", "cert"), ("TLS_KEY_FILE", "key"), ("BACKUP_DIR", "out/backups")]
    {
        third.set(&format!("RAFT_{name}"), &root.join(file).display().to_string());
    }
    third.set("RAFT_BACKUP_INTERVAL_MS", "1000");
    third.set("LD_PRELOAD", &library);
    third.start();
    third.logged("backup written").await;
    let expiry = "node3 has a certificate for its client port that expires within 3 days";
    advised(&browser, cluster.member(1), "certificate", expiry).await;

    cluster.member(3).freeze();
    fs::rename(root.join("out"), root.join("unmounted")).expect("rename");
    fs::write(root.join("out"), "").expect("a file in place of the directory");
    cluster.member(3).thaw();
    advised(&browser, cluster.member(1), "backup", "node3 reports").await;
    browser.run("location = document.querySelector('#advice-backup a.manual').href").await;
    browser.shows("main.guide :target", "RaftBackupsFail").await;
    advised(&browser, cluster.member(1), "backup", "node3 reports").await;
    fs::remove_file(root.join("out")).expect("remove");
    browser.counts("#advice-backup", 0).await;

    fs::write(slow, "").expect("write the flag");
    let client = cluster.client(1).clone();
    let writes = async {
        loop {
            client.surely_put("key", "value").await;
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    };
    tokio::select! {
        () = advised(&browser, cluster.member(1), "disk-slow", "node3 takes") => {}
        never = writes => never,
    }
}

/// The small disk keeps member 3 from catching up, so the test has time to observe each state.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver, and root to mount a tmpfs"]
async fn console_advice_reports_a_members_full_disk_lag_and_rebuild() {
    let browser = Browser::start().await;
    let mut cluster = Cluster::prepare(Options::default()).await;
    let mount = Mount::tmpfs(cluster.root().join("disk"), "24m");
    let data_dir = mount.path.join("data");
    cluster.member(3).set("RAFT_DATA_DIR", &data_dir.display().to_string());
    for id in cluster.ids() {
        cluster.restart(id);
    }
    cluster.lead_with(1, &[1, 2, 3]).await;
    advised(&browser, cluster.member(1), "disk-fills", "node3 has").await;
    for number in 0..48 {
        cluster.client(1).surely_put(&format!("large/{number}"), vec![7; 1 << 20]).await;
    }
    advised(&browser, cluster.member(1), "disk-full", "node3 has no room").await;
    advised(&browser, cluster.member(1), "lagging", "node3 has applied").await;
    cluster.kill(3);
    fs::remove_dir_all(data_dir).expect("lose the disk");
    cluster.restart(3);
    advised(&browser, cluster.member(1), "rebuilding", "A member is being rebuilt").await;
    browser.counts("#advice-rebuilding progress", 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver"]
async fn console_shows_advice_for_damaged_halted_and_waiting_members() {
    let (browser, mut cluster, _) =
        start(Options::single().env("RAFT_SCRUB_INTERVAL_MS", "500")).await;
    for file in fs::read_dir(&cluster.member(1).data_dir).expect("a directory").flatten() {
        fs::remove_file(file.path()).expect("remove");
    }
    advised(&browser, cluster.member(1), "disk-damaged", "node1 has found damage").await;

    let (mut cluster, cluster_id) = killed(Options::default()).await;
    Directory::open(&cluster.member(1).data_dir, cluster_id, 1).append_unknown();
    for id in cluster.others(1) {
        Directory::open(&cluster.member(id).data_dir, cluster_id, id).save_as_understood();
        cluster.restart(id);
    }
    cluster.restart(1);
    advised(&browser, cluster.member(1), "halted", "does not understand entry").await;

    let mut cluster = Cluster::prepare(Options::default()).await;
    for id in cluster.others(3) {
        cluster.restart(id);
    }
    advised(&browser, cluster.member(1), "waiting", "This member waits for its cluster").await;
    advised(&browser, cluster.member(1), "waiting", "Start the members that are down").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver"]
async fn console_shows_the_restorable_range_and_failures_of_the_archive() {
    let root = tempfile::tempdir().expect("a directory");
    let (archive, away) = (root.path().join("archive"), root.path().join("away"));
    let options = Options::single().env("RAFT_ARCHIVE_URL", archive.display().to_string());
    let (browser, mut cluster, addr) = start(options.env("RAFT_ARCHIVE_INTERVAL_MS", "200")).await;
    cluster.client(1).surely_put("key", "archived").await;
    browser.open(&addr, "cluster").await;
    browser.shows("#archive", "restorable from").await;
    let status = "return fetch('status').then((response) => response.json())";
    assert!(browser.run(status).await["archive"]["restorable_to_ms"].is_u64());

    cluster.member(1).freeze();
    fs::rename(&archive, &away).expect("rename");
    fs::write(&archive, "").expect("a file in place of the directory");
    cluster.member(1).thaw();
    cluster.client(1).surely_put("key", "waiting").await;
    advised(&browser, cluster.member(1), "archive", "node1 reports").await;
    fs::remove_file(&archive).expect("remove");
    browser.counts("#advice-archive", 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver"]
async fn console_shows_a_replica_with_its_lag() {
    let (browser, mut cluster, addr) = start(Options::growing()).await;
    cluster.join_replica(2, &[]).await;
    browser.open(&addr, "").await;
    browser.shows(".member:last-child .state", "replica").await;
    browser.shows(".member:last-child", "under 1 s").await;
    cluster.kill(2);
    for _ in 0..3 {
        cluster.client(1).put("key", "value").await.expect("written");
    }
    browser.shows(".member:last-child", "3 revisions or more").await;
    advised(&browser, cluster.member(1), "replica", "lacks 3 or more revisions").await;
}
