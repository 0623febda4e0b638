//! Tests that the compose file builds its image once, and never pulls it from a registry.

use std::io::ErrorKind;
use std::net::TcpListener;

use harness::compose::containers::Containers;
use harness::compose::docker::{PROJECT, docker, typed};

const COMPOSE_FILE: &str = include_str!("../../../docker-compose.yml");

/// A minimal replacement for the real `Dockerfile`, so that the build is fast.
const DOCKERFILE: &str = "FROM scratch\nCOPY Dockerfile /\nENTRYPOINT [\"/none\"]\n";

pub fn once_and_without_registry(containers: &mut Containers) {
    containers.clear().expect("the old containers are removed");
    let root = tempfile::tempdir().expect("a directory");
    std::fs::write(root.path().join("docker-compose.yml"), COMPOSE_FILE).expect("a file");
    std::fs::write(root.path().join("Dockerfile"), DOCKERFILE).expect("a file");
    // Detect pulls: the image is named so that docker would use this listener as its registry.
    let registry = TcpListener::bind("127.0.0.1:0").expect("a port");
    registry.set_nonblocking(true).expect("a non-blocking socket");
    let image = format!("{}/raft-node", registry.local_addr().expect("an address"));
    let shell = [("COMPOSE_PROJECT_NAME", PROJECT), ("NODE_IMAGE", &image)];
    let compose = |words: &str| {
        let command = format!("docker compose {words}");
        typed(&command, root.path(), &shell).unwrap_or_else(|error| panic!("{error}"))
    };

    let config = compose("--profile grow config");
    assert_eq!(config.lines().filter(|line| line.starts_with("    build:")).count(), 1, "{config}");
    for (words, created) in [
        ("up --build --no-start", "node1 node2 node3"),
        ("up --no-start node2", "node2"),
        ("--profile grow up --no-start node4", "node4"),
    ] {
        compose(words);
        let filter = format!("--filter=ancestor={image}");
        let names = docker(&["ps", "--all", &filter, "--format={{.Names}}"]).expect("a list");
        let mut names: Vec<&str> = names.lines().collect();
        names.sort_unstable();
        assert_eq!(names.join(" "), created, "{words}");
        containers.clear().expect("the containers are removed");
        docker(&["image", "rm", &image]).expect("the image was built");
    }
    let pull = registry.accept().map_err(|error| error.kind());
    assert_eq!(pull.err(), Some(ErrorKind::WouldBlock), "compose asked the registry");
}
