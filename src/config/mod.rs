//! The configuration: environment variables, and nothing else. [`compat`](crate::compat)
//! translates etcd's flags to them.
//!
//! A node does not start with a wrong configuration. All errors are reported at once, each in one
//! line with the variable, its value and what was expected. An unknown variable is an error too,
//! since otherwise a misspelt name would be ignored silently.
//!
//! figment layers the environment over the defaults of [`VARIABLES`]. Both contain raw strings,
//! which the functions in [`value`] parse. figment's own environment provider would guess types (it
//! read a cluster token of `00123` as a number) and stop at the first error.
//!
//! Deliberately absent: flags that configure, configuration files, and resolving names. Errors in a
//! file that a variable names are reported by the module that reads it.

mod addresses;
mod archive;
mod auth;
mod backups;
mod cgroup;
mod check;
mod clients;
mod environment;
mod fault;
mod full;
mod memory;
mod names;
mod pod;
mod recovery;
mod role;
mod security;
mod traces;
mod usage;
mod value;
mod variables;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::num::NonZeroU64;
use std::path::PathBuf;

use figment::value::{Dict, Map};
use figment::{Figment, Metadata, Profile, Provider};

use crate::net::address::HostPort;
use crate::net::tls;

use environment::Environment;

pub use addresses::Endpoint;
pub use auth::{AuditLog, Authentication, RootPassword, TokenKind};
pub use backups::Backups;
pub use clients::ClientLimits;
pub use fault::{Fault, Faults};
pub use full::FullConfig;
pub use memory::MemoryLimit;
pub use recovery::{BootstrapPolicy, ForceNewCluster, LastMember};
pub use traces::Traces;
pub use usage::{USAGE, help};
pub use value::{AutoCompaction, LogFormat};
pub use variables::{VARIABLES, Variable};

pub(crate) use addresses::Sockets;
#[cfg(feature = "archive")]
pub(crate) use archive::Cloud;
pub(crate) use archive::{ArchiveAccess, ArchiveUrl, ArchivedState, Archiving};
pub(crate) use auth::{ROOT_PASSWORD, ROOT_PASSWORD_FILE, go_duration};
pub(crate) use cgroup::SocketMemory;
pub(crate) use full::{ClientPort, LogOutput};
pub(crate) use names::{injected_for_a_service, nearest};
pub(crate) use pod::{Pod, PodAddress};
pub(crate) use usage::reference;
pub(crate) use value::switch;

/// Every variable begins with this.
pub const PREFIX: &str = "RAFT_";

/// An initial member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Peer {
    /// The member's id.
    pub id: NonZeroU64,
    /// Where this node reaches it.
    pub addr: HostPort,
}

