//! Reads all variables, derives missing values, and checks the combination.

use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU64;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use crate::net::address::HostPort;

use super::addresses::{self, Endpoint, Listen};
use super::member_name;
use super::node::{self, Config};
use super::recovery::BootstrapPolicy;
use super::{
    AutoCompaction, MemoryLimit, Peer, Reader, archive, auth, backups, clients, member_id, memory,
    pod, reachable, recovery, security, traces, value,
};

const MINUTE_MS: u64 = 60_000;
const SHUTDOWN_GRACE_MS_MAX: u64 = 10 * MINUTE_MS;
const WATCH_PROGRESS_MS_MIN: u64 = 100;
const WATCH_PROGRESS_MS_MAX: u64 = 24 * 60 * MINUTE_MS;
const SLOW_REQUEST_MS_MAX: u64 = 60 * MINUTE_MS;
const CORRUPT_CHECK_MS_MAX: u64 = 30 * 24 * 60 * MINUTE_MS;
/// The largest revision bump. It leaves most of the revision range for later writes.
const BUMP_REVISION_MAX: u64 = 1 << 60;
const BUMP: &str = "RAFT_RESTORE_BUMP_REVISION";
const LOG_CACHE_BYTES: RangeInclusive<u64> = 1 << 20..=16 << 30;
const REQUEST_BYTES_MIN: u64 = 1 << 10;
/// The upper bound of `RAFT_MAX_REQUEST_BYTES`: a log entry must fit into one transport frame.
const REQUEST_BYTES_MAX: u64 = 16 << 20;
/// The range of `RAFT_MAX_TXN_OPS`. The upper bound is the state machine's own limit.
const TXN_OPS: RangeInclusive<u64> = 1..=32 << 10;
const RESPONSE_MEMORY_BYTES: RangeInclusive<u64> = 4 << 20..=64 << 30;
const ELECTION_TIMEOUT_MAX_MS: u64 = 300;

