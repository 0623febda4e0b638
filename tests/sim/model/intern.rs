//! Interns server states and messages, and caches each server's reactions to inputs.
//!
//! Millions of system states are made of only a few thousand different server states and messages,
//! so a system state holds references to them. Their fingerprints are computed once for each
//! permutation of the members. A reaction depends only on the server state and the input, so it too
//! is computed once.

use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, Once};

use raft_node::raft::testing::invariants::{Checked, Violation};
use raft_node::raft::testing::state_encoding::StateEncoder;
use raft_node::raft::{DirectoryId, Message};

use crate::model::bounds::{RequestedChange, Rules};
use crate::model::fingerprint::{self, Fingerprint, Table};
use crate::model::server::{Event, Input, Reaction, Server, react};
use crate::model::sync::MutexExt;

const SHARDS: usize = 64;

/// Maximum number of cached reactions per shard; beyond it the shard's cache is cleared.
const CACHED_REACTIONS_MAX: usize = 100_000;

/// A table split into separately locked shards, so that the search threads can share it.
pub struct Sharded<T>(Vec<Mutex<T>>);

impl<T: Default> Sharded<T> {
    pub fn new() -> Self {
        Self((0..SHARDS).map(|_| Mutex::new(T::default())).collect())
    }

    pub fn with<R>(&self, key: Fingerprint, work: impl FnOnce(&mut T) -> R) -> R {
        let shard = &self.0[(key >> 96) as usize % SHARDS];
        work(&mut shard.locked())
    }
}

/// A server, and its fingerprint under each permutation of member ids.
pub struct Interned {
    pub server: Server,
    pub fingerprints: Vec<Fingerprint>,
}

/// A message in flight, and its fingerprint under each permutation of member ids.
#[derive(Debug)]
pub struct Packet {
    pub message: Message,
    /// The id of the sender's data directory.
    pub directory: DirectoryId,
    pub fingerprints: Vec<Fingerprint>,
}

/// A server's reaction to an input.
pub struct Done {
    pub part: Arc<Interned>,
    pub sent: Vec<Arc<Packet>>,
    pub events: Vec<Event>,
}

type Outcome = Checked<Option<Arc<Done>>>;

pub struct Interner {
    pub rules: Rules,
    parts: Sharded<Table<Arc<Interned>>>,
    packets: Sharded<Table<Arc<Packet>>>,
    done: Sharded<Table<Outcome>>,
}

impl Interner {
    pub fn new(rules: Rules) -> Self {
        let (parts, packets, done) = (Sharded::new(), Sharded::new(), Sharded::new());
        Self { rules, parts, packets, done }
    }

    pub fn part(&self, server: Server) -> Arc<Interned> {
        let print = |names| server.fingerprint(names, &self.rules);
        let key = print(&self.rules.permutations[0]);
        if let Some(part) = self.parts.with(key, |parts| parts.get(&key).cloned()) {
            return part;
        }
        let fingerprints = self.rules.permutations.iter().map(print).collect();
        let part = Arc::new(Interned { server, fingerprints });
        self.parts.with(key, |parts| parts.entry(key).or_insert(part).clone())
    }

    pub fn packet(&self, message: Message, directory: DirectoryId) -> Arc<Packet> {
        let print = |names| {
            let mut out = StateEncoder::new(names, self.rules.ticks);
            out.message(&message);
            out.number(directory.0);
            fingerprint::of(out.list())
        };
        let key = print(&self.rules.permutations[0]);
        if let Some(packet) = self.packets.with(key, |packets| packets.get(&key).cloned()) {
            return packet;
        }
        let fingerprints = self.rules.permutations.iter().map(print).collect();
        let packet = Arc::new(Packet { message, directory, fingerprints });
        self.packets.with(key, |packets| packets.entry(key).or_insert(packet).clone())
    }

    /// Returns the cached or newly computed reaction of server `part` to `input`. A panic counts as
    /// a violation.
    pub fn react(&self, part: &Interned, input: &Input) -> Outcome {
        let key = part.fingerprints[0] ^ self.input_fingerprint(input);
        if let Some(outcome) = self.done.with(key, |done| done.get(&key).cloned()) {
            return outcome;
        }
        let outcome = catch_violation(|| react(&part.server, input, &self.rules)).map(|reaction| {
            reaction.map(|Reaction { server, sent, events }| {
                let directory = server.directory;
                let packet = |message| self.packet(message, directory);
                let sent = sent.into_iter().map(packet).collect();
                Arc::new(Done { part: self.part(server), sent, events })
            })
        });
        self.done.with(key, |done| {
            if done.len() >= CACHED_REACTIONS_MAX {
                done.clear();
            }
            done.insert(key, outcome.clone());
        });
        outcome
    }

    fn input_fingerprint(&self, input: &Input) -> Fingerprint {
        let mut out = StateEncoder::new(&self.rules.permutations[0], self.rules.ticks);
        match input {
            Input::Message(message) => {
                out.number(0);
                out.message(message);
            }
            Input::Timeout => out.number(1),
            Input::Tick => out.number(2),
            Input::Heartbeat => out.number(3),
            Input::Silence => out.number(4),
            Input::Propose => out.number(5),
            Input::Read => out.number(6),
            Input::DiskDone => out.number(7),
            Input::Crash(done) => {
                out.number(8);
                out.number(*done as u64);
            }
            Input::LinkLost(peer) => {
                out.number(9);
                out.member(*peer);
            }
            Input::Transfer(to) => {
                out.number(10);
                out.member(*to);
            }
            Input::Change(change) => {
                out.number(13);
                let (kind, who) = match change {
                    RequestedChange::Add(who) => (0, who),
                    RequestedChange::Promote(who) => (1, who),
                    RequestedChange::Remove(who) => (2, who),
                    RequestedChange::Rejoin(who) => (3, who),
                    RequestedChange::Replace(who, replaced) => (4 + replaced, who),
                };
                out.number(kind);
                out.number(*who);
            }
            Input::Compact => out.number(11),
            Input::LoseDisk => out.number(14),
            Input::Rejoin(term) => {
                out.number(15);
                out.number(term.0);
            }
            Input::SnapshotSent { to, ok, upto } => {
                out.number(12);
                out.member(*to);
                out.number(u64::from(*ok));
                out.number(upto.0);
            }
        }
        fingerprint::of(out.list())
    }
}

thread_local! {
    static QUIET: Cell<bool> = const { Cell::new(false) };
    static PANIC_MESSAGE: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Runs `work`, and converts a panic into a violation without printing it. The core's assertions
/// thereby act as checked properties.
fn catch_violation<T>(work: impl FnOnce() -> Checked<T>) -> Checked<T> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let loud = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if QUIET.get() {
                PANIC_MESSAGE.set(panic.to_string());
            } else {
                loud(panic);
            }
        }));
    });
    QUIET.set(true);
    let result = catch_unwind(AssertUnwindSafe(work));
    QUIET.set(false);
    result.unwrap_or_else(|_| {
        Err(Violation { property: "the core's own assertions hold", detail: PANIC_MESSAGE.take() })
    })
}
