//! Leases: granted and revoked through the log, and kept alive by the leader.
//!
//! A keep-alive writes nothing to the log. Each member forwards its clients' keep-alives to the
//! leader in batches (`batcher`).

mod batcher;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use crate::kv::{
    Access, Error as Refusal, LEASE_TTL_MAX_S, LeaseGrantRequest, LeaseGrantResponse, LeaseId,
    LeaseRevokeRequest, LeaseRevokeResponse, Store,
};
use crate::node::{LeaseRequest, LeaseTime};

use super::read::{Reader, STEP_KEYS};
use super::response_memory::{Reservation, SMALL_BYTES};
use super::{Caller, Consistency, Error, Outcome, Server};

pub(crate) use batcher::{LeaderCalls, LeaseAnswer, LeaseBatcher};

/// How many random ids are tried for a new lease.
const ID_TRIES: usize = 8;

/// The response memory reserved for each lease in a lease list, including its encoded form.
const LISTED_LEASE_BYTES: u64 = 64;

/// The number of key bytes after which one step of reading a lease's keys ends. Limiting the number
/// of keys is not enough, because a single key may be as long as a request.
const STEP_BYTES: usize = 64 << 10;

/// The minimum TTL of a lease in seconds. It equals etcd's minimum at the default election timeout.
pub(crate) const LEASE_TTL_MIN_S: i64 = 2;

/// The shortest time to live that a member grants, in seconds. As in etcd, a lease must last longer
/// than an election.
pub(crate) fn lease_ttl_min_s(election_timeout_max_ms: u64) -> i64 {
    let outlives_ms = election_timeout_max_ms.saturating_mul(3).div_ceil(2);
    i64::try_from(outlives_ms.div_ceil(1000)).unwrap_or(i64::MAX).max(LEASE_TTL_MIN_S)
}

/// The remaining time of a lease, and its keys.
#[derive(Debug)]
pub struct LeaseDetails {
    /// The revision of the store.
    pub revision: i64,
    /// The lease's granted and remaining time. None if the lease does not exist.
    pub time: Option<LeaseTime>,
    /// The keys in order, if they were requested.
    pub keys: Vec<Bytes>,
    /// Memory reserved for the keys, released on drop. A small list has no reservation.
    pub(crate) reservation: Option<Reservation>,
}

impl Server {
    /// Sets the minimum TTL of a lease in seconds, and the client for calls to a remote leader.
    #[must_use]
    pub fn with_leases(self, ttl_min_s: i64, calls: Arc<dyn LeaderCalls>) -> Self {
        let leases = LeaseBatcher::new(self.handle.clone(), Some(calls));
        Self { lease_ttl_min_s: ttl_min_s, leases, ..self }
    }

    /// The batcher of requests to the leader. Its [`run`](LeaseBatcher::run) has to be spawned.
    pub fn leases(&self) -> &LeaseBatcher {
        &self.leases
    }

    /// Grants a lease. If `id` is [`LeaseId::NONE`], a random id is chosen.
    pub async fn lease_grant(
        &self,
        caller: &Caller,
        id: LeaseId,
        ttl_s: i64,
    ) -> Result<Outcome<LeaseGrantResponse>, Error> {
        if ttl_s > LEASE_TTL_MAX_S {
            let _ = self.authorize(caller, Access::Anything).await?;
            return Err(Refusal::TtlTooLarge.into());
        }
        let ttl_s = ttl_s.max(self.lease_ttl_min_s);
        if id != LeaseId::NONE {
            return self.write(caller, LeaseGrantRequest { id, ttl_s }).await;
        }
        let mut tries = 1;
        loop {
            let id = LeaseId(rand::random_range(1..=i64::MAX));
            match self.write(caller, LeaseGrantRequest { id, ttl_s }).await {
                Err(Error::Kv(Refusal::LeaseExists)) if tries < ID_TRIES => tries += 1,
                outcome => return outcome,
            }
        }
    }

    /// Revokes a lease and deletes its keys.
    pub async fn lease_revoke(
        &self,
        caller: &Caller,
        id: LeaseId,
    ) -> Result<Outcome<LeaseRevokeResponse>, Error> {
        self.write(caller, LeaseRevokeRequest { id, expired_in: None }).await
    }

    /// Keeps a lease alive. The returned answer resolves to its remaining time.
    pub async fn lease_keep_alive(
        &self,
        caller: &Caller,
        lease: LeaseId,
    ) -> Result<LeaseAnswer, Error> {
        // Refuse before authorizing: a member without the cluster's data knows no users.
        self.refuse_without_data()?;
        let _ = self.authorize(caller, Access::LeaseRenewal(lease)).await?;
        self.leases.request(LeaseRequest { lease, keep_alive: true }).await
    }

    /// Returns the remaining time of a lease and, if requested, its keys.
    pub async fn lease_time_to_live(
        &self,
        caller: &Caller,
        lease: LeaseId,
        wants_keys: bool,
    ) -> Result<LeaseDetails, Error> {
        let _ = self.authorize(caller, Access::Anything).await?;
        let answer = self.leases.request(LeaseRequest { lease, keep_alive: false }).await?;
        let time = answer.received().await?;
        let (keys, reservation) = if wants_keys && time.is_some() {
            // Catch up before reading the keys: this member may lag behind the leader's reply.
            self.wait_for(Consistency::Linearizable).await?;
            let permit = self.authorize(caller, Access::LeaseKeys(lease)).await?;
            let found = self.lease_keys(caller, lease).await?;
            self.ensure_still_permitted(permit)?;
            found
        } else {
            (Vec::new(), None)
        };
        let revision = self.revision();
        Ok(LeaseDetails { revision, time, keys, reservation })
    }