/// Reads the whole configuration. Returns `None` only if `reader` has recorded a fault.
#[allow(clippy::too_many_lines, reason = "one line for each field")]
pub(super) fn read(reader: &mut Reader, cgroup_limit: Option<u64>) -> Option<Config> {
    // Everything is read before the first `?`, so that all faults are reported at once.
    let identity = identity(reader);
    let listen = addresses::listen(reader);
    let timing = timing(reader);
    let memory_limit = memory::read(reader, cgroup_limit);
    let limits = limits(reader, memory_limit);
    let largest_request = limits.as_ref().map_or(0, |limits| limits.max_request_bytes as u64);
    let client_limits = clients::read(reader, memory_limit, largest_request);
    let auto_compaction = auto_compaction(reader);
    let authentication = auth::read(reader);
    let cluster_token = reader.get("RAFT_CLUSTER_TOKEN", value::cluster_token);
    let log_filter = reader.get("RAFT_LOG", value::log_filter);
    let log_format = reader.get("RAFT_LOG_FORMAT", value::log_format);
    let allowed_hosts = reader.get("RAFT_ALLOWED_HOSTS", value::hosts);
    let data_dir = reader.raw("RAFT_DATA_DIR").map(PathBuf::from);
    let restore = reader.raw("RAFT_RESTORE").map(PathBuf::from);
    let restore_bump_is_auto = reader.raw(BUMP).is_some_and(|raw| raw.eq_ignore_ascii_case("auto"));
    let restore_bump_revision = if restore_bump_is_auto { Some(0) } else { bump_revision(reader) };
    let skips_hash_check = reader.get("RAFT_RESTORE_SKIP_HASH_CHECK", value::switch);
    let (etcd_data_dir, etcd_wal_dir) = etcd_directories(reader);
    let bootstrap = recovery::bootstrap(reader);
    let is_bootstrap_shared = reader.get("RAFT_BOOTSTRAP_SHARED", value::switch);
    let force_new_cluster = recovery::read(reader);
    let backups = backups::read(reader);
    let archiving = archive::read(reader);
    let archive_access = archive::access(reader);
    let traces = traces::read(reader);
    let members = members(reader, identity.as_ref(), listen.as_ref(), bootstrap);
    let has_https = listen.as_ref().is_some_and(|listen| listen.has_tls);
    let security = security::read(reader, identity.as_ref().map(|identity| identity.id), has_https);
    let has_gateway = reader.get("RAFT_GATEWAY", value::switch);
    let allowed_origins = reader.get("RAFT_ALLOWED_ORIGINS", value::origins);
    let plain_http_hosts = reader.get("RAFT_PLAIN_HTTP_HOSTS", value::hosts);
    let log_outputs = node::log_outputs(reader);
    let pod = pod::read(reader, identity.as_ref().is_none_or(|identity| identity.is_auto));
    let root_password = auth::root_password(reader);
    let is_preferred = timing.as_ref().is_some_and(|timing| timing.preferred_leader);
    // A member with an automatic id joins whenever `RAFT_JOIN` is set, even if it is in the peer
    // list: etcd's flags list a joining member too.
    let is_added =
        identity.as_ref().is_some_and(|identity| identity.is_auto) && reader.is_set("RAFT_JOIN");
    let joins = members.as_ref().map(|members| members.peers.is_empty() || is_added);
    let role = super::role::read(reader, is_preferred, joins);

    let (identity, listen, timing, limits) = (identity?, listen?, timing?, limits?);
    let members = members?;
    warn_of_unreachable_peer_port(reader, listen.peers, &members);
    Some(Config {
        node_id: identity.id,
        node_id_is_auto: identity.is_auto,
        data_dir: data_dir
            .unwrap_or_else(|| PathBuf::from("data").join(member_name::file_name(&identity.name))),
        node_name: identity.name,
        role: role?,
        pod,
        bootstrap: bootstrap?,
        is_bootstrap_shared: is_bootstrap_shared?,
        restore,
        restore_bump_revision: restore_bump_revision?,
        restore_bump_is_auto,
        skips_hash_check: skips_hash_check?,
        etcd_data_dir,
        etcd_wal_dir,
        force_new_cluster,
        backups,
        archiving,
        archive_access,
        peers: members.peers,
        join: members.join,
        replaces: members.replaces,
        peer_overrides: members.peer_overrides,
        peer_listen: listen.peers,
        more_peer_listen: listen.more_peers,
        peer_advertise: members.peer_advertise,
        client_listen: listen.clients,
        more_client_listen: listen.more_clients,
        client_sockets: listen.sockets,
        metrics_listen: listen.metrics,
        client_advertise: members.client_advertise,
        more_client_advertise: members.more_client_advertise,
        allowed_hosts: allowed_hosts.unwrap_or_default(),
        allowed_origins,
        plain_http_hosts,
        has_gateway: has_gateway?,
        client_tls: security.clients,
        peer_tls: security.peers,
        client_tls_options: security.client_options,
        peer_tls_options: security.peer_options,
        peer_secret_file: security.peer_secret_file,
        cluster_token: cluster_token?,
        heartbeat_interval_ms: timing.heartbeat_ms,
        election_timeout_min_ms: timing.election_min_ms,
        election_timeout_max_ms: timing.election_max_ms,
        memory_limit,
        quota_bytes: limits.quota_bytes,
        response_memory_bytes: limits.response_memory_bytes,
        watch_progress_interval_ms: limits.watch_progress_interval_ms,
        corrupt_check_interval_ms: limits.corrupt_check_interval_ms,
        scrub_interval_ms: limits.scrub_interval_ms,
        client_threads: limits.client_threads,
        client_limits: client_limits?,
        auto_compaction: auto_compaction?,
        authentication: authentication?,
        has_tokens: auth::has_tokens(reader),
        root_password,
        log_cache_bytes: limits.log_cache_bytes,
        max_request_bytes: limits.max_request_bytes,
        max_txn_ops: limits.max_txn_ops,
        shutdown_grace_ms: limits.shutdown_grace_ms,
        log_filter: log_filter?,
        log_format: log_format?,
        log_outputs: log_outputs?,
        slow_request_ms: limits.slow_request_ms,
        traces,
        notifies_systemd: reader.has_notify_socket,
        warnings: std::mem::take(&mut reader.warnings),
    })
}

fn bump_revision(reader: &mut Reader) -> Option<u64> {
    reader.get(BUMP, |raw| {
        value::integer(0..=BUMP_REVISION_MAX, "revisions", raw)
            .map_err(|number| format!("{number}, or `auto`"))
    })
}

