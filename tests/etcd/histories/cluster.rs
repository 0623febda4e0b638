//! The cluster on which one test plan runs: its hosts, and the network between them.

use std::path::{Path, PathBuf};
use std::process::Command;

use harness::launch::log_tail;
use rustix::process::Signal;
use tempfile::TempDir;
use tokio::sync::watch;

use crate::host::{Host, Role};
use crate::plan::Plan;
use crate::proxy::Isolated;
use crate::requests::Request;
use crate::session::Session;
use crate::{Fallible, ensure, until};

const SHARED_FLAGS: [&str; 3] =
    ["--heartbeat-interval=50", "--election-timeout=500", "--bcrypt-cost=4"];

/// The cluster of one history. Methods identify a member by its index in `hosts`, which changes
/// when an earlier host is removed.
pub struct Cluster {
    pub hosts: Vec<Host>,
    /// Whether members are started with raft-node instead of etcd.
    pub is_migrated: bool,
    has_wal_dir: bool,
    etcd: PathBuf,
    etcd_flags: [String; 3],
    hosts_made: usize,
    partition: watch::Sender<Option<Isolated>>,
    /// The directory of all hosts. It is the last field, so that it is dropped after the processes.
    root: TempDir,
}

impl Cluster {
    pub async fn start(etcd: &Path, plan: &Plan) -> Fallible<Self> {
        let mut cluster = Self {
            hosts: Vec::new(),
            is_migrated: false,
            has_wal_dir: plan.has_wal_dir,
            etcd: etcd.to_owned(),
            etcd_flags: [
                format!("--snapshot-count={}", plan.snapshot_count),
                format!("--backend-batch-interval={}", plan.batch_interval),
                // etcd's strict check would delay each membership change by five seconds.
                "--strict-reconfig-check=false".to_owned(),
            ],
            hosts_made: 0,
            partition: watch::Sender::new(None),
            root: tempfile::tempdir().expect("a directory"),
        };
        for _ in 0..plan.members {
            cluster.add_host(Role::Voter).await;
        }
        cluster.restart(&cluster.voters(), &["--initial-cluster-state=new"]).await?;
        let listed = until("the members", async || cluster.root().await?.members().await).await?;
        for host in &mut cluster.hosts {
            host.id = listed.iter().find(|member| member.name == host.name).ok_or("not listed")?.id;
        }
        Ok(cluster)
    }

    pub async fn add_host(&mut self, role: Role) -> usize {
        self.hosts_made += 1;
        let name = format!("m{}", self.hosts_made);
        self.hosts.push(Host::new(self.root.path(), name, role, self.partition.subscribe()).await);
        self.hosts.len() - 1
    }

    fn select(&self, is_wanted: impl Fn(&Host) -> bool) -> Vec<usize> {
        (0..self.hosts.len()).filter(|at| is_wanted(&self.hosts[*at])).collect()
    }

    pub fn voters(&self) -> Vec<usize> {
        self.select(|host| host.role == Role::Voter)
    }

    /// The members that have ever run.
    pub fn with_data(&self) -> Vec<usize> {
        self.select(|host| host.data_dir.exists())
    }

    /// The members that run, and are not cut off.
    pub fn connected(&self) -> Vec<usize> {
        let isolated = self.partition.borrow().as_ref().map(|isolated| isolated.id);
        self.select(|host| host.is_started() && Some(host.id) != isolated)
    }

    /// Partitions the member `at` from the others. `None` heals the partition.
    pub fn isolate(&self, at: Option<usize>) {
        let isolated =
            |host: &Host| Isolated { id: host.id, listen_addr: host.listen_addr.clone() };
        self.partition.send_replace(at.map(|at| isolated(&self.hosts[at])));
    }

    /// The command line of the member `at`. Its `--initial-cluster` lists `hosts[..first]`.
    fn command(&self, at: usize, is_migrated: bool, first: usize) -> Command {
        let mut command = Command::new(&self.etcd);
        if is_migrated {
            command = Command::new(env!("CARGO_BIN_EXE_raft-node"));
            command.arg("etcd");
        } else {
            command.args(&self.etcd_flags);
        }
        let entry = |host: &Host| format!("{}={}", host.name, host.peer_url());
        let entries = self.hosts[..first].iter().map(entry).collect::<Vec<_>>().join(",");
        command.args(SHARED_FLAGS).args(["--initial-cluster-state=existing", "--initial-cluster"]);
        command.arg(entries);
        if self.has_wal_dir {
            // Put the WAL outside `member`, but inside the data directory, so that copies include
            // it.
            command.arg("--wal-dir").arg(self.hosts[at].data_dir.join("log"));
        }
        command
    }

