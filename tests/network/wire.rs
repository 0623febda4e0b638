//! The network between the members. Every packet passes through here, and each direction between
//! two members has its own faults.
//!
//! It is implemented in user space, because not every kernel has network emulation (netem). The
//! members' packets arrive as VXLAN datagrams and are forwarded as such, without name resolution or
//! routing.

use std::collections::{BTreeMap, BinaryHeap};
use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::namespaces::PEER_PORT;
use crate::packet::Packet;

/// The conditions of the one-way link from one member to another: delay, loss and bandwidth.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Way {
    /// The delay of each packet.
    pub delay: Duration,
    /// The loss rate, per thousand packets.
    pub lost_of_1000: u32,
    /// The packets that are blocked.
    pub cut: Cut,
    /// The bandwidth, if it is limited.
    pub bytes_per_s: Option<u32>,
}

/// Which packets do not pass.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Cut {
    /// No packets are blocked.
    #[default]
    Nothing,
    /// All packets are silently dropped.
    All,
    /// Packets to the receiver's peer port are silently dropped. This blocks only the connections
    /// that the sender dialled.
    Dialled,
    /// Packets to the receiver's peer port are answered with a TCP reset.
    Rejected,
}

/// A member's attachment point to the simulated network.
#[derive(Clone, Debug)]
pub struct Port {
    /// The member's id.
    pub id: u8,
    /// The address of the member's end of the tunnel.
    pub addr: String,
}

/// The network between the members.
pub struct Wire {
    shared: Arc<Shared>,
    members: Vec<u8>,
    threads: Vec<JoinHandle<()>>,
}

struct Shared {
    socket: UdpSocket,
    addresses: BTreeMap<u8, SocketAddr>,
    state: Mutex<State>,
    more: Condvar,
    over: AtomicBool,
}

#[derive(Default)]
struct State {
    ways: BTreeMap<(u8, u8), Way>,
    /// For each direction, when its last packet is due. Later packets are not delivered earlier.
    last: BTreeMap<(u8, u8), Instant>,
    /// For each direction with limited bandwidth, when its queue will be empty.
    idle_at: BTreeMap<(u8, u8), Instant>,
    in_flight: BinaryHeap<DelayedPacket>,
    count: u64,
}

/// A delayed packet. The ordering is reversed, so that a max-heap yields the packet that is due
/// first.
#[derive(PartialEq, Eq)]
struct DelayedPacket {
    due: Instant,
    count: u64,
    to: u8,
    datagram: Vec<u8>,
}

impl Ord for DelayedPacket {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (other.due, other.count).cmp(&(self.due, self.count))
    }
}

impl PartialOrd for DelayedPacket {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

/// The socket buffer size; with less, the kernel drops packets in bursts.
const BUFFER_BYTES: usize = 32 << 20;
/// The longest queueing delay with limited bandwidth. Packets that would wait longer are dropped.
const QUEUE_MAX: Duration = Duration::from_millis(200);
/// How often the threads check for shutdown.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Wire {
    /// Starts forwarding the packets that arrive at UDP port `port`, initially without faults.
    pub fn lay(port: u16, members: &[Port]) -> Self {
        let socket = UdpSocket::bind(("0.0.0.0", port)).expect("the port of the tunnels");
        socket.set_read_timeout(Some(POLL_INTERVAL)).expect("a timeout");
        // Best effort: only root may exceed the system's limit.
        rustix::net::sockopt::set_socket_recv_buffer_size_force(&socket, BUFFER_BYTES).ok();
        rustix::net::sockopt::set_socket_send_buffer_size_force(&socket, BUFFER_BYTES).ok();
        let address = |member: &Port| (member.id, member.addr.parse().expect("an address"));
        let shared = Arc::new(Shared {
            socket,
            addresses: members.iter().map(address).collect(),
            state: Mutex::default(),
            more: Condvar::new(),
            over: AtomicBool::new(false),
        });
        let (reader, writer) = (Arc::clone(&shared), Arc::clone(&shared));
        let threads = vec![
            std::thread::spawn(move || reader.read()),
            std::thread::spawn(move || writer.write()),
        ];
        Self { shared, members: members.iter().map(|member| member.id).collect(), threads }
    }

    /// Sets the link conditions (`way`), such as delay and loss, for packets that member `from`
    /// sends to member `to`.
    pub fn set(&self, from: u64, to: u64, way: Way) {
        let key = (from as u8, to as u8);
        self.shared.state.lock().expect("no thread panics").ways.insert(key, way);
    }

    /// Sets the link conditions (`way`), such as delay and loss, between all members.
    pub fn set_all(&self, way: Way) {
        for (from, to) in self.pairs() {
            self.set(from, to, way);
        }
    }

