//! Tests the transport with members on loopback sockets. Each member has its own runtime, so that
//! it can be killed like a process: all its sockets close at once, without a message.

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
/// The timeout for every wait in these tests. It is generous, for slow machines.
const TIMEOUT: Duration = Duration::from_secs(20);

fn node(id: u64) -> NodeId {
    NodeId::new(id).unwrap()
}

/// The config of member `id`, with a directory id that survives restarts. Its timeouts are long
/// enough for a slow machine, but expire within `TIMEOUT`.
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

/// An inbox in which a test can block entries, while other messages are still delivered.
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
        // Ignore `PeerReached`, which comes for each connection and in no fixed order.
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
    /// The offset at which reading the snapshot fails.
    fail_at: Option<u64>,
    /// Whether writes block forever.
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
        assert!(piece == content(at, piece.len() as u64), "the piece at offset {at} differs");
        if self.hangs {
            std::future::pending::<()>().await;
        }
        // Simulate a disk that is slower than the network.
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

/// Listeners whose ports stay reserved until the process ends, so that no parallel test is assigned
/// the port of a member that is down.
fn listeners(count: usize) -> Vec<TcpListener> {
    let listen = |_| {
        let (addr, reservation) = crate::embed::reserve_port().unwrap();
        std::mem::forget(reservation);
        TcpListener::bind(addr).unwrap()
    };
    (0..count).map(listen).collect()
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
        // Treat callers as having the secret. In production, `guard` checks it and sets this flag.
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

    fn send(&self, to: u64, body: Body) -> Message {
        let message = Message { from: self.id, to: node(to), term: Term(9), body };
        self.transport.send(message.clone());
        message
    }

    /// Resends `body` until `other` receives it. Early messages are dropped if no stream is open
    /// yet.
    fn send_until_received(&self, other: &mut Member, body: &Body) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let sent = self.send(other.id.get(), body.clone());
            if let Some(heard) = other.next_within(Duration::from_millis(50)) {
                assert_eq!(heard, Delivery::Message(sent));
                while other.next_within(Duration::from_millis(100)).is_some() {}
                return;
            }
            assert!(Instant::now() < deadline, "the message never arrived");
        }
    }
}

fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

fn beat(round: u64) -> Body {
    Body::Heartbeat {
        commit: Index(3),
        round,
        successor: None,
        leader_log: crate::raft::LogExtent::default(),
    }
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
    pair_with(config, stores)
}

fn pair_with(config: impl Fn(u64) -> Config, stores: [Store; 2]) -> (Member, Member) {
    let [node1, node2] = <[_; 2]>::try_from(listeners(2)).unwrap();
    let peers = table(&[node1.try_clone().unwrap(), node2.try_clone().unwrap()]);
    let [first_store, second_store] = stores;
    let mut node1 = Member::start_with(config(1), node1, &peers, first_store);
    let mut node2 = Member::start_with(config(2), node2, &peers, second_store);
    connect_lanes(&mut node1, &mut node2);
    (node1, node2)
}

fn connect_lanes(node1: &mut Member, node2: &mut Member) {
    node1.send_until_received(node2, &beat(0));
    node2.send_until_received(node1, &beat(0));
    node1.send_until_received(node2, &entries(1, 1, 1));
    node2.send_until_received(node1, &entries(1, 1, 1));
}

#[test]
fn transport_delivers_every_kind_of_raft_message_and_reply() {
    let (mut node1, mut node2) = pair([Store::default(), Store::default()]);
    assert!(node1.transport.connected(node(2)) && node2.transport.connected(node(1)));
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
        let sent = node1.send(2, there);
        assert_eq!(node2.next_message(), sent);
        let sent = node2.send(1, back);
        assert_eq!(node1.next_message(), sent);
    }
    let sent = node1.send(2, Body::TimeoutNow);
    assert_eq!(node2.next_message(), sent);
    assert_eq!(node1.transport.counters().refused, 0);
}

