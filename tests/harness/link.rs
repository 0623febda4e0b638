//! The network between members: one link for each pair and direction of dialling, with faults on
//! demand.
//!
//! A link is a TCP proxy. `RAFT_PEERS` of each member contains the addresses of its own links,
//! which is possible because the cluster id does not depend on addresses.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// The size of one read, and the maximum number of such pieces in flight.
const PIECE_BYTES: usize = 16 << 10;
const PIECES_MAX: usize = 256;

/// The largest piece that passes a [`Way::Narrow`].
const NARROW_BYTES: usize = 8 << 10;

/// The behaviour of one direction of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// Forwards data after this delay.
    Open(Duration),
    /// Forwards nothing and reports no error, like a network that drops every packet. Data sent
    /// meanwhile arrives later, as if retransmitted by TCP.
    Silent,
    /// Forwards small messages at once. A large one blocks its connection, as on a path whose MTU
    /// is smaller than its ends assume.
    Narrow,
}

/// The state of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct State {
    /// The link's behaviour for data from the dialling member to the dialled member.
    there: Way,
    /// The link's behaviour for data from the dialled member to the dialling member.
    back: Way,
    /// Whether the link is cut: it resets open connections, and closes new ones at once.
    cut: bool,
}

const OPEN: State =
    State { there: Way::Open(Duration::ZERO), back: Way::Open(Duration::ZERO), cut: false };

struct Link {
    addr: String,
    state: watch::Sender<State>,
    reads: Arc<AtomicU64>,
    task: JoinHandle<()>,
}

/// The links between every two members.
pub struct Net {
    links: BTreeMap<(u64, u64), Link>,
}

impl Net {
    /// Opens a link from every member to every other. `members` lists ids and peer addresses.
    pub async fn between(members: &[(u64, String)]) -> Self {
        let mut links = BTreeMap::new();
        for (from, _) in members {
            for (to, target) in members.iter().filter(|(to, _)| to != from) {
                links.insert((*from, *to), Link::open(target.clone()).await);
            }
        }
        Self { links }
    }

    /// The address by which `from` reaches `to`.
    pub fn addr(&self, from: u64, to: u64) -> &str {
        &self.links[&(from, to)].addr
    }

    /// Applies `way` to all data from `from` to `to`, whichever of them opened the connection.
    pub fn set_way(&self, from: u64, to: u64, way: Way) {
        self.links[&(from, to)].state.send_modify(|state| state.there = way);
        self.links[&(to, from)].state.send_modify(|state| state.back = way);
    }

    /// Silently blocks all traffic between `id` and the others.
    pub fn silence(&self, id: u64) {
        for (from, to) in self.of(id) {
            self.set_way(from, to, Way::Silent);
        }
    }

    /// Breaks the connections between `id` and the other members, and prevents new ones.
    pub fn cut(&self, id: u64) {
        for pair in self.of(id) {
            self.links[&pair].state.send_modify(|state| state.cut = true);
        }
    }

    /// Ends every [`Self::cut`], and keeps the ways of the links.
    pub fn reconnect(&self) {
        for link in self.links.values() {
            link.state.send_modify(|state| state.cut = false);
        }
    }

    /// Delays all traffic by `delay` in each direction.
    pub fn slow(&self, delay: Duration) {
        for (from, to) in self.links.keys() {
            self.set_way(*from, *to, Way::Open(delay));
        }
    }

    /// The total number of socket reads by all links. In an idle cluster, one read is one message.
    pub fn reads(&self) -> u64 {
        self.links.values().map(|link| link.reads.load(Ordering::Relaxed)).sum()
    }

    /// Restores all links.
    pub fn heal(&self) {
        for link in self.links.values() {
            link.state.send_replace(OPEN);
        }
    }

    fn of(&self, id: u64) -> impl Iterator<Item = (u64, u64)> {
        self.links.keys().copied().filter(move |(from, to)| *from == id || *to == id)
    }
}

impl Link {
    async fn open(target: String) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", super::free_port())).await.expect("bind");
        let addr = listener.local_addr().expect("an address").to_string();
        let (state, watch) = watch::channel(OPEN);
        let reads = Arc::default();
        let task = tokio::spawn(accept(listener, target, watch, Arc::clone(&reads)));
        Self { addr, state, reads, task }
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn accept(
    listener: TcpListener,
    target: String,
    state: watch::Receiver<State>,
    reads: Arc<AtomicU64>,
) {
    loop {
        let Ok((caller, _)) = listener.accept().await else {
            continue;
        };
        tokio::spawn(connection(caller, target.clone(), state.clone(), Arc::clone(&reads)));
    }
}

/// Forwards one connection, until either side closes it or the link is cut.
async fn connection(
    caller: TcpStream,
    target: String,
    state: watch::Receiver<State>,
    reads: Arc<AtomicU64>,
) {
    let mut until_cut = state.clone();
    let pumps = async {
        // Dial the target only when both directions are open: a silent link also drops handshakes.
        let mut opened = state.clone();
        opened.wait_for(|state| state.there != Way::Silent && state.back != Way::Silent).await.ok();
        let Ok(dialled) = TcpStream::connect(&target).await else {
            return;
        };
        caller.set_nodelay(true).ok();
        dialled.set_nodelay(true).ok();
        let (requests, replies_out) = caller.into_split();
        let (replies, requests_out) = dialled.into_split();
        tokio::select! {
            () = pump(requests, requests_out, state.clone(), &reads, |state| state.there) => {}
            () = pump(replies, replies_out, state, &reads, |state| state.back) => {}
        }
    };
    tokio::select! {
        () = pumps => {}
        // Close the connection when the link is cut or dropped.
        _ = until_cut.wait_for(|state| state.cut) => {}
    }
}

/// Forwards the data of `from`, each piece after its delay.
async fn pump(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    mut state: watch::Receiver<State>,
    reads: &AtomicU64,
    way: fn(&State) -> Way,
) {
    let (pieces, mut in_flight) = mpsc::channel::<(Instant, Vec<u8>)>(PIECES_MAX);
    let reader = async move {
        let mut piece = vec![0; PIECE_BYTES];
        while let Ok(count) = from.read(&mut piece).await {
            reads.fetch_add(1, Ordering::Relaxed);
            if count == 0 || pieces.send((Instant::now(), piece[..count].to_vec())).await.is_err() {
                return;
            }
        }
    };
    let writer = async {
        while let Some((since, piece)) = in_flight.recv().await {
            let Ok(delay) = wait_until_open(&mut state, way, piece.len()).await else {
                return;
            };
            tokio::time::sleep_until(since + delay).await;
            if to.write_all(&piece).await.is_err() {
                return;
            }
        }
    };
    tokio::pin!(reader, writer);
    tokio::select! {
        // When the sender closes, still deliver the data that is in flight.
        () = &mut reader => writer.await,
        () = &mut writer => {}
    }
}

/// Waits until this direction is open for a piece of `bytes`, and returns its delay.
async fn wait_until_open(
    state: &mut watch::Receiver<State>,
    way: fn(&State) -> Way,
    bytes: usize,
) -> Result<Duration, watch::error::RecvError> {
    let delay = |state: &State| match way(state) {
        Way::Open(delay) => Some(delay),
        Way::Narrow => (bytes <= NARROW_BYTES).then_some(Duration::ZERO),
        Way::Silent => None,
    };
    let open = state.wait_for(|state| delay(state).is_some()).await?;
    Ok(delay(&open).expect("`wait_for` returns only when the link is open"))
}
