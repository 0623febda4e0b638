//! Follows one gRPC call or JSON request, and records its calls and watches as they end.

use super::messages::{Messages, Payload};
use super::piece::{Headers, Part, header};
use super::requests::{conclude, describe, hash};
use crate::lab::faults::Kind;
use crate::lab::history::{Call, Connection, Ending, History, Keys, LAB, Method, Ms, Watch, Write};
use crate::lab::report::secrets;
use crate::lab::run::Stage;
use crate::shared::grpc;
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::request_op::Request;
use raft_node::proto::etcdserverpb::response_op::Response;
use raft_node::proto::etcdserverpb::watch_create_request::FilterType;
use raft_node::proto::etcdserverpb::watch_request::RequestUnion;
use raft_node::proto::v3lockpb::LockRequest;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// Each recorded method, with its gRPC path and the suffix of its JSON gateway path.
const METHODS: [(Method, &str, &str); 12] = [
    (Method::Range, grpc::RANGE, "/kv/range"),
    (Method::RangeStream, "/etcdserverpb.KV/RangeStream", "/kv/range"),
    (Method::Put, grpc::PUT, "/kv/put"),
    (Method::Delete, grpc::DELETE_RANGE, "/kv/deleterange"),
    (Method::Txn, grpc::TXN, "/kv/txn"),
    (Method::Grant, grpc::LEASE_GRANT, "/lease/grant"),
    (Method::Revoke, "/etcdserverpb.Lease/LeaseRevoke", "/lease/revoke"),
    (Method::KeepAlive, grpc::KEEP_ALIVE, "/lease/keepalive"),
    (Method::Watch, grpc::WATCH, "/watch"),
    (Method::Lock, "/v3lockpb.Lock/Lock", "/lock/lock"),
    (Method::Campaign, "/v3electionpb.Election/Campaign", "/election/campaign"),
    (Method::Authenticate, "/etcdserverpb.Auth/Authenticate", "/auth/authenticate"),
];

const UNDECODED: &str = "the lab could not decode a message, which was compressed or malformed";
pub const LOGIN: &str = "a client turned authentication on, which locks the lab out: use the lab's \
                         --login instead";

/// A request in flight. `serial` is its key in the history's `open_calls`, and in `open_watches` if
/// it creates a watch.
struct Pending {
    serial: u64,
    /// The decoded request, if it is a range, put, delete or transaction.
    request: Option<Request>,
}

pub struct Exchange {
    stage: Arc<Stage>,
    client: Arc<str>,
    connection: Option<Connection>,
    member: usize,
    method: Method,
    requests: Messages,
    responses: Messages,
    /// The requests in flight, oldest first. Members answer a stream in that order.
    pending: VecDeque<Pending>,
    /// For each watch id on the wire, the watch's serial number in the history.
    watches: BTreeMap<i64, u64>,
    /// The leases that this stream has kept alive.
    leases: BTreeSet<i64>,
    /// The outcome to record for the calls and watches that are still open when this value is
    /// dropped.
    ending: Ending,
}

/// The state of a gRPC call or JSON request after a part of its response has been parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    Continues,
    Ends,
    /// A fault drops this response: the proxy must reset the connection instead of forwarding it.
    LosesReply,
}