fn etcd_directories(reader: &mut Reader) -> (Option<PathBuf>, Option<PathBuf>) {
    let [data, wal] =
        ["RAFT_ETCD_DATA_DIR", "RAFT_ETCD_WAL_DIR"].map(|name| reader.raw(name).map(PathBuf::from));
    if wal.is_some() && data.is_none() {
        reader.fault(
            "RAFT_ETCD_WAL_DIR",
            "RAFT_ETCD_DATA_DIR to be set too: without it, nothing is imported",
        );
    }
    (data, wal)
}

struct Identity {
    id: NonZeroU64,
    is_auto: bool,
    name: String,
}

fn identity(reader: &mut Reader) -> Option<Identity> {
    let id = reader.get("RAFT_NODE_ID", |raw| match raw.to_ascii_lowercase().as_str() {
        "auto" => Ok(None),
        _ => value::node_id(raw).map(Some),
    });
    let name = reader.get("RAFT_NODE_NAME", member_name::parse);
    reader.warnings.extend(name.as_deref().and_then(member_name::warning));
    if let Some(id) = id? {
        let name = name.unwrap_or_else(|| format!("node{id}"));
        return Some(Identity { id, is_auto: false, name });
    }
    if !reader.is_set("RAFT_NODE_NAME") {
        reader.fault("RAFT_NODE_NAME", "a name, from which RAFT_NODE_ID=auto derives the id");
    }
    name.map(|name| Identity { id: member_id(&name), is_auto: true, name })
}

/// Warns if the peer port is probably not at the address that the other members dial. This is not
/// an error, since there may be a proxy in between.
fn warn_of_unreachable_peer_port(reader: &mut Reader, listen: SocketAddr, members: &Members) {
    let dialled = &members.peer_advertise;
    let host = dialled.host().trim_matches(['[', ']']);
    let is_local = host.eq_ignore_ascii_case("localhost")
        || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    let is_hidden = listen.ip().is_loopback() && !is_local;
    let is_forgotten = !reader.is_set("RAFT_PEER_LISTEN") && listen.port() != dialled.port();
    if is_hidden || is_forgotten {
        let right =
            format!("{}:{}", if is_local { dialled.host() } else { "0.0.0.0" }, dialled.port());
        reader.warnings.push(format!(
            "other members dial {dialled}, but this member listens on {listen}: unless something \
             forwards their connections, set RAFT_PEER_LISTEN={right}"
        ));
    }
}

struct Members {
    peers: Vec<Peer>,
    join: Vec<HostPort>,
    replaces: Option<NonZeroU64>,
    peer_overrides: Vec<Peer>,
    peer_advertise: HostPort,
    client_advertise: HostPort,
    more_client_advertise: Vec<Endpoint<HostPort>>,
}

