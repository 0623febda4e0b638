//! Black-box tests of `raft-drill lab`. `tests/clients/walk_lab.py` tests the lab's findings with a
//! real application.

use std::process::Output;
use std::time::Duration;

use harness::lab::{self, Lab};
use harness::{TIMEOUT, eventually, http};
use rustix::process::Signal;
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::time::timeout;

const KEY: &str = r#"{"key":"YQ=="}"#;
const LONG: &str = "--duration-ms=600000";
/// A lab flag that ignores the failures which a busy host can cause. It is needed because these
/// tests allow only one second for recovery.
pub const LENIENT: &str = "--tolerate=stalled,work-stopped,never-recovered";

async fn post(endpoint: &str, path: &str, body: &str) -> Result<String, String> {
    let exchange = async {
        let mut connection = http::Connection::open(endpoint).await?;
        connection.request("POST", &format!("/v3/{path}"), "", body).await
    };
    let answer = exchange.await.map_err(|error| error.to_string())?;
    if answer.status == 200 { Ok(answer.body) } else { Err(answer.body) }
}

pub async fn served(endpoint: &str, path: &str, body: &str) -> String {
    eventually(path, async || post(endpoint, path, body).await).await
}

/// Counts the processes whose `RAFT_DATA_DIR` is in the lab's directory.
fn members_of(lab: &Lab) -> usize {
    let mark = format!("RAFT_DATA_DIR={}", lab.dir.path().display());
    let processes = std::fs::read_dir("/proc").expect("Linux").flatten();
    let environments =
        processes.filter_map(|process| std::fs::read(process.path().join("environ")).ok());
    environments.filter(|text| String::from_utf8_lossy(text).contains(&mark)).count()
}

/// Applies each fault in `kinds` to the leader, and heals it once a new leader is elected.
async fn depose(lab: &Lab, kinds: &[&str]) {
    for kind in kinds {
        let order = format!("fault {kind} leader {LONG}");
        let said = eventually(kind, async || lab.order(&order)).await;
        let old = said.strip_prefix(kind).expect("the fault and its target").trim();
        eventually("another leader", async || {
            let new = lab.leader().await;
            if new == old { Err(new) } else { Ok(()) }
        })
        .await;
        lab.order("heal").expect("the members return");
    }
}