    /// Returns the revision of the store, and the ids of all leases in the order in which they
    /// expire. As in etcd, this needs the permission to read the keys of all leases.
    pub(crate) async fn lease_list(
        &self,
        caller: &Caller,
    ) -> Result<Outcome<(i64, Vec<LeaseId>)>, Error> {
        self.wait_for(Consistency::Linearizable).await?;
        let mut permit = self.authorize(caller, Access::Anything).await?;
        let bytes = self.handle.read_store(Store::lease_count).await as u64 * LISTED_LEASE_BYTES;
        let reservation = self.reader(caller).reserve_unless_small(bytes).await?;
        let (mut by_expiry, mut last) = (BTreeSet::new(), None);
        loop {
            let (revision, batch) = self
                .handle
                .read_store(|store| {
                    let batch = store.leases_above(last).take(STEP_KEYS);
                    (store.revision(), batch.map(|lease| lease.id).collect::<Vec<_>>())
                })
                .await;
            self.ensure_still_permitted(permit)?;
            if batch.is_empty() {
                let ids = by_expiry.into_iter().map(|(_, id)| id).collect();
                let term = self.handle.status().term;
                return Ok(Outcome { response: (revision, ids), term, reservation });
            }
            permit = self.authorize(caller, Access::LeasesKeys(&batch)).await?;
            last = batch.last().copied();
            by_expiry.extend(self.expiry_ranks(&batch).await?.into_iter().zip(batch));
        }
    }

    /// The sort key of each lease: its remaining seconds according to the leader, with ties broken
    /// by grant order. A lease that has just ended sorts first.
    async fn expiry_ranks(&self, leases: &[LeaseId]) -> Result<Vec<(i64, u64)>, Error> {
        let mut answers = Vec::new();
        for &lease in leases {
            answers.push(self.leases.request(LeaseRequest { lease, keep_alive: false }).await?);
        }
        let mut ranks = Vec::new();
        for (&lease, answer) in leases.iter().zip(answers) {
            let remaining_s = answer.received().await?.map_or(-1, |time| time.remaining_s);
            let ordinal = self.handle.read_store(|store| store.lease_ordinal(lease)).await;
            ranks.push((remaining_s, ordinal.unwrap_or(0)));
        }
        Ok(ranks)
    }

    /// The keys of a lease, with the memory reserved for them. Like other responses, they are
    /// measured before they are collected.
    async fn lease_keys(
        &self,
        caller: &Caller,
        lease: LeaseId,
    ) -> Result<(Vec<Bytes>, Option<Reservation>), Error> {
        let reader = self.reader(caller);
        let (mut keys, mut bytes): (Vec<Bytes>, u64) = (Vec::new(), 0);
        let mut reservation: Option<Reservation> = None;
        loop {
            let batch = self.next_lease_keys(lease, keys.last()).await;
            if batch.is_empty() {
                return Ok((keys, reservation));
            }
            bytes += held_bytes(&batch);
            if bytes > reservation.as_ref().map_or(SMALL_BYTES, Reservation::bytes) {
                // Release the old reservation before waiting for a larger one, to avoid deadlock.
                drop(reservation.take());
                let rest_bytes = self.measure_lease_keys(&reader, lease, batch.last()).await?;
                reservation = reader.reserve_unless_small(bytes + rest_bytes).await?;
            }
            keys.extend(batch);
            tokio::task::yield_now().await;
        }
    }

    /// Computes the total size of the keys of `lease` that sort after the key `after`. Fails as
    /// soon as the size exceeds the response size limit.
    async fn measure_lease_keys(
        &self,
        reader: &Reader<'_>,
        lease: LeaseId,
        after: Option<&Bytes>,
    ) -> Result<u64, Error> {
        let (mut after, mut bytes) = (after.cloned(), 0);
        loop {
            let batch = self.next_lease_keys(lease, after.as_ref()).await;
            if batch.is_empty() {
                return Ok(bytes);
            }
            bytes += held_bytes(&batch);
            reader.check(bytes)?;
            after = batch.last().cloned();
            tokio::task::yield_now().await;
        }
    }

    /// The next keys of `lease` that are greater than `after`.
    async fn next_lease_keys(&self, lease: LeaseId, after: Option<&Bytes>) -> Vec<Bytes> {
        let after = after.map_or(&b""[..], |after| &after[..]);
        self.handle
            .read_store(|store| {
                let mut bytes = 0;
                let has_room = |key: &Bytes| {
                    let fits = bytes < STEP_BYTES;
                    bytes += key.len();
                    fits
                };
                store.lease_keys_above(lease, after).take(STEP_KEYS).take_while(has_room).collect()
            })
            .await
    }
}

/// The memory that these keys take.
fn held_bytes(keys: &[Bytes]) -> u64 {
    keys.iter().map(|key| (size_of::<Bytes>() + key.len()) as u64).sum()
}
