//! The links between members, which delay, lose, repeat, reorder and corrupt frames, and break.
//!
//! Each pair of members has two connections, one dialled by each side. A fault may refuse all
//! inbound connections of a member. The production code chooses the connection for each message.
//!
//! By default a connection authenticates its dialler, as with certificates. Otherwise, two members
//! authenticate their first contact by address tokens, after each has dialled the other.
//!
//! A connection's epoch increases when it breaks, and frames of an older epoch never arrive. A
//! corrupted frame fails its checksum, never reaches the Raft core, and breaks the connection.

use raft_node::node::Event;
use raft_node::raft::peer_claim::ClaimCheck;
use raft_node::raft::{Body, DirectoryId, Message};
use raft_node::transport::route::{Dialled, Kind};
use raft_node::transport::{AddressToken, testing};

use crate::simulator::{CLUSTER, SimEvent, Simulator};

/// One direction of one link.
#[derive(Clone, Debug, Default)]
pub struct Link {
    /// The number of active faults that cut this link.
    pub cuts: u32,
    /// The extra latency that faults add.
    pub slow_us: u64,
    /// The epoch of the current connection.
    pub epoch: u32,
    /// The latest arrival time of the messages sent so far.
    last_us: u64,
}

/// The connection that one member dialled to another.
#[derive(Clone, Debug, Default)]
pub struct Connection {
    /// The number of active faults that refuse this connection. The connection is up only if there
    /// are none.
    refused: u32,
    /// Whether the connection broke without the accepting side noticing yet.
    unnoticed: bool,
    /// Incremented whenever the connection breaks.
    epoch: u32,
}

/// The connection that carries a message, and the sender's credentials.
#[derive(Clone, Copy, Debug)]
pub struct Route {
    /// The member that dialled the connection.
    dialler: usize,
    /// The connection's epoch.
    connection: u32,
    /// The link's epoch.
    link: u32,
    /// The data directory of the sender.
    directory: DirectoryId,
    /// The token of the sender.
    token: AddressToken,
}

/// All links and connections.
#[derive(Clone, Debug)]
pub struct Network {
    /// Whether connections authenticate their dialler, as with certificates.
    pub certified: bool,
    members: usize,
    links: Vec<Link>,
    /// All connections, indexed by dialler and acceptor.
    connections: Vec<Connection>,
    /// For each member and peer, the connection on which the peer's last message arrived.
    heard: Vec<Dialled>,
}

impl Network {
    /// The links between `members` members, all working.
    pub fn new(members: usize) -> Self {
        let pairs = members * members;
        Self {
            certified: true,
            members,
            links: vec![Link::default(); pairs],
            connections: vec![Connection::default(); pairs],
            heard: vec![Dialled::There; pairs],
        }
    }

    /// The link from member `from` to member `to`.
    pub fn link(&mut self, from: usize, to: usize) -> &mut Link {
        &mut self.links[from * self.members + to]
    }

    /// Whether a message can pass.
    pub fn passes(&self, from: usize, to: usize) -> bool {
        self.links[from * self.members + to].cuts == 0
    }

    fn connection(&mut self, by: usize, to: usize) -> &mut Connection {
        &mut self.connections[by * self.members + to]
    }

    /// Whether connections that `by` dials to `to` are refused.
    pub fn refuses(&self, by: usize, to: usize) -> bool {
        self.connections[by * self.members + to].refused > 0
    }

    /// Whether member `at` considers its connection with `peer` open. It might not have noticed a
    /// break yet.
    fn seems_open(&self, at: usize, peer: usize, dialled: Dialled) -> bool {
        match dialled {
            Dialled::Here => !self.refuses(at, peer),
            Dialled::There => {
                !self.refuses(peer, at) || self.connections[peer * self.members + at].unnoticed
            }
        }
    }

    /// Chooses the connection for a message, and returns the member that dialled that connection.
    fn dialler(&self, from: usize, to: usize, body: &Body) -> Option<usize> {
        let Some(kind) = Kind::of(body) else { return Some(from) };
        let heard = self.heard[from * self.members + to];
        let way = kind.choose(heard, |way| self.seems_open(from, to, way.dialled))?;
        Some(match way.dialled {
            Dialled::Here => from,
            Dialled::There => to,
        })
    }

    /// Clears the connection state of a process that ended.
    pub fn forget(&mut self, at: usize) {
        for peer in 0..self.members {
            self.connection(peer, at).unnoticed = false;
            self.heard[at * self.members + peer] = Dialled::There;
        }
    }

    /// Removes all network faults.
    pub fn heal(&mut self) {
        for connection in &mut self.connections {
            connection.refused = 0;
            connection.unnoticed = false;
        }
        for link in &mut self.links {
            link.cuts = 0;
            link.slow_us = 0;
        }
    }
}

