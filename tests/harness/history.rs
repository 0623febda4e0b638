//! The history of all clients of one cluster, and its check.
//!
//! It contains every write and every read that goes through a recorded [`Client`](super::Client),
//! so a revision that no recorded operation explains is an error. A write without a response may
//! have taken effect once, or not at all.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use raft_node::kv::{
    Command, DeleteRangeResponse, Error, KeyValue, PutResponse, RangeRequest, RangeResponse,
    ResponseOp, TxnResponse,
};
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::request_op::Request as Asked;
use raft_node::proto::etcdserverpb::response_op::Response as Op;
use raft_node::proto::mvccpb;
use tonic::Status;

use super::checkers::{
    Answer, ClientId, History, Operation, OperationId, Request, Time, register, revisions,
};

/// Records the operations of clients. Clones share one history.
#[derive(Clone, Debug)]
pub struct Recorder {
    shared: Arc<Mutex<History>>,
    start: Instant,
}

impl Default for Recorder {
    fn default() -> Self {
        Self::since(1)
    }
}

impl Recorder {
    /// Creates a recorder for a cluster that holds no key and is at `revision`.
    pub fn since(revision: i64) -> Self {
        let history = History { base: revision, ..History::default() };
        Self { shared: Arc::new(Mutex::new(history)), start: Instant::now() }
    }

    /// Records that a client of member `id` is about to send `request`.
    pub fn call(&self, id: u64, request: Request) -> OperationId {
        let now = self.now();
        self.history().call(ClientId(id), now, request)
    }

    /// Records an operation's result. After an error the outcome counts as unknown, unless the
    /// store itself refused the request.
    pub fn returned<T>(
        &self,
        id: OperationId,
        result: &Result<T, Status>,
        answer: impl FnOnce(&T) -> Answer,
    ) {
        let answer = match result {
            Ok(response) => answer(response),
            Err(status) => match refusal(status) {
                Some(error) => Answer::Refused { error, revision: None },
                None => return,
            },
        };
        let now = self.now();
        self.history().returned(id, now, answer);
    }

    /// The history so far.
    pub fn told(&self) -> Told {
        Told(self.history().clone())
    }

    fn now(&self) -> Time {
        let elapsed = self.start.elapsed().as_nanos();
        Time(u64::try_from(elapsed).expect("a test takes less than five centuries"))
    }

    fn history(&self) -> std::sync::MutexGuard<'_, History> {
        self.shared.lock().expect("no client panics")
    }
}

fn refusal(status: &Status) -> Option<Error> {
    let known = [Error::Compacted, Error::FutureRevision, Error::KeyNotFound];
    known.into_iter().find(|error| status.message() == format!("etcdserver: {error}"))
}

/// A recorded history.
#[derive(Clone, Debug)]
pub struct Told(pub History);

impl Told {
    /// Acknowledged puts: key, value, revision.
    pub fn acked(&self) -> impl Iterator<Item = (&[u8], &[u8], i64)> {
        self.0.operations.iter().filter_map(|operation| {
            let Request::Write(Command::Put(put)) = &operation.request else { return None };
            let (_, answer) = operation.returned()?;
            Some((&put.key[..], &put.value[..], answer.revision()?))
        })
    }

    /// The numbers of writes, acknowledged writes, and answered reads.
    pub fn counts(&self) -> (usize, usize, usize) {
        let (writes, others): (Vec<_>, Vec<_>) = self
            .0
            .operations
            .iter()
            .partition(|operation| matches!(operation.request, Request::Write(_)));
        let answered = |operations: &[&Operation]| {
            operations.iter().filter(|operation| operation.returned().is_some()).count()
        };
        (writes.len(), answered(&writes), answered(&others))
    }

    /// The longest time between two consecutive write acknowledgements.
    pub fn longest_gap(&self) -> Duration {
        let writes = self.0.operations.iter();
        let writes = writes.filter(|operation| matches!(operation.request, Request::Write(_)));
        let mut times: Vec<Time> =
            writes.filter_map(|write| write.returned().map(|(at, _)| at)).collect();
        times.sort_unstable();
        let gaps = times.windows(2).map(|pair| pair[1].0 - pair[0].0);
        Duration::from_nanos(gaps.max().unwrap_or_default())
    }

