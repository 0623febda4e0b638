//! The remedy for each cause. No remedy deletes data, or lets an empty member form a cluster while
//! another member may have data.

use crate::config::{BootstrapPolicy, Config};
use crate::net::address::HostPort;
use crate::node::survey::Stall;
use crate::raft::NodeId;
use crate::start::error::NewClusterError;
use crate::start::join::{Declined, Why};
use crate::start::misplaced::Misplaced;
use crate::start::pod::Wait;
use crate::start::remedy::Action::{
    self, AddMember, AlignRestore, AllowBootstrap, Confirm, Correct, DeleteFence,
    EmptyEtcdDirectory, ForbidBootstrap, Force, ImportStaleFiles, JoinNewMembers, JoinOnly,
    ListPresentMembers, Migrate, MoveDataAway, MoveEtcdFilesAway, MoveImportAway,
    NameMembersWithData, OnAllMembers, OverrideAddresses, RemoveMembers, RequestCode,
    RestoreBackup, RestoreDatabase, Revert, RevertAll, RunEtcd, SetClocks, StartAgain, StartAll,
    StartOthers, Stop, StopAll, TakeId, Unset, UpdateAddress,
};
use crate::start::remedy::{Correction, Deployment, Party, Remedy, Variable, When};
use crate::storage::{Fence, FenceReason};
use crate::testpoints::mutate;

use super::Cause;
use super::text::is_outdated;

const FROM_ETCD: &str = "docs/from-etcd.md";

impl Cause {
    /// What the operator can do about this cause. If `RAFT_RESTORE` is already set, the advice to
    /// restore a backup is replaced by the steps that this restore still needs.
    pub fn remedy(&self, config: &Config) -> Remedy {
        let mut remedy = self.usual_remedy(config);
        mutate!(RestoreAdvisesRestore => return remedy);
        let restore = remedy.choices.iter().position(|choice| choice.actions == [RestoreBackup]);
        if let Some(at) = restore.filter(|_| config.restore.is_some()) {
            remedy.choices.splice(at..=at, self.missing_restore_steps(config).choices);
        }
        if self.may_be_drill(config) { for_possible_drill(remedy) } else { remedy }
    }

    /// Whether a restore drill with a copy of a member's settings can have this cause. The cluster
    /// that the drill's settings name is then production.
    fn may_be_drill(&self, config: &Config) -> bool {
        let meets_cluster = match self {
            Self::Stalled(Stall::NoLeader { has_data, .. }) => !has_data,
            Self::Stalled(Stall::InitialMembers(_) | Stall::NoData | Stall::LeftOut(_))
            | Self::Restoring { .. }
            | Self::Unlisted
            | Self::NotAccepted { .. }
            | Self::Declined(..)
            | Self::Rival(_)
            | Self::OtherOrigin { .. } => true,
            _ => false,
        };
        meets_cluster && config.restore.is_some() && config.pod.is_none()
    }

    fn missing_restore_steps(&self, config: &Config) -> Remedy {
        let mut steps = Vec::new();
        steps.extend(config.force_new_cluster.map(|_| Unset(Variable::Force)));
        steps.extend((config.bootstrap == BootstrapPolicy::Never).then_some(AllowBootstrap));
        steps.extend(
            (config.peers.is_empty() && config.pod.is_none()).then_some(ListPresentMembers),
        );
        let anew = on_all(vec![MoveDataAway, AlignRestore]);
        match self {
            _ if !steps.is_empty() => Remedy::of(When::ToFinishRestore, on_all(steps)),
            Self::Restoring { .. } | Self::Stalled(Stall::InitialMembers(_))
                if config.pod.is_none() =>
            {
                Remedy::of(When::InitialMemberIsGone, on_all(vec![ListPresentMembers]))
                    .or(When::RestoreSettingsDiffer, anew)
            }
            _ => Remedy::of(When::ToFinishRestore, anew),
        }
    }

