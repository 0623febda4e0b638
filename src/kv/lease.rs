//! The replicated state of leases and their attached keys (etcd's `lease` package without the
//! timers).
//!
//! A lease is granted with a time to live, puts attach keys to it, and revoking it deletes all of
//! them at one revision, in the order of their keys. The leader decides by its own clock when a
//! lease expires, and proposes a command that contains its term and has no effect in a later one.
//! It also regularly writes the remaining time of long leases to the log, so that a later leader
//! does not start with the full TTL.

use std::ops::Bound;

use bytes::Bytes;

use crate::testpoints::mutate;

use super::command::Command;
use super::error::Error;
use super::store::key_map::Bounds;
use super::store::{Store, Write};
use super::types::{
    LeaseCheckpoint, LeaseCheckpointRequest, LeaseGrantRequest, LeaseId, LeaseRevokeRequest,
    LeaseState,
};

/// The maximum time to live of a lease, in seconds. The value is etcd's.
pub(crate) const LEASE_TTL_MAX_S: i64 = 9_000_000_000;

impl LeaseGrantRequest {
    /// Validates the request.
    ///
    /// # Errors
    ///
    /// [`Error::LeaseNotFound`] if there is no id, as in etcd; [`Error::TtlTooLarge`].
    pub fn validate(&self) -> Result<(), Error> {
        if self.id == LeaseId::NONE {
            return Err(Error::LeaseNotFound);
        }
        if self.ttl_s > LEASE_TTL_MAX_S { Err(Error::TtlTooLarge) } else { Ok(()) }
    }

    /// The granted time to live in seconds, which is at least one.
    pub(crate) fn granted_ttl_s(&self) -> i64 {
        self.ttl_s.max(1)
    }
}

/// A change to the leases, reported to the component that tracks their deadlines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseChange {
    /// A lease was granted.
    Granted(LeaseState),
    /// The remaining time of a lease was recorded.
    Checkpointed(LeaseCheckpoint),
    /// A lease was revoked.
    Revoked(LeaseId),
    /// An alarm prevented the revocation of a lease.
    NotRevoked(LeaseId),
    /// A snapshot has replaced the store. Contains all leases of the new store.
    Replaced(Vec<LeaseState>),
}

impl LeaseChange {
    /// The lease changes that `command` makes if it is applied without an error.
    pub fn of(command: &Command) -> Vec<Self> {
        match command {
            Command::LeaseGrant(request) => {
                let (id, ttl_s) = (request.id, request.granted_ttl_s());
                vec![Self::Granted(LeaseState { id, ttl_s, remaining_s: 0 })]
            }
            Command::LeaseRevoke(request) => vec![Self::Revoked(request.id)],
            Command::LeaseCheckpoint(request) => {
                request.leases.iter().copied().map(Self::Checkpointed).collect()
            }
            Command::Put(_)
            | Command::DeleteRange(_)
            | Command::Txn(_)
            | Command::Compact(_)
            | Command::Alarm(_)
            | Command::HashCheck(_)
            | Command::HashReport(_)
            | Command::Auth(_) => Vec::new(),
        }
    }

    /// Converts this lease change for the case that an alarm blocked its command. A revocation
    /// becomes `NotRevoked`. Any other change becomes `None`, and is not reported.
    pub(crate) fn forbidden(self) -> Option<Self> {
        match self {
            Self::Revoked(id) => Some(Self::NotRevoked(id)),
            Self::Granted(_) | Self::Checkpointed(_) | Self::NotRevoked(_) | Self::Replaced(_) => {
                None
            }
        }
    }
}

/// Grants a lease.
pub(super) fn grant(store: &mut Store, request: &LeaseGrantRequest) -> Result<(), Error> {
    request.validate()?;
    let (id, ttl_s) = (request.id, request.granted_ttl_s());
    if store.leases.insert(LeaseState { id, ttl_s, remaining_s: 0 }) {
        Ok(())
    } else {
        Err(Error::LeaseExists)
    }
}

/// Revokes a lease and deletes its keys. `term` is the Raft term of the command's log entry.
pub(super) fn revoke(
    store: &mut Store,
    request: &LeaseRevokeRequest,
    term: u64,
) -> Result<(), Error> {
    reject_stale_term(request.expired_in, term)?;
    let keys = store.leases.remove(request.id).ok_or(Error::LeaseNotFound)?;
    let mut write = Write::new(store);
    for key in &keys {
        let only = Bound::Included(key.as_slice());
        let deleted = write.delete((only, only));
        assert!(deleted == 1, "an attached key exists: {key:?}");
    }
    Ok(())
}

/// Records the remaining time of leases, and ignores leases that no longer exist. `term` is the
/// Raft term of the command's log entry.
pub(super) fn checkpoint(
    store: &mut Store,
    request: &LeaseCheckpointRequest,
    term: u64,
) -> Result<(), Error> {
    reject_stale_term(Some(request.term), term)?;
    for checkpoint in &request.leases {
        store.leases.checkpoint(*checkpoint);
    }
    Ok(())
}

/// Rejects a lease expiry or checkpoint that was decided in a term other than `term`. Only the
/// current leader's clock may determine when a lease expires.
fn reject_stale_term(decided: Option<u64>, term: u64) -> Result<(), Error> {
    let is_stale = decided.is_some_and(|decided| decided != term);
    mutate!(StaleExpiryTaken => let is_stale = false);
    if is_stale { Err(Error::LeaderChanged) } else { Ok(()) }
}

impl Store {
    /// All leases, by id.
    pub fn leases(&self) -> impl Iterator<Item = LeaseState> + '_ {
        self.leases_above(None)
    }

    /// The leases with ids above `after`, in order of id. Lets a caller read them in batches.
    pub(crate) fn leases_above(
        &self,
        after: Option<LeaseId>,
    ) -> impl Iterator<Item = LeaseState> + '_ {
        self.leases.above(after)
    }

    /// The position of lease `id` in the order of grants. The position may differ between members,
    /// because leases loaded from a snapshot are numbered in the order of their ids.
    pub(crate) fn lease_ordinal(&self, id: LeaseId) -> Option<u64> {
        self.leases.ordinal(id)
    }

    /// The number of leases.
    pub(crate) fn lease_count(&self) -> usize {
        self.leases.len()
    }

    /// Lease `id`, if it exists.
    pub fn lease(&self, id: LeaseId) -> Option<LeaseState> {
        self.leases.get(id)
    }

    /// The keys of lease `id` that are greater than `after`, in order. Lets a caller read them in
    /// batches. Empty if the lease does not exist.
    pub(crate) fn lease_keys_above(
        &self,
        id: LeaseId,
        after: &[u8],
    ) -> impl Iterator<Item = Bytes> + '_ {
        let above: Bounds<'_> = (Bound::Excluded(after), Bound::Unbounded);
        let keys = self.leases.keys(id).map(|keys| keys.range::<[u8], _>(above));
        keys.into_iter().flatten().map(|key| Bytes::copy_from_slice(key.as_slice()))
    }
}
