//! Runs `docker` and `docker compose`, for the drills and for the lab. The integration tests
//! include this file, so it must not import other modules of `raft-drill`.

use std::ffi::OsStr;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Output, Stdio};

/// An error quotes this many of the last lines that the command has printed to standard error.
const COMPLAINT_LINES: usize = 20;

/// The command `docker` with `args`, and without standard input.
pub fn command(args: &[impl AsRef<OsStr>]) -> Command {
    let mut command = Command::new("docker");
    command.args(args).stdin(Stdio::null());
    command
}

/// The command `docker compose`, without further arguments or standard input.
pub fn compose() -> Command {
    command(&["compose"])
}

/// Runs `command`. Returns its output, or an error with its complaint.
pub fn output(command: &mut Command) -> Result<String, String> {
    let finished = command.output();
    outcome(command, finished)
}

/// Runs `docker` with `args`, and returns its output.
pub fn docker(args: &[&str]) -> Result<String, String> {
    output(&mut command(args))
}

/// Runs `docker inspect` on a container with `format`.
pub fn inspect(container: &str, format: &str) -> Result<String, String> {
    docker(&["inspect", "--format", format, container])
}

/// Prepares `command` for a task, whose end kills the process. The process gets a group of its own,
/// so that Ctrl-C reaches only this program.
pub fn for_task(mut command: Command) -> tokio::process::Command {
    command.process_group(0);
    let mut command = tokio::process::Command::from(command);
    command.kill_on_drop(true);
    command
}

/// Like [`output`], in a task.
pub async fn run(command: Command) -> Result<String, String> {
    let mut command = for_task(command);
    let finished = command.output().await;
    outcome(command.as_std(), finished)
}

fn outcome(command: &Command, finished: io::Result<Output>) -> Result<String, String> {
    let program = command.get_program().display();
    let output = finished.map_err(|error| format!("cannot run {program}: {error}"))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned());
    }
    let verb = command.get_args().next().unwrap_or_default().display();
    Err(format!("{program} {verb}: {}", complaint(&output.stderr)))
}

/// The last lines of `errors`. Control characters are replaced, because docker quotes users' text.
pub fn complaint(errors: &[u8]) -> String {
    let text = String::from_utf8_lossy(errors).replace(|c: char| c.is_control() && c != '\n', " ");
    let lines: Vec<&str> = text.trim().lines().collect();
    lines[lines.len().saturating_sub(COMPLAINT_LINES)..].join("\n")
}