    #[allow(clippy::too_many_lines, reason = "a table")]
    fn usual_remedy(&self, config: &Config) -> Remedy {
        let configured = || config.other_members().iter().map(ToString::to_string).collect();
        let or_lost = |remedy: Remedy| {
            remedy.or(When::MajorityIsLost, [Force]).or(When::NoMemberHasData, [RestoreBackup])
        };
        match self {
            Self::Fenced(id, fence) => after_fence(config, *id, fence),
            Self::Damaged(_) => Remedy::of(When::OthersHaveData, [NameMembersWithData])
                .or(When::CopyExists, [Correct(Correction::WholeCopy)])
                .or(When::NoMemberHasData, [RestoreBackup]),
            Self::Foreign { .. } => {
                let undo = Correct(Correction::IdentitySettings);
                Remedy::of(When::Always, [undo, JoinNewMembers])
                    .or(When::ToDropData, Action::rejoin(config, configured()))
                    .see("docs/membership.md")
            }
            Self::ForeignVolume(_) => Remedy::of(When::Always, [Correct(Correction::ClaimsPlace)])
                .or(When::ToMoveCluster, [RestoreBackup]),
            Self::Force(NewClusterError::NoData { .. }) => {
                Remedy::of(When::ToStartNewMember, [Unset(Variable::Force)])
                    .or(When::Otherwise, [Correct(Correction::DataDir)])
            }
            Self::Force(NewClusterError::Emptied { .. }) => {
                Remedy::of(When::DataIsUnlisted, [NameMembersWithData])
            }
            Self::Force(NewClusterError::Unconfirmed { confirmed, state, .. }) => {
                confirm(format!("{confirmed}-{state:08x}"))
            }
            Self::UnconfirmedImport { code, .. } => confirm(code.clone()),
            Self::Force(NewClusterError::Quorum { .. }) => Remedy::of(When::Always, [StartAgain])
                .or(When::ToForceAnyway, [Stop(Party::OtherVoters), RequestCode]),
            Self::AlreadyForced(at) => {
                Remedy::of(When::ToJoinOtherCluster, Action::rejoin(config, vec![at.clone()]))
                    .or(When::ToKeepThisCopy, [Stop(Party::OtherCluster), RequestCode])
            }
            Self::RestoreIgnored => {
                Remedy::of(When::ToFinishRestore, on_all(vec![MoveDataAway, AlignRestore]))
                    .or(When::ToKeepThisCluster, [Unset(Variable::Restore), StartAgain])
            }
            Self::Restoring { .. } => Remedy::of(When::Always, [StartOthers])
                .or(When::DataIsElsewhere, [NameMembersWithData])
                .or(When::NoMemberHasData, [RestoreBackup]),
            Self::ClockAhead { .. } => Remedy::of(When::Always, [SetClocks, StopAll, StartAll]),
            Self::ReplacedMemberRuns(_) => {
                Remedy::of(When::ToReplace, [Stop(Party::ReplacedMember)])
                    .or(When::Otherwise, [Unset(Variable::Replaces), StartAgain])
            }
            Self::Rival(at) => Remedy::of(When::ToKeepThisCluster, [Stop(Party::OtherCluster)])
                .or(When::ToJoinOtherCluster, Action::rejoin(config, vec![at.clone()]))
                .see("\"Two clusters\" in docs/recovery.md"),
            Self::Stalled(Stall::RolledBack { own, silent }) if silent.is_empty() => {
                Remedy::of(When::Always, [RemoveMembers(vec![own.get()])])
                    .see("\"A rolled-back volume\" in docs/recovery.md")
            }
            Self::Stalled(Stall::RolledBack { silent, .. }) => {
                let remove = RemoveMembers(silent.iter().copied().map(NodeId::get).collect());
                Remedy::of(When::Always, [StartOthers]).or(When::MissingDataIsLost, [remove])
            }
            Self::Stalled(Stall::LostEntries) => {
                Remedy::of(When::Always, [StartOthers]).or(When::MissingDataIsLost, [Force])
            }
            Self::HalfRestored(_) | Self::HalfReplayed => {
                Remedy::of(When::Always, [Correct(Correction::RestoreSettings)])
                    .or(When::ToAbandonRestore, [MoveDataAway])
            }
            Self::UnknownToEmptyMembers if config.pod.is_some() => {
                Remedy::of(When::Always, [Correct(Correction::Scaling)])
            }
            Self::UnknownToEmptyMembers => {
                Remedy::of(When::Always, [OnAllMembers(vec![ForbidBootstrap])])
                    .see("\"Scaling\" in deploy/README.md")
            }
            Self::OtherOrigin { .. } => without_restore(),
            Self::Unlisted => Remedy::of(When::Always, [AddMember]),
            Self::NotAccepted { refused: Some((by, Why::OtherAddress(id))), .. } => {
                Remedy::of(When::HasMoved, [UpdateAddress(*id)])
                    .or(When::ForNewMember, as_new_member(config, None, vec![by.to_string()]))
            }
            Self::NotAccepted { refused: Some((_, Why::NotAtAddress)), .. } => {
                Remedy::of(When::SettingsAreCopied, [Correct(Correction::CopiedSettings)])
                    .or(When::Otherwise, [Correct(Correction::Reachability)])
            }
            Self::NotAccepted { refused: Some((_, Why::NotAdded)), .. } => {
                Remedy::of(When::IsClusterToJoin, by_addition(config))
            }
            Self::NotAccepted { refused: Some((_, Why::NoRootPassword)), .. } => {
                Remedy::of(When::HasRootPassword, [Correct(Correction::RootPassword), StartAgain])
                    .or(When::Otherwise, by_addition(config))
            }
            Self::NotAccepted { refused: Some((by, Why::FounderFormsAlone)), .. } => {
                Remedy::of(When::IsClusterToJoin, [Action::PrepareFounder(by.to_string())])
            }
            Self::NotAccepted { refused: Some((by, why)), .. } => {
                Remedy::of(When::IsClusterToJoin, after_refusal(config, by, *why))
                    .or(When::Otherwise, [StartOthers])
            }
            Self::NotAccepted { .. } => or_lost(
                Remedy::of(When::Always, [StartOthers])
                    .or(When::DataIsElsewhere, [NameMembersWithData]),
            ),
            Self::Declined(by, Declined { why: why @ Why::AddressInUse(_), .. }) => {
                Remedy::of(When::ToRebuildHere, after_refusal(config, by, *why))
                    .or(When::Otherwise, [Correct(Correction::OwnAddress)])
            }
            Self::Declined(_, Declined { why: Why::Other, .. }) => Remedy::default(),
            Self::Declined(by, declined) => {
                Remedy::of(When::Always, after_refusal(config, by, declined.why))
            }
            Self::Stalled(Stall::NoLeader { has_data: true, .. }) => {
                let mut remedy = Remedy::of(When::Always, [StartOthers]);
                if config.pod.is_none() {
                    remedy = remedy.or(When::AddressesHaveChanged, on_all(vec![OverrideAddresses]));
                }
                remedy.or(When::MajorityIsLost, [Force])
            }
            Self::Stalled(Stall::LeftOut(at)) => {
                Remedy::of(When::IsClusterToJoin, as_new_member(config, None, vec![at.clone()]))
                    .or(When::AddressIsWrong, [Correct(Correction::PeerAddress)])
                    .or(When::Otherwise, [StartOthers])
            }
            Self::Stalled(Stall::NoData | Stall::InitialMembers(_) | Stall::NoLeader { .. }) => {
                let remedy = Remedy::of(When::Always, [StartOthers])
                    .or(When::DataIsElsewhere, [NameMembersWithData]);
                if config.etcd_data_dir.is_none()
                    || matches!(self, Self::Stalled(Stall::InitialMembers(_)))
                {
                    return or_lost(remedy);
                }
                or_lost(remedy.or(When::ImportIsLost, [OnAllMembers(vec![MoveImportAway])]))
            }
            Self::Pod { wait: Wait::Deletion, .. } => Remedy::of(When::ToJoinNow, [StartAgain]),
            Self::Pod { wait: Wait::Answers(_) | Wait::Cluster, .. } if config.awaits_import() => {
                Remedy::of(When::Always, [StartOthers])
                    .or(When::NoPodHasEtcdData, [Correct(Correction::StatefulSetName)])
                    .or(When::NoMemberHasData, [RestoreBackup])
            }
            Self::Pod { .. } => or_lost(Remedy::of(When::Always, [StartOthers])),
            Self::Importer { .. } => Remedy::of(When::ImporterIsDown, [StartOthers]),
            Self::Stalled(Stall::Displaced) => {
                Remedy::of(When::AddressIsWrong, [Correct(Correction::PeerAddress)])
                    .or(When::ToJoinOtherCluster, Action::rejoin(config, configured()))
                    .or(When::ToKeepThisCluster, [StartOthers])
                    .or(When::MajorityIsLost, [Force])
                    .see("\"Another cluster\" in docs/recovery.md")
            }
            // A removed pod needs no remedy yet: it restarts, and its next start prints one.
            Self::Removed if config.pod.is_some() => Remedy::default(),
            Self::Removed | Self::RemovedFromEtcd => {
                Remedy::of(When::ToReuseMachine, as_new_member(config, None, configured()))
            }
            Self::Misplaced(misplaced) => beside_misplaced_data(config, misplaced).see(FROM_ETCD),
            Self::EtcdHasData(at) => {
                Remedy::of(When::Always, [Correct(Correction::MissingVolume), Migrate])
                    .or(When::VolumeIsLost, [JoinOnly(vec![at.to_string()]), StartAgain])
                    .see(FROM_ETCD)
            }
            Self::EtcdRuns => Remedy::of(When::Always, [Stop(Party::Etcd)]),
            Self::EtcdRanAgain => {
                Remedy::of(When::ToServeEtcdData, [OnAllMembers(vec![MoveImportAway])])
                    .or(When::ToDropEtcdData, [OnAllMembers(vec![MoveEtcdFilesAway])])
            }
            Self::TwoSources => {
                let other = if config.restore.is_some() {
                    Unset(Variable::Restore)
                } else {
                    MoveImportAway
                };
                Remedy::of(When::ToImport, [other]).or(When::Otherwise, [MoveEtcdFilesAway])
            }
            Self::UnreadableRecord(_) => {
                Remedy::of(When::FileIsUnreadable, [Correct(Correction::Ownership)]).see(FROM_ETCD)
            }
            Self::Crossed(_) => Remedy::of(When::Always, [Correct(Correction::CrossedVolumes)]),
            Self::NotMigrated { missing, has_rival, .. } => {
                let remove = RemoveMembers(missing.iter().map(|member| member.id).collect());
                let mut remedy =
                    Remedy::of(When::Always, [Migrate]).or(When::Otherwise, [StartOthers]);
                if *has_rival {
                    let rejoin = Action::rejoin(config, configured());
                    remedy = remedy.or(When::CopyIsForeign, rejoin);
                }
                remedy
                    .or(When::MissingDataIsLost, [RunEtcd, remove, Migrate])
                    .or(When::MajorityIsLost, [Force])
                    .see(FROM_ETCD)
            }
            Self::Outvoted => {
                Remedy::of(When::ToKeepOtherCopies, [Correct(Correction::SameSnapshot)])
                    .or(When::ToKeepThisCopy, [RequestCode])
                    .see(FROM_ETCD)
            }
            Self::Reverted { at, is_outdated: true } => {
                let actions = [EmptyEtcdDirectory, JoinOnly(vec![at.to_string()]), StartAgain];
                Remedy::of(When::ToReturn, actions).or(When::ToRevert, [RevertAll]).see(FROM_ETCD)
            }
            Self::Reverted { at, is_outdated: false } => {
                let actions = [Revert(at.to_string()), StartAgain];
                Remedy::of(When::Always, [StartOthers])
                    .or(When::MessageStays, actions)
                    .see(FROM_ETCD)
            }
            Self::ImportLost => Remedy::of(When::NoMemberHasData, [RestoreBackup])
                .or(When::ToImportStaleFiles, [ImportStaleFiles]),
        }
    }
}

