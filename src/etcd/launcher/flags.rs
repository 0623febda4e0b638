//! The table of all flags of etcd 3.4 to 3.6, and how each is treated.

use std::fmt;

/// etcd 3.6 dropped this prefix from the names of many flags. Either name is accepted.
const EXPERIMENTAL: &str = "experimental-";

/// Flags that are treated alike.
pub(super) struct Row {
    /// Space-separated flag names. A name that ends in `=` takes a value; the others are switches.
    names: &'static str,
    pub(super) treatment: Treatment,
}

#[derive(Clone, Copy)]
pub(super) struct Flag {
    pub(super) name: &'static str,
    pub(super) takes_value: bool,
    pub(super) treatment: Treatment,
}

#[derive(Clone, Copy)]
pub(super) enum Treatment {
    /// The flag's value is copied to this variable.
    Copied(&'static str),
    /// An integer. 0 selects the default, and a negative value means no limit.
    Number(Bounded),
    /// A Go duration, which is converted to milliseconds. 0 selects the default.
    Duration(Bounded),
    /// Custom code translates the flag to these variables. The string is a remark for the help
    /// text.
    Derived(&'static [&'static str], &'static str),
    /// The flag has no effect in raft-node, for the given reason.
    Ignored(&'static str),
    /// The flag is an error unless it is off, because ignoring it would weaken security or lose
    /// data.
    Refused(&'static str),
}

/// A variable and its valid range. A value outside the range is clamped, with a warning.
#[derive(Clone, Copy)]
pub(super) struct Bounded {
    pub(super) variable: &'static str,
    pub(super) min: u64,
    pub(super) max: u64,
}

impl Row {
    pub(super) fn flags(&self) -> impl Iterator<Item = Flag> {
        self.names.split(' ').map(|name| Flag {
            name: name.trim_end_matches('='),
            takes_value: name.ends_with('='),
            treatment: self.treatment,
        })
    }
}

impl Treatment {
    pub(super) fn sets(self, variable: &str) -> bool {
        match self {
            Self::Copied(target) => target == variable,
            Self::Number(bounded) | Self::Duration(bounded) => bounded.variable == variable,
            Self::Derived(variables, _) => variables.contains(&variable),
            Self::Ignored(_) | Self::Refused(_) => false,
        }
    }
}

/// Describes how the launcher treats a flag, in Markdown.
impl fmt::Display for Treatment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Copied(variable) => write!(f, "`{variable}`"),
            Self::Number(Bounded { variable, min, max })
            | Self::Duration(Bounded { variable, min, max }) => {
                write!(f, "`{variable}`, limited to {min} to {max}")
            }
            Self::Derived([], remark) => f.write_str(remark),
            Self::Derived(variables, "") => write!(f, "`{}`", variables.join("`, `")),
            Self::Derived(variables, remark) => write!(f, "`{}`: {remark}", variables.join("`, `")),
            Self::Ignored(reason) => write!(f, "ignored: {reason}"),
            Self::Refused(reason) => write!(f, "refused: {reason}"),
        }
    }
}

pub(super) fn all() -> impl Iterator<Item = Flag> {
    TABLE.iter().flat_map(Row::flags)
}

pub(super) fn find(name: &str) -> Option<Flag> {
    let name = name.strip_prefix(EXPERIMENTAL).unwrap_or(name);
    all().find(|flag| flag.name == name)
}

const fn copied(names: &'static str, variable: &'static str) -> Row {
    Row { names, treatment: Treatment::Copied(variable) }
}

const fn number(names: &'static str, variable: &'static str, min: u64, max: u64) -> Row {
    Row { names, treatment: Treatment::Number(Bounded { variable, min, max }) }
}

const fn duration(names: &'static str, variable: &'static str, min: u64, max: u64) -> Row {
    Row { names, treatment: Treatment::Duration(Bounded { variable, min, max }) }
}