#[test]
fn transport_delivers_log_entries_intact_and_in_order_even_in_large_frames() {
    let (node1, mut node2) = pair([Store::default(), Store::default()]);
    let mut sent = Vec::new();
    let mut first = 1;
    for count in [1, 4000, 2, 1000, 1, 1] {
        sent.push(node1.send(2, entries(first, count, 256)));
        first += count;
    }
    // Send the largest entry that RAFT_MAX_REQUEST_BYTES can allow.
    sent.push(node1.send(2, entries(first, 1, 16 << 20)));
    for message in sent {
        assert_eq!(node2.next_message(), message);
    }
}

#[test]
fn transport_reports_a_peer_as_lost_exactly_once_each_time_it_is_killed() {
    // No keep-alive times out during the test, so only the broken connection can show the loss.
    let patient = |id| Config { keepalive_timeout: 100 * TIMEOUT, ..config(id) };
    let (mut node1, node2) = pair_with(patient, [Store::default(), Store::default()]);
    let addr = node2.kill();
    assert_eq!(node1.next(), Delivery::PeerLost(node(2)));
    until("the loss is known", || !node1.transport.connected(node(2)));
    // Failed dials must not be reported as further losses.
    let before = node1.transport.counters().dials_failed;
    until("dials fail", || node1.transport.counters().dials_failed > before + 4);
    assert_eq!(node1.next_within(Duration::from_millis(100)), None);
    assert_eq!(node1.transport.counters().peers_lost, 1);

    let peers = [(node(1), node1.addr.to_string()), (node(2), addr.to_string())];
    let listener = listen_again(addr);
    let mut node2 = Member::start(2, listener, &peers, Store::default());
    connect_lanes(&mut node1, &mut node2);
    node2.kill();
    assert_eq!(node1.next(), Delivery::PeerLost(node(2)), "a second loss is reported too");
}

#[test]
fn closing_the_transport_notifies_peers_and_lets_the_port_shut_down() {
    let (mut node1, node2) = pair([Store::default(), Store::default()]);
    node2.transport.close();
    assert_eq!(node1.next(), Delivery::PeerLost(node(2)));
    until("a redial is refused", || node1.transport.counters().dials_failed > 0);
    assert!(!node2.transport.connected(node(1)));
    drop(node2.stop);
    // Close member 1 too. Otherwise its connection, even without streams, would keep member 2's
    // port open.
    node1.transport.close();
    node2.runtime.block_on(async { timeout(TIMEOUT, node2.port).await.unwrap().unwrap() });
}

#[test]
fn transport_refuses_a_removed_peer_until_it_is_added_again() {
    let (mut node1, mut node2) = pair([Store::default(), Store::default()]);
    node1.transport.set_removed([node(2)].into());
    node1.transport.update_peers([]);
    assert_eq!(node2.next(), Delivery::PeerLost(node(1)));
    assert_eq!(node2.next(), Delivery::Rejected { by: node(1), why: PeerRejection::Removed });
    node2.send(1, beat(1));
    assert_eq!(node1.next_within(Duration::from_millis(100)), None);
    node1.transport.set_removed(BTreeSet::new());
    node1.transport.update_peers([(node(2), node2.addr.to_string())]);
    until("member 2 has reconnected", || node2.transport.connected(node(1)));
    for member in [&mut node1, &mut node2] {
        while member.next_within(Duration::from_millis(100)).is_some() {}
    }
    connect_lanes(&mut node1, &mut node2);
}

#[test]
fn heartbeats_still_arrive_when_the_send_queue_for_log_entries_is_full() {
    let (node1, mut node2) = pair([Store::default(), Store::default()]);
    let wait = node2.runtime.block_on(Arc::clone(&node2.entries_wait).acquire_owned()).unwrap();
    let mut index = 1;
    until("the queue is full", || {
        node1.send(2, entries(index, 16, 64 << 10));
        index += 16;
        node1.transport.counters().overflowed > 0
    });
    let bytes = index * (64 << 10);
    assert!(bytes < 100 << 20, "{bytes} bytes were queued for a peer that reads nothing");
    for round in 1..20 {
        let sent = node1.send(2, beat(round));
        assert_eq!(node2.next_message(), sent, "heartbeats arrive while entries are blocked");
    }
    drop(wait);
    for expected in (1..).step_by(16).take(10) {
        let Body::Append { entries, .. } = node2.next_message().body else {
            panic!("entries were expected")
        };
        assert_eq!(entries[0].id.index, Index(expected));
    }
}