/// Puts the way to a cluster of its own before the other choices. No choice may give the process a
/// place in the cluster while `RAFT_RESTORE` is set, because a drill would take that place.
fn for_possible_drill(mut remedy: Remedy) -> Remedy {
    let gives_place = |action: &Action| matches!(action, TakeId(_) | AddMember | UpdateAddress(_));
    if remedy.choices.iter().any(|choice| choice.actions.iter().any(gives_place)) {
        remedy = without_restore();
    }
    if let Some(first) = remedy.choices.first_mut().filter(|first| first.when == When::Always) {
        first.when = When::Otherwise;
    }
    let drill = Remedy::of(When::IsDrill, [Correct(Correction::OwnCluster)]);
    remedy.choices.splice(..0, drill.choices);
    remedy
}

fn without_restore() -> Remedy {
    Remedy::of(When::ToChangeThatCluster, [Unset(Variable::Restore), StartAgain])
        .see("\"Rehearse a restore\" in docs/backup.md")
}

/// Applies `steps` to all members while they are stopped, so that none runs with a partial change.
fn on_all(steps: Vec<Action>) -> [Action; 3] {
    [StopAll, OnAllMembers(steps), StartAll]
}

fn confirm(code: String) -> Remedy {
    Remedy::of(When::IsNewestSurvivor, [OnAllMembers(vec![Confirm(code)]), StartAgain])
        .or(When::Otherwise, [Unset(Variable::Force)])
}