impl Simulator {
    /// Sends a message, which may get lost.
    pub fn send(&mut self, message: Message) {
        let (from, to) = (Self::place(message.from), Self::place(message.to));
        let plan = self.plan.links;
        if !self.reaches(&message) {
            self.stats.strangers += 1;
            return;
        }
        self.stats.messages += 1;
        if let Body::Append { .. } | Body::Heartbeat { .. } = message.body {
            self.members[from].led = message.term;
        }
        if !self.network.passes(from, to) {
            self.stats.cut += 1;
            return;
        }
        if self.members[to].process.is_some() {
            self.notice_reached(from, to);
        }
        if !self.healed {
            if self.rng.per_million(plan.lose) {
                self.stats.lost += 1;
                return;
            }
            if self.rng.per_million(plan.corrupt) {
                self.garble(from, to, message);
                return;
            }
            if self.rng.per_million(plan.duplicate) {
                self.stats.duplicated += 1;
                self.convey(from, to, message.clone());
            }
        }
        if self.rng.per_million(plan.encode) {
            let copy = testing::carry(CLUSTER, message.clone(), |_| {});
            assert_eq!(copy.as_ref(), Ok(&message), "encoding and decoding changed a message");
            self.stats.encoded += 1;
        }
        self.convey(from, to, message);
    }

    fn convey(&mut self, from: usize, to: usize, message: Message) {
        let plan = self.plan.links;
        let jitter_us = self.rng.around(plan.jitter_us);
        let now_us = self.now_us;
        let link = self.network.link(from, to);
        let mut at_us = now_us + plan.latency_us + link.slow_us + jitter_us;
        if at_us < link.last_us {
            if plan.reorder {
                self.stats.reordered += 1;
            } else {
                at_us = link.last_us;
            }
        }
        link.last_us = link.last_us.max(at_us);
        let link = link.epoch;
        let Some(dialler) = self.network.dialler(from, to, &message.body) else {
            self.stats.cut += 1;
            return;
        };
        if dialler == to {
            self.stats.sent_back += 1;
        }
        let connection = self.network.connection(dialler, from + to - dialler).epoch;
        let process = self.process(from);
        let (directory, token) = (process.directories.own(), process.token);
        let route = Route { dialler, connection, link, directory, token };
        self.queue.push(at_us, SimEvent::Arrive { message, route });
    }

    /// Flips some bits of a frame in transit.
    fn garble(&mut self, from: usize, to: usize, message: Message) {
        let mut bits = [self.rng.next(), self.rng.next(), self.rng.next()];
        let count = self.rng.between(1, 3) as usize;
        let mut damaged = false;
        let read = testing::carry(CLUSTER, message, |bytes| {
            let whole = bytes.clone();
            for bit in &mut bits[..count] {
                let bit = *bit as usize % (bytes.len() * 8);
                bytes[bit / 8] ^= 1 << (bit % 8);
            }
            damaged = *bytes != whole;
        });
        assert!(read.is_err() || !damaged, "a damaged frame was read as {read:?}");
        self.stats.corrupted += 1;
        self.stats.refused += u64::from(read.is_err());
        self.disconnect(from, to);
    }

    /// Breaks the connections between two members, and notifies both.
    pub fn disconnect(&mut self, first: usize, second: usize) {
        for (from, to) in [(first, second), (second, first)] {
            self.network.link(from, to).epoch += 1;
            self.notify_loss(to, from);
        }
    }

    /// Lets a member notice soon that its connection with `peer` broke.
    pub fn notify_loss(&mut self, at: usize, peer: usize) {
        let at_us = self.now_us + self.plan.links.latency_us + self.rng.below(3000);
        let life = self.members[at].life;
        self.queue.push(at_us, SimEvent::Lost { at, life, peer });
    }

    /// Refuses new connections to `at`, and breaks its existing inbound connections. The diallers
    /// notice at once, but `at` notices only after the keepalive timeout.
    pub fn refuse(&mut self, at: usize) {
        for peer in (0..self.members.len()).filter(|peer| *peer != at) {
            let connection = self.network.connection(peer, at);
            connection.refused += 1;
            connection.epoch += 1;
            connection.unnoticed = true;
            let epoch = connection.epoch;
            if self.network.refuses(at, peer) {
                self.notify_loss(peer, at);
            }
            let at_us = self.now_us + self.plan.links.keepalive_us;
            self.queue.push(at_us, SimEvent::Unheard { at, peer, epoch });
        }
    }

