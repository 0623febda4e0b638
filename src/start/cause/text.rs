//! The description of each cause. The text for a wait has no subject, because the caller puts "this
//! member" before it.

use crate::config::Config;
use crate::etcd::data_dir::{Member, Position};
use crate::node::survey::Stall;
use crate::raft::NodeId;
use crate::start::error::{RestoreError, StartError};
use crate::start::identity::is_launched;
use crate::start::join::Why;
use crate::start::misplaced::Misplaced;
use crate::start::pod::Wait;
use crate::storage::{self, Fence, FenceReason, Newer};

use super::Cause;

const OLD_MACHINE: &str = "If this is the old machine of a member that has moved, leave it \
    stopped, and erase its data. The rest of this message is for all other cases";

impl Cause {
    #[allow(clippy::too_many_lines, reason = "a table")]
    pub fn describe(&self, config: &Config) -> String {
        let directory = config.data_dir.display();
        match self {
            Self::Fenced(id, fence) => fenced(config, *id, fence),
            Self::Damaged(damage) => storage::Error::from(damage.clone()).to_string(),
            Self::Foreign { found, expected } => foreign(config, *found, *expected).to_string(),
            Self::ForeignVolume(recorded) => format!(
                "this volume belongs to the cluster of {recorded}, and this pod is {}. Nothing was \
                 changed",
                config.peer_advertise
            ),
            Self::Force(error) => error.to_string(),
            Self::HalfRestored(hash) => RestoreError::Unfinished { hash: *hash }.to_string(),
            Self::HalfReplayed => "a restore from the archive was interrupted".into(),
            Self::RestoreIgnored => format!(
                "the backup was not restored, because {directory} belongs to a cluster that began \
                 without it"
            ),
            Self::AlreadyForced(at) => format!(
                "a new cluster was already forced from this cluster (RAFT_FORCE_NEW_CLUSTER), \
                 and runs at {at}. Forcing it again would make two clusters, so this \
                 confirmation code is no longer valid"
            ),
            Self::Restoring { failures } => {
                format!(
                    "waits for the initial members to restore the same backup{}",
                    details(failures)
                )
            }
            Self::ClockAhead { id, address } => format!(
                "does not restore the backup yet, because member {id} at {address} proposes a \
                 revision that is over a minute ahead of this machine's clock. The next restore \
                 could then lower the revision"
            ),
            Self::ReplacedMemberRuns(id) => format!(
                "is configured to replace member {id} (RAFT_REPLACES), and waits because that \
                 member still answers the cluster"
            ),
            Self::Rival(at) => format!(
                "a second cluster serves at {at}, and a restore, RAFT_FORCE_NEW_CLUSTER or an \
                 emptied member has split it from this cluster. Each cluster lacks the other's \
                 writes"
            ),
            Self::Stalled(Stall::RolledBack { .. }) => "was rolled back, and refuses clients. It \
                                                        cannot be rebuilt until more of the other \
                                                        voters are running"
                .into(),
            Self::Stalled(Stall::LostEntries) => "was rolled back, and cannot elect a leader: the \
                 reachable voters lack acknowledged writes too"
                .into(),
            Self::UnknownToEmptyMembers if config.pod.is_some() => {
                "RAFT_JOIN does not list this pod, so empty pods could form a new cluster without \
                 asking this pod for its data"
                    .into()
            }
            Self::UnknownToEmptyMembers => {
                "the members in RAFT_PEERS would form a new cluster after a loss \
                of their volumes, without asking this member for its data"
                    .into()
            }
            Self::Unlisted => format!(
                "does not know its id yet: its cluster has no member at {}",
                config.peer_advertise
            ),
            Self::NotAccepted { is_lost, failures, .. } => format!(
                "is not accepted yet, and waits for its cluster to {} it{}",
                if *is_lost { "rebuild" } else { "accept" },
                details(failures)
            ),
            Self::Declined(_, declined) => match declined.why {
                Why::IdSpent(free) => format!(
                    "a member of this id was removed (or many members with higher ids were), and \
                     an id is never used again. Each new member needs an id of its own, {free} or \
                     higher"
                ),
                Why::AddressInUse(id) => {
                    format!("the requested peer address already belongs to node {id}")
                }
                _ => declined.text.clone(),
            },
            Self::OtherOrigin { at, is_known: true } => format!(
                "does not join the cluster at {at}, because that cluster did not begin with the \
                 backup in RAFT_RESTORE"
            ),
            Self::OtherOrigin { at, is_known: false } => format!(
                "does not join the cluster at {at}, because nothing shows that this cluster began \
                 with the backup: RAFT_RESTORE names an archive, or a file that cannot be read"
            ),
            Self::Pod { wait, failures } => waiting_pod(config, wait) + &details(failures),
            Self::Stalled(Stall::InitialMembers(silent)) => format!(
                "is empty, and waits for the initial members to answer that they are empty too{}. \
                 A new cluster needs every one, because a silent member may have the data",
                details(silent)
            ),
            Self::Stalled(Stall::NoData) if config.peers.is_empty() && !config.join.is_empty() => {
                "is empty, and waits for a member with data".into()
            }
            Self::Stalled(Stall::NoData) => "is empty, and waits for a member with data. To \
                form a new cluster instead, remove RAFT_BOOTSTRAP=never or \
                --initial-cluster-state=existing"
                .into(),
            Self::Stalled(Stall::NoLeader { silent, .. }) if silent.is_empty() => {
                "has no leader, although no voter is down".into()
            }
            Self::Stalled(Stall::NoLeader { silent, .. }) => {
                format!(
                    "has no leader, and these voters do not answer: {}. If they are running, they \
                     may still be starting, or have other settings for TLS: see their logs and \
                     this member's",
                    silent.join(", ")
                )
            }
            Self::Stalled(Stall::LeftOut(at)) => {
                format!(
                    "has no leader, and the cluster that serves at {at} does not list it as \
                    a member"
                )
            }
            Self::Stalled(Stall::Displaced) => "has no leader, and refuses clients, because \
                another cluster runs at the addresses of its peers"
                .into(),
            Self::Removed => "removed from the cluster: stopping".into(),
            Self::Misplaced(misplaced) => misplaced_data(config, misplaced),
            Self::EtcdHasData(at) => format!(
                "this member has no data, but the etcd at {at} lists this member as started, so \
                 a new cluster would serve an empty store in place of etcd's data"
            ),
            Self::EtcdRuns => "waits while etcd is running on this directory: all members must be \
                               migrated together"
                .into(),
            Self::EtcdRanAgain => "etcd has run again since the import, or a backup was restored \
                into its directory, so each side may have writes that the other lacks"
                .into(),
            Self::TwoSources if config.restore.is_some() => {
                "etcd's data were never imported, and RAFT_RESTORE names a backup; only one of \
                 the two can be used"
                    .into()
            }
            Self::TwoSources => {
                format!(
                    "etcd's data were never imported, and {directory} has other data; only \
                    one of the two can be used"
                )
            }
            Self::UnreadableRecord(text) | Self::Crossed(text) => text.clone(),
            Self::UnconfirmedImport { last: Position { term, index }, code } => format!(
                "this member has etcd's log up to entry {index} of term {term}. This member \
                 needs your confirmation to force a new cluster. It continues alone with \
                 RAFT_FORCE_NEW_CLUSTER={code}. Writes that only the others had are then lost"
            ),
            Self::NotMigrated { missing, failures, .. } => {
                let named = |member: &Member| {
                    format!("{:x} ({}, {})", member.id, member.name, member.address())
                };
                format!(
                    "has changed nothing yet, because all members of etcd must be migrated \
                     together. These members still run etcd, are down, or lack their data: {}{}",
                    missing.iter().map(named).collect::<Vec<_>>().join(", "),
                    details(failures)
                )
            }
            Self::Importer { failures } => {
                format!("waits for another member's import of etcd's data{}", details(failures))
            }
            Self::Outvoted => "this member has the longest log, but most voters lack entries that \
                it records as committed, so their directories were restored or rolled back without \
                this one. Nothing was changed"
                .into(),
            Self::Reverted { at, is_outdated: true } => format!(
                "was reverted to etcd, or etcd has run again here. But its cluster still runs \
                 raft-node at {at}, and already has everything that is in this member's etcd \
                 files"
            ),
            Self::Reverted { at, is_outdated: false } => format!(
                "was reverted to etcd, or etcd has run again here, and the member at {at} was not \
                 reverted. That member has no leader, or may lack writes that this member's etcd \
                 files have"
            ),
            Self::RemovedFromEtcd => StartError::RemovedFromEtcd.to_string(),
            Self::ImportLost => format!(
                "{directory} is empty, and etcd's files were imported before, so they are stale \
                 and are not read. This member waits for another member to send the data"
            ),
        }
    }
}

