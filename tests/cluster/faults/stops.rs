//! SIGTERM and SIGINT: leadership is transferred, requests in progress are completed, and the exit
//! code is 0.

use std::process::Command;
use std::time::{Duration, Instant};

use tonic::Code;

use crate::common::{Cluster, Load, Member, Options, despite_stalls};

/// A hand-over takes milliseconds; without one, an election timeout would pass. The limit has a
/// margin for busy machines.
const GAP_MAX: Duration = Duration::from_secs(2);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopped_leader_hands_over_without_election_timeout() {
    despite_stalls(stop_three_leaders).await;
}

async fn stop_three_leaders() -> Result<(), String> {
    // With these long timeouts, only a hand-over can elect a leader in time.
    let mut cluster = Cluster::start(Options::default().patient()).await;
    let traffic = Load::start(cluster.clients());
    let mut wrong: Vec<String> = Vec::new();
    let mut hold = |holds: bool, otherwise: String| wrong.extend((!holds).then_some(otherwise));
    for _ in 0..3 {
        traffic.acknowledged(100).await;
        let old = cluster.settled().await;
        let start = Instant::now();
        cluster.stop(old.id).await;
        let took = start.elapsed();
        hold(took < Duration::from_secs(5), format!("the stop took {took:?}"));
        let new = cluster.settled().await;
        hold(new.term == old.term + 1, format!("more than one election, {old:?} to {new:?}"));
        traffic.acknowledged(100).await;
        cluster.restart(old.id);
        let still = cluster.settled().await;
        hold(still == new, format!("the return caused an election, {new:?} to {still:?}"));
    }
    let outcome = traffic.stop().await;
    let gap = outcome.history.longest_gap();
    outcome.judge(&mut cluster).await;
    hold(gap < GAP_MAX, format!("no write was acknowledged for {gap:?}"));
    cluster.with_logs(if wrong.is_empty() { Ok(()) } else { Err(wrong.join("; ")) })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_members_stop_together_and_come_back() {
    let mut cluster = Cluster::start(Options::default()).await;
    let traffic = Load::start(cluster.clients());
    traffic.acknowledged(100).await;
    for id in cluster.ids() {
        cluster.member(id).interrupt();
    }
    for id in cluster.ids() {
        let status = cluster.member(id).exit(Duration::from_secs(15)).await;
        assert_eq!(status.code(), Some(0), "member {id}: {status}");
    }
    for id in cluster.ids() {
        cluster.restart(id);
    }
    cluster.settled().await;
    traffic.acknowledged(100).await;
    traffic.stop().await.judge(&mut cluster).await;
}

/// A stopping leader may have no member to hand over to.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_without_quorum_stops_within_grace_period() {
    let mut cluster =
        Cluster::start(Options::default().env("RAFT_SHUTDOWN_GRACE_MS", "1000")).await;
    let lead = cluster.settled().await;
    for id in cluster.others(lead.id) {
        cluster.kill(id);
    }
    // In flight when the signal arrives, and unable to succeed.
    let client = cluster.client(lead.id).clone();
    let write = tokio::spawn(async move { client.put("k", "v").await });
    let start = Instant::now();
    cluster.stop(lead.id).await;
    assert!(start.elapsed() < Duration::from_secs(4), "the stop took {:?}", start.elapsed());
    let status = write.await.expect("no panic").expect_err("nobody could acknowledge it");
    assert!(matches!(status.code(), Code::Unavailable | Code::Unknown), "{status:?}");
}

/// A lookup at an unresponsive name server blocks a thread that cannot be interrupted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stop_does_not_wait_for_dns_lookups() {
    let root = tempfile::tempdir().expect("a directory");
    // Before it asks a server, the resolver reads this file, and nobody ever writes into it.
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
        let status = member.exit(Duration::from_secs(15)).await;
        assert_eq!(status.code(), Some(0), "{status}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peers_log_stop_as_info_and_crash_as_warning() {
    let options = Options::default().patient().env("RAFT_LOG", "info,raft_node::transport=debug");
    let mut cluster = Cluster::start(options).await;
    let lead = cluster.settled().await.id;
    let [second, third] = cluster.others(lead)[..] else { panic!("three members") };
    despite_stalls(async || {
        cluster.settled().await;
        cluster.member(third).logged(&format!("peer connected peer={lead}")).await;
        let before = cluster.member(third).log().len();
        cluster.stop(lead).await;
        cluster.settled_among(&[second, third]).await;
        let log = cluster.member(third).log().split_off(before);
        cluster.member(lead).start();
        let of_peer = |line: &str| line.contains("INFO") && line.contains(&format!(" peer={lead}"));
        let is_calm =
            log.contains(&format!("INFO node{lead} has disconnected")) && !log.lines().any(of_peer);
        if is_calm && !log.contains("WARN") { Ok(()) } else { Err(log) }
    })
    .await;
    cluster.kill(second);
    cluster.member(third).logged(&format!("WARN peer connection broke peer={second}")).await;
}
