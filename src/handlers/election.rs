//! Server-side elections (etcd: `v3election`), built on `concurrency`. They serve clients whose
//! library does not implement elections.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use crate::kv::{
    EventKind, Found, KeySet, KeyValue, PutRequest, RangeResponse, RequestOp, TxnRequest,
    TxnResponse, prefix_end,
};
use crate::node::RequestError;

use super::concurrency::{self, Acquired, Place, Queue};
use super::watch::{SharedEvent, WatchRequest, WatchResponse, WatchStream};
use super::{Caller, Consistency, Error, Outcome, Server};

/// The proof of leadership that an elected client sends with its requests. The revision is a
/// fencing token.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaderKey {
    /// The name of the election.
    pub name: Bytes,
    /// The key that exists as long as the client leads.
    pub key: Bytes,
    /// The creation revision of the key.
    pub rev: i64,
    /// The lease of the key.
    pub lease: i64,
}

/// The result of a won election.
#[derive(Debug)]
pub struct Won {
    /// The store's revision when the client joined the election's queue of candidates.
    pub revision: i64,
    /// The key with which the client proves that it leads.
    pub leader: LeaderKey,
}

impl Server {
    /// Waits until the client leads the election `name`. It leads as long as its lease lives, and
    /// other clients can read `value`. A client that disconnects while it waits loses its place.
    ///
    /// # Errors
    ///
    /// [`Error`]; [`Error::NotElected`] if the lease ends while the client waits.
    pub async fn campaign(
        &self,
        caller: &Caller,
        name: Bytes,
        lease: i64,
        value: Bytes,
    ) -> Result<Won, Error> {
        let acquired = self.acquire(caller, &name, lease, Some(value)).await?;
        let Acquired { place, lease, joined_at, .. } = acquired.ok_or(Error::NotElected)?;
        let leader = LeaderKey { name, key: place.key, rev: place.created, lease };
        Ok(Won { revision: joined_at, leader })
    }

    /// Changes the value of the leader. If `leader` names no lease, its key keeps its current
    /// lease: without one, a dead client would lead forever.
    ///
    /// # Errors
    ///
    /// [`Error`]; [`Error::NotElected`] if the client does not lead any more.
    pub async fn proclaim(
        &self,
        caller: &Caller,
        leader: LeaderKey,
        value: Bytes,
    ) -> Result<Outcome<TxnResponse<Found>>, Error> {
        let LeaderKey { key, rev, lease, .. } = leader;
        let compare = vec![concurrency::created_at(&key, rev)];
        let ignore_lease = lease == 0;
        let put = PutRequest { key, value, lease, ignore_lease, ..PutRequest::default() };
        let (success, failure) = (vec![RequestOp::Put(put)], Vec::new());
        let txn = TxnRequest { compare, success, failure };
        let outcome = self.txn(caller, txn, Consistency::Linearizable).await?;
        if outcome.response.succeeded { Ok(outcome) } else { Err(Error::NotElected) }
    }

    /// Ends the leadership of a client. Has no effect if it does not lead any more.
    pub async fn resign(
        &self,
        caller: &Caller,
        leader: LeaderKey,
    ) -> Result<Outcome<TxnResponse<Found>>, Error> {
        let LeaderKey { name, key, rev, .. } = leader;
        let place = Place { prefix: concurrency::prefix(&name), key, created: rev };
        self.leave_place(caller, &place).await
    }

    /// Returns the revision of the store, and the key of the leader of the election `name`.
    ///
    /// # Errors
    ///
    /// [`Error::NoneElected`] if the election has no leader, or any [`Error`] of the read.
    pub(crate) async fn leader_of(
        &self,
        caller: &Caller,
        name: &[u8],
    ) -> Result<Outcome<(i64, KeyValue)>, Error> {
        let outcome = self.first_in(caller, &self.queues.open(concurrency::prefix(name))).await?;
        let Outcome { response: RangeResponse { revision, kvs, .. }, term, reservation } = outcome;
        let leader = kvs.to_list().into_iter().next().ok_or(Error::NoneElected)?;
        Ok(Outcome { response: (revision, leader), term, reservation })
    }

