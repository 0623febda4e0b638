//! TLS on both ports, by the commands of `docs/security.md`.

use std::path::Path;
use std::time::Duration;

use harness::compose::containers::{Containers, name};
use harness::compose::docker::{PROJECT, docker, typed};
use harness::within;

const MANUAL: &str = include_str!("../../../docs/security.md");

/// The section, by its heading.
const SECTION: &str = "### With compose";

/// The files that the commands need, laid out as in the repository.
const FILES: [(&str, &str); 4] = [
    ("docker-compose.yml", include_str!("../../../docker-compose.yml")),
    ("deploy/tls/compose.yml", include_str!("../../../deploy/tls/compose.yml")),
    ("deploy/tls/authority.sh", include_str!("../../../deploy/tls/authority.sh")),
    ("deploy/tls/certificates.sh", include_str!("../../../deploy/tls/certificates.sh")),
];

const CERTIFICATE: &str = "--cacert=ca.pem --cert=client/cert.pem --key=client/key.pem";

pub async fn started_by_the_manual(containers: &mut Containers) {
    containers.clear().expect("nothing in the way");
    let root = tempfile::tempdir().expect("a directory");
    let directory = root.path().join(PROJECT);
    for (path, text) in FILES {
        let path = directory.join(path);
        std::fs::create_dir_all(path.parent().expect("a folder")).expect("a directory");
        std::fs::write(path, text).expect("a file");
    }
    let section = MANUAL.split(SECTION).nth(1).expect("the section is there");
    let section = section.split("\n#").next().expect("a part");
    let commands: Vec<&str> = section.lines().filter_map(|line| line.strip_prefix("$ ")).collect();
    assert_eq!(commands.len(), 3, "{commands:?}");
    for command in commands {
        println!("    $ {command}");
        // The copy is no longer executable.
        let command =
            command.replace("deploy/tls/certificates.sh", "bash deploy/tls/certificates.sh");
        until_done(&command, &directory).await;
    }
    // The probes of the containers speak TLS as well.
    containers.docker_says(&containers.ids(), "healthy").await;

    let leader = |flags: &str| {
        typed(&format!("docker exec node2 raft-drill leader {flags}"), &directory, &[])
    };
    for (flags, advice) in [("", "name its CA"), ("--cacert /tls/peer/ca.pem", "Check --cacert")] {
        let refused = leader(flags).expect_err("the member is not verified");
        assert!(refused.contains(advice), "{refused}");
    }
    let flags = "--cacert /tls/ca.pem --cert /tls/cert.pem --key /tls/key.pem";
    within(Duration::from_mins(1), "a leader", async || leader(flags)).await;

    let certificates = directory.join("deploy/tls/certificates");
    let verify = |certificate: &str| {
        let command = format!("openssl verify -CAfile node1/peer/ca.pem {certificate}");
        typed(&command, &certificates, &shell(1))
    };
    verify("node2/peer/cert.pem").expect("members accept each other");
    verify("client/cert.pem").expect_err("no client speaks for a member");
    let stranger = "etcdctl --command-timeout=2s --cacert=ca.pem get key";
    let refused = typed(stranger, &certificates, &shell(1)).expect_err("it shows no certificate");
    assert!(!refused.contains("took longer"), "{refused}");
    for id in containers.ids() {
        docker(&["stop", &name(id)]).unwrap_or_else(|error| panic!("{error}"));
        let other = id % 3 + 1;
        let get = format!("etcdctl {CERTIFICATE} get --print-value-only key");
        within(Duration::from_mins(1), &format!("{other} to answer without {id}"), async || {
            let value = typed(&get, &certificates, &shell(other))?;
            if value == "value" { Ok(()) } else { Err(value) }
        })
        .await;
        docker(&["start", &name(id)]).unwrap_or_else(|error| panic!("{error}"));
        containers.docker_says(&containers.ids(), "healthy").await;
    }
}

/// The variables of a user's shell, whose `etcdctl` calls one member.
fn shell(member: u64) -> [(&'static str, &'static str); 3] {
    let endpoint = ["127.0.0.1:2379", "127.0.0.1:22379", "127.0.0.1:32379"][member as usize - 1];
    [("ETCDCTL_API", "3"), ("ETCDCTL_ENDPOINTS", endpoint), ("COMPOSE_PROJECT_NAME", PROJECT)]
}

/// Retries the command: a new cluster has no leader yet when the first command is typed.
async fn until_done(command: &str, directory: &Path) {
    if command.contains("etcdctl") {
        let done = async || typed(command, directory, &shell(1));
        within(Duration::from_mins(1), command, done).await;
        return;
    }
    typed(command, directory, &shell(1)).unwrap_or_else(|error| panic!("{error}"));
}
