//! Tests of locks and elections at a member whose proposals the test applies by hand.

use std::sync::{Arc, RwLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, poll};
use tokio::sync::{mpsc, watch};

use super::abandoned::BACKLOG_BYTES_MAX;
use super::*;
use crate::handlers::{LeaderKey, ResponseMemory};
use crate::kv::{
    AuthRequest, Command, CompactionRequest, Envelope, LeaseGrantRequest, LeaseId,
    LeaseRevokeRequest, LogPosition, Machine, Permission, PermissionKind,
};
use crate::node::{Applied, Event, Handle, ReplyChannels, Status};
use crate::raft::{Index, Term};

/// The key that a call has won, or its error.
type Call = BoxFuture<'static, Result<Bytes, Error>>;

/// A fake member. Its store has the leases 1 to 9.
struct Member {
    machine: Arc<RwLock<Machine>>,
    requests: mpsc::Receiver<Event<ReplyChannels>>,
    status: watch::Sender<Arc<Status>>,
    server: Server,
    clean_up: BoxFuture<'static, ()>,
    /// The errors with which the next proposals fail.
    failures: Vec<RequestError>,
}

impl Member {
    fn new() -> Self {
        Self::with_queues(Queues::default())
    }

    /// A member with orders of its queues, and one without memory for them.
    fn both_kinds() -> [Self; 2] {
        [Self::new(), Self::with_queues(Queues::of_bytes(0))]
    }

    fn with_queues(queues: Queues) -> Self {
        let machine = Arc::new(RwLock::new(Machine::new()));
        let (handle, ends) = Handle::for_tests(Arc::clone(&machine), vec![]);
        let memory = ResponseMemory::new(1 << 20, std::sync::mpsc::sync_channel(1).0);
        let server = Server { queues, ..Server::new(handle, memory) };
        let clean_up = server.clone().delete_abandoned_keys().boxed();
        let member = Self {
            machine,
            requests: ends.requests,
            status: ends.status,
            server,
            clean_up,
            failures: Vec::new(),
        };
        for id in 1..=9 {
            member.apply(Command::LeaseGrant(LeaseGrantRequest { id: LeaseId(id), ttl_s: 60 }));
        }
        member
    }

    fn apply(&self, command: impl Into<Envelope>) -> Applied {
        let mut machine = self.machine.write().expect("not poisoned");
        let index = machine.applied() + 1;
        let answer = machine.apply_and_answer(LogPosition { term: 1, index }, command);
        machine.compact_step(usize::MAX);
        drop(machine);
        while self.server.watches().step() {}
        Applied { answer, index: Index(index), term: Term(1), batch_began: None }
    }

    /// Creates keys at one revision, as a client or another member does.
    fn create(&self, keys: &[&'static str]) {
        let put = |key: &&'static str| {
            RequestOp::Put(PutRequest { key: (*key).into(), ..PutRequest::default() })
        };
        let success = keys.iter().map(put).collect();
        self.apply(Command::Txn(TxnRequest { success, ..TxnRequest::default() }));
    }

    fn delete(&self, key: &'static str) {
        let success = vec![deletion(&key.into())];
        self.apply(Command::Txn(TxnRequest { success, ..TxnRequest::default() }));
    }

    /// Applies or fails a proposal, or confirms a read.
    fn answer(&mut self, request: Event<ReplyChannels>) {
        match request {
            Event::Propose { data, reply } => {
                let command = Envelope::decode(&data).expect("encoded by the handle");
                let outcome = self.failures.pop().map_or_else(|| Ok(self.apply(command)), Err);
                drop(reply.send(outcome));
            }
            Event::Read { reply } => _ = reply.send(Ok(())),
            other => panic!("{other:?}"),
        }
    }

    /// Runs `work` until it ends, or waits for something other than the node.
    async fn run<T>(&mut self, work: &mut (impl Future<Output = T> + Unpin)) -> Option<T> {
        loop {
            tokio::select! {
                biased;
                result = &mut *work => return Some(result),
                Some(request) = self.requests.recv() => self.answer(request),
                () = tokio::time::sleep(Duration::from_secs(1)) => return None,
            }
        }
    }

    async fn delete_abandoned_keys(&mut self) {
        let mut clean_up = std::mem::replace(&mut self.clean_up, async {}.boxed());
        assert_eq!(self.run(&mut clean_up).await, None, "the task never ends");
        self.clean_up = clean_up;
    }

