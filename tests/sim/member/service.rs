//! Serves client operations with the production [`Server`], which checks permissions, waits for
//! read indexes, proposes and reads. Each operation is a future, which is polled when the engine
//! has a result for it.

use std::collections::BTreeMap;
use std::pin::Pin;

use futures_util::FutureExt;
use harness::checkers::{Answer, Freshness, OperationId, Request, Sender, Time};
use raft_node::handlers::{
    Caller, Consistency, Credentials, Error, ResponseMemory, Server, WatchRequest, WatchStream,
};
use raft_node::kv::{Command, Error as Refusal, Response, Store};
use raft_node::node::{
    Applied, Event, Handle, ProposalReply, Replies, ReplyChannels, RequestError,
};
use tokio::runtime::Runtime;
use tokio::sync::mpsc;

use crate::member::process::CallId;
use crate::simulator::{SimEvent, Simulator};
use crate::workloads::clients::What;

/// The memory budget for a member's responses. It is large enough never to run out.
const RESPONSE_MEMORY_BYTES: u64 = 1 << 30;

/// The server of a member, and its operations in progress.
pub struct Service {
    /// The server.
    pub server: Server,
    /// The requests that operations send to the engine while they are polled.
    requests: mpsc::Receiver<Event<ReplyChannels>>,
    calls: BTreeMap<CallId, Call>,
    /// The reply channels for the requests of tasks outside the simulator.
    relayed: BTreeMap<CallId, Reply>,
}

struct Call {
    work: Pin<Box<dyn Future<Output = Result<Answer, Error>>>>,
    /// The channel for the engine's reply.
    reply: Option<Reply>,
    /// Set once the operation's command has been applied.
    applied: Option<RevisionAtApply>,
}

/// The store's revision when a command was applied, if known.
#[derive(Clone, Copy)]
struct RevisionAtApply(Option<i64>);

enum Reply {
    Proposal(ProposalReply),
    Done(<ReplyChannels as Replies>::Done),
}

impl Service {
    /// Creates a member's server. `requests` receives the requests that are sent through `handle`.
    pub fn new(handle: Handle, requests: mpsc::Receiver<Event<ReplyChannels>>) -> Self {
        let work = std::sync::mpsc::sync_channel(1).0;
        let server = Server::new(handle, ResponseMemory::new(RESPONSE_MEMORY_BYTES, work));
        Self { server, requests, calls: BTreeMap::new(), relayed: BTreeMap::new() }
    }

    /// Creates a watch in `stream`, or refuses it. Before a refusal, the server requests a read
    /// index. This function answers that request with `NoLeader`, so the client must retry.
    pub fn watch(&mut self, caller: &Caller, stream: &mut WatchStream, request: WatchRequest) {
        let mut creation = Box::pin(self.server.create_watch(caller, stream, request));
        if (&mut creation).now_or_never().is_none() {
            let Ok(Event::Read { reply }) = self.requests.try_recv() else {
                unreachable!("creating a watch waits only for a read index")
            };
            reply.send(Err(RequestError::NoLeader)).expect("the server awaits the read index");
            creation.now_or_never().expect("the server waits only for the read index");
        }
    }

    /// Polls an operation, and returns its next request or its result.
    fn poll(&mut self, call_id: CallId) -> Polled {
        let call = self.calls.get_mut(&call_id).expect("the call is in progress");
        if let Some(outcome) = (&mut call.work).now_or_never() {
            // An operation that bypassed the log has just read the store, so use the current
            // revision.
            let now = || RevisionAtApply(Some(self.server.handle().with_store(Store::revision)));
            let RevisionAtApply(revision) = call.applied.unwrap_or_else(now);
            self.calls.remove(&call_id);
            return Polled::Done(outcome, revision);
        }
        let request = self.requests.try_recv().expect("a pending operation has sent a request");
        let (event, reply) = for_engine(request, call_id);
        call.reply = Some(reply);
        Polled::Waits(event)
    }
}

/// Converts `request` for the engine, and returns its reply channel too.
fn for_engine(request: Event<ReplyChannels>, call_id: CallId) -> (Event<CallId>, Reply) {
    match request {
        Event::Propose { data, reply } => {
            (Event::Propose { data, reply: call_id }, Reply::Proposal(reply))
        }
        Event::Read { reply } => (Event::Read { reply: call_id }, Reply::Done(reply)),
        other => unreachable!("no client of a simulation asks for {other:?}"),
    }
}

