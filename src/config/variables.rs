//! The table of all variables: names, defaults and descriptions.

/// One environment variable.
#[derive(Clone, Copy, Debug)]
pub struct Variable {
    /// Its full name.
    pub name: &'static str,
    /// The default as documented.
    pub default: &'static str,
    /// The default as a parsable value. `None` if there is none, or it depends on other variables.
    pub(super) fixed: Option<&'static str>,
    pub(super) kind: Kind,
    /// The description, with the unit.
    pub(crate) meaning: &'static str,
}

/// The normalisation of a value before it is parsed.
#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    /// Strips surrounding blanks and matching quotes.
    Text,
    /// Like `Text`, and every word for "off" counts as unset.
    Switch,
    /// Strips blanks only: quotes are valid in the value.
    Literal,
    /// Strips blanks and quotes, unless a path with exactly those characters exists. A URL is
    /// rejected.
    Path,
    /// Like `Path`, but the value may be the URL of an archive.
    PathOrUrl,
    /// Strips nothing. The value never appears in a message.
    Secret,
}

impl Variable {
    const fn of_kind(self, kind: Kind) -> Self {
        Self { kind, ..self }
    }
}

const fn fixed(name: &'static str, default: &'static str, meaning: &'static str) -> Variable {
    Variable { name, default, fixed: Some(default), kind: Kind::Text, meaning }
}

const fn derived(name: &'static str, default: &'static str, meaning: &'static str) -> Variable {
    Variable { name, default, fixed: None, kind: Kind::Text, meaning }
}

const fn path(name: &'static str, default: &'static str, meaning: &'static str) -> Variable {
    derived(name, default, meaning).of_kind(Kind::Path)
}

const fn path_or_url(name: &'static str, default: &'static str, meaning: &'static str) -> Variable {
    derived(name, default, meaning).of_kind(Kind::PathOrUrl)
}

