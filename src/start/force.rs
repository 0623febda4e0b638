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
use crate::config::{ForceNewCluster, LastMember, NodeConfig, Peer};
use crate::net::address::HostPort;
use crate::node::replay::Replayed;
use crate::platform::threads::{end_runtime, runtime};
use crate::raft::{Configuration, DirectoryId, EntryId, NodeId};
use crate::storage::{self, NewCluster, PeerDirectories, RealDisk};

use super::error::{NewClusterError, StartError, list};
use super::identity::{Identity, is_launched};
use super::security::Security;

/// A member whose directory has been replayed.
#[derive(Clone, Copy, Debug)]
pub struct Facts {
    /// `RAFT_FORCE_NEW_CLUSTER`.
    pub asked: Option<ForceNewCluster>,
    /// This member and its present cluster.
    pub this: LastMember,
    /// The last entry of its log.
    pub last: EntryId,
    /// How many confirmations were refused since it last continued alone.
    pub refusals: u64,
    /// Whether a new cluster is recorded, and its first entry is not in the log.
    pub is_interrupted: bool,
    /// Whether the log names any member.
    pub has_members: bool,
    /// The number of voters in the log.
    pub voters: usize,
    /// How many of them answer, this member included. `None` before they were asked.
    pub answering: Option<usize>,
}

impl Facts {
    /// The checksum that binds a confirmation to this state.
    pub fn state(&self) -> u32 {
        let state = [self.last.term.0, self.last.index.0, self.refusals].map(u64::to_le_bytes);
        crc32c::crc32c(state.as_flattened())
    }
}

/// Whether a member continues alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// An ordinary start.
    Skip,
    /// An ordinary start, although the variable names a member.
    Ignore(LastMember, Mismatch),
    /// It stops, and prints the value that confirms.
    AskConfirmation,
    /// It stops: the cluster has taken it back and not sent the data yet, so the majority is not
    /// lost.
    RefuseWithoutData,
    /// It asks the voters, and decides again.
    CountVoters,
    /// It stops, and the confirmation is void.
    RefuseWithQuorum,
    /// It becomes a new cluster.
    Begin,
    /// It completes the new cluster that it has recorded.
    Finish,
}

/// Why a confirmation does not apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mismatch {
    /// It names another member.
    Member,
    /// It names this member in another cluster.
    Cluster,
    /// It was refused, or given for another log.
    State,
}

impl Mismatch {
    fn explain(self) -> &'static str {
        match self {
            Self::Member => "it names another member",
            Self::Cluster => "it names a cluster that this member is not in, or has left",
            Self::State => {
                "it was refused, or the log has changed since it was given; `true` prints a new one"
            }
        }
    }
}

/// Whether the member continues alone.
pub fn decide(facts: Facts) -> Decision {
    let (named, holds) = match facts.asked {
        _ if facts.is_interrupted => return Decision::Finish,
        None => return Decision::Skip,
        Some(ForceNewCluster::Unconfirmed) => return Decision::AskConfirmation,
        Some(ForceNewCluster::Confirmed(named)) => (named, facts.refusals == 0),
        Some(ForceNewCluster::ConfirmedFor(named, state)) => (named, state == facts.state()),
    };
    match facts.answering {
        _ if named.node_id != facts.this.node_id => Decision::Ignore(named, Mismatch::Member),
        _ if named != facts.this => Decision::Ignore(named, Mismatch::Cluster),
        _ if !holds => Decision::Ignore(named, Mismatch::State),
        _ if !facts.has_members => Decision::RefuseWithoutData,
        None => Decision::CountVoters,
        Some(answering) if answering > facts.voters / 2 => Decision::RefuseWithQuorum,
        Some(_) => Decision::Begin,
    }
}

/// What a member without a formed directory does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WithoutData {
    /// An ordinary start.
    Start,
    /// It stops: it has no state to print.
    Refuse,
    /// It forms no cluster, and asks the member that continues to accept it.
    Rejoin,
}

/// Whether a member without a formed directory may start, given `RAFT_FORCE_NEW_CLUSTER`.
pub fn decide_without_data(asked: Option<ForceNewCluster>, is_initial: bool) -> WithoutData {
    match asked {
        Some(ForceNewCluster::Unconfirmed) => WithoutData::Refuse,
        Some(_) if is_initial => WithoutData::Rejoin,
        // A node that joins forms no cluster.
        Some(_) | None => WithoutData::Start,
    }
}

