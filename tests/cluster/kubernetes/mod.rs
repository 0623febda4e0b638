//! Tests the cluster with a simulated Kubernetes API server at each member while two leaders fail.
//! Each server makes conditional writes, lists in pages, keeps a watch cache and compacts. Some
//! list by `RangeStream`, as Kubernetes does from 1.37 on.
//!
//! The requests are those of `k8s.io/apiserver/pkg/storage/etcd3`. The test fails if a cache finds
//! that an event is missing, repeated or out of order, or has the wrong previous value.

mod streams;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use harness::{self, Client, Cluster, Options, eventually};
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use raft_node::proto::etcdserverpb::lease_client::LeaseClient;
use raft_node::proto::etcdserverpb::request_op::Request as Op;
use raft_node::proto::etcdserverpb::response_op::Response as Done;
use raft_node::proto::etcdserverpb::watch_client::WatchClient;
use raft_node::proto::etcdserverpb::watch_request::RequestUnion;
use raft_node::proto::mvccpb::{Event, KeyValue};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Status, Streaming};

const PREFIX: &str = "/registry/pods/";
const PREFIX_END: &str = "/registry/pods0";
const COMPACT_KEY: &str = "compact_rev_key";
const OBJECTS: usize = 24;
/// A streamed page of this size has two messages.
const PAGE: i64 = 11;
const WRITERS_PER_MEMBER: usize = 2;
/// The number of acknowledged changes between two compactions by one API server.
const COMPACT_EVERY: usize = 40;
/// The number of acknowledged changes in each part of the test.
const CHANGES: usize = 300;
/// The pause between two requests of one client, which leaves CPU time for other tests.
const PAUSE: Duration = Duration::from_millis(4);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(20);
/// The maximum time to wait until the watch caches have received the last change.
const TIMEOUT: Duration = Duration::from_mins(1);

type Objects = BTreeMap<Bytes, KeyValue>;

fn revision(header: Option<&pb::ResponseHeader>) -> i64 {
    header.expect("every response has a header").revision
}

fn compacted(status: &Status) -> bool {
    let message = "etcdserver: mvcc: required revision has been compacted";
    status.code() == Code::OutOfRange && status.message() == message
}

fn get(key: &str) -> pb::RangeRequest {
    pb::RangeRequest { key: key.to_owned().into(), limit: 1, ..pb::RangeRequest::default() }
}

fn op(op: Op) -> pb::RequestOp {
    pb::RequestOp { request: Some(op) }
}

fn equal(key: &str, target: CompareTarget, value: TargetUnion) -> pb::Compare {
    pb::Compare {
        result: CompareResult::Equal.into(),
        target: target.into(),
        key: key.to_owned().into(),
        target_union: Some(value),
        ..pb::Compare::default()
    }
}

/// Returns the key-value pair that the failure branch of a transaction has read.
fn read(response: pb::TxnResponse) -> Option<KeyValue> {
    let op = response.responses.into_iter().next().expect("a result for each operation");
    let Some(Done::ResponseRange(range)) = op.response else { panic!("a range, not {op:?}") };
    range.kvs.into_iter().next()
}

/// A change that was acknowledged.
#[derive(Clone, Debug)]
struct Acknowledged {
    revision: i64,
    key: Bytes,
    /// The revision of the key's previous change, or 0 if the object did not exist.
    previous: i64,
}

/// The state shared by the tasks of one test.
#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    count: AtomicUsize,
    compactions: AtomicUsize,
    acknowledged: Mutex<Vec<Acknowledged>>,
    lists: Mutex<Vec<(i64, Objects)>>,
}

