//! The remedy for each cause. None deletes data, and none lets an empty member form a cluster while
//! there may be data.

use crate::config::NodeConfig;
use crate::net::address::HostPort;
use crate::node::survey::Stall;
use crate::raft::NodeId;
use crate::start::error::NewClusterError;
use crate::start::join::{Declined, Why};
use crate::start::pod::Wait;
use crate::start::remedy::Action::{
    self, AddMember, Confirm, Correct, DeleteFence, EmptyEtcdDirectory, Force, JoinNewMembers,
    JoinOnly, MoveDataAway, MoveEtcdFilesAway, MoveImportAway, NameMembersWithData, OnAllMembers,
    RemoveMembers, RestoreBackup, Revert, RunEtcd, Set, StartAgain, StartOthers, Stop, Swap,
    TakeId, Unset,
};
use crate::start::remedy::{Deployment, Remedy};
use crate::start::stray::Stray;
use crate::storage::{Fence, FenceReason};

use super::Cause;
use super::text::is_outdated;

const FORCE: &str = "RAFT_FORCE_NEW_CLUSTER";
const IF_MAJORITY_IS_LOST: &str = "If a majority is lost for good";
const IF_NEWEST_SURVIVOR: &str = "If a majority is lost for good or was rolled back, and no other \
    member has a later entry (the higher term counts, then the higher index)";
const IF_NO_DATA: &str = "If no member has the data";
const IF_ELSEWHERE: &str = "If members with data run at other addresses";
const IF_IMPORT_IS_LOST: &str =
    "If the member that imported etcd's data was lost before it sent them";
const FROM_ETCD: &str = "docs/from-etcd.md";