/// Refuses to form an empty cluster if the operator wants a member to continue with its data.
pub(super) fn check_empty(config: &NodeConfig, identity: &Identity) -> Result<(), NewClusterError> {
    let directory = config.data_dir.clone();
    match decide_without_data(config.force_new_cluster, !identity.peers.is_empty()) {
        WithoutData::Start => Ok(()),
        WithoutData::Refuse => Err(NewClusterError::NoData { directory }),
        WithoutData::Rejoin => Err(NewClusterError::Emptied { directory }),
    }
}

/// Whether `RAFT_FORCE_NEW_CLUSTER` applies to this member of `cluster_id`, either as a
/// confirmation or as a request to print its state.
pub(super) fn is_asked_of(config: &NodeConfig, identity: &Identity, cluster_id: u64) -> bool {
    let this = LastMember { node_id: identity.id, cluster_id };
    config.force_new_cluster.is_some_and(|asked| asked.member().is_none_or(|named| named == this))
}

/// Makes this member a new cluster if the operator says so, or if an earlier attempt was
/// interrupted. `first_cluster_id` is the data directory's original cluster. Returns true if the
/// directory has changed and must be read again.
pub(super) fn begin(
    config: &NodeConfig,
    identity: &Identity,
    security: &Security,
    first_cluster_id: u64,
    disk: &RealDisk,
    replayed: &mut Replayed<RealDisk>,
) -> Result<bool, StartError> {
    let recorded = storage::new_cluster(disk)?;
    let cluster_id = recorded.as_ref().map_or(first_cluster_id, |new| new.cluster_id);
    let (this, last) = (LastMember { node_id: identity.id, cluster_id }, replayed.wal.last());
    let is_interrupted = recorded.as_ref().is_some_and(|new| last.index < new.first.index);
    let membership = replayed.restored.membership();
    let mut asked = config.force_new_cluster;
    // etcd's flag changes nothing in a cluster of one, so deployments leave it set.
    let is_moot = is_launched(config) && membership.members() == [identity.node_id()].into();
    if asked.take_if(|asked| is_moot && *asked == ForceNewCluster::Unconfirmed).is_some() {
        warn!("RAFT_FORCE_NEW_CLUSTER has no effect: this is the only member");
    }
    // A damaged count must not stop a start that does not depend on it.
    let refusals =
        if asked.is_some() && !is_interrupted { storage::FORCE_REFUSALS.read(disk)? } else { 0 };
    let (has_members, voters) = (!membership.members().is_empty(), membership.voters.len());
    let mut facts =
        Facts { asked, this, last, refusals, is_interrupted, has_members, voters, answering: None };
    let mut there = Vec::new();
    let new = loop {
        match decide(facts) {
            Decision::Skip => return Ok(false),
            Decision::Ignore(named, why) => {
                warn!(%named, %this, "RAFT_FORCE_NEW_CLUSTER has no effect: {}", why.explain());
                return Ok(false);
            }
            Decision::AskConfirmation => {
                let (revision, state) = (replayed.machine.store().revision(), facts.state());
                let refusal =
                    NewClusterError::Unconfirmed { last, revision, confirmed: this, state };
                return Err(refusal.into());
            }
            Decision::RefuseWithoutData => {
                return Err(NewClusterError::NoData { directory: config.data_dir.clone() }.into());
            }
            Decision::CountVoters => {
                there = answering_voters(config, identity, security, membership)?;
                facts.answering = Some(there.len());
            }
            Decision::RefuseWithQuorum => {
                // Otherwise the value would fire later, while the others are briefly down.
                storage::FORCE_REFUSALS.write(disk, refusals + 1)?;
                return Err(NewClusterError::Quorum { there, voters }.into());
            }
            Decision::Begin => {
                let id = rand::random::<u64>().max(1);
                let new =
                    NewCluster::after(recorded.as_ref(), cluster_id, id, replayed.next_alone());
                storage::record_new_cluster(disk, &new)?;
                break new;
            }
            Decision::Finish => break recorded.expect("only a recorded attempt is interrupted"),
        }
    };
    continue_alone(identity.node_id(), disk, replayed, &new)?;
    if refusals > 0 {
        storage::FORCE_REFUSALS.write(disk, 0)?;
    }
    Ok(true)
}

fn continue_alone(
    own: NodeId,
    disk: &RealDisk,
    replayed: &mut Replayed<RealDisk>,
    new: &NewCluster,
) -> Result<(), StartError> {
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
        "this member continues alone, as a new cluster. Writes that only the others had are lost, \
         so the revision jumps ahead, and clients read anew. The others must not come back with \
         their data: empty their directories, and start them as they were"
    );
    Ok(())
}

