//! Runs, in order, the commands of `docs/membership.md` that grow a cluster, shrink it and replace
//! a machine.

use std::path::Path;

use harness::compose::containers::Containers;
use harness::compose::docker::{PROJECT, typed};
use harness::{eventually, within};
use raft_node::proto::etcdserverpb as pb;

const MANUAL: &str = include_str!("../../../docs/membership.md");
const COMPOSE_FILE: &str = include_str!("../../../docker-compose.yml");

/// The heading of the section under test.
const SECTION: &str = "## Grow, shrink, replace";

/// The voters after each command that changes the membership, in the order of the page.
const VOTERS: [(&str, &[u64]); 4] = [
    ("up -d node4 node5", &[1, 2, 3, 4, 5]),
    ("member remove 5", &[1, 2, 3, 4]),
    ("up -d node5", &[1, 3, 4, 6]),
    ("up -d node2", &[1, 3, 4, 6, 7]),
];

const ENDPOINTS: &str = "127.0.0.1:2379,127.0.0.1:32379,127.0.0.1:42379";

/// Returns the shell commands in the manual's section `SECTION`.
fn commands() -> Vec<&'static str> {
    let section = MANUAL.split(SECTION).nth(1).expect("the section is there");
    let section = section.split("\n## ").next().expect("a part");
    section.lines().filter_map(|line| line.strip_prefix("$ ")).collect()
}

/// The shipped compose file with long election timeouts, so that a busy machine causes no election
/// while the commands are tested.
fn compose_file_with_long_timeouts() -> String {
    const ANCHOR: &str = "  RAFT_CLUSTER_TOKEN: compose\n";
    assert!(COMPOSE_FILE.contains(ANCHOR), "the file has its environment");
    let timeouts = "  RAFT_HEARTBEAT_INTERVAL_MS: 100\n  \
                    RAFT_ELECTION_TIMEOUT_MIN_MS: 3000\n  \
                    RAFT_ELECTION_TIMEOUT_MAX_MS: 6000\n";
    COMPOSE_FILE.replacen(ANCHOR, &format!("{ANCHOR}{timeouts}"), 1)
}

/// Runs the commands in a directory that is named after the project and has its own `.env`.
pub async fn grow_shrink_replace(containers: &mut Containers) {
    containers.clear().expect("the old containers are removed");
    let root = tempfile::tempdir().expect("a directory");
    let directory = root.path().join(PROJECT);
    std::fs::create_dir(&directory).expect("a directory");
    std::fs::write(directory.join("docker-compose.yml"), compose_file_with_long_timeouts())
        .expect("a file");
    crate::procedures::link_scripts(&directory);
    run("docker compose up -d --no-build", &directory).await;
    containers.voters(&[1, 2, 3], 1).await;
    eventually("a write", async || {
        let put = containers.client(1).put("kept", "through it all").await;
        put.map_err(|status| status.to_string())
    })
    .await;
    let mut changes = VOTERS.iter();
    for command in commands() {
        println!("    $ {command}");
        run(command, &directory).await;
        if command.contains("member remove 5") {
            containers.stays_down(5).await;
        }
        if !(command.contains("up -d") || command.contains("member remove")) {
            continue;
        }
        let (change, voters) = changes.next().expect("a change that this test knows");
        assert!(command.contains(change), "expected {change:?}, but the page has {command:?}");
        containers.voters(voters, 1).await;
    }
    assert!(changes.next().is_none(), "the page lacks some of the changes in {VOTERS:?}");
    for machine in [1, 2, 3, 4, 5] {
        eventually(&format!("machine {machine} to hold what was written"), async || {
            let kept = containers.client(machine).get("kept").await;
            let kept = kept.map_err(|status| status.to_string())?;
            if kept.kvs.is_empty() { Err("nothing".to_owned()) } else { Ok(()) }
        })
        .await;
    }
    let request = pb::MemberListRequest { linearizable: true };
    let client = containers.client(1);
    let list = client.timely(client.members().member_list(request)).await.expect("the members");
    let mut names: Vec<String> = list.members.into_iter().map(|member| member.name).collect();
    names.sort();
    assert_eq!(names, ["node1", "node2", "node3", "node4", "node5"], "the container names");
    // Repeating `up` must not recreate the containers, because their new ids are saved in `.env`.
    let created = |machine| containers.inspect(machine, "{{.Id}}");
    let before = [created(2), created(5)];
    run("docker compose --profile grow up -d node2 node5", &directory).await;
    assert_eq!([created(2), created(5)], before, "the containers were recreated");
}

/// Runs a command. An `etcdctl` command is retried, because a member may still be joining or an
/// election may be in progress.
async fn run(command: &str, directory: &Path) {
    let shell =
        [("ETCDCTL_API", "3"), ("ETCDCTL_ENDPOINTS", ENDPOINTS), ("COMPOSE_PROJECT_NAME", PROJECT)];
    if command.starts_with("etcdctl") {
        let minute = std::time::Duration::from_mins(1);
        within(minute, command, async || typed(command, directory, &shell)).await;
        return;
    }
    typed(command, directory, &shell).unwrap_or_else(|error| panic!("{error}"));
}