/// Every variable, in the order in which they are documented.
pub static VARIABLES: [Variable; 105] = [
    fixed(
        "RAFT_NODE_ID",
        "1",
        "the id of this member: a positive integer, never reused; or `auto`",
    ),
    derived("RAFT_NODE_NAME", "node<ID>", "the name that `member list` shows: any printable text"),
    derived(
        "RAFT_PEERS",
        "itself alone",
        "the initial members, with the same ids on all of them: \
         `1=node1:5001,2=node2:5001,3=node3:5001`",
    ),
    derived(
        "RAFT_JOIN",
        "unset",
        "peer addresses of a running cluster; a node that is not in RAFT_PEERS joins it",
    ),
    derived(
        "RAFT_REPLACES",
        "unset",
        "with RAFT_JOIN: the id of a dead member that this one replaces",
    ),
    fixed(
        "RAFT_ROLE",
        "voter",
        "with RAFT_JOIN: `replica` joins as a member that serves clients and never votes",
    ),
    fixed(
        "RAFT_REPLICA_MAX_LAG",
        "0",
        "a replica whose data may be older than this refuses stale reads, and is not ready; `0`: \
         no limit",
    ),
    fixed("RAFT_PEER_LISTEN", "127.0.0.1:5001", "the listen addresses of the peer port"),
    derived(
        "RAFT_PEER_ADVERTISE",
        "its entry in RAFT_PEERS, else the listen address",
        "`host:port` at which the other members reach this one",
    ),
    derived(
        "RAFT_PEER_OVERRIDES",
        "unset",
        "where this member dials others, instead of their addresses in the log: `2=node2:5001`",
    ),
    fixed(
        "RAFT_CLIENT_LISTEN",
        "127.0.0.1:2379",
        "the listen addresses for clients, also `unix://PATH`; with TLS, one that begins with \
         `http://` stays plain",
    ),
    derived(
        "RAFT_CLIENT_ADVERTISE",
        "the first listen address; the host of RAFT_PEER_ADVERTISE replaces `0.0.0.0`",
        "the addresses at which clients reach this member, as `member list` shows them",
    ),
    derived(
        "RAFT_METRICS_LISTEN",
        "unset",
        "listen addresses for probes and metrics only: plain HTTP, unless one begins with \
         `https://`",
    ),
    derived(
        "RAFT_ALLOWED_HOSTS",
        "unset",
        "further host names under which browsers may call the client port: `etcd.example.com`, or \
         `*`",
    ),
    derived(
        "RAFT_ALLOWED_ORIGINS",
        "any origin on a host in RAFT_ALLOWED_HOSTS",
        "the origins whose pages may call the client port: `https://app.example.com:8443`, or `*`",
    ),
    derived(
        "RAFT_PLAIN_HTTP_HOSTS",
        "any",
        "the only host names under which HTTP without TLS is served; gRPC is served under any",
    ),
    fixed(
        "RAFT_GATEWAY",
        "true",
        "whether calls in JSON are served; the console needs them for keys and actions",
    ),
    path("RAFT_DATA_DIR", "data/<name>", "the directory for the log, the votes and the snapshots"),
    fixed(
        "RAFT_CLUSTER_TOKEN",
        "raft",
        "a name that distinguishes clusters; part of the cluster id",
    )
    .of_kind(Kind::Literal),
    fixed(
        "RAFT_BOOTSTRAP",
        "all",
        "how many initial members must report an empty directory before a new cluster forms: \
         `all` or `majority`; with `never`, no new cluster forms",
    ),
    fixed(
        "RAFT_BOOTSTRAP_SHARED",
        "false",
        "whether all members get the same RAFT_BOOTSTRAP; a node outside RAFT_PEERS then joins \
         only with `never`",
    ),
    path(
        "RAFT_POD_VOLUME",
        "unset",
        "in a StatefulSet: the volume that holds the data directory; the pod then finds its own id",
    ),
    derived("RAFT_POD_UID", "unset", "with RAFT_POD_VOLUME: the pod's `metadata.uid`"),
    derived(
        "RAFT_POD_INITIAL_REPLICAS",
        "unset",
        "with RAFT_POD_VOLUME: how many pods form a new cluster; part of the cluster id",
    ),
    path_or_url(
        "RAFT_RESTORE",
        "unset",
        "a backup with which a new cluster starts, on all initial members: a file of `etcdctl \
         snapshot save`, or an archive as `URL?revision=NUMBER`",
    ),
    fixed(
        "RAFT_RESTORE_BUMP_REVISION",
        "auto",
        "in a restore, `auto` continues above every earlier revision, and a number is added to \
         the backup's revision; with `0`, revisions go back as in etcd",
    ),
    fixed(
        "RAFT_RESTORE_SKIP_HASH_CHECK",
        "false",
        "whether a database file without a hash is restored, such as etcd's `member/snap/db`",
    ),
    path(
        "RAFT_ETCD_DATA_DIR",
        "unset",
        "etcd's data directory, which holds `member/`: imported once, if RAFT_DATA_DIR has no \
         data",
    ),
    path(
        "RAFT_ETCD_WAL_DIR",
        "`member/wal` in RAFT_ETCD_DATA_DIR",
        "the directory of etcd's log, if etcd ran with `--wal-dir`",
    ),
    derived(
        "RAFT_FORCE_NEW_CLUSTER",
        "unset",
        "makes this member continue alone after the loss of a majority; set `true` first, and the \
         member prints the value that confirms the step",
    )
    .of_kind(Kind::Switch),
    path("RAFT_BACKUP_DIR", "unset", "the directory for scheduled backups"),
    fixed("RAFT_BACKUP_INTERVAL_MS", "3600000", "milliseconds between the backups of this member"),
    fixed("RAFT_BACKUP_KEEP", "24", "how many backups of this member are kept"),
    path_or_url(
        "RAFT_ARCHIVE_URL",
        "unset",
        "turns the archive on: a directory, or `s3://`, `gs://` or `az://` with `BUCKET/PREFIX`",
    ),
    fixed("RAFT_ARCHIVE_INTERVAL_MS", "5000", "milliseconds between the uploads to the archive"),
    fixed("RAFT_ARCHIVE_RETENTION", "7d", "how far back the archive restores"),
    fixed(
        "RAFT_ARCHIVE_VERIFY_INTERVAL_MS",
        "21600000",
        "milliseconds between the leader's verifications of the archive",
    ),
    path(
        "RAFT_ARCHIVE_KEY_FILE",
        "unset",
        "the keys of the archive, one on each line; the first key encrypts",
    ),
    fixed(
        "RAFT_ARCHIVE_METADATA_CREDENTIALS",
        "false",
        "whether the archive may get credentials from the cloud's metadata address",
    ),
    fixed("RAFT_HEARTBEAT_INTERVAL_MS", "50", "milliseconds between a leader's heartbeats"),
    fixed(
        "RAFT_ELECTION_TIMEOUT_MIN_MS",
        "150",
        "the shortest election timeout, in milliseconds: at least two heartbeat intervals",
    ),
    derived(
        "RAFT_ELECTION_TIMEOUT_MAX_MS",
        "`300`, or twice the shortest if that needs more",
        "the longest election timeout: at least a heartbeat interval more than the shortest",
    ),
    fixed(
        "RAFT_PREFERRED_LEADER",
        "false",
        "this member asks for leadership after its start, and when it regains contact",
    )
    .of_kind(Kind::Switch),
    derived(
        "RAFT_LEADER_PRIORITY",
        "`1`, or `100` for a preferred leader",
        "leadership goes to the ready voter with the highest; `0`: this member transfers it \
         at once",
    ),
    derived(
        "RAFT_MEMORY_LIMIT_BYTES",
        "the limit of the cgroup",
        "the memory that this member has; the defaults of the quota and of all budgets follow \
         it; `0`: no limit",
    ),
    fixed("RAFT_QUOTA_BYTES", "2GiB", "the size of the data at which writes are refused"),
    fixed(
        "RAFT_LOG_CACHE_BYTES",
        "64MiB",
        "the log kept in memory for followers that lag; those further behind get a snapshot",
    ),
    fixed("RAFT_MAX_REQUEST_BYTES", "1536KiB", "the largest request of a client"),
    fixed(
        "RAFT_MAX_TXN_OPS",
        "128",
        "the maximum number of comparisons in a transaction, and of operations in each branch",
    ),
    fixed(
        "RAFT_RESPONSE_MEMORY_BYTES",
        "512MiB",
        "memory for all large responses in progress; a single one may use half of it",
    ),
    fixed(
        "RAFT_WATCH_PROGRESS_INTERVAL_MS",
        "600000",
        "milliseconds between progress notifications to idle watches that requested them",
    ),
    fixed(
        "RAFT_AUTO_COMPACTION_MODE",
        "periodic",
        "the unit of RAFT_AUTO_COMPACTION_RETENTION: `periodic` for time, `revision` for revisions",
    ),
    fixed(
        "RAFT_AUTO_COMPACTION_RETENTION",
        "0",
        "how long automatic compaction keeps old versions: hours, `30m`, or a number of revisions; \
         `0`: no compaction",
    ),
    fixed(
        "RAFT_CORRUPT_CHECK_INTERVAL_MS",
        "600000",
        "milliseconds between comparisons of all members' data, which take seconds; `0`: none",
    ),
    fixed(
        "RAFT_SCRUB_INTERVAL_MS",
        "86400000",
        "milliseconds between searches for damage in the data directory; `0`: none",
    ),
    fixed(
        "RAFT_REQUEST_MEMORY_BYTES",
        "256MiB",
        "memory for calls in progress, and the same amount for streams",
    ),
    fixed(
        "RAFT_WATCH_MEMORY_BYTES",
        "768MiB",
        "memory for all watches; each counts with 512 bytes and its keys",
    ),
    fixed(
        "RAFT_CLIENT_THREADS",
        "0",
        "worker threads of the client port; `0`: one less than the cores, from one to four",
    ),
    fixed(
        "RAFT_CLIENT_CONNECTIONS_MAX",
        "65536",
        "connections to the client port; the limit of open files may allow fewer",
    ),
    fixed(
        "RAFT_CLIENT_CONNECTIONS_PER_ADDRESS",
        "32768",
        "connections to the client port from one address; further ones are closed",
    ),
    fixed(
        "RAFT_CLIENT_CONNECTIONS_PER_S",
        "1000",
        "new connections per second to the client port, after the first 4096; others wait",
    ),
    fixed(
        "RAFT_CLIENT_REQUESTS_PER_CONNECTION",
        "32768",
        "requests in progress on one connection to the client port; further ones wait in the \
         client",
    ),
    fixed(
        "RAFT_CLIENT_OPENING_TIMEOUT_MS",
        "10000",
        "milliseconds for the first bytes of a connection and, with TLS, its handshake",
    ),
    fixed(
        "RAFT_CLIENT_UNREAD_TIMEOUT_MS",
        "30000",
        "milliseconds after which a connection is closed if its client reads nothing",
    ),
    fixed(
        "RAFT_SHUTDOWN_GRACE_MS",
        "5000",
        "the longest time that a shutdown may take, in milliseconds",
    ),
    fixed(
        "RAFT_LOG",
        "info",
        "the log level, for all modules or for single ones: `info`, or \
         `warn,raft_node::raft=debug`; if unset, RUST_LOG counts",
    ),
    fixed("RAFT_LOG_FORMAT", "text", "`text` or `json`"),
    fixed(
        "RAFT_LOG_OUTPUTS",
        "stderr",
        "where the log goes: a list of `stderr`, `stdout` and files, which are appended to",
    ),
    fixed(
        "RAFT_SLOW_REQUEST_MS",
        "300",
        "the duration in milliseconds from which a request is logged as slow; `0`: none",
    ),
    derived(
        "RAFT_TRACING_ADDRESS",
        "unset",
        "`host:port` of a collector for traces of requests: OTLP over gRPC, without TLS",
    ),
    fixed(
        "RAFT_TRACING_SAMPLES_PER_MILLION",
        "0",
        "how many of a million requests are traced, if the caller does not decide",
    ),
    fixed("RAFT_TRACING_SERVICE_NAME", "raft-node", "the service name in traces"),
    fixed(
        "RAFT_AUTH_TOKEN",
        "simple",
        "the tokens that logins return: `simple` for tokens signed by the cluster, `none`, or \
         `jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE,ttl=5m`",
    ),
    fixed(
        "RAFT_AUTH_TOKEN_TTL_MS",
        "300000",
        "milliseconds for which a simple token is valid after its last use",
    ),
    fixed("RAFT_BCRYPT_COST", "10", "the cost of hashing a password; each step doubles the time"),
    derived(
        "RAFT_ROOT_PASSWORD",
        "unset",
        "the password of the user `root`; the member turns authentication on, and serves no \
         client while it is off",
    )
    .of_kind(Kind::Secret),
    path(
        "RAFT_ROOT_PASSWORD_FILE",
        "unset",
        "a file with that password, instead of the variable; a final line end is dropped",
    ),
    path(
        "RAFT_AUDIT_LOG",
        "unset",
        "the file for the audit log of administrative calls; `-`: standard output",
    ),
    path("RAFT_TLS_CERT_FILE", "unset", "the certificate of the client port, in PEM; turns TLS on"),
    path("RAFT_TLS_KEY_FILE", "unset", "the key of this certificate, in PEM"),
    fixed(
        "RAFT_TLS_SELF_SIGNED",
        "false",
        "instead of these files, the member makes a certificate at each start; turns TLS on",
    )
    .of_kind(Kind::Switch),
    path("RAFT_TLS_CA_FILE", "unset", "the CAs that sign clients' certificates, in PEM"),
    derived(
        "RAFT_TLS_CLIENT_AUTH",
        "`required` with RAFT_TLS_CA_FILE, else `none`",
        "whether clients need a certificate: `none`, `optional` or `required`",
    ),
    fixed(
        "RAFT_TLS_CERT_USERS",
        "true",
        "whether the common name of a client's certificate is its user",
    ),
    derived(
        "RAFT_TLS_ALLOWED_CN",
        "any",
        "accepted common names; a client's certificate must have one of them",
    )
    .of_kind(Kind::Literal),
    derived(
        "RAFT_TLS_ALLOWED_HOSTNAMES",
        "any",
        "accepted host names or addresses; a client's certificate must be valid for one of them",
    ),
    path("RAFT_TLS_CRL_FILE", "unset", "revoked certificates of clients, in PEM or DER"),
    fixed("RAFT_TLS_MIN_VERSION", "1.2", "the lowest version of TLS for clients: `1.2` or `1.3`"),
    fixed("RAFT_TLS_MAX_VERSION", "1.3", "the highest version of TLS for clients"),
    derived(
        "RAFT_TLS_CIPHER_SUITES",
        "all",
        "the cipher suites of TLS 1.2 for clients, by IANA's names; those of TLS 1.3 are always \
         offered",
    ),
    path(
        "RAFT_PEER_TLS_CERT_FILE",
        "unset",
        "this member's certificate for the peer port, valid for its host and for \
         `<ID>.raft-node.internal`; turns TLS on",
    ),
    path("RAFT_PEER_TLS_KEY_FILE", "unset", "the key of this certificate, in PEM"),
    fixed(
        "RAFT_PEER_TLS_SELF_SIGNED",
        "false",
        "instead of these files and a CA: TLS between members that encrypts, but authenticates \
         nobody",
    )
    .of_kind(Kind::Switch),
    path("RAFT_PEER_TLS_CA_FILE", "unset", "the CAs that sign all members' certificates, in PEM"),
    derived("RAFT_PEER_TLS_ALLOWED_CN", "any", "the same as RAFT_TLS_ALLOWED_CN, for members")
        .of_kind(Kind::Literal),
    derived(
        "RAFT_PEER_TLS_ALLOWED_HOSTNAMES",
        "any",
        "the same as RAFT_TLS_ALLOWED_HOSTNAMES, for members",
    ),
    path("RAFT_PEER_TLS_CRL_FILE", "unset", "revoked certificates of members, in PEM or DER"),
    fixed("RAFT_PEER_TLS_MIN_VERSION", "1.2", "the lowest version of TLS between members"),
    fixed("RAFT_PEER_TLS_MAX_VERSION", "1.3", "the highest version of TLS between members"),
    derived(
        "RAFT_PEER_TLS_CIPHER_SUITES",
        "all",
        "the same as RAFT_TLS_CIPHER_SUITES, for members",
    ),
    fixed(
        "RAFT_PEER_TLS_IDENTITY",
        "id",
        "what a member's certificate must be valid for: its `id` (`<ID>.raft-node.internal`), or \
         the `host` of its peer address",
    ),
    path(
        "RAFT_PEER_TLS_CLIENT_CERT_FILE",
        "RAFT_PEER_TLS_CERT_FILE",
        "the certificate with which this member dials the others",
    ),
    path("RAFT_PEER_TLS_CLIENT_KEY_FILE", "unset", "the key of that certificate, in PEM"),
    fixed(
        "RAFT_PEER_TLS_CALLER_NAMES",
        "required",
        "whether a caller's certificate must name its member: `required`, `optional` (only if it \
         names any host) or `ignored`",
    ),
    path(
        "RAFT_PEER_SECRET_FILE",
        "unset",
        "a secret that all members share; callers of the peer port without it are refused",
    ),
];