/// The validated settings of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// This member (`RAFT_NODE_ID`).
    pub node_id: NonZeroU64,
    /// Whether the data directory or the cluster decides the id (`RAFT_NODE_ID=auto`). Until one
    /// does, `node_id` follows from the name.
    pub node_id_is_auto: bool,
    /// The human-readable name (`RAFT_NODE_NAME`).
    pub node_name: String,
    /// The initial members including this one, ascending by id (`RAFT_PEERS`). Empty if it joins.
    pub peers: Vec<Peer>,
    /// Peer addresses of the running cluster (`RAFT_JOIN`), through which a node without data
    /// joins. An initial member uses them only if it has lost its data.
    pub join: Vec<HostPort>,
    /// The member that it replaces when it joins (`RAFT_REPLACES`).
    pub replaces: Option<NonZeroU64>,
    /// Peer addresses that override those in the log (`RAFT_PEER_OVERRIDES`).
    pub peer_overrides: Vec<Peer>,
    /// Where the peer port is bound (`RAFT_PEER_LISTEN`).
    pub peer_listen: SocketAddr,
    /// Where the other members reach this one (`RAFT_PEER_ADVERTISE`).
    pub peer_advertise: HostPort,
    /// Where the client port is bound, with TLS if there is any (`RAFT_CLIENT_LISTEN`).
    pub client_listen: SocketAddr,
    /// The other addresses in that variable.
    pub more_client_listen: Vec<Endpoint<SocketAddr>>,
    /// Where clients reach `client_listen` (`RAFT_CLIENT_ADVERTISE`).
    pub client_advertise: HostPort,
    /// The other addresses in that variable.
    pub more_client_advertise: Vec<Endpoint<HostPort>>,
    /// Where only probes and metrics are served (`RAFT_METRICS_LISTEN`).
    pub metrics_listen: Vec<Endpoint<SocketAddr>>,
    /// Additional host names by which browsers may reach the client port, or `*`
    /// (`RAFT_ALLOWED_HOSTS`).
    pub allowed_hosts: Vec<String>,
    /// TLS on the client port (`RAFT_TLS_*`).
    pub client_tls: Option<tls::Settings>,
    /// TLS between members (`RAFT_PEER_TLS_*`).
    pub peer_tls: Option<tls::Settings>,
    /// The options of `client_tls`.
    pub client_tls_options: tls::Options,
    /// The options of `peer_tls`.
    pub peer_tls_options: tls::Options,
    /// The file with the secret that members share (`RAFT_PEER_SECRET_FILE`).
    pub peer_secret_file: Option<PathBuf>,
    /// Log, snapshots, votes and identity (`RAFT_DATA_DIR`).
    pub data_dir: PathBuf,
    /// When empty initial members form a new cluster (`RAFT_BOOTSTRAP`).
    pub bootstrap: BootstrapPolicy,
    /// The backup from which a new cluster is restored (`RAFT_RESTORE`).
    pub restore: Option<PathBuf>,
    /// Added to the revision of that file (`RAFT_RESTORE_BUMP_REVISION`).
    pub restore_bump_revision: u64,
    /// etcd's data directory, which is imported once (`RAFT_ETCD_DATA_DIR`).
    pub etcd_data_dir: Option<PathBuf>,
    /// etcd's log, if that is not in its data directory (`RAFT_ETCD_WAL_DIR`).
    pub etcd_wal_dir: Option<PathBuf>,
    /// Whether a member continues without the others (`RAFT_FORCE_NEW_CLUSTER`).
    pub force_new_cluster: Option<ForceNewCluster>,
    /// Where backups go, if they are made (`RAFT_BACKUP_*`).
    pub backups: Option<Backups>,
    /// Part of the cluster id (`RAFT_CLUSTER_TOKEN`).
    pub cluster_token: String,
    /// Milliseconds between a leader's heartbeats (`RAFT_HEARTBEAT_INTERVAL_MS`).
    pub heartbeat_interval_ms: u64,
    /// The shortest election timeout in milliseconds (`RAFT_ELECTION_TIMEOUT_MIN_MS`).
    pub election_timeout_min_ms: u64,
    /// The longest election timeout in milliseconds (`RAFT_ELECTION_TIMEOUT_MAX_MS`).
    pub election_timeout_max_ms: u64,
    /// Whether this member asks for leadership (`RAFT_PREFERRED_LEADER`).
    pub preferred_leader: bool,
    /// The limit from which the default quota and budgets derive (`RAFT_MEMORY_LIMIT_BYTES`).
    pub memory_limit: MemoryLimit,
    /// Data size in bytes past which writes are refused (`RAFT_QUOTA_BYTES`).
    pub quota_bytes: u64,
    /// Log kept in memory in bytes, for followers that lag (`RAFT_LOG_CACHE_BYTES`).
    pub log_cache_bytes: usize,
    /// Largest client request in bytes (`RAFT_MAX_REQUEST_BYTES`).
    pub max_request_bytes: usize,
    /// The maximum length of each list in a transaction (`RAFT_MAX_TXN_OPS`).
    pub max_txn_ops: usize,
    /// The interval between progress notifications, in milliseconds
    /// (`RAFT_WATCH_PROGRESS_INTERVAL_MS`).
    pub watch_progress_interval_ms: u64,
    /// The interval between corruption checks, in milliseconds; 0 for none
    /// (`RAFT_CORRUPT_CHECK_INTERVAL_MS`).
    pub corrupt_check_interval_ms: u64,
    /// The interval between scrubs of the data directory, in milliseconds; 0 for none
    /// (`RAFT_SCRUB_INTERVAL_MS`).
    pub scrub_interval_ms: u64,
    /// Worker threads of the client port; 0 to derive them from the cores (`RAFT_CLIENT_THREADS`).
    pub client_threads: usize,
    /// The limits of the client port.
    pub client_limits: ClientLimits,
    /// Which history is kept (`RAFT_AUTO_COMPACTION_MODE`, `RAFT_AUTO_COMPACTION_RETENTION`).
    pub auto_compaction: AutoCompaction,
    /// Passwords, tokens and the audit log.
    pub authentication: Authentication,
    /// Turns authentication on in a new cluster.
    pub root_password: Option<RootPassword>,
    /// Memory in bytes for large responses in progress (`RAFT_RESPONSE_MEMORY_BYTES`).
    pub response_memory_bytes: u64,
    /// The time limit for a shutdown after SIGTERM, in milliseconds (`RAFT_SHUTDOWN_GRACE_MS`).
    pub shutdown_grace_ms: u64,
    /// A filter that `tracing_subscriber::filter::Targets` accepts (`RAFT_LOG`).
    pub log_filter: String,
    /// How a log line is written (`RAFT_LOG_FORMAT`).
    pub log_format: LogFormat,
    /// The threshold for logging a request as slow, in milliseconds; 0 for none
    /// (`RAFT_SLOW_REQUEST_MS`).
    pub slow_request_ms: u64,
    /// Where traces of requests go, if they are made (`RAFT_TRACING_*`).
    pub traces: Option<Traces>,
    /// Whether systemd waits for a notification (`NOTIFY_SOCKET`).
    pub notifies_systemd: bool,
    /// Settings that are valid but probably not intended, one line each for the log.
    pub warnings: Vec<String>,
}

