//! The command line of a member on loopback, for drills, benchmarks and test scripts.

use crate::shared::launch;
use clap::{Args, ValueEnum};
use raft_node::cli::local_path;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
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
    /// Which system --binary runs
    #[arg(long, value_enum, default_value_t = System::RaftNode)]
    pub system: System,
    /// The member's binary
    #[arg(long, value_name = "FILE", value_parser = local_path())]
    pub binary: PathBuf,
    /// Its data directory
    #[arg(long, value_name = "DIRECTORY", value_parser = local_path())]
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
    /// Its real peer port, if --peer-ports lists a proxy instead
    #[arg(long, value_name = "PORT")]
    pub peer_listen_port: Option<u16>,
    /// The address under which clients reach it, if that is a proxy's
    #[arg(long, value_name = "HOST:PORT")]
    pub advertise: Option<String>,
    /// A further variable; the caller's own `RAFT_*` variables are not passed on
    #[arg(long = "set", value_parser = variable, value_name = "NAME=VALUE")]
    pub variables: Vec<(String, String)>,
    /// Detach the member from the terminal, and kill it when the thread that started it ends
    #[arg(long)]
    pub with_parent: bool,
}

/// Parses `NAME=VALUE`. Refuses the misspelt name of a member's variable, which a member would
/// ignore. Other names pass, because a member also reads those of libraries, such as `AWS_REGION`.
pub fn variable(raw: &str) -> Result<(String, String), String> {
    let (name, value) = raw.split_once('=').ok_or("write NAME=VALUE")?;
    let upper = name.trim_start_matches('-').to_ascii_uppercase().replace('-', "_");
    let meant = format!("RAFT_{}", upper.strip_prefix("RAFT_").unwrap_or(&upper));
    if meant != name && raft_node::config::VARIABLES.iter().any(|known| known.name == meant) {
        return Err(format!("a member ignores {name}: write {meant}"));
    }
    Ok((name.to_owned(), value.to_owned()))
}

impl Member {
    /// The member at `index` of a cluster without replicas or a proxy.
    pub fn plain(
        system: System,
        binary: &Path,
        data_dir: PathBuf,
        client_port: u16,
        peer_ports: Vec<u16>,
        index: usize,
    ) -> Self {
        Self {
            system,
            binary: binary.to_owned(),
            data_dir,
            client_port,
            peer_ports,
            index,
            replicas: 0,
            peer_listen_port: None,
            advertise: None,
            variables: Vec::new(),
            with_parent: false,
        }
    }

    /// Builds the `raft-drill member` command that starts this member. The extra step is needed
    /// because only the child process itself can ask to be killed when its parent dies.
    pub fn launcher(&self) -> std::io::Result<Command> {
        let ports: Vec<String> = self.peer_ports.iter().map(u16::to_string).collect();
        let mut command = Command::new(std::env::current_exe()?);
        command
            .args(["member", "--binary"])
            .args([&self.binary, &"--data-dir".into(), &self.data_dir])
            .args((self.system == System::Etcd).then_some("--system=etcd"))
            .arg(format!("--client-port={}", self.client_port))
            .arg(format!("--peer-ports={}", ports.join(",")))
            .arg(format!("--index={}", self.index))
            .arg(format!("--replicas={}", self.replicas))
            .args(self.peer_listen_port.map(|port| format!("--peer-listen-port={port}")))
            .args(self.advertise.iter().map(|address| format!("--advertise={address}")))
            .args(self.variables.iter().map(|(name, value)| format!("--set={name}={value}")));
        command.args(self.with_parent.then_some("--with-parent"));
        Ok(command)
    }

    fn command(&self) -> Result<Command, String> {
        let Self { binary, data_dir, client_port, peer_ports, index, .. } = self;
        let peer_port = peer_ports.get(*index).ok_or("--index is out of range for --peer-ports")?;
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
                // Override the flags set above: etcd uses the last value of a repeated flag.
                if self.peer_listen_port.is_some() {
                    command.args(["--listen-peer-urls", &url(&peer_port)]);
                }
                if let Some(address) = &self.advertise {
                    let scheme = if address.contains("://") { "" } else { "http://" };
                    command.args(["--advertise-client-urls", &format!("{scheme}{address}")]);
                }
                command
            }
        };
        command.envs(self.variables.iter().cloned());
        Ok(command)
    }

    /// `raft-drill member`. The member replaces this process, so the caller can signal it.
    pub fn exec(&self) -> Result<(), String> {
        if self.with_parent {
            // Start a new session, so that Ctrl-C reaches only the parent. Linux also gives each
            // session its own share of the CPU.
            rustix::process::setsid().ok();
        }
        if self.with_parent {
            use rustix::process::{Signal, set_parent_process_death_signal};
            set_parent_process_death_signal(Some(Signal::KILL)).map_err(|why| why.to_string())?;
        }
        Err(format!("{}: {}", self.binary.display(), self.command()?.exec()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn set_refuses_a_members_variable_without_its_prefix_but_passes_other_names() {
        for name in ["ELECTION_TIMEOUT_MIN_MS", "raft_election_timeout_min_ms"] {
            let why = variable(&format!("{name}=500")).expect_err(name);
            assert!(why.ends_with("write RAFT_ELECTION_TIMEOUT_MIN_MS"), "{why}");
        }
        for name in ["RAFT_ELECTION_TIMEOUT_MIN_MS", "AWS_REGION", "ETCD_ELECTION_TIMEOUT"] {
            assert_eq!(variable(&format!("{name}=a=b")), Ok((name.to_owned(), "a=b".to_owned())));
        }
    }
}
