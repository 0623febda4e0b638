//! Tests that a periodic task which hangs or never runs, and a CA that expires, reach the advice
//! and the metrics.

use std::time::Duration;

use harness::certificates::{Authority, write};
use harness::http::gauge;
use harness::mount::Mount;
use harness::steps::console::doctor_says;
use harness::{Cluster, Options, http, within};

/// Longer than the age limit of any task in these tests.
const LIMIT: Duration = Duration::from_mins(3);

async fn overdue_seconds(addr: &str, task: &str) -> u64 {
    gauge(addr, &format!("raft_node_task_overdue_seconds{{task=\"{task}\"}}")).await
}

async fn becomes_overdue(addr: &str, task: &str) {
    within(LIMIT, task, async || {
        if overdue_seconds(addr, task).await > 0 { Ok(()) } else { Err("in time".to_owned()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, to mount a file system"]
async fn backups_and_archive_on_a_hung_volume_are_reported_until_it_returns() {
    let mut cluster = Cluster::prepare(Options::single()).await;
    let volume = Mount::ext4(cluster.root().join("volume"), 64);
    let member = cluster.member(1);
    member.set("RAFT_BACKUP_DIR", &volume.path.join("backups").display().to_string());
    member.set("RAFT_BACKUP_INTERVAL_MS", "1000");
    member.set("RAFT_ARCHIVE_URL", &volume.path.join("archive").display().to_string());
    member.set("RAFT_ARCHIVE_INTERVAL_MS", "200");
    member.start();
    member.logged("backup written").await;
    doctor_says(member, 0, "nothing").await;
    let addr = member.client_addr.clone();

    volume.freeze();
    cluster.client(1).surely_put("key", "value").await;
    becomes_overdue(&addr, "backup").await;
    let member = cluster.member(1);
    doctor_says(member, 1, "has completed no backup for").await;
    doctor_says(member, 1, "The archive is failing").await;
    member.logged("a periodic task is overdue").await;
    assert_eq!(gauge(&addr, r#"raft_node_findings{kind="backup",severity="warning"}"#).await, 1);
    assert_eq!(http::get(&addr, "/readyz").await.status, 200);

    volume.thaw();
    doctor_says(member, 0, "nothing").await;
    assert_eq!(overdue_seconds(&addr, "backup").await, 0);
}

/// One test for both tasks, because each must wait for its age limit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_without_compaction_and_unusable_tls_files_are_reported() {
    let mut cluster = Cluster::prepare(Options::default().long_timeouts()).await;
    let root = cluster.root().to_owned();
    let (cert, key) = Authority::new("ca").issue("node3", &["127.0.0.1"]).write(&root, "node3");
    cluster.member(2).set("RAFT_AUTO_COMPACTION_RETENTION", "10s");
    cluster.member(2).set("RAFT_LEADER_PRIORITY", "0");
    cluster.member(3).set("RAFT_TLS_CERT_FILE", &cert.display().to_string());
    cluster.member(3).set("RAFT_TLS_KEY_FILE", &key.display().to_string());
    for id in cluster.ids() {
        cluster.member(id).start();
    }
    cluster.client(1).surely_put("key", "value").await;
    cluster.member(3).logged("ready to serve").await;
    doctor_says(cluster.member(1), 0, "nothing").await;

    write(&root, "node3.pem", "broken");
    becomes_overdue(&cluster.member(2).client_addr, "compaction").await;
    doctor_says(cluster.member(1), 1, "node2 has seen no compaction").await;
    doctor_says(cluster.member(1), 1, "node3 has been unable to load its TLS files").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ca_that_expires_before_the_members_certificate_sets_the_expiry() {
    let mut cluster = Cluster::prepare(Options::single()).await;
    let root = cluster.root().to_owned();
    let authority = Authority::until("short-lived", 2090);
    let (cert, key) = authority.issue("node1", &["1.raft-node.internal"]).write(&root, "node1");
    let ca = write(&root, "ca.pem", &authority.pem);
    let crl = write(&root, "crl.pem", &authority.revoke_until(&[], 2021));
    let member = cluster.member(1);
    for (kind, file) in [("CERT", cert), ("KEY", key), ("CA", ca), ("CRL", crl)] {
        member.set(&format!("RAFT_PEER_TLS_{kind}_FILE"), &file.display().to_string());
    }
    member.start();
    doctor_says(member, 1, "has a revocation list for its peer port that has expired").await;
    for (name, year) in [("certificate", 2090), ("crl", 2021)] {
        let name = format!("raft_node_{name}_expiry_timestamp_seconds{{port=\"peer\"}}");
        let expected = rcgen::date_time_ymd(year, 1, 1).unix_timestamp().cast_unsigned();
        assert_eq!(gauge(&member.client_addr, &name).await, expected);
    }
}