#[test]
fn a_large_snapshot_arrives_whole_within_bounded_memory() {
    let bytes = 50 << 20;
    let store = Store { bytes, ..Store::default() };
    // Both members share the counters, so that the test can measure how far reads run ahead of
    // writes.
    let (mut node1, mut node2) = pair([store.clone(), store.clone()]);
    node1.send(2, beat(1));
    node2.next_message();
    node1.transport.send_snapshot(node(2));
    let body = Body::InstallSnapshot { meta: Box::new(meta()) };
    let expected = Message { from: node(1), to: node(2), term: Term(9), body };
    assert_eq!(node2.next_message(), expected);
    assert!(
        store.finished.load(Ordering::SeqCst),
        "the snapshot was delivered before it was stored"
    );
    assert_eq!(store.written.load(Ordering::SeqCst), bytes);
    assert_eq!(*store.received.lock().unwrap(), Some(meta()));
    let sent = Delivery::SnapshotSent { to: node(2), upto: Index(77), ok: true };
    assert_eq!(node1.next(), sent);
    let lead = store.lead_max.load(Ordering::SeqCst);
    assert!(lead <= 16 << 20, "{lead} bytes were read ahead of the receiver's disk");
    let counts = (node1.transport.counters(), node2.transport.counters());
    assert_eq!((counts.0.snapshots_sent, counts.1.snapshots_received), (1, 1));
}

#[test]
fn snapshot_transfer_fails_when_the_sender_cannot_read_the_snapshot() {
    let failing = Store { bytes: 10 << 20, fail_at: Some(1 << 20), ..Store::default() };
    let (mut node1, mut node2) = pair([failing.clone(), failing.clone()]);
    node1.send(2, beat(1));
    node2.next_message();
    node1.transport.send_snapshot(node(2));
    let failed = Delivery::SnapshotSent { to: node(2), upto: Index(77), ok: false };
    assert_eq!(node1.next(), failed);
    assert_eq!(node2.next_within(Duration::from_millis(100)), None);
    assert!(!failing.finished.load(Ordering::SeqCst));
}

#[test]
fn snapshot_transfer_fails_when_the_receiving_disk_hangs() {
    let store = Store { bytes: 1 << 20, hangs: true, ..Store::default() };
    let (mut node1, mut node2) = pair([store.clone(), store]);
    node1.send(2, beat(1));
    node2.next_message();
    node1.transport.send_snapshot(node(2));
    assert_eq!(node1.next(), Delivery::SnapshotSent { to: node(2), upto: Index(77), ok: false });
}

#[test]
fn sending_a_missing_snapshot_fails() {
    let (mut node1, _two) = pair([Store::default(), Store::default()]);
    node1.transport.send_snapshot(node(2));
    let none = Delivery::SnapshotSent { to: node(2), upto: Index(0), ok: false };
    assert_eq!(node1.next(), none);
    assert_eq!(node1.transport.counters().snapshots_failed, 1);
}

/// A `PeerCalls` handle must not keep the snapshot store alive, because the metrics hold such a
/// handle and may outlive the node.
#[test]
fn stopped_member_frees_its_snapshot_store_even_if_a_peer_rpc_handle_outlives_it() {
    let [node1, node2] = <[_; 2]>::try_from(listeners(2)).unwrap();
    let peers = table(&[node1.try_clone().unwrap(), node2]);
    let store = Store::default();
    let held = Arc::downgrade(&store.finished);
    let node1 = Member::start(1, node1, &peers, store);
    let calls = node1.transport.calls();
    node1.kill();
    let began = Instant::now();
    while held.strong_count() > 0 {
        assert!(began.elapsed() < TIMEOUT, "the snapshot store is still referenced");
        std::thread::sleep(Duration::from_millis(1));
    }
    assert_eq!(calls.counts().len(), 1);
}
