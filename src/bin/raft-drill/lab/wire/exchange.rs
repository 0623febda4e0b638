//! Follows one gRPC call or JSON request, and records its calls and watches as they end.

use super::messages::{Messages, Payload};
use super::piece::{Headers, Part, header};
use super::requests::{conclude, describe};
use crate::grpc;
use crate::lab::fault::{Kind, Ms};
use crate::lab::record::{Call, Connection, Ending, Keys, Method, Stage, Watch};
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::request_op::Request;
use raft_node::proto::etcdserverpb::response_op::Response;
use raft_node::proto::etcdserverpb::watch_create_request::FilterType;
use raft_node::proto::etcdserverpb::watch_request::RequestUnion;
use raft_node::proto::v3lockpb::LockRequest;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;

/// The path in gRPC, and the end of the path in JSON.
const METHODS: [(Method, &str, &str); 9] = [
    (Method::Range, grpc::RANGE, "/kv/range"),
    (Method::RangeStream, "/etcdserverpb.KV/RangeStream", "/kv/range"),
    (Method::Put, grpc::PUT, "/kv/put"),
    (Method::Delete, grpc::DELETE_RANGE, "/kv/deleterange"),
    (Method::Txn, grpc::TXN, "/kv/txn"),
    (Method::Grant, grpc::LEASE_GRANT, "/lease/grant"),
    (Method::Revoke, "/etcdserverpb.Lease/LeaseRevoke", "/lease/revoke"),
    (Method::KeepAlive, grpc::KEEP_ALIVE, "/lease/keepalive"),
    (Method::Watch, grpc::WATCH, "/watch"),
];

/// The same for the calls that join a queue.
const QUEUEING: [(&str, &str); 2] = [
    ("/v3lockpb.Lock/Lock", "/lock/lock"),
    ("/v3electionpb.Election/Campaign", "/election/campaign"),
];
const AUTH_ENABLE: (&str, &str) = ("/etcdserverpb.Auth/AuthEnable", "/auth/enable");

const UNDECODED: &str = "a message was compressed, or could not be decoded";
pub const LOGIN: &str =
    "a client turned authentication on, and the lab has no login: leave authentication off";

/// A request without a response.
struct Pending {
    call: Call,
    /// If the request is for keys.
    request: Option<Request>,
    watch: Option<Watch>,
}

pub struct Exchange {
    stage: Arc<Stage>,
    client: Arc<str>,
    connection: Option<Connection>,
    member: usize,
    /// None for a call that joins a queue. Only the queue's name is of interest.
    method: Option<Method>,
    requests: Messages,
    responses: Messages,
    /// Oldest first. Members answer a stream in that order.
    pending: VecDeque<Pending>,
    watches: BTreeMap<i64, Watch>,
    /// The leases that this stream has kept alive.
    leases: BTreeSet<i64>,
    /// How whatever is open ends when this is dropped.
    ending: Ending,
}

/// What follows from a piece of the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    Continues,
    Ends,
    /// The connection must break before the client gets this piece.
    LosesReply,
}

impl Exchange {
    /// None for a method that the lab does not follow.
    pub fn open(
        stage: &Arc<Stage>,
        head: &Headers,
        from: IpAddr,
        connection: Option<Connection>,
        member: usize,
    ) -> Option<Self> {
        let path = header(head, ":path")?.split('?').next()?;
        let is_json = path.contains("/v3/") || path.contains("/v3beta/");
        let is =
            |(grpc, json): (&str, &str)| if is_json { path.ends_with(json) } else { path == grpc };
        if is(AUTH_ENABLE) {
            stage.record().go_blind(LOGIN);
        }
        let method = METHODS.into_iter().find(|(_, grpc, json)| is((grpc, json))).map(|row| row.0);
        if method.is_none() && !QUEUEING.into_iter().any(is) {
            return None;
        }
        let agent = header(head, "user-agent").filter(|agent| !agent.is_empty());
        let agent = agent.unwrap_or("unnamed").as_bytes().escape_ascii();
        let place = if from.is_loopback() { String::new() } else { format!(" at {from}") };
        Some(Self {
            stage: stage.clone(),
            client: format!("{agent}{place}").into(),
            connection,
            member,
            method,
            requests: Messages::new(is_json),
            responses: Messages::new(is_json),
            pending: VecDeque::new(),
            watches: BTreeMap::new(),
            leases: BTreeSet::new(),
            ending: Ending::Failed,
        })
    }

    /// The client has given up.
    pub fn cancel(mut self) {
        self.ending = Ending::Cancelled;
    }

    pub fn has_watches(&self) -> bool {
        !self.watches.is_empty()
    }

    /// Whether a fault keeps this call's requests from the member.
    pub fn is_withheld(&self) -> bool {
        match self.method {
            Some(Method::KeepAlive) => self.stage.is_active(Kind::WithholdKeepAlives, self.member),
            Some(Method::Watch) => self.stage.is_active(Kind::Compact, self.member),
            _ => false,
        }
    }

    pub fn request(&mut self, bytes: &[u8]) {
        for payload in self.requests.read(bytes) {
            self.stage.record().requests[self.member] += 1;
            // The member refuses a malformed request. If it answers, `response` notices.
            let _: Option<()> = self.begin(&payload);
        }
    }

