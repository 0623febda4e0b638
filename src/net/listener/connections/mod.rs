//! The connection table of one port: its limits, and eviction when it is full.
//!
//! A port has a limited number of slots, and each connection takes one. When all are taken, a new
//! connection evicts the idlest connection. Connections whose protocol is not known yet are evicted
//! first, then those without a request in progress. If every connection has a request in progress,
//! the new connection is closed. At the peer port only the streams of members count as requests.
//!
//! A full client port has a few spare slots, so that probes and Prometheus are served. When these
//! are taken too, a new connection evicts the oldest connection in a spare slot, even if it is
//! busy. A remote HTTP/2 connection in a spare slot is closed without a response, so that a gRPC
//! client fails over to another member.
//!
//! The client port also has a limit per address, so that one host cannot hold all slots by keeping
//! a request open on each.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use tracing::warn;

use crate::net::tls::MemberStreams;
use crate::net::token_bucket::{Rate, TokenBucket};
use crate::os::sync::MutexExt;
use crate::telemetry::metrics::PortMetrics;

use super::client_connection::ClientConnection;
use super::descriptors::ConnectionLimits;
use super::forwarded::ForwardedConnections;
use super::port_log::{LOG_INTERVAL, PortLog};
use super::traffic::Traffic;

/// How many connections a full port samples when it picks an idle one to evict. The sample is large
/// enough to contain one of the longest-idle connections.
const COMPARED_MAX: usize = 512;

/// How many extra connections a full client port admits, so that probes still get through. They use
/// reserved file descriptors.
const SPARE_SLOTS: usize = 8;

/// Maximum number of connections with unfinished headers. Each may take 1 MiB.
const UNFINISHED_HEADERS_MAX: usize = 64;

/// The peer port's rate limit for floods of HTTP/2 frames, in the cost units of `frame_filter`. It
/// allows 60,000 pings or 4000 cancelled requests a second. The burst is small because this port's
/// thread also runs consensus.
const PEER_FRAMES: Rate = Rate { burst: 1 << 18, per_s: 1 << 20 };
/// The client port's rate limit for floods of HTTP/2 frames. The burst is large, because a client
/// may cancel thousands of requests at once. If those cancellations were read slowly, the client
/// would get responses to cancelled requests, which makes some libraries close the connection.
const CLIENT_FRAMES: Rate = Rate { burst: 4 << 20, ..PEER_FRAMES };

/// How long the slot limit stays lowered after the system ran out of file descriptors.
const SHRUNK_FOR: Duration = Duration::from_mins(1);

/// How long reads stay throttled each time a memory shortage gets worse.
const BACKPRESSURE_MS: u64 = 50;

/// The connections of a port.
#[derive(Debug)]
pub(crate) struct Connections {
    log: Arc<PortLog>,
    /// How many slots there are.
    max: usize,
    /// How many spare slots there are.
    spare_max: usize,
    /// How many slots the connections from one address may have.
    per_address_max: usize,
    /// How many requests may be in progress on one connection.
    requests_max: u32,
    began: Instant,
    table: Mutex<Table>,
    pub(crate) forwarded: ForwardedConnections,
    frames: Mutex<TokenBucket>,
    /// The number of connections with an unfinished header block.
    unfinished_headers: AtomicUsize,
    /// The end of the backpressure, in milliseconds since the port was made.
    backpressure_until_ms: AtomicU64,
}

#[derive(Debug, Default)]
struct Table {
    slots: Vec<Option<Arc<ConnectionState>>>,
    free: Vec<usize>,
    /// How many regular slots are taken. The spare slots, which let probes into a full port, are
    /// not counted.
    taken: usize,
    /// The indexes in `slots` of the connections in spare slots, oldest first.
    spare: VecDeque<usize>,
    /// How many slots each address has.
    addresses: BTreeMap<IpAddr, usize>,
    /// Where the next search for an idle connection begins.
    cursor: usize,
    /// The task that waits for a slot.
    waiting: Option<Waker>,
    /// When it was last logged that the port is full.
    logged: Option<Instant>,
    /// The lowered slot limit after file descriptors ran out, and when it was set.
    shrunk: Option<(usize, Instant)>,
}

/// The state of one connection.
#[derive(Debug)]
pub(super) struct ConnectionState {
    /// The address under which the connection counts towards the per-address limit.
    address: Option<IpAddr>,
    /// Whether the connection occupies one of the spare slots, which let probes into a full port.
    is_spare: bool,
    pub(super) client: ClientConnection,
    member_streams: MemberStreams,
    protocol_known: AtomicBool,
    /// The time of the last read or write, in milliseconds since the port was created.
    active_ms: AtomicU64,
    /// Whether the connection has been told to close.
    closing: AtomicBool,
    /// Whether the connection is being closed to free its memory.
    is_shed: AtomicBool,
    /// Wakes the task that reads and writes the connection.
    task: Mutex<Option<Waker>>,
}