impl Cause {
    #[allow(clippy::too_many_lines, reason = "a table")]
    pub fn remedy(&self, config: &NodeConfig) -> Remedy {
        let configured = || config.other_members().iter().map(ToString::to_string).collect();
        let or_lost = |remedy: Remedy| {
            remedy.or(IF_MAJORITY_IS_LOST, [Force]).or(IF_NO_DATA, [RestoreBackup])
        };
        match self {
            Self::Fenced(_, fence) => after_fence(config, fence),
            Self::Damaged(_) => Remedy::of("If other members have the data", [NameMembersWithData])
                .or("If you have a whole copy of the directory", [Correct("bring it back")])
                .or(IF_NO_DATA, [RestoreBackup]),
            Self::Foreign { .. } => {
                let undo = Correct(
                    "put RAFT_NODE_ID, RAFT_CLUSTER_TOKEN and the ids in RAFT_PEERS back to what \
                     they were when the directory was formed",
                );
                Remedy::of("", [undo, JoinNewMembers])
                    .or(
                        "If this member is to do without its data",
                        Action::rejoin(config, configured()),
                    )
                    .see("docs/membership.md")
            }
            Self::ForeignVolume(_) => {
                Remedy::of("", [Correct("move the claims back to that namespace and release")])
                    .or("To move or copy a cluster", [RestoreBackup])
            }
            Self::Force(NewClusterError::NoData { .. }) => {
                Remedy::of("To start a new member", [Unset(FORCE)])
                    .or("Otherwise", [Correct("correct RAFT_DATA_DIR")])
            }
            Self::Force(NewClusterError::Emptied { .. }) => {
                Remedy::of("If it does not know the members that have data", [NameMembersWithData])
            }
            Self::Force(NewClusterError::Unconfirmed { confirmed, state, .. }) => {
                confirm(format!("{confirmed}-{state:08x}"))
            }
            Self::UnconfirmedImport { code, .. } => confirm(code.clone()),
            Self::Force(NewClusterError::Quorum { .. }) => Remedy::of("", [StartAgain]).or(
                "To continue without them all the same",
                [Stop("stop them for good"), Set(FORCE, "true".into())],
            ),
            Self::HalfRestored(_) | Self::HalfReplayed => Remedy::of(
                "",
                [Correct("set RAFT_RESTORE and any RAFT_RESTORE_BUMP_REVISION as they were")],
            )
            .or("To give the restore up", [MoveDataAway]),
            Self::Unawaited if config.pod.is_some() => Remedy::of(
                "",
                [Correct("scale with the chart's value `replicas`, and not with `kubectl scale`")],
            ),
            Self::Unawaited => {
                Remedy::of("", [OnAllMembers(vec![Set("RAFT_BOOTSTRAP", "never".into())])])
                    .see("\"Scaling\" in deploy/README.md")
            }
            Self::Unlisted => Remedy::of("", [AddMember]),
            Self::NotAccepted { refused: Some((by, why)), .. } => {
                Remedy::of("If that is the cluster to join", after_refusal(config, by, *why))
                    .or("Otherwise", [StartOthers])
            }
            Self::NotAccepted { .. } => {
                or_lost(Remedy::of("", [StartOthers]).or(IF_ELSEWHERE, [NameMembersWithData]))
            }
            Self::Declined(by, Declined { why: why @ Why::AddressInUse(_), .. }) => {
                Remedy::of("To have that member rebuilt here", after_refusal(config, by, *why))
                    .or("Otherwise", [Correct("choose another address")])
            }
            Self::Declined(_, Declined { why: Why::TooOld | Why::Other, .. }) => Remedy::default(),
            Self::Declined(by, declined) => Remedy::of("", after_refusal(config, by, declined.why)),
            Self::Stalled(Stall::NoLeader { has_data: true, .. }) => {
                Remedy::of("", [StartOthers]).or(IF_MAJORITY_IS_LOST, [Force])
            }
            Self::Stalled(Stall::LeftOut(at)) => Remedy::of(
                "If that is the cluster to join",
                as_new_member(config, None, vec![at.clone()]),
            )
            .or("Otherwise", [Correct("correct the address")]),
            Self::Stalled(Stall::NoData | Stall::Founders(_) | Stall::NoLeader { .. }) => {
                let remedy = Remedy::of("", [StartOthers]).or(IF_ELSEWHERE, [NameMembersWithData]);
                if config.etcd_data_dir.is_none()
                    || matches!(self, Self::Stalled(Stall::Founders(_)))
                {
                    return or_lost(remedy);
                }
                or_lost(remedy.or(IF_IMPORT_IS_LOST, [OnAllMembers(vec![MoveImportAway])]))
            }
            Self::Pod { wait: Wait::Deletion, .. } => Remedy::of(
                "The pod joins as a new member in two minutes. For that to happen now",
                [StartAgain],
            ),
            Self::Pod { wait: Wait::Answers(_) | Wait::Cluster, .. } if config.awaits_import() => {
                Remedy::of("", [StartOthers]).or(
                    "If no pod has any",
                    [Correct("set fullnameOverride to the name of Bitnami's StatefulSet")],
                )
            }
            Self::Pod { .. } => or_lost(Remedy::of("", [StartOthers])),
            Self::Importer { .. } => Remedy::of("If that member is down", [StartOthers]),
            Self::Stalled(Stall::Displaced) => {
                Remedy::of("If an address is wrong", [Correct("correct it")])
                    .or("To join the other cluster", Action::rejoin(config, configured()))
                    .see("\"Another cluster\" in docs/recovery.md")
            }
            // The next start of the pod names the step.
            Self::Removed if config.pod.is_some() => Remedy::default(),
            Self::Removed | Self::RemovedFromEtcd => {
                Remedy::of("To use this machine again", as_new_member(config, None, configured()))
            }
            Self::Stray(stray) => beside_stray_data(config, stray).see(FROM_ETCD),
            Self::EtcdHasData(at) => Remedy::of("", [Correct("mount the member's volume"), Swap])
                .or("If the volume is lost", [JoinOnly(vec![at.to_string()]), StartAgain])
                .see(FROM_ETCD),
            Self::EtcdRuns => Remedy::of("", [Stop("stop etcd")]),
            Self::EtcdRanAgain => Remedy::of(
                "To serve what is in etcd's directory",
                [OnAllMembers(vec![MoveImportAway])],
            )
            .or("To continue without it", [OnAllMembers(vec![MoveEtcdFilesAway])]),
            Self::TwoSources => {
                let other =
                    if config.restore.is_some() { Unset("RAFT_RESTORE") } else { MoveImportAway };
                Remedy::of("To import them", [other]).or("Otherwise", [MoveEtcdFilesAway])
            }
            Self::UnreadableRecord(_) => Remedy::of(
                "If this user may not read the file",
                [Correct("give the directory to this user with `chown -R`")],
            )
            .see(FROM_ETCD),
            Self::Crossed(_) => Remedy::of("", [Correct("mount each member's own volume")]),
            Self::Unswapped { missing, has_rival, .. } => {
                let remove = RemoveMembers(missing.iter().map(|member| member.id).collect());
                let mut remedy = Remedy::of("", [Swap]).or("Otherwise", [StartOthers]);
                if *has_rival {
                    let rejoin = Action::rejoin(config, configured());
                    remedy = remedy.or("If this copy is not the cluster's data", rejoin);
                }
                remedy
                    .or("If the missing members' data are lost for good", [RunEtcd, remove, Swap])
                    .or(IF_MAJORITY_IS_LOST, [Force])
                    .see(FROM_ETCD)
            }
            Self::Outvoted => Remedy::of(
                "To keep their data",
                [Correct("put the same backup or volume snapshot here")],
            )
            .or("To keep this copy", [Set(FORCE, "true".into())])
            .see(FROM_ETCD),
            Self::Reverted { at, is_outdated: true } => {
                let actions = [EmptyEtcdDirectory, JoinOnly(vec![at.to_string()]), StartAgain];
                Remedy::of("To return to that cluster", actions)
                    .or("To go back to etcd", [Correct("stop and revert all members")])
                    .see(FROM_ETCD)
            }
            Self::Reverted { at, is_outdated: false } => {
                let actions = [Revert(at.to_string()), StartAgain];
                Remedy::of("", [StartOthers]).or("If this message stays", actions).see(FROM_ETCD)
            }
            Self::ImportLost => Remedy::of(IF_NO_DATA, [RestoreBackup])
                .or("To import the stale files instead", [Correct("see docs/from-etcd.md")]),
        }
    }
}

