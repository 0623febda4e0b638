//! Tests that docker stops restarting a member that exits with a permanent error, and that the
//! member starts again once the cause is corrected. The module `manual` tests exit code 0.

use harness::compose::containers::{Containers, name};
use harness::compose::docker::{compose, docker};

const DISK: i32 = 74;
const CONFIGURATION: i32 = 78;

/// The number of restarts that docker attempts.
const RESTARTS: u32 = 3;

pub async fn docker_gives_up(containers: &mut Containers) {
    containers.begin_anew().await;
    // In the second case the container has the data of member 3, but another identity.
    for (id, variable, code, message) in [
        (2, "NODE2_ID=none", CONFIGURATION, "RAFT_NODE_ID"),
        (3, "NODE3_ID=9", DISK, "belongs to node 3"),
    ] {
        containers.start_with(id, variable.to_owned(), RESTARTS);
        containers.ends(id, code, RESTARTS).await;
        let log = docker(&["logs", &name(id)]).unwrap_or_else(|error| panic!("{error}"));
        assert!(log.contains(message), "{log}");
    }
    // Undo the wrong ids: recreate the containers with the compose file's default ids.
    compose(&["up", "-d", "--no-build"]).unwrap_or_else(|error| panic!("{error}"));
    containers.settled().await;
}
