//! The settings of a node, by subject.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::path::PathBuf;

use crate::net::address::HostPort;
use crate::net::tls;

use super::addresses::{self, Endpoint, Sockets};
use super::archive::{ArchiveAccess, Archiving};
use super::pod::Pod;
use super::role::Role;
use super::{
    Authentication, AutoCompaction, Backups, BootstrapPolicy, ClientLimits, Faults, Fnv1a,
    ForceNewCluster, LogFormat, MemoryLimit, Peer, Reader, RootPassword, Traces, VARIABLES,
    Variable, reachable, value,
};

/// The checked settings of one member: everything that the `RAFT_*` variables set.
// A field has the name of its variable, which `VARIABLES` explains.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::struct_excessive_bools, reason = "independent switches")]
pub struct Config {
    // The member and its cluster
    /// The member's id. With `RAFT_NODE_ID=auto` this is a hash of the name, and the start may use
    /// an id from the data directory or the cluster instead.
    pub(crate) node_id: NonZeroU64,
    pub(crate) node_id_is_auto: bool,
    pub(crate) node_name: String,
    pub(crate) role: Role,
    pub(crate) pod: Option<Pod>,
    pub(crate) cluster_token: String,
    /// The initial members including this one, ascending by id. Empty for a joining member.
    pub(crate) peers: Vec<Peer>,
    pub(crate) join: Vec<HostPort>,
    pub(crate) replaces: Option<NonZeroU64>,
    pub(crate) bootstrap: BootstrapPolicy,
    pub(crate) is_bootstrap_shared: bool,

    // The peer port
    pub(crate) peer_listen: SocketAddr,
    /// The addresses after the first in `RAFT_PEER_LISTEN`.
    pub(crate) more_peer_listen: Vec<SocketAddr>,
    pub(crate) peer_advertise: HostPort,
    pub(crate) peer_overrides: Vec<Peer>,
    pub(crate) peer_tls: Option<tls::Settings>,
    pub(crate) peer_tls_options: tls::Options,
    pub(crate) peer_secret_file: Option<PathBuf>,

    // The client port
    pub(crate) client_listen: SocketAddr,
    pub(crate) more_client_listen: Vec<Endpoint<SocketAddr>>,
    pub(crate) client_advertise: HostPort,
    pub(crate) more_client_advertise: Vec<Endpoint<HostPort>>,
    /// The Unix sockets in `RAFT_CLIENT_LISTEN` and `RAFT_CLIENT_ADVERTISE`.
    pub(crate) client_sockets: Sockets,
    pub(crate) metrics_listen: Vec<Endpoint<SocketAddr>>,
    #[doc(hidden)]
    pub client_tls: Option<tls::Settings>,
    pub(crate) client_tls_options: tls::Options,
    /// Whether the client port serves the JSON gateway.
    pub(crate) has_gateway: bool,
    pub(crate) allowed_hosts: Vec<String>,
    pub(crate) allowed_origins: Option<Vec<String>>,
    pub(crate) plain_http_hosts: Option<Vec<String>>,
    pub(crate) client_threads: usize,
    pub(crate) client_limits: ClientLimits,
    pub(crate) watch_progress_interval_ms: u64,

    // Users
    pub(crate) authentication: Authentication,
    /// Whether logins issue tokens. False with `RAFT_AUTH_TOKEN=none`.
    pub(crate) has_tokens: bool,
    pub(crate) root_password: Option<RootPassword>,

    // Elections
    pub(crate) heartbeat_interval_ms: u64,
    #[doc(hidden)]
    pub election_timeout_min_ms: u64,
    #[doc(hidden)]
    pub election_timeout_max_ms: u64,

    // Memory
    pub(crate) memory_limit: MemoryLimit,
    pub(crate) quota_bytes: u64,
    pub(crate) log_cache_bytes: usize,
    pub(crate) max_request_bytes: usize,
    pub(crate) max_txn_ops: usize,
    pub(crate) response_memory_bytes: u64,
    pub(crate) auto_compaction: AutoCompaction,

    // Data directory, integrity checks, backups and archive
    pub(crate) data_dir: PathBuf,
    pub(crate) corrupt_check_interval_ms: u64,
    pub(crate) scrub_interval_ms: u64,
    pub(crate) backups: Option<Backups>,
    pub(crate) archiving: Option<Archiving>,
    pub(crate) archive_access: ArchiveAccess,

    // Restore, import and recovery
    pub(crate) restore: Option<PathBuf>,
    pub(crate) restore_bump_revision: u64,
    /// `RAFT_RESTORE_BUMP_REVISION=auto`: the initial members derive the bump from their clocks.
    pub(crate) restore_bump_is_auto: bool,
    /// `RAFT_RESTORE_SKIP_HASH_CHECK`.
    pub(crate) skips_hash_check: bool,
    pub(crate) etcd_data_dir: Option<PathBuf>,
    pub(crate) etcd_wal_dir: Option<PathBuf>,
    pub(crate) force_new_cluster: Option<ForceNewCluster>,

