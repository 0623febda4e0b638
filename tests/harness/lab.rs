//! `raft-drill lab` as a process, on free ports.

use std::path::Path;
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;

use super::launch::Process;
use super::{eventually, http};

/// A lab, which is killed on drop.
pub struct Lab {
    /// The process of `raft-drill lab`.
    pub process: Process,
    /// The address of the lab's web page and HTTP API.
    pub addr: String,
    /// The members' addresses for clients.
    pub endpoints: Vec<String>,
    /// The directory that holds the lab's log and the lab's temporary files.
    pub dir: TempDir,
}

/// `raft-drill lab` with its temporary files in `dir`.
pub fn command(dir: &Path) -> Command {
    let mut command = Command::new(crate::programs::drill());
    command.arg("lab").env("TMPDIR", dir).current_dir(dir);
    command
}

impl Lab {
    /// Starts a lab with further `arguments`, and waits until it is ready.
    pub async fn start(arguments: &[&str]) -> Self {
        let dir = TempDir::new().expect("a temporary directory");
        let log = dir.path().join("log");
        let mut command = command(dir.path());
        let process = Process::spawn_logged(command.arg("--ports=free").args(arguments), &log);
        let process = process.expect("raft-drill is built");
        let (addr, endpoints) = eventually("the lab", async || {
            let text = std::fs::read_to_string(&log).unwrap_or_default();
            let after = |mark: &str| Some(text.split_once(mark)?.1.split_once('\n')?.0.to_owned());
            after("http://").zip(after("ETCDCTL_ENDPOINTS=")).ok_or(text.clone())
        })
        .await;
        let endpoints = endpoints.split(',').map(str::to_owned).collect();
        Self { process, addr: addr.trim_end_matches('/').to_owned(), endpoints, dir }
    }

    /// What the lab has printed.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("log")).expect("a log")
    }

    /// The value of the environment variable `name`, from the lab's `export` lines.
    pub fn variable(&self, name: &str) -> String {
        let (log, export) = (self.log(), format!("export {name}="));
        log.lines().find_map(|line| line.strip_prefix(&export)).expect(name).to_owned()
    }

    /// The response of `/api/state`.
    pub async fn state(&self) -> Value {
        serde_json::from_str(&http::get(&self.addr, "/api/state").await.body).expect("JSON")
    }

    /// The name of the leader, once there is one.
    pub async fn leader(&self) -> String {
        eventually("a leader", async || {
            let state = self.state().await;
            state["leader"].as_str().map(str::to_owned).ok_or(state.to_string())
        })
        .await
    }

    /// Runs `raft-drill lab` with `words` against this lab. Returns its output, or its error.
    pub fn order(&self, words: &str) -> Result<String, String> {
        let mut command = command(self.dir.path());
        let output = command.args(words.split(' ')).args(["--url", &self.addr]).output();
        let output = output.expect("raft-drill is built");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    }
}