    /// Starts etcd, or raft-node after the migration. `flags` override the usual flags.
    pub fn start_member(&mut self, at: usize, flags: &[&str]) {
        let mut command = self.command(at, self.is_migrated, self.hosts.len());
        command.args(flags);
        self.hosts[at].start(command);
    }

    pub fn start_migrated(&mut self, at: usize) {
        let command = self.command(at, true, self.hosts.len());
        self.hosts[at].start(command);
    }

    /// Starts a member whose `--initial-cluster` lists only the earlier members and itself, as in a
    /// cluster that kubeadm has grown.
    pub fn start_grown(&mut self, at: usize) {
        let command = self.command(at, self.is_migrated, at + 1);
        self.hosts[at].start(command);
    }

    /// Reverts the member `at` to etcd with `--revert`, and returns the command's output. As in
    /// `start_grown`, `--initial-cluster` lists only the members up to `at`.
    pub fn revert(&self, at: usize, backup: Option<&Path>) -> String {
        let mut command = self.command(at, true, at + 1);
        self.hosts[at].add_flags(&mut command);
        let output = command.arg("--revert").args(backup).output().expect("the command runs");
        let report = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(output.status.success(), "{}: {report}", self.hosts[at].name);
        report
    }

    /// Kills these members if they run, starts them again, and waits until they serve.
    pub async fn restart(&mut self, members: &[usize], flags: &[&str]) -> Fallible<()> {
        self.kill(members);
        for at in members {
            self.start_member(*at, flags);
        }
        until("the members to serve", async || {
            for &at in members {
                // Restart a member that has exited. A new member exits if the peer that it contacts
                // has not applied its addition yet.
                if self.hosts[at].exit_status().is_some() {
                    let tail = log_tail(&self.hosts[at].log_file, 25);
                    self.start_member(at, flags);
                    return Err(tail.into());
                }
            }
            for at in members {
                self.hosts[*at].applied().await?;
            }
            Ok(())
        })
        .await
    }

    /// Kills these members at the same moment.
    pub fn kill(&mut self, members: &[usize]) {
        for at in members {
            self.hosts[*at].signal(Signal::KILL);
        }
        for at in members {
            self.hosts[*at].kill();
        }
    }

    pub fn kill_all(&mut self) {
        self.kill(&self.with_data());
        self.isolate(None);
    }

    /// Stops all members with SIGTERM. The leader is last, since it would otherwise wait for a
    /// leadership transfer.
    pub async fn stop_all(&mut self) -> Fallible<()> {
        self.settle().await?;
        let leader = self.leader().await?;
        for at in (0..self.hosts.len()).filter(|at| *at != leader).chain([leader]) {
            self.hosts[at].stop().await?;
        }
        Ok(())
    }

    pub async fn leader(&self) -> Fallible<usize> {
        until("a leader", async || {
            for at in self.connected() {
                if self.hosts[at].gauge("etcd_server_is_leader").await? == 1 {
                    return Ok(at);
                }
            }
            Err("there is none".into())
        })
        .await
    }

    /// A session of `root` at the leader.
    pub async fn root(&self) -> Fallible<Session> {
        Session::root(&self.hosts[self.leader().await?]).await
    }

    /// Sends `request` until it has taken effect.
    pub async fn surely(&self, request: Request) -> Fallible<()> {
        until(&format!("{request:?}"), async || self.root().await?.surely(&request).await).await
    }

    /// Waits until the connected members have applied the same entries.
    pub async fn settle(&self) -> Fallible<()> {
        until("the members to catch up", async || {
            let mut applied = Vec::new();
            for at in self.connected() {
                applied.push(self.hosts[at].applied().await?);
            }
            ensure(applied.iter().min() == applied.iter().max(), &format!("{applied:?}"))
        })
        .await
    }
}

impl Drop for Cluster {
    #[allow(clippy::print_stderr, reason = "a failed test shows the logs")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            for host in &self.hosts {
                eprintln!("---- log of {}\n{}", host.name, log_tail(&host.log_file, 30));
            }
            self.root.disable_cleanup(true);
            eprintln!("the directories and logs stay in {}", self.root.path().display());
        }
    }
}
