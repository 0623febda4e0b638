//! Members on loopback sockets. Each has its own runtime, so that it can be killed like a process:
//! all its sockets close at once, without a message.

use std::net::{SocketAddr, TcpListener};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use bytes::Bytes;
use tokio::runtime::Runtime;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tonic::service::Routes;
use tonic::transport::server::TcpIncoming;

use crate::net::tls::PeerConnection;
use crate::proto::raft as wire;
use crate::raft::message::{Body, Refusal};
use crate::raft::types::{
    Configuration, DirectoryId, Entry, EntryId, Payload, Proposal, RequestId, Term,
};
use crate::storage::PeerDirectories;
use crate::storage::testing::SimDisk;

use super::*;

mod bare;
mod callers;
mod detours;
mod votes;

const CLUSTER: u64 = 0xBEE;
/// A generous timeout.
const TIMEOUT: Duration = Duration::from_secs(20);

fn node(id: u64) -> NodeId {
    NodeId::new(id).unwrap()
}

/// A member that keeps its data directory when it restarts. Its timeouts outlast a pause of a slow
/// machine, and still expire within `TIMEOUT`.
fn config(id: u64) -> Config {
    Config {
        directory_id: 10 * id,
        dial_timeout: TIMEOUT / 4,
        keepalive_timeout: TIMEOUT / 4,
        vote_timeout: TIMEOUT / 4,
        snapshot_stall_timeout: TIMEOUT / 4,
        ..Config::new(CLUSTER, node(id))
    }
}

/// Like `config`, but all members share a secret, so every caller is authenticated.
fn trusting(id: u64) -> Config {
    let secret = PeerSecret::parse(b"a-secret-of-the-cluster").unwrap();
    Config { secret: Some(secret), ..config(id) }
}

/// An inbox that can be made busy for entries alone.
#[derive(Clone)]
struct Mailbox {
    sender: mpsc::Sender<Delivery>,
    entries_wait: Arc<Semaphore>,
    directories: Arc<Mutex<PeerDirectories<SimDisk>>>,
}

impl Mailbox {
    fn new(sender: mpsc::Sender<Delivery>) -> Self {
        let directories = PeerDirectories::open(&SimDisk::new(1), DirectoryId(1)).unwrap();
        let directories = Arc::new(Mutex::new(directories));
        Self { sender, entries_wait: Arc::new(Semaphore::new(1)), directories }
    }
}

impl Inbox for Mailbox {
    async fn deliver(&self, delivery: Delivery) {
        // Reported for each connection, in any order with the other deliveries.
        if matches!(delivery, Delivery::PeerReached { .. }) {
            return;
        }
        if let Delivery::Message(Message { body: Body::Append { .. }, .. }) = &delivery {
            drop(self.entries_wait.acquire().await);
        }
        let _ = self.sender.send(delivery).await;
    }

    fn verify_claim(&self, claim: &Claim) -> ClaimCheck {
        self.directories.lock().unwrap().verify(claim).unwrap()
    }

    fn known_directory(&self, peer: NodeId) -> Option<DirectoryId> {
        self.directories.lock().unwrap().known(peer)
    }

    fn lease_times(&self, questions: Vec<wire::LeaseQuestion>, reply: LeaseReply) {
        reply.send(detours::lease_times(&questions));
    }
}

/// Snapshots of `bytes` bytes, whose content is a function of the offset.
#[derive(Clone, Default)]
struct Store {
    bytes: u64,
    read: Arc<AtomicU64>,
    written: Arc<AtomicU64>,
    /// The peak number of bytes that were read and not yet written.
    lead_max: Arc<AtomicU64>,
    finished: Arc<AtomicBool>,
    received: Arc<Mutex<Option<SnapshotMeta>>>,
    /// Where reading it fails.
    fail_at: Option<u64>,
    /// Whether writing it never ends.
    hangs: bool,
}

fn meta() -> SnapshotMeta {
    let last = EntryId { term: Term(2), index: Index(77) };
    SnapshotMeta { last, config: Configuration::of_voters([node(1), node(2)]) }
}

fn content(from: u64, size: u64) -> Bytes {
    (from..from + size).map(|at| (at % 251) as u8).collect::<Vec<_>>().into()
}

