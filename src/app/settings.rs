//! Converts the configuration to the settings of each module. Times become ticks, and addresses
//! become members. Limits without a variable have their values here.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::api;
use crate::api::admin;
use crate::config::Config;
use crate::node::client::admission::ADMITTED_BYTES_MAX;
use crate::node::status::Lag;
use crate::node::status::log_terms::TermStarts;
use crate::node::status::readiness::Circumstances;
use crate::node::{
    EngineConfig, LessorConfig, Limits, MatchIndexes, Member, Status, clock, driver,
};
use crate::raft::{self, DirectoryId, Index, LogCacheLimits, NodeId, Role, Term};
use crate::start::{Bootstrap, Identity};
use crate::telemetry::metrics::{self, Metrics};

/// The version of this program, and the etcd versions that it reports.
pub(super) const VERSIONS: admin::Versions = admin::Versions {
    node: env!("CARGO_PKG_VERSION"),
    server: api::VERSION,
    cluster: api::CLUSTER_VERSION,
    storage: api::STORAGE_VERSION,
};

/// Maximum number of requests of clients that wait for the driver.
pub(super) const REQUESTS_MAX: usize = 16 * 1024;

/// How long a request waits for its outcome, as in etcd.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);

/// The factor by which the in-memory log may grow while a connected follower lags. By default that
/// covers half a minute at full load, enough to transfer a snapshot of two gigabytes.
const LOG_LAGGING_FACTOR: usize = 8;

/// No snapshot is made while the log is smaller than this.
const SNAPSHOT_LOG_BYTES_MIN: u64 = 16 << 20;

/// The minimum budget for writes in progress, under any memory limit.
const WRITE_MEMORY_BYTES_MIN: u64 = 2 << 20;

/// How often the remaining time of a long lease is recorded in the log, as in etcd.
const LEASE_CHECKPOINT_INTERVAL_S: u64 = 300;

/// The maximum random delay before a member campaigns after losing its connection to the leader:
/// long enough to make split votes rare, and too short for clients to notice.
const LOSS_DELAY: Duration = Duration::from_millis(20);

/// All members whose addresses are known without reading the Raft log, including this node.
pub(super) fn members(config: &Config, identity: &Identity, bootstrap: &Bootstrap) -> Vec<Member> {
    let local = Member {
        id: identity.node_id(),
        name: config.node_name.clone(),
        peer_addr: identity.address.to_string(),
        client_addrs: vec![config.client_advertise.to_string()],
        learner: false,
        replica: false,
    };
    let others =
        bootstrap.peers.iter().filter(|(id, _)| *id != local.id).map(|(id, addr)| Member {
            id: *id,
            name: String::new(),
            peer_addr: addr.clone(),
            client_addrs: Vec::new(),
            learner: false,
            replica: false,
        });
    let mut members: Vec<Member> = others.chain([local.clone()]).collect();
    members.sort_by_key(|member| member.id);
    members
}

/// The members' peer addresses, as far as they are known without reading the Raft log.
fn addresses(
    config: &Config,
    identity: &Identity,
    bootstrap: &Bootstrap,
) -> BTreeMap<NodeId, String> {
    members(config, identity, bootstrap)
        .into_iter()
        .map(|member| (member.id, member.peer_addr))
        .collect()
}

/// The metrics, with their constant values for this member.
pub(super) fn new_metrics(config: &Config, id: NodeId) -> Metrics {
    let constants = metrics::Constants {
        server_id: format!("{:x}", id.get()),
        server_version: api::VERSION,
        cluster_version: api::CLUSTER_VERSION,
    };
    let metrics = Metrics::of(constants, api::rpc_names());
    metrics.quota_bytes.set(config.quota_bytes);
    metrics
}

/// The addresses that the operator has set to override those in the log.
fn overrides(config: &Config) -> BTreeMap<NodeId, String> {
    let overrides = config.peer_overrides.iter();
    overrides.map(|peer| (NodeId::from(peer.id), peer.addr.to_string())).collect()
}

pub(super) fn tick(config: &Config) -> Duration {
    driver::tick_length(Duration::from_millis(config.heartbeat_interval_ms))
}

