//! Why a member does not start, stops, or waits. `text` describes each cause, and `remedies` says
//! what to do about it.

mod remedies;
mod text;

use crate::config::Config;
use crate::etcd::data_dir::{Member, Position};
use crate::net::address::HostPort;
use crate::node::survey::Stall;
use crate::raft::NodeId;
use crate::storage::{self, Fence};

use super::directory::Damage;
use super::error::{NewClusterError, RestoreError, StartError};
use super::import::ImportFiles;
use super::import::decision::Refusal;
use super::join::{Declined, Why};
use super::misplaced::Misplaced;
use super::pod::Wait;

/// The reason for a refusal, a stop or a wait. A `failures` field lists the addresses that gave no
/// useful answer, each with its reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cause {
    // The member's own directory.
    Fenced(NodeId, Fence),
    Damaged(Damage),
    /// The member id or cluster id in the directory differs from the settings.
    Foreign {
        found: storage::Identity,
        expected: storage::Identity,
    },
    /// A pod's volume belongs to another `StatefulSet`. The value is a pod address in that set.
    ForeignVolume(String),
    Force(NewClusterError),
    /// A restore of the backup with this fingerprint was begun, but `RAFT_RESTORE` is no longer
    /// set.
    HalfRestored(u64),
    HalfReplayed,
    /// `RAFT_RESTORE` is set, and the directory belongs to a cluster that began without the backup.
    RestoreIgnored,

    // The cluster.
    /// Empty members would form a cluster without asking this member for its data.
    UnknownToEmptyMembers,
    /// The cluster lists no member at this node's peer address.
    Unlisted,
    /// No cluster has accepted the join request yet. A refusal in `refused` is not final, because
    /// it may come from an unrelated cluster.
    NotAccepted {
        is_lost: bool,
        failures: Vec<String>,
        refused: Option<(HostPort, Why)>,
    },
    Declined(HostPort, Declined),
    /// `RAFT_RESTORE` is set, and the cluster to join did not begin with that backup. Without
    /// `is_known`, the two could not be compared.
    OtherOrigin {
        at: HostPort,
        is_known: bool,
    },
    Pod {
        wait: Wait,
        failures: Vec<String>,
    },
    /// Another member has already used `RAFT_FORCE_NEW_CLUSTER`. The value is an address in its new
    /// cluster.
    AlreadyForced(String),
    /// Too few initial members have agreed on the revision of a restore.
    Restoring {
        failures: Vec<String>,
    },
    /// This initial member proposes a revision for the restore that lies in the future.
    ClockAhead {
        id: NodeId,
        address: String,
    },
    /// The member in `RAFT_REPLACES` does not answer this node, but the cluster still reaches it.
    ReplacedMemberRuns(NodeId),
    /// A second cluster serves at this address.
    Rival(String),
    /// The member runs, and does not serve.
    Stalled(Stall),
    Removed,

    // etcd's data.
    Misplaced(Misplaced),
    /// This member has no data, but once had some: the etcd peer at the given address lists it as
    /// started.
    EtcdHasData(HostPort),
    EtcdRuns,
    EtcdRanAgain,
    TwoSources,
    UnreadableRecord(String),
    /// The volume belongs to another etcd member. The text names both members.
    Crossed(String),
    UnconfirmedImport {
        last: Position,
        code: String,
    },
    /// The import waits, because the voters in `missing` have not described their etcd data.
    /// `has_rival` means that some address answered with the data of another cluster or member.
    NotMigrated {
        missing: Vec<Member>,
        failures: Vec<String>,
        has_rival: bool,
    },
    /// Another member's copy of etcd's data was chosen for the import. This member waits for that
    /// import.
    Importer {
        failures: Vec<String>,
    },
    /// This member has the longest etcd log, but most voters lack entries that it has committed.
    Outvoted,
    /// This member was reverted to etcd, but the peer at address `at` was not. `is_outdated`
    /// means that the peer's cluster has a leader, and has all data in this member's etcd files.
    Reverted {
        at: HostPort,
        is_outdated: bool,
    },
    RemovedFromEtcd,
    /// etcd's data were imported earlier, but the data directory is empty now.
    ImportLost,
}

impl Cause {
    /// The cause and its remedy, in one line.
    pub fn explain(&self, config: &Config) -> String {
        match self.remedy(config).render(config) {
            remedy if remedy.is_empty() => self.describe(config),
            remedy => format!("{}. {remedy}", self.describe(config)),
        }
    }

    pub(crate) fn of_conflict(why: Refusal, files: &ImportFiles) -> Self {
        match why {
            Refusal::UnreadableRecord => {
                Self::UnreadableRecord(files.unreadable.clone().unwrap_or_default())
            }
            Refusal::TwoSources => Self::TwoSources,
            Refusal::EtcdRanAgain => Self::EtcdRanAgain,
        }
    }

    /// Converts a start error that contains no advice to a `Cause`, for which advice can be
    /// printed. Returns `None` for all other errors.
    pub(crate) fn of(error: &StartError, id: NodeId) -> Option<Self> {
        match error {
            StartError::Fenced(fence) => Some(Self::Fenced(id, fence.clone())),
            StartError::NewCluster(error) => Some(Self::Force(error.clone())),
            StartError::Restore(RestoreError::Unfinished { hash }) => {
                Some(Self::HalfRestored(*hash))
            }
            StartError::RemovedFromEtcd => Some(Self::RemovedFromEtcd),
            StartError::Storage(storage::Error::ForeignDirectory { found, expected, .. }) => {
                Some(Self::Foreign { found: *found, expected: *expected })
            }
            _ => None,
        }
    }

    pub fn into_error(self, config: &Config) -> StartError {
        let why = self.explain(config);
        let variable = match self {
            Self::Fenced(_, fence) => return StartError::Fenced(fence),
            Self::Damaged(damage) => return StartError::Storage(damage.into()),
            Self::Foreign { found, expected } => return text::foreign(config, found, expected),
            Self::Force(error) => return error.into(),
            Self::HalfRestored(hash) => return RestoreError::Unfinished { hash }.into(),
            Self::Declined(addr, _) => return StartError::JoinRefused { addr, why },
            Self::RemovedFromEtcd => return StartError::RemovedFromEtcd,
            Self::Reverted { .. } => return super::import::refusal(format!("this member {why}")),
            Self::OtherOrigin { .. } => {
                let why = format!("this process {why}");
                return StartError::File { variable: "RAFT_RESTORE", why };
            }
            Self::ForeignVolume(_) => "RAFT_POD_VOLUME",
            Self::HalfReplayed | Self::RestoreIgnored => "RAFT_RESTORE",
            Self::UnknownToEmptyMembers if config.pod.is_some() => "RAFT_JOIN",
            Self::UnknownToEmptyMembers => "RAFT_BOOTSTRAP",
            Self::Misplaced(misplaced) if misplaced.is_in_own_directory() => "RAFT_DATA_DIR",
            Self::UnconfirmedImport { .. } | Self::AlreadyForced(_) => "RAFT_FORCE_NEW_CLUSTER",
            _ => "RAFT_ETCD_DATA_DIR",
        };
        StartError::File { variable, why }
    }
}
