//! The identity that the other side of a connection claims, and the result of checking it.
//!
//! `transport` takes the claim from a call, and `storage` checks it against the data directories
//! that it has recorded. The two do not depend on each other.

use crate::raft::types::{DirectoryId, NodeId};
use crate::testpoints::mutate;

/// The identity that a connection's remote end claims, and the evidence for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The id that it uses.
    pub id: NodeId,
    /// The data directory that it names, if any.
    pub directory: Option<DirectoryId>,
    /// Whether `id` is a member that this one dials.
    pub is_member: bool,
    /// Whether evidence other than the directory shows that it is `id`: a certificate, the secret
    /// of the cluster, or its address.
    pub is_proven: bool,
}

/// The result of checking a [`Claim`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimCheck {
    /// It is `id`, with its present data directory.
    Current,
    /// `id` is not known here, so the claim cannot be checked. The core decides which messages
    /// count.
    Unknown,
    /// `id` is a member, but this directory is not recorded, and there is no other evidence.
    Unproven,
    /// Another directory of `id` is known.
    Other,
    /// It is `id`, and the disk is too full to record its directory. It may try again.
    Unrecorded,
}

impl ClaimCheck {
    /// Whether the other side may learn the id of this member's own directory. A host that knows it
    /// can impersonate this member.
    pub fn may_learn_ours(self) -> bool {
        mutate!(DirectoryIdRevealed => return true);
        self == Self::Current
    }
}

/// Why the cluster rejects a member permanently. If there are several reasons, the first in this
/// order counts.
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