impl Connections {
    /// Creates a table with `max` slots. `port` is the port's name in the log.
    pub(crate) fn new(port: &'static str, max: usize, counts: PortMetrics) -> Self {
        let log = Arc::new(PortLog::new(port, counts));
        Self {
            forwarded: ForwardedConnections::new(Arc::clone(&log)),
            log,
            max,
            spare_max: 0,
            per_address_max: usize::MAX,
            requests_max: u32::MAX,
            began: Instant::now(),
            table: Mutex::default(),
            frames: TokenBucket::new(PEER_FRAMES, Instant::now()).into(),
            unfinished_headers: AtomicUsize::new(0),
            backpressure_until_ms: AtomicU64::new(0),
        }
    }

    /// The client port, with the limits that the operator has set.
    pub(crate) fn of_clients(
        max: u32,
        per_address_max: u32,
        requests_max: u32,
        counts: PortMetrics,
    ) -> Self {
        let slots = ConnectionLimits::of_process().with_clients_max(max);
        Self {
            spare_max: SPARE_SLOTS,
            frames: TokenBucket::new(CLIENT_FRAMES, Instant::now()).into(),
            per_address_max: per_address_max as usize,
            requests_max,
            ..Self::new("clients", slots.clients, counts)
        }
    }

    /// How many requests may be in progress on one connection.
    pub(crate) fn requests_max(&self) -> u32 {
        self.requests_max
    }

    /// The counts of this port.
    pub(super) fn counts(&self) -> &PortMetrics {
        &self.log.counts
    }

    pub(super) fn all(&self) -> Vec<Arc<ConnectionState>> {
        self.lock().slots.iter().flatten().cloned().collect()
    }

    /// Throttles reads on all connections for `BACKPRESSURE_MS`.
    pub(crate) fn begin_backpressure(&self) {
        self.backpressure_until_ms.store(self.now_ms() + BACKPRESSURE_MS, Ordering::Relaxed);
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.locked()
    }

    fn now_ms(&self) -> u64 {
        self.began.elapsed().as_millis() as u64
    }