pub(super) fn foreign(
    config: &Config,
    found: storage::Identity,
    expected: storage::Identity,
) -> StartError {
    let path = config.data_dir.join("identity");
    storage::Error::ForeignDirectory { path, found, expected }.into()
}

fn details(items: &[String]) -> String {
    if items.is_empty() { String::new() } else { format!(" ({})", items.join("; ")) }
}

fn waiting_pod(config: &Config, wait: &Wait) -> String {
    let pod = config.pod.as_ref().expect("only a pod has this cause");
    let names = |pods: &[u64]| {
        pods.iter().map(|ordinal| pod.address.name_of(*ordinal)).collect::<Vec<_>>().join(", ")
    };
    match wait {
        Wait::Deletion => "was removed from the cluster".into(),
        Wait::Leader(pods) => {
            format!("waits for a leader among the pods with data: {}", names(pods))
        }
        Wait::Answers(_) | Wait::Cluster if config.awaits_import() => {
            "has no data of etcd, and waits for a pod that has such data".into()
        }
        Wait::Answers(pods) => format!(
            "forms a new cluster only when all pods answer that they are empty, and waits for pods \
             that may have the cluster's data: {}",
            names(pods)
        ),
        Wait::Cluster => format!(
            "waits for a cluster to join. The initial pods ({}) normally form that cluster, \
             unless RAFT_BOOTSTRAP=never or RAFT_FORCE_NEW_CLUSTER is set, or a volume has or \
             had data",
            pod.initial_replicas
        ),
    }
}

