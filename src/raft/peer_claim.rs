//! The identity that the other side of a connection claims, and the result of checking it.
//!
//! `transport` takes the claim from a call, and `storage` checks it against the data directories
//! that it has recorded. The two do not depend on each other.

use crate::raft::types::{DirectoryId, NodeId};

/// The identity that a connection's remote end claims, and the evidence for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The member id that the peer claims.
    pub id: NodeId,
    /// The data directory that the peer claims to have, if any.
    pub directory: Option<DirectoryId>,
    /// Whether `id` is one of the members to which the local member connects.
    pub is_member: bool,
    /// Whether the peer's identity is proven by something other than its directory id: a
    /// certificate, the cluster secret, or its address.
    pub is_proven: bool,
}

/// The result of checking a [`Claim`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimCheck {
    /// The peer is the claimed member, with that member's current data directory. Only such a peer
    /// may learn this member's directory id, because that id serves as a credential.
    Current,
    /// The claimed id is not known here, so the peer has to prove in another way that it is a
    /// member.
    Unknown,
    /// The peer claims a member's id, but the claim cannot be verified. No data directory is
    /// recorded for that member, and the peer has no other proof of its identity.
    Unproven,
    /// A different data directory is recorded for the claimed member.
    Other,
    /// The peer's identity is valid, but the local disk is too full to record the id of its data
    /// directory. The peer may retry.
    Unrecorded,
}

/// Why the cluster rejects a member permanently. If several reasons apply, the variant that is
/// declared first takes precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PeerRejection {
    /// The member was removed from the cluster.
    Removed,
    /// The cluster lost its majority, and continues as a new cluster without this member.
    ClusterLeft,
    /// The cluster has recorded a different data directory for this member id.
    OtherDirectory,
    /// The member has lost its data: its data directory is empty, although the cluster has already
    /// stored data under its current cluster id.
    ClusterHasData,
}
