//! The machine of one member: its addresses, its directory, and the process that runs on them.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

use harness::launch::Process;
use harness::{free_port, http};
use rustix::process::Signal;

use crate::proxy::{Partition, Proxy};
use crate::{Fallible, until};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Voter,
    Learner,
    /// A learner after `member update`. etcd then lists it as a voter, although it cannot vote.
    Mislisted,
}

pub struct Host {
    pub name: String,
    /// etcd's id of the member.
    pub id: u64,
    pub role: Role,
    pub data_dir: PathBuf,
    pub client_addr: String,
    pub listen_addr: String,
    /// A proxy for each peer URL that the member has had. A lagging peer may still use an old URL.
    proxies: Vec<Proxy>,
    partition: Partition,
    pub log_file: PathBuf,
    /// Where the output of the latest process begins.
    log_offset: usize,
    process: Option<Process>,
}

impl Host {
    pub async fn new(root: &Path, name: String, role: Role, partition: Partition) -> Self {
        let addr = || format!("127.0.0.1:{}", free_port());
        let mut host = Self {
            id: 0,
            role,
            data_dir: root.join(&name),
            client_addr: addr(),
            listen_addr: addr(),
            proxies: Vec::new(),
            partition,
            log_file: root.join(format!("{name}.log")),
            log_offset: 0,
            process: None,
            name,
        };
        host.take_new_url().await;
        host
    }

    pub async fn take_new_url(&mut self) {
        self.proxies.push(Proxy::to(self.listen_addr.clone(), self.partition.clone()).await);
    }

    pub fn peer_url(&self) -> &str {
        &self.proxies.last().expect("a host has at least one proxy").url
    }

    pub fn add_flags(&self, command: &mut Command) {
        command
            .args(["--name", &self.name, "--data-dir"])
            .arg(&self.data_dir)
            .arg(format!("--listen-client-urls=http://{}", self.client_addr))
            .arg(format!("--advertise-client-urls=http://{}", self.client_addr))
            .arg(format!("--listen-peer-urls=http://{}", self.listen_addr))
            .arg(format!("--initial-advertise-peer-urls={}", self.peer_url()))
            .env_clear();
    }

    /// Adds the flags of this host to `command`, and runs it in place of an earlier process.
    pub fn start(&mut self, mut command: Command) {
        self.kill();
        self.add_flags(&mut command);
        self.log_offset = fs::metadata(&self.log_file).map_or(0, |file| file.len() as usize);
        self.process = Some(Process::spawn_logged(&mut command, &self.log_file).expect("starts"));
    }

    /// Whether this host's process was started, and has not been killed or stopped since.
    pub fn is_started(&self) -> bool {
        self.process.is_some()
    }

    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.process.as_mut()?.try_wait().expect("the process is our child")
    }

    pub fn signal(&mut self, signal: Signal) {
        // Do not signal a process that has exited: its id may have been reused.
        if self.exit_status().is_none()
            && let Some(process) = &self.process
        {
            process.signal(signal).expect("the process is our child");
        }
    }

    pub fn kill(&mut self) {
        self.process = None;
    }

    pub async fn stop(&mut self) -> Fallible<()> {
        if self.is_started() {
            self.signal(Signal::TERM);
            until("a member to stop", async || {
                Ok(self.exit_status().ok_or("it is still running")?)
            })
            .await?;
            self.process = None;
        }
        Ok(())
    }

    /// The output of the latest process.
    pub fn log(&self) -> String {
        let log = fs::read(&self.log_file).unwrap_or_default();
        String::from_utf8_lossy(&log[self.log_offset..]).into_owned()
    }

    /// Reads the metric `name`. Unlike the `Status` call, this needs no login, which would add an
    /// entry to the log.
    pub async fn gauge(&self, name: &str) -> Fallible<u64> {
        let page = http::request(&self.client_addr, "GET", "/metrics").await?.body;
        let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        Ok(value.ok_or("no such metric")?.parse()?)
    }

    /// The index of the last entry that etcd has applied.
    pub async fn applied(&self) -> Fallible<u64> {
        self.gauge("etcd_server_proposals_applied_total").await
    }
}