impl Shared {
    fn stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    fn changed(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    async fn wait_for_changes(&self, count: usize) {
        let goal = self.changed() + count;
        eventually(&format!("{count} more changes"), async || {
            if self.changed() >= goal { Ok(()) } else { Err(format!("{}", self.changed())) }
        })
        .await;
    }
}

/// An API server that sends all its requests to one member.
#[derive(Clone)]
struct ApiServer {
    member: Client,
    lease: i64,
    /// Whether the server lists by `RangeStream`.
    streams: bool,
    shared: Arc<Shared>,
}

/// Requests the objects from the first on. A limit of 0 means all of them.
fn objects(limit: i64) -> pb::RangeRequest {
    let (key, range_end) = (PREFIX.into(), PREFIX_END.into());
    pb::RangeRequest { key, range_end, limit, ..pb::RangeRequest::default() }
}

/// Reads the rest of a stream. Only its last message may have a header or lack keys.
async fn merged(
    mut stream: Streaming<pb::RangeStreamResponse>,
) -> Result<pb::RangeResponse, Status> {
    let mut whole = pb::RangeResponse::default();
    while let Some(message) = stream.message().await? {
        let mut chunk = message.range_response.expect("every message has a response");
        assert!(whole.header.is_none(), "a message after the header");
        assert!(chunk.header.is_some() || !chunk.kvs.is_empty(), "an empty message");
        whole.kvs.append(&mut chunk.kvs);
        whole = pb::RangeResponse { kvs: whole.kvs, ..chunk };
    }
    assert!(whole.header.is_some(), "the stream has ended without a revision or an error");
    Ok(whole)
}

impl ApiServer {
    async fn range(&self, request: pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
        self.member.timely(self.member.kv().range(request)).await
    }

    /// Reads one page of a list.
    async fn page(&self, request: pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
        if !self.streams {
            return self.range(request).await;
        }
        merged(self.member.timely(self.member.kv().range_stream(request)).await?).await
    }

    async fn txn(&self, request: pb::TxnRequest) -> Result<pb::TxnResponse, Status> {
        self.member.timely(self.member.kv().txn(request)).await
    }

    /// Applies `change` if the object was last modified at revision `previous`, where 0 means that
    /// it must not exist. On a conflict, the transaction reads the object, unless `previous` is 0.
    async fn change(&self, key: &str, previous: i64, change: Op) -> Result<(), Status> {
        let failure = if previous == 0 { vec![] } else { vec![op(Op::RequestRange(get(key)))] };
        let unchanged = equal(key, CompareTarget::Mod, TargetUnion::ModRevision(previous));
        let txn = pb::TxnRequest { compare: vec![unchanged], success: vec![op(change)], failure };
        let response = self.txn(txn).await?;
        let revision = revision(response.header.as_ref());
        if response.succeeded {
            let key = Bytes::copy_from_slice(key.as_bytes());
            let change = Acknowledged { revision, key, previous };
            self.shared.acknowledged.lock().expect("no task panics").push(change);
            self.shared.count.fetch_add(1, Ordering::Relaxed);
        } else if previous == 0 {
            assert!(response.responses.is_empty(), "{response:?}");
        } else if let Some(now) = read(response) {
            assert_ne!(
                now.mod_revision, previous,
                "the change was refused although {key} is unchanged"
            );
            assert!(now.mod_revision <= revision, "{now:?} at {revision}");
        }
        Ok(())
    }

    /// Creates, updates or deletes a random object.
    async fn change_any(&self, value: &str) -> Result<(), Status> {
        let key = format!("{PREFIX}ns/{}", rand::random_range(0..OBJECTS));
        let now = self.range(get(&key)).await?.kvs.into_iter().next();
        let put = Op::RequestPut(pb::PutRequest {
            key: key.clone().into(),
            value: value.to_owned().into(),
            lease: self.lease,
            ..pb::PutRequest::default()
        });
        let delete = Op::RequestDeleteRange(pb::DeleteRangeRequest {
            key: key.clone().into(),
            ..pb::DeleteRangeRequest::default()
        });
        let previous = now.map_or(0, |kv| kv.mod_revision);
        let change = if previous != 0 && rand::random_range(0..4) == 0 { delete } else { put };
        self.change(&key, previous, change).await
    }

    /// Changes objects until the test stops.
    async fn write(self, writer: usize) {
        for count in 0.. {
            if self.shared.stopped() {
                return;
            }
            let done = self.change_any(&format!("writer {writer} count {count}")).await;
            tokio::time::sleep(if done.is_ok() { PAUSE } else { PAUSE_AFTER_FAILURE }).await;
        }
    }