enum Polled {
    Waits(Event<CallId>),
    /// The operation has finished. Holds its result and, for a refused operation, the store
    /// revision to record in the history.
    Done(Result<Answer, Error>, Option<i64>),
}

/// A runtime for the timers that the server sets for large responses. None of them expires.
pub fn runtime() -> Runtime {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.expect("a runtime without I/O or threads always builds")
}

/// The credentials that `sender` presents.
pub fn caller(sender: &Sender) -> Caller {
    let credentials = match sender {
        Sender::Nobody => Credentials::None,
        Sender::User(name) => Credentials::Certificate(name.clone()),
        Sender::Member => Credentials::Member,
    };
    Caller::new(None, credentials)
}

/// Executes `request` on the server, as the corresponding service in `api` does.
async fn serve(server: Server, caller: Caller, request: Request) -> Result<Answer, Error> {
    let consistency = |freshness| match freshness {
        Freshness::Linearizable => Consistency::Linearizable,
        Freshness::Serializable => Consistency::Serializable,
    };
    let (server, caller) = (&server, &caller);
    Ok(match request {
        Request::Range(range, freshness) => {
            let outcome = server.range(caller, range, consistency(freshness)).await?;
            Answer::Range(outcome.response.listed())
        }
        Request::ReadTxn(txn, freshness) => {
            let outcome = server.txn(caller, txn, consistency(freshness)).await?;
            Answer::ReadTxn(outcome.response.listed())
        }
        Request::Write(command) => Answer::Written(match command {
            Command::Put(put) => Response::Put(server.put(caller, put).await?.response),
            Command::DeleteRange(delete) => {
                Response::DeleteRange(server.delete_range(caller, delete).await?.response.listed())
            }
            Command::Txn(txn) => {
                let outcome = server.txn(caller, txn, Consistency::Linearizable).await?;
                Response::Txn(outcome.response.listed())
            }
            Command::Compact(compact) => {
                Response::Compact(server.compact(caller, compact, false).await?.response)
            }
            Command::Auth(request) => {
                Response::Auth(server.administer(caller, request).await?.response)
            }
            other => unreachable!("no client of a simulation asks for {other:?}"),
        }),
    })
}

impl Simulator {
    /// Starts a client's operation at its member. Returns the event for the engine, or `None` if
    /// the client is answered at once.
    pub fn begin_call(
        &mut self,
        at: usize,
        call_id: CallId,
        operation: OperationId,
    ) -> Option<Event<CallId>> {
        let operation = &self.history.operations[operation.0];
        let (caller, request) = (caller(&operation.sender), operation.request.clone());
        let service = &mut self.process(at).service;
        let work = Box::pin(serve(service.server.clone(), caller, request));
        service.calls.insert(call_id, Call { work, reply: None, applied: None });
        self.poll_call(at, call_id)
    }

    /// Resumes an operation whose read index has been applied.
    pub fn call_may_read(&mut self, at: usize, call_id: CallId) {
        // If this operation is a retried write, forget the store revision of its first attempt. The
        // retry is checked against the current state.
        self.process(at)
            .service
            .calls
            .get_mut(&call_id)
            .expect("the call is in progress")
            .applied = None;
        match self.reply_of(at, call_id) {
            Reply::Done(reply) => reply.send(Ok(())).expect("the operation waits"),
            Reply::Proposal(_) => unreachable!("a proposal waits for no read index"),
        }
        self.resume_call(at, call_id);
    }

    /// Resumes an operation whose command has been applied.
    pub fn call_applied(&mut self, at: usize, call_id: CallId, applied: Applied) {
        let process = self.process(at);
        let machine = process.machine.read().expect("the lock is not poisoned");
        // Record the revision only if this command is the last one applied. Otherwise the store may
        // have advanced, and the revision of a refusal is unknown.
        let revision = (machine.applied() == applied.index.0).then(|| machine.store().revision());
        drop(machine);
        process.service.calls.get_mut(&call_id).expect("the call is in progress").applied =
            Some(RevisionAtApply(revision));
        match self.reply_of(at, call_id) {
            Reply::Proposal(reply) => reply.send(Ok(applied)).expect("the operation waits"),
            Reply::Done(_) => unreachable!("nothing was proposed"),
        }
        self.resume_call(at, call_id);
    }