    fn lock_as(&self, caller: Caller, lease: i64) -> Call {
        let server = self.server.clone();
        async move { Ok(server.lock(&caller, b"q", lease).await?.response.1) }.boxed()
    }

    fn lock(&self, lease: i64) -> Call {
        self.lock_as(Caller::default(), lease)
    }

    fn campaign(&self, lease: i64, value: &'static str) -> Call {
        let server = self.server.clone();
        async move {
            let won = server.campaign(&Caller::default(), "q".into(), lease, value.into()).await?;
            Ok(won.leader.key)
        }
        .boxed()
    }

    /// Starts a call of `Lock`, which must wait.
    async fn waiter(&mut self, lease: i64) -> Call {
        let mut call = self.lock(lease);
        self.assert_waits(&mut call).await;
        call
    }

    async fn assert_waits(&mut self, call: &mut Call) {
        assert_eq!(self.run(call).await, None);
    }

    async fn assert_wins(&mut self, mut call: Call, key: &'static str) {
        assert_eq!(self.run(&mut call).await, Some(Ok(key.into())));
    }

    /// Runs `call` until it has made its proposal number `nth`, and cancels it before the answer.
    async fn cancel_in_flight(&mut self, mut call: Call, nth: usize) {
        let mut proposals = 0;
        loop {
            assert!(poll!(&mut call).is_pending());
            let request = self.requests.try_recv().expect("the call waits for the node");
            proposals += usize::from(matches!(request, Event::Propose { .. }));
            if proposals == nth {
                drop(call);
                return self.answer(request);
            }
            self.answer(request);
        }
    }

    fn keys(&self) -> Vec<Bytes> {
        let all = RangeRequest { limit: 0, ..first_created(&"q/".into()) };
        let found = self.server.handle().with_store(|store| store.range(&all)).expect("valid");
        found.kvs.into_iter().map(|kv| kv.key).collect()
    }

    fn ranges(&self) -> u64 {
        self.server.handle().with_store(|store| store.operations().ranges)
    }
}

#[test]
fn key_of_a_lock_waiter_contains_its_lease_id_as_in_etcd() {
    let prefix = prefix(b"n");
    assert_eq!(place_key(&prefix, 0x4d), "n/4d");
    assert_eq!(place_key(&prefix, -5), "n/-5");
    assert_eq!(place_key(&prefix, i64::MIN), "n/-8000000000000000");
}

#[tokio::test(start_paused = true)]
async fn waiters_read_no_range_and_the_last_one_frees_the_order() {
    let mut member = Member::new();
    let free_bytes = member.server.queues.free_bytes();
    member.assert_wins(member.lock(1), "q/1").await;
    let (second, mut third) = (member.waiter(2).await, member.waiter(3).await);
    let retry = member.waiter(3).await;
    assert_eq!(member.ranges(), 1, "only the retry reads, and only its own key");
    member.delete("q/1");
    member.assert_wins(second, "q/2").await;
    member.assert_waits(&mut third).await;
    assert_eq!(member.ranges(), 2, "the winner confirms its own key");
    assert!(member.server.queues.free_bytes() < free_bytes);
    drop((third, retry));
    assert_eq!(member.server.queues.free_bytes(), free_bytes);
}

#[tokio::test(start_paused = true)]
async fn waiter_waits_for_every_older_key_whoever_wrote_it() {
    for mut member in Member::both_kinds() {
        member.create(&["q/z"]);
        let mut first = member.waiter(5).await;
        member.create(&["q/y"]);
        member.create(&["q/x"]);
        let mut second = member.waiter(2).await;
        member.create(&["q/0"]);
        // A key that is created again goes to the end of the queue.
        member.delete("q/x");
        member.create(&["q/x"]);
        let revision = member.server.handle().figures().revision();
        member.apply(Command::Compact(CompactionRequest { revision }));
        member.assert_waits(&mut first).await;
        member.assert_waits(&mut second).await;
        member.delete("q/z");
        member.assert_wins(first, "q/5").await;
        member.delete("q/y");
        member.assert_waits(&mut second).await;
        member.delete("q/5");
        member.assert_wins(second, "q/2").await;
    }
}

#[tokio::test(start_paused = true)]
async fn keys_that_one_transaction_created_hold_the_lock_one_after_the_other() {
    for mut member in Member::both_kinds() {
        member.create(&["q/2", "q/1"]);
        let second = member.waiter(2).await;
        member.assert_wins(member.lock(1), "q/1").await;
        member.delete("q/1");
        member.assert_wins(second, "q/2").await;
    }
}