impl Exchange {
    /// Starts tracking a request from its headers. Returns `None` for a method that the lab does
    /// not record.
    pub fn open(
        stage: &Arc<Stage>,
        head: &Headers,
        process: Option<usize>,
        connection: Option<Connection>,
        member: usize,
    ) -> Option<Self> {
        let path = header(head, ":path")?.split('?').next()?;
        let is_json = path.contains("/v3/") || path.contains("/v3beta/");
        let is =
            |(grpc, json): (&str, &str)| if is_json { path.ends_with(json) } else { path == grpc };
        let mut history = stage.history();
        if is(("/etcdserverpb.Auth/AuthEnable", "/auth/enable")) && !history.course.needs_login {
            history.go_blind(LOGIN);
        }
        let (method, ..) = METHODS.into_iter().find(|(_, grpc, json)| is((grpc, json)))?;
        let agent = header(head, "user-agent").unwrap_or_default();
        Some(Self {
            stage: stage.clone(),
            client: process.map_or(LAB.into(), |at| client(&mut history, agent, at, stage.now())),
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

    /// Records the open calls and watches as cancelled by the client.
    pub fn cancel(mut self) {
        self.ending = Ending::Cancelled;
    }

    pub fn has_watches(&self) -> bool {
        !self.watches.is_empty()
    }

    /// Whether a fault currently stops this call's requests from reaching the member.
    pub fn is_withheld(&self) -> bool {
        match self.method {
            Method::KeepAlive => self.stage.is_active(Kind::WithholdKeepAlives, self.member),
            Method::Watch => self.stage.is_active(Kind::Compact, self.member),
            _ => false,
        }
    }

    /// Decides whether a fault loses the latest request. Only the first attempt at a write is lost,
    /// so that the client's retry gets through.
    pub fn loses_request(&self) -> bool {
        let Some(pending) = self.pending.back() else { return false };
        let mut history = self.stage.history();
        let write = history.etcd.open_calls.get(&pending.serial).and_then(|call| call.write);
        let Some((write, instance)) = write.zip(history.instance_of(&self.client)) else {
            return false;
        };
        let mut faults = history.faults.iter().filter(|fault| fault.hits(instance));
        let fault = faults.find(|fault| fault.kind == Kind::LoseRequest && !fault.ended);
        let id = fault.map(|fault| fault.id);
        id.is_some_and(|id| history.etcd.lost_requests.entry(id).or_default().insert(write.digest))
    }

    pub fn request(&mut self, bytes: &[u8]) {
        for payload in self.requests.read(bytes) {
            self.stage.history().etcd.requests[self.member] += 1;
            // Ignore a request that cannot be decoded, since the member should reject it. If the
            // member answers it, `response` marks the history as incomplete.
            let _: Option<()> = self.begin(&payload);
        }
    }

    fn call(&self) -> Call {
        let method = self.method;
        let (client, connection, sent) = (self.client.clone(), self.connection, self.stage.now());
        Call { client, connection, member: self.member, method, sent, ..Call::default() }
    }

    fn note_queue(&self, prefix: Vec<u8>) {
        let mut history = self.stage.history();
        if !history.etcd.queues.contains(&prefix)
            && history.admits(prefix.len() + size_of::<Keys>())
        {
            history.etcd.queues.insert(prefix);
        }
    }

    fn begin(&mut self, payload: &Payload) -> Option<()> {
        let (mut call, mut request, mut watch) = (self.call(), None, None);
        match self.method {
            Method::Lock | Method::Campaign => {
                // A `CampaignRequest` starts with the same fields as a `LockRequest`.
                let LockRequest { name, lease } = payload.decode("v3lockpb.LockRequest")?;
                self.note_queue([&name[..], b"/"].concat());
                call.key = [&name[..], format!("/{lease:x}").as_bytes()].concat();
                let digest = hash(&call.key);
                call.write = Some(Write { digest, is_guarded: true, ..Write::default() });
                call.lease = lease;
            }
            Method::Range | Method::RangeStream => {
                request = Some(Request::RequestRange(payload.decode("RangeRequest")?));
            }
            Method::Put => request = Some(Request::RequestPut(payload.decode("PutRequest")?)),
            Method::Delete => {
                request = Some(Request::RequestDeleteRange(payload.decode("DeleteRangeRequest")?));
            }
            Method::Txn => request = Some(Request::RequestTxn(payload.decode("TxnRequest")?)),
            Method::Grant | Method::Authenticate => {}
            Method::Revoke | Method::KeepAlive => {
                // Both requests contain only the lease id, so one type decodes both.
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
        let mut history = self.stage.history();
        let serial = history.etcd.next_serial();
        history.etcd.open_calls.insert(serial, call);
        history.etcd.open_watches.extend(watch.map(|watch| (serial, watch)));
        self.pending.push_back(Pending { serial, request });
        Some(())
    }

    fn watch(&self, create: &pb::WatchCreateRequest, requested: Ms) -> Watch {
        let keys = Keys::new(&create.key, &create.range_end);
        let mut history = self.stage.history();
        if *self.client != *LAB
            && !history.etcd.watched.contains(&keys)
            && history.admits(keys.bytes())
        {
            history.etcd.watched.insert(keys.clone());
        }
        Watch {
            client: self.client.clone(),
            connection: self.connection,
            member: self.member,
            keys,
            omits_puts: create.filters().any(|filter| filter == FilterType::Noput),
            omits_deletes: create.filters().any(|filter| filter == FilterType::Nodelete),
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
                    Some("401") => Some(Ending::Denied),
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
                        None => self.stage.history().go_blind(UNDECODED),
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
        let is_closed = self.method == Method::Watch && ending == Ending::Answered;
        self.ending = if is_closed { Ending::Failed } else { ending };
        Progress::Ends
    }

    /// Records one response message. Returns `None` if it or its request could not be decoded.
    fn answer(&mut self, payload: &Payload) -> Option<Progress> {
        let (method, mut lease, mut response) = (self.method, None, None);
        let head = match method {
            Method::Watch => return self.answer_watch(&payload.decode("WatchResponse")?),
            Method::Grant | Method::KeepAlive => {
                // A keep-alive response has the same fields as a grant response.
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
                // Only one message of the stream has the header. Skip the others.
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
            Method::Authenticate => {
                let login: pb::AuthenticateResponse = payload.decode("AuthenticateResponse")?;
                if self.stage.history().admits(3 * login.token.len()) {
                    secrets::add(&login.token);
                }
                login.header
            }
            // Any response decodes as a `CompactionResponse`, whose only field is the common
            // header.
            _ => payload.decode::<pb::CompactionResponse>("CompactionResponse")?.header,
        };
        let Pending { serial, request } = self.pending.pop_front()?;
        let mut call = self.take_call(serial)?;
        call.revision = head.map_or(0, |head| head.revision);
        if request.zip(response).is_some_and(|(asked, got)| !conclude(&asked, &got, &mut call)) {
            call.write = None;
        }
        if let Some((id, ttl_s)) = lease {
            call.lease = id;
            call.ttl_s = ttl_s;
            self.stage.history().etcd.ttls_s.extend((ttl_s > 0).then_some((id, ttl_s)));
        }
        if method == Method::Revoke {
            // Forget the lease's TTL now instead of leaving that to the monitor, whose polling may
            // miss a short-lived lease.
            self.stage.history().etcd.ttls_s.remove(&call.lease);
        }
        // Only the first reply to a write is lost, so that the client's retry gets through.
        let is_lost = call.write.is_some_and(|write| {
            self.stage.is_active(Kind::LoseReply, self.member)
                && self.stage.history().etcd.lost_replies.insert(write.digest)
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
        let is_denied = is_denial(&response.cancel_reason);
        if response.created {
            let serial = self.pending.pop_front()?.serial;
            let ending = if is_denied { Ending::Denied } else { Ending::Answered };
            self.end_call(self.take_call(serial)?, ending);
            self.watches.insert(response.watch_id, serial);
        }
        let Some(&serial) = self.watches.get(&response.watch_id) else {
            return Some(Progress::Continues);
        };
        let mut history = self.stage.history();
        let is_kept = history.admits(response.events.len() * size_of::<(i64, Ms)>());
        let watch = history.etcd.open_watches.get_mut(&serial)?;
        if response.created {
            watch.created = Some(now);
            if !watch.names_revision {
                watch.first = response.header.map_or(0, |head| head.revision) + 1;
            }
        }
        let changed = response.events.iter().filter_map(|event| event.kv.as_ref());
        changed.filter(|_| is_kept).for_each(|kv| watch.delivered.push((kv.mod_revision, now)));
        drop(history);
        let ending = match response {
            _ if response.compact_revision != 0 => Ending::Compacted,
            _ if is_denied => Ending::Denied,
            _ if response.canceled => Ending::Refused,
            _ => return Some(Progress::Continues),
        };
        self.watches.remove(&response.watch_id);
        self.end_watch(serial, ending);
        Some(Progress::Continues)
    }

    fn take_call(&self, serial: u64) -> Option<Call> {
        self.stage.history().etcd.open_calls.remove(&serial)
    }

    fn end_call(&self, call: Call, ending: Ending) {
        self.stage.history().add_call(Call { ended: self.stage.now(), ending, ..call });
    }

    fn end_watch(&self, serial: u64, ending: Ending) {
        let mut history = self.stage.history();
        if let Some(watch) = history.etcd.open_watches.remove(&serial) {
            history.add_watch(Watch { ended: self.stage.now(), ending, ..watch });
        }
    }
}

/// Records the end of all open calls and watches, however the connection ended.
impl Drop for Exchange {
    fn drop(&mut self) {
        for Pending { serial, .. } in std::mem::take(&mut self.pending) {
            if let Some(call) = self.take_call(serial) {
                self.end_call(call, self.ending);
            }
            self.end_watch(serial, self.ending);
        }
        // A stream that breaks between two messages counts as a failed call.
        if self.ending == Ending::Failed {
            for lease in self.leases.iter().copied().chain(self.has_watches().then_some(0)) {
                self.end_call(Call { lease, ..self.call() }, Ending::Failed);
            }
        }
        for serial in std::mem::take(&mut self.watches).into_values() {
            self.end_watch(serial, self.ending);
        }
    }
}

/// Registers the client with user agent `agent` in `process`, and returns its name for reports.
fn client(history: &mut History, agent: &str, process: usize, now: Ms) -> Arc<str> {
    // Keep only the start of the user agent, because libraries append their own names and versions.
    let mut words = agent.split_whitespace();
    let first = words.next().unwrap_or("unnamed");
    let further = words.take_while(|word| !first.contains('/') && !word.contains('/'));
    let agent = [first].into_iter().chain(further).collect::<Vec<_>>().join(" ");
    history.enrol(process, now);
    let caller = &history.etcd.processes[process];
    let instance = caller.instance.map_or_default(|id| format!("{}, ", history.name_of(id)));
    let name = format!("{} ({instance}{})", agent.as_bytes().escape_ascii(), caller.name);
    if let Some((known, _)) = history.etcd.clients.get_key_value(&*name) {
        return known.clone();
    }
    let name: Arc<str> = name.into();
    if history.admits(2 * name.len()) {
        history.etcd.clients.insert(name.clone(), process);
    }
    name
}

/// Whether a watch's cancel `reason` means an invalid token. Older etcd releases report that as
/// "permission denied".
fn is_denial(reason: &str) -> bool {
    ["auth", "permission denied", "user name is empty"].iter().any(|text| reason.contains(text))
}

fn ending_of(grpc_code: u64) -> Ending {
    use tonic::Code;
    match Code::from_i32(grpc_code.try_into().unwrap_or(-1)) {
        Code::Ok => Ending::Answered,
        Code::Unauthenticated => Ending::Denied,
        Code::Cancelled | Code::DeadlineExceeded => Ending::Cancelled,
        Code::Unknown | Code::ResourceExhausted | Code::Internal | Code::Unavailable => {
            Ending::Failed
        }
        _ => Ending::Refused,
    }
}