impl Snapshots for Store {
    type Source = Store;
    type Sink = Store;

    async fn newest(&self) -> io::Result<Option<(SnapshotMeta, Store)>> {
        Ok((self.bytes > 0).then(|| (meta(), self.clone())))
    }

    async fn receive(&self, meta: &SnapshotMeta) -> io::Result<Store> {
        *self.received.lock().unwrap() = Some(meta.clone());
        Ok(self.clone())
    }
}

impl SnapshotSource for Store {
    async fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        let at = self.read.load(Ordering::SeqCst);
        if self.fail_at.is_some_and(|fail_at| at >= fail_at) {
            return Err(io::Error::other("the disk fails"));
        }
        let size = (self.bytes - at).min(bytes_max as u64);
        let read = self.read.fetch_add(size, Ordering::SeqCst) + size;
        self.lead_max.fetch_max(read - self.written.load(Ordering::SeqCst), Ordering::SeqCst);
        Ok((size > 0).then(|| content(at, size)))
    }
}

impl SnapshotSink for Store {
    async fn write(&mut self, piece: Bytes) -> io::Result<()> {
        let at = self.written.load(Ordering::SeqCst);
        assert!(piece == content(at, piece.len() as u64), "content differs behind {at}");
        if self.hangs {
            std::future::pending::<()>().await;
        }
        // A disk slower than the network.
        tokio::time::sleep(Duration::from_millis(1)).await;
        self.written.fetch_add(piece.len() as u64, Ordering::SeqCst);
        Ok(())
    }

    async fn finish(self) -> io::Result<()> {
        self.finished.store(true, Ordering::SeqCst);
        Ok(())
    }
}

struct Member {
    id: NodeId,
    addr: SocketAddr,
    runtime: Runtime,
    transport: Transport,
    /// When this is dropped, the peer port stops accepting, and drains.
    stop: oneshot::Sender<()>,
    port: JoinHandle<()>,
    inbox: mpsc::Receiver<Delivery>,
    entries_wait: Arc<Semaphore>,
}

fn listeners(count: usize) -> Vec<TcpListener> {
    (0..count).map(|_| TcpListener::bind("127.0.0.1:0").unwrap()).collect()
}

/// Listens on the address of a killed member, once its runtime has closed all sockets.
fn listen_again(addr: SocketAddr) -> TcpListener {
    let began = std::time::Instant::now();
    loop {
        match TcpListener::bind(addr) {
            Ok(listener) => return listener,
            Err(error) => assert!(began.elapsed() < TIMEOUT, "{addr} stays taken: {error}"),
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}

fn table(listeners: &[TcpListener]) -> Vec<(NodeId, String)> {
    let addr = |listener: &TcpListener| listener.local_addr().unwrap().to_string();
    (1..).map(node).zip(listeners.iter().map(addr)).collect()
}

impl Member {
    fn start(id: u64, listener: TcpListener, peers: &[(NodeId, String)], store: Store) -> Self {
        Self::start_with(config(id), listener, peers, store)
    }

    fn start_with(
        config: Config,
        listener: TcpListener,
        peers: &[(NodeId, String)],
        store: Store,
    ) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let (sender, inbox) = mpsc::channel(16);
        let (id, addr) = (config.me, listener.local_addr().unwrap());
        let handle = runtime.handle().clone();
        let spawn: Spawn = Arc::new(move |_, work| handle.spawn(work).abort_handle());
        let mailbox = Mailbox::new(sender);
        let entries_wait = Arc::clone(&mailbox.entries_wait);
        let mut server = server_builder(&config);
        // `guard`, which is not here, refuses calls without the secret.
        let has_secret = config.secret.is_some();
        let connection = PeerConnection { has_secret, ..PeerConnection::default() };
        let (transport, service) = start(config, peers.iter().cloned(), mailbox, store, spawn);
        let routes = Routes::new(service).into_axum_router().layer(axum::Extension(connection));
        listener.set_nonblocking(true).unwrap();
        let (stop, stopped) = oneshot::channel::<()>();
        let port = runtime.spawn(async move {
            let incoming = tokio::net::TcpListener::from_std(listener).unwrap();
            let incoming = TcpIncoming::from(incoming).with_nodelay(Some(true));
            let stopped = async { drop(stopped.await) };
            let port = server.add_routes(Routes::from(routes));
            port.serve_with_incoming_shutdown(incoming, stopped).await.unwrap();
        });
        Self { id, addr, runtime, transport, stop, port, inbox, entries_wait }
    }

    /// Closes all sockets without notice.
    fn kill(self) -> SocketAddr {
        self.runtime.shutdown_background();
        self.addr
    }

    fn next(&mut self) -> Delivery {
        let next = self.runtime.block_on(async { timeout(TIMEOUT, self.inbox.recv()).await });
        next.expect("something is delivered in time").unwrap()
    }

    fn next_message(&mut self) -> Message {
        match self.next() {
            Delivery::Message(message) => message,
            other => panic!("a message was expected, not {other:?}"),
        }
    }

    /// The next delivery within `wait`, if any.
    fn next_within(&mut self, wait: Duration) -> Option<Delivery> {
        self.runtime.block_on(async { timeout(wait, self.inbox.recv()).await }).ok().flatten()
    }

    fn say(&self, to: u64, body: Body) -> Message {
        let message = Message { from: self.id, to: node(to), term: Term(9), body };
        self.transport.send(message.clone());
        message
    }

    /// Sends until it arrives: the first may find no stream yet.
    fn say_until_heard(&self, other: &mut Member, body: &Body) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let sent = self.say(other.id.get(), body.clone());
            if let Some(heard) = other.next_within(Duration::from_millis(50)) {
                assert_eq!(heard, Delivery::Message(sent));
                while other.next_within(Duration::from_millis(100)).is_some() {}
                return;
            }
            assert!(Instant::now() < deadline, "never heard");
        }
    }
}

fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "in vain waited until {what}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

fn beat(round: u64) -> Body {
    Body::Heartbeat { commit: Index(3), round, successor: None }
}

fn entries(first: u64, count: u64, bytes: usize) -> Body {
    let entry = |index| Entry {
        id: EntryId { term: Term(1), index: Index(index) },
        payload: Payload::Command(Proposal {
            id: RequestId { origin: node(1), sequence: index },
            data: Bytes::from(vec![index as u8; bytes]),
        }),
    };
    let prev = EntryId { term: Term(u64::from(first > 1)), index: Index(first - 1) };
    Body::Append { prev, entries: (first..first + count).map(entry).collect(), commit: Index(0) }
}

/// Two members that are connected on both lanes.
fn pair(stores: [Store; 2]) -> (Member, Member) {
    let [one, two] = <[_; 2]>::try_from(listeners(2)).unwrap();
    let peers = table(&[one.try_clone().unwrap(), two.try_clone().unwrap()]);
    let [first, second] = stores;
    let mut one = Member::start(1, one, &peers, first);
    let mut two = Member::start(2, two, &peers, second);
    acquaint(&mut one, &mut two);
    (one, two)
}

fn acquaint(one: &mut Member, two: &mut Member) {
    one.say_until_heard(two, &beat(0));
    two.say_until_heard(one, &beat(0));
    one.say_until_heard(two, &entries(1, 1, 1));
    two.say_until_heard(one, &entries(1, 1, 1));
}

#[test]
fn every_kind_of_message_and_reply_arrives() {
    let (mut one, mut two) = pair([Store::default(), Store::default()]);
    assert!(one.transport.connected(node(2)) && two.transport.connected(node(1)));
    let asks = |origin| RequestId { origin: node(origin), sequence: 5 };
    let proposal = Proposal { id: asks(1), data: Bytes::from_static(b"put") };
    let there_and_back = [
        (beat(4), Body::HeartbeatReply { round: 4 }),
        (entries(2, 3, 100), Body::Appended { last: Index(4) }),
        (
            entries(9, 1, 1),
            Body::Rejected { prev: Index(8), hint: EntryId { term: Term(1), index: Index(4) } },
        ),
        (
            Body::RequestVote { last: EntryId::default(), pre_vote: true, transfer: false },
            Body::Vote { granted: true, pre_vote: true },
        ),
        (Body::ReadIndex { id: asks(1) }, Body::ReadIndexReply { id: asks(1), index: Index(3) }),
        (
            Body::Propose { proposals: vec![proposal] },
            Body::Refused { ids: vec![asks(1)], why: Refusal::Busy },
        ),
    ];
    for (there, back) in there_and_back {
        let sent = one.say(2, there);
        assert_eq!(two.next_message(), sent);
        let sent = two.say(1, back);
        assert_eq!(one.next_message(), sent);
    }
    let sent = one.say(2, Body::TimeoutNow);
    assert_eq!(two.next_message(), sent);
    assert_eq!(one.transport.counters().refused, 0);
}

