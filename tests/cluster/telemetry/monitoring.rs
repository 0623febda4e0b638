//! Tests of the rules and the dashboard in `deploy/`, with a real Prometheus that scrapes real
//! members.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use harness::certificates::{Authority, write};
use harness::{Cluster, Options, eventually, http};
use serde_json::Value;

use super::prometheus::{ALERTS, Prometheus};

const ALERT_TESTS: &str = include_str!("../../../deploy/prometheus/alerts_test.yml");
const DASHBOARD: &str = include_str!("../../../deploy/grafana/raft-node.json");
const RUNBOOKS: &str = include_str!("../../../docs/runbooks.md");

/// The prefixes of a member's metrics. Every name with such a prefix in an alert must exist.
const PREFIXES: [&str; 5] = ["etcd_", "raft_node_", "grpc_server_", "process_", "os_fd_"];

/// The names of all alerts.
fn alerts() -> Vec<&'static str> {
    let name = |line: &'static str| line.trim_start().strip_prefix("- alert: ");
    let names: Vec<&str> = ALERTS.lines().filter_map(name).collect();
    assert!(names.len() > 10, "{names:?}");
    names
}

#[test]
fn each_alert_has_a_runbook_and_a_firing_test() {
    for alert in alerts() {
        assert!(RUNBOOKS.contains(&format!("\n### {alert}\n")), "{alert} is not in the runbooks");
        let link = format!("runbook: \"docs/runbooks.md#{}\"\n", alert.to_lowercase());
        assert!(ALERTS.contains(&link), "{alert} does not link to its runbook");
        let fires = format!("alertname: {alert}\n        exp_alerts:\n");
        assert!(ALERT_TESTS.contains(&fires), "no test makes {alert} fire");
        let silent = format!("alertname: {alert}}}\n");
        assert!(ALERT_TESTS.contains(&silent), "no test checks that {alert} stays silent");
    }
}

#[test]
#[ignore = "needs promtool"]
fn prometheus_alerts_fire_only_when_their_fault_is_present() {
    for arguments in [["check", "rules", "alerts.yml"], ["test", "rules", "alerts_test.yml"]] {
        let mut promtool = Command::new("promtool");
        promtool.args(arguments).current_dir("deploy/prometheus");
        let output = promtool.output().expect("promtool runs");
        let printed = [output.stdout, output.stderr].concat();
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&printed));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs promtool"]
async fn promtool_accepts_the_metrics() {
    let mut cluster = cluster().await;
    let lead = cluster.settled().await;
    cluster.client(lead.id).surely_put("k", "v").await;
    // Kill a follower, because some series exist only once a peer is lost.
    cluster.kill(cluster.others(lead.id)[0]);
    cluster.client(lead.id).surely_put("k", "v").await;
    let path = cluster.root().join("metrics.txt");
    let metrics = http::get(&cluster.member(lead.id).client_addr, "/metrics").await;
    fs::write(&path, metrics.body).expect("a file");
    let mut promtool = Command::new("promtool");
    promtool.args(["check", "metrics"]).stdin(fs::File::open(path).expect("just written"));
    let output = promtool.output().expect("promtool is installed");
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
}

/// Starts three voters and a replica with peer certificates, so that every metric has a value.
async fn cluster() -> Cluster {
    let mut cluster = Cluster::prepare(Options::default().long_timeouts()).await;
    let folder = cluster.root().to_owned();
    let authority = Authority::new("authority");
    write(&folder, "ca.pem", &authority.pem);
    let crl = write(&folder, "crl.pem", &authority.revoke(&[]));
    let tls = |id: u64| {
        let name = format!("{id}.raft-node.internal");
        let pair = authority.issue(&format!("node{id}"), &["127.0.0.1", &name]);
        let (cert, key) = pair.write(&folder, &format!("node{id}"));
        [("CERT", cert), ("KEY", key), ("CA", folder.join("ca.pem")), ("CRL", crl.clone())]
            .map(|(kind, file)| (format!("RAFT_PEER_TLS_{kind}_FILE"), file.display().to_string()))
    };
    for id in cluster.ids() {
        let member = cluster.member(id);
        for (name, file) in tls(id) {
            member.set(&name, &file);
        }
        member.start();
    }
    cluster.settled().await;
    let files = tls(4);
    cluster.join_replica(4, &files.each_ref().map(|(name, file)| (&name[..], &file[..]))).await;
    cluster
}

/// The queries of the dashboard's panels, as Grafana sends them.
fn panel_queries() -> Vec<String> {
    let dashboard: Value = serde_json::from_str(DASHBOARD).expect("JSON");
    let panels = dashboard["panels"].as_array().expect("panels").iter();
    let targets = panels.flat_map(|panel| panel["targets"].as_array().into_iter().flatten());
    let queries: Vec<String> = targets
        .map(|target| target["expr"].as_str().expect("a query"))
        .map(|query| query.replace("$job", "raft-node").replace("$__rate_interval", "10s"))
        .collect();
    assert!(queries.len() > 20 && queries.iter().all(|query| !query.contains('$')), "{queries:?}");
    queries
}

/// The metrics that the alert rules use.
fn alerting_metrics() -> BTreeSet<&'static str> {
    let rules = ALERTS.lines().filter(|line| !line.trim_start().starts_with('#'));
    let words = rules.flat_map(|line| line.split(|c: char| !c.is_alphanumeric() && c != '_'));
    words.filter(|word| PREFIXES.iter().any(|prefix| word.starts_with(prefix))).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs prometheus"]
async fn all_dashboard_queries_and_alert_metrics_return_data() {
    let mut cluster = cluster().await;
    // Scrape only the voters, which also report the replica's lag.
    let ids = [1, 2, 3];
    let addresses: Vec<String> =
        ids.iter().map(|id| cluster.member(*id).client_addr.clone()).collect();
    let prometheus = Prometheus::start(cluster.root(), &addresses);
    let metrics = alerting_metrics();
    let queries = panel_queries().into_iter();
    let mut queries: Vec<String> =
        queries.chain(metrics.iter().map(|name| format!("{name}{{job=\"raft-node\"}}"))).collect();
    eventually("every query to give data", async || {
        for id in &ids {
            cluster.client(*id).surely_put("k", "v").await;
            cluster.client(*id).get("k").await.map_err(|status| status.to_string())?;
        }
        let mut empty = Vec::new();
        for query in &queries {
            if prometheus.query(query).await?.is_empty() {
                empty.push(query.clone());
            }
        }
        // Retry only the empty queries: on a busy machine, a scrape timeout briefly hides all
        // series.
        queries = empty;
        if queries.is_empty() { Ok(()) } else { Err(format!("nothing for {queries:#?}")) }
    })
    .await;

    let states = eventually("the alerts to be evaluated", async || prometheus.alerts().await).await;
    assert_eq!(states.len(), alerts().len());
    let firing: Vec<_> = states.iter().filter(|(_, state)| state == "firing").collect();
    assert!(firing.is_empty(), "{firing:?} in a healthy cluster");

    cluster.kill(ids[0]);
    eventually("the loss of a member to raise an alert", async || {
        let states = prometheus.alerts().await?;
        let down = states.iter().find(|(name, _)| name == "RaftMemberDown").expect("the alert");
        if down.1 == "inactive" { Err(format!("{states:?}")) } else { Ok(()) }
    })
    .await;
}
