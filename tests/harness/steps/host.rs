//! A host that runs either etcd or raft-node, with the same command line and data directory.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::{Client, etcd, eventually, free_port, http};

const EXIT_CONFIGURATION: i32 = 78;

pub struct Host {
    pub name: String,
    pub data_dir: PathBuf,
    pub client_addr: String,
    pub peer_addr: String,
    /// The URL scheme of both ports. For `https`, `flags` must name the certificates.
    pub scheme: &'static str,
    /// The member's flags, except those for its name, directory and addresses.
    pub flags: Vec<String>,
    /// Environment variables for raft-node. etcd does not get them.
    pub variables: Vec<(&'static str, String)>,
    log: PathBuf,
    child: Option<Child>,
}

impl Host {
    pub fn new(root: &Path, name: &str) -> Self {
        let addr = || format!("127.0.0.1:{}", free_port());
        Self {
            name: name.to_owned(),
            data_dir: root.join(name),
            client_addr: addr(),
            peer_addr: addr(),
            scheme: "http",
            flags: Vec::new(),
            variables: Vec::new(),
            log: root.join(format!("{name}.log")),
            child: None,
        }
    }

    /// This host's entry in `--initial-cluster`.
    pub fn entry(&self) -> String {
        format!("{}={}://{}", self.name, self.scheme, self.peer_addr)
    }

    /// Creates another host that uses this host's data directory.
    #[must_use]
    pub fn sharing(&self, name: &str) -> Self {
        let mut other = Self::new(self.data_dir.parent().expect("a root"), name);
        other.data_dir.clone_from(&self.data_dir);
        other
    }

    pub fn start_etcd(&mut self) {
        let mut command = Command::new(etcd::binary());
        command.env_clear();
        self.start(command);
    }

    /// Starts raft-node with etcd's command line.
    pub fn start_migrated(&mut self) {
        self.start(self.raft_node());
    }

    /// Starts raft-node, asserts that it exits with a configuration error, and returns its log.
    pub async fn refusal(&mut self) -> String {
        self.start_migrated();
        assert_eq!(self.exit().await.code(), Some(EXIT_CONFIGURATION));
        self.log()
    }

    /// Runs the import's dry run (`--check`), and returns its exit code and report.
    pub fn check(&self) -> (i32, String) {
        self.run("--check")
    }

    /// The exit code and the report of a `command` such as `--revert`.
    pub fn run(&self, command: &str) -> (i32, String) {
        let mut raft_node = self.raft_node();
        let output =
            self.add_flags(&mut raft_node).arg(command).output().expect("the command runs");
        (output.status.code().expect("a code"), String::from_utf8_lossy(&output.stdout).into())
    }

    /// Like [`run`](Self::run), but passes only `--name`, `--data-dir` and `arguments`.
    pub fn run_bare(&self, arguments: &[&str]) -> (i32, String) {
        let mut raft_node = self.raft_node();
        raft_node.args(["--name", &self.name, "--data-dir"]).arg(&self.data_dir).args(arguments);
        let output = raft_node.output().expect("the command runs");
        (output.status.code().expect("a code"), String::from_utf8_lossy(&output.stdout).into())
    }

    fn raft_node(&self) -> Command {
        let mut command = Command::new(crate::programs::node());
        command.arg("etcd").env_clear().envs(self.variables.clone());
        command
    }

    fn start(&mut self, mut command: Command) {
        assert!(self.child.is_none(), "{} runs already", self.name);
        let log = File::create(&self.log).expect("create the log");
        self.add_flags(&mut command).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        self.child = Some(command.spawn().expect("start the member"));
    }

    fn add_flags<'a>(&self, command: &'a mut Command) -> &'a mut Command {
        let (scheme, client, peer) = (self.scheme, &self.client_addr, &self.peer_addr);
        command
            .args(["--name", &self.name, "--bcrypt-cost", "4", "--data-dir"])
            .arg(&self.data_dir)
            .arg(format!("--listen-client-urls={scheme}://{client}"))
            .arg(format!("--advertise-client-urls={scheme}://{client}"))
            .arg(format!("--listen-peer-urls={scheme}://{peer}"))
            .arg(format!("--initial-advertise-peer-urls={scheme}://{peer}"))
            .args(&self.flags)
    }

    pub fn signal(&self, signal: Signal) {
        let pid = Pid::from_child(self.child.as_ref().expect("the member is running"));
        kill_process(pid, signal).expect("signal the member");
    }

    pub async fn exit(&mut self) -> ExitStatus {
        let child = self.child.as_mut().expect("the member is running");
        let status = eventually("the member to end", async || {
            child
                .try_wait()
                .expect("poll the exit status")
                .ok_or_else(|| "the member is running".to_owned())
        })
        .await;
        self.child = None;
        status
    }

    pub async fn stop(&mut self, signal: Signal) {
        self.signal(signal);
        self.exit().await;
    }

    pub fn client(&self) -> Client {
        Client::new(0, &self.client_addr, &self.peer_addr)
    }

    pub async fn is_healthy(&self) -> bool {
        let answer = http::request(&self.client_addr, "GET", "/health").await;
        answer.is_ok_and(|answer| answer.status == 200)
    }

    pub async fn healthy(&self) {
        eventually(&format!("{} to be healthy", self.name), async || {
            self.is_healthy().await.then_some(()).ok_or_else(String::new)
        })
        .await;
    }

    /// What the latest process has logged.
    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    pub async fn logged(&self, text: &str) {
        eventually(&format!("{} to log {text:?}", self.name), async || {
            self.log().contains(text).then_some(()).ok_or_else(String::new)
        })
        .await;
    }

    /// Waits until raft-node has moved etcd's files to `member.imported`, and returns their
    /// checksums.
    pub async fn retired_files(&self) -> BTreeMap<OsString, u32> {
        self.logged("stale, and retired").await;
        self.files_in("member.imported")
    }

    /// The checksum of each of etcd's files.
    pub fn etcd_files(&self) -> BTreeMap<OsString, u32> {
        self.files_in("member")
    }

    fn files_in(&self, member: &str) -> BTreeMap<OsString, u32> {
        let folders = ["snap", "wal"].map(|folder| self.data_dir.join(member).join(folder));
        let entries = folders.iter().flat_map(|folder| fs::read_dir(folder).expect("list"));
        let checksum = |path| crc32c::crc32c(&fs::read(path).expect("read"));
        let entries = entries.map(|entry| entry.expect("an entry"));
        entries.map(|entry| (entry.file_name(), checksum(entry.path()))).collect()
    }

    pub fn own_dir(&self) -> PathBuf {
        self.data_dir.join("raft-node")
    }

    pub fn marker(&self) -> PathBuf {
        self.data_dir.join("raft-node.imported")
    }
}

impl Drop for Host {
    #[allow(clippy::print_stderr, reason = "a failed test shows the log")]
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().ok();
            child.wait().ok();
        }
        if std::thread::panicking() {
            eprintln!("---- log of {}\n{}", self.name, self.log());
        }
    }
}