    /// Allocates a slot for a new connection from `sender`. A full port evicts its idlest
    /// connection, and returns `Pending` until that connection has closed. Returns `None` if no
    /// room can be made, or if `sender` has reached the per-address limit.
    pub(super) fn poll_slot(
        self: &Arc<Self>,
        sender: Option<IpAddr>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<ConnectionSlot>> {
        let address = sender.map(counted_address);
        let mut table = self.lock();
        if table.slots_of(address) >= self.per_address_max {
            drop(table);
            self.log.counts.refused_per_address.inc();
            let why = "connection refused: the sender's address has reached \
                       RAFT_CLIENT_CONNECTIONS_PER_ADDRESS";
            self.log.warn(sender, why, None);
            return Poll::Ready(None);
        }
        let max = self.max_now(&mut table);
        let is_spare = table.taken >= max;
        if is_spare {
            let waits = self.evict(&mut table);
            if table.logged.is_none_or(|logged| logged.elapsed() > LOG_INTERVAL) {
                table.logged = Some(Instant::now());
                warn!(
                    port = self.log.port,
                    max, "the port is at its connection limit: new connections replace idle ones"
                );
            }
            if waits {
                table.waiting = Some(cx.waker().clone());
                return Poll::Pending;
            }
            if !self.make_spare_slot(&table) {
                self.log.counts.refused.inc();
                return Poll::Ready(None);
            }
        }
        let mut client = ClientConnection::new(self.requests_max);
        client.traffic = Traffic::new(Arc::clone(&self.log), sender);
        let state = Arc::new(ConnectionState {
            address,
            is_spare,
            client,
            member_streams: MemberStreams::default(),
            protocol_known: AtomicBool::new(false),
            active_ms: AtomicU64::new(self.now_ms()),
            closing: AtomicBool::new(false),
            is_shed: AtomicBool::new(false),
            task: Mutex::default(),
        });
        if let Some(address) = address {
            *table.addresses.entry(address).or_default() += 1;
        }
        self.log.counts.open.inc();
        let at = table.free.pop().unwrap_or_else(|| {
            table.slots.push(None);
            table.slots.len() - 1
        });
        table.slots[at] = Some(Arc::clone(&state));
        if is_spare {
            table.spare.push_back(at);
        } else {
            table.taken += 1;
        }
        Poll::Ready(Some(ConnectionSlot { connections: Arc::clone(self), at, state }))
    }

    /// To be called when the system is out of file descriptors: closes the idlest quarter of the
    /// connections, and temporarily limits the slots to the remaining number.
    pub(super) fn shrink(&self) {
        let mut table = self.lock();
        let surplus = table.taken / 4 + 1;
        table.shrunk = Some((table.taken.saturating_sub(surplus).max(1), Instant::now()));
        for _ in 0..surplus {
            self.close_idlest(&mut table);
        }
    }

    /// Returns the port's current connection limit. `shrink` lowers it temporarily when file
    /// descriptors run out.
    fn max_now(&self, table: &mut Table) -> usize {
        table.shrunk = table.shrunk.filter(|(_, since)| since.elapsed() < SHRUNK_FOR);
        table.shrunk.map_or(self.max, |(max, _)| max.min(self.max))
    }

    /// Evicts an idle connection, unless another connection is already closing. Returns whether a
    /// slot is about to become free.
    fn evict(&self, table: &mut Table) -> bool {
        let is_closing = |state: &Arc<ConnectionState>| state.closing.load(Ordering::Relaxed);
        table.window().any(is_closing) || self.close_idlest(table)
    }

    /// Returns whether a new connection can have a spare slot (a slot beyond the port's limit). If
    /// all spare slots are taken, their oldest connection is told to close. The new connection is
    /// admitted at once, because the old one might stay open until its request ends.
    fn make_spare_slot(&self, table: &Table) -> bool {
        if table.spare.len() >= 2 * self.spare_max {
            return false;
        }
        let oldest = table.spare.iter().rev().nth(self.spare_max - 1);
        if let Some(oldest) = oldest.and_then(|at| table.slots[*at].as_ref()) {
            self.refuse(oldest);
        }
        true
    }

    /// Closes a connection that was admitted beyond the port's limit (in a spare slot), and counts
    /// it as refused.
    fn refuse(&self, state: &ConnectionState) {
        if !state.closing.load(Ordering::Relaxed) {
            self.log.counts.refused.inc();
        }
        state.close();
    }

    /// Evicts the longest-idle connection among those that `Table::window` samples. Returns false
    /// if none of them is idle.
    fn close_idlest(&self, table: &mut Table) -> bool {
        let is_idle = |state: &&Arc<ConnectionState>| {
            let used = state.client.requests() > 0 || state.member_streams.count() > 0;
            !used && !state.closing.load(Ordering::Relaxed)
        };
        let idlest = table.window().filter(is_idle).min_by_key(|state| {
            (state.protocol_known.load(Ordering::Relaxed), state.active_ms.load(Ordering::Relaxed))
        });
        let found = idlest.map(|state| state.close()).is_some();
        if found {
            self.log.counts.evicted.inc();
        }
        table.cursor = (table.cursor + COMPARED_MAX) % table.slots.len().max(1);
        found
    }

    fn give_back(&self, at: usize) {
        let mut table = self.lock();
        if let Some(address) = table.slots[at].take().and_then(|state| state.address) {
            table.leave(address);
        }
        table.free.push(at);
        match table.spare.iter().position(|spare| *spare == at) {
            Some(place) => drop(table.spare.remove(place)),
            None => table.taken -= 1,
        }
        self.log.counts.open.dec();
        if let Some(waiting) = table.waiting.take() {
            waiting.wake();
        }
    }
}

/// Maps `sender` to its key for the per-address limit. All addresses of an IPv6 /64 network share
/// one key, because a host can use any of them.
fn counted_address(sender: IpAddr) -> IpAddr {
    match sender.to_canonical() {
        IpAddr::V4(address) => IpAddr::V4(address),
        IpAddr::V6(address) => {
            IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)))
        }
    }
}

impl Table {
    /// How many slots `address` has.
    fn slots_of(&self, address: Option<IpAddr>) -> usize {
        address.and_then(|address| self.addresses.get(&address)).map_or(0, |slots| *slots)
    }

    /// Releases one slot of `address`.
    fn leave(&mut self, address: IpAddr) {
        let Some(slots) = self.addresses.get_mut(&address) else { return };
        *slots -= 1;
        if *slots == 0 {
            self.addresses.remove(&address);
        }
    }

