//! `raft-drill lab` as a process, on free ports.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use super::launch::Process;
use super::{TIMEOUT, eventually, http};

/// A lab, which ends on drop.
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

impl Drop for Lab {
    /// Only a lab that gets SIGTERM ends the instances that it has started.
    fn drop(&mut self) {
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline && matches!(self.process.try_wait(), Ok(None)) {
            self.process.signal(Signal::TERM).ok();
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

impl Lab {
    /// Starts a lab with further `arguments`, and waits until it is ready.
    pub async fn start(arguments: &[&str]) -> Self {
        Self::launch(&[&["--ports=free"], arguments].concat()).await
    }

    /// Starts `lab run` with `arguments`, and waits until it is ready.
    pub async fn run(arguments: &[&str]) -> Self {
        Self::launch(&[&["run"], arguments].concat()).await
    }

    async fn launch(arguments: &[&str]) -> Self {
        let dir = TempDir::new().expect("a temporary directory");
        let log = dir.path().join("log");
        let process = Process::spawn_logged(command(dir.path()).args(arguments), &log);
        let process = process.expect("raft-drill is built");
        let addr = eventually("the lab", async || {
            let text = std::fs::read_to_string(&log).unwrap_or_default();
            let rest = text.split_once("The lab is ready at http://").map(|(_, rest)| rest);
            rest.and_then(|rest| Some(rest.split_once("/\n")?.0.to_owned())).ok_or(text.clone())
        })
        .await;
        let mut lab = Self { process, addr, endpoints: Vec::new(), dir };
        let state = lab.state().await;
        let members = state["members"].as_array().expect("a list").iter();
        lab.endpoints =
            members.filter_map(|member| Some(member["endpoint"].as_str()?.into())).collect();
        lab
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