fn after_refusal(config: &Config, by: &HostPort, why: Why) -> Vec<Action> {
    let contacts = vec![by.to_string()];
    match why {
        Why::IdSpent(free) => as_new_member(config, Some(free), contacts),
        Why::NoMember | Why::IdInUse => as_new_member(config, None, contacts),
        // The cluster already lists a member at this node's address, so advise using that member's
        // id. With `RAFT_NODE_ID=auto`, the node finds that id by itself.
        Why::AddressInUse(id) if !config.node_id_is_auto => {
            vec![TakeId(Some(id)), JoinOnly(contacts), StartAgain]
        }
        _ => Action::rejoin(config, contacts),
    }
}

/// The steps to join again with a new id. A pod needs no extra step, because it chooses its own id.
fn as_new_member(config: &Config, id: Option<NodeId>, contacts: Vec<String>) -> Vec<Action> {
    let mut actions = Action::rejoin(config, contacts);
    match Deployment::of(config) {
        Deployment::Variables => actions.insert(1, TakeId(id)),
        Deployment::EtcdFlags => actions.insert(1, AddMember),
        Deployment::Pod => {}
    }
    actions
}

fn after_fence(config: &Config, id: NodeId, fence: &Fence) -> Remedy {
    let reporter = fence.reporter.iter().map(|reporter| reporter.address.clone());
    let contacts =
        if fence.contacts.is_empty() { reporter.collect() } else { fence.contacts.clone() };
    let rejoin = Action::rejoin(config, contacts.clone());
    let keep = |party| [Stop(party), DeleteFence];
    match fence.reason {
        FenceReason::Emptied => Remedy::of(
            When::ReporterIsUnrelated,
            [Correct(Correction::InitialMembers), MoveDataAway],
        ),
        FenceReason::RolledBack => Remedy::default(),
        FenceReason::Superseded if is_outdated(fence) => {
            Remedy::of(When::PresentDirectoryExists, [Correct(Correction::PresentDirectory)])
                .or(When::Otherwise, rejoin)
                .see("\"Two histories\" in docs/recovery.md")
        }
        FenceReason::Superseded => Remedy::of(When::ToKeepOtherHistory, rejoin)
            .or(When::ToKeepThisHistory, keep(Party::OtherCluster))
            .see("\"Two histories\" in docs/recovery.md"),
        FenceReason::Contradicted => Remedy::of(When::Always, rejoin)
            .see("\"A rolled-back volume\" in docs/recovery.md for how to read those writes"),
        FenceReason::Cloned => {
            Remedy::of(When::ForNewMember, as_new_member(config, None, contacts))
                .or(When::ToKeepThisCopy, keep(Party::Original))
                .see("\"A cloned directory\" in docs/recovery.md")
        }
        FenceReason::ClusterLeft => Remedy::of(When::ToJoinOtherCluster, rejoin)
            .or(When::ToKeepOldCluster, keep(Party::OtherCluster))
            .see("\"Loss of a majority\" in docs/recovery.md"),
        FenceReason::Replaced => Remedy::of(When::ToJoinRestoredCluster, rejoin)
            .or(When::ToUndoRestore, keep(Party::OtherCluster))
            .see("\"An old machine after a restore\" in docs/recovery.md"),
        // The member needs a new id, because a `CORRUPT` alarm may name its current id.
        FenceReason::Diverged => {
            let mut actions = vec![RemoveMembers(vec![id.get()])];
            actions.extend(as_new_member(config, None, contacts));
            Remedy::of(When::Always, actions)
        }
        FenceReason::Unknown => Remedy::of(When::Always, rejoin),
    }
}