#[test]
fn entries_arrive_in_order_and_whole_however_large_their_frames() {
    let (one, mut two) = pair([Store::default(), Store::default()]);
    let mut sent = Vec::new();
    let mut first = 1;
    for count in [1, 4000, 2, 1000, 1, 1] {
        sent.push(one.say(2, entries(first, count, 256)));
        first += count;
    }
    // The largest that a client may send, by RAFT_MAX_REQUEST_BYTES.
    sent.push(one.say(2, entries(first, 1, 16 << 20)));
    for message in sent {
        assert_eq!(two.next_message(), message);
    }
}

#[test]
fn killed_peer_is_reported_once_and_reconnected() {
    let (mut one, two) = pair([Store::default(), Store::default()]);
    let addr = two.kill();
    let killed = Instant::now();
    assert_eq!(one.next(), Delivery::PeerLost(node(2)));
    assert!(killed.elapsed() < Duration::from_secs(1), "took {:?}", killed.elapsed());
    until("the loss is known", || !one.transport.connected(node(2)));
    // Dials fail meanwhile, and none of them is reported.
    let before = one.transport.counters().dials_failed;
    until("dials fail", || one.transport.counters().dials_failed > before + 4);
    assert_eq!(one.next_within(Duration::from_millis(100)), None);
    assert_eq!(one.transport.counters().peers_lost, 1);

    let peers = [(node(1), one.addr.to_string()), (node(2), addr.to_string())];
    let listener = listen_again(addr);
    let mut two = Member::start(2, listener, &peers, Store::default());
    acquaint(&mut one, &mut two);
    two.kill();
    assert_eq!(one.next(), Delivery::PeerLost(node(2)), "and is reported the next time too");
}

#[test]
fn graceful_close_is_reported_and_drains_the_port() {
    let (mut one, two) = pair([Store::default(), Store::default()]);
    two.transport.close();
    assert_eq!(one.next(), Delivery::PeerLost(node(2)));
    until("it is refused", || one.transport.counters().dials_failed > 0);
    assert!(!two.transport.connected(node(1)));
    drop(two.stop);
    // Ours end too: otherwise a connection without streams would keep the port open.
    one.transport.close();
    two.runtime.block_on(async { timeout(TIMEOUT, two.port).await.unwrap().unwrap() });
}

#[test]
fn a_removed_peer_is_refused_and_a_new_one_is_dialled() {
    let (mut one, mut two) = pair([Store::default(), Store::default()]);
    one.transport.set_removed([node(2)].into());
    one.transport.update_peers([]);
    assert_eq!(two.next(), Delivery::PeerLost(node(1)));
    assert_eq!(two.next(), Delivery::Rejected { by: node(1), why: PeerRejection::Removed });
    two.say(1, beat(1));
    assert_eq!(one.next_within(Duration::from_millis(100)), None);
    one.transport.set_removed(BTreeSet::new());
    one.transport.update_peers([(node(2), two.addr.to_string())]);
    until("it is reached again", || two.transport.connected(node(1)));
    for member in [&mut one, &mut two] {
        while member.next_within(Duration::from_millis(100)).is_some() {}
    }
    acquaint(&mut one, &mut two);
}

