//! Tests of log lines about elections and refused peers. They give the cause, terms and votes, and
//! are not repeated.

use std::time::Duration;

use harness::steps::logs::{lines, logged};
use harness::{Cluster, Options, TIMEOUT, eventually};

/// Log fields that list member ids. They are strings, even if a single id looks like a number.
const LISTS: [&str; 6] = ["voters", "outgoing", "learners", "granted", "refused", "silent"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_line_of_an_election_names_its_cause_and_the_voters() {
    // Use long timeouts, so that even on a busy host the broken connection triggers the election.
    let options = Options::default().long_timeouts().env("RAFT_LOG", "info,raft_node::raft=debug");
    let mut cluster = Cluster::start(options).await;
    let old = cluster.settled().await;
    cluster.kill(old.id);
    let new = cluster.settled().await;
    let voter = cluster
        .ids()
        .into_iter()
        .find(|id| ![old.id, new.id].contains(id))
        .expect("a third member");
    let (old_term, term) = (format!("old_term={}", old.term), format!("term={}", new.term));
    logged(&mut cluster, new.id, &["leader lost", &old_term, "connection to the leader lost"])
        .await;
    logged(&mut cluster, new.id, &["elected", &term, "granted=", &voter.to_string()]).await;
    logged(&mut cluster, new.id, &["role changed", "to=\"leader\"", &term, "cause="]).await;
    let candidate = format!("candidate={}", new.id);
    logged(&mut cluster, voter, &["vote given", &candidate, &term]).await;
    let leader = format!("leader={}", new.id);
    logged(&mut cluster, voter, &["leader known", &leader, &term]).await;
    let cause = format!("the connection to node{} broke; writes resumed after", old.id);
    logged(&mut cluster, new.id, &["INFO", &cause]).await;
    for id in [new.id, voter] {
        for line in lines(&mut cluster, id, &["role changed"]) {
            assert!(line.contains("old_term="), "a role change must name the old term: {line}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_filter_enables_debug_for_raft_only() {
    let options = Options::default().env("RAFT_LOG", "warn,raft_node::raft=debug");
    let mut cluster = Cluster::start(options).await;
    let lead = cluster.settled().await;
    logged(&mut cluster, lead.id, &["DEBUG", "vote received", "granted=true"]).await;
    logged(&mut cluster, lead.id, &["INFO", "is the leader"]).await;
    let other = lines(&mut cluster, lead.id, &["INFO", "serving"]);
    assert!(other.is_empty(), "{other:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_quorum_is_logged_with_unreachable_members() {
    let mut cluster = Cluster::start(Options::default()).await;
    let lead = cluster.settled().await;
    let others = cluster.others(lead.id);
    for id in &others {
        cluster.member(*id).freeze();
    }
    let silent: Vec<String> = others.iter().map(ToString::to_string).collect();
    let silent = format!("silent=\"{}\"", silent.join(","));
    logged(&mut cluster, lead.id, &["WARN", "quorum lost", &silent]).await;
    logged(&mut cluster, lead.id, &["WARN", "no leader", "leaderless_ms="]).await;
    for id in &others {
        cluster.member(*id).thaw();
    }
    eventually("the next leader in the log", async || {
        let log = cluster.member(lead.id).log();
        if log.rfind("is the leader") > log.rfind("no leader:") { Ok(()) } else { Err(log) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_token_mismatch_is_logged_once_on_both_sides() {
    let mut cluster = Cluster::prepare(Options::default().formed_by_a_majority()).await;
    cluster.member(3).set("RAFT_CLUSTER_TOKEN", "other");
    for id in [1, 2, 3] {
        cluster.member(id).start();
    }
    cluster.settled_among(&[1, 2]).await;
    logged(&mut cluster, 3, &["peer not reached", "RAFT_CLUSTER_TOKEN"]).await;
    logged(&mut cluster, 1, &["frame refused", "sender=\"127.0.0.1:", "RAFT_CLUSTER_TOKEN"]).await;
    // By the time member 3 logs this, it has dialled many times and was refused each time.
    logged(&mut cluster, 3, &["no leader", "leaderless_ms="]).await;
    for id in [1, 2] {
        let refused = lines(&mut cluster, id, &["frame refused"]);
        assert!(refused.len() <= 2, "{} lines: {refused:#?}", refused.len());
    }
    // A wrong token on a member that already has data is also logged once, and stops the start.
    cluster.stop(1).await;
    cluster.member(1).set("RAFT_CLUSTER_TOKEN", "other");
    cluster.member(1).start();
    let status = cluster.member(1).exit(TIMEOUT).await;
    assert_eq!(status.code(), Some(74));
    let found =
        lines(&mut cluster, 1, &["RAFT_CLUSTER_TOKEN", "RAFT_PEERS", "identity belongs to"]);
    assert_eq!(found.len(), 1, "{}", cluster.member(1).log());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_member_that_returns_is_logged_once() {
    let mut cluster = Cluster::start(Options::default()).await;
    let lead = cluster.settled().await;
    let gone = cluster.others(lead.id)[0];
    cluster.remove(gone, lead.id).await;
    cluster.ended_as_removed(gone).await;
    for _ in 0..5 {
        cluster.restart(gone);
        cluster.member(gone).exit(TIMEOUT).await;
    }
    for id in cluster.others(gone) {
        let refused = lines(&mut cluster, id, &["frame refused"]);
        assert!(refused.len() <= 2, "{} lines: {refused:#?}", refused.len());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn json_log_has_numeric_fields() {
    let mut cluster = Cluster::start(Options::default().env("RAFT_LOG_FORMAT", "json")).await;
    let old = cluster.settled().await;
    cluster.kill(old.id);
    cluster.settled().await;
    cluster.restart(old.id);
    cluster.settled().await;
    for id in cluster.ids() {
        for line in cluster.member(id).log().lines() {
            let event: serde_json::Value =
                serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"));
            let fields = event.as_object().expect("an object");
            for (name, value) in fields.iter().filter(|(name, _)| !LISTS.contains(&name.as_str())) {
                let is_number = value.as_str().is_some_and(|text| text.parse::<u64>().is_ok());
                assert!(!is_number, "{name} is text: {line}");
            }
        }
    }
    let leads = format!("\"leader\":{}", cluster.settled().await.id);
    eventually("the leader, as a number", async || {
        let found = lines(&mut cluster, old.id, &["leader known", &leads]);
        if found.is_empty() { Err(cluster.member(old.id).log()) } else { Ok(()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_variable_without_effect_is_logged_with_the_reason() {
    let mut cluster = Cluster::start(Options::default()).await;
    let lead = cluster.settled().await;
    let dead = cluster.others(lead.id)[0];
    cluster.join(4, &[lead.id], &[]);
    cluster.voters(&[1, 2, 3, 4], lead.id).await;
    cluster.kill(dead);
    // Restart member 4 with `RAFT_REPLACES`, which has no effect because it is a member already.
    cluster.stop(4).await;
    cluster.member(4).set("RAFT_REPLACES", &dead.to_string());
    cluster.restart(4);
    let why = format!("node 4 is a member already, and {dead} still is");
    logged(&mut cluster, 4, &["WARN", "RAFT_REPLACES", "has no effect", &why]).await;
    cluster.settled().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_request_is_logged_with_stage_times() {
    let options = Options::default().long_timeouts().env("RAFT_LOG_FORMAT", "json");
    let mut cluster = Cluster::start(options.env("RAFT_SLOW_REQUEST_MS", "200")).await;
    let lead = cluster.settled().await;
    for id in cluster.others(lead.id) {
        cluster.member(id).freeze();
    }
    let client = cluster.client(lead.id).with_deadline(Duration::from_secs(1));
    client.put("k", vec![7; 1000]).await.expect_err("there is no majority");
    let line = logged(&mut cluster, lead.id, &["slow request", "etcdserverpb.KV/Put"]).await;
    let event: serde_json::Value = serde_json::from_str(&line).expect("JSON");
    let number = |name: &str| event[name].as_u64().unwrap_or_else(|| panic!("no {name}: {line}"));
    assert!(number("commit_ms") >= 200, "{line}");
    assert!(number("took_ms") - number("commit_ms") < number("commit_ms"), "{line}");
    assert!((1000..1100).contains(&number("request_bytes")), "{line}");
    assert!(event["client"].as_str().is_some_and(|addr| addr.starts_with("127.0.0.1:")), "{line}");
    assert_eq!(event["code"], "Cancelled", "{line}");
}
