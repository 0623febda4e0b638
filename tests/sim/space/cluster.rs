//! Members with the production handle, server and store. They share a fake log, which is committed
//! and applied at random times. Runs are deterministic, because they use tokio's paused clock.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, RwLock, mpsc as thread_channel};
use std::time::Duration;

use raft_node::handlers::{ResponseMemory, Server};
use raft_node::kv::{Envelope, EventKind, LogPosition, Machine};
use raft_node::node::clock::Watchdog;
use raft_node::node::{
    Applied, Event, Handle, Limits, Member, ProposalReply, ReplyChannels, RequestError, Status,
};
use raft_node::raft::{Index, NodeId, Term};
use tokio::sync::{mpsc, oneshot};

use crate::rng::Rng;

const TICK: Duration = Duration::from_millis(1);

/// The accounted size of a tombstone, without its key.
const TOMBSTONE_BYTES: u64 = 128;

type ReadReply = oneshot::Sender<Result<(), RequestError>>;

struct Node {
    machine: Arc<RwLock<Machine>>,
    requests: mpsc::Receiver<Event<ReplyChannels>>,
    watchdog: Watchdog,
    applied: usize,
    /// The number of ticks until this member applies entries again.
    stall: u64,
    writes: BTreeMap<usize, ProposalReply>,
    reads: VecDeque<(usize, ReadReply)>,
}

/// A reference store that applies each entry when it is committed, independently of the members.
#[derive(Default)]
pub struct Truth {
    machine: Machine,
    /// The size of each revision's tombstones. `peak_bytes` excludes them, because the quota never
    /// refuses a deletion.
    tombstones: BTreeMap<i64, u64>,
    /// The largest size of the data without tombstones.
    pub peak_bytes: u64,
    /// How often an alarm was raised or cleared.
    pub alarm_changes: usize,
}

impl Truth {
    fn apply(&mut self, at: LogPosition, envelope: Envelope) {
        let store = self.machine.store();
        let (before, alarms) = (store.revision(), store.alarms().count());
        let revision = self.machine.apply(at, envelope).unwrap_or(before);
        while !self.machine.compact_step(usize::MAX) {}
        let store = self.machine.store();
        if revision > before {
            let deleted = store.events(revision).filter(|event| event.kind == EventKind::Delete);
            let bytes = deleted.map(|event| TOMBSTONE_BYTES + event.kv.key.len() as u64).sum();
            self.tombstones.insert(revision, bytes);
        }
        self.tombstones = self.tombstones.split_off(&store.compacted_revision());
        self.tombstones.retain(|_, bytes| *bytes > 0);
        let bytes = store.size_in_use_bytes() - self.tombstones.values().sum::<u64>();
        self.peak_bytes = self.peak_bytes.max(bytes);
        self.alarm_changes += usize::from(store.alarms().count() != alarms);
    }
}

struct Log {
    rng: Rng,
    entries: Vec<Envelope>,
    committed: usize,
    /// Ticks until the next commit.
    stall: u64,
    nodes: Vec<Node>,
}

pub struct Cluster {
    pub servers: Vec<Server>,
    pub truth: RefCell<Truth>,
    /// Whether members stall, and calls at a lagging member time out.
    pub has_faults: RefCell<bool>,
    log: RefCell<Log>,
}

fn position(at: usize) -> LogPosition {
    LogPosition { term: 1, index: at as u64 + 1 }
}

