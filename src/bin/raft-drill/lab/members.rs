//! The members as processes, with the proxy in front of all their ports.

use super::fault::member_name;
use super::proxy::{self, Caller, Port, Route};
use super::record::Stage;
use crate::drill::member::System;
use crate::grpc::Link;
use crate::launch::{self, Process};
use rustix::process::Signal;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::net::TcpStream;

const PATIENCE: Duration = Duration::from_secs(30);
/// A process signals neither that it listens nor, to a task, that it has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

pub struct Members {
    stage: Arc<Stage>,
    pub system: System,
    binary: PathBuf,
    /// The ports of the processes, behind the proxy.
    client_ports: Vec<Port>,
    _peer_ports: Vec<Port>,
    /// For each member, what `raft-drill member` gets.
    arguments: Vec<Vec<String>>,
    processes: Mutex<Vec<Option<Process>>>,
    // Dropped last, so that the processes end before their files are removed.
    dir: TempDir,
}

impl Members {
    /// Starts the proxy, with the `public` ports for clients, each with its advertised address.
    pub fn prepare(
        stage: &Arc<Stage>,
        system: System,
        binary: PathBuf,
        public: Vec<(Port, String)>,
        shared: &[(String, String)],
    ) -> Result<Self, String> {
        let for_each = || (0..stage.size).map(|_| reserve()).collect::<Result<Vec<_>, _>>();
        let (client_ports, peer_ports) = (for_each()?, for_each()?);
        let mut arguments = match system {
            System::RaftNode => connect_nodes(stage, &peer_ports)?,
            System::Etcd => connect_etcds(stage, &peer_ports, for_each()?),
        };
        for (member, (port, advertised)) in public.into_iter().enumerate() {
            let target = client_ports[member].address;
            let route = Route { from: Caller::Client, to: member, target };
            tokio::spawn(proxy::serve(port, route, stage.clone()));
            arguments[member].extend([
                format!("--index={member}"),
                format!("--client-port={}", target.port()),
                format!("--advertise={advertised}"),
            ]);
            arguments[member]
                .extend(shared.iter().map(|(name, value)| format!("--set={name}={value}")));
        }
        let temporary = std::env::temp_dir();
        // The image has no /tmp, but a volume for data.
        let volume = std::env::var_os("RAFT_DATA_DIR").filter(|_| !temporary.is_dir());
        let dir = TempDir::with_prefix_in("raft-lab-", volume.map_or(temporary, PathBuf::from))
            .map_err(|error| format!("no temporary directory, set TMPDIR: {error}"))?;
        let processes = Mutex::new((0..stage.size).map(|_| None).collect());
        let stage = stage.clone();
        Ok(Self {
            stage,
            system,
            binary,
            client_ports,
            _peer_ports: peer_ports,
            arguments,
            processes,
            dir,
        })
    }

    /// A connection that does not pass the proxy.
    pub fn link(&self, member: usize) -> Arc<Link> {
        let address = self.client_ports[member].address.to_string();
        Arc::new(Link::open(address.parse().expect("a loopback address")))
    }