/// The initial members or the cluster to join, and the advertised addresses. Their defaults follow
/// from the listen addresses.
fn members(
    reader: &mut Reader,
    identity: Option<&Identity>,
    listen: Option<&Listen>,
    bootstrap: Option<BootstrapPolicy>,
) -> Option<Members> {
    let peers = reader.get("RAFT_PEERS", value::peers);
    let join = reader.get("RAFT_JOIN", value::join);
    let replaces = reader.get("RAFT_REPLACES", value::node_id);
    let peer_overrides = reader.get("RAFT_PEER_OVERRIDES", value::peers).unwrap_or_default();
    let peer_advertise = reader.get("RAFT_PEER_ADVERTISE", value::advertise);
    let advertised = addresses::advertised(reader, listen);
    let id = identity?.id;
    if peer_overrides.iter().any(|peer| peer.id == id) {
        reader.fault("RAFT_PEER_OVERRIDES", format!("no entry for this node, RAFT_NODE_ID={id}"));
    }
    let own_entry = peers.iter().flatten().find(|peer| peer.id == id).cloned();
    let joins = reader.is_set("RAFT_JOIN") && own_entry.is_none();
    // A new member needs an id of its own. But a first member keeps the default when it gets the
    // two variables for growth.
    let may_be_founder = bootstrap == Some(BootstrapPolicy::Never) && peers.is_none();
    if reader.is_set("RAFT_JOIN") && !reader.is_set("RAFT_NODE_ID") && !may_be_founder {
        reader
            .fault("RAFT_NODE_ID", "an id that no member of the cluster in RAFT_JOIN has ever had");
    }
    if joins {
        check_joining(reader, listen);
    } else if reader.is_set("RAFT_REPLACES") {
        let expected = "RAFT_JOIN to be set too, and no entry for this node in RAFT_PEERS";
        reader.fault("RAFT_REPLACES", expected);
    }
    if replaces == Some(id) {
        reader.fault("RAFT_REPLACES", "an id that differs from RAFT_NODE_ID: ids are never reused");
    }
    if peers.is_some() && own_entry.is_none() && !joins {
        let expected =
            format!("an entry for this node, RAFT_NODE_ID={id}, or RAFT_JOIN to be set too");
        reader.fault("RAFT_PEERS", expected);
    }
    let listen = listen?;
    let peer_advertise = peer_advertise
        .or_else(|| own_entry.map(|peer| peer.addr))
        .unwrap_or_else(|| reachable(listen.peers));
    if peer_advertise.port() == 0 {
        let expected = "a port other than 0, unless RAFT_PEER_ADVERTISE is set: peers need an \
                        address";
        reader.fault("RAFT_PEER_LISTEN", expected);
    }
    let (client_advertise, more_client_advertise) =
        addresses::with_default(reader, advertised, listen, &peer_advertise);
    let peers = match peers {
        _ if joins => Vec::new(),
        Some(peers) => peers,
        None => vec![Peer { id, addr: peer_advertise.clone() }],
    };
    let join = join.unwrap_or_default();
    Some(Members {
        peers,
        join,
        replaces,
        peer_overrides,
        peer_advertise,
        client_advertise,
        more_client_advertise,
    })
}

fn check_joining(reader: &mut Reader, listen: Option<&Listen>) {
    let everywhere = listen.is_some_and(|listen| listen.peers.ip().is_unspecified());
    if everywhere && !reader.is_set("RAFT_PEER_ADVERTISE") {
        let expected = "host:port by which the members of the cluster to join reach this one";
        reader.fault("RAFT_PEER_ADVERTISE", expected);
    }
}

struct Timing {
    preferred_leader: bool,
    heartbeat_ms: u64,
    election_min_ms: u64,
    election_max_ms: u64,
}

fn timing(reader: &mut Reader) -> Option<Timing> {
    let preferred_leader = reader.get("RAFT_PREFERRED_LEADER", value::switch);
    let bounded = |raw: &str| value::milliseconds(1..=MINUTE_MS, raw);
    let heartbeat_ms = reader.get("RAFT_HEARTBEAT_INTERVAL_MS", bounded);
    let election_min_ms = reader.get("RAFT_ELECTION_TIMEOUT_MIN_MS", bounded);
    let election_max_ms = reader.get("RAFT_ELECTION_TIMEOUT_MAX_MS", bounded);
    let (heartbeat_ms, election_min_ms) = (heartbeat_ms?, election_min_ms?);
    let election_max_ms = if reader.is_set("RAFT_ELECTION_TIMEOUT_MAX_MS") {
        election_max_ms?
    } else if election_min_ms + heartbeat_ms <= ELECTION_TIMEOUT_MAX_MS {
        ELECTION_TIMEOUT_MAX_MS
    } else {
        election_min_ms + election_min_ms.max(heartbeat_ms)
    };
    // Require two heartbeat intervals, so that one late heartbeat does not start an election.
    let least = 2 * heartbeat_ms;
    if election_min_ms < least {
        reader.fault(
            "RAFT_ELECTION_TIMEOUT_MIN_MS",
            format!("at least {least}, twice RAFT_HEARTBEAT_INTERVAL_MS={heartbeat_ms}"),
        );
    }
    // Require one heartbeat interval of jitter, so that followers do not all campaign at once.
    let least = election_min_ms + heartbeat_ms;
    if election_max_ms < least {
        reader.fault(
            "RAFT_ELECTION_TIMEOUT_MAX_MS",
            format!(
                "at least {least}, the sum of RAFT_ELECTION_TIMEOUT_MIN_MS={election_min_ms} and \
                 RAFT_HEARTBEAT_INTERVAL_MS={heartbeat_ms}"
            ),
        );
    }
    Some(Timing {
        preferred_leader: preferred_leader?,
        heartbeat_ms,
        election_min_ms,
        election_max_ms,
    })
}