    fn call(&self, method: Method) -> Call {
        let (client, connection, sent) = (self.client.clone(), self.connection, self.stage.now());
        Call { client, connection, member: self.member, method, sent, ..Call::default() }
    }

    fn note_queue(&self, prefix: Vec<u8>) {
        let mut record = self.stage.record();
        if !record.queues.contains(&prefix) && record.admits(prefix.len() + size_of::<Keys>()) {
            record.queues.insert(prefix);
        }
    }

    fn begin(&mut self, payload: &Payload) -> Option<()> {
        let Some(method) = self.method else {
            // A campaign begins with the same fields.
            let lock: LockRequest = payload.decode("v3lockpb.LockRequest")?;
            self.note_queue([&lock.name[..], b"/"].concat());
            return Some(());
        };
        let (mut call, mut request, mut watch) = (self.call(method), None, None);
        match method {
            Method::Range | Method::RangeStream => {
                request = Some(Request::RequestRange(payload.decode("RangeRequest")?));
            }
            Method::Put => request = Some(Request::RequestPut(payload.decode("PutRequest")?)),
            Method::Delete => {
                request = Some(Request::RequestDeleteRange(payload.decode("DeleteRangeRequest")?));
            }
            Method::Txn => request = Some(Request::RequestTxn(payload.decode("TxnRequest")?)),
            Method::Grant => {}
            Method::Revoke | Method::KeepAlive => {
                // Both requests are only an id.
                call.lease = payload.decode::<pb::LeaseRevokeRequest>("LeaseRevokeRequest")?.id;
                call.is_streamed = !self.leases.is_empty();
            }
            Method::Watch => {
                match payload.decode::<pb::WatchRequest>("WatchRequest")?.request_union? {
                    RequestUnion::CreateRequest(create) => {
                        call.key = create.key.to_vec();
                        watch = Some(self.watch(&create, call.sent));
                    }
                    RequestUnion::CancelRequest(cancel) => {
                        let watch = self.watches.remove(&cancel.watch_id)?;
                        self.end_watch(watch, Ending::Cancelled);
                        return Some(());
                    }
                    RequestUnion::ProgressRequest(_) => return Some(()),
                }
            }
        }
        for prefix in request.iter().flat_map(|request| describe(request, &mut call)) {
            self.note_queue(prefix);
        }
        self.pending.push_back(Pending { call, request, watch });
        Some(())
    }

    fn watch(&self, create: &pb::WatchCreateRequest, requested: Ms) -> Watch {
        let keys = Keys::new(&create.key, &create.range_end);
        let mut record = self.stage.record();
        if !record.watched.contains(&keys) && record.admits(keys.bytes()) {
            record.watched.insert(keys.clone());
        }
        Watch {
            client: self.client.clone(),
            connection: self.connection,
            member: self.member,
            keys,
            omits_puts: create.filters().any(|one| one == FilterType::Noput),
            omits_deletes: create.filters().any(|one| one == FilterType::Nodelete),
            names_revision: create.start_revision != 0,
            first: create.start_revision,
            requested,
            ..Watch::default()
        }
    }

    pub fn response(&mut self, part: &Part, is_last: bool) -> Progress {
        let mut ending = None;
        match part {
            Part::Head(head) => {
                let code = header(head, "grpc-status").and_then(|code| code.parse().ok());
                ending = match header(head, ":status") {
                    Some("200") | None => code.map(ending_of),
                    Some("499" | "504") => Some(Ending::Cancelled),
                    Some("408" | "429" | "500" | "503") => Some(Ending::Failed),
                    Some(_) => Some(Ending::Refused),
                };
            }
            Part::Body(bytes) => {
                for payload in self.responses.read(bytes) {
                    if let Some(code) = payload.error_code() {
                        ending = Some(ending_of(code));
                        break;
                    }
                    match self.answer(&payload) {
                        Some(Progress::Continues) => {}
                        Some(progress) => return progress,
                        None => self.stage.record().go_blind(UNDECODED),
                    }
                }
            }
            Part::Reset => ending = Some(Ending::Cancelled),
            Part::Ping | Part::Framing => {}
        }
        let Some(ending) = ending.or(is_last.then_some(Ending::Answered)) else {
            return Progress::Continues;
        };
        // Only the client may end a watch, so a stream that a member closes is broken.
        let is_closed = self.method == Some(Method::Watch) && ending == Ending::Answered;
        self.ending = if is_closed { Ending::Failed } else { ending };
        Progress::Ends
    }

