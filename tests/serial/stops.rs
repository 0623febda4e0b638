//! Tests of graceful shutdown: the leadership transfer, the grace period, and the log lines.

use std::time::{Duration, Instant};

use harness::steps::logs::{lines, logged};
use harness::{Cluster, Load, Options, TIMEOUT, despite_stalls, http, in_time};

/// The longest allowed time without a write. A leadership transfer takes milliseconds, and the rest
/// is margin for a busy machine. Without a transfer, a whole election timeout would pass.
const GAP_MAX: Duration = Duration::from_secs(2);

/// The longest that a member may take to stop with a grace period of 1 s. A stop that waited for a
/// pending write would last until the request timeout of 7 s.
const SHORT_STOP_MAX: Duration = Duration::from_secs(4);

pub async fn start_and_planned_stop_log_few_lines() {
    despite_stalls(async || {
        let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
        let old = cluster.settled().await.id;
        for id in cluster.ids() {
            let console = format!("console=\"http://{}/\"", cluster.member(id).client_addr);
            logged(&mut cluster, id, &["ready to serve", &console]).await;
        }
        cluster.stop(old).await;
        let new = cluster.settled().await;
        let line = format!("node{} is the leader (term {})", new.id, new.term);
        for id in cluster.others(old) {
            let leader_line = logged(&mut cluster, id, &[&line]).await;
            let cause = format!(": node{old} transferred leadership; writes resumed after ");
            // Allow six INFO lines for the start, and three for the failover.
            if lines(&mut cluster, id, &["INFO"]).len() > 9
                || leader_line.contains(&cause) != (id == new.id)
            {
                return Err(cluster.member(id).log());
            }
        }
        Ok(())
    })
    .await;
}

pub async fn stopped_leader_transfers_leadership_without_election_timeout() {
    despite_stalls(stop_three_leaders).await;
}

async fn stop_three_leaders() -> Result<(), String> {
    // With these long timeouts, only a leadership transfer can elect a leader in time.
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    let traffic = Load::start(cluster.clients());
    let mut wrong: Vec<String> = Vec::new();
    let mut check = |holds: bool, otherwise: String| wrong.extend((!holds).then_some(otherwise));
    for _ in 0..3 {
        traffic.acknowledged(100).await;
        let old = cluster.settled().await;
        let start = Instant::now();
        cluster.stop(old.id).await;
        let took = start.elapsed();
        check(took < Duration::from_secs(5), format!("the stop took {took:?}"));
        let new = cluster.settled().await;
        check(new.term == old.term + 1, format!("more than one election, {old:?} to {new:?}"));
        traffic.acknowledged(100).await;
        cluster.restart(old.id);
        let still = cluster.settled().await;
        check(still == new, format!("the restart caused an election, {new:?} to {still:?}"));
    }
    let outcome = traffic.stop().await;
    let gap = outcome.history.longest_gap();
    outcome.judge(&mut cluster).await;
    check(gap < GAP_MAX, format!("no write was acknowledged for {gap:?}"));
    cluster.with_logs(if wrong.is_empty() { Ok(()) } else { Err(wrong.join("; ")) })
}

pub async fn member_without_quorum_stops_within_grace_period() {
    despite_stalls(async || {
        // With these long timeouts, the member still leads when the signal arrives.
        let options = Options::default().long_timeouts().env("RAFT_SHUTDOWN_GRACE_MS", "1000");
        let mut cluster = Cluster::start(options).await;
        let lead = cluster.settled().await.id;
        for id in cluster.others(lead) {
            cluster.kill(id);
        }
        let client = cluster.client(lead).clone();
        let write = tokio::spawn(async move { client.put("k", "v").await });
        let addr = cluster.member(lead).client_addr.clone();
        in_time(TIMEOUT, "the write to be pending", async || {
            let pending = http::gauge(&addr, "etcd_server_proposals_pending").await;
            (pending > 0).then_some(()).ok_or_else(String::new)
        })
        .await?;
        let start = Instant::now();
        cluster.stop(lead).await;
        let took = start.elapsed();
        // Do not check the error code: the client library derives it from the broken connection.
        write.await.expect("no panic").expect_err("no quorum could acknowledge the write");
        let is_timely = took < SHORT_STOP_MAX;
        cluster.with_logs(is_timely.then_some(()).ok_or(format!("the stop took {took:?}")))
    })
    .await;
}

pub async fn graceful_stop_of_a_peer_is_logged_as_info_and_a_crash_as_a_warning() {
    let options =
        Options::default().long_timeouts().env("RAFT_LOG", "info,raft_node::transport=debug");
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