    /// Lists all objects in pages of `limit`, at the revision of the first page.
    async fn list(&self, limit: i64) -> Result<(i64, Objects), Status> {
        let (mut page, mut objects) = (objects(limit), Objects::new());
        let mut total = None;
        loop {
            let response = self.page(page.clone()).await?;
            if page.revision == 0 {
                page.revision = revision(response.header.as_ref());
            }
            let left = usize::try_from(response.count).expect("a number of keys");
            let listed = *total.get_or_insert(left) - objects.len();
            assert_eq!(left, listed, "a page must count all remaining keys of the range");
            assert_eq!(response.more, left > response.kvs.len(), "{response:?}");
            for kv in response.kvs {
                assert!(kv.mod_revision <= page.revision, "{kv:?} at {}", page.revision);
                page.key = [&kv.key[..], b"\0"].concat().into();
                objects.insert(kv.key.clone(), kv);
            }
            if !response.more {
                break;
            }
        }
        let count = pb::RangeRequest { key: PREFIX.into(), count_only: true, limit: 0, ..page };
        let revision = count.revision;
        match self.range(count).await {
            Ok(counted) => assert_eq!(i64::try_from(objects.len()), Ok(counted.count)),
            Err(status) => assert!(compacted(&status) || status.code() != Code::OutOfRange),
        }
        Ok((revision, objects))
    }

    /// Lists objects until the test stops, and records each list.
    async fn keep_listing(self) {
        while !self.shared.stopped() {
            if let Ok(list) = self.list(PAGE).await {
                self.shared.lists.lock().expect("no task panics").push(list);
            }
            tokio::time::sleep(10 * PAUSE).await;
        }
    }

    /// Compacts until the test stops. In each round, the API servers race to write [`COMPACT_KEY`].
    /// The winner compacts to the revision of its previous round.
    async fn keep_compacting(self) {
        let (mut version, mut last, mut goal) = (0, 0, 0);
        while !self.shared.stopped() {
            tokio::time::sleep(PAUSE_AFTER_FAILURE).await;
            if self.shared.changed() < goal {
                continue;
            }
            let put = pb::PutRequest {
                key: COMPACT_KEY.into(),
                value: last.to_string().into(),
                ..pb::PutRequest::default()
            };
            let txn = pb::TxnRequest {
                compare: vec![equal(
                    COMPACT_KEY,
                    CompareTarget::Version,
                    TargetUnion::Version(version),
                )],
                success: vec![op(Op::RequestPut(put))],
                failure: vec![op(Op::RequestRange(get(COMPACT_KEY)))],
            };
            let Ok(response) = self.txn(txn).await else { continue };
            let current = revision(response.header.as_ref());
            let (compact, won) = (last, response.succeeded);
            last = current;
            goal = self.shared.changed() + COMPACT_EVERY;
            if !won {
                version = read(response).expect("a key of another version").version;
                continue;
            }
            version += 1;
            if compact > 0 {
                let request = pb::CompactionRequest { revision: compact, physical: false };
                match self.member.timely(self.member.kv().compact(request)).await {
                    Ok(_) => _ = self.shared.compactions.fetch_add(1, Ordering::Relaxed),
                    Err(status) => assert!(compacted(&status) || status.code() != Code::OutOfRange),
                }
            }
        }
    }

    /// Watches the objects from `start_revision` on. Returns a sender for progress requests, and
    /// the responses.
    async fn watch(
        &self,
        start_revision: i64,
    ) -> Result<(mpsc::Sender<pb::WatchRequest>, Streaming<pb::WatchResponse>), Status> {
        let create = pb::WatchCreateRequest {
            key: PREFIX.into(),
            range_end: PREFIX_END.into(),
            start_revision,
            prev_kv: true,
            progress_notify: true,
            ..pb::WatchCreateRequest::default()
        };
        let (sender, requests) = mpsc::channel(1);
        let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        sender.try_send(create).expect("there is room for one");
        let mut request = Request::new(ReceiverStream::new(requests));
        request.metadata_mut().insert("hasleader", "true".parse().expect("a value"));
        let stream = WatchClient::new(self.member.channel()).watch(request).await?;
        Ok((sender, stream.into_inner()))
    }