    /// Observes the election `name`: each new leader, and each value that a leader proclaims.
    pub fn observe(&self, caller: &Caller, name: &[u8], requires_leader: bool) -> Observer {
        Observer {
            server: self.clone(),
            caller: caller.clone(),
            queue: self.queues.open(concurrency::prefix(name)),
            requires_leader,
            watched: None,
            events: VecDeque::new(),
        }
    }
}

/// Observes an election.
pub struct Observer {
    server: Server,
    caller: Caller,
    queue: Queue,
    requires_leader: bool,
    /// Watches the key of the current leader, or the whole prefix while there is no leader.
    watched: Option<WatchStream>,
    events: VecDeque<Arc<SharedEvent>>,
}

impl Observer {
    /// Waits for a new election leader or a newly proclaimed value. Returns the revision and the
    /// leader's key-value pair.
    ///
    /// # Errors
    ///
    /// Any [`Error`] ends the observation.
    pub async fn next(&mut self) -> Result<Outcome<(i64, KeyValue)>, Error> {
        let (revision, leader) = self.next_leader().await?;
        let reader = self.server.reader(&self.caller);
        let reservation = reader.reserve_unless_small(leader.by_reference().held_bytes()).await?;
        let term = self.server.handle().status().term;
        Ok(Outcome { response: (revision, leader), term, reservation })
    }

    async fn next_leader(&mut self) -> Result<(i64, KeyValue), Error> {
        loop {
            if self.watched.is_none()
                && let Some(found) = self.read_and_watch_leader().await?
            {
                return Ok(found);
            }
            let Some(event) = self.event().await? else {
                self.watched = None;
                continue;
            };
            match event.kind {
                // The leader is gone. Read the store again, because the next leader's key may
                // already exist.
                EventKind::Delete => {
                    self.watched = None;
                    self.events.clear();
                }
                EventKind::Put => {
                    let kv = event.kv.clone();
                    self.follow(&kv).await?;
                    return Ok((kv.mod_revision, kv));
                }
            }
        }
    }

    /// Reads the leader, if there is one, and begins to watch it. Without a leader, watches for the
    /// next one.
    async fn read_and_watch_leader(&mut self) -> Result<Option<(i64, KeyValue)>, Error> {
        let outcome = self.server.first_in(&self.caller, &self.queue).await?;
        let RangeResponse { revision, kvs, .. } = outcome.response;
        if let Some(leader) = kvs.to_list().into_iter().next() {
            // Start the watch after the read, not at the key's last change. That change may be
            // compacted, and then every attempt to watch would fail.
            self.watch(concurrency::watching(&leader.key, revision + 1)).await?;
            return Ok(Some((revision, leader)));
        }
        let prefix = &self.queue.prefix;
        let keys = KeySet::new(prefix.clone(), prefix_end(prefix));
        let any = concurrency::watching(prefix, revision + 1);
        self.watch(WatchRequest { keys, ..any }).await?;
        Ok(None)
    }

    /// Watches the key of a new leader, unless it is watched already.
    async fn follow(&mut self, leader: &KeyValue) -> Result<(), Error> {
        if leader.create_revision != leader.mod_revision {
            return Ok(());
        }
        self.events.clear();
        self.watch(concurrency::watching(&leader.key, leader.mod_revision + 1)).await
    }

    async fn watch(&mut self, request: WatchRequest) -> Result<(), Error> {
        let mut stream = self.server.watch(self.requires_leader)?;
        self.server.create_watch(&self.caller, &mut stream, request).await;
        self.watched = Some(stream);
        Ok(())
    }

    /// The next event. None if the watch has ended, for example because its history was compacted.
    async fn event(&mut self) -> Result<Option<Arc<SharedEvent>>, Error> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return Ok(Some(event));
            }
            let Some(watched) = &mut self.watched else { return Ok(None) };
            match watched.next().await? {
                WatchResponse::Created { .. } | WatchResponse::Progress { .. } => {}
                WatchResponse::Rejected { .. } => {
                    return Err(RequestError::TooManyRequests.into());
                }
                WatchResponse::Denied { why, .. } => return Err(why),
                WatchResponse::Canceled { .. } => return Ok(None),
                WatchResponse::Events { events, .. } => self.events.extend(events.iter().cloned()),
            }
        }
    }
}