#[tokio::test]
async fn lab_faults_on_the_leader_cause_an_election_and_lose_no_data() {
    let lab = Lab::start(&[]).await;
    served(&lab.endpoints[0], "kv/put", KEY).await;
    depose(&lab, &["stop", "kill", "freeze", "lose-disk", "partition", "one-way"]).await;
    for endpoint in &lab.endpoints {
        assert!(served(endpoint, "kv/range", KEY).await.contains(r#""count":"1""#));
    }
}

#[tokio::test]
async fn lab_faults_can_lose_replies_compact_history_and_withhold_keep_alives() {
    let lab = Lab::start(&[]).await;
    let endpoint = &lab.endpoints[0];
    lab.order(&format!("fault lose-reply {LONG}")).expect("a fault");
    eventually("a lost reply", async || match post(endpoint, "kv/put", KEY).await {
        Err(why) if !why.contains("code") => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    assert!(served(endpoint, "kv/range", KEY).await.contains(r#""count":"1""#));
    lab.order("heal").expect("no fault");

    lab.order("fault compact --duration-ms=500").expect("a fault");
    let watch = r#"{"create_request":{"key":"YQ==","start_revision":2}}"#;
    eventually("the compaction", async || {
        post(endpoint, "kv/range", r#"{"key":"YQ==","revision":2}"#).await.map_or(Ok(()), Err)
    })
    .await;
    http::Exchange::begin(endpoint, "/v3/watch", "", Some(watch)).await.until("compact_rev").await;

    served(endpoint, "lease/grant", r#"{"ID":7,"TTL":4}"#).await;
    lab.order("fault withhold-keep-alives").expect("a fault");
    let renewal = served(endpoint, "lease/keepalive", r#"{"ID":7}"#).await;
    assert!(!renewal.contains("TTL"), "{renewal}");
}

#[tokio::test]
async fn lab_member_accepts_connections_when_silenced_but_refuses_them_when_killed() {
    let lab = Lab::start(&["--members=5"]).await;
    lab.order(&format!("fault silent node5 {LONG}")).expect("a fault");
    lab.order(&format!("fault kill node4 {LONG}")).expect("a fault");
    assert!(TcpStream::connect(&lab.endpoints[3]).await.is_err());
    let mut read = Box::pin(post(&lab.endpoints[4], "maintenance/status", "{}"));
    assert!(timeout(Duration::from_millis(500), &mut read).await.is_err());
    served(&lab.endpoints[0], "kv/put", KEY).await;
    for (order, why) in [
        ("fault freeze node4", "wait for the end of `kill node4`"),
        ("fault lose-disk node1", "could lose data"),
        ("fault kill node6", "node1 to node5"),
        ("fault kill all", "needs one member"),
    ] {
        assert!(lab.order(order).is_err_and(|error| error.contains(why)), "{order}");
    }
    lab.order("heal").expect("the members return");
    read.await.expect("the request was only held back");
}

#[tokio::test]
async fn members_exit_when_the_lab_exits() {
    for (signal, files_left) in [(Signal::TERM, 1), (Signal::KILL, 2)] {
        let mut lab = Lab::start(&[]).await;
        lab.order(&format!("fault freeze {LONG}")).expect("a fault");
        assert_eq!(members_of(&lab), 3);
        lab.process.signal(signal).expect("it runs");
        eventually("the end", async || match (lab.process.try_wait(), members_of(&lab)) {
            (Ok(Some(_)), 0) => Ok(()),
            other => Err(format!("{other:?}")),
        })
        .await;
        assert_eq!(std::fs::read_dir(lab.dir.path()).expect("a directory").count(), files_left);
    }
}

#[tokio::test]
async fn labs_outage_fault_stops_all_members_and_loses_no_data() {
    let lab = Lab::start(&[]).await;
    served(&lab.endpoints[0], "kv/put", KEY).await;
    lab.order(&format!("fault outage {LONG}")).expect("a fault");
    for endpoint in &lab.endpoints {
        eventually("a refusal", async || {
            TcpStream::connect(endpoint).await.map_or(Ok(()), |_| Err("it listens".to_owned()))
        })
        .await;
    }
    assert!(lab.order("fault kill node2").is_err_and(|why| why.contains("end of `outage`")));
    lab.order("heal").expect("the members return");
    assert!(served(&lab.endpoints[1], "kv/range", KEY).await.contains(r#""count":"1""#));
}

#[tokio::test]
async fn lab_replicas_serve_but_do_not_count_towards_the_quorum() {
    let lab = Lab::start(&["--replicas=2"]).await;
    served(&lab.endpoints[4], "kv/put", KEY).await;
    assert!(lab.order("fault hand-over node4").is_err_and(|why| why.contains("node1 to node3")));
    for order in ["kill node4", "partition node5"] {
        lab.order(&format!("fault {order} {LONG}")).expect("a fault");
    }
    served(&lab.endpoints[0], "kv/deleterange", KEY).await;
    let stale = r#"{"key":"YQ==","serializable":true}"#;
    assert!(served(&lab.endpoints[4], "kv/range", stale).await.contains(r#""count":"1""#));
    // Kill the leader while both replicas are unreachable. The two remaining voters must still
    // elect a leader, because replicas do not count towards the quorum.
    depose(&lab, &["kill"]).await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn lab_faults_on_the_leader_cause_an_election_in_a_real_etcd_cluster() {
    let lab = Lab::start(&[&format!("--etcd={}", harness::etcd::binary().display())]).await;
    depose(&lab, &["partition", "kill"]).await;
    assert!(
        served(&lab.endpoints[0], "cluster/member/list", "{}").await.contains(&lab.endpoints[2])
    );
    assert!(lab.order("fault lose-disk").is_err_and(|why| why.contains("etcd")));
}

/// Defines the shell function `put`, which writes a key.
pub const PUT: &str = "put() { etcdctl put k $$; }";

/// Runs `script` under one short fault, unless `options` name a scenario. The script can call
/// [`PUT`]'s function.
pub fn run(dir: &TempDir, options: &[&str], script: &str) -> Output {
    let script = format!("{PUT}; {script}");
    let mut command = lab::command(dir.path());
    command.arg("run").args(options);
    for (name, value) in [("--recovery-timeout-s", "1"), ("--scenario", "client-delay")] {
        if !options.iter().any(|option| option.starts_with(name)) {
            command.args([name, value]);
        }
    }
    command.args(["--", "sh", "-c", &script]).output().expect("raft-drill is built")
}

/// Checks the exit code and the reports of a [`run`]. Returns what the lab has printed.
pub fn judged(options: &[&str], script: &str, code: i32, conclusion: &str) -> String {
    let dir = TempDir::new().expect("a temporary directory");
    let output = run(&dir, options, script);
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    let read = |name| std::fs::read_to_string(dir.path().join("lab-report").join(name));
    let [html, junit] = ["report.html", "junit.xml"].map(|name| read(name).expect("a report"));
    assert!(html.contains(conclusion) && !html.contains("<b>"), "{html}");
    assert!(junit.contains(&format!("failures=\"{}\"", u8::from(code == 1))), "{junit}");
    String::from_utf8(output.stdout).expect("text")
}

#[test]
#[ignore = "needs etcdctl"]
fn lab_does_not_pass_an_application_that_fails_or_stays_idle() {
    judged(&[], "put; exit 3", 1, "Failed: the command ended with exit status: 3");
    judged(&[], "true", 1, "Failed: the application sent no request");
    judged(&[], "put; sleep 600 # <b>", 75, "Void: the application was idle");
}

#[test]
fn lab_verdict_is_inconclusive_when_the_lab_cannot_start() {
    judged(&["--binary=/bin/false"], "put", 75, "failed to start");
    judged(&["--scenario=forget-tokens"], "put", 75, "tokens need --login");
}

#[test]
#[ignore = "needs etcdctl"]
fn lab_refuses_a_scenario_that_names_a_nonexistent_member() {
    let dir = TempDir::new().expect("a temporary directory");
    let output = run(&dir, &["--scenario=client-delay:node4"], "put");
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("has 3 members, and no node4"));
    let script = "while :; do put; sleep 0.2; done";
    judged(&["--scenario=client-delay:node3", LENIENT], script, 0, "Passed (faults: 1,");
}

#[test]
#[ignore = "needs etcdctl"]
fn lab_restarts_a_failed_application_when_given_the_restart_flag() {
    let script =
        "put; test -e crashed || { touch crashed; exit 3; }; while :; do put; sleep 0.2; done";
    let printed = judged(&["--restart", LENIENT], script, 0, "Passed (faults: 1,");
    assert!(printed.contains("Restarts: 1, after a failure: 1."), "{printed}");
}

#[test]
#[ignore = "needs etcdctl"]
fn lab_does_not_print_the_password_of_an_application_that_logs_in_over_tls() {
    let options = ["--tls", "--login", "--scenario=expire-tokens,forget-tokens", LENIENT];
    let script =
        "echo $ETCDCTL_USER:$ETCDCTL_PASSWORD $ETCDCTL_ENDPOINTS; while :; do put; sleep 0.2; done";
    let printed = judged(&options, script, 0, "Passed (faults: 2,");
    assert!(printed.contains("app:[redacted] https://127.0.0.1:"), "{printed}");
    let plain = "unset ETCDCTL_CACERT ETCDCTL_CERT ETCDCTL_KEY; ETCDCTL_ENDPOINTS=$ETCD_ENDPOINTS";
    judged(&["--tls"], &format!("{plain}; while :; do put; done"), 75, "TLS handshake failed");
}

#[test]
fn lab_refuses_cacert_and_suggests_its_tls_flag() {
    let dir = TempDir::new().expect("a temporary directory");
    let output = lab::command(dir.path()).args(["run", "--cacert=ca", "--", "true"]).output();
    let output = output.expect("raft-drill is built");
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("give --tls"), "{output:?}");
}

#[test]
#[ignore = "needs etcdctl"]
fn lab_reruns_a_short_lived_command_and_takes_the_verdict_from_the_verify_script() {
    let script = "put; echo >> runs; sleep 0.2";
    let options = [LENIENT, "--verify=test $(wc -l < runs) -gt 1"];
    judged(&options, script, 0, "Passed (faults: 1,");
    judged(&[LENIENT, "--verify=exit 4"], script, 1, "--verify ended with exit status: 4");
}

#[test]
#[ignore = "needs etcdctl"]
fn lab_injects_faults_only_after_the_applications_ready_probe_passes() {
    // The probe passes at its 20th call. A lab that did not wait for it would finish earlier.
    let ready = "--ready=echo >> asked; test $(wc -l < asked) -ge 20";
    let options = [&format!("{LENIENT},not-ready"), ready, "--verify=test $(wc -l < asked) -gt 20"];
    judged(&options, "put; sleep 0.5", 0, "Passed (faults: 1,");
}

#[test]
#[ignore = "needs etcdctl"]
fn lab_minimises_a_failing_scenario_to_a_single_fault() {
    // The probe passes only once after each start of the application.
    let ready = "--ready=test -e started && rm started";
    let options = [LENIENT, ready, "--reduce", "--scenario=reset,reset"];
    let script = "touch started; echo hello; while :; do put; sleep 0.2; done";
    let printed =
        judged(&options, script, 1, "FAILED not-ready: the application, at fault 1, reset");
    let (_, repeat) = printed.split_once("This command reproduced the finding:").expect(&printed);
    assert!(
        repeat.contains("rm started' --recovery-timeout-s 1 --scenario reset -- sh -c"),
        "{repeat}"
    );
}

#[tokio::test]
async fn balancer_stops_routing_to_a_silent_member() {
    let lab = Lab::start(&[]).await;
    let balancer = lab.variable("ETCD_BALANCER");
    let mut connections = Vec::new();
    for member in 1..=3 {
        // The balancer uses round robin, so reconnect until it picks this member.
        let connection = eventually("each member", async || {
            let mut connection = http::Connection::open(&balancer).await.expect("it listens");
            let answer = connection.request("POST", "/v3/maintenance/status", "", "{}").await;
            let body = answer.map_err(|error| error.to_string())?.body;
            if body.contains(&format!(r#""member_id":"{member}""#)) {
                Ok(connection)
            } else {
                Err(body)
            }
        });
        connections.push(connection.await);
    }
    lab.order(&format!("fault silent node2 {LONG}")).expect("a fault");
    let stuck = connections[1].request("POST", "/v3/maintenance/status", "", "{}");
    assert!(timeout(TIMEOUT, stuck).await.expect("the connection is closed").is_err());
    for _ in 0..3 {
        let status = served(&balancer, "maintenance/status", "{}").await;
        assert!(!status.contains(r#""member_id":"2""#), "{status}");
    }
}

#[tokio::test]
async fn lab_token_faults_invalidate_the_applications_tokens() {
    let lab = Lab::start(&["--login"]).await;
    let login = format!(r#"{{"name":"app","password":"{}"}}"#, lab.variable("ETCDCTL_PASSWORD"));
    for (fault, is_reset) in [("expire-tokens", false), ("forget-tokens", true)] {
        let answer = served(&lab.endpoints[0], "auth/authenticate", &login).await;
        let answer: serde_json::Value = serde_json::from_str(&answer).expect("JSON");
        let token = format!("Authorization: {}\r\n", answer["token"].as_str().expect("a token"));
        let mut connection = http::Connection::open(&lab.endpoints[0]).await.expect("it listens");
        let mut status = async || {
            let answer = connection.request("POST", "/v3/kv/range", &token, KEY).await;
            answer.map(|answer| answer.status).ok()
        };
        assert_ne!(status().await, Some(401));
        lab.order(&format!("fault {fault} {LONG}")).expect("a fault");
        let expected = (!is_reset).then_some(401);
        eventually(fault, async || match status().await {
            found if found == expected => Ok(()),
            other => Err(format!("{other:?}")),
        })
        .await;
        lab.order("heal").expect("no fault");
    }
}

async fn interrupt(lab: &mut Lab) {
    lab.process.signal(Signal::INT).expect("it runs");
    let exit = eventually("the end", async || {
        lab.process.try_wait().expect("a child").ok_or_else(String::new)
    });
    assert!(exit.await.success());
}

#[tokio::test]
async fn interrupted_lab_has_a_verdict_once_a_write_was_acknowledged_even_without_a_call() {
    let mut unused = Lab::start(&[]).await;
    interrupt(&mut unused).await;
    assert!(unused.log().contains("There is no verdict"), "{}", unused.log());

    let dir = TempDir::new().expect("a temporary directory");
    let numbers = dir.path().join("numbers");
    let mut lab =
        Lab::start(&[&format!("--write=echo $LAB_NUMBER >> {}", numbers.display())]).await;
    eventually("some writes", async || {
        let written = std::fs::read_to_string(&numbers).unwrap_or_default();
        if written.lines().count() > 20 { Ok(()) } else { Err(written) }
    })
    .await;
    interrupt(&mut lab).await;
    assert!(lab.log().contains(" acknowledged writes"), "{}", lab.log());
}

#[tokio::test]
async fn interrupted_lab_prints_the_verdict() {
    let mut lab = Lab::start(&[]).await;
    served(&lab.endpoints[0], "kv/put", KEY).await;
    interrupt(&mut lab).await;
    assert!(lab.log().contains("Void: no fault was played"), "{}", lab.log());
}
