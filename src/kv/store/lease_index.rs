//! All leases, and an index from each lease to its keys. The index can be rebuilt from the keys,
//! which store their lease ids. It never refers to a deleted key or a revoked lease.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use crate::kv::types::{LeaseCheckpoint, LeaseId, LeaseState};

use super::key::Key;

/// The estimated size of a lease in memory.
pub(in crate::kv) const LEASE_BYTES: u64 = 128;

/// The memory of a lease in addition to `LEASE_BYTES`: its deadline, its row in every backup and
/// snapshot in progress, and the first node of its key set.
pub(super) const EXTRA_MEMORY_BYTES: u64 = 512;

/// The estimated memory for attaching one key to a lease, excluding the key's bytes.
pub(super) const ATTACHMENT_BYTES: u64 = 64;

#[derive(Debug)]
struct Lease {
    ttl_s: i64,
    /// The remaining time at the last checkpoint, or 0 if there was none.
    remaining_s: i64,
    keys: BTreeSet<Key>,
    /// The sequence number that this member gave the lease when adding it. It is not replicated.
    ordinal: u64,
}

impl Lease {
    fn state(&self, id: LeaseId) -> LeaseState {
        LeaseState { id, ttl_s: self.ttl_s, remaining_s: self.remaining_s }
    }
}

/// All leases, and their keys.
#[derive(Debug, Default)]
pub(crate) struct LeaseIndex {
    leases: BTreeMap<LeaseId, Lease>,
    bytes: u64,
    added: u64,
}

impl LeaseIndex {
    /// Whether lease `id` exists.
    pub(crate) fn exists(&self, id: LeaseId) -> bool {
        self.leases.contains_key(&id)
    }

    /// The number of leases.
    pub(crate) fn len(&self) -> usize {
        self.leases.len()
    }

    /// The estimated size in memory, which is equal on all members.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.bytes
    }

    /// Lease `id`, if it exists.
    pub(crate) fn get(&self, id: LeaseId) -> Option<LeaseState> {
        self.leases.get(&id).map(|lease| lease.state(id))
    }

    /// The leases with ids above `after`, in order of id.
    pub(crate) fn above(&self, after: Option<LeaseId>) -> impl Iterator<Item = LeaseState> + '_ {
        let begin = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.leases.range((begin, Bound::Unbounded)).map(|(id, lease)| lease.state(*id))
    }

    /// The sequence number of lease `id`. Each member numbers the leases in the order in which it
    /// adds them.
    pub(crate) fn ordinal(&self, id: LeaseId) -> Option<u64> {
        self.leases.get(&id).map(|lease| lease.ordinal)
    }

    /// The keys attached to lease `id`. None if it does not exist.
    pub(crate) fn keys(&self, id: LeaseId) -> Option<&BTreeSet<Key>> {
        self.leases.get(&id).map(|lease| &lease.keys)
    }

    /// Adds a lease. False if it exists already.
    pub(crate) fn insert(&mut self, state: LeaseState) -> bool {
        let LeaseState { id, ttl_s, remaining_s } = state;
        if self.exists(id) {
            return false;
        }
        let ordinal = self.added;
        self.leases.insert(id, Lease { ttl_s, remaining_s, keys: BTreeSet::new(), ordinal });
        self.added += 1;
        self.bytes += LEASE_BYTES;
        true
    }

    /// Removes a lease, and returns its keys in order.
    pub(crate) fn remove(&mut self, id: LeaseId) -> Option<BTreeSet<Key>> {
        let lease = self.leases.remove(&id)?;
        let attached = lease.keys.iter().map(|key| attachment_bytes(key.as_slice())).sum::<u64>();
        self.bytes -= LEASE_BYTES + attached;
        Some(lease.keys)
    }

    /// Records the remaining time of a lease, if the lease still exists.
    pub(crate) fn checkpoint(&mut self, checkpoint: LeaseCheckpoint) {
        if let Some(lease) = self.leases.get_mut(&checkpoint.id) {
            lease.remaining_s = checkpoint.remaining_s.clamp(0, lease.ttl_s);
        }
    }

    /// Attaches `key` to a lease. False if the lease does not exist.
    pub(crate) fn attach(&mut self, id: LeaseId, key: &[u8]) -> bool {
        let Some(lease) = self.leases.get_mut(&id) else { return false };
        if lease.keys.insert(Key::new(key)) {
            self.bytes += attachment_bytes(key);
        }
        true
    }

    /// Detaches `key` from a lease, if the lease still exists.
    fn detach(&mut self, id: LeaseId, key: &[u8]) {
        let Some(lease) = self.leases.get_mut(&id) else { return };
        if lease.keys.remove(key) {
            self.bytes -= attachment_bytes(key);
        }
    }

    /// Moves `key` from lease `before` to lease `now`. 0 means no lease.
    pub(super) fn move_key(&mut self, key: &[u8], before: i64, now: i64) {
        if before == now {
            return;
        }
        if before != 0 {
            self.detach(LeaseId(before), key);
        }
        if now != 0 {
            self.attach(LeaseId(now), key);
        }
    }
}

fn attachment_bytes(key: &[u8]) -> u64 {
    ATTACHMENT_BYTES + key.len() as u64
}
