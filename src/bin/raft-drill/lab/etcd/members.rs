//! The members' processes, with the proxy in front of all their ports.

use super::client::Client;
use super::proxy;
use super::proxy::{Caller, Route};
use crate::lab::history::member_name;
use crate::lab::run::Stage;
use crate::shared::cluster::control::{Cluster as _, Fault};
use crate::shared::cluster::member::System;
use crate::shared::cluster::port::Port;
use crate::shared::cluster::processes::Processes;
use futures_util::future::try_join_all;
use raft_node::net::dial::Dialer;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::TcpStream;

const START_WITHIN: Duration = Duration::from_mins(1);
/// How often to check whether a starting member listens yet.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

pub struct Members {
    stage: Arc<Stage>,
    processes: Arc<Processes>,
}

fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

impl Members {
    /// Puts the proxy between the members.
    pub fn connect(stage: &Arc<Stage>, mut processes: Processes) -> Result<Self, String> {
        match processes.members[0].system {
            System::RaftNode => connect_nodes(stage, &mut processes)?,
            System::Etcd => connect_etcds(stage, &mut processes)?,
        }
        for member in &mut processes.members {
            member.with_parent = true;
            member.replicas = stage.size - stage.voters;
        }
        Ok(Self { stage: stage.clone(), processes: Arc::new(processes) })
    }

    pub fn system(&self) -> System {
        self.processes.members[0].system
    }

    /// The member's real client address, to which the proxy forwards.
    pub fn address(&self, member: usize) -> SocketAddr {
        loopback(self.processes.members[member].client_port)
    }

    /// A client of the member that bypasses the proxy.
    pub fn client(&self, member: usize) -> Client {
        Client::new(&Dialer::plain(), self.address(member))
    }

    /// Starts all members, and waits until they listen.
    pub async fn start(&self) -> Result<(), String> {
        try_join_all((0..self.stage.size).map(|member| self.heal(member, Fault::Kill))).await?;
        Ok(())
    }

    /// Applies `fault` to the member's process, and returns once it is in effect.
    pub async fn inject(&self, member: usize, fault: Fault) -> Result<(), String> {
        let close = || self.stage.listening.send_modify(|listening| listening[member] = false);
        if fault == Fault::Kill {
            close();
        }
        let processes = self.processes.clone();
        let injection = tokio::task::spawn_blocking(move || processes.inject(member, fault)).await;
        if fault == Fault::Stop {
            close();
        }
        injection.map_err(|stopped| stopped.to_string())?
    }

    /// Restarts or resumes the member after `fault`, and returns once it listens.
    pub async fn heal(&self, member: usize, fault: Fault) -> Result<(), String> {
        // Do not use `spawn_blocking`: a member is killed when the thread that started it exits.
        self.processes.heal(member, fault)?;
        let deadline = Instant::now() + START_WITHIN;
        while TcpStream::connect(self.address(member)).await.is_err() {
            if self.processes.is_healthy(member) != Ok(true) || Instant::now() > deadline {
                let tail = self.processes.log_tail(member);
                return Err(format!(
                    "{} failed to start; its log ends with:\n{tail}",
                    member_name(member)
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.stage.listening.send_modify(|listening| listening[member] = true);
        Ok(())
    }

    pub fn wipe(&self, member: usize) -> Result<(), String> {
        std::fs::remove_dir_all(&self.processes.members[member].data_dir)
            .map_err(|why| why.to_string())
    }

    /// The last line that each member has logged.
    pub fn last_words(&self) -> String {
        let line = |member| {
            let tail = self.processes.log_tail(member);
            format!("{}: {}", member_name(member), tail.lines().last().unwrap_or_default())
        };
        (0..self.stage.size).map(line).collect::<Vec<_>>().join("\n")
    }
}

/// Gives each member a separate proxy port for each of its peers.
fn connect_nodes(stage: &Arc<Stage>, processes: &mut Processes) -> Result<(), String> {
    for member in &mut processes.members {
        let mut overrides = Vec::new();
        let others = (0..stage.size).filter(|to| *to != member.index);
        for (to, port) in others.zip(Port::free(stage.size - 1)?) {
            overrides.push(format!("{}={}", to + 1, port.address));
            let target = loopback(member.peer_ports[to]);
            let route = Route { from: Caller::Member(member.index), to, target };
            tokio::spawn(proxy::serve(port, route, stage.clone()));
        }
        member.variables.push(("RAFT_PEER_OVERRIDES".to_owned(), overrides.join(",")));
    }
    Ok(())
}

/// Gives each etcd member one proxy port as its advertised peer address. A port per pair is not
/// possible, because all peers dial a member at the same address.
fn connect_etcds(stage: &Arc<Stage>, processes: &mut Processes) -> Result<(), String> {
    let fronts = Port::free(stage.size)?;
    let numbers: Vec<u16> = fronts.iter().map(Port::number).collect();
    for (member, front) in processes.members.iter_mut().zip(fronts) {
        let (to, peer_port) = (member.index, member.peer_ports[member.index]);
        let route =
            Route { from: Caller::Etcd(numbers[..].into()), to, target: loopback(peer_port) };
        tokio::spawn(proxy::serve(front, route, stage.clone()));
        member.peer_listen_port = Some(peer_port);
        member.peer_ports.clone_from(&numbers);
    }
    Ok(())
}
