//! Turns this member's copy of etcd's data into the first snapshot of the cluster.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::{Instant, SystemTime};

use tracing::info;

use crate::api::etcd::convert;
use crate::backup::data_dir::{DataDir, History, Member, Outcome, Successor};
use crate::config::{self, NodeConfig};
use crate::kv::Machine;
use crate::net::address::HostPort;
use crate::node::replay::{self, Replayed};
use crate::node::survey::FIRST_INDEX;
use crate::raft::types::NUMBER_MAX;
use crate::raft::{EntryId, Index, NodeId, Term};
use crate::start::bootstrap::first_members;
use crate::start::error::StartError;
use crate::start::identity;
use crate::storage::{self, Identity, Options, RealDisk};

use super::record::ImportRecord;
use super::refusal;

/// The settings that the snapshot depends on.
pub(super) struct Target {
    data_dir: PathBuf,
    log_cache_bytes: usize,
}

impl Target {
    pub(super) fn of(config: &NodeConfig) -> Self {
        Self { data_dir: config.data_dir.clone(), log_cache_bytes: config.log_cache_bytes }
    }
}

/// The record of the cluster that continues with this copy, with all members or this one alone.
pub(super) fn record(
    config: &NodeConfig,
    etcd: &DataDir,
    is_alone: bool,
) -> Result<ImportRecord, StartError> {
    let offer = etcd.offer();
    let mut members = etcd.members().to_vec();
    if is_alone {
        members.retain(|member| member.id == offer.member_id);
        for member in &mut members {
            member.is_learner = false;
        }
    }
    let members = successors(config, &members)?;
    let (cluster_id, last) = (offer.cluster_id, offer.last);
    record_of(etcd, Outcome { cluster_id, last, members, store_checksum: None })
}

/// This member's record of `outcome`.
pub(super) fn record_of(etcd: &DataDir, outcome: Outcome) -> Result<ImportRecord, StartError> {
    ImportRecord::new(etcd.offer().member_id, outcome).ok_or(StartError::RemovedFromEtcd)
}

fn successors(config: &NodeConfig, members: &[Member]) -> Result<Vec<Successor>, StartError> {
    let successor = |member: &Member| {
        // A member that loses its whole volume has only its name to find its id.
        let namesakes = members.iter().filter(|other| other.name == member.name).count();
        let is_named = namesakes == 1 && !member.name.is_empty();
        let id = if is_named {
            Some(config::member_id(&member.name))
        } else {
            member.id.try_into().ok()
        };
        let address = match members {
            [_] => Some(address_of_only(config, member)),
            _ => member.address().parse::<HostPort>().ok(),
        };
        let (Some(id), Some(address)) = (id, address) else {
            return Err(refusal(format!(
                "member {:x} has the peer URL {:?}, which names no host and port. Start etcd \
                 again, change it with `etcdctl member update`, and repeat the swap",
                member.id,
                member.address()
            )));
        };
        let (etcd_id, is_learner) = (member.id, member.is_learner);
        Ok(Successor { etcd_id, id, address: address.to_string(), is_learner })
    };
    let members: Vec<_> = members.iter().map(successor).collect::<Result<_, _>>()?;
    if members.iter().map(|member| member.id).collect::<BTreeSet<_>>().len() < members.len() {
        return Err(refusal("the names of two members give the same id: rename one in etcd"));
    }
    Ok(members)
}

/// A single etcd is never dialled, so its peer URL is often an unusable default. Any other URL
/// stays, unless the settings advertise an address: members that join later dial it.
fn address_of_only(config: &NodeConfig, member: &Member) -> HostPort {
    let is_derived = identity::lacks_address(config)
        || (identity::is_launched(config)
            && config.peer_advertise.as_str() == config.peer_listen.to_string());
    let is_usable = |address: &HostPort| {
        let ip = address.host().trim_matches(['[', ']']).parse::<IpAddr>();
        let is_default = address.host() == "localhost" || ip.is_ok_and(|ip| ip.is_unspecified());
        !is_default && !member.is_at_socket()
    };
    let recorded = member.address().parse().ok().filter(|address| is_derived && is_usable(address));
    recorded.unwrap_or_else(|| config.peer_advertise.clone())
}

/// The store at the end of etcd's log.
pub(super) fn load(etcd: &DataDir, history: History) -> Result<Machine, StartError> {
    etcd.load(history, |txn| convert::txn(txn).ok()).map_err(refusal)
}

/// Writes the snapshot into the directory of a member that has no data yet. `term` is etcd's.
pub(super) fn install(
    target: &Target,
    machine: &Machine,
    term: u64,
    record: &ImportRecord,
    began: Instant,
) -> Result<(), StartError> {
    let store = machine.store();
    info!(revision = store.revision(), keys = store.live_keys(), "etcd's data are read; saving");

    // Clients that remember the cluster's id and term must not see the term decrease. An index
    // above the first tells the other members that the cluster has data.
    let index = Index(record.outcome.last.index).max(FIRST_INDEX.next());
    let last = EntryId { term: Term(term.max(1)), index };
    if last.term.0.max(last.index.0) > NUMBER_MAX / 2 {
        return Err(refusal("the term or the index of etcd's log is impossibly high"));
    }
    let disk = RealDisk::open(&target.data_dir)?;
    let mut replayed = open(target, &disk, record)?;
    // An interrupted import may have left other members.
    replayed.config = first_members(&record.outcome);
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    storage::ORIGIN.write(&disk, now.as_millis() as u64)?;
    assert!(replayed.is_blank(), "existing data is never replaced");
    replayed.restart_with(last, machine)?;
    info!(
        revision = store.revision(),
        keys = store.live_keys(),
        leases = store.lease_count(),
        users = store.auth().users().count(),
        authentication = store.auth().is_enabled(),
        took_ms = began.elapsed().as_millis() as u64,
        "etcd's data are imported"
    );
    Ok(())
}

/// Whether the import that wrote `record` was interrupted before its snapshot took effect. Damage
/// is left to the normal start, which can have the directory rebuilt.
pub(super) fn is_unfinished(target: &Target, record: &ImportRecord) -> Result<bool, StartError> {
    let disk = RealDisk::open(&target.data_dir)?;
    Ok(!storage::has_data(&disk) || open(target, &disk, record).is_ok_and(|found| found.is_blank()))
}

fn open(
    target: &Target,
    disk: &RealDisk,
    record: &ImportRecord,
) -> Result<Replayed<RealDisk>, StartError> {
    let node_id = NodeId::from(record.own.id);
    let identity = Identity { cluster_id: record.outcome.cluster_id, node_id };
    let (options, first) = (Options::for_disk(disk.total_bytes()?), first_members(&record.outcome));
    Ok(replay::replay(disk, options, identity, &first, target.log_cache_bytes)?)
}
