//! The command line of a member on loopback, for drills, benchmarks and test scripts.

use crate::launch;
use clap::{Args, ValueEnum};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

/// The program that the members run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum System {
    /// This project
    RaftNode,
    /// etcd, for comparison
    Etcd,
}

/// `member`'s arguments.
#[derive(Args)]
pub struct Member {
    /// The program that --binary is
    #[arg(long, value_enum, default_value_t = System::RaftNode)]
    pub system: System,
    /// The member's binary
    #[arg(long, value_name = "FILE")]
    pub binary: PathBuf,
    /// Its data directory
    #[arg(long, value_name = "DIRECTORY")]
    pub data_dir: PathBuf,
    /// Its client port
    #[arg(long, value_name = "PORT")]
    pub client_port: u16,
    /// The peer ports of all members
    #[arg(long, required = true, value_delimiter = ',', value_name = "PORT,…")]
    pub peer_ports: Vec<u16>,
    /// Its position among them, from 0
    #[arg(long)]
    pub index: usize,
    /// How many of the last --peer-ports are those of replicas, which join the others
    #[arg(long, default_value_t = 0, value_name = "N")]
    pub replicas: usize,
    /// The port on which it listens for peers, if a proxy has its place in --peer-ports
    #[arg(long, value_name = "PORT")]
    pub peer_listen_port: Option<u16>,
    /// The address under which clients reach it, if that is a proxy's
    #[arg(long, value_name = "HOST:PORT")]
    pub advertise: Option<String>,
    /// A further variable; the caller's own `RAFT_*` variables are not passed on
    #[arg(long = "set", value_parser = variable, value_name = "NAME=VALUE")]
    pub variables: Vec<(String, String)>,
    /// Kill the member when the thread that started it ends
    #[arg(long)]
    pub with_parent: bool,
}

/// Parses `NAME=VALUE`.
pub fn variable(raw: &str) -> Result<(String, String), &'static str> {
    let (name, value) = raw.split_once('=').ok_or("write NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

impl Member {
    /// The command that starts the member.
    pub fn command(&self) -> Result<Command, String> {
        let Self { binary, data_dir, client_port, peer_ports, index, .. } = self;
        let peer_port = peer_ports.get(*index).ok_or("--index names none of the --peer-ports")?;
        let peer_port = self.peer_listen_port.unwrap_or(*peer_port);
        let voters = &peer_ports[..peer_ports.len().saturating_sub(self.replicas)];
        if voters.is_empty() || self.replicas > 0 && self.system == System::Etcd {
            return Err("--replicas needs raft-node, and at least one voter".to_owned());
        }
        let mut command = match self.system {
            System::RaftNode => {
                let peer = |(port, id)| format!("{id}=127.0.0.1:{port}");
                let peers: Vec<String> = voters.iter().zip(1_u64..).map(peer).collect();
                let inherited = std::env::vars_os()
                    .filter(|(name, _)| !name.as_encoded_bytes().starts_with(b"RAFT_"));
                let mut command = Command::new(binary);
                command
                    .env_clear()
                    .envs(inherited)
                    .env("RAFT_NODE_ID", (index + 1).to_string())
                    .env("RAFT_PEERS", peers.join(","))
                    .env("RAFT_PEER_LISTEN", format!("127.0.0.1:{peer_port}"))
                    .env("RAFT_CLIENT_LISTEN", format!("127.0.0.1:{client_port}"))
                    .envs(self.advertise.iter().map(|address| ("RAFT_CLIENT_ADVERTISE", address)))
                    .env("RAFT_DATA_DIR", data_dir);
                if *index >= voters.len() {
                    let address = |port: &u16| format!("127.0.0.1:{port}");
                    command
                        .env("RAFT_ROLE", "replica")
                        .env("RAFT_JOIN", voters.iter().map(address).collect::<Vec<_>>().join(","))
                        .env("RAFT_PEER_ADVERTISE", address(&peer_ports[*index]));
                }
                command
            }
            System::Etcd => {
                let url = |port: &u16| format!("http://127.0.0.1:{port}");
                let peer_urls: Vec<String> = peer_ports.iter().map(url).collect();
                let mut command =
                    launch::etcd(binary, data_dir, &url(client_port), &peer_urls, *index);
                // Of a repeated flag, etcd takes the last.
                if self.peer_listen_port.is_some() {
                    command.args(["--listen-peer-urls", &url(&peer_port)]);
                }
                if let Some(address) = &self.advertise {
                    command.args(["--advertise-client-urls", &format!("http://{address}")]);
                }
                command
            }
        };
        command.envs(self.variables.iter().cloned());
        Ok(command)
    }

    /// `raft-drill member`. The member replaces this process, so the caller can signal it.
    pub fn exec(&self) -> Result<(), String> {
        #[cfg(target_os = "linux")]
        if self.with_parent {
            use rustix::process::{Signal, set_parent_process_death_signal};
            set_parent_process_death_signal(Some(Signal::KILL)).map_err(|why| why.to_string())?;
        }
        Err(format!("{}: {}", self.binary.display(), self.command()?.exec()))
    }
}
