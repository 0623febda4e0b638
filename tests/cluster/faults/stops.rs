//! Tests of SIGTERM and SIGINT: requests in progress are completed, and the exit code is 0.

use std::process::Command;

use harness::{Cluster, Load, Member, Options, TIMEOUT};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_members_stop_together_and_come_back() {
    let mut cluster = Cluster::start(Options::default()).await;
    let traffic = Load::start(cluster.clients());
    traffic.acknowledged(100).await;
    for id in cluster.ids() {
        cluster.member(id).interrupt();
    }
    for id in cluster.ids() {
        let status = cluster.member(id).exit(TIMEOUT).await;
        assert_eq!(status.code(), Some(0), "member {id}: {status}");
    }
    for id in cluster.ids() {
        cluster.restart(id);
    }
    cluster.settled().await;
    traffic.acknowledged(100).await;
    traffic.stop().await.judge(&mut cluster).await;
}

/// A member must exit even while a DNS lookup hangs, although the lookup's thread cannot be
/// interrupted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_shutdown_does_not_wait_for_a_hanging_dns_lookup() {
    let root = tempfile::tempdir().expect("a directory");
    // Make lookups hang: the resolver first reads `HOSTALIASES`, which is a FIFO without a writer.
    let aliases = root.path().join("aliases");
    let made = Command::new("mkfifo").arg(&aliases).status().expect("run mkfifo");
    assert!(made.success(), "{made}");
    for joins in [false, true] {
        let mut member = Member::new(1 + u64::from(joins), root.path(), Vec::new());
        member.set("HOSTALIASES", &aliases.display().to_string());
        let said = if joins {
            member.set("RAFT_JOIN", "nowhere:5001");
            "not accepted yet"
        } else {
            let peers = format!("1={},2=nowhere:5001,3=nowhere:5002", member.peer_addr);
            member.set("RAFT_PEERS", &peers);
            "peer not reached"
        };
        member.start();
        member.logged(said).await;
        member.terminate();
        let status = member.exit(TIMEOUT).await;
        assert_eq!(status.code(), Some(0), "{status}");
    }
}