    /// Returns the connections to consider for eviction: those in the next `COMPARED_MAX` slots
    /// from the cursor.
    fn window(&self) -> impl Iterator<Item = &Arc<ConnectionState>> {
        let slots = self.slots.len();
        let places = (0..slots.min(COMPARED_MAX)).map(move |step| (self.cursor + step) % slots);
        places.filter_map(|at| self.slots[at].as_ref()).filter(|state| !state.is_spare)
    }
}

impl ConnectionState {
    pub(super) fn shed(&self) {
        if !self.is_shed.swap(true, Ordering::Relaxed) {
            self.client.traffic.report_shed();
        }
        self.close();
    }

    fn close(&self) {
        self.closing.store(true, Ordering::SeqCst);
        let task = self.task.locked().take();
        if let Some(task) = task {
            task.wake();
        }
    }
}

/// The slot of one connection, which is free again when this is dropped.
#[derive(Debug)]
pub(crate) struct ConnectionSlot {
    connections: Arc<Connections>,
    at: usize,
    state: Arc<ConnectionState>,
}

impl ConnectionSlot {
    /// The state that tracks this connection's requests and their memory. Used at the client port.
    pub(crate) fn client_connection(&self) -> &ClientConnection {
        &self.state.client
    }

    /// Returns the counter of streams that members have open on this connection. Used at the peer
    /// port.
    pub(crate) fn member_streams(&self) -> &MemberStreams {
        &self.state.member_streams
    }

    /// The metrics of the port that accepted this connection.
    pub(super) fn counts(&self) -> &PortMetrics {
        self.connections.counts()
    }

    pub(super) fn traffic(&self) -> &Traffic {
        &self.state.client.traffic
    }

    /// Records traffic in either direction.
    pub(super) fn set_active(&self) {
        self.state.active_ms.store(self.connections.now_ms(), Ordering::Relaxed);
    }

    /// Notes that the protocol of the connection is known.
    pub(super) fn set_protocol_known(&self) {
        self.state.protocol_known.store(true, Ordering::Relaxed);
    }

    /// Called when the connection turns out to use HTTP/2. Closes it if it was admitted beyond the
    /// port's limit (in a spare slot), so that the gRPC client fails over. Local connections stay
    /// open, so that `raft-node health` works.
    pub(super) fn set_http2(&self, is_local: bool) {
        if self.state.is_spare && !is_local {
            self.connections.refuse(&self.state);
        }
    }

    /// Charges `debt`, the cost of this connection's excess frames, to the port's token bucket. If
    /// the bucket is empty, returns how long the connection must pause.
    pub(super) fn pay(&self, sender: Option<IpAddr>, debt: u32) -> Option<Duration> {
        let wait = self.connections.frames.locked().take(debt, Instant::now());
        (!wait.is_zero()).then(|| {
            self.counts().paused.inc();
            self.connections.log.warn(sender, "throttling a flood of HTTP/2 frames", None);
            wait
        })
    }

    /// Takes a permit for an unfinished header block. `None` if too many connections hold one.
    pub(super) fn wait_for_headers(&self) -> Option<UnfinishedHeaders> {
        let before = self.connections.unfinished_headers.fetch_add(1, Ordering::Relaxed);
        let counted = UnfinishedHeaders(Arc::clone(&self.connections));
        (before < UNFINISHED_HEADERS_MAX).then_some(counted)
    }

    pub(super) fn is_shed(&self) -> bool {
        self.state.is_shed.load(Ordering::Relaxed)
    }

    pub(super) fn is_under_backpressure(&self) -> bool {
        let until_ms = self.connections.backpressure_until_ms.load(Ordering::Relaxed);
        until_ms > 0 && self.connections.now_ms() < until_ms
    }

    /// Returns an error if this connection has to close.
    pub(super) fn check(&self) -> io::Result<()> {
        if self.state.closing.load(Ordering::Relaxed) {
            let why = "connection closed because the port is full or memory is short";
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, why));
        }
        Ok(())
    }

    /// Like [`check`](Self::check), and wakes the task once the connection has to close.
    pub(super) fn check_and_wait(&self, cx: &Context<'_>) -> io::Result<()> {
        {
            let mut task = self.state.task.locked();
            match task.as_mut() {
                Some(task) => task.clone_from(cx.waker()),
                None => *task = Some(cx.waker().clone()),
            }
        }
        if self.state.closing.load(Ordering::SeqCst) { self.check() } else { Ok(()) }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.connections.give_back(self.at);
    }
}

/// A connection's permit to have an unfinished header block. Released on drop.
#[derive(Debug)]
pub(super) struct UnfinishedHeaders(Arc<Connections>);

impl Drop for UnfinishedHeaders {
    fn drop(&mut self) {
        self.0.unfinished_headers.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests;
