//! Which member the other side of a connection says it is, and the result of checking that.
//!
//! `transport` takes the claim from a call, and `storage` checks it against the data directories
//! that it has recorded. The two do not depend on each other.

use crate::raft::types::{DirectoryId, NodeId};
use crate::testpoints::mutate;

/// What the other side of a connection says that it is, and what supports that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The id that it uses.
    pub id: NodeId,
    /// The data directory that it names, if any.
    pub directory: Option<DirectoryId>,
    /// Whether `id` is a member that this one dials.
    pub is_member: bool,
    /// Whether something else than the directory shows that it is `id`: a certificate, the secret
    /// of the cluster, or its address.
    pub is_proven: bool,
}

/// The result of checking a [`Claim`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimCheck {
    /// It is `id`, and speaks from its present data directory.
    Current,
    /// `id` is not known here, so nothing shows who it is. The core decides what counts.
    Unknown,
    /// `id` is a member. But this one has not met the directory, and nothing else supports the
    /// claim.
    Unproven,
    /// Another directory of `id` is known.
    Other,
    /// It is `id`, and the disk is too full to record its directory. It may try again.
    Unrecorded,
}

impl ClaimCheck {
    /// Whether the other side may learn the id of this member's own directory. A host that knows it
    /// can speak as this member.
    pub fn may_learn_ours(self) -> bool {
        mutate!(DirectoryIdRevealed => return true);
        self == Self::Current
    }
}

/// Why the cluster rejects a member for good. If there are several reasons, the first in this order
/// counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PeerRejection {
    /// It was removed.
    Removed,
    /// Its cluster had lost the majority, and continues as a new cluster without this member.
    ClusterLeft,
    /// Its id belongs to another data directory.
    OtherDirectory,
    /// The cluster began with data, or continues with its data under a new id. If the member has no
    /// data, it has lost them.
    ClusterHasData,
}