const fn derived(names: &'static str, to: &'static [&'static str], remark: &'static str) -> Row {
    Row { names, treatment: Treatment::Derived(to, remark) }
}

const fn ignored(names: &'static str, reason: &'static str) -> Row {
    Row { names, treatment: Treatment::Ignored(reason) }
}

const fn refused(names: &'static str, reason: &'static str) -> Row {
    Row { names, treatment: Treatment::Refused(reason) }
}

const HOUR_MS: u64 = 3_600_000;
const CLIENT_TLS: &str = "only if a client or metrics URL is https";
const CLIENT_CA: &str = "only with an https URL and `--trusted-ca-file`";
const PEER_TLS: &str = "only if the peer URL is https and `--peer-cert-file` is set";
const ANY_TLS: &str = "only for ports with https";
const TRACING: &str = "only with `--enable-distributed-tracing`";

pub(super) static TABLE: &[Row] = &[
    derived(
        "config-file=",
        &[],
        "the member reads this file, and ignores all other flags and `ETCD_*` variables",
    ),
    derived("name=", &["RAFT_NODE_NAME", "RAFT_NODE_ID"], "`RAFT_NODE_ID` is set to `auto`"),
    derived(
        "data-dir=",
        &["RAFT_ETCD_DATA_DIR", "RAFT_DATA_DIR"],
        "the member's own files are in its subdirectory `raft-node`",
    ),
    derived(
        "wal-dir=",
        &["RAFT_ETCD_WAL_DIR"],
        "the import reads etcd's log from there; raft-node keeps its own in the data directory",
    ),
    derived(
        "initial-cluster=",
        &["RAFT_PEERS"],
        "if a member has several URLs, only the first is used",
    ),
    derived(
        "initial-cluster-state=",
        &["RAFT_JOIN", "RAFT_BOOTSTRAP"],
        "with `existing` the member joins, and never forms a cluster",
    ),
    derived("initial-cluster-token=", &["RAFT_CLUSTER_TOKEN"], ""),
    derived(
        "initial-advertise-peer-urls=",
        &["RAFT_PEER_ADVERTISE"],
        "the first URL is used, unless `--initial-cluster` lists another one for this member",
    ),
    derived(
        "listen-peer-urls=",
        &["RAFT_PEER_LISTEN"],
        "the member listens only on URLs with the scheme of its peers, and warns about the others",
    ),
    derived(
        "listen-client-urls= listen-client-http-urls=",
        &["RAFT_CLIENT_LISTEN"],
        "each URL serves both gRPC and HTTP, and may be a Unix socket",
    ),
    derived("advertise-client-urls=", &["RAFT_CLIENT_ADVERTISE"], ""),
    derived("listen-metrics-urls=", &["RAFT_METRICS_LISTEN"], ""),
    derived(
        "force-new-cluster",
        &["RAFT_FORCE_NEW_CLUSTER"],
        "the member prints a confirmation code; to proceed, set the variable to that code",
    ),
    derived("heartbeat-interval=", &["RAFT_HEARTBEAT_INTERVAL_MS"], ""),
    derived(
        "election-timeout=",
        &["RAFT_ELECTION_TIMEOUT_MIN_MS", "RAFT_ELECTION_TIMEOUT_MAX_MS"],
        "the flag sets the minimum; the maximum is higher by a third, or by one heartbeat interval \
         if that is more",
    ),
    number("quota-backend-bytes=", "RAFT_QUOTA_BYTES", 1 << 20, 1 << 40),
    number("max-request-bytes=", "RAFT_MAX_REQUEST_BYTES", 1 << 10, 16 << 20),
    number("max-txn-ops=", "RAFT_MAX_TXN_OPS", 1, 32 << 10),
    number("max-concurrent-streams=", "RAFT_CLIENT_REQUESTS_PER_CONNECTION", 100, 1_000_000),
    copied("auto-compaction-mode=", "RAFT_AUTO_COMPACTION_MODE"),
    derived(
        "auto-compaction-retention=",
        &["RAFT_AUTO_COMPACTION_RETENTION"],
        "in the mode `revision`, give a number without a unit. As in etcd, `1s` would keep a \
         billion revisions",
    ),
    duration(
        "watch-progress-notify-interval=",
        "RAFT_WATCH_PROGRESS_INTERVAL_MS",
        100,
        24 * HOUR_MS,
    ),
    duration("corrupt-check-time=", "RAFT_CORRUPT_CHECK_INTERVAL_MS", 1, 30 * 24 * HOUR_MS),
    derived("cert-file=", &["RAFT_TLS_CERT_FILE"], CLIENT_TLS),
    derived("key-file=", &["RAFT_TLS_KEY_FILE"], CLIENT_TLS),
    derived(
        "trusted-ca-file=",
        &["RAFT_TLS_CA_FILE"],
        "only with an https URL and `--cert-file`; clients then need a certificate",
    ),
    derived("client-cert-auth", &["RAFT_TLS_CERT_USERS"], CLIENT_CA),
    derived("client-crl-file=", &["RAFT_TLS_CRL_FILE"], CLIENT_CA),
    derived("client-cert-allowed-cn=", &["RAFT_TLS_ALLOWED_CN"], CLIENT_CA),
    derived("client-cert-allowed-hostname=", &["RAFT_TLS_ALLOWED_HOSTNAMES"], CLIENT_CA),
    derived(
        "auto-tls",
        &["RAFT_TLS_SELF_SIGNED"],
        "only if a client or metrics URL is https and `--cert-file` is not set",
    ),
    derived(
        "peer-cert-file=",
        &["RAFT_PEER_TLS_CERT_FILE", "RAFT_PEER_TLS_IDENTITY"],
        "only if the peer URL is https. `RAFT_PEER_TLS_IDENTITY` is set to `host`",
    ),
    derived("peer-key-file=", &["RAFT_PEER_TLS_KEY_FILE"], PEER_TLS),
    derived(
        "peer-client-cert-file=",
        &["RAFT_PEER_TLS_CLIENT_CERT_FILE", "RAFT_PEER_TLS_CALLER_NAMES"],
        "only if the peer URL is https and `--peer-cert-file` is set. \
         `RAFT_PEER_TLS_CALLER_NAMES` is set to `optional`",
    ),
    derived("peer-client-key-file=", &["RAFT_PEER_TLS_CLIENT_KEY_FILE"], PEER_TLS),
    derived(
        "peer-skip-client-san-verification",
        &["RAFT_PEER_TLS_CALLER_NAMES"],
        "with `--peer-client-cert-file`, the variable is set to `ignored`. A member never checks a \
         caller's source address",
    ),
    derived("peer-trusted-ca-file= peer-client-cert-auth", &["RAFT_PEER_TLS_CA_FILE"], PEER_TLS),
    derived("peer-crl-file=", &["RAFT_PEER_TLS_CRL_FILE"], PEER_TLS),
    derived("peer-cert-allowed-cn=", &["RAFT_PEER_TLS_ALLOWED_CN"], PEER_TLS),
    derived("peer-cert-allowed-hostname=", &["RAFT_PEER_TLS_ALLOWED_HOSTNAMES"], PEER_TLS),
    derived(
        "peer-auto-tls",
        &["RAFT_PEER_TLS_SELF_SIGNED"],
        "only if the peer URL is https and `--peer-cert-file` is not set",
    ),
    derived("cipher-suites=", &["RAFT_TLS_CIPHER_SUITES", "RAFT_PEER_TLS_CIPHER_SUITES"], ANY_TLS),
    derived("tls-min-version=", &["RAFT_TLS_MIN_VERSION", "RAFT_PEER_TLS_MIN_VERSION"], ANY_TLS),
    derived("tls-max-version=", &["RAFT_TLS_MAX_VERSION", "RAFT_PEER_TLS_MAX_VERSION"], ANY_TLS),
    derived(
        "cors=",
        &["RAFT_ALLOWED_ORIGINS", "RAFT_ALLOWED_HOSTS"],
        "by default, no origin is allowed",
    ),
    derived("host-whitelist=", &["RAFT_PLAIN_HTTP_HOSTS", "RAFT_ALLOWED_HOSTS"], ""),
    derived("enable-grpc-gateway", &["RAFT_GATEWAY"], ""),
    derived("auth-token=", &["RAFT_AUTH_TOKEN"], "an empty value becomes `none`"),
    derived("auth-token-ttl=", &["RAFT_AUTH_TOKEN_TTL_MS"], "at most 365 days"),
    derived("bcrypt-cost=", &["RAFT_BCRYPT_COST"], "a value outside 4 to 31 selects the default"),
    derived("log-level= debug", &["RAFT_LOG"], "`panic` and `fatal` become `error`"),
    derived(
        "log-format= logger=",
        &["RAFT_LOG_FORMAT"],
        "`zap` is JSON; without either flag the log is text",
    ),
    derived(
        "log-outputs= log-output=",
        &["RAFT_LOG_OUTPUTS"],
        "`default` and `systemd/journal` become `stderr`",
    ),
    duration("warning-unary-request-duration=", "RAFT_SLOW_REQUEST_MS", 1, HOUR_MS),
    derived(
        "enable-distributed-tracing distributed-tracing-address=",
        &["RAFT_TRACING_ADDRESS"],
        TRACING,
    ),
    derived("distributed-tracing-service-name=", &["RAFT_TRACING_SERVICE_NAME"], TRACING),
    derived("distributed-tracing-sampling-rate=", &["RAFT_TRACING_SAMPLES_PER_MILLION"], TRACING),
    derived(
        "discovery= discovery-srv= discovery-endpoints=",
        &[],
        "refused if the member has no data: list the members in `--initial-cluster` instead. If \
         the member has data, the flag has no effect, as in etcd",
    ),
    refused("proxy=", "there is no proxy mode, and no v2 API"),
    ignored(
        "enable-v2 enable-v2v3= v2-deprecation=",
        "there is no v2 API, and keys of etcd's v2 store are not imported",
    ),
    ignored(
        "proxy-failure-wait= proxy-refresh-interval= proxy-dial-timeout= proxy-write-timeout= \
         proxy-read-timeout=",
        "there is no proxy mode",
    ),
    ignored(
        "discovery-fallback= discovery-proxy= discovery-srv-name= discovery-token= \
         discovery-dial-timeout= discovery-request-timeout= discovery-keepalive-time= \
         discovery-keepalive-timeout= discovery-insecure-transport \
         discovery-insecure-skip-tls-verify discovery-cert= discovery-key= discovery-cacert= \
         discovery-user= discovery-password=",
        "there is no discovery",
    ),
    ignored(
        "snapshot-count= snapshot-catchup-entries= max-snapshots= max-wals=",
        "snapshots and the log follow the size of the data",
    ),
    ignored(
        "backend-batch-interval= backend-batch-limit= backend-bbolt-freelist-type= \
         bootstrap-defrag-threshold-megabytes= stop-grpc-service-on-defrag memory-mlock \
         txn-mode-write-with-shared-buffer",
        "there is no bbolt database",
    ),
    ignored("compaction-batch-limit= compaction-sleep-interval=", "compaction paces itself"),
    ignored(
        "initial-corrupt-check compact-hash-check-enabled compact-hash-check-time=",
        "checksums are verified at each start, and members compare their data regularly",
    ),
    ignored(
        "pre-vote strict-reconfig-check enable-lease-checkpoint enable-lease-checkpoint-persist \
         socket-reuse-address",
        "this is always on",
    ),
    ignored("unsafe-no-fsync", "every write is synced"),
    ignored("socket-reuse-port", "a port belongs to one process"),
    ignored("initial-election-tick-advance", "the first election needs no tuning"),
    ignored(
        "max-learners=",
        "the limit is 1, not counting replicas and members that are promoted automatically",
    ),
    ignored("feature-gates=", "there are no feature gates"),
    ignored("downgrade-check-time=", "there is no downgrade protocol"),
    ignored(
        "grpc-keepalive-min-time= grpc-keepalive-interval= grpc-keepalive-timeout= \
         raft-read-timeout= raft-write-timeout=",
        "connections have fixed keep-alives and time limits",
    ),
    ignored("client-cert-file= client-key-file=", "the JSON gateway needs no certificate"),
    ignored("self-signed-cert-validity=", "a self-signed certificate is made at each start"),
    ignored("metrics=", "all metrics are always served"),
    ignored("enable-pprof", "there is no Go profiler"),
    ignored(
        "enable-log-rotation log-rotation-config-json=",
        "a log file only grows: rotate it with logrotate's `copytruncate`",
    ),
    ignored("log-package-levels=", "`RAFT_LOG` sets the levels of modules"),
    ignored("warning-apply-duration=", "slow requests are logged as a whole"),
    ignored("distributed-tracing-instance-id=", "traces name the member"),
    ignored(
        "cluster-active-size cluster-remove-delay cluster-sync-interval config force \
         max-result-buffer max-retry-attempts peer-heartbeat-interval peer-election-timeout \
         retry-interval snapshot v vv test.coverprofile test.outputdir",
        "etcd ignores it too",
    ),
];
