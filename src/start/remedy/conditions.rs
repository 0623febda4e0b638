//! The conditions under which each option of a remedy applies.

/// The condition of one option in a remedy: a fact that the operator can check, or a goal. Its text
/// begins the option's sentence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    Always,
    Otherwise,
    MajorityIsLost,
    IsNewestSurvivor,
    NoMemberHasData,
    OthersHaveData,
    DataIsElsewhere,
    DataIsUnlisted,
    ImportIsLost,
    CopyExists,
    PresentDirectoryExists,
    DiskIsLost,
    VolumeIsLost,
    MissingDataIsLost,
    CopyIsForeign,
    IsDrill,
    IsClusterToJoin,
    ReporterIsUnrelated,
    ImporterIsDown,
    AddressIsWrong,
    HasMoved,
    HasRootPassword,
    SettingsAreCopied,
    AddressesHaveChanged,
    InitialMemberIsGone,
    RestoreSettingsDiffer,
    NoPodHasEtcdData,
    FileIsUnreadable,
    MessageStays,
    ToDropData,
    ToMoveCluster,
    ToStartNewMember,
    ForNewMember,
    ToForceAnyway,
    ToFinishRestore,
    ToAbandonRestore,
    ToChangeThatCluster,
    ToUndoRestore,
    ToRebuildHere,
    ToReplace,
    ToJoinNow,
    ToJoinOtherCluster,
    ToJoinRestoredCluster,
    ToReturn,
    ToReuseMachine,
    ToKeepThisCluster,
    ToKeepOtherHistory,
    ToKeepThisHistory,
    ToKeepOldCluster,
    ToKeepOtherCopies,
    ToKeepThisCopy,
    ToServeEtcdData,
    ToDropEtcdData,
    ToImport,
    ToImportStaleFiles,
    ToRevert,
    ToRestoreDatabase,
    ToBeginEmpty,
}

impl When {
    #[allow(clippy::too_many_lines, reason = "a table")]
    pub(super) fn text(self) -> &'static str {
        match self {
            Self::Always => "",
            Self::Otherwise => "Otherwise",
            Self::MajorityIsLost => "If a majority is lost for good",
            Self::IsNewestSurvivor => {
                "If a majority is lost for good or was rolled back, and no other member has a \
                 later entry (the higher term counts, then the higher index)"
            }
            Self::NoMemberHasData => "If no member has the data",
            Self::OthersHaveData => "If other members have the data",
            Self::DataIsElsewhere => "If members with data run at other addresses",
            Self::DataIsUnlisted => "If this member does not know the members that have data",
            Self::ImportIsLost => {
                "If the member that imported etcd's data was lost before it replicated the data"
            }
            Self::CopyExists => "If you have a whole copy of the directory",
            Self::PresentDirectoryExists => "If the member's present directory still exists",
            Self::DiskIsLost => "If the disk is lost",
            Self::VolumeIsLost => "If the volume is lost",
            Self::MissingDataIsLost => "If the missing members' data are lost for good",
            Self::CopyIsForeign => "If this copy is not the cluster's data",
            Self::IsDrill => {
                "If this is a drill, or the backup is to be served beside a running cluster"
            }
            Self::IsClusterToJoin => "If that is the cluster to join",
            Self::ReporterIsUnrelated => "If that member belongs to another cluster",
            Self::ImporterIsDown => "If the importing member is down",
            Self::HasRootPassword => "If this machine may hold root's password",
            Self::HasMoved => "If this member has moved",
            Self::SettingsAreCopied => "If this machine has a copy of another machine's settings",
            Self::AddressIsWrong => "If an address is wrong",
            Self::AddressesHaveChanged => "If the members run at other addresses now",
            Self::InitialMemberIsGone => "If an initial member is gone for good",
            Self::RestoreSettingsDiffer => {
                "If the whole cluster is to lose its writes after the backup, all initial members \
                 run, and the restore makes no progress"
            }
            Self::NoPodHasEtcdData => "If no pod has etcd's data",
            Self::FileIsUnreadable => "If this user may not read the file",
            Self::MessageStays => "If this message persists",
            Self::ToDropData => "To discard this member's data",
            Self::ToMoveCluster => "To move or copy a cluster",
            Self::ToStartNewMember => "To start a new member",
            Self::ForNewMember => "For a new member",
            Self::ToForceAnyway => "To continue without those voters anyway",
            Self::ToFinishRestore => "To finish the restore, and lose any writes after the backup",
            Self::ToAbandonRestore => "To abandon the restore",
            Self::ToChangeThatCluster => {
                "Only if this machine is no drill, and its clients may change that cluster's data"
            }
            Self::ToUndoRestore => "To undo the restore, and lose the writes made after it",
            Self::ToRebuildHere => "To have that member rebuilt on this machine",
            Self::ToReplace => "To replace that member",
            Self::ToJoinNow => "The pod joins as a new member in two minutes. To make it join now",
            Self::ToJoinOtherCluster => "To join the other cluster",
            Self::ToJoinRestoredCluster => "To join the restored cluster",
            Self::ToReturn => "To return to that cluster",
            Self::ToReuseMachine => "To use this machine again",
            Self::ToKeepThisCluster => "To keep this cluster",
            Self::ToKeepOtherHistory => "To keep the other history",
            Self::ToKeepThisHistory => "To keep this directory's history",
            Self::ToKeepOldCluster => {
                "To keep this directory's cluster, and lose the writes of the other cluster"
            }
            Self::ToKeepOtherCopies => "To keep the other voters' data",
            Self::ToKeepThisCopy => "To keep this copy",
            Self::ToServeEtcdData => "To serve what is in etcd's directory",
            Self::ToDropEtcdData => "To continue without the data in etcd's directory",
            Self::ToImport => "To import etcd's data",
            Self::ToImportStaleFiles => "To import the stale files instead",
            Self::ToRevert => "To go back to etcd",
            Self::ToRestoreDatabase => {
                "To restore that database, or a backup from `etcdctl snapshot save`"
            }
            Self::ToBeginEmpty => "To begin with an empty store",
        }
    }
}
