//! Tests a newly started cluster: its members, their restricted containers, and the service
//! `proto.NodeRegistration`.

use std::path::Path;
use std::time::{Duration, Instant};

use harness::compose::containers::{Containers, PREFERRED, name};
use harness::compose::docker::{compose, docker, typed};
use harness::compose::health;
use harness::compose::traffic::Traffic;
use harness::{despite_stalls, eventually};
use raft_node::proto::node::{Empty, NodeInfo, RequestVoteArgs, Signal};

/// The longest allowed time from the start of the first container until docker reports all as
/// healthy. It includes the time for which node1 must be stable before it asks for leadership.
const START_MAX: Duration = Duration::from_secs(8);

pub async fn in_time(containers: &mut Containers) {
    despite_stalls(async || {
        let took = start(containers).await;
        if took < START_MAX { Ok(()) } else { Err(format!("all were healthy after {took:?}")) }
    })
    .await;
    health::all_probes_agree(containers).await;
    Traffic::start(containers).await.judge(containers).await;
}

/// Starts a new cluster, and returns how long that took.
async fn start(containers: &mut Containers) -> Duration {
    containers.create_anew().expect("new containers");
    let starting = tokio::task::spawn_blocking(|| compose(&["start"]));
    eventually("the first container to start", async || {
        let states = containers.inspect_all(&containers.ids(), "{{.State.Status}}");
        let starts = states.iter().any(|state| state == "running");
        if starts { Ok(()) } else { Err(format!("{states:?}")) }
    })
    .await;
    let start = Instant::now();
    starting.await.expect("no panic").expect("the containers start");
    containers.docker_says(&containers.ids(), "healthy").await;
    let lead = containers.led(&containers.ids()).await;
    let took = start.elapsed();
    assert_eq!(lead.id, PREFERRED, "node1 must lead once docker reports it healthy");
    println!("    healthy under leader {} in {took:?}", lead.id);
    took
}

pub async fn confined(containers: &Containers) {
    containers.settled().await;
    for id in containers.ids() {
        assert_eq!(containers.inspect(id, "{{.HostConfig.ReadonlyRootfs}}"), "true");
        assert_eq!(containers.inspect(id, "{{.HostConfig.CapDrop}}"), "[ALL]");
        let options = containers.inspect(id, "{{.HostConfig.SecurityOpt}}");
        assert_eq!(options, "[no-new-privileges:true]");
        let version = r#"{{index .Config.Labels "org.opencontainers.image.version"}}"#;
        assert_eq!(containers.inspect(id, version), env!("CARGO_PKG_VERSION"));
        let is_node = |line: &str| {
            let mut words = line.split_whitespace().skip(1);
            words.next() == Some("65532") && words.next() == Some("/raft-node")
        };
        // A health check that is starting or ending has another command line for a moment.
        eventually(&format!("member {id} to run only raft-node, as its user"), async || {
            let table = docker(&["top", &name(id), "-eo", "pid,uid,args"])?;
            if table.lines().skip(1).all(is_node) { Ok(()) } else { Err(table) }
        })
        .await;
        assert!(
            docker(&["exec", &name(id), "/bin/sh", "-c", "true"]).is_err(),
            "the image has a shell"
        );
    }
}

/// Runs the tools in the image: `raft-drill` as the manual shows it, then each tool without a path.
pub async fn tool_of_the_image(containers: &Containers) {
    const MANUAL: &str = include_str!("../../../docs/drills.md");
    containers.settled().await;
    let commands = MANUAL.lines().filter_map(|line| line.strip_prefix("$ "));
    let command =
        commands.filter(|command| command.contains("raft-drill hash ")).collect::<String>();
    let output = typed(&command, Path::new("/"), &[]).unwrap_or_else(|error| panic!("{error}"));
    assert!(output.ends_with("all members agree"), "{command}: {output}");
    let version = docker(&["exec", &name(1), "raft-drill", "--version"]);
    assert_eq!(version, Ok(format!("raft-drill {}", env!("CARGO_PKG_VERSION"))));
    // Use a member's host name, to check that name resolution works in the image.
    let save = "etcdctl --endpoints=node2:2379 snapshot save /dev/shm/saved.db";
    let status = "etcdutl snapshot status /dev/shm/saved.db";
    for command in [save, status] {
        typed(&format!("docker exec node1 {command}"), Path::new("/"), &[]).expect(command);
    }
}

/// Clients generated from `proto/node.proto` get correct responses.
pub async fn node_registration(containers: &Containers) {
    despite_stalls(async || check_responses(containers).await).await;
}

/// Checks each member's responses to the `NodeRegistration` calls. Returns an error if an election
/// happened meanwhile, because these calls must not cause one.
async fn check_responses(containers: &Containers) -> Result<(), String> {
    let lead = containers.settled().await;
    let members: Vec<NodeInfo> = containers
        .ids()
        .into_iter()
        .map(|id| NodeInfo { id: id.to_string(), addr: format!("node{id}.raft_peers:5001") })
        .collect();
    for id in containers.ids() {
        let client = containers.client(id);
        let nodes = client.timely(client.registration().get_nodes(Empty {})).await;
        assert_eq!(nodes.expect("an answer").nodes, members, "member {id}");
        for flag in [true, false] {
            let signal = Signal { flag };
            let beat = client.timely(client.registration().send_heart_beat(signal)).await;
            if !beat.expect("an answer").flag {
                return Err(format!("member {id} is in touch with no leader"));
            }
        }
        let next_term = i32::try_from(lead.term).expect("the term fits an i32") + 1;
        // Three candidates must be refused: a member with a newer term (because there is a leader),
        // a member with a stale term, and a non-member.
        for (candidate, term) in [(id % 3 + 1, next_term), (id % 3 + 1, 0), (9, next_term)] {
            let args =
                RequestVoteArgs { candidate_id: candidate.to_string(), candidate_term: term };
            let reply = client.timely(client.registration().request_vote(args.clone())).await;
            assert!(!reply.expect("an answer").vote_granted, "member {id} granted {args:?}");
        }
    }
    let after = containers.led(&containers.ids()).await;
    if after == lead { Ok(()) } else { Err(format!("{after:?} followed {lead:?}")) }
}