fn misplaced_data(config: &Config, misplaced: &Misplaced) -> String {
    let own = config.data_dir.display();
    let file = misplaced.file().display();
    let named = config.etcd_data_dir.clone().unwrap_or_default();
    let named = std::path::absolute(&named).unwrap_or(named);
    match misplaced {
        Misplaced::DatabaseInOwn(_) => {
            format!("{own} has the data of etcd, which cannot be opened in place: {file}")
        }
        Misplaced::NoteInOwn(_) => {
            format!("{own} is an old etcd directory whose data were imported: see {file}")
        }
        Misplaced::NoteInNamed(_) => {
            format!(
                "etcd's data in {} were imported, but this member no longer has the imported \
                 data",
                named.display()
            )
        }
        Misplaced::DatabaseNearNamed(_) => {
            format!(
                "{} has no data to import, but an etcd database was found at {file}",
                named.display()
            )
        }
    }
}

fn fenced(config: &Config, id: NodeId, fence: &Fence) -> String {
    let directory = config.data_dir.display();
    // When running as `raft-node etcd`, print ids in hexadecimal, like `etcdctl member list`.
    let shown =
        |id: NodeId| if is_launched(config) { format!("{:x}", id.get()) } else { id.to_string() };
    let named = fence
        .reporter
        .as_ref()
        .map(|peer| format!("member {} at {}", shown(peer.id), peer.address));
    let id = if is_launched(config) { config.node_name.clone() } else { id.to_string() };
    let reporter = named.unwrap_or_else(|| "a peer".to_owned());
    let newer = newer(fence);
    match fence.reason {
        FenceReason::Emptied => format!(
            "{directory} is empty, and {reporter} shows that this node has to get its data from \
             the cluster"
        ),
        FenceReason::RolledBack => format!(
            "{directory} lacks entries that this member acknowledged to {reporter}: its volume was \
             rolled back"
        ),
        FenceReason::Superseded if is_outdated(fence) => format!(
            "{reporter} shows that the cluster has rebuilt node {id} since it used {directory}, so \
             this directory is out of date and there are two histories of the member. {newer}. \
             Nothing was deleted"
        ),
        FenceReason::Superseded => format!(
            "{reporter} shows that the cluster knows node {id} with another data directory than \
             {directory}. This directory began empty or from a backup, or is out of date, so there \
             are two histories. {newer}, and each side may have writes that the other lacks. \
             Nothing was deleted"
        ),
        FenceReason::Contradicted => format!(
            "the leader's log contradicts entries that are committed in {directory}: the volume of \
             another member was rolled back. The leader is {reporter}. {newer}, but this directory \
             may be the only copy of acknowledged writes. {OLD_MACHINE}"
        ),
        FenceReason::Cloned => format!(
            "{directory} is a clone: {reporter} shows that another process of node {id} runs with \
             the same data directory at the member's address, or that the cluster has removed the \
             original. {newer}. {OLD_MACHINE}"
        ),
        FenceReason::ClusterLeft => format!(
            "{reporter} shows that the majority was declared lost, and that a survivor continues \
             alone as a new cluster (RAFT_FORCE_NEW_CLUSTER). {newer}. Writes that only \
             {directory} holds are not part of the new cluster"
        ),
        FenceReason::Replaced => format!(
            "{reporter} is in a cluster that was restored from a backup. That cluster has replaced \
             the cluster that {directory} belongs to. {newer}, and this directory may be the only \
             copy of the writes after the backup"
        ),
        FenceReason::Diverged => format!(
            "this member's data differs from the majority's, so the member does not serve \
             {directory}. Keep a copy of the directory for analysis"
        ),
        FenceReason::Unknown => format!(
            "{} keeps this member from serving {directory}. The file is damaged, or was written \
             by a later release",
            config.data_dir.join(Fence::FILE).display()
        ),
    }
}

pub(super) fn is_outdated(fence: &Fence) -> bool {
    fence.reporter.as_ref().is_some_and(|reporter| reporter.newer == Newer::There)
}

fn newer(fence: &Fence) -> &'static str {
    match fence.reporter.as_ref().map(|reporter| reporter.newer) {
        Some(Newer::Here) if fence.reason == FenceReason::ClusterLeft => {
            "This directory has entries that the new cluster lacks"
        }
        // Do not claim that a superseded directory has the newer data. Release 0.2.0 recorded
        // `Newer::Here` for such directories without evidence.
        Some(Newer::Here) if fence.reason != FenceReason::Superseded => {
            "This side has the newer data"
        }
        Some(Newer::There) => "The other side has the newer data",
        Some(Newer::Here | Newer::Unknown) => {
            "It is not known which side has the newer data (`raft-node inspect` shows each \
             directory's last log entry)"
        }
        None => {
            "An earlier release wrote this fence, perhaps because of another cluster (see \
             \"Another cluster\" in docs/recovery.md). `raft-node inspect` shows which side has \
             the newer data"
        }
    }
}