#[tokio::test(start_paused = true)]
async fn waiter_fails_when_its_lease_ends_and_the_next_one_waits_for_the_owner() {
    for mut member in Member::both_kinds() {
        member.create(&["q/owner"]);
        let (mut expired, mut next) = (member.waiter(2).await, member.waiter(3).await);
        member.apply(Command::LeaseRevoke(LeaseRevokeRequest { id: LeaseId(2), expired_in: None }));
        assert_eq!(member.run(&mut expired).await, Some(Err(Error::SessionExpired)));
        member.assert_waits(&mut next).await;
        member.delete("q/owner");
        member.assert_wins(next, "q/3").await;
    }
}

#[tokio::test(start_paused = true)]
async fn election_leader_is_the_oldest_key() {
    for mut member in Member::both_kinds() {
        let server = member.server.clone();
        let leader = async || {
            let found = server.leader_of(&Caller::default(), b"q").await;
            found.map(|outcome| outcome.response.1.key)
        };
        assert_eq!(member.run(&mut Box::pin(leader())).await, Some(Err(Error::NoneElected)));
        member.create(&["q/z"]);
        member.create(&["q/a"]);
        assert_eq!(member.run(&mut Box::pin(leader())).await, Some(Ok("q/z".into())));
    }
}

#[tokio::test(start_paused = true)]
async fn lock_needs_the_permission_to_read_the_whole_queue() {
    let denied = Err(Error::Kv(crate::kv::Error::PermissionDenied));
    for (key, range_end, expected) in [("q/", "q0", Ok("q/1".into())), ("q/1", "", denied)] {
        let mut member = Member::new();
        let permission = Permission {
            kind: PermissionKind::ReadWrite,
            key: key.into(),
            range_end: range_end.into(),
        };
        for name in ["root", "ann"].map(str::to_owned) {
            let (role, password_hash) = (name.clone(), Bytes::new());
            let permission = Some(permission.clone());
            for request in [
                AuthRequest::UserAdd { name: name.clone(), password_hash, no_password: true },
                AuthRequest::RoleAdd { name: name.clone() },
                AuthRequest::RoleGrantPermission { name: name.clone(), permission },
                AuthRequest::UserGrantRole { name, role },
            ] {
                member.apply(Command::Auth(request));
            }
        }
        member.apply(Command::Auth(AuthRequest::Enable { secret: "secret".into() }));
        let ann = Caller::new(None, crate::handlers::Credentials::Certificate("ann".into()));
        assert_eq!(member.run(&mut member.lock_as(ann, 1)).await, Some(expected));
    }
}

#[tokio::test(start_paused = true)]
async fn election_leader_keeps_its_key_when_its_repeated_campaign_is_cancelled() {
    let mut member = Member::new();
    member.assert_wins(member.campaign(1, "one"), "q/1").await;
    // The first proposal finds the client's existing key, and the second changes the value.
    member.cancel_in_flight(member.campaign(1, "another"), 2).await;
    member.delete_abandoned_keys().await;
    assert_eq!(member.keys(), ["q/1"]);
}

/// Returns whether a waiter's key survives cancelled calls. The waiter calls twice, and `cancelled`
/// holds the indexes of the calls to cancel. If `unlocks_first` is set, the owner unlocks before
/// they are cleaned up.
async fn key_survives(cancelled: &[usize], unlocks_first: bool) -> bool {
    let mut member = Member::new();
    member.create(&["q/owner"]);
    let mut calls = [Some(member.waiter(2).await), Some(member.waiter(2).await)];
    for at in cancelled {
        calls[*at] = None;
    }
    if unlocks_first {
        member.delete("q/owner");
    }
    member.delete_abandoned_keys().await;
    member.keys().contains(&"q/2".into())
}

#[tokio::test(start_paused = true)]
async fn cancelled_call_does_not_delete_the_key_that_its_retry_uses() {
    assert!(key_survives(&[0], false).await, "the second call waits");
    assert!(key_survives(&[0], true).await, "the second call has won");
    assert!(key_survives(&[1], true).await, "the calls arrived in the other order");
    assert!(!key_survives(&[0, 1], false).await, "no call waits any more");
}