/// The voters that answer, this member included.
fn answering_voters(
    config: &NodeConfig,
    identity: &Identity,
    security: &Security,
    membership: &Configuration,
) -> Result<Vec<NodeId>, StartError> {
    let (own, dialer) = (identity.node_id(), &security.client.dialer);
    let mut there = Vec::new();
    let runtime = runtime(Builder::new_current_thread())?;
    for voter in &membership.voters {
        let answers = match address(config, identity, membership, *voter) {
            _ if *voter == own => true,
            Some(addr) => runtime.block_on(health_client::answers(dialer, &addr)),
            None => false,
        };
        if answers {
            there.push(*voter);
        } else {
            info!(peer = voter.get(), "does not answer");
        }
    }
    end_runtime(runtime);
    Ok(there)
}

/// The address of a member. The configuration takes precedence over the log.
fn address(
    config: &NodeConfig,
    identity: &Identity,
    membership: &Configuration,
    id: NodeId,
) -> Option<HostPort> {
    let configured = |peers: &[Peer]| {
        let peer = peers.iter().find(|peer| NodeId::from(peer.id) == id)?;
        Some(peer.addr.clone())
    };
    configured(&config.peer_overrides)
        .or_else(|| membership.addresses.get(&id)?.parse().ok())
        .or_else(|| configured(&identity.peers))
}

#[cfg(test)]
mod tests {
    use super::Decision::{
        AskConfirmation, Begin, CountVoters, Finish, Ignore, RefuseWithQuorum, RefuseWithoutData,
        Skip,
    };
    use super::ForceNewCluster::{Confirmed, ConfirmedFor, Unconfirmed};
    use super::*;
    use crate::raft::{Index, Term};

    fn member(id: u64, cluster_id: u64) -> LastMember {
        LastMember { node_id: id.try_into().unwrap(), cluster_id }
    }

    #[test]
    fn member_continues_alone_only_when_confirmed_and_without_a_quorum() {
        let (this, other, elsewhere) = (member(1, 7), member(2, 7), member(1, 8));
        let alone = Facts {
            asked: Some(Confirmed(this)),
            this,
            last: EntryId { term: Term(2), index: Index(30) },
            refusals: 0,
            is_interrupted: false,
            has_members: true,
            voters: 3,
            answering: Some(1),
        };
        let asked = |asked| Facts { asked: Some(asked), ..alone };
        let bound = asked(ConfirmedFor(this, alone.state()));
        let refused = Facts { refusals: 1, ..alone };
        let later = EntryId { index: Index(31), ..alone.last };
        for (facts, expected) in [
            (alone, Begin),
            (bound, Begin),
            (Facts { asked: None, ..alone }, Skip),
            (Facts { asked: None, is_interrupted: true, ..alone }, Finish),
            (Facts { is_interrupted: true, ..asked(Unconfirmed) }, Finish),
            (asked(Unconfirmed), AskConfirmation),
            (asked(Confirmed(other)), Ignore(other, Mismatch::Member)),
            (asked(Confirmed(elsewhere)), Ignore(elsewhere, Mismatch::Cluster)),
            (refused, Ignore(this, Mismatch::State)),
            (Facts { refusals: 1, ..bound }, Ignore(this, Mismatch::State)),
            (Facts { last: later, ..bound }, Ignore(this, Mismatch::State)),
            (Facts { asked: Some(ConfirmedFor(this, refused.state())), ..refused }, Begin),
            (Facts { has_members: false, voters: 0, answering: None, ..alone }, RefuseWithoutData),
            (Facts { answering: None, ..alone }, CountVoters),
            (Facts { answering: Some(2), ..alone }, RefuseWithQuorum),
            (Facts { answering: Some(2), voters: 4, ..alone }, Begin),
            (Facts { voters: 1, ..alone }, RefuseWithQuorum),
        ] {
            assert_eq!(decide(facts), expected, "{facts:?}");
        }
    }

    #[test]
    fn empty_member_forms_no_cluster_while_the_variable_is_set() {
        let confirmed = Some(Confirmed(member(1, 7)));
        for (asked, is_initial, expected) in [
            (None, true, WithoutData::Start),
            (None, false, WithoutData::Start),
            (Some(Unconfirmed), true, WithoutData::Refuse),
            (Some(Unconfirmed), false, WithoutData::Refuse),
            (confirmed, true, WithoutData::Rejoin),
            (confirmed, false, WithoutData::Start),
        ] {
            assert_eq!(decide_without_data(asked, is_initial), expected, "{asked:?}, {is_initial}");
        }
    }
}
