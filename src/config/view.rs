//! [`Config`], the public subset of the settings. Users construct that struct, so a new field would
//! be a breaking change. The crate itself uses `NodeConfig`.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::path::PathBuf;

use crate::net::address::HostPort;
use crate::net::tls;

use super::addresses::{Endpoint, Sockets};
use super::archive::ArchiveAccess;
use super::node::{LogOutput, NodeConfig};
use super::role::Role;
use super::{
    Authentication, AutoCompaction, Backups, BootstrapPolicy, ClientLimits, Faults,
    ForceNewCluster, LogFormat, MemoryLimit, Peer, RootPassword, Traces, VARIABLES, Variable,
};

const NOT_CARRIED: &str = "`Config` cannot hold this value, so no node starts from this `Config`. \
                           Start the node with `raft_node::embed`, or run `raft-node`";

/// The validated settings of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// This member (`RAFT_NODE_ID`).
    pub node_id: NonZeroU64,
    /// Whether the id comes from the data directory or the cluster (`RAFT_NODE_ID=auto`). If so,
    /// `node_id` is only a provisional id, derived from the name.
    pub node_id_is_auto: bool,
    /// The human-readable name (`RAFT_NODE_NAME`).
    pub node_name: String,
    /// The initial members including this one, ascending by id (`RAFT_PEERS`). Empty if it joins.
    pub peers: Vec<Peer>,
    /// Peer addresses of the running cluster (`RAFT_JOIN`), through which a node without data
    /// joins. An initial member uses them only if it has lost its data.
    pub join: Vec<HostPort>,
    /// The member that this node replaces when it joins (`RAFT_REPLACES`).
    pub replaces: Option<NonZeroU64>,
    /// Peer addresses that override those in the log (`RAFT_PEER_OVERRIDES`).
    pub peer_overrides: Vec<Peer>,
    /// Where the peer port is bound (`RAFT_PEER_LISTEN`).
    pub peer_listen: SocketAddr,
    /// Where the other members reach this one (`RAFT_PEER_ADVERTISE`).
    pub peer_advertise: HostPort,
    /// The main listen address of the client port (`RAFT_CLIENT_LISTEN`). If both plain and TLS
    /// addresses are listed for TCP, this is a TLS address.
    pub client_listen: SocketAddr,
    /// The other addresses in `RAFT_CLIENT_LISTEN`.
    pub more_client_listen: Vec<Endpoint<SocketAddr>>,
    /// Where clients reach `client_listen` (`RAFT_CLIENT_ADVERTISE`).
    pub client_advertise: HostPort,
    /// The other addresses in `RAFT_CLIENT_ADVERTISE`.
    pub more_client_advertise: Vec<Endpoint<HostPort>>,
    /// The listen addresses that serve only probes and metrics (`RAFT_METRICS_LISTEN`).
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
    /// The number added to the backup's revision (`RAFT_RESTORE_BUMP_REVISION`). Zero stands for
    /// `auto`.
    pub restore_bump_revision: u64,
    /// etcd's data directory (`RAFT_ETCD_DATA_DIR`). Its data are imported only once.
    pub etcd_data_dir: Option<PathBuf>,
    /// etcd's WAL directory, if it is outside etcd's data directory (`RAFT_ETCD_WAL_DIR`).
    pub etcd_wal_dir: Option<PathBuf>,
    /// Whether a member continues without the others (`RAFT_FORCE_NEW_CLUSTER`).
    pub force_new_cluster: Option<ForceNewCluster>,
    /// Where backups go, if they are made (`RAFT_BACKUP_*`).
    pub backups: Option<Backups>,
    /// The token from which, together with the initial member ids, the cluster id is derived
    /// (`RAFT_CLUSTER_TOKEN`).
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
    /// The root password, with which a new cluster turns authentication on.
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

impl Config {
    /// The configuration in this process's environment, under the memory limit of its cgroup.
    ///
    /// This struct has no field for some variables, such as `RAFT_GATEWAY` and `RAFT_ARCHIVE_URL`.
    /// If one is set, [`warnings`](Self::warnings) names it, and no node starts from the result.
    /// [`embed`](crate::embed) takes all variables.
    pub fn from_env() -> Result<Self, Faults> {
        NodeConfig::from_env().map(|all| all.view())
    }

    /// The configuration in `pairs` of name and value, as if they were the whole environment.
    pub fn from_pairs<N, V>(pairs: impl IntoIterator<Item = (N, V)>) -> Result<Self, Faults>
    where
        N: Into<OsString>,
        V: Into<OsString>,
    {
        NodeConfig::from_pairs(pairs).map(|all| all.view())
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
        NodeConfig::with_defaults(self).cluster_id_of(&self.peers)
    }

    /// Where this machine reaches the client port.
    pub fn client_loopback(&self) -> HostPort {
        NodeConfig::with_defaults(self).client_loopback()
    }

    /// The peer addresses of the other members that are configured, each once.
    pub fn other_members(&self) -> Vec<HostPort> {
        NodeConfig::with_defaults(self).other_members()
    }
}

/// Builds a struct from the fields that it has in common with `$from`, and from the `$rest`.
macro_rules! with_common_fields {
    ($to:ident, $from:ident, { $($rest:tt)* }) => {
        with_common_fields!($to, $from, { $($rest)* },
            node_id node_id_is_auto node_name peers join replaces peer_overrides peer_listen
            peer_advertise client_listen more_client_listen client_advertise more_client_advertise
            metrics_listen allowed_hosts client_tls peer_tls client_tls_options peer_tls_options
            peer_secret_file data_dir bootstrap restore restore_bump_revision etcd_data_dir
            etcd_wal_dir force_new_cluster backups cluster_token heartbeat_interval_ms
            election_timeout_min_ms election_timeout_max_ms memory_limit quota_bytes log_cache_bytes
            max_request_bytes max_txn_ops watch_progress_interval_ms corrupt_check_interval_ms
            scrub_interval_ms client_threads client_limits auto_compaction authentication
            root_password response_memory_bytes shutdown_grace_ms log_filter log_format
            slow_request_ms traces notifies_systemd warnings)
    };
    ($to:ident, $from:ident, { $($rest:tt)* }, $($field:ident)+) => {
        $to { $($field: Clone::clone(&$from.$field),)+ $($rest)* }
    };
}