struct Limits {
    quota_bytes: u64,
    log_cache_bytes: usize,
    max_request_bytes: usize,
    max_txn_ops: usize,
    response_memory_bytes: u64,
    shutdown_grace_ms: u64,
    watch_progress_interval_ms: u64,
    corrupt_check_interval_ms: u64,
    scrub_interval_ms: u64,
    client_threads: usize,
    slow_request_ms: u64,
}

fn limits(reader: &mut Reader, memory: MemoryLimit) -> Option<Limits> {
    let max_request_bytes = reader.get("RAFT_MAX_REQUEST_BYTES", |raw| {
        value::size(REQUEST_BYTES_MIN..=REQUEST_BYTES_MAX, raw)
    });
    let max_txn_ops =
        reader.get("RAFT_MAX_TXN_OPS", |raw| value::integer(TXN_OPS, "operations", raw));
    let four_requests = 4 * max_request_bytes.unwrap_or(0);
    let quota_bytes = memory.quota(reader, four_requests);
    let mut budget = |name, least: u64, bounds: RangeInclusive<u64>| {
        memory.budget(reader, name, least.max(*bounds.start()), |raw| value::size(bounds, raw))
    };
    let log_cache_bytes = budget("RAFT_LOG_CACHE_BYTES", 0, LOG_CACHE_BYTES);
    let response_memory_bytes =
        budget("RAFT_RESPONSE_MEMORY_BYTES", four_requests, RESPONSE_MEMORY_BYTES);
    let shutdown_grace_ms = reader
        .get("RAFT_SHUTDOWN_GRACE_MS", |raw| value::milliseconds(0..=SHUTDOWN_GRACE_MS_MAX, raw));
    let watch_progress_interval_ms = reader.get("RAFT_WATCH_PROGRESS_INTERVAL_MS", |raw| {
        value::milliseconds(WATCH_PROGRESS_MS_MIN..=WATCH_PROGRESS_MS_MAX, raw)
    });
    let corrupt_check_interval_ms = reader.get("RAFT_CORRUPT_CHECK_INTERVAL_MS", |raw| {
        value::milliseconds(0..=CORRUPT_CHECK_MS_MAX, raw)
    });
    let client_threads =
        reader.get("RAFT_CLIENT_THREADS", |raw| value::integer(0..=1024, "threads", raw));
    let scrub_interval_ms = reader
        .get("RAFT_SCRUB_INTERVAL_MS", |raw| value::milliseconds(0..=CORRUPT_CHECK_MS_MAX, raw));
    let slow_request_ms =
        reader.get("RAFT_SLOW_REQUEST_MS", |raw| value::milliseconds(0..=SLOW_REQUEST_MS_MAX, raw));
    let (quota_bytes, max_request_bytes) = (quota_bytes?, max_request_bytes?);
    let response_memory_bytes = response_memory_bytes?;
    // Require response memory for four requests of the maximum size. One response may use only half
    // of that memory, and must hold the largest value with some headroom.
    if max_request_bytes > response_memory_bytes / 4 {
        let least = 4 * max_request_bytes;
        let why = format!("at least {least}, four times RAFT_MAX_REQUEST_BYTES");
        reader.fault("RAFT_RESPONSE_MEMORY_BYTES", why);
    }
    Some(Limits {
        quota_bytes,
        response_memory_bytes,
        log_cache_bytes: usize::try_from(log_cache_bytes?).expect("bounded by 16 GiB"),
        max_request_bytes: usize::try_from(max_request_bytes).expect("bounded by 16 MiB"),
        max_txn_ops: usize::try_from(max_txn_ops?).expect("bounded by 32,768"),
        shutdown_grace_ms: shutdown_grace_ms?,
        watch_progress_interval_ms: watch_progress_interval_ms?,
        corrupt_check_interval_ms: corrupt_check_interval_ms?,
        scrub_interval_ms: scrub_interval_ms?,
        client_threads: client_threads? as usize,
        slow_request_ms: slow_request_ms?,
    })
}

fn auto_compaction(reader: &mut Reader) -> Option<AutoCompaction> {
    let mode = reader.get("RAFT_AUTO_COMPACTION_MODE", value::compaction_mode)?;
    reader.get("RAFT_AUTO_COMPACTION_RETENTION", |raw| value::compaction_retention(mode, raw))
}