    // The process and its log
    pub(crate) shutdown_grace_ms: u64,
    pub(crate) notifies_systemd: bool,
    pub(crate) log_filter: String,
    pub(crate) log_format: LogFormat,
    pub(crate) log_outputs: Vec<LogOutput>,
    pub(crate) slow_request_ms: u64,
    pub(crate) traces: Option<Traces>,
    /// Settings that are valid but probably not intended, one line each for the log.
    pub(crate) warnings: Vec<String>,
}

impl Config {
    /// The settings in this process's environment, under the memory limit of its cgroup.
    pub fn from_env() -> Result<Self, Faults> {
        Self::for_this_process(std::env::vars_os())
    }

    /// Reads the configuration for a subcommand that needs only the variables with a prefix in
    /// `used`. Invalid values of other variables are ignored. An unknown name is still an error.
    pub(crate) fn for_command(
        pairs: &[(OsString, OsString)],
        used: &[&str],
    ) -> Result<Self, Faults> {
        let is_unused = |name: &OsString| {
            let known = VARIABLES.iter().find(|variable| name == variable.name);
            known.is_some_and(|known| !used.iter().any(|start| known.name.starts_with(start)))
        };
        let needed = pairs.iter().filter(|(name, _)| !is_unused(name)).cloned();
        Self::for_this_process(pairs.iter().cloned()).or_else(|_| Self::for_this_process(needed))
    }

    /// The settings in these variables.
    pub fn from_pairs<N: Into<OsString>, V: Into<OsString>>(
        pairs: impl IntoIterator<Item = (N, V)>,
    ) -> Result<Self, Faults> {
        Self::read(pairs.into_iter().map(|(name, value)| (name.into(), value.into())), None)
    }

    /// All advertised client addresses, formatted for the Raft log. `bound_port` replaces port 0.
    pub(crate) fn published_client_addrs(&self, bound_port: u16) -> String {
        let Sockets { advertised, is_tcp_advertised, .. } = &self.client_sockets;
        let first = match self.client_advertise.port() {
            0 => self.client_advertise.with_port(bound_port),
            _ => self.client_advertise.clone(),
        };
        let has_tls = self.client_tls.is_some();
        let tcp = is_tcp_advertised
            .then(|| addresses::published(&first, &self.more_client_advertise, has_tls));
        tcp.into_iter().chain(advertised.iter().map(Endpoint::url)).collect::<Vec<_>>().join(",")
    }

    /// The id of the cluster that the initial members form. A node that joins gets the id from the
    /// cluster instead.
    #[doc(hidden)]
    pub fn cluster_id(&self) -> u64 {
        self.cluster_id_of(&self.peers)
    }

    /// The id of the cluster that `peers` form: a hash of the token and of their ids. It is never
    /// zero, which stands for "unset" on the wire.
    ///
    /// Addresses are left out, because a member may move, or be reached by different names from
    /// different places. `RAFT_CLUSTER_TOKEN` tells apart two clusters with the same ids.
    pub(crate) fn cluster_id_of(&self, peers: &[Peer]) -> u64 {
        let mut hash = Fnv1a::new();
        hash.write(b"raft-node cluster 1");
        hash.write(&(self.cluster_token.len() as u64).to_le_bytes());
        hash.write(self.cluster_token.as_bytes());
        for peer in peers {
            hash.write(&peer.id.get().to_le_bytes());
        }
        hash.finish().max(1)
    }

    /// Whether `RAFT_CLUSTER_TOKEN` differs from its default.
    pub(crate) fn has_cluster_token(&self) -> bool {
        let is_default = |variable: &Variable| {
            variable.name == "RAFT_CLUSTER_TOKEN" && variable.default == self.cluster_token
        };
        !VARIABLES.iter().any(is_default)
    }

    /// Where this machine reaches the client port.
    #[doc(hidden)]
    pub fn client_loopback(&self) -> HostPort {
        reachable(self.client_listen)
    }

    /// The peer addresses of the other members that are configured, each once.
    pub(crate) fn other_members(&self) -> Vec<HostPort> {
        self.others_of(self.node_id, &self.peers, &self.join)
    }

    /// The peer addresses of the members other than `id` in `peers` and `join`, each once.
    pub(crate) fn others_of(
        &self,
        id: NonZeroU64,
        peers: &[Peer],
        join: &[HostPort],
    ) -> Vec<HostPort> {
        let peers = peers.iter().chain(&self.peer_overrides);
        let others = peers.filter(|peer| peer.id != id).map(|peer| &peer.addr);
        let mut found = Vec::new();
        for addr in others.chain(join) {
            // Skip this member's own address: all machines may share one RAFT_JOIN.
            if *addr != self.peer_advertise && !found.contains(addr) {
                found.push(addr.clone());
            }
        }
        found
    }
}

