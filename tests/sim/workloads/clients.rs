//! The key-value clients. They put, get, delete, compare and compact in bursts, switch to another
//! member after a failure, and record their history.

use bytes::Bytes;
use harness::checkers::{Answer, ClientId, Freshness, OperationId, Request as Asked, Sender, Time};
use raft_node::kv::{
    Command, CompactionRequest, Compare, CompareResult, CompareTarget, DeleteRangeRequest,
    Envelope, Principal, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use raft_node::node::{Applied, Event, RequestError};
use raft_node::raft::DirectoryId;

use crate::member::process::CallId;
use crate::simulator::{SimEvent, Simulator};
use crate::workloads::leases::LeaseRequest;

/// How soon a client tries again after a refusal.
const RETRY_US: u64 = 100_000;

/// One client.
#[derive(Clone, Debug)]
pub struct Client {
    /// The member that the client is connected to.
    home: usize,
    /// The remaining requests of the burst.
    burst: u64,
    /// The call in flight.
    waiting: Option<CallId>,
    /// The newest revision that the client has seen.
    revision: i64,
    /// A counter that makes the client's values unique.
    written: u64,
    /// The client's identity.
    pub sender: Sender,
    /// Whether the client administers users and roles instead of accessing keys.
    pub administers: bool,
}

impl Client {
    /// Creates a client that is connected to the member `home`.
    pub fn new(home: usize, sender: Sender) -> Self {
        Self { home, burst: 0, waiting: None, revision: 0, written: 0, sender, administers: false }
    }
}

/// A request that was sent to a member.
#[derive(Clone, Debug)]
pub struct Request {
    /// The member's index.
    pub at: usize,
    /// The kind of request.
    pub what: What,
    /// Whether the member has answered.
    pub answered: bool,
}

/// The kind of a request.
#[derive(Clone, Copy, Debug)]
pub enum What {
    /// An operation of a client, which may have stopped waiting.
    Operation { client: usize, operation: OperationId, waits: bool },
    /// A leadership transfer.
    Transfer,
    /// A change of the membership.
    Change { asked: usize },
    /// A request to readmit member `at` with a new data directory.
    Rejoin { at: usize, directory: DirectoryId },
    /// A request of a lease client.
    Lease(LeaseRequest),
    /// A request of a task that runs outside the simulator: see [`Simulator::relay_requests`].
    Relayed,
    /// A probe by which the simulator checks that a member serves. `done` says whether it
    /// succeeded.
    Audit { written: Option<OperationId>, done: Option<bool> },
}

impl Simulator {
    /// Sends a client's next request, unless a call is in flight or the workload is over.
    pub fn wake(&mut self, client: usize) {
        let enough = self.history.operations.len() >= self.plan.workload.requests_max;
        if self.healed || enough || self.clients[client].waiting.is_some() {
            return;
        }
        if self.clients[client].burst == 0 {
            self.clients[client].burst = self.workload_rng.around(self.plan.workload.burst) + 1;
        }
        let asked = if self.clients[client].administers {
            self.administer()
        } else {
            self.next_request(client)
        };
        if self.workload_rng.one_in(16) {
            let homes = self.homes();
            self.clients[client].home = homes[self.workload_rng.below(homes.len() as u64) as usize];
        }
        self.ask(client, asked);
    }

    /// Sends a request to the client's member, and records the call in the history.
    fn ask(&mut self, client: usize, asked: Asked) {
        let at = self.clients[client].home;
        let now = Time(self.now_us);
        let sender = self.clients[client].sender.clone();
        let operation = self.history.call_as(sender, ClientId(client as u64), now, asked);
        if self.members[at].process.is_none() {
            // The member is down, so the connection is refused.
            self.history.refused(operation, now);
            self.stats.refused_requests += 1;
            self.move_on(client);
            return;
        }
        let call_id = self.open(at, What::Operation { client, operation, waits: true });
        self.clients[client].waiting = Some(call_id);
        let timeout_us = self.plan.workload.timeout_us;
        self.queue.push(self.now_us + timeout_us, SimEvent::GiveUp { client, call_id });
        let life = self.members[at].life;
        self.queue.push(self.now_us, SimEvent::Request { at, life, call_id });
    }

    /// Registers a new request at a running member.
    pub fn open(&mut self, at: usize, what: What) -> CallId {
        let call_id = CallId(self.requests.len());
        self.requests.push(Request { at, what, answered: false });
        self.process(at).open.insert(call_id);
        call_id
    }

    /// Sends a probe write or read, to check that a member responds.
    pub fn audit(&mut self, at: usize, reads: bool) -> CallId {
        let written = (!reads).then(|| {
            let value = format!("audit {}", self.requests.len()).into();
            let put = PutRequest { key: "audit".into(), value, ..PutRequest::default() };
            let auditor = ClientId(self.clients.len() as u64);
            let asked = Asked::Write(Command::Put(put));
            self.history.call_as(Sender::Member, auditor, Time(self.now_us), asked)
        });
        let call_id = self.open(at, What::Audit { written, done: None });
        let life = self.members[at].life;
        self.queue.push(self.now_us, SimEvent::Request { at, life, call_id });
        call_id
    }

    /// Delivers a request to its member.
    pub fn request(&mut self, at: usize, life: u32, call_id: CallId) {
        if !self.lives(at, life) {
            return;
        }
        let event = match self.requests[call_id.0].what {
            What::Transfer | What::Change { .. } | What::Rejoin { .. } | What::Relayed => return,
            What::Lease(request) => Self::lease_event(request, call_id),
            What::Audit { written: None, .. } => Event::Read { reply: call_id },
            What::Audit { written: Some(operation), .. } => {
                let Asked::Write(command) = &self.history.operations[operation.0].request else {
                    unreachable!("a recorded probe is a write")
                };
                let envelope = Envelope { origin: Principal::Member, command: command.clone() };
                Event::ProposeAll(vec![(envelope.encode(), call_id)])
            }
            What::Operation { operation, .. } => {
                let Some(event) = self.begin_call(at, call_id, operation) else { return };
                event
            }
        };
        self.give(at, event);
    }

    /// Executes a read whose read index is applied, either now or after a short delay.
    pub fn may_read(&mut self, at: usize, call_id: CallId) {
        let life = self.members[at].life;
        if self.rng.one_in(4) {
            let at_us = self.now_us + self.rng.below(2000);
            self.queue.push(at_us, SimEvent::Look { at, life, call_id });
        } else {
            self.look(at, life, call_id);
        }
    }

    /// Executes a read on the store.
    pub fn look(&mut self, at: usize, life: u32, call_id: CallId) {
        if !self.lives(at, life) {
            return;
        }
        match self.requests[call_id.0].what {
            What::Operation { .. } => self.call_may_read(at, call_id),
            What::Relayed => self.relay_reply(at, call_id, Ok(None)),
            _ => self.settle(at, call_id),
        }
    }

    /// Handles the result of a command that was applied at the member that received the request.
    pub fn answered(&mut self, at: usize, call_id: CallId, applied: Applied) {
        self.stats.writes += 1;
        self.trace(9, at, call_id.0 as u64);
        match self.requests[call_id.0].what {
            What::Operation { .. } => {
                self.call_applied(at, call_id, applied);
                return;
            }
            What::Relayed => return self.relay_reply(at, call_id, Ok(Some(applied))),
            What::Lease(request) => self.lease_granted(request, &applied),
            What::Audit { written: Some(operation), .. } => {
                let process = self.members[at].process.as_ref().expect("the member is running");
                let machine = process.machine.read().expect("the lock is not poisoned");
                let answer = applied.answer.expect("a member may put");
                let response = answer.read(machine.store()).expect("the store is still the same");
                drop(machine);
                self.history.returned(operation, Time(self.now_us), Answer::Written(response));
            }
            What::Audit { .. } | What::Transfer | What::Change { .. } | What::Rejoin { .. } => {}
        }
        self.settle(at, call_id);
    }

    /// Delivers a response, if the client still waits for it.
    pub fn respond(&mut self, at: usize, call_id: CallId, answer: Answer) {
        if let What::Operation { client, operation, waits: true } = self.requests[call_id.0].what {
            self.count_answer_of_replica(at);
            let request = &self.history.operations[operation.0].request;
            self.stats.reads += u64::from(!matches!(request, Asked::Write(_)));
            self.take_answer(client, operation, answer);
        }
        self.settle(at, call_id);
    }

    fn take_answer(&mut self, client: usize, operation: OperationId, answer: Answer) {
        let revision = answer.revision().unwrap_or_default();
        self.clients[client].revision = self.clients[client].revision.max(revision);
        self.history.returned(operation, Time(self.now_us), answer);
        self.schedule_next_request(client);
    }

    /// Passes an engine error to the operation or task that made the request.
    pub fn failed(&mut self, at: usize, call_id: CallId, why: RequestError) {
        match self.requests[call_id.0].what {
            What::Operation { .. } => self.call_failed(at, call_id, why),
            What::Relayed => self.relay_reply(at, call_id, Err(why)),
            _ => self.unanswered(at, call_id, why),
        }
    }

    /// Records that a request has failed, and notifies its caller.
    pub fn unanswered(&mut self, at: usize, call_id: CallId, why: RequestError) {
        self.trace(10, at, call_id.0 as u64);
        self.stats.failed_requests += 1;
        self.print_trace(|| format!("member {at} fails {call_id:?}: {why}"));
        match &mut self.requests[call_id.0].what {
            What::Operation { client, operation, waits: true } => {
                let (client, operation) = (*client, *operation);
                let reads =
                    !matches!(self.history.operations[operation.0].request, Asked::Write(_));
                if why.is_definite() || reads {
                    self.history.refused(operation, Time(self.now_us));
                }
                self.move_on(client);
            }
            What::Audit { written, done } => {
                *done = Some(false);
                if let (Some(operation), true) = (*written, why.is_definite()) {
                    self.history.refused(operation, Time(self.now_us));
                }
            }
            What::Change { asked } => {
                let asked = *asked;
                self.change_failed(asked, why);
            }
            What::Lease(request) => {
                let request = *request;
                self.end_lease_request(request);
            }
            What::Transfer => self.transfer_failed(at),
            What::Operation { .. } | What::Rejoin { .. } | What::Relayed => {}
        }
        self.mark_answered(at, call_id);
    }

    /// Marks a request as answered, which must happen once, at the member that received it.
    pub fn settle(&mut self, at: usize, call_id: CallId) {
        if let What::Audit { done, .. } = &mut self.requests[call_id.0].what {
            *done = Some(true);
        }
        self.mark_answered(at, call_id);
    }

    fn mark_answered(&mut self, at: usize, call_id: CallId) {
        let request = &mut self.requests[call_id.0];
        assert!(!request.answered, "{request:?} is answered twice");
        assert_eq!(request.at, at, "{request:?} is answered by the wrong member");
        request.answered = true;
        assert!(self.process(at).open.remove(&call_id), "{call_id:?} was not open");
    }

    /// Handles a request whose member exited before answering.
    pub fn orphan(&mut self, call_id: CallId) {
        match &mut self.requests[call_id.0].what {
            What::Operation { client, waits: true, .. } => {
                let client = *client;
                self.move_on(client);
            }
            What::Audit { done, .. } => *done = Some(false),
            What::Change { asked } => {
                let asked = *asked;
                self.change_ended(asked);
            }
            What::Lease(request) => {
                let request = *request;
                self.end_lease_request(request);
            }
            What::Operation { .. } | What::Transfer | What::Rejoin { .. } | What::Relayed => {}
        }
    }

    /// Handles a client's timeout. The client never learns the outcome of its request.
    pub fn give_up(&mut self, client: usize, call_id: CallId) {
        if self.clients[client].waiting != Some(call_id) {
            return;
        }
        self.stats.given_up += 1;
        self.move_on(client);
    }

    /// Abandons a client's call, and switches the client to another member.
    pub fn move_on(&mut self, client: usize) {
        let mut homes = self.homes();
        let state = &mut self.clients[client];
        if let Some(call_id) = state.waiting.take()
            && let What::Operation { waits, .. } = &mut self.requests[call_id.0].what
        {
            *waits = false;
        }
        homes.retain(|home| *home != state.home);
        if !homes.is_empty() {
            state.home = homes[self.workload_rng.below(homes.len() as u64) as usize];
        }
        let at_us = self.now_us + self.workload_rng.around(RETRY_US) + 1;
        self.queue.push(at_us, SimEvent::Wake { client });
    }

    /// Schedules a client's next request, after a longer pause if its burst is over.
    fn schedule_next_request(&mut self, client: usize) {
        let workload = self.plan.workload;
        let state = &mut self.clients[client];
        state.waiting = None;
        state.burst -= 1;
        let rest_us = if state.burst == 0 { workload.pause_us } else { workload.think_us };
        let at_us = self.now_us + self.workload_rng.around(rest_us) + 1;
        self.queue.push(at_us, SimEvent::Wake { client });
    }

    /// Generates a client's next request.
    fn next_request(&mut self, client: usize) -> Asked {
        let freshness = if self.workload_rng.one_in(5) {
            Freshness::Serializable
        } else {
            Freshness::Linearizable
        };
        if self.workload_rng.below(100) < self.plan.workload.reads {
            if self.workload_rng.one_in(10) {
                let success = vec![
                    RequestOp::Range(self.range(client)),
                    RequestOp::Range(self.range(client)),
                ];
                let compare = vec![self.compare(client)];
                let failure = vec![RequestOp::Range(self.range(client))];
                return Asked::ReadTxn(TxnRequest { compare, success, failure }, freshness);
            }
            return Asked::Range(self.range(client), freshness);
        }
        Asked::Write(match self.workload_rng.below(20) {
            0..=9 => Command::Put(self.put(client)),
            10..=11 => Command::DeleteRange(self.delete(client)),
            12..=18 => self.txn(client),
            _ => {
                let back = self.workload_rng.below(30).cast_signed();
                let revision = self.clients[client].revision - back;
                Command::Compact(CompactionRequest { revision: revision.max(1) })
            }
        })
    }

    fn key(&mut self) -> Bytes {
        let number = self.workload_rng.below(self.plan.workload.keys);
        Bytes::from(format!("k{number}"))
    }

    fn put(&mut self, client: usize) -> PutRequest {
        self.clients[client].written += 1;
        let mut value = format!("{client}-{}-", self.clients[client].written).into_bytes();
        let length = self.workload_rng.below(self.plan.workload.value_bytes) as usize;
        value.resize(value.len().max(length), b'.');
        let (key, prev_kv) = (self.key(), self.workload_rng.one_in(2));
        PutRequest { key, value: value.into(), prev_kv, ..PutRequest::default() }
    }

    fn delete(&mut self, _: usize) -> DeleteRangeRequest {
        let key = self.key();
        let range_end =
            if self.workload_rng.one_in(4) { Bytes::from_static(b"k9") } else { Bytes::new() };
        DeleteRangeRequest { key, range_end, prev_kv: self.workload_rng.one_in(2) }
    }

    fn range(&mut self, client: usize) -> RangeRequest {
        let mut range = RangeRequest { key: self.key(), ..RangeRequest::default() };
        if self.workload_rng.one_in(4) {
            range.key = Bytes::from_static(b"k");
            range.range_end = Bytes::from_static(b"l");
            range.limit = self.workload_rng.below(5).cast_signed();
        }
        if self.workload_rng.one_in(10) {
            let back = self.workload_rng.below(20).cast_signed() - 2;
            range.revision = (self.clients[client].revision - back).max(0);
        }
        range
    }

    fn compare(&mut self, client: usize) -> Compare {
        let revision = self.clients[client].revision - self.workload_rng.below(10).cast_signed();
        let target = if self.workload_rng.one_in(4) {
            CompareTarget::Version(self.workload_rng.below(3).cast_signed())
        } else {
            CompareTarget::Mod(revision)
        };
        let result =
            if self.workload_rng.one_in(2) { CompareResult::Less } else { CompareResult::Greater };
        Compare { key: self.key(), range_end: Bytes::new(), result, target }
    }

    fn txn(&mut self, client: usize) -> Command {
        let compare = vec![self.compare(client)];
        let mut first = self.put(client);
        let mut second = self.put(client);
        first.prev_kv = true;
        second.prev_kv = false;
        let mut success = vec![RequestOp::Put(first.clone())];
        if second.key != first.key {
            success.push(RequestOp::Put(second));
        }
        let failure =
            vec![RequestOp::Range(RangeRequest { key: first.key, ..RangeRequest::default() })];
        Command::Txn(TxnRequest { compare, success, failure })
    }
}
