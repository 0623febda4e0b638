//! Why a frame or its sender is refused, and the status that tells the sender.

use thiserror::Error;
use tonic::Status;

use crate::net::tls::Impostor;
use crate::raft::peer_claim::ClaimCheck;
use crate::raft::types::NodeId;

use super::super::{PeerRejection, metadata};

/// Why a frame was refused.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Error {
    /// The sender is a member of another cluster.
    #[error("the frame belongs to cluster {theirs:016x}, but this is cluster {ours:016x}")]
    OtherCluster {
        /// The frame's cluster.
        theirs: u64,
        /// This cluster.
        ours: u64,
    },
    /// The sender uses the id of a cluster that started without data, but this cluster started with
    /// data.
    #[error(
        "the cluster of node {me} started with existing data, so its cluster id differs from the \
         caller's"
    )]
    ClusterHasData {
        /// This member.
        me: NodeId,
    },
    /// The sender belongs to this member's former cluster. This member has kept its data, and
    /// continues as a new cluster.
    #[error("node {me} has left cluster {left:016x} and continues as a new cluster")]
    ClusterLeft {
        /// The frame's cluster.
        left: u64,
        /// This member.
        me: NodeId,
    },
    /// The sender was removed from the cluster.
    #[error("node {from} was removed from the cluster")]
    Removed {
        /// The id of the sender.
        from: NodeId,
    },
    /// The sender's data directory differs from the one that is recorded for its id.
    #[error("node {from} has lost the data directory that node {me} has recorded for it")]
    OtherDirectory {
        /// The id of the sender.
        from: NodeId,
        /// This member.
        me: NodeId,
    },
    /// The sending process calls for the first time, and has not proven its identity yet.
    #[error(
        "node {me} has not reached node {from} at its address yet, and cannot verify the caller's \
         identity: if this lasts, check RAFT_PEER_ADVERTISE of node {from}, and whether node {me} \
         can dial it"
    )]
    NotMet {
        /// The id of the sender.
        from: NodeId,
        /// This member.
        me: NodeId,
    },
    /// The sender has a member's data directory, but another process has answered at that member's
    /// address.
    #[error(
        "the caller is a copy of node {from}: node {me} has found another process at the address \
         of node {from}. Stop the old machine or the copy (\"A cloned directory\" in \
         docs/recovery.md)"
    )]
    Copy {
        /// The id that the sender claims.
        from: NodeId,
        /// This member.
        me: NodeId,
    },
    /// The sender has a member's data directory, and runs at an address which that member has left.
    #[error(
        "the caller runs at an old address of node {from}, which has moved. Stop the old machine. \
         If the member is to run there, set that address with `etcdctl member update` (\"Change \
         addresses\" in docs/membership.md)"
    )]
    OldMachine {
        /// The id that the sender claims.
        from: NodeId,
    },
    /// The sender calls for the first time, and this member has no space on its disk to record its
    /// data directory.
    #[error("node {me} has no disk space to record the data directory of node {from}")]
    DirectoryUnrecorded {
        /// The id of the sender.
        from: NodeId,
        /// This member.
        me: NodeId,
    },
    /// The sender is not a member.
    #[error("node {from} is not a member known to node {me}")]
    NotMember {
        /// The id of the sender.
        from: NodeId,
        /// This member.
        me: NodeId,
    },
    /// The sender's certificate names another member.
    #[error(transparent)]
    Certificate(#[from] Impostor),
    /// The frame is for another node: the sender has a wrong address.
    #[error("the frame is addressed to node {to}, but this is node {me}")]
    Misaddressed {
        /// The node that the frame is for.
        to: u64,
        /// This member.
        me: NodeId,
    },
    /// The frame's sender is not the node that opened the stream.
    #[error("frame is from node {from}, but node {opener} opened the stream")]
    Impostor {
        /// The frame's sender.
        from: u64,
        /// The node that opened the stream.
        opener: NodeId,
    },
    /// A required field is missing.
    #[error("{0} is missing")]
    Missing(&'static str),
    /// A number is invalid.
    #[error("{what} cannot be {value}")]
    OutOfBounds {
        /// The name of the field.
        what: &'static str,
        /// The value.
        value: u64,
    },
    /// There are more items than a frame may have.
    #[error("the frame has {count} {what}, but at most {max} are allowed")]
    TooMany {
        /// The name of the items.
        what: &'static str,
        /// How many there are.
        count: usize,
        /// The maximum.
        max: usize,
    },
    /// Items are out of order.
    #[error("the frame's items are out of order: {what} {found} follows {before}")]
    Disorder {
        /// The name of the items.
        what: &'static str,
        /// The number of the previous item.
        before: u64,
        /// The number of the item that is out of order.
        found: u64,
    },
}

impl Error {
    /// Converts a failed identity check into an error. `from` is the checked peer, and `me` is this
    /// member.
    pub(in super::super) fn of_check(
        check: ClaimCheck,
        from: NodeId,
        me: NodeId,
    ) -> Result<(), Self> {
        match check {
            ClaimCheck::Current => Ok(()),
            ClaimCheck::Unknown | ClaimCheck::Unproven => Err(Self::NotMet { from, me }),
            ClaimCheck::Other => Err(Self::OtherDirectory { from, me }),
            ClaimCheck::Unrecorded => Err(Self::DirectoryUnrecorded { from, me }),
        }
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        let text = match error {
            // Unknown hosts must not learn the id of this cluster.
            Error::OtherCluster { theirs, .. } => {
                format!("this member does not belong to cluster {theirs:016x}")
            }
            ref other => other.to_string(),
        };
        match error {
            Error::Removed { .. } => metadata::rejection_status(PeerRejection::Removed, text),
            Error::OtherDirectory { .. } => {
                metadata::rejection_status(PeerRejection::OtherDirectory, text)
            }
            Error::ClusterLeft { .. } => {
                metadata::rejection_status(PeerRejection::ClusterLeft, text)
            }
            Error::ClusterHasData { .. } => {
                metadata::rejection_status(PeerRejection::ClusterHasData, text)
            }
            Error::OtherCluster { .. }
            | Error::NotMember { .. }
            | Error::Impostor { .. }
            | Error::Certificate(_) => Self::permission_denied(text),
            Error::NotMet { .. }
            | Error::Copy { .. }
            | Error::OldMachine { .. }
            | Error::DirectoryUnrecorded { .. } => Self::unavailable(text),
            Error::Misaddressed { .. } => Self::failed_precondition(text),
            Error::Missing(_)
            | Error::OutOfBounds { .. }
            | Error::TooMany { .. }
            | Error::Disorder { .. } => Self::invalid_argument(text),
        }
    }
}