    /// Handles the keepalive timeout after which `at` notices a broken inbound connection.
    pub fn notice_breakage(&mut self, at: usize, peer: usize, epoch: u32) {
        let connection = self.network.connection(peer, at);
        if connection.epoch == epoch && std::mem::take(&mut connection.unnoticed) {
            let lost = self.network.refuses(at, peer);
            if lost {
                self.notify_loss(at, peer);
            }
        }
    }

    /// Ends one of the faults that refuse connections to `at`.
    pub fn accept(&mut self, at: usize) {
        for peer in (0..self.members.len()).filter(|peer| *peer != at) {
            let connection = self.network.connection(peer, at);
            connection.refused = connection.refused.saturating_sub(1);
            let is_up = connection.refused == 0;
            // If member `at` had not noticed that its old connection from `peer` broke, it notices
            // now that a new connection arrives.
            if is_up && std::mem::take(&mut connection.unnoticed) {
                self.notify_loss(at, peer);
            }
        }
    }

    /// Schedules the keepalive timeout of `at` for its connection with `peer`.
    pub fn schedule_keepalive(&mut self, at: usize, peer: usize) {
        let at_us = self.now_us + self.plan.links.keepalive_us + self.rng.below(100_000);
        let peer_life = self.members[peer].life;
        self.queue.push(at_us, SimEvent::Silence { at, peer, peer_life });
    }

    /// Delivers a message, if its connection is still up.
    pub fn arrive(&mut self, message: Message, route: Route) {
        let (from, to) = (Self::place(message.from), Self::place(message.to));
        let dialled = from + to - route.dialler;
        let connection = self.network.connection(route.dialler, dialled).epoch;
        let passes = self.network.passes(from, to)
            && self.network.link(from, to).epoch == route.link
            && connection == route.connection
            && !self.network.refuses(route.dialler, dialled);
        if !passes || self.members[to].process.is_none() {
            self.stats.cut += 1;
            return;
        }
        if !self.lets_in(to, from) {
            self.stats.strangers += 1;
            return;
        }
        let certified = self.network.certified;
        let process = self.process(to);
        let known = process.contacts.tokens.get(&message.from);
        let is_proven = certified || known == Some(&route.token.hash());
        match process.check_sender(message.from, Some(route.directory), is_proven) {
            Ok(ClaimCheck::Current | ClaimCheck::Unknown) => {}
            Ok(ClaimCheck::Unproven) => return self.exchange_tokens(to, from),
            Ok(ClaimCheck::Other | ClaimCheck::Unrecorded) => {
                self.stats.old_directories += 1;
                return;
            }
            Err(error) if error.is_full() => return,
            Err(error) => return self.end_by_disk(to, &error),
        }
        let place = to * self.members.len() + from;
        self.network.heard[place] =
            if route.dialler == to { Dialled::Here } else { Dialled::There };
        self.trace(2, to, message.term.0);
        self.print_trace(|| format!("{from} to {to}, in {}: {:?}", message.term, message.body));
        self.give(to, Event::Message(message));
    }

    /// Lets two members dial each other for the first time, so that each learns the other's token.
    pub fn exchange_tokens(&mut self, first: usize, second: usize) {
        for (from, to) in [(first, second), (second, first)] {
            let dialled = &self.members[to];
            let answers = dialled.paused_until_us.is_none()
                && self.network.passes(from, to)
                && !self.network.refuses(from, to);
            let hash = dialled.process.as_ref().map(|process| process.token.hash());
            let hash = hash.filter(|_| answers);
            if let (Some(hash), Some(process)) = (hash, &mut self.members[from].process) {
                process.contacts.tokens.insert(Self::id(to), hash);
            }
        }
    }

    /// Notifies `at` that its connection with `peer` broke.
    pub fn notice_loss(&mut self, at: usize, life: u32, peer: usize) {
        if self.lives(at, life) {
            self.trace(3, at, peer as u64);
            self.give(at, Event::PeerLost(self.members[peer].id));
        }
    }

    /// Handles a keepalive timeout. Notifies `at` that `peer` is lost, unless the peer's process
    /// `peer_life` is still running and reachable. If the peer has restarted, the connections of
    /// its new process stay up.
    pub fn notice_silence(&mut self, at: usize, peer: usize, peer_life: u32) {
        let lives = self.lives(peer, peer_life);
        if lives && self.network.passes(at, peer) && self.network.passes(peer, at) {
            return;
        }
        self.notify_loss(at, peer);
        if lives {
            self.network.link(peer, at).epoch += 1;
            // `peer` notices the break later, when its own keepalive timeout expires.
            let at_us = self.now_us + self.plan.links.keepalive_us + self.rng.below(100_000);
            let lost = SimEvent::Lost { at: peer, life: peer_life, peer: at };
            self.queue.push(at_us, lost);
        }
    }
}
