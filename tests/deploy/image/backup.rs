//! Tests the manual's backup for a reader who has no etcdctl on the host.

use std::fs;

use harness::compose::containers::Containers;
use harness::compose::docker::{PROJECT, typed};

const BACKUP: &str = include_str!("../../../docs/backup.md");

pub async fn is_saved_by_the_image(containers: &mut Containers) {
    containers.settled().await;
    containers.client(1).surely_put("greeting", "saved by the image").await;
    let start = BACKUP.find("docker compose run").expect("the manual has the command");
    let command = BACKUP[start..].split("\n```").next().expect("the block ends");
    let folder = tempfile::tempdir().expect("a directory");
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/docker-compose.yml");
    let variables = [("COMPOSE_PROJECT_NAME", PROJECT), ("COMPOSE_FILE", file)];
    typed(command, folder.path(), &variables).unwrap_or_else(|error| panic!("{error}"));
    let saved = fs::read(folder.path().join("backup.db")).expect("the backup is on the host");
    assert!(saved.windows(18).any(|bytes| bytes == b"saved by the image"));
}
