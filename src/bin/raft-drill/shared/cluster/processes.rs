//! Members as processes on loopback, with data in a temporary directory: for the lab, for drills
//! without docker, and to measure etcd in the same way.

use super::control::{Cluster, Fault};
use super::member::{Member, System};
use super::port::Port;
use crate::shared::grpc::Endpoint;
use crate::shared::launch::{self, Process};
use rustix::process::Signal;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// The time limit for a member's exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);
/// How many lines of a member's log are printed after a failure.
const LOG_TAIL_LINES: usize = 5;

pub fn member_name(index: usize) -> String {
    format!("node{}", index + 1)
}

/// A cluster of local processes. Dropping it kills them and removes their directory.
pub struct Processes {
    /// The command lines, which may be changed before the start.
    pub members: Vec<Member>,
    children: Mutex<Vec<Option<Process>>>,
    _ports: [Vec<Port>; 2],
    // Dropped last, so that the processes end before their files are removed.
    dir: TempDir,
}

/// A directory that only this user can read.
pub fn temporary_directory() -> Result<TempDir, String> {
    let temporary = std::env::temp_dir();
    // Fall back to the data volume, because the image has no /tmp.
    let volume = std::env::var_os("RAFT_DATA_DIR").filter(|_| !temporary.is_dir());
    (tempfile::Builder::new().prefix("raft-drill-").permissions(Permissions::from_mode(0o700)))
        .tempdir_in(volume.map_or(temporary, PathBuf::from))
        .map_err(|error| {
            format!("cannot create a temporary directory: {error}. Set TMPDIR to a writable path")
        })
}

impl Processes {
    /// The members of a new cluster, not yet started.
    pub fn new(binary: &Path, system: System, size: usize, dir: TempDir) -> Result<Self, String> {
        let (client_ports, peer_ports) = (Port::free(size)?, Port::free(size)?);
        let member = |(index, port): (usize, &Port)| {
            let data_dir = dir.path().join(member_name(index));
            let peers = peer_ports.iter().map(Port::number).collect();
            Member::plain(system, binary, data_dir, port.number(), peers, index)
        };
        let members = client_ports.iter().enumerate().map(member).collect();
        let children = Mutex::new((0..size).map(|_| None).collect());
        Ok(Self { members, children, _ports: [client_ports, peer_ports], dir })
    }

    pub fn start_three(binary: &Path, system: System) -> Result<Self, String> {
        let processes = Self::new(binary, system, 3, temporary_directory()?)?;
        (0..3).try_for_each(|member| processes.spawn(member))?;
        Ok(processes)
    }

    fn children(&self) -> MutexGuard<'_, Vec<Option<Process>>> {
        self.children.lock().expect("the lock is not poisoned")
    }

    pub fn spawn(&self, member: usize) -> Result<(), String> {
        let child = self.members[member].launcher().and_then(|mut command| {
            // Remove inherited `ETCD_*` variables: etcd refuses a setting that is given as both a
            // variable and a flag.
            if self.members[member].with_parent {
                let names = std::env::vars_os().map(|(name, _)| name);
                for name in names.filter(|name| name.as_encoded_bytes().starts_with(b"ETCD_")) {
                    command.env_remove(name);
                }
            }
            Process::spawn_logged(&mut command, &self.log_path(member))
        });
        let child = child.map_err(|why| format!("cannot start {}: {why}", member_name(member)))?;
        self.children()[member] = Some(child);
        Ok(())
    }

    fn log_path(&self, member: usize) -> PathBuf {
        self.dir.path().join(member_name(member)).with_extension("log")
    }

    fn signal(&self, member: usize, signal: Signal) -> Result<(), String> {
        let mut children = self.children();
        let Some(child) = &mut children[member] else {
            return Ok(());
        };
        // Signal only a running child: after its exit, the pid may belong to another process.
        if matches!(child.try_wait(), Ok(None)) {
            child.signal(signal).map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// Waits until the process is gone, which may take a while after SIGTERM.
    fn reap(&self, member: usize) -> Result<(), String> {
        let begun = Instant::now();
        loop {
            let mut children = self.children();
            let Some(child) = &mut children[member] else {
                return Ok(());
            };
            if child.try_wait().map_err(|error| error.to_string())?.is_some() {
                children[member] = None;
                return Ok(());
            }
            drop(children);
            if begun.elapsed() > EXIT_TIMEOUT {
                return Err(format!("{} did not exit in time", self.name(member)));
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

impl Cluster for Processes {
    fn endpoints(&self) -> Vec<Endpoint> {
        let endpoint = |member: &Member| format!("127.0.0.1:{}", member.client_port).parse();
        let endpoints = self.members.iter().map(endpoint);
        endpoints.map(|parsed| parsed.expect("a loopback address")).collect()
    }

    fn name(&self, member: usize) -> String {
        format!("member{}", member + 1)
    }

    fn obstacle(&self, _: usize, fault: Fault) -> Option<String> {
        match fault {
            Fault::Stop | Fault::Kill | Fault::Freeze => None,
            Fault::Partition | Fault::OneWay | Fault::SlowDisk => {
                Some(format!("{} needs docker, not --processes", fault.name()))
            }
        }
    }

    fn inject(&self, member: usize, fault: Fault) -> Result<(), String> {
        match fault {
            Fault::Stop => {
                self.signal(member, Signal::TERM)?;
                self.reap(member)
            }
            Fault::Kill => {
                self.signal(member, Signal::KILL)?;
                self.reap(member)
            }
            Fault::Freeze => self.signal(member, Signal::STOP),
            Fault::Partition | Fault::OneWay | Fault::SlowDisk => {
                self.obstacle(member, fault).map_or(Ok(()), Err)
            }
        }
    }

    fn heal(&self, member: usize, fault: Fault) -> Result<(), String> {
        match fault {
            Fault::Stop | Fault::Kill => self.spawn(member),
            Fault::Freeze => self.signal(member, Signal::CONT),
            Fault::Partition | Fault::OneWay | Fault::SlowDisk => Ok(()),
        }
    }

    fn is_healthy(&self, member: usize) -> Result<bool, String> {
        let mut children = self.children();
        let Some(child) = &mut children[member] else {
            return Ok(false);
        };
        match child.try_wait().map_err(|error| error.to_string())? {
            None => Ok(true),
            Some(status) => Err(format!("{} ended: {status}", self.name(member))),
        }
    }

    fn log_tail(&self, member: usize) -> String {
        launch::log_tail(&self.log_path(member), LOG_TAIL_LINES)
    }
}