pub(super) fn engine_config(
    config: &Config,
    identity: &Identity,
    bootstrap: &Bootstrap,
    directory_id: DirectoryId,
    restarts: u64,
) -> EngineConfig {
    // Calculate in microseconds, because a tick need not be a whole number of milliseconds.
    let tick_us = tick(config).as_micros() as u64;
    let ticks = |ms: u64| {
        u32::try_from((1000 * ms).div_ceil(tick_us)).expect("the configuration is bounded")
    };
    let election_ticks_max = ticks(config.election_timeout_max_ms);
    EngineConfig {
        raft: raft::Config {
            id: identity.node_id(),
            directory_id,
            heartbeat_ticks: ticks(config.heartbeat_interval_ms),
            election_ticks_min: ticks(config.election_timeout_min_ms),
            election_ticks_max,
            leader_lost_delay_ticks_max: ticks(LOSS_DELAY.as_millis() as u64),
            append_bytes_max: 1 << 20,
            inflight_messages_max: 256,
            inflight_bytes_max: write_memory_bytes(config).min(16 << 20),
            uncommitted_bytes_max: 64 << 20,
            reads_pending_max: 4096,
            ready_bytes_max: 4 << 20,
            addresses: addresses(config, identity, bootstrap),
            address_overrides: overrides(config),
            seed: clock::seed(identity.id.get()),
        },
        // Give each restart its own range of request sequence numbers, so that none is reused.
        first_sequence: (restarts << 40) + 1,
        request_ticks: ticks(REQUEST_TIMEOUT.as_millis() as u64),
        queue_ticks: 2 * election_ticks_max,
        disk_stall_ticks: 2 * election_ticks_max,
        proposals_max: REQUESTS_MAX,
        proposal_bytes_max: 128 << 20,
        reads_max: REQUESTS_MAX,
        log_cache_limits: LogCacheLimits {
            bytes_max: config.log_cache_bytes,
            lagging_bytes_max: LOG_LAGGING_FACTOR * config.log_cache_bytes,
        },
        snapshot_log_bytes_min: SNAPSHOT_LOG_BYTES_MIN,
        lessor: LessorConfig {
            tick_us,
            extension_ticks: election_ticks_max,
            checkpoint_interval_s: LEASE_CHECKPOINT_INTERVAL_S,
        },
    }
}

/// The memory budget for this member's in-flight writes.
pub(super) fn write_memory_bytes(config: &Config) -> usize {
    config.memory_limit.scale(ADMITTED_BYTES_MAX as u64, WRITE_MEMORY_BYTES_MIN) as usize
}

pub(super) fn limits(config: &Config) -> Limits {
    Limits {
        request_bytes_max: config.max_request_bytes,
        quota_bytes: config.quota_bytes,
        request_timeout: REQUEST_TIMEOUT,
    }
}

pub(super) fn first_status(config: &Config, node_id: NodeId, cluster_id: u64) -> Status {
    Status {
        node_id,
        cluster_id,
        name: config.node_name.as_str().into(),
        role: Role::Follower,
        term: Term::default(),
        leader: None,
        commit: Index::default(),
        applied: Index::default(),
        last_index: Index::default(),
        term_starts: TermStarts::default(),
        log_bytes: 0,
        match_indexes: MatchIndexes::default(),
        proposals_pending: 0,
        alive: true,
        has_lost_leader: false,
        lag: Lag::Small,
        circumstances: Circumstances::default(),
        leader_confirmed: false,
        applied_at_start: false,
        lacks_data: true,
        is_intact: true,
        disk_stalled: false,
        disk_hung: false,
        commit_stalled: false,
        halted_before: None,
        shutting_down: false,
        learner: false,
        replica: false,
        removed: false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeat_interval_is_independent_of_tick_length() {
        let bootstrap = Bootstrap::joined(1, Vec::new());
        for heartbeat_ms in [1, 9, 11, 19, 50, 75, 1000_u64] {
            let times_ms = [
                ("RAFT_HEARTBEAT_INTERVAL_MS", heartbeat_ms),
                ("RAFT_ELECTION_TIMEOUT_MIN_MS", 3 * heartbeat_ms),
                ("RAFT_ELECTION_TIMEOUT_MAX_MS", 6 * heartbeat_ms),
            ];
            let config = Config::from_pairs(times_ms.map(|(name, ms)| (name, ms.to_string())));
            let config = config.expect("a valid configuration");
            let raft = engine_config(
                &config,
                &Identity::configured(&config),
                &bootstrap,
                DirectoryId(1),
                1,
            )
            .raft;
            let interval = tick(&config) * raft.heartbeat_ticks;
            assert_eq!(interval, Duration::from_millis(heartbeat_ms));
        }
    }
}
