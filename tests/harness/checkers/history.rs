//! The requests of clients, their times, and the responses: the input of the checkers.
//!
//! It uses the store's own types, so that a checker can compare every field. It has no clock: the
//! recorder passes the time, in simulated microseconds or real nanoseconds.

use raft_node::kv::{
    Command, Error, RangeRequest, RangeResponse, Response, TxnRequest, TxnResponse,
};

use super::accounts::Sender;

/// A point in time. Only the order matters, so the unit is arbitrary within a history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Time(pub u64);

/// Identifies a client, which may have several operations in flight.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientId(pub u64);

/// The index of an operation in its history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OperationId(pub usize);

/// The consistency level of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Freshness {
    /// The read sees every write that was acknowledged before it began.
    Linearizable,
    /// The read may see any state that the member has had.
    Serializable,
}

/// A client's request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Request {
    /// A command that goes through the log, whether or not it changes anything.
    Write(Command),
    /// A read of a range.
    Range(RangeRequest, Freshness),
    /// A transaction that only reads, and so needs no log entry.
    ReadTxn(TxnRequest, Freshness),
}

/// The store's response, with the revision of its header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The response to a write.
    Written(Response),
    /// The response to a range read.
    Range(RangeResponse),
    /// The response to a read-only transaction.
    ReadTxn(TxnResponse),
    /// The store evaluated the request and refused it, without effect.
    Refused {
        /// The reason.
        error: Error,
        /// The store's revision at the refusal, if known. A gRPC error has no header to carry it.
        revision: Option<i64>,
    },
}

impl Answer {
    /// The revision of the response, if known.
    pub fn revision(&self) -> Option<i64> {
        match self {
            Self::Written(Response::Put(response)) => Some(response.revision),
            Self::Written(Response::DeleteRange(response)) => Some(response.revision),
            Self::Written(Response::Txn(response)) | Self::ReadTxn(response) => {
                Some(response.revision)
            }
            Self::Written(Response::Compact(response)) => Some(response.revision),
            Self::Written(Response::LeaseGrant(response)) => Some(response.revision),
            Self::Written(Response::LeaseRevoke(response)) => Some(response.revision),
            Self::Written(Response::LeaseCheckpoint(response)) => Some(response.revision),
            Self::Written(Response::Alarm(response)) => Some(response.revision),
            Self::Written(Response::HashCheck(response)) => Some(response.revision),
            Self::Written(Response::HashReport(response)) => Some(response.revision),
            Self::Written(Response::Auth(response)) => Some(response.revision),
            Self::Range(response) => Some(response.revision),
            Self::Refused { revision, .. } => *revision,
        }
    }
}

/// How an operation ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The store responded.
    Returned {
        /// When the client received the response.
        at: Time,
        /// The answer.
        answer: Answer,
    },
    /// The operation certainly had no effect, and never will.
    NoEffect {
        /// When the client learned this outcome.
        at: Time,
    },
    /// There was no response. The operation may have taken effect, may do so later, or never.
    Unknown,
}

/// One request and its outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The client that sent it.
    pub client: ClientId,
    /// The identity that the request was sent with.
    pub sender: Sender,
    /// When it was sent.
    pub called: Time,
    /// The request.
    pub request: Request,
    /// The outcome.
    pub outcome: Outcome,
}

impl Operation {
    /// The answer, and when it came.
    pub fn returned(&self) -> Option<(Time, &Answer)> {
        match &self.outcome {
            Outcome::Returned { at, answer } => Some((*at, answer)),
            Outcome::NoEffect { .. } | Outcome::Unknown => None,
        }
    }
}

/// Everything that some clients did, in any order.
#[derive(Clone, Debug)]
pub struct History {
    /// The revision of the empty store before the first operation: 1 for a new store.
    pub base: i64,
    /// The operations. An operation with no recorded end has the outcome [`Outcome::Unknown`].
    pub operations: Vec<Operation>,
}

impl Default for History {
    fn default() -> Self {
        Self::new()
    }
}

impl History {
    /// An empty history of a new store.
    pub fn new() -> Self {
        Self { base: 1, operations: Vec::new() }
    }

    /// Records a request. Its outcome is unknown until its end is recorded.
    pub fn call(&mut self, client: ClientId, at: Time, request: Request) -> OperationId {
        self.call_as(Sender::Nobody, client, at, request)
    }

    /// Like `call`, on behalf of `sender`.
    pub fn call_as(
        &mut self,
        sender: Sender,
        client: ClientId,
        at: Time,
        request: Request,
    ) -> OperationId {
        let outcome = Outcome::Unknown;
        self.operations.push(Operation { client, sender, called: at, request, outcome });
        OperationId(self.operations.len() - 1)
    }

    /// Records the response to an operation.
    pub fn returned(&mut self, id: OperationId, at: Time, answer: Answer) {
        self.end(id, at, Outcome::Returned { at, answer });
    }

    /// Records that an operation certainly had no effect.
    pub fn refused(&mut self, id: OperationId, at: Time) {
        self.end(id, at, Outcome::NoEffect { at });
    }

    fn end(&mut self, id: OperationId, at: Time, outcome: Outcome) {
        let operation = &mut self.operations[id.0];
        assert!(operation.outcome == Outcome::Unknown, "{operation:?} has already ended");
        assert!(operation.called <= at, "{operation:?} ended at {at:?}, before it began");
        operation.outcome = outcome;
    }
}
