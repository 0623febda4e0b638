//! Runs the commands on the console's advice cards after `docker stop node1`: once through `docker
//! exec`, and once on the host with the variables that the tutorial exports.

use std::collections::BTreeSet;
use std::path::Path;

use harness::compose::containers::Containers;
use harness::compose::docker::{docker, typed};
use harness::eventually;

const CARDS: &str = include_str!("../../../src/api/admin/advice/cards.rs");
const PLOTS: &str = include_str!("../../../src/api/admin/console/cluster/plots.js");
const TUTORIAL: &str = include_str!("../../../docs/tutorial.md");

/// Each advised command, and a text that its output must contain.
const ANSWERS: [(&str, &str); 6] = [
    ("raft-node health --cluster", "node1 STOPPED\nnode2 SERVING\nnode3 SERVING"),
    ("etcdctl get '' --prefix --keys-only --limit 100", "greeting"),
    ("etcdctl endpoint hashkv --rev $REVISION", "2379, "),
    ("etcdctl compact $REVISION", "compacted revision"),
    ("etcdctl alarm disarm", "alarm:NOSPACE"),
    ("etcdctl member remove $MEMBER", "removed from cluster"),
];

/// The texts between `before` and the next double quote.
fn quoted_after<'a>(source: &'a str, before: &'a str) -> impl Iterator<Item = &'a str> {
    source.split(before).skip(1).filter_map(|rest| rest.split('"').next())
}

pub async fn advised_commands_work(containers: &mut Containers) {
    let advised: BTreeSet<&str> = quoted_after(CARDS, "command: Some(\"").collect();
    assert_eq!(advised, ANSWERS.map(|(command, _)| command).into(), "each command needs an answer");
    assert_eq!(CARDS.matches("command: Some(").count(), CARDS.matches("command: Some(\"").count());

    let tools = tempfile::tempdir().expect("a directory");
    containers.begin_anew().await;
    for tool in ["etcdctl", "raft-node", "raft-drill"] {
        typed(&format!("docker cp node1:/{tool} ."), tools.path(), &[]).expect("a copy");
    }
    let export = TUTORIAL.lines().find_map(|line| line.strip_prefix("$ export ETCDCTL_ENDPOINTS"));
    let on_host = format!("export ETCDCTL_ENDPOINTS{}; PATH=$PWD", export.expect("the endpoints"));
    for place in ["docker exec node2", &on_host] {
        type_all(containers, place, tools.path()).await;
        containers.begin_anew().await;
    }
}

/// Runs every command that the web console suggests. `place` is a command prefix that selects where
/// they run.
async fn type_all(containers: &Containers, place: &str, tools: &Path) {
    // Check only the output, not the exit code: a command that contacts a stopped member may fail.
    let run = |command: &str| {
        let printed = typed(&format!("{place} {command} 2>&1 || true"), tools, &[]);
        printed.unwrap_or_else(|error| panic!("{error}"))
    };
    let load = quoted_after(PLOTS, "const LOAD_COMMAND = \"")
        .next()
        .expect("the console has a load command");
    let loaded = run(&load.replace("--duration-s 60", "--duration-s 1"));
    assert!(containers.client(2).sure_value("load/0000000099").await.is_some(), "{load}: {loaded}");

    containers.docker("stop", 1);
    containers.led(&[2, 3]).await;
    let revision = containers.client(2).put("greeting", "hello").await.expect("a write");
    let raise = r#"{"action":"ACTIVATE","memberID":2,"alarm":"NOSPACE"}"#;
    let raised =
        harness::http::post(&containers.client_addr(2), "/v3/maintenance/alarm", raise).await;
    assert_eq!(raised.status, 200, "{}", raised.body);
    eventually("the card for the stopped member", async || {
        let advice =
            docker(&["exec", "node2", "raft-node", "doctor"]).expect_err("a member is away");
        if advice.contains("node1 stopped cleanly") { Ok(()) } else { Err(advice) }
    })
    .await;
    for (command, answer) in ANSWERS {
        let command = command.replace("$REVISION", &revision.to_string()).replace("$MEMBER", "1");
        let printed = run(&command);
        assert!(printed.contains(answer), "{place} {command}: {printed}");
    }
}
