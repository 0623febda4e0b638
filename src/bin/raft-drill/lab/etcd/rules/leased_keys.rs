//! The leases of a run, and the keys that each has held.

use super::Case;
use crate::lab::history::{Call, Change, Method, Ms};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The maximum delay with which the lab detects that a lease has ended.
pub const NOTICED_WITHIN: Ms = 500;

pub struct Lease<'r> {
    /// The calls that refer to the lease, ordered by send time.
    pub calls: Vec<&'r Call>,
    /// The grant, or the latest keep-alive that succeeded.
    pub renewed: &'r Call,
    /// The unsuccessful keep-alives since `renewed`.
    pub attempts: Vec<&'r Call>,
    /// When the lease expired. `None` if it is still alive, or the client revoked it before its TTL
    /// ran out.
    pub expiry: Option<Ms>,
}

impl Lease<'_> {
    pub fn ttl(&self) -> Ms {
        self.renewed.ttl_s.unsigned_abs().saturating_mul(1000)
    }

    pub fn is_kept(&self) -> bool {
        self.renewed.method == Method::KeepAlive || !self.attempts.is_empty()
    }
}

/// The period during which one key was attached to one lease.
pub struct LeasedKey<'r> {
    pub put: &'r Change,
    /// The change that detached the key: its deletion, or a put without this lease.
    pub end: Option<&'r Change>,
    /// The key was deleted because its lease expired.
    pub is_lost: bool,
    /// Whether the key was put in a transaction with a comparison, as a lock's key is.
    pub is_guarded: bool,
    /// Whether the key is in the queue of a lock or an election.
    pub is_queued: bool,
}

impl LeasedKey<'_> {
    /// The span in which the key had this lease. It lasts until `end` if the key was never
    /// detached.
    pub fn time(&self, end: Ms) -> Range<Ms> {
        self.put.at..self.end.map_or(end, |change| change.at)
    }
}

pub struct LeasedKeys<'r> {
    pub leases: BTreeMap<i64, Lease<'r>>,
    /// All leased keys, in the order in which they were put.
    pub all: Vec<LeasedKey<'r>>,
}

impl<'r> LeasedKeys<'r> {
    pub fn new(case: &Case<'r>) -> Self {
        let mut by_lease: BTreeMap<i64, Vec<&Call>> = BTreeMap::new();
        for call in case.calls.values().flatten().filter(|call| call.lease != 0) {
            by_lease.entry(call.lease).or_default().push(call);
        }
        let is_guarded = |call: &&&Call| call.write.is_some_and(|write| write.is_guarded);
        let guarded = by_lease.values().flatten().filter(is_guarded);
        let guarded: BTreeSet<_> = guarded.map(|call| (call.lease, &call.key)).collect();
        let leases = by_lease.into_iter().filter_map(|(id, calls)| Some((id, lease(case, calls)?)));
        let leases: BTreeMap<i64, Lease> = leases.collect();
        let (mut all, mut held) = (Vec::<LeasedKey>::new(), BTreeMap::<&[u8], usize>::new());
        for change in case.etcd.changes.iter() {
            if let Some(&index) = held.get(&change.key[..]) {
                let leased_key = &mut all[index];
                if leased_key.put.lease == change.lease && !change.is_delete {
                    continue;
                }
                let expiry = leases.get(&leased_key.put.lease).and_then(|lease| lease.expiry);
                // Allow the expiry to be recorded shortly after the deletion, because the lab polls
                // leases but watches keys.
                let is_cause = |at: Ms| case.served.during(change.at..at) <= 2 * NOTICED_WITHIN;
                leased_key.is_lost = change.is_delete && expiry.is_some_and(is_cause);
                leased_key.end = Some(change);
                held.remove(&change.key[..]);
            }
            if change.lease != 0 && !change.is_delete {
                held.insert(&change.key, all.len());
                let is_guarded = guarded.contains(&(change.lease, &change.key));
                let is_queued = case.is_queued(&change.key, change.lease, is_guarded);
                all.push(LeasedKey {
                    put: change,
                    end: None,
                    is_lost: false,
                    is_guarded,
                    is_queued,
                });
            }
        }
        Self { leases, all }
    }

    /// The client that has last renewed the lease of `key`.
    pub fn owner(&self, key: &LeasedKey) -> Option<&'r str> {
        Some(&self.leases.get(&key.put.lease)?.renewed.client)
    }
}

fn lease<'r>(case: &Case<'r>, mut calls: Vec<&'r Call>) -> Option<Lease<'r>> {
    calls.sort_by_key(|call| call.sent);
    let renewed = *calls.iter().filter(|call| call.ttl_s > 0).max_by_key(|call| call.ended)?;
    let is_attempt = |call: &&Call| {
        call.method == Method::KeepAlive && call.ttl_s <= 0 && call.ended >= renewed.ended
    };
    let attempts = calls.iter().copied().filter(is_attempt).collect();
    let mut lease = Lease { calls, renewed, attempts, expiry: None };
    // A revoke counts as giving the lease up only before the TTL has run out. A later revoke is
    // just cleanup.
    let lapse = renewed.sent.saturating_add(lease.ttl()).saturating_sub(NOTICED_WITHIN);
    let is_given_up =
        lease.calls.iter().any(|call| call.method == Method::Revoke && call.sent < lapse);
    let end = case.etcd.lease_ends.get(&renewed.lease).copied();
    lease.expiry = end.filter(|at| *at < case.history.end && !is_given_up);
    Some(lease)
}