#[test]
fn queued_entries_are_bounded_and_do_not_delay_heartbeats() {
    let (one, mut two) = pair([Store::default(), Store::default()]);
    let wait = two.runtime.block_on(Arc::clone(&two.entries_wait).acquire_owned()).unwrap();
    let mut index = 1;
    until("the queue is full", || {
        one.say(2, entries(index, 16, 64 << 10));
        index += 16;
        one.transport.counters().overflowed > 0
    });
    let bytes = index * (64 << 10);
    assert!(bytes < 100 << 20, "{bytes} bytes were taken in for a peer that reads nothing");
    for round in 1..20 {
        let sent = one.say(2, beat(round));
        assert_eq!(two.next_message(), sent, "though entries wait");
    }
    drop(wait);
    for expected in (1..).step_by(16).take(10) {
        let Body::Append { entries, .. } = two.next_message().body else {
            panic!("entries were expected")
        };
        assert_eq!(entries[0].id.index, Index(expected));
    }
}

#[test]
fn a_large_snapshot_arrives_whole_within_bounded_memory() {
    let bytes = 50 << 20;
    let store = Store { bytes, ..Store::default() };
    // Both members share the counts, so that one can see the other's.
    let (mut one, mut two) = pair([store.clone(), store.clone()]);
    one.say(2, beat(1));
    two.next_message();
    one.transport.send_snapshot(node(2));
    let body = Body::InstallSnapshot { meta: Box::new(meta()) };
    let told = Message { from: node(1), to: node(2), term: Term(9), body };
    assert_eq!(two.next_message(), told);
    assert!(store.finished.load(Ordering::SeqCst), "told before it was stored");
    assert_eq!(store.written.load(Ordering::SeqCst), bytes);
    assert_eq!(*store.received.lock().unwrap(), Some(meta()));
    let sent = Delivery::SnapshotSent { to: node(2), upto: Index(77), ok: true };
    assert_eq!(one.next(), sent);
    let lead = store.lead_max.load(Ordering::SeqCst);
    assert!(lead <= 16 << 20, "{lead} bytes were read ahead of the receiver's disk");
    let counts = (one.transport.counters(), two.transport.counters());
    assert_eq!((counts.0.snapshots_sent, counts.1.snapshots_received), (1, 1));
}

#[test]
fn a_snapshot_that_cannot_be_sent_is_reported_and_not_installed() {
    let failing = Store { bytes: 10 << 20, fail_at: Some(1 << 20), ..Store::default() };
    let (mut one, mut two) = pair([failing.clone(), failing.clone()]);
    one.say(2, beat(1));
    two.next_message();
    one.transport.send_snapshot(node(2));
    let failed = Delivery::SnapshotSent { to: node(2), upto: Index(77), ok: false };
    assert_eq!(one.next(), failed);
    assert_eq!(two.next_within(Duration::from_millis(100)), None);
    assert!(!failing.finished.load(Ordering::SeqCst));
}

#[test]
fn receiver_with_a_hung_disk_ends_the_transfer() {
    let store = Store { bytes: 1 << 20, hangs: true, ..Store::default() };
    let (mut one, mut two) = pair([store.clone(), store]);
    one.say(2, beat(1));
    two.next_message();
    one.transport.send_snapshot(node(2));
    assert_eq!(one.next(), Delivery::SnapshotSent { to: node(2), upto: Index(77), ok: false });
}

#[test]
fn sending_a_missing_snapshot_fails() {
    let (mut one, _two) = pair([Store::default(), Store::default()]);
    one.transport.send_snapshot(node(2));
    let none = Delivery::SnapshotSent { to: node(2), upto: Index(0), ok: false };
    assert_eq!(one.next(), none);
    assert_eq!(one.transport.counters().snapshots_failed, 1);
}

/// The metrics may outlive the node that they count for.
#[test]
fn peer_calls_do_not_keep_snapshots_alive() {
    let [one, two] = <[_; 2]>::try_from(listeners(2)).unwrap();
    let peers = table(&[one.try_clone().unwrap(), two]);
    let store = Store::default();
    let held = Arc::downgrade(&store.finished);
    let one = Member::start(1, one, &peers, store);
    let calls = one.transport.calls();
    one.kill();
    let began = Instant::now();
    while held.strong_count() > 0 {
        assert!(began.elapsed() < TIMEOUT, "something holds them");
        std::thread::sleep(Duration::from_millis(1));
    }
    assert_eq!(calls.counts().len(), 1);
}