    fn processes(&self) -> MutexGuard<'_, Vec<Option<Process>>> {
        self.processes.lock().expect("nothing panics with this lock")
    }

    fn data_dir(&self, member: usize) -> PathBuf {
        self.dir.path().join(member_name(member))
    }

    /// Starts the member, and waits until it listens.
    pub async fn start(&self, member: usize) -> Result<(), String> {
        let log = self.data_dir(member).with_extension("log");
        let address = self.client_ports[member].address;
        let mut command = Command::new(std::env::current_exe().map_err(|why| why.to_string())?);
        command
            .args(["member", "--with-parent", "--binary"])
            .args([&self.binary, &"--data-dir".into(), &self.data_dir(member)])
            .args(&self.arguments[member])
            // Ctrl-C is for the lab alone.
            .process_group(0);
        // etcd refuses a variable beside the flag of the same name.
        for (name, _) in std::env::vars_os() {
            if name.as_encoded_bytes().starts_with(b"ETCD_") {
                command.env_remove(name);
            }
        }
        let process = Process::spawn_logged(&mut command, &log).map_err(|why| why.to_string())?;
        self.processes()[member] = Some(process);
        let deadline = Instant::now() + PATIENCE;
        while TcpStream::connect(address).await.is_err() {
            if self.has_exited(member) || Instant::now() > deadline {
                let tail = launch::log_tail(&log, 5);
                return Err(format!("{} does not start:\n{tail}", member_name(member)));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.stage.listening.send_modify(|listening| listening[member] = true);
        Ok(())
    }

    pub async fn start_all(&self) -> Result<(), String> {
        let starts = (0..self.stage.size).map(|member| self.start(member));
        futures_util::future::try_join_all(starts).await.map(drop)
    }

    fn has_exited(&self, member: usize) -> bool {
        self.processes()[member].as_mut().is_none_or(|own| !matches!(own.try_wait(), Ok(None)))
    }

    pub fn signal(&self, member: usize, signal: Signal) {
        // After an exit, the id may belong to another process.
        if !self.has_exited(member)
            && let Some(process) = &self.processes()[member]
        {
            process.signal(signal).ok();
        }
    }

    /// Sends `signal`, and waits until the member has exited.
    pub async fn end(&self, member: usize, signal: Signal) {
        self.signal(member, signal);
        if signal == Signal::KILL {
            self.stage.listening.send_modify(|listening| listening[member] = false);
        }
        let deadline = Instant::now() + PATIENCE;
        while !self.has_exited(member) && Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.processes()[member] = None;
        self.stage.listening.send_modify(|listening| listening[member] = false);
    }

    pub fn wipe(&self, member: usize) -> Result<(), String> {
        std::fs::remove_dir_all(self.data_dir(member)).map_err(|why| why.to_string())
    }

    /// The last line that each member has logged.
    pub fn last_words(&self) -> String {
        let tail = |member| launch::log_tail(&self.data_dir(member).with_extension("log"), 1);
        let lines = (0..self.stage.size).map(|at| format!("{}: {}", member_name(at), tail(at)));
        lines.collect::<Vec<_>>().join("\n")
    }
}

fn reserve() -> Result<Port, String> {
    let port = Port::reserve(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
    port.map_err(|error| format!("no free port: {error}"))
}

fn peer_list(ports: &[Port]) -> String {
    let ports: Vec<String> = ports.iter().map(|port| port.address.port().to_string()).collect();
    format!("--peer-ports={}", ports.join(","))
}

/// Gives each member a port of the proxy for each other member. Returns the members' arguments.
fn connect_nodes(stage: &Arc<Stage>, peer_ports: &[Port]) -> Result<Vec<Vec<String>>, String> {
    let connect = |member: usize| {
        let mut overrides = Vec::new();
        for (to, peer) in peer_ports.iter().enumerate().filter(|(to, _)| *to != member) {
            let port = reserve()?;
            overrides.push(format!("{}={}", to + 1, port.address));
            let route = Route { from: Caller::Member(member), to, target: peer.address };
            tokio::spawn(proxy::serve(port, route, stage.clone()));
        }
        let overrides = format!("--set=RAFT_PEER_OVERRIDES={}", overrides.join(","));
        Ok(vec![
            peer_list(peer_ports),
            overrides,
            format!("--replicas={}", stage.size - stage.voters),
        ])
    };
    (0..stage.size).map(connect).collect()
}

/// All of etcd's members dial a member at the same address, which is one of the `fronts`.
fn connect_etcds(stage: &Arc<Stage>, peer_ports: &[Port], fronts: Vec<Port>) -> Vec<Vec<String>> {
    let list = peer_list(&fronts);
    let from = Caller::Etcd(fronts.iter().map(|port| port.address.port()).collect());
    let connect = |(to, front): (usize, Port)| {
        let target = peer_ports[to].address;
        tokio::spawn(proxy::serve(front, Route { from: from.clone(), to, target }, stage.clone()));
        let listen = format!("--peer-listen-port={}", target.port());
        vec!["--system=etcd".to_owned(), list.clone(), listen]
    };
    fronts.into_iter().enumerate().map(connect).collect()
}