impl FullConfig {
    /// The configuration in `pairs`, under the memory limit of this process's cgroup.
    pub(crate) fn for_this_process(
        pairs: impl Iterator<Item = (OsString, OsString)>,
    ) -> Result<Self, Faults> {
        let memory_limit = cgroup::memory_limit(|path| std::fs::read_to_string(path).ok());
        Self::read(pairs, memory_limit)
    }

    fn read(
        pairs: impl Iterator<Item = (OsString, OsString)>,
        cgroup_limit: Option<u64>,
    ) -> Result<Self, Faults> {
        let mut reader = Reader::new(Environment::collect(pairs));
        let read = check::read(&mut reader, cgroup_limit);
        if reader.faults.is_empty() {
            Ok(read.expect("a missing value leaves a fault"))
        } else {
            Err(Faults::new(reader.faults))
        }
    }
}

impl Config {
    /// The configuration in this process's environment, under the memory limit of its cgroup.
    ///
    /// This struct has no field for some variables, such as `RAFT_GATEWAY` and `RAFT_ARCHIVE_URL`.
    /// If one is set, [`warnings`](Self::warnings) names it, and no node starts from the result.
    /// [`embed`](crate::embed) takes all variables.
    pub fn from_env() -> Result<Self, Faults> {
        FullConfig::from_env().map(FullConfig::into_view)
    }

    /// The configuration in `pairs` of name and value, as if they were the whole environment.
    pub fn from_pairs<N, V>(pairs: impl IntoIterator<Item = (N, V)>) -> Result<Self, Faults>
    where
        N: Into<OsString>,
        V: Into<OsString>,
    {
        FullConfig::from_pairs(pairs).map(FullConfig::into_view)
    }

    /// The variables that exist, in the order in which they are documented.
    pub const fn table() -> &'static [Variable] {
        &VARIABLES
    }

    /// The id of the cluster that the first members form, equal on all of its members and in their
    /// data directories. A node that joins gets it from the cluster.
    ///
    /// FNV-1a (64 bits) over a version tag, the token's length and bytes, and the ids of the first
    /// members in ascending order, each as eight little-endian bytes; then the 64-bit finaliser of
    /// murmur3, so that similar tokens give very different ids. Zero, which stands for "unset" on
    /// the wire, becomes one.
    ///
    /// Addresses are left out on purpose: a member may move, or be reached by different names from
    /// different places, without being refused. Two clusters with the same ids on one
    /// network are told apart by `RAFT_CLUSTER_TOKEN`.
    pub fn cluster_id(&self) -> u64 {
        self.cluster_id_of(&self.peers)
    }

    /// [`cluster_id`](Self::cluster_id), with `peers` as the first members.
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
        let is_default =
            |one: &Variable| one.name == "RAFT_CLUSTER_TOKEN" && one.default == self.cluster_token;
        !VARIABLES.iter().any(is_default)
    }

    /// Where this machine reaches the client port.
    pub fn client_loopback(&self) -> HostPort {
        reachable(self.client_listen)
    }

    /// The peer addresses of the other members that are configured, each once.
    pub fn other_members(&self) -> Vec<HostPort> {
        self.others_of(self.node_id, &self.peers, &self.join)
    }

    /// [`other_members`](Self::other_members) of the member `id`, which knows `peers` and `join`.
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
            // RAFT_JOIN may be the same on all machines.
            if *addr != self.peer_advertise && !found.contains(addr) {
                found.push(addr.clone());
            }
        }
        found
    }
}

