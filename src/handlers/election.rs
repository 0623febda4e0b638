//! Server-side elections (etcd: `v3election`), built on `concurrency`. They serve clients whose
//! library does not implement elections.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use crate::kv::{
    EventKind, Found, KeySet, KeyValue, PutRequest, RangeResponse, RequestOp, TxnRequest,
    TxnResponse,
};
use crate::node::RequestError;

use super::concurrency::{self, Place, Taken};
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
        let lease = self.session(caller, lease).await?;
        let prefix = concurrency::prefix(&name);
        let Taken { place, revision, waiting } =
            self.take_place(caller, prefix, lease, Some(value)).await?;
        let leader = LeaderKey { name, key: place.key.clone(), rev: place.created, lease };
        if let Some(waiting) = waiting {
            let held_at = self.wait_for_place(caller, &place).await?;
            waiting.keep();
            if held_at.is_none() {
                return Err(Error::NotElected);
            }
        }
        Ok(Won { revision, leader })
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
        let first = concurrency::first_created(&concurrency::prefix(name));
        let outcome = self.range(caller, first, Consistency::Linearizable).await?;
        let Outcome { response: RangeResponse { revision, kvs, .. }, term, reservation } = outcome;
        let leader = kvs.to_list().into_iter().next().ok_or(Error::NoneElected)?;
        Ok(Outcome { response: (revision, leader), term, reservation })
    }

    /// Observes the election `name`: each new leader, and each value that a leader proclaims.
    pub fn observe(&self, caller: &Caller, name: &[u8], requires_leader: bool) -> Observer {
        Observer {
            server: self.clone(),
            caller: caller.clone(),
            prefix: concurrency::prefix(name),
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
    prefix: Bytes,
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
        let first = concurrency::first_created(&self.prefix);
        let outcome = self.server.range(&self.caller, first, Consistency::Linearizable).await?;
        let RangeResponse { revision, kvs, .. } = outcome.response;
        if let Some(leader) = kvs.to_list().into_iter().next() {
            // Start the watch after the read, not at the key's last change. That change may be
            // compacted, and then every attempt to watch would fail.
            self.watch(concurrency::watching(&leader.key, revision + 1)).await?;
            return Ok(Some((revision, leader)));
        }
        let end = concurrency::prefix_end(&self.prefix);
        let keys = KeySet::new(self.prefix.clone(), end);
        let any = concurrency::watching(&self.prefix, revision + 1);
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

#[cfg(test)]
mod tests {
    use std::sync::RwLock;
    use std::time::Duration;

    use tokio::sync::mpsc;

    use super::*;
    use crate::handlers::ResponseMemory;
    use crate::kv::{Command, Envelope, LeaseGrantRequest, LeaseId, LogPosition, Machine};
    use crate::node::{Applied, Event, Handle, ReplyChannels};
    use crate::raft::{Index, Term};

    /// A fake member whose store has lease 1. The test applies the member's proposals by hand.
    struct Member {
        machine: Arc<RwLock<Machine>>,
        requests: mpsc::Receiver<Event<ReplyChannels>>,
        server: Server,
    }

    impl Member {
        fn new() -> Self {
            let mut machine = Machine::new();
            let grant = Command::LeaseGrant(LeaseGrantRequest { id: LeaseId(1), ttl_s: 60 });
            machine.apply(LogPosition { term: 1, index: 1 }, grant).expect("the lease is new");
            let machine = Arc::new(RwLock::new(machine));
            let (handle, ends) = Handle::for_tests(Arc::clone(&machine), vec![]);
            let work = std::sync::mpsc::sync_channel(1).0;
            let server = Server::new(handle, ResponseMemory::new(1 << 20, work));
            Self { machine, requests: ends.requests, server }
        }

        /// Applies the next proposal, or confirms the next read.
        async fn apply(&mut self) {
            let (data, reply) = match self.requests.recv().await {
                Some(Event::Propose { data, reply }) => (data, reply),
                Some(Event::Read { reply }) => {
                    return reply.send(Ok(())).expect("the caller waits");
                }
                other => panic!("{other:?}"),
            };
            let command = Envelope::decode(&data).expect("encoded by the handle");
            let mut machine = self.machine.write().expect("not poisoned");
            let index = machine.applied() + 1;
            let answer = machine.apply_and_answer(LogPosition { term: 1, index }, command);
            machine.compact_step(0);
            let (index, term) = (Index(index), Term(1));
            let applied = Applied { answer, index, term, batch_began: None };
            reply.send(Ok(applied)).expect("its caller waits");
        }
    }

    #[tokio::test]
    async fn election_leader_keeps_its_key_when_its_repeated_campaign_is_cancelled() {
        let mut member = Member::new();
        let (server, caller) = (member.server.clone(), Caller::default());
        let campaign = |value: &'static str| server.campaign(&caller, "e".into(), 1, value.into());
        let (won, ()) = tokio::join!(campaign("one"), member.apply());
        won.expect("nobody else leads");
        let mut again = Box::pin(campaign("another"));
        // The first proposal finds the client's existing key, and the second changes the value.
        tokio::select! {
            _ = &mut again => panic!("the value is still the old one"),
            () = member.apply() => {}
        }
        let second = tokio::select! {
            _ = &mut again => panic!("the value is still the old one"),
            request = member.requests.recv() => request,
        };
        assert!(matches!(second, Some(Event::Propose { .. })));
        drop(again);
        assert!(server.abandoned.take().is_none(), "the leader's key must not be deleted");
    }

    /// Runs `call` until it ends or waits for a watch, and returns whether it has ended.
    async fn run(member: &mut Member, call: &mut (impl Future + Unpin)) -> bool {
        loop {
            tokio::select! {
                _ = &mut *call => return true,
                () = member.apply() => {}
                () = tokio::time::sleep(Duration::from_secs(1)) => return false,
            }
        }
    }

    /// Returns whether a waiting candidate's key survives cancelled campaigns. Lease 1 is the
    /// leader, and lease 2 is the candidate, which campaigns twice. `cancelled` holds the indexes
    /// of the campaigns to cancel. If `resigns_first` is set, the leader resigns before they are
    /// cleaned up.
    async fn key_survives(cancelled: &[usize], resigns_first: bool) -> bool {
        let mut member = Member::new();
        let (server, caller) = (member.server.clone(), Caller::default());
        let campaign = |lease| Box::pin(server.campaign(&caller, "e".into(), lease, "v".into()));
        assert!(run(&mut member, &mut Box::pin(server.lease_grant(&caller, LeaseId(2), 60))).await);
        assert!(run(&mut member, &mut campaign(1)).await);
        let mut calls = [Some(campaign(2)), Some(campaign(2))];
        for call in calls.iter_mut().flatten() {
            assert!(!run(&mut member, call).await, "lease 2 must wait for lease 1");
        }
        for at in cancelled {
            calls[*at] = None;
        }
        if resigns_first {
            assert!(run(&mut member, &mut Box::pin(server.unlock(&caller, "e/1".into()))).await);
        }
        assert!(!run(&mut member, &mut Box::pin(server.clone().delete_abandoned_keys())).await);
        server.handle().with_store(|store| store.lease_keys_above(LeaseId(2), b"").count() == 1)
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_campaign_does_not_delete_the_key_that_its_retry_uses() {
        assert!(key_survives(&[0], false).await, "the second call waits");
        assert!(key_survives(&[0], true).await, "the second call has won");
        assert!(key_survives(&[1], true).await, "the calls arrived in the other order");
        assert!(!key_survives(&[0, 1], false).await, "no call waits any more");
    }

    #[tokio::test(start_paused = true)]
    async fn keys_of_cancelled_campaigns_are_deleted_concurrently() {
        const TIMEOUT: Duration = Duration::from_mins(1);
        let Member { mut requests, server, .. } = Member::new();
        for created in 1..=3 {
            let key = format!("e/{created}").into();
            let place = Place { prefix: "e/".into(), key, created };
            drop(server.waiting(concurrency::Claim { place, written: created }));
        }
        let mut giving_up = Box::pin(server.delete_abandoned_keys());
        let mut unanswered = Vec::new();
        while unanswered.len() < 3 {
            tokio::select! {
                () = &mut giving_up => panic!("the deletion task must not return"),
                request = requests.recv() => unanswered.push(request.expect("the server is there")),
                () = tokio::time::sleep(TIMEOUT) => panic!("too few deletions: {unanswered:?}"),
            }
        }
    }

    #[tokio::test]
    async fn election_proclaim_keeps_the_current_lease_when_the_request_names_none() {
        let mut member = Member::new();
        let (server, caller) = (member.server.clone(), Caller::default());
        let campaign = server.campaign(&caller, "e".into(), 1, "one".into());
        let (won, ()) = tokio::join!(campaign, member.apply());
        let leader = LeaderKey { lease: 0, ..won.expect("nobody else leads").leader };
        let proclaim = server.proclaim(&caller, leader, "another".into());
        let (proclaimed, ()) = tokio::join!(proclaim, member.apply());
        proclaimed.expect("the client is the leader");
        let machine = member.machine.read().expect("not poisoned");
        let keys: Vec<Bytes> = machine.store().lease_keys_above(LeaseId(1), b"").collect();
        assert_eq!(keys, ["e/1"]);
    }
}
