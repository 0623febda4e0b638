//! Starts other programs: members and etcd. The integration tests include this file, so
//! it must not import other modules of `raft-drill`.

use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::io;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};

/// A child process that is killed and reaped on drop.
pub struct Process(Child);

impl Process {
    /// Starts `command` without standard input.
    pub fn spawn(command: &mut Command) -> io::Result<Self> {
        command.stdin(Stdio::null()).spawn().map(Self)
    }

    /// Starts `command`, and appends its output to the file `log`.
    pub fn spawn_logged(command: &mut Command, log: &Path) -> io::Result<Self> {
        let log = File::options().create(true).append(true).open(log)?;
        Self::spawn(command.stdout(log.try_clone()?).stderr(log))
    }

    /// The process id.
    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.0)
    }

    /// Sends `signal`, and does not wait for its effect.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        Ok(kill_process(self.pid(), signal)?)
    }

    /// The exit status, if the process has ended.
    pub fn try_wait(&mut self) -> io::Result<Option<ExitStatus>> {
        self.0.try_wait()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // SIGKILL ends a stopped process too. An error means that it has ended already.
        self.0.kill().and_then(|()| self.0.wait()).ok();
    }
}

/// The last `count` lines of the file `log`.
pub fn log_tail(log: &Path, count: usize) -> String {
    let log = std::fs::read(log).unwrap_or_default();
    let log = String::from_utf8_lossy(&log);
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(count)..].join("\n")
}

/// The name of the etcd member at `index` in its cluster.
pub fn etcd_name(index: usize) -> String {
    format!("etcd{index}")
}

/// The value of etcd's `--initial-cluster`.
pub fn etcd_cluster(peer_urls: &[String]) -> String {
    let member = |(index, url)| format!("{}={url}", etcd_name(index));
    peer_urls.iter().enumerate().map(member).collect::<Vec<_>>().join(",")
}

/// The command line of the etcd member at `index` in a new cluster with these `peer_urls`.
pub fn etcd(
    binary: &Path,
    data_dir: &Path,
    client_url: &str,
    peer_urls: &[String],
    index: usize,
) -> Command {
    let peer_url = peer_urls[index].as_str();
    let mut command = Command::new(binary);
    command
        .args(["--name", &etcd_name(index), "--log-level", "warn", "--data-dir"])
        .arg(data_dir)
        .args(["--listen-client-urls", client_url, "--advertise-client-urls", client_url])
        .args(["--listen-peer-urls", peer_url, "--initial-advertise-peer-urls", peer_url])
        .args(["--initial-cluster", &etcd_cluster(peer_urls)]);
    command
}