impl NodeConfig {
    /// Converts a public [`Config`] to the full settings. Fails if a variable was set that `Config`
    /// cannot hold, so that no node silently runs without an access restriction or an archive.
    pub(crate) fn of_view(config: &Config) -> Result<Self, String> {
        let lacking = config.warnings.iter().filter(|warning| warning.ends_with(NOT_CARRIED));
        let lacking: Vec<&str> = lacking.map(String::as_str).collect();
        if lacking.is_empty() { Ok(Self::with_defaults(config)) } else { Err(lacking.join("\n")) }
    }

    /// Takes the settings in `config`, and uses defaults for those that [`Config`] cannot hold.
    pub(crate) fn with_defaults(config: &Config) -> Self {
        with_common_fields!(Self, config, {
            role: Role::voter(config.preferred_leader),
            pod: None,
            is_bootstrap_shared: false,
            restore_bump_is_auto: config.restore_bump_revision == 0,
            skips_hash_check: false,
            more_peer_listen: Vec::new(),
            client_sockets: Sockets::NONE,
            has_gateway: true,
            allowed_origins: None,
            plain_http_hosts: None,
            has_tokens: true,
            archiving: None,
            archive_access: ArchiveAccess::default(),
            log_outputs: vec![LogOutput::StandardError],
        })
    }

    /// Converts to the public [`Config`], with a warning for each set variable that it cannot hold.
    pub(super) fn view(&self) -> Config {
        let preferred_leader = self.role.priority == Role::voter(true).priority;
        let mut config = with_common_fields!(Config, self, { preferred_leader });
        // `Config` has no field for `log_outputs`, but that needs no warning: a program that uses
        // `Config` sets up logging itself.
        let kept = Self { log_outputs: self.log_outputs.clone(), ..Self::with_defaults(&config) };
        let differences = [
            ("RAFT_ROLE", self.role.joins_as_replica),
            ("RAFT_REPLICA_MAX_LAG", self.role.lag_max.is_some()),
            ("RAFT_LEADER_PRIORITY", self.role.priority != kept.role.priority),
            ("RAFT_POD_VOLUME", self.pod.is_some()),
            ("RAFT_BOOTSTRAP_SHARED", self.is_bootstrap_shared),
            ("RAFT_RESTORE_BUMP_REVISION", self.restore_bump_is_auto != kept.restore_bump_is_auto),
            ("RAFT_RESTORE_SKIP_HASH_CHECK", self.skips_hash_check),
            ("RAFT_PEER_LISTEN", !self.more_peer_listen.is_empty()),
            ("RAFT_CLIENT_LISTEN or _ADVERTISE", self.client_sockets != kept.client_sockets),
            ("RAFT_GATEWAY", !self.has_gateway),
            ("RAFT_ALLOWED_ORIGINS", self.allowed_origins.is_some()),
            ("RAFT_PLAIN_HTTP_HOSTS", self.plain_http_hosts.is_some()),
            ("RAFT_AUTH_TOKEN", !self.has_tokens),
            ("RAFT_ARCHIVE_URL", self.archiving.is_some()),
            ("RAFT_ARCHIVE_KEY_FILE", self.archive_access.key_file.is_some()),
            ("RAFT_ARCHIVE_METADATA_CREDENTIALS", self.archive_access.uses_metadata),
        ];
        let lacking = differences.into_iter().filter_map(|(name, is_lost)| is_lost.then_some(name));
        let mut lacking: Vec<_> = lacking.collect();
        // Fall back to a generic warning if the conversion loses a setting that `differences` does
        // not cover.
        if lacking.is_empty() && *self != kept {
            lacking.push("a variable");
        }
        config.warnings.extend(lacking.iter().map(|name| format!("{name}: {NOT_CARRIED}")));
        config
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LISTEN: &str = "RAFT_CLIENT_LISTEN";

    #[test]
    fn default_settings_round_trip_through_the_public_config() {
        let all = NodeConfig::from_pairs([("RAFT_PREFERRED_LEADER", "true")]).unwrap();
        assert_eq!(NodeConfig::of_view(&all.view()), Ok(all));
    }

    #[test]
    fn public_config_is_refused_when_it_has_no_field_for_a_configured_variable() {
        let started = |pair| NodeConfig::of_view(&Config::from_pairs([pair]).unwrap());
        for (name, value) in [
            ("RAFT_ALLOWED_ORIGINS", "https://app.test"),
            ("RAFT_GATEWAY", "off"),
            ("RAFT_AUTH_TOKEN", "none"),
            ("RAFT_ARCHIVE_URL", "/archive"),
            ("RAFT_PLAIN_HTTP_HOSTS", "a.test"),
            ("RAFT_LEADER_PRIORITY", "5"),
            (LISTEN, "unix:///run/a.sock"),
        ] {
            let why = started((name, value)).unwrap_err();
            assert!(why.starts_with(name), "{why}");
        }
        for pair in [("RAFT_GATEWAY", "on"), ("RAFT_LOG_OUTPUTS", "stdout"), (LISTEN, ":1,:2")] {
            started(pair).unwrap();
        }
    }
}
