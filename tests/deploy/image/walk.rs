//! Tests that the commands of the README's quick start print the output that the README shows.

use std::path::Path;
use std::process::Command;

use harness::compose::containers::Containers;
use harness::compose::docker::{PROJECT, built_before, typed};

const README: &str = include_str!("../../../README.md");
const TUTORIAL: &str = include_str!("../../../docs/tutorial.md");
const IGNORE_FILE: &str = include_str!("../../../.dockerignore");

const SHELL: [(&str, &str); 1] = [("COMPOSE_PROJECT_NAME", PROJECT)];

/// Runs the README's quick start twice. The second run begins with node1 stopped, and with the
/// first run's data. Then checks that the tutorial's teardown removes leftover settings: the member
/// ids in `.env`, and the compose override file.
pub async fn twice(containers: &mut Containers) {
    containers.clear().expect("the old containers are removed");
    let root = tempfile::tempdir().expect("a directory");
    let directory = root.path().join(PROJECT);
    std::fs::create_dir(&directory).expect("a directory");
    copy_sources(&directory);
    let first = walk(containers, &directory).await;
    let second = walk(containers, &directory).await;
    assert!([first, second].concat().is_sorted_by(|a, b| a < b), "terms {first:?}, {second:?}");

    std::fs::write(directory.join(".env"), "NODE1_ID=6\nNODE2_ID=7\n").expect("a file");
    let overlay = directory.join("docker-compose.override.yml");
    std::os::unix::fs::symlink(
        concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/tls/compose.yml"),
        &overlay,
    )
    .expect("a link");
    let teardown = TUTORIAL.lines().find(|line| line.contains(" down --volumes"));
    run(teardown.and_then(|line| line.strip_prefix("$ ")).expect("a teardown"), &directory);
    assert!(!overlay.is_symlink(), "the teardown leaves TLS on");
    walk(containers, &directory).await;
    containers.settled().await;
}

/// Runs the quick start once, and returns the Raft terms before and after it stops node1.
async fn walk(containers: &Containers, directory: &Path) -> [u64; 2] {
    let block = README.split("```console").nth(1).and_then(|rest| rest.split("\n```").next());
    let mut terms = Vec::new();
    for step in block.expect("the README has a quick start").split("\n$ ").skip(1) {
        let (command, shown) = step.split_once('\n').unwrap_or((step, ""));
        println!("    $ {command}");
        if command.contains(" up ") {
            let printed = up(command, directory).split_whitespace().collect::<Vec<_>>().join(" ");
            for line in shown.lines().filter(|line| *line != "…") {
                let words = line.split_whitespace().collect::<Vec<_>>().join(" ");
                assert!(printed.contains(&words), "{line} in {printed}");
            }
            terms.push(containers.led(&[1, 2, 3]).await.term);
        } else if command.contains("health --cluster") {
            let reported = run(&format!("{command}; echo exit code $?"), directory);
            assert_eq!(reported, format!("{shown}\nexit code 1"), "{command}");
        } else {
            assert_eq!(run(command, directory), shown, "{command}");
        }
        harness::steps::manual::record(command);
    }
    terms.push(containers.led(&[2, 3]).await.term);
    let terms: [u64; 2] = terms.try_into().expect("the quick start runs `up` once");
    let log = run("docker compose logs", directory);
    assert!(log.contains("console=\"http://127.0.0.1:22379/\""), "{log}");
    for words in [" is the leader (term ", "; writes resumed after "] {
        assert!(TUTORIAL.contains(words), "{words}");
        assert!(log.contains(words), "{words} in {log}");
    }
    assert!(terms[0] < terms[1], "no election: {terms:?}");
    terms
}

/// Copies the files that the quick start needs. It cannot run in the work tree, which may have the
/// `.env` of another cluster.
fn copy_sources(directory: &Path) {
    let context = IGNORE_FILE.lines().filter_map(|line| line.strip_prefix('!'));
    let mut copy = Command::new("cp");
    copy.args(["--archive", "--parents", "docker-compose.yml", "Dockerfile", ".dockerignore"]);
    assert!(copy.args(context).arg(directory).status().expect("cp runs").success());
}

/// Runs the README's `up` command. Its build uses the layers cached at the start of the suite, and
/// is skipped if `NODE_IMAGE` is set.
fn up(command: &str, directory: &Path) -> String {
    let build = if built_before().is_some() { "--no-build" } else { "--build" };
    run(&format!("{} 2>&1", command.replace("--build", build)), directory)
}

fn run(command: &str, directory: &Path) -> String {
    typed(command, directory, &SHELL).unwrap_or_else(|error| panic!("{error}"))
}
