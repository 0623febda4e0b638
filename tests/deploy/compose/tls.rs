//! Enables TLS on both ports with the commands of `docs/security.md`, and checks that TLS stays on
//! through the backup and recovery procedures.

use std::path::Path;
use std::time::Duration;

use harness::compose::containers::{Containers, name};
use harness::compose::docker::{docker, typed};
use harness::within;

use crate::procedures::{BACKUP, RECOVERY, TUTORIAL, blocks, run, write_compose_file};

const MANUAL: &str = include_str!("../../../docs/security.md");
const START_REPLICA: &str = "$ docker compose up --wait replica";

/// A shell command that copies the deployment scripts to the test's folder. They are not symlinked,
/// because they write certificates next to themselves.
const SCRIPTS: &str = concat!(
    "mkdir -p deploy/tls && from='",
    env!("CARGO_MANIFEST_DIR"),
    r#"/deploy' && cp "$from/wipe" deploy && cp "$from"/tls/*.* deploy/tls"#
);

pub async fn started_by_the_manual(containers: &mut Containers) {
    containers.clear().expect("the old containers are removed");
    let root = tempfile::tempdir().expect("a directory");
    let directory = root.path();
    write_compose_file(directory);
    typed(SCRIPTS, directory, &[]).expect("a copy");
    let start = blocks(MANUAL, "console").next().expect("the page has the commands");
    run(&format!("$ docker compose up --wait\n{START_REPLICA}\n{start}"), directory);
    restart_replica(directory).await;

    let certificates = directory.join("deploy/tls/certificates");
    let verify = |certificate: &str| {
        let command = format!("openssl verify -CAfile node1/peer/ca.pem {certificate}");
        typed(&command, &certificates, &[])
    };
    verify("node2/peer/cert.pem").expect("members accept each other");
    verify("client/cert.pem").expect_err("the peer CA must reject a client certificate");
    let without_certificate = "etcdctl --command-timeout=2s --cacert=ca.pem get greeting";
    let refused =
        typed(without_certificate, &certificates, &[]).expect_err("a client needs a certificate");
    assert!(!refused.contains("took longer"), "{refused}");
    let endpoint = "--endpoints=127.0.0.1:2379";
    let wrong_ca =
        docker(&["exec", "node2", "raft-node", "health", endpoint, "--cacert=/tls/peer/ca.pem"]);
    assert!(wrong_ca.expect_err("the member is not verified").contains("Check --cacert"));

    let of_all = TUTORIAL.lines().find(|line| line.ends_with(" endpoint health"));
    run(of_all.expect("the tutorial asks all members"), directory);

    for id in containers.ids() {
        docker(&["kill", &name(id)]).unwrap_or_else(|error| panic!("{error}"));
        reads_over_tls(&name(id % 3 + 1)).await;
        run(&format!("$ docker compose up --wait {}", name(id)), directory);
    }
    let exports: Vec<&str> = start.lines().filter(|line| line.starts_with("$ export ")).collect();
    for block in [BACKUP, RECOVERY].iter().flat_map(|page| blocks(page, "console")) {
        run(&format!("{}\n{block}", exports.join("\n")), directory);
        for id in containers.ids() {
            reads_over_tls(&name(id)).await;
        }
        if block.contains("FORCE_NEW_CLUSTER") {
            assert!(!replica_runs(), "a survivor was left running");
            run("$ deploy/wipe replica", directory);
        }
        if block.contains("FORCE_NEW_CLUSTER") || block.contains("RESTORE=") {
            restart_replica(directory).await;
        }
    }
}

fn replica_runs() -> bool {
    let running = docker(&["ps", "--format", "{{.Names}}"]).expect("the containers");
    running.lines().any(|container| container == "replica")
}

/// Asserts that the preceding procedure has also stopped the replica, which is in a compose profile
/// of its own. Then starts the replica again.
async fn restart_replica(directory: &Path) {
    assert!(!replica_runs(), "the replica runs on with its old settings and data");
    run(START_REPLICA, directory);
    reads_over_tls("replica").await;
}

/// Waits until a read in `container` succeeds. Its `etcdctl` has a CA file, so it uses only TLS.
async fn reads_over_tls(container: &str) {
    within(Duration::from_mins(1), &format!("{container} to answer"), async || {
        let value = docker(&["exec", container, "etcdctl", "get", "greeting"])?;
        if value == "greeting\nhello" { Ok(()) } else { Err(value) }
    })
    .await;
}