impl Cluster {
    /// Creates one member for each quota. The first member leads.
    pub fn new(seed: u64, quotas: &[u64], request_bytes_max: usize) -> Self {
        let id = |at: usize| NodeId::new(at as u64 + 1).expect("ids start at 1");
        let member = |at| Member {
            id: id(at),
            name: String::new(),
            peer_addr: String::new(),
            client_addrs: Vec::new(),
            learner: false,
            replica: false,
        };
        let node = |(at, &quota_bytes)| {
            let (machine, watchdog) = (Arc::<RwLock<Machine>>::default(), Watchdog::new());
            let status = Status { leader_confirmed: at == 0, ..Status::leading(id(at)) };
            let (sender, requests) = mpsc::channel(1 << 16);
            let handle = Handle::new(
                sender,
                tokio::sync::watch::channel(Arc::new(status)).1,
                watchdog.clone(),
                Arc::clone(&machine),
                (0..quotas.len()).map(member).collect(),
                Limits { quota_bytes, request_bytes_max, ..Limits::for_tests() },
            );
            let memory = ResponseMemory::new(1 << 30, thread_channel::sync_channel(0).0);
            let (writes, reads) = (BTreeMap::new(), VecDeque::new());
            let node = Node { machine, requests, watchdog, applied: 0, stall: 0, writes, reads };
            (Server::new(handle, memory), node)
        };
        let (servers, nodes) = quotas.iter().enumerate().map(node).unzip();
        let log =
            Log { rng: Rng::new(seed, 1), entries: Vec::new(), committed: 0, stall: 0, nodes };
        Self { servers, truth: RefCell::default(), has_faults: false.into(), log: log.into() }
    }

    /// Runs the members until the future `clients` completes.
    pub async fn run<T>(&self, clients: impl Future<Output = T>) -> T {
        for server in &self.servers {
            tokio::spawn(server.clone().keep_alarms());
        }
        let replicate = async {
            loop {
                self.tick();
                tokio::time::sleep(TICK).await;
            }
        };
        tokio::select! {
            biased;
            done = clients => done,
            never = replicate => never,
        }
    }

    fn tick(&self) {
        let Log { rng, entries, committed, stall, nodes } = &mut *self.log.borrow_mut();
        let has_faults = *self.has_faults.borrow();
        for node in nodes.iter_mut() {
            node.watchdog.beat();
            while let Ok(event) = node.requests.try_recv() {
                match event {
                    Event::Propose { data, reply } => {
                        node.writes.insert(entries.len(), reply);
                        entries.push(Envelope::decode(&data).expect("a member has encoded it"));
                    }
                    Event::Read { reply } => node.reads.push_back((*committed, reply)),
                    _ => unreachable!("no test sends other requests"),
                }
            }
        }
        let mut is_due = |stall: &mut u64, ticks_max| {
            *stall = stall.saturating_sub(1);
            if *stall == 0 && has_faults && rng.one_in(4) {
                *stall = rng.below(ticks_max);
            }
            *stall == 0
        };
        if is_due(stall, 20) {
            for (at, entry) in entries.iter().enumerate().skip(*committed) {
                self.truth.borrow_mut().apply(position(at), entry.clone());
            }
            *committed = entries.len();
        }
        for node in nodes {
            if is_due(&mut node.stall, 60) {
                node.apply(&entries[..*committed]);
            } else if node.stall % 10 == 0 {
                let late = node.writes.extract_if(..*committed, |_, _| true);
                late.for_each(|(_, reply)| drop(reply.send(Err(RequestError::Timeout))));
            }
        }
    }
}

impl Node {
    fn apply(&mut self, committed: &[Envelope]) {
        let mut machine = self.machine.write().expect("the lock is not poisoned");
        for (at, entry) in committed.iter().enumerate().skip(self.applied) {
            let answer = machine.apply_and_answer(position(at), entry.clone());
            machine.compact_step(128);
            let (index, term) = (Index(position(at).index), Term(1));
            if let Some(reply) = self.writes.remove(&at) {
                drop(reply.send(Ok(Applied { answer, index, term, batch_began: None })));
            }
        }
        machine.compact_step(1000);
        self.applied = committed.len();
        while let Some((_, reply)) = self.reads.pop_front_if(|(index, _)| *index <= self.applied) {
            let _ = reply.send(Ok(()));
        }
    }
}