    /// The revisions that no acknowledged write created, up to the highest revision seen.
    pub fn unclaimed(&self) -> Vec<i64> {
        let revisions = |wanted: fn(&Request) -> bool| {
            let operations = self.0.operations.iter();
            operations
                .filter(move |operation| wanted(&operation.request))
                .filter_map(|operation| operation.returned()?.1.revision())
        };
        let claimed: std::collections::BTreeSet<i64> =
            revisions(|request| matches!(request, Request::Write(_))).collect();
        let last = revisions(|_| true).max().unwrap_or(self.0.base);
        (self.0.base + 1..=last).filter(|revision| !claimed.contains(revision)).collect()
    }

    /// Fails unless both the register checker and the revision checker accept the history.
    pub fn assert_linearizable(&self) {
        register::check(&self.0).expect_linearizable();
        revisions::check(&self.0, None).expect_linearizable();
    }
}

fn revision(header: Option<&pb::ResponseHeader>) -> i64 {
    header.expect("every answer has a header").revision
}

fn key_value(kv: &mvccpb::KeyValue) -> KeyValue {
    KeyValue {
        key: kv.key.clone(),
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        value: kv.value.clone(),
        lease: kv.lease,
    }
}

/// Converts a range response for the history.
pub fn ranged(response: &pb::RangeResponse) -> RangeResponse {
    RangeResponse {
        revision: revision(response.header.as_ref()),
        kvs: response.kvs.iter().map(key_value).collect(),
        more: response.more,
        count: response.count,
    }
}

/// Converts a put response for the history.
pub fn put(response: &pb::PutResponse) -> PutResponse {
    PutResponse {
        revision: revision(response.header.as_ref()),
        prev_kv: response.prev_kv.as_ref().map(key_value),
    }
}

/// Converts a delete response for the history.
pub fn deleted(response: &pb::DeleteRangeResponse) -> DeleteRangeResponse {
    DeleteRangeResponse {
        revision: revision(response.header.as_ref()),
        deleted: response.deleted,
        prev_kvs: response.prev_kvs.iter().map(key_value).collect(),
    }
}

/// Converts a transaction response for the history.
pub fn txn(response: &pb::TxnResponse) -> TxnResponse {
    let op = |op: &pb::ResponseOp| match op.response.as_ref().expect("an outcome") {
        Op::ResponseRange(response) => ResponseOp::Range(ranged(response)),
        Op::ResponsePut(response) => ResponseOp::Put(put(response)),
        Op::ResponseDeleteRange(response) => ResponseOp::DeleteRange(deleted(response)),
        Op::ResponseTxn(response) => ResponseOp::Txn(txn(response)),
    };
    TxnResponse {
        revision: revision(response.header.as_ref()),
        succeeded: response.succeeded,
        responses: response.responses.iter().map(op).collect(),
    }
}

/// Converts a range request, with only the fields that these clients use.
pub fn range(request: &pb::RangeRequest) -> RangeRequest {
    RangeRequest {
        key: request.key.clone(),
        range_end: request.range_end.clone(),
        limit: request.limit,
        revision: request.revision,
        ..RangeRequest::default()
    }
}

/// The protobuf request that [`Client::swap`](super::Client::swap) sends.
pub fn swap([first, second]: [&str; 2], expected: &str, value: &str) -> pb::TxnRequest {
    let put = |key: &str| pb::RequestOp {
        request: Some(Asked::RequestPut(pb::PutRequest {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            ..pb::PutRequest::default()
        })),
    };
    let get = pb::RangeRequest { key: first.to_owned().into(), ..pb::RangeRequest::default() };
    let compare = pb::Compare {
        result: pb::compare::CompareResult::Equal.into(),
        target: pb::compare::CompareTarget::Value.into(),
        key: first.to_owned().into(),
        target_union: Some(pb::compare::TargetUnion::Value(expected.to_owned().into())),
        ..pb::Compare::default()
    };
    pb::TxnRequest {
        compare: vec![compare],
        success: vec![put(first), put(second)],
        failure: vec![pb::RequestOp { request: Some(Asked::RequestRange(get)) }],
    }
}
