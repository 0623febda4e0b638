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
        "the id of this member, a positive integer that is never reused; `auto` derives the id \
         from RAFT_NODE_NAME",
    ),
    derived("RAFT_NODE_NAME", "node<ID>", "the name that `member list` shows: any printable text"),
    derived(
        "RAFT_PEERS",
        "only this member",
        "the ids and peer addresses of the initial members, such as \
         `1=node1:5001,2=node2:5001,3=node3:5001`; all members must list the same ids",
    ),
    derived(
        "RAFT_JOIN",
        "unset",
        "peer addresses of a running cluster, which this member joins if it is not listed in \
         RAFT_PEERS",
    ),
    derived(
        "RAFT_REPLACES",
        "unset",
        "the id of a dead member that this member replaces when it joins through RAFT_JOIN",
    ),
    fixed(
        "RAFT_ROLE",
        "voter",
        "the role in which this member joins through RAFT_JOIN: `voter`, or `replica` for a member \
         that serves clients and never votes",
    ),
    fixed(
        "RAFT_REPLICA_MAX_LAG",
        "0",
        "how old a replica's data may be before the replica refuses stale reads and stops being \
         ready; `0` means no limit",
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
        "addresses at which this member dials other members, instead of the addresses that the \
         cluster has stored, such as `2=node2:5001`",
    ),
    fixed(
        "RAFT_CLIENT_LISTEN",
        "127.0.0.1:2379",
        "the listen addresses for clients, which may include `unix://PATH`; an address that begins \
         with `http://` serves plain text even if TLS is on",
    ),
    derived(
        "RAFT_CLIENT_ADVERTISE",
        "the first listen address; the host of RAFT_PEER_ADVERTISE replaces `0.0.0.0`",
        "the addresses at which clients reach this member, as `member list` shows them",
    ),
    derived(
        "RAFT_METRICS_LISTEN",
        "unset",
        "listen addresses that serve only health checks and metrics; they use plain HTTP, unless \
         the address begins with `https://`",
    ),
    derived(
        "RAFT_ALLOWED_HOSTS",
        "unset",
        "further host names under which browsers may call the client port, such as \
         `etcd.example.com`; `*` allows all",
    ),
    derived(
        "RAFT_ALLOWED_ORIGINS",
        "any origin on a host in RAFT_ALLOWED_HOSTS",
        "the origins of the web pages that may call the client port, such as \
         `https://app.example.com:8443`; `*` allows all",
    ),
    derived(
        "RAFT_PLAIN_HTTP_HOSTS",
        "any",
        "if set, HTTP requests without TLS must use one of these host names; gRPC calls are not \
         restricted",
    ),
    fixed(
        "RAFT_GATEWAY",
        "true",
        "whether the member serves the JSON API, which the web console needs to show keys and to \
         run actions",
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
        "whether all members get the same RAFT_BOOTSTRAP; if so, a member that is not in \
         RAFT_PEERS joins only when RAFT_BOOTSTRAP is `never`",
    ),
    path(
        "RAFT_POD_VOLUME",
        "unset",
        "the path of the volume that holds the data directory in a StatefulSet's pod; if it is \
         set, the pod determines its member id itself",
    ),
    derived("RAFT_POD_UID", "unset", "the pod's `metadata.uid`; used with RAFT_POD_VOLUME"),
    derived(
        "RAFT_POD_INITIAL_REPLICAS",
        "unset",
        "how many pods form a new cluster; used with RAFT_POD_VOLUME, and part of the cluster id",
    ),
    path_or_url(
        "RAFT_RESTORE",
        "unset",
        "the backup from which a new cluster starts: a file from `etcdctl snapshot save`, or an \
         archive as `URL?revision=NUMBER`; set it on all initial members",
    ),
    fixed(
        "RAFT_RESTORE_BUMP_REVISION",
        "auto",
        "the number that a restore adds to the backup's revision; `auto` continues above every \
         earlier revision, and `0` lets revisions go back, as in etcd",
    ),
    fixed(
        "RAFT_RESTORE_SKIP_HASH_CHECK",
        "false",
        "whether a restore accepts a database file that has no hash, such as etcd's \
         `member/snap/db`",
    ),
    path(
        "RAFT_ETCD_DATA_DIR",
        "unset",
        "etcd's data directory, which contains `member/`; the member imports it once, if \
         RAFT_DATA_DIR has no data",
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
        "the location of the archive: a directory, or `s3://`, `gs://` or `az://` followed by \
         `BUCKET/PREFIX`; setting it turns the archive on",
    ),
    fixed("RAFT_ARCHIVE_INTERVAL_MS", "5000", "milliseconds between the uploads to the archive"),
    fixed("RAFT_ARCHIVE_RETENTION", "7d", "how far back in time you can restore from the archive"),
    fixed(
        "RAFT_ARCHIVE_VERIFY_INTERVAL_MS",
        "21600000",
        "milliseconds between the leader's verifications of the archive",
    ),
    path(
        "RAFT_ARCHIVE_KEY_FILE",
        "unset",
        "a file with the archive's encryption keys, one on each line; new objects are encrypted \
         with the first key",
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
        "`300`; if that is too short, twice the shortest timeout",
        "the longest election timeout, in milliseconds; it must exceed the shortest timeout by at \
         least one heartbeat interval",
    ),
    fixed(
        "RAFT_PREFERRED_LEADER",
        "false",
        "whether this member asks to become the leader after it starts, and after it regains \
         contact with the cluster",
    )
    .of_kind(Kind::Switch),
    derived(
        "RAFT_LEADER_PRIORITY",
        "`1`, or `100` for a preferred leader",
        "leadership moves to the ready voter with the highest priority; a leader with priority `0` \
         hands leadership over at once",
    ),
    derived(
        "RAFT_MEMORY_LIMIT_BYTES",
        "the limit of the cgroup",
        "the memory that this member may use, which determines the defaults of the quota and of \
         the other memory settings; `0` means no limit",
    ),
    fixed("RAFT_QUOTA_BYTES", "2GiB", "the size of the data at which writes are refused"),
    fixed(
        "RAFT_LOG_CACHE_BYTES",
        "64MiB",
        "how much of the Raft log is kept in memory for lagging followers; a follower that is \
         further behind gets a snapshot",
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
        "memory for all large responses in progress; a single response may use half of this amount",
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
        "how much automatic compaction keeps: a number of hours, a time such as `30m`, or in the \
         mode `revision` a number of revisions; `0` turns it off",
    ),
    fixed(
        "RAFT_CORRUPT_CHECK_INTERVAL_MS",
        "600000",
        "milliseconds between checks that all members have the same data; a check takes seconds, \
         and `0` turns the checks off",
    ),
    fixed(
        "RAFT_SCRUB_INTERVAL_MS",
        "86400000",
        "milliseconds between scans of the data directory for damage; `0` turns the scans off",
    ),
    fixed(
        "RAFT_REQUEST_MEMORY_BYTES",
        "256MiB",
        "memory for calls in progress, and the same amount for streams",
    ),
    fixed(
        "RAFT_WATCH_MEMORY_BYTES",
        "768MiB",
        "memory for all watches; each watch counts as 512 bytes plus the size of its keys",
    ),
    fixed(
        "RAFT_CLIENT_THREADS",
        "0",
        "the number of worker threads for the client port; `0` means the number of cores minus \
         one, but at least one and at most four",
    ),
    fixed(
        "RAFT_CLIENT_CONNECTIONS_MAX",
        "65536",
        "the maximum number of connections to the client port; the process's limit on open files \
         may allow fewer",
    ),
    fixed(
        "RAFT_CLIENT_CONNECTIONS_PER_ADDRESS",
        "32768",
        "the maximum number of connections to the client port from one address; further \
         connections are closed",
    ),
    fixed(
        "RAFT_CLIENT_CONNECTIONS_PER_S",
        "1000",
        "how many new connections the client port accepts per second, after a burst of 4096; \
         further connections wait",
    ),
    fixed(
        "RAFT_CLIENT_REQUESTS_PER_CONNECTION",
        "32768",
        "the maximum number of requests in progress on one client connection; further requests \
         wait in the client",
    ),
    fixed(
        "RAFT_CLIENT_OPENING_TIMEOUT_MS",
        "10000",
        "milliseconds within which a new connection must send its first bytes and, with TLS, \
         finish its handshake",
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
        "the log level, such as `info`, or levels by module, such as `warn,raft_node::raft=debug`; \
         if it is unset, RUST_LOG applies",
    ),
    fixed("RAFT_LOG_FORMAT", "text", "the format of the log: `text` or `json`"),
    fixed(
        "RAFT_LOG_OUTPUTS",
        "stderr",
        "where the log goes: a list of `stderr`, `stdout` and file paths; the member appends to \
         the files",
    ),
    fixed(
        "RAFT_SLOW_REQUEST_MS",
        "300",
        "a request that takes at least this many milliseconds is logged as slow; `0` turns these \
         log lines off",
    ),
    derived(
        "RAFT_TRACING_ADDRESS",
        "unset",
        "`host:port` of the collector to which the member sends traces of requests, by OTLP over \
         gRPC without TLS",
    ),
    fixed(
        "RAFT_TRACING_SAMPLES_PER_MILLION",
        "0",
        "how many out of a million requests are traced, unless the caller has made the sampling \
         decision",
    ),
    fixed("RAFT_TRACING_SERVICE_NAME", "raft-node", "the service name in traces"),
    fixed(
        "RAFT_AUTH_TOKEN",
        "simple",
        "the kind of token that a login returns: `simple` (signed by the cluster), `none`, or a \
         JSON Web Token, as in `jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE,ttl=5m`",
    ),
    fixed(
        "RAFT_AUTH_TOKEN_TTL_MS",
        "300000",
        "milliseconds for which a simple token is valid after its last use",
    ),
    fixed(
        "RAFT_BCRYPT_COST",
        "10",
        "the bcrypt cost of hashing a password; raising it by one doubles the time",
    ),
    derived(
        "RAFT_ROOT_PASSWORD",
        "unset",
        "the password of the user `root`; if it is set, the member turns authentication on, and \
         serves no client while authentication is off",
    )
    .of_kind(Kind::Secret),
    path(
        "RAFT_ROOT_PASSWORD_FILE",
        "unset",
        "a file with root's password, as an alternative to RAFT_ROOT_PASSWORD; a trailing newline \
         is ignored",
    ),
    path(
        "RAFT_AUDIT_LOG",
        "unset",
        "the file for the audit log of administrative calls; `-` means standard output",
    ),
    path("RAFT_TLS_CERT_FILE", "unset", "the certificate of the client port, in PEM; turns TLS on"),
    path("RAFT_TLS_KEY_FILE", "unset", "the private key for RAFT_TLS_CERT_FILE, in PEM"),
    fixed(
        "RAFT_TLS_SELF_SIGNED",
        "false",
        "whether the client port uses TLS with a self-signed certificate, which the member makes \
         at each start, instead of certificate files",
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
        "whether the common name in a client's certificate counts as the client's user name",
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
    path("RAFT_PEER_TLS_KEY_FILE", "unset", "the private key for RAFT_PEER_TLS_CERT_FILE, in PEM"),
    fixed(
        "RAFT_PEER_TLS_SELF_SIGNED",
        "false",
        "whether the peer port uses TLS with a self-signed certificate instead of certificate \
         files; this encrypts the traffic, but authenticates nobody",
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
        "which name a member's certificate must be valid for: `id` means \
         `<ID>.raft-node.internal`, and `host` means the host of the member's peer address",
    ),
    path(
        "RAFT_PEER_TLS_CLIENT_CERT_FILE",
        "RAFT_PEER_TLS_CERT_FILE",
        "the certificate with which this member dials the others",
    ),
    path(
        "RAFT_PEER_TLS_CLIENT_KEY_FILE",
        "unset",
        "the private key for RAFT_PEER_TLS_CLIENT_CERT_FILE, in PEM",
    ),
    fixed(
        "RAFT_PEER_TLS_CALLER_NAMES",
        "required",
        "whether the certificate of a connecting member must name that member: `required`, \
         `optional` or `ignored`; `optional` also accepts a certificate that names no host",
    ),
    path(
        "RAFT_PEER_SECRET_FILE",
        "unset",
        "a file with a secret that all members share; the peer port refuses callers that do not \
         send the secret",
    ),
];