fn confirm(code: String) -> Remedy {
    Remedy::of(IF_NEWEST_SURVIVOR, [OnAllMembers(vec![Confirm(code)]), StartAgain])
        .or("Otherwise", [Unset(FORCE)])
}

fn after_refusal(config: &NodeConfig, by: &HostPort, why: Why) -> Vec<Action> {
    let contacts = vec![by.to_string()];
    match why {
        Why::IdSpent(free) => as_new_member(config, Some(free), contacts),
        Why::NoMember | Why::IdInUse => as_new_member(config, None, contacts),
        // An automatic id is found by the address.
        Why::AddressInUse(id) if !config.node_id_is_auto => {
            vec![TakeId(Some(id)), JoinOnly(contacts), StartAgain]
        }
        _ => Action::rejoin(config, contacts),
    }
}

/// A pod chooses its new id itself.
fn as_new_member(config: &NodeConfig, id: Option<NodeId>, contacts: Vec<String>) -> Vec<Action> {
    let mut actions = Action::rejoin(config, contacts);
    match Deployment::of(config) {
        Deployment::Variables => actions.insert(1, TakeId(id)),
        Deployment::EtcdFlags => actions.insert(1, AddMember),
        Deployment::Pod => {}
    }
    actions
}

fn after_fence(config: &NodeConfig, fence: &Fence) -> Remedy {
    let witness = fence.witness.iter().map(|witness| witness.address.clone());
    let contacts =
        if fence.contacts.is_empty() { witness.collect() } else { fence.contacts.clone() };
    let rejoin = Action::rejoin(config, contacts.clone());
    let keep = |what| [Stop(what), DeleteFence];
    match fence.reason {
        FenceReason::Emptied => Remedy::of(
            "If that member belongs to another cluster",
            [Correct("correct RAFT_PEERS"), MoveDataAway],
        ),
        FenceReason::RolledBack => Remedy::default(),
        FenceReason::Superseded if is_outdated(fence) => Remedy::of(
            "If the member's present directory still exists",
            [Correct("start it with that")],
        )
        .or("Otherwise", rejoin)
        .see("\"Two histories\" in docs/recovery.md"),
        FenceReason::Superseded => Remedy::of("To keep the other history", rejoin)
            .or("To keep this one", keep("stop the members of the other for good"))
            .see("\"Two histories\" in docs/recovery.md"),
        FenceReason::Contradicted => Remedy::of("", rejoin)
            .see("\"A rolled-back volume\" in docs/recovery.md for how to read those writes"),
        FenceReason::Cloned => {
            Remedy::of("For a new member", as_new_member(config, None, contacts))
                .or(
                    "To use this copy",
                    keep("stop the original for good or cut the copy off from the cluster"),
                )
                .see("\"A cloned directory\" in docs/recovery.md")
        }
        FenceReason::ClusterLeft => Remedy::of("To join it", rejoin)
            .or(
                "To keep the old cluster, and lose the writes of the new one",
                keep("stop the new one for good"),
            )
            .see("\"Loss of a majority\" in docs/recovery.md"),
        FenceReason::Replaced => Remedy::of("To join the restored cluster", rejoin)
            .or(
                "To undo the restore, and lose the writes since",
                keep("stop that cluster for good"),
            )
            .see("\"An old machine after a restore\" in docs/recovery.md"),
        FenceReason::Unknown => Remedy::of("", rejoin),
    }
}

fn beside_stray_data(config: &NodeConfig, stray: &Stray) -> Remedy {
    match stray {
        Stray::DatabaseInOwn(_) => Remedy::of(
            "To import it",
            [OnAllMembers(vec![Correct("name etcd's data directory in RAFT_ETCD_DATA_DIR")])],
        )
        .or(
            "To begin with that file, or with one of `etcdctl snapshot save`",
            [Correct(
                "give every initial member an empty RAFT_DATA_DIR and the file in RAFT_RESTORE",
            )],
        ),
        Stray::NoteInOwn(_) => Remedy::of(
            "",
            [Correct("name it in RAFT_ETCD_DATA_DIR, and the imported data in this variable")],
        ),
        Stray::NoteInNamed(_) => {
            let contacts = config.other_members().iter().map(ToString::to_string).collect();
            Remedy::of("If other members have the data", [JoinOnly(contacts), StartAgain])
                .or(IF_NO_DATA, [RestoreBackup])
                .or("To begin with an empty store", [EmptyEtcdDirectory])
        }
        Stray::DatabaseNearNamed(_) => Remedy::of(
            "",
            [Correct(
                "set --data-dir to the absolute path of the directory that holds its `member`",
            )],
        )
        .or("To begin with an empty store", [Correct("name an empty directory")]),
    }
}