#[tokio::test(start_paused = true)]
async fn waiter_that_is_cancelled_during_its_write_leaves_no_key() {
    let mut member = Member::new();
    member.create(&["q/owner"]);
    member.cancel_in_flight(member.lock(2), 1).await;
    let first_call = member.waiter(3).await;
    member.cancel_in_flight(member.lock(3), 2).await;
    drop(first_call);
    assert_eq!(member.keys(), ["q/owner", "q/2", "q/3"]);
    member.delete_abandoned_keys().await;
    assert_eq!(member.keys(), ["q/owner"]);
}

#[tokio::test(start_paused = true)]
async fn call_that_is_cancelled_while_it_wins_leaves_the_lock_to_its_retry() {
    let mut member = Member::new();
    member.cancel_in_flight(member.lock(1), 1).await;
    member.assert_wins(member.lock(1), "q/1").await;
    member.delete_abandoned_keys().await;
    assert_eq!(member.keys(), ["q/1"]);
}

#[tokio::test(start_paused = true)]
async fn call_that_is_cancelled_while_its_member_starts_takes_no_lock() {
    let mut member = Member::new();
    member.status.send_modify(|status| Arc::make_mut(status).applied_at_start = false);
    let mut call = member.lock(1);
    assert!(poll!(&mut call).is_pending());
    drop(call);
    member.delete_abandoned_keys().await;
    member.assert_wins(member.lock(2), "q/2").await;
}

#[tokio::test(start_paused = true)]
async fn deletion_is_repeated_unless_it_can_never_succeed() {
    use RequestError::{LeaderChanged, NoLeader, Stopped, Timeout, TooManyRequests};
    for (failures, keys_left) in
        [(vec![TooManyRequests, NoLeader, LeaderChanged, Timeout], 1), (vec![Stopped], 2)]
    {
        let mut member = Member::new();
        member.create(&["q/owner"]);
        drop(member.waiter(2).await);
        member.failures = failures;
        member.delete_abandoned_keys().await;
        assert_eq!(member.keys().len(), keys_left);
    }
}

#[tokio::test(start_paused = true)]
async fn thousands_of_cancelled_waiters_are_deleted_concurrently_and_leave_no_key() {
    let mut member = Member::new();
    for waiter in 0..5000 {
        let key = Bytes::from(format!("q/{waiter}"));
        member.apply(Command::Put(PutRequest { key: key.clone(), ..PutRequest::default() }));
        let created = member.server.handle().figures().revision();
        let place = Place { prefix: "q/".into(), key, created };
        drop(member.server.abandoned.waiting(Claim { place, written: created }));
    }
    assert_eq!(member.server.abandoned.refuse_when_full(), Ok(()));
    assert!(poll!(&mut member.clean_up).is_pending());
    assert!(member.requests.len() > 1, "one deletion waits for another");
    member.delete_abandoned_keys().await;
    assert_eq!(member.keys(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn new_calls_are_refused_only_while_the_backlog_of_deletions_is_full() {
    const KEY_BYTES: usize = 1 << 10;
    let mut member = Member::new();
    let place = Place { prefix: "q/".into(), key: vec![b'k'; KEY_BYTES].into(), created: 1 };
    for _ in 0..BACKLOG_BYTES_MAX / KEY_BYTES {
        drop(member.server.abandoned.waiting(Claim { place: place.clone(), written: 1 }));
    }
    let refused = Err(RequestError::TooManyRequests.into());
    assert_eq!(member.run(&mut member.lock(1)).await, Some(refused));
    member.delete_abandoned_keys().await;
    member.assert_wins(member.lock(1), "q/1").await;
}

#[tokio::test(start_paused = true)]
async fn election_proclaim_keeps_the_current_lease_when_the_request_names_none() {
    let mut member = Member::new();
    member.assert_wins(member.campaign(1, "one"), "q/1").await;
    let (server, caller) = (member.server.clone(), Caller::default());
    let leader = LeaderKey { name: "q".into(), key: "q/1".into(), rev: 2, lease: 0 };
    let mut proclaim = Box::pin(server.proclaim(&caller, leader, "another".into()));
    member.run(&mut proclaim).await.expect("it ends").expect("the client is the leader");
    let keys = |store: &crate::kv::Store| store.lease_keys_above(LeaseId(1), b"").collect();
    let keys: Vec<Bytes> = server.handle().with_store(keys);
    assert_eq!(keys, ["q/1"]);
}
