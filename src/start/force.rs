//! Recovery after the loss of a majority (etcd: `--force-new-cluster`). One member continues alone
//! with its data, and accepts the others again with empty directories.
//!
//! Unlike in etcd, it continues as a *new cluster* with a new id. The members that it leaves behind
//! may still run, or return, and form a quorum of the old cluster. With the same id, both sides
//! would accept each other's messages although their logs contradict each other. A member of the
//! old cluster that reaches this one is rejected, and exits.
//!
//! The member refuses to continue alone if it reaches a quorum of the voters, itself included. That
//! voids the confirmation.
//!
//! If all members have the variable, each knows that one of them continues. Then a first member
//! without data asks that one to accept it. Otherwise it could form an empty cluster with others
//! that have no data.

use tokio::runtime::Builder;
use tracing::{info, warn};

use crate::api::health_client;
use crate::config::{Config, ForceNewCluster, LastMember, Peer};
use crate::net::address::HostPort;
use crate::node::replay::Replayed;
use crate::platform::threads::{end_runtime, runtime};
use crate::raft::{Configuration, DirectoryId, NodeId};
use crate::start::error::{NewClusterError, StartError, list};
use crate::start::security::Security;
use crate::storage::{self, NewCluster, PeerDirectories, RealDisk};

/// Whether `RAFT_FORCE_NEW_CLUSTER` applies to this member of `cluster_id`, either as a
/// confirmation or as a request to print its state.
pub(super) fn is_asked_of(config: &Config, cluster_id: u64) -> bool {
    let this = LastMember { node_id: config.node_id, cluster_id };
    config.force_new_cluster.is_some_and(|asked| asked.member().is_none_or(|named| named == this))
}

/// Refuses to form an empty cluster if the operator wants a member to continue with its data.
pub(crate) fn check(config: &Config) -> Result<(), StartError> {
    let Some(asked) = config.force_new_cluster else { return Ok(()) };
    if storage::identity(&RealDisk::open(&config.data_dir)?)?.is_some() {
        return Ok(());
    }
    let directory = config.data_dir.clone();
    match asked.member() {
        None => Err(NewClusterError::NoData { directory }.into()),
        // A node that joins forms no cluster.
        Some(_) if config.peers.is_empty() => Ok(()),
        Some(_) => Err(NewClusterError::Emptied { directory }.into()),
    }
}

/// Makes this member a new cluster if the operator says so, or if an earlier attempt was
/// interrupted. `first_cluster_id` is the data directory's original cluster. Returns true if the
/// directory has changed and must be read again.
pub(crate) fn begin(
    config: &Config,
    first_cluster_id: u64,
    disk: &RealDisk,
    replayed: &mut Replayed<RealDisk>,
    security: &Security,
) -> Result<bool, StartError> {
    let recorded = storage::new_cluster(disk)?;
    if let Some(new) = &recorded
        && replayed.wal.last().index < new.first.index
    {
        continue_alone(config, disk, replayed, new)?;
        return Ok(true);
    }
    let Some(asked) = config.force_new_cluster else { return Ok(false) };
    let cluster_id = recorded.as_ref().map_or(first_cluster_id, |new| new.cluster_id);
    let this = LastMember { node_id: config.node_id, cluster_id };
    let (last, refusals) = (replayed.wal.last(), storage::FORCE_REFUSALS.read(disk)?);
    let state = [last.term.0, last.index.0, refusals].map(u64::to_le_bytes);
    let state = crc32c::crc32c(state.as_flattened());
    let Some(named) = asked.member() else {
        let revision = replayed.machine.store().revision();
        return Err(NewClusterError::Unconfirmed { last, revision, confirmed: this, state }.into());
    };
    let holds = match asked {
        ForceNewCluster::ConfirmedFor(_, confirmed) => confirmed == state,
        ForceNewCluster::Confirmed(_) | ForceNewCluster::Unconfirmed => refusals == 0,
    };
    if named != this || !holds {
        let why = if named == this {
            "it was refused, or the log has changed since it was given; `true` prints a new one"
        } else if named.node_id == this.node_id {
            "it names a cluster that this member is not in, or has left"
        } else {
            "it names another member"
        };
        warn!(%named, %this, "RAFT_FORCE_NEW_CLUSTER has no effect: {why}");
        return Ok(false);
    }
    let membership = replayed.restored.membership();
    if membership.members().is_empty() {
        // The cluster has taken it back and not sent the data yet, so the majority is not lost.
        return Err(NewClusterError::NoData { directory: config.data_dir.clone() }.into());
    }
    if let Err(refusal) = refuse_with_quorum(config, membership, security) {
        // Otherwise the value would fire at a later start, while the others are briefly down.
        storage::FORCE_REFUSALS.write(disk, refusals + 1)?;
        return Err(refusal);
    }
    let id = rand::random::<u64>().max(1);
    let new = NewCluster::after(recorded.as_ref(), cluster_id, id, replayed.next_alone());
    storage::record_new_cluster(disk, &new)?;
    continue_alone(config, disk, replayed, &new)?;
    if refusals > 0 {
        storage::FORCE_REFUSALS.write(disk, 0)?;
    }
    Ok(true)
}

fn continue_alone(
    config: &Config,
    disk: &RealDisk,
    replayed: &mut Replayed<RealDisk>,
    new: &NewCluster,
) -> Result<(), StartError> {
    let own = NodeId::from(config.node_id);
    let (last, commit) = (replayed.wal.last(), replayed.wal.hard_state().commit);
    let left = replayed.restored.membership().members().into_iter();
    let left: Vec<NodeId> = left.filter(|id| *id != own).collect();
    let directory = PeerDirectories::open(disk, DirectoryId::new(0, rand::random()))?.own();
    replayed.continue_alone(own, directory)?;
    warn!(
        cluster = format!("{:016x}", new.cluster_id),
        left_members = list(&left),
        last_entry = %last,
        not_known_committed = last.index.0.saturating_sub(commit.0),
        "this member continues alone, as a new cluster. Writes that only the others had are lost; \
         the others must not come back with their data: empty their directories, and start them as \
         they were"
    );
    Ok(())
}

/// An error if a quorum of the voters answers, this member included.
fn refuse_with_quorum(
    config: &Config,
    membership: &Configuration,
    security: &Security,
) -> Result<(), StartError> {
    let own = NodeId::from(config.node_id);
    let dialer = security.dialer();
    let mut there = Vec::new();
    let runtime = runtime(Builder::new_current_thread())?;
    for voter in &membership.voters {
        let answers = match address(config, membership, *voter) {
            _ if *voter == own => true,
            Some(addr) => runtime.block_on(health_client::answers(&dialer, &addr)),
            None => false,
        };
        if answers {
            there.push(*voter);
        } else {
            info!(peer = voter.get(), "does not answer");
        }
    }
    end_runtime(runtime);
    let voters = membership.voters.len();
    if there.len() > voters / 2 {
        return Err(NewClusterError::Quorum { there, voters }.into());
    }
    Ok(())
}

/// The address of a member. The configuration takes precedence over the log.
fn address(config: &Config, membership: &Configuration, id: NodeId) -> Option<HostPort> {
    let configured = |peers: &[Peer]| {
        let peer = peers.iter().find(|peer| NodeId::from(peer.id) == id)?;
        Some(peer.addr.clone())
    };
    configured(&config.peer_overrides)
        .or_else(|| membership.addresses.get(&id)?.parse().ok())
        .or_else(|| configured(&config.peers))
}