    /// None if the response, or its request, could not be decoded.
    fn answer(&mut self, payload: &Payload) -> Option<Progress> {
        let Some(method) = self.method else { return Some(Progress::Ends) };
        let (mut lease, mut response) = (None, None);
        let head = match method {
            Method::Watch => return self.answer_watch(&payload.decode("WatchResponse")?),
            Method::Grant | Method::KeepAlive => {
                // The response to a keep-alive has the same fields.
                let granted: pb::LeaseGrantResponse = payload.decode("LeaseGrantResponse")?;
                lease = Some((granted.id, granted.ttl));
                granted.header
            }
            Method::Range => {
                let found: pb::RangeResponse = payload.decode("RangeResponse")?;
                let head = found.header;
                response = Some(Response::ResponseRange(found));
                head
            }
            Method::RangeStream => {
                let part: pb::RangeStreamResponse = payload.decode("RangeStreamResponse")?;
                // One of the parts has the header.
                let Some(found) = part.range_response.filter(|part| part.header.is_some()) else {
                    return Some(Progress::Continues);
                };
                let head = found.header;
                response = Some(Response::ResponseRange(found));
                head
            }
            Method::Txn => {
                let txn: pb::TxnResponse = payload.decode("TxnResponse")?;
                let head = txn.header;
                response = Some(Response::ResponseTxn(txn));
                head
            }
            // Its only field is the header, with which every response begins.
            _ => payload.decode::<pb::CompactionResponse>("CompactionResponse")?.header,
        };
        let Pending { mut call, request, .. } = self.pending.pop_front()?;
        call.revision = head.map_or(0, |head| head.revision);
        if request.zip(response).is_some_and(|(asked, got)| !conclude(&asked, &got, &mut call)) {
            call.write = None;
        }
        if let Some((id, ttl_s)) = lease {
            (call.lease, call.ttl_s) = (id, ttl_s);
            self.stage.record().ttls_s.extend((ttl_s > 0).then_some((id, ttl_s)));
        }
        if method == Method::Revoke {
            // The monitor may never see so short a lease.
            self.stage.record().ttls_s.remove(&call.lease);
        }
        // Only the first reply to a write is lost, so that the client's retry gets through.
        let is_lost = call.write.is_some_and(|write| {
            self.stage.is_active(Kind::LoseReply, self.member)
                && self.stage.record().lost_replies.insert(write.digest)
        });
        if method == Method::KeepAlive {
            self.leases.insert(call.lease);
        }
        self.end_call(call, if is_lost { Ending::ReplyLost } else { Ending::Answered });
        Some(match method {
            Method::KeepAlive => Progress::Continues,
            _ if is_lost => Progress::LosesReply,
            _ => Progress::Ends,
        })
    }

    fn answer_watch(&mut self, response: &pb::WatchResponse) -> Option<Progress> {
        let now = self.stage.now();
        if response.created {
            let Pending { call, watch, .. } = self.pending.pop_front()?;
            self.end_call(call, Ending::Answered);
            let mut watch = watch?;
            if !watch.names_revision {
                watch.first = response.header.map_or(0, |head| head.revision) + 1;
            }
            watch.created = Some(now);
            self.stage.record().open_watches[self.member] += 1;
            self.watches.insert(response.watch_id, watch);
        }
        if let Some(watch) = self.watches.get_mut(&response.watch_id)
            && self.stage.record().admits(response.events.len() * size_of::<(i64, Ms)>())
        {
            let changed = response.events.iter().filter_map(|event| event.kv.as_ref());
            watch.delivered.extend(changed.map(|kv| (kv.mod_revision, now)));
        }
        let is_compacted = response.compact_revision != 0;
        if (response.canceled || is_compacted)
            && let Some(watch) = self.watches.remove(&response.watch_id)
        {
            self.end_watch(watch, if is_compacted { Ending::Compacted } else { Ending::Refused });
        }
        Some(Progress::Continues)
    }

    fn end_call(&self, call: Call, ending: Ending) {
        self.stage.record().add_call(Call { ended: self.stage.now(), ending, ..call });
    }

    fn end_watch(&self, watch: Watch, ending: Ending) {
        let mut record = self.stage.record();
        record.open_watches[self.member] -= u64::from(watch.created.is_some());
        if record.admits(size_of::<Watch>() + watch.keys.bytes()) {
            record.watches.push(Watch { ended: self.stage.now(), ending, ..watch });
        }
    }
}

/// However a connection ends, its open calls and watches reach the record.
impl Drop for Exchange {
    fn drop(&mut self) {
        for Pending { call, watch, .. } in std::mem::take(&mut self.pending) {
            self.end_call(call, self.ending);
            if let Some(watch) = watch {
                self.end_watch(watch, self.ending);
            }
        }
        // A stream that breaks between two messages counts as a failed call.
        if let (Ending::Failed, Some(method)) = (self.ending, self.method) {
            for lease in self.leases.iter().copied().chain(self.has_watches().then_some(0)) {
                self.end_call(Call { lease, ..self.call(method) }, Ending::Failed);
            }
        }
        for watch in std::mem::take(&mut self.watches).into_values() {
            self.end_watch(watch, self.ending);
        }
    }
}

fn ending_of(grpc_code: u64) -> Ending {
    use tonic::Code;
    match Code::from_i32(grpc_code.try_into().unwrap_or(-1)) {
        Code::Ok => Ending::Answered,
        Code::Cancelled | Code::DeadlineExceeded => Ending::Cancelled,
        Code::Unknown | Code::ResourceExhausted | Code::Internal | Code::Unavailable => {
            Ending::Failed
        }
        _ => Ending::Refused,
    }
}