    /// Applies `change` to the conditions of every link that leads to member `to`.
    pub fn change_to(&self, to: u64, change: impl Fn(&mut Way)) {
        for (from, _) in self.pairs().filter(|(_, other)| *other == to) {
            let mut state = self.shared.state.lock().expect("no thread panics");
            change(state.ways.entry((from as u8, to as u8)).or_default());
        }
    }

    /// Applies `change` to the conditions of every link that starts at member `from`.
    pub fn change_from(&self, from: u64, change: impl Fn(&mut Way)) {
        for (_, to) in self.pairs().filter(|(other, _)| *other == from) {
            let mut state = self.shared.state.lock().expect("no thread panics");
            change(state.ways.entry((from as u8, to as u8)).or_default());
        }
    }

    /// Delays all packets by `delay` in each direction, and clears all other faults.
    pub fn delay(&self, delay: Duration) {
        self.set_all(Way { delay, ..Way::default() });
    }

    /// Removes all faults.
    pub fn heal(&self) {
        self.set_all(Way::default());
    }

    fn pairs(&self) -> impl Iterator<Item = (u64, u64)> {
        let members = self.members.clone();
        self.members.iter().flat_map(move |from| {
            let others = members.clone().into_iter().filter(move |to| to != from);
            others.map(|to| (u64::from(*from), u64::from(to)))
        })
    }
}

impl Drop for Wire {
    fn drop(&mut self) {
        self.shared.over.store(true, Ordering::Relaxed);
        self.shared.more.notify_all();
        for thread in self.threads.drain(..) {
            // Ignore a thread's panic, which has been printed already.
            thread.join().ok();
        }
    }
}

impl Shared {
    fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }

    fn read(&self) {
        let mut buffer = vec![0; 1 << 16];
        while !self.is_over() {
            match self.socket.recv(&mut buffer) {
                Ok(count) => self.take(&mut buffer[..count]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                // Ignore the ICMP error from an earlier send to a tunnel that no longer exists.
                Err(error) if error.kind() == ErrorKind::ConnectionRefused => {}
                Err(error) => panic!("the wire: {error}"),
            }
        }
    }

    fn take(&self, datagram: &mut [u8]) {
        let Some(mut packet) = Packet::parse(datagram) else { return };
        packet.fill_checksum();
        let (from, to, dialled) = (packet.from(), packet.to(), packet.is_to_port(PEER_PORT));
        let mut state = self.state.lock().expect("no thread panics");
        let way = state.ways.get(&(from, to)).copied().unwrap_or_default();
        let passes = match way.cut {
            Cut::All => false,
            Cut::Dialled => !dialled,
            Cut::Rejected if dialled => {
                if let Some(reset) = packet.reset() {
                    self.send(from, &reset);
                }
                false
            }
            Cut::Nothing | Cut::Rejected => true,
        };
        if !passes || rand::random_range(0..1000) < way.lost_of_1000 {
            return;
        }
        let now = Instant::now();
        let mut sent = now;
        if let Some(bytes_per_s) = way.bytes_per_s {
            let idle_at = state.idle_at.entry((from, to)).or_insert(now);
            if *idle_at > now + QUEUE_MAX {
                return;
            }
            sent = now.max(*idle_at) + Duration::from_secs(datagram.len() as u64) / bytes_per_s;
            *idle_at = sent;
        }
        let last = state.last.get(&(from, to)).copied().unwrap_or(now);
        let due = (sent + way.delay).max(last);
        if due <= now {
            drop(state);
            self.send(to, datagram);
            return;
        }
        state.last.insert((from, to), due);
        state.count += 1;
        let count = state.count;
        state.in_flight.push(DelayedPacket { due, count, to, datagram: datagram.to_vec() });
        drop(state);
        self.more.notify_one();
    }

    fn write(&self) {
        let mut state = self.state.lock().expect("no thread panics");
        while !self.is_over() {
            let now = Instant::now();
            let wait = match state.in_flight.peek() {
                Some(next) if next.due <= now => {
                    let next = state.in_flight.pop().expect("just seen");
                    self.send(next.to, &next.datagram);
                    continue;
                }
                Some(next) => next.due - now,
                None => POLL_INTERVAL,
            };
            state = self.more.wait_timeout(state, wait).expect("no thread panics").0;
        }
    }

    fn send(&self, to: u8, datagram: &[u8]) {
        if let Some(address) = self.addresses.get(&to) {
            // A packet that cannot be sent counts as lost.
            self.socket.send_to(datagram, address).ok();
        }
    }
}
