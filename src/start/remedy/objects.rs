//! The settings, processes and variables that an error message tells the operator to correct, stop
//! or unset.

/// A wrong setting or volume. `text` returns the instruction that corrects it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Correction {
    WholeCopy,
    PresentDirectory,
    IdentitySettings,
    ClaimsPlace,
    DataDir,
    InitialMembers,
    PeerAddress,
    OwnAddress,
    CopiedSettings,
    OwnCluster,
    Reachability,
    RootPassword,
    RestoreSettings,
    Scaling,
    StatefulSetName,
    MissingVolume,
    CrossedVolumes,
    Ownership,
    SameSnapshot,
    EtcdDataDir,
    BothDataDirs,
    DataDirFlag,
    EmptyDataDir,
}

impl Correction {
    pub(super) fn text(self) -> &'static str {
        match self {
            Self::WholeCopy => "put that copy in its place",
            Self::PresentDirectory => "start the member with that directory",
            Self::IdentitySettings => {
                "put RAFT_NODE_ID, RAFT_CLUSTER_TOKEN and the ids in RAFT_PEERS back to what \
                 they were when the directory was formed"
            }
            Self::ClaimsPlace => "move the claims back to that namespace and release",
            Self::DataDir => "correct RAFT_DATA_DIR",
            Self::InitialMembers => "correct RAFT_PEERS",
            Self::PeerAddress => "correct the address",
            Self::OwnAddress => "choose another address",
            Self::CopiedSettings => {
                "stop this process, move the contents of its data directory away, and give it its \
                 own token, addresses and RAFT_PEERS, without RAFT_JOIN \
                 (\"Rehearse a restore\" in docs/backup.md)"
            }
            Self::OwnCluster => {
                "leave that cluster alone, and start this process with an empty data directory, \
                 its own RAFT_CLUSTER_TOKEN and addresses, RAFT_BOOTSTRAP=all, and only the \
                 drill's machines in RAFT_PEERS (without RAFT_JOIN, RAFT_REPLACES, RAFT_ROLE or \
                 RAFT_ARCHIVE_URL)"
            }
            Self::Reachability => {
                "let the members reach this process at that address: check RAFT_PEER_LISTEN, DNS \
                 and firewalls, and stop any other process there"
            }
            Self::RootPassword => "put that password into RAFT_ROOT_PASSWORD",
            Self::RestoreSettings => {
                "set RAFT_RESTORE and any RAFT_RESTORE_BUMP_REVISION as they were"
            }
            Self::Scaling => {
                "scale with the chart's value `replicas`, and not with `kubectl scale`"
            }
            Self::StatefulSetName => "set fullnameOverride to the name of Bitnami's StatefulSet",
            Self::MissingVolume => "mount the member's volume",
            Self::CrossedVolumes => "mount each member's own volume",
            Self::Ownership => "give the directory to this user with `chown -R`",
            Self::SameSnapshot => {
                "put the same backup or volume snapshot here as on the other members"
            }
            Self::EtcdDataDir => "name etcd's data directory in RAFT_ETCD_DATA_DIR",
            Self::BothDataDirs => {
                "name etcd's directory in RAFT_ETCD_DATA_DIR, and the imported data in \
                 RAFT_DATA_DIR"
            }
            Self::DataDirFlag => {
                "set --data-dir to the absolute path of the directory that contains etcd's \
                 `member/`"
            }
            Self::EmptyDataDir => "name an empty directory",
        }
    }
}

/// The processes that an operator has to stop. `text` returns the instruction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Party {
    Etcd,
    OtherVoters,
    OtherCluster,
    Original,
    ReplacedMember,
    ThisProcess,
}

impl Party {
    pub(super) fn text(self) -> &'static str {
        match self {
            Self::Etcd => "stop etcd",
            Self::ThisProcess => "stop this process",
            Self::OtherVoters => "stop the other voters for good",
            Self::OtherCluster => "stop the members of the other cluster for good",
            Self::Original => {
                "stop the original member for good, or cut the copy off from the cluster"
            }
            Self::ReplacedMember => "stop it",
        }
    }
}

/// A variable that requests a one-time operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Variable {
    Force,
    Restore,
    Replaces,
}

impl Variable {
    pub(super) fn text(self) -> &'static str {
        match self {
            Self::Force => "RAFT_FORCE_NEW_CLUSTER",
            Self::Restore => "RAFT_RESTORE",
            Self::Replaces => "RAFT_REPLACES",
        }
    }
}