    /// Resumes an operation whose request to the engine has failed.
    pub fn call_failed(&mut self, at: usize, call_id: CallId, why: RequestError) {
        match self.reply_of(at, call_id) {
            Reply::Proposal(reply) => drop(reply.send(Err(why))),
            Reply::Done(reply) => drop(reply.send(Err(why))),
        }
        self.resume_call(at, call_id);
    }

    /// Forwards to the engine the requests of server tasks that a test polls outside the simulator.
    pub fn relay_requests(&mut self, at: usize) {
        while let Ok(request) = self.process(at).service.requests.try_recv() {
            let call_id = self.open(at, What::Relayed);
            let (event, reply) = for_engine(request, call_id);
            self.process(at).service.relayed.insert(call_id, reply);
            let life = self.members[at].life;
            self.queue.push(self.now_us, SimEvent::Give { at, life, event });
        }
    }

    /// Returns the result of a relayed request to its task. A read has no [`Applied`].
    pub fn relay_reply(
        &mut self,
        at: usize,
        call_id: CallId,
        outcome: Result<Option<Applied>, RequestError>,
    ) {
        // Ignore send errors, because the task may have ended.
        match self.process(at).service.relayed.remove(&call_id).expect("the request was relayed") {
            Reply::Proposal(reply) => {
                drop(reply.send(outcome.map(|applied| applied.expect("a write has a result"))));
            }
            Reply::Done(reply) => drop(reply.send(outcome.map(drop))),
        }
        self.settle(at, call_id);
    }

    fn reply_of(&mut self, at: usize, call_id: CallId) -> Reply {
        let call =
            self.process(at).service.calls.get_mut(&call_id).expect("the call is in progress");
        call.reply.take().expect("the call waits for the engine")
    }

    /// Polls an operation again. Its next request is queued rather than delivered, because the
    /// engine's current effects are still being performed.
    fn resume_call(&mut self, at: usize, call_id: CallId) {
        if let Some(event) = self.poll_call(at, call_id) {
            let life = self.members[at].life;
            self.queue.push(self.now_us, SimEvent::Give { at, life, event });
        }
    }

    /// Handles an operation that failed with a store error, whether or not it went through the log.
    fn refused(&mut self, at: usize, call_id: CallId, error: Refusal, revision: Option<i64>) {
        let What::Operation { client, operation, waits } = self.requests[call_id.0].what else {
            unreachable!("only clients have calls")
        };
        let is_known = self.history.operations[operation.0].sender != Sender::Nobody;
        let lags = error == Refusal::OldAuthRevision || is_known && error == Refusal::UserEmpty;
        if !lags {
            let denied = matches!(error, Refusal::PermissionDenied | Refusal::UserEmpty);
            self.stats.denied += u64::from(denied);
            self.respond(at, call_id, Answer::Refused { error, revision });
            return;
        }
        // The member checked the request against stale users and roles. That can happen at any
        // time, so record the operation as having no effect, and let the client try again.
        self.stats.outdated += 1;
        if waits {
            self.history.refused(operation, Time(self.now_us));
            self.move_on(client);
        }
        self.settle(at, call_id);
    }

    fn poll_call(&mut self, at: usize, call_id: CallId) -> Option<Event<CallId>> {
        let context = self.runtime.handle().clone();
        let _context = context.enter();
        match self.process(at).service.poll(call_id) {
            Polled::Waits(Event::Propose { data, reply }) => {
                return Some(Event::Propose { data: self.proposed(at, data), reply });
            }
            Polled::Waits(event) => return Some(event),
            Polled::Done(Ok(answer), _) => self.respond(at, call_id, answer),
            Polled::Done(Err(Error::Request(why)), _) => self.unanswered(at, call_id, why),
            Polled::Done(Err(Error::Kv(error)), revision) => {
                self.refused(at, call_id, error, revision);
            }
            Polled::Done(Err(other), _) => panic!("{call_id:?} at member {at}: {other:?}"),
        }
        None
    }
}