/// Where the log goes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LogOutput {
    StandardError,
    StandardOutput,
    File(PathBuf),
}

pub(super) fn log_outputs(reader: &mut Reader) -> Option<Vec<LogOutput>> {
    let output = |item: &str| match item {
        "stderr" => Ok(LogOutput::StandardError),
        "stdout" => Ok(LogOutput::StandardOutput),
        path if path.is_empty() || path.starts_with('~') => {
            Err("stderr, stdout or paths of files, separated by commas".to_owned())
        }
        path => super::refuse_url(path.as_ref()).map(|()| LogOutput::File(path.into())),
    };
    let mut outputs: Vec<_> =
        reader.get("RAFT_LOG_OUTPUTS", |raw| value::items(raw).map(output).collect())?;
    outputs.sort();
    outputs.dedup();
    Some(outputs)
}

#[cfg(test)]
mod tests {
    use super::super::tests::fault;
    use super::*;

    const LISTEN: &str = "RAFT_CLIENT_LISTEN";
    const ADVERTISE: &str = "RAFT_CLIENT_ADVERTISE";
    const TLS: (&str, &str) = ("RAFT_TLS_SELF_SIGNED", "true");

    fn full(pairs: &[(&str, &str)]) -> Config {
        Config::from_pairs(pairs.iter().copied()).unwrap_or_else(|faults| panic!("{faults}"))
    }

    #[test]
    fn subcommand_ignores_invalid_values_of_variables_that_it_does_not_use() {
        let read = |pairs: &[(&str, &str)]| {
            let pairs: Vec<_> = pairs.iter().map(|(name, raw)| (name.into(), raw.into())).collect();
            Config::for_command(&pairs, &[LISTEN]).map(|config| config.client_listen.port())
        };
        assert_eq!(read(&[(LISTEN, ":7"), ("RAFT_JOIN", "a:1"), ("RAFT_QUOTA_BYTES", "x")]), Ok(7));
        read(&[(LISTEN, "x")]).unwrap_err();
        read(&[("RAFT_CLIENTLISTEN", ":7")]).unwrap_err();
    }

    #[test]
    fn published_addresses_default_to_the_listen_addresses() {
        for (pairs, published) in [
            (&[(LISTEN, "127.0.0.1:0")][..], "127.0.0.1:7"),
            (&[(LISTEN, ":0"), (ADVERTISE, "a:1")], "a:1"),
            (&[(LISTEN, "unix:///run/a.sock")], "unix:///run/a.sock"),
            (&[(LISTEN, "unix://a:0,127.0.0.1:1")], "127.0.0.1:1"),
            (&[(LISTEN, "unix://a,127.0.0.1:1"), (ADVERTISE, "unix://b")], "unix://b"),
            (&[(LISTEN, "unix://a"), (ADVERTISE, "unix://a,b:1")], "b:1,unix://a"),
            (&[TLS, (LISTEN, "unixs://a")], "unixs://a"),
            (&[TLS, (LISTEN, "http://:1,:1"), (ADVERTISE, "http://a:1,b:1")], "b:1,http://a:1"),
            (&[(LISTEN, "[127.0.0.1]:1"), (ADVERTISE, "http://[10.0.0.1]:1")], "10.0.0.1:1"),
        ] {
            assert_eq!(full(pairs).published_client_addrs(7), published, "{pairs:?}");
        }
    }

    #[test]
    fn metrics_port_may_use_tls_while_the_client_port_is_plain() {
        let (plain, metrics) = ((LISTEN, "http://:1"), ("RAFT_METRICS_LISTEN", "https://:2"));
        let config = full(&[TLS, plain, metrics]);
        assert!(config.client_tls.is_none() && config.client_tls_options.elsewhere.is_some());
        fault(&[TLS, plain, ("RAFT_METRICS_LISTEN", ":2")], LISTEN);
        fault(&[TLS, plain, metrics, (ADVERTISE, "https://a:1")], ADVERTISE);
    }

    #[test]
    fn invalid_addresses_and_lists_are_rejected() {
        for (name, value) in [
            (LISTEN, "unix://"),
            (LISTEN, "unixs:///a"),
            (LISTEN, ":1,:1"),
            (ADVERTISE, "a:0"),
            ("RAFT_METRICS_LISTEN", "unix:///a"),
            ("RAFT_PEER_LISTEN", "unix:///a"),
            ("RAFT_ALLOWED_ORIGINS", "app.test"),
            ("RAFT_ALLOWED_ORIGINS", "https://app.test/page"),
            ("RAFT_LOG_OUTPUTS", "stderr,,stdout"),
            ("RAFT_GATEWAY", "closed"),
        ] {
            fault(&[(name, value)], name);
        }
        fault(&[TLS, (LISTEN, "http://:1,:1,http://:1")], LISTEN);
        fault(&[TLS, (LISTEN, "http://127.0.0.1:1,:1")], LISTEN);
    }
}