    /// Fills a cache by listing and then watching, and reconnects whenever the watch breaks.
    /// Returns once the cache has reached the revision `last`.
    async fn cache(self, mut last: watch::Receiver<Option<i64>>) -> Cache {
        let mut cache = Cache::default();
        loop {
            if cache.must_list {
                // With streams, a cache is filled by one call without a limit.
                match self.list(if self.streams { 0 } else { PAGE }).await {
                    Ok((revision, objects)) => cache.replace(revision, objects),
                    Err(_) => tokio::time::sleep(PAUSE_AFTER_FAILURE).await,
                }
                continue;
            }
            let Ok((requests, mut stream)) = self.watch(cache.revision + 1).await else {
                tokio::time::sleep(PAUSE_AFTER_FAILURE).await;
                continue;
            };
            loop {
                if last.borrow_and_update().is_some_and(|last| cache.revision >= last) {
                    return cache;
                }
                let response = tokio::select! {
                    response = stream.message() => response,
                    changed = last.changed() => {
                        changed.expect("the test announces the last revision");
                        continue;
                    }
                };
                let Ok(Some(response)) = response else { break };
                if !response.events.is_empty() {
                    let progress = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
                    // Ignore a full channel: one pending progress request is enough.
                    _ = requests.try_send(pb::WatchRequest { request_union: Some(progress) });
                }
                if !cache.take(response) {
                    break;
                }
            }
        }
    }
}

/// The results of one list and of the watch that follows it.
struct Segment {
    base: i64,
    listed: Objects,
    events: BTreeMap<i64, Event>,
    /// The revision up to which this list-and-watch cycle has received all events.
    end: i64,
}

/// The watch cache of a simulated Kubernetes API server.
struct Cache {
    objects: Objects,
    /// The revision up to which events and progress notifications show the cache to be complete.
    revision: i64,
    must_list: bool,
    segments: Vec<Segment>,
    progress: usize,
}

impl Default for Cache {
    fn default() -> Self {
        let (objects, segments) = (Objects::new(), Vec::new());
        Self { objects, revision: 0, must_list: true, segments, progress: 0 }
    }
}

impl Cache {
    fn replace(&mut self, revision: i64, objects: Objects) {
        assert!(revision >= self.revision, "a list at {revision} after {}", self.revision);
        let listed = objects.clone();
        let segment = Segment { base: revision, listed, events: BTreeMap::new(), end: revision };
        self.segments.push(segment);
        self.objects = objects;
        self.revision = revision;
        self.must_list = false;
    }

    /// Applies a response, and returns whether the watch continues.
    fn take(&mut self, response: pb::WatchResponse) -> bool {
        if response.canceled {
            assert!(response.compact_revision > self.revision, "{response:?}");
            self.must_list = true;
            return false;
        }
        let is_progress = response.events.is_empty() && !response.created;
        for event in response.events {
            self.apply(event);
        }
        if is_progress {
            let upto = revision(response.header.as_ref());
            assert!(upto >= self.revision, "progress to {upto} after {}", self.revision);
            self.revision = upto;
            self.progress += 1;
        }
        self.segments.last_mut().expect("a list comes first").end = self.revision;
        true
    }

    fn apply(&mut self, event: Event) {
        let kv = event.kv.clone().expect("an event has a key");
        let at = kv.mod_revision;
        assert!(at > self.revision, "an event of {at} after {}", self.revision);
        let before = self.objects.remove(&kv.key);
        assert_eq!(event.prev_kv, before, "the value before the change at {at}");
        if event.r#type == 0 {
            assert_eq!(kv.create_revision == at, before.is_none(), "{event:?}");
            self.objects.insert(kv.key.clone(), kv);
        } else {
            assert!(before.is_some(), "{event:?}");
        }
        self.revision = at;
        self.segments.last_mut().expect("a list comes first").events.insert(at, event);
    }

    /// The results of the list-and-watch cycle that covers `revision`.
    fn segment(&self, revision: i64) -> Option<&Segment> {
        self.segments.iter().find(|segment| segment.base <= revision && revision <= segment.end)
    }