/// The id of a member that is known only by its name, as etcd's are. Data directories contain it,
/// so it never changes. It has 48 bits, which a number in JSON holds exactly.
pub(crate) fn member_id(name: &str) -> NonZeroU64 {
    let mut hash = Fnv1a::new();
    hash.write(b"raft-node member 1");
    hash.write(name.as_bytes());
    NonZeroU64::new(hash.finish() >> 16).unwrap_or(NonZeroU64::MIN)
}

/// Where this machine reaches a listener: at its address, or at loopback if that stands for every
/// interface.
fn reachable(listen: SocketAddr) -> HostPort {
    let ip = match listen.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
        IpAddr::V6(ip) if ip.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
        ip => ip,
    };
    // An IPv6 address to listen at may have a zone, and one to dial has none.
    let address = SocketAddr::new(ip, 1).to_string().parse::<HostPort>();
    address.expect("an IP address and a port").with_port(listen.port())
}

/// The Fowler–Noll–Vo hash, variant 1a, of 64 bits: unlike the standard library's, it never
/// changes.
struct Fnv1a(u64);

impl Fnv1a {
    const fn new() -> Self {
        Self(0xcbf2_9ce4_8422_2325)
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }

    fn finish(&self) -> u64 {
        let mut hash = self.0;
        hash = (hash ^ (hash >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
        hash = (hash ^ (hash >> 33)).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
        hash ^ (hash >> 33)
    }
}

/// The fixed defaults of [`VARIABLES`]: written as a user would write them, read by the same code.
struct Defaults;

impl Provider for Defaults {
    fn metadata(&self) -> Metadata {
        Metadata::named("default")
    }

    fn data(&self) -> Result<Map<Profile, Dict>, figment::Error> {
        let values = VARIABLES
            .iter()
            .filter_map(|variable| Some((variable.name.to_owned(), variable.fixed?.into())));
        Ok(Profile::Default.collect(values.collect::<Dict>()))
    }
}

/// Reads one variable at a time and collects the faults.
struct Reader {
    figment: Figment,
    set: BTreeMap<&'static str, String>,
    faults: Vec<Fault>,
    warnings: Vec<String>,
    has_notify_socket: bool,
}

impl Reader {
    fn new(environment: Environment) -> Self {
        let figment = Figment::from(Defaults).merge(&environment);
        let Environment { set, faults, warnings, has_notify_socket } = environment;
        Self { figment, set, faults, warnings, has_notify_socket }
    }

    /// Parses `name` with `parse`, whose error says what it expected. `None` if the variable is
    /// unset and has no fixed default, or if it is invalid, which records a fault.
    fn get<T>(
        &mut self,
        name: &'static str,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Option<T> {
        let raw = self.raw(name)?;
        match parse(&raw) {
            Ok(value) => Some(value),
            Err(expected) => {
                self.fault(name, expected);
                None
            }
        }
    }

    /// The value of `name`, or else its fixed default.
    fn raw(&self, name: &str) -> Option<String> {
        self.figment.extract_inner(name).ok()
    }

    fn is_set(&self, name: &str) -> bool {
        self.set.contains_key(name)
    }

    /// Whether an address in `name` is a URL with this scheme.
    fn has_scheme(&self, name: &str, scheme: &str) -> bool {
        let start = format!("{scheme}://");
        self.set.get(name).is_some_and(|raw| raw.to_ascii_lowercase().contains(&start))
    }

    /// Records a fault: the value of `name` is not what was `expected`.
    fn fault(&mut self, name: &str, expected: impl Into<String>) {
        let raw = self.raw(name).unwrap_or_default();
        let fault = Fault::new(name, &raw, expected);
        self.faults.push(if self.is_set(name) { fault } else { fault.of_default() });
    }
}

#[cfg(test)]
mod spelling_tests;
#[cfg(test)]
mod tests;
