//! Tests `deploy/include/compose.yml` in the compose file that `docs/clients.md` shows.

use std::fs;
use std::path::PathBuf;

use harness::compose::docker::{built_before, typed};
use harness::eventually;
use tempfile::TempDir;

const CLIENTS: &str = include_str!("../../../docs/clients.md");

/// A user's compose project, which is removed on drop.
struct Project {
    name: &'static str,
    folder: TempDir,
}

impl Project {
    /// Starts the members of the manual's example. Its service gets the members' image, which has
    /// etcdctl.
    fn up(name: &'static str) -> Self {
        let example = CLIENTS.split("```yaml\n").nth(1).and_then(|rest| rest.split("```").next());
        let image = built_before().unwrap_or_else(|| "raft-node".to_owned());
        let file = example.expect("the manual has an example").replace("my-service", &image);
        let project = Self { name, folder: tempfile::tempdir().expect("a directory") };
        let clone = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
        std::os::unix::fs::symlink(clone, project.folder.path().join("raft-node")).expect("a link");
        fs::write(project.folder.path().join("compose.yml"), file).expect("a file");
        project.run("up --no-build --wait node1 node2 node3").unwrap_or_else(|why| panic!("{why}"));
        project
    }

    fn run(&self, arguments: &str) -> Result<String, String> {
        let variables = [("COMPOSE_PROJECT_NAME", self.name)];
        typed(&format!("docker compose {arguments}"), self.folder.path(), &variables)
    }

    /// Runs etcdctl as the user's service.
    fn etcdctl(&self, arguments: &str) -> Result<String, String> {
        self.run(&format!("run --rm --no-deps -T --entrypoint etcdctl app {arguments} 2>&1"))
    }
}

impl Drop for Project {
    fn drop(&mut self) {
        drop(self.run("down --volumes --timeout 1"));
    }
}

pub async fn client_follows_the_member_list_in_two_projects_at_once() {
    let [first, second] = ["raft-node-test-first", "raft-node-test-second"].map(Project::up);
    for project in [&first, &second] {
        // With `--cluster`, etcdctl dials the addresses of the member list.
        eventually("all members to be healthy", async || {
            let health = project.etcdctl("endpoint health --cluster")?;
            let is_healthy = |id| health.contains(&format!("http://node{id}:2379 is healthy"));
            if [1, 2, 3].into_iter().all(is_healthy) { Ok(()) } else { Err(health) }
        })
        .await;
    }
    first.run("stop node1").expect("node1 stops");
    eventually("a write without node1", async || first.etcdctl("put owner first")).await;
    let count = second.etcdctl("get owner --count-only --write-out fields").expect("a read");
    assert!(count.contains("\"Count\" : 0"), "the projects share a cluster: {count}");
}