/// The steps by which root adds this node. The cluster chooses the id, and replaces no member. A
/// dead member is removed first, because a quorum of the larger cluster would need this node.
fn by_addition(config: &Config) -> Vec<Action> {
    let mut steps = vec![Stop(Party::ThisProcess)];
    steps.extend(config.replaces.map(|old| RemoveMembers(vec![old.get()])));
    steps.push(AddMember);
    steps.extend((!config.node_id_is_auto).then_some(Action::TakeAddedId));
    steps.push(StartAgain);
    steps
}

fn beside_misplaced_data(config: &Config, misplaced: &Misplaced) -> Remedy {
    match misplaced {
        Misplaced::DatabaseInOwn(_) => {
            Remedy::of(When::ToImport, [OnAllMembers(vec![Correct(Correction::EtcdDataDir)])])
                .or(When::ToRestoreDatabase, [RestoreDatabase])
        }
        Misplaced::NoteInOwn(_) => Remedy::of(When::Always, [Correct(Correction::BothDataDirs)]),
        Misplaced::NoteInNamed(_) => {
            let contacts = config.other_members().iter().map(ToString::to_string).collect();
            Remedy::of(When::OthersHaveData, [JoinOnly(contacts), StartAgain])
                .or(When::NoMemberHasData, [RestoreBackup])
                .or(When::ToBeginEmpty, [EmptyEtcdDirectory])
        }
        Misplaced::DatabaseNearNamed(_) => {
            Remedy::of(When::Always, [Correct(Correction::DataDirFlag)])
                .or(When::ToBeginEmpty, [Correct(Correction::EmptyDataDir)])
        }
    }
}