    /// The objects at `revision`.
    fn at(&self, revision: i64) -> Option<Objects> {
        let segment = self.segment(revision)?;
        let mut objects = segment.listed.clone();
        for event in segment.events.range(..=revision).map(|(_, event)| event) {
            let kv = event.kv.clone().expect("an event has a key");
            objects.remove(&kv.key);
            if event.r#type == 0 {
                objects.insert(kv.key.clone(), kv);
            }
        }
        Some(objects)
    }

    /// Asserts that every acknowledged change and every list matches this cache. Returns the number
    /// of comparisons.
    fn compare(&self, shared: &Shared) -> usize {
        let mut compared = 0;
        for change in shared.acknowledged.lock().expect("no task panics").iter() {
            let Some(segment) = self.segment(change.revision) else { continue };
            if segment.base == change.revision {
                continue;
            }
            let event = segment.events.get(&change.revision);
            let event = event.unwrap_or_else(|| panic!("no event of {change:?}"));
            let key = event.kv.as_ref().map(|kv| &kv.key);
            assert_eq!(key, Some(&change.key), "{event:?}");
            let previous = event.prev_kv.as_ref().map_or(0, |kv| kv.mod_revision);
            assert_eq!(previous, change.previous, "{event:?}");
            compared += 1;
        }
        for (revision, listed) in shared.lists.lock().expect("no task panics").iter() {
            let Some(objects) = self.at(*revision) else { continue };
            assert_eq!(objects, *listed, "the list at {revision}");
            compared += 1;
        }
        compared
    }
}

async fn grant(client: &Client) -> i64 {
    let mut leases = LeaseClient::new(client.channel());
    let request = pb::LeaseGrantRequest { ttl: 3600, id: 0 };
    client.timely(leases.lease_grant(request)).await.expect("a lease").id
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kubernetes_api_server_caches_stay_consistent_through_leader_failures() {
    let options = Options::default().env("RAFT_WATCH_PROGRESS_INTERVAL_MS", "100");
    // Use as many client threads as a large machine would, regardless of the cores here.
    let mut cluster = Cluster::start(options.env("RAFT_CLIENT_THREADS", "8")).await;
    let lease = grant(cluster.client(1)).await;
    let shared = Arc::new(Shared::default());
    let (announce, last) = watch::channel(None);
    let (mut tasks, mut caches) = (JoinSet::new(), JoinSet::new());
    for (member, streams) in cluster.clients().iter().zip([true, true, false]) {
        let member = member.with_deadline(Duration::from_secs(1));
        let server = ApiServer { member, lease, streams, shared: Arc::clone(&shared) };
        for writer in 0..WRITERS_PER_MEMBER {
            tasks.spawn(server.clone().write(writer));
        }
        tasks.spawn(server.clone().keep_listing());
        tasks.spawn(server.clone().keep_compacting());
        caches.spawn(server.cache(last.clone()));
    }

    shared.wait_for_changes(CHANGES).await;
    let lead = cluster.settled().await;
    cluster.kill(lead.id);
    shared.wait_for_changes(CHANGES).await;
    cluster.restart(lead.id);
    let lead = cluster.settled().await;
    shared.wait_for_changes(CHANGES).await;
    cluster.stop(lead.id).await;
    shared.wait_for_changes(CHANGES).await;
    cluster.restart(lead.id);
    cluster.settled().await;
    shared.wait_for_changes(CHANGES).await;

    shared.stop.store(true, Ordering::Relaxed);
    while let Some(ended) = tasks.join_next().await {
        ended.expect("no task panics");
    }
    harness::load::same_data(&cluster, &cluster.ids()).await;
    let member = cluster.client(1).clone();
    let server = ApiServer { member, lease, streams: false, shared: Arc::clone(&shared) };
    let (revision, objects) = server.list(PAGE).await.expect("there is a leader");
    announce.send_replace(Some(revision));
    let (mut compared, mut progress, mut lists) = (0, 0, 0);
    while let Some(cache) =
        tokio::time::timeout(TIMEOUT, caches.join_next()).await.expect("in time")
    {
        let cache = cache.expect("every cache agrees with its events");
        assert_eq!(cache.objects, objects, "at {revision}");
        compared += cache.compare(&shared);
        progress += cache.progress;
        lists += cache.segments.len();
    }
    let compactions = shared.compactions.load(Ordering::Relaxed);
    println!(
        "{} changes, {compactions} compactions; {compared} comparisons by 3 caches, which listed \
         {lists} times and saw {progress} notifications of progress",
        shared.changed()
    );
    assert!(compactions > 0 && progress > 0 && compared > CHANGES, "the test exercised too little");
    let old = pb::RangeRequest { revision: 1, ..get(PREFIX) };
    assert!(server.range(old).await.is_err_and(|status| compacted(&status)));
}
