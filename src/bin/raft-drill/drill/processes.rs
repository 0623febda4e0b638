//! Members as processes on loopback, with data in a temporary directory: for machines without
//! docker, and to measure etcd in the same way.

use super::cluster::{Cluster, Fault};
use super::member::{Member, System};
use crate::grpc::Endpoint;
use crate::launch::{self, Process};
use rustix::process::Signal;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};
use tempfile::TempDir;

const MEMBERS: usize = 3;
/// The time limit for a member's exit.
const EXIT_PATIENCE: Duration = Duration::from_secs(15);
/// The lines of a member's log that a failed drill shows.
const LOG_TAIL_LINES: usize = 5;

/// Three processes, ended and their directory removed when dropped.
pub struct Processes {
    binary: PathBuf,
    system: System,
    client_ports: Vec<u16>,
    peer_ports: Vec<u16>,
    children: Mutex<Vec<Option<Process>>>,
    // Dropped last, so that the processes end before their files are removed.
    dir: TempDir,
}

impl Processes {
    /// Starts three members that form a new cluster.
    pub fn start(binary: &Path, system: System) -> Result<Self, String> {
        let dir = TempDir::with_prefix("raft-drill-")
            .map_err(|error| format!("cannot create a temporary directory: {error}"))?;
        let mut ports = free_ports(2 * MEMBERS)?;
        let peer_ports = ports.split_off(MEMBERS);
        let processes = Self {
            binary: binary.to_owned(),
            system,
            dir,
            client_ports: ports,
            peer_ports,
            children: Mutex::new((0..MEMBERS).map(|_| None).collect()),
        };
        for member in 0..MEMBERS {
            processes.spawn(member)?;
        }
        Ok(processes)
    }

    fn children(&self) -> MutexGuard<'_, Vec<Option<Process>>> {
        self.children.lock().expect("no thread panics with this lock")
    }

    fn spawn(&self, member: usize) -> Result<(), String> {
        let launched = Member {
            system: self.system,
            binary: self.binary.clone(),
            data_dir: self.dir.path().join(self.name(member)),
            client_port: self.client_ports[member],
            peer_ports: self.peer_ports.clone(),
            index: member,
            replicas: 0,
            peer_listen_port: None,
            advertise: None,
            variables: Vec::new(),
            with_parent: false,
        };
        let child = Process::spawn_logged(&mut launched.command()?, &self.log_path(member));
        let child = child.map_err(|error| format!("{}: {error}", self.binary.display()))?;
        self.children()[member] = Some(child);
        Ok(())
    }

    fn log_path(&self, member: usize) -> PathBuf {
        self.dir.path().join(format!("member{}.log", member + 1))
    }

    fn signal(&self, member: usize, signal: Signal) -> Result<(), String> {
        let children = self.children();
        let Some(child) = &children[member] else {
            return Ok(());
        };
        child.signal(signal).map_err(|error| error.to_string())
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
            if begun.elapsed() > EXIT_PATIENCE {
                return Err(format!("{} does not end", self.name(member)));
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

impl Cluster for Processes {
    fn endpoints(&self) -> Vec<Endpoint> {
        let endpoint = |port| format!("127.0.0.1:{port}").parse();
        let endpoints = self.client_ports.iter().map(endpoint);
        endpoints.map(|parsed| parsed.expect("a loopback address")).collect()
    }

    fn name(&self, member: usize) -> String {
        format!("member{}", member + 1)
    }

    fn obstacle(&self, _: usize, fault: Fault) -> Option<String> {
        match fault {
            Fault::Stop | Fault::Kill | Fault::Pause => None,
            Fault::Disconnect | Fault::OneWay | Fault::SlowDisk => {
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
            Fault::Pause => self.signal(member, Signal::STOP),
            Fault::Disconnect | Fault::OneWay | Fault::SlowDisk => {
                self.obstacle(member, fault).map_or(Ok(()), Err)
            }
        }
    }

    fn heal(&self, member: usize, fault: Fault) -> Result<(), String> {
        match fault {
            Fault::Stop | Fault::Kill => self.spawn(member),
            Fault::Pause => self.signal(member, Signal::CONT),
            Fault::Disconnect | Fault::OneWay | Fault::SlowDisk => Ok(()),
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

/// Ports that no process listens on now. All are held until all are known, so that they differ.
fn free_ports(count: usize) -> Result<Vec<u16>, String> {
    let listeners: Result<Vec<TcpListener>, _> =
        (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect();
    let listeners = listeners.map_err(|error| format!("no free port: {error}"))?;
    let ports = listeners.iter().map(|listener| listener.local_addr().map(|addr| addr.port()));
    ports.collect::<Result<_, _>>().map_err(|error| format!("no free port: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_differ() {
        let mut ports = free_ports(6).unwrap();
        ports.sort_unstable();
        ports.dedup();
        assert_eq!(ports.len(), 6);
    }
}
