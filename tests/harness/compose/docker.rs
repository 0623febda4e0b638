//! Runs the command-line tools as a user does, with a time limit.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::launch::Process;

/// The compose project of these tests. It keeps their volumes apart from a user's cluster.
pub const PROJECT: &str = "raft-node-test";

/// The longest that one command may take; a build of the image has its own limit.
const LIMIT: Duration = Duration::from_mins(2);
const BUILD_LIMIT: Duration = Duration::from_mins(30);
const PULL_LIMIT: Duration = Duration::from_mins(1);

/// Runs `docker` with the arguments `words`. Returns its output, or a description of its failure.
pub fn docker(words: &[&str]) -> Result<String, String> {
    run(&[&["docker"], words].concat(), LIMIT)
}

/// The compose file that users run, relative to the repository root, where cargo runs tests.
const FILE: &str = "docker-compose.yml";

/// A compose override that gives members 1 to 3 other addresses.
pub const MOVED: &str = "tests/deploy/compose/moved.yml";

/// Runs `docker compose` on the test project, with the arguments `words`.
pub fn compose(words: &[&str]) -> Result<String, String> {
    compose_in(&[], words)
}

/// Like [`compose`], with additional environment variables, each as `NAME=value`.
pub fn compose_in(variables: &[String], words: &[&str]) -> Result<String, String> {
    let limit = if words.contains(&"build") { BUILD_LIMIT } else { LIMIT };
    // Set the member ids explicitly, to override any `.env` file in the work tree.
    let ids = (1..=5).flat_map(|n| [format!("NODE{n}_ID={n}"), format!("NODE{n}_REPLACES=")]);
    let variables: Vec<String> = ids.chain(variables.iter().cloned()).collect();
    let shell: Vec<&str> = ["env"].into_iter().chain(variables.iter().map(|v| &v[..])).collect();
    let tool = ["docker", "compose", "-f", FILE, "-p", PROJECT];
    run(&[&shell, &tool[..], words].concat(), limit)
}

/// Runs `command` in a shell in `directory`, as a user would type it.
pub fn typed(
    command: &str,
    directory: &Path,
    variables: &[(&str, &str)],
) -> Result<String, String> {
    let shell = format!("cd '{}' && {command}", directory.display());
    let variables: Vec<String> = variables.iter().map(|(n, v)| format!("{n}={v}")).collect();
    let mut words = vec!["env"];
    words.extend(variables.iter().map(String::as_str));
    words.extend(["sh", "-c", &shell]);
    run(&words, LIMIT).inspect(|_| crate::steps::manual::record(command))
}

/// Why the tests cannot run on this machine, or `None` if they can.
pub fn obstacle() -> Option<String> {
    if let Err(error) = docker(&["version", "--format", "{{.Server.Version}}"]) {
        return Some(format!("no docker engine answers ({error})"));
    }
    if let Err(error) = docker(&["compose", "version"]) {
        return Some(format!("Compose v2 is not installed ({error})"));
    }
    for name in ["node1", "node2", "node3", "node4", "node5"] {
        let label = "{{index .Config.Labels \"com.docker.compose.project\"}}";
        match docker(&["container", "inspect", "--format", label, name]) {
            Ok(project) if project != PROJECT => {
                return Some(format!("the container {name} of project {project:?} is in the way"));
            }
            Ok(_) | Err(_) => {}
        }
    }
    if built_before().is_none() {
        return base_image_obstacle();
    }
    None
}

/// The existing image that `NODE_IMAGE` names. If it is set, the tests build no image.
pub fn built_before() -> Option<String> {
    std::env::var("NODE_IMAGE").ok().filter(|image| !image.is_empty())
}

fn base_image_obstacle() -> Option<String> {
    let dockerfile = include_str!("../../../Dockerfile");
    let image = dockerfile
        .lines()
        .find_map(|line| line.strip_prefix("ARG RUST_IMAGE="))
        .expect("the Dockerfile names its base image");
    if docker(&["image", "inspect", image]).is_ok() {
        return None;
    }
    let pulled = run(&["docker", "pull", "--quiet", image], PULL_LIMIT);
    let error = pulled.err()?;
    Some(format!("{image} is not here and cannot be pulled; .ci/standin-images helps ({error})"))
}

fn run(words: &[&str], limit: Duration) -> Result<String, String> {
    let command = words.join(" ");
    let broken = |error: std::io::Error| format!("`{command}`: {error}");
    // Capture the output in files. A pipe could fill up, since nothing reads it during the wait.
    let (out, err) = (tempfile::NamedTempFile::new(), tempfile::NamedTempFile::new());
    let (out, err) = (out.map_err(broken)?, err.map_err(broken)?);
    let mut program = Command::new(words[0]);
    program.args(&words[1..]);
    program.stdout(out.reopen().map_err(broken)?).stderr(err.reopen().map_err(broken)?);
    let mut child = Process::spawn(&mut program).map_err(broken)?;
    let start = Instant::now();
    let status = loop {
        match child.try_wait().map_err(broken)? {
            Some(status) => break status,
            None if start.elapsed() > limit => {
                return Err(format!("`{command}` took longer than {limit:?}"));
            }
            None => std::thread::sleep(Duration::from_millis(2)),
        }
    };
    let said = |file: &Path| std::fs::read_to_string(file).map_err(broken);
    let (out, err) = (said(out.path())?, said(err.path())?);
    if status.success() {
        // For `docker logs`, return the standard error, because that is where a member logs.
        let said = if words.get(1) == Some(&"logs") { &err } else { &out };
        return Ok(said.trim().to_owned());
    }
    let lines: Vec<&str> = out.lines().chain(err.lines()).collect();
    let last = lines[lines.len().saturating_sub(30)..].join("\n");
    Err(format!("`{command}`: {status}: {last}"))
}
