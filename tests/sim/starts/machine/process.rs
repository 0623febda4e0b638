//! One running member: the production parts, with a disk whose syncs take a fixed time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use raft_node::config::Config;
use raft_node::kv::Machine;
use raft_node::node::replay::{self, Replayed};
use raft_node::node::survey::{Applicants, Local, Participation, Settings, Survey};
use raft_node::node::{Effect, Engine, EngineConfig, Event, PeerTable};
use raft_node::raft::{
    Body, Entry, Index, Message, NodeId, Payload, Persist, PersistSeq, SnapshotMeta,
};
use raft_node::start::import::{EtcdFiles, Outcome};
use raft_node::start::round::Token;
use raft_node::storage::testing::SimDisk;
use raft_node::storage::{PeerDirectories, SnapshotStore, Wal};
use raft_node::transport::occupancy::Occupancy;

use crate::member::process::CallId;
use crate::starts::store::{self, SOUND, Write, Writes};

use super::volume::Volume;

/// The length of a tick, which is also the delay of every message.
pub const TICK_MS: u64 = 10;

/// A placeholder index that selects the current commit index.
pub const LATEST: Index = Index(u64::MAX);

/// The outputs of one step of a process.
#[derive(Default)]
pub struct Output {
    pub messages: Vec<Message>,
    /// The writes acknowledged to clients, each with its revision.
    pub acknowledged: Vec<(Write, i64)>,
    /// The peers that need a snapshot.
    pub lagging: Vec<NodeId>,
    /// Peers whose connections are to be closed.
    pub replaced: Vec<NodeId>,
    pub is_removed: bool,
}

pub struct Process {
    pub engine: Engine<CallId>,
    pub directories: PeerDirectories<SimDisk>,
    /// Which process is heard as each peer. The survey's process id identifies a process.
    pub occupancies: BTreeMap<NodeId, Occupancy<u64>>,
    pub survey: Survey,
    pub applicants: Applicants,
    pub participation: Participation,
    pub table: PeerTable,
    pub machine: Machine,
    /// The last applied entry, and the members as of that entry.
    pub applied: SnapshotMeta,
    /// The applied entries since the first snapshot.
    pub history: BTreeMap<Index, Entry>,
    pub commands: Writes,
    pub began: u64,
    pub has_had_leader: bool,
    pub role: Role,
    /// The peer whose survey report caused this process to stop, if any.
    pub reporter: Option<Reporter>,
    pub settings: Settings,
    /// The latest survey of each address.
    pub surveys: BTreeMap<String, Surveyed>,
    /// The addresses whose survey hangs, each with the tick of its timeout.
    pub hanging: BTreeMap<String, u64>,
    pub snapshots: SnapshotStore<SimDisk>,
    wal: Wal<SimDisk>,
    syncs: VecDeque<(u64, PersistSeq)>,
}

/// The host whose survey report caused a process to stop.
#[derive(Clone, Copy)]
pub struct Reporter {
    pub host: usize,
    /// Whether this host's report stopped a voter that was serving clients. A report that the host
    /// merely relayed from another member does not count.
    pub stops_serving_voter: bool,
}

/// The result of the latest survey of an address.
pub struct Surveyed {
    pub tick: u64,
    /// The number of surveys of this address so far.
    pub count: u64,
    pub occupant: Option<Occupant>,
    /// The tick at which `occupant` became out of date, because the process at the address or its
    /// state changed.
    pub stale_since: Option<u64>,
}

/// The process at an address, with some fields of its survey report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Occupant {
    pub process: u64,
    pub has_leader: bool,
    pub reached: BTreeSet<NodeId>,
}

/// The results of startup that the running process still needs.
pub struct Role {
    pub token: Option<Token>,
    pub config: Rc<Config>,
    /// etcd's files on the volume. `None` once they have become stale and were moved away.
    pub etcd_files: Option<EtcdFiles<Volume>>,
    /// The id of the cluster that the member's settings would form from empty directories.
    pub plain: Option<u64>,
    pub imported: Option<Outcome>,
}

impl Process {
    pub fn new(
        replayed: Replayed<SimDisk>,
        directories: PeerDirectories<SimDisk>,
        config: EngineConfig,
        settings: Settings,
        role: Role,
        now: u64,
    ) -> Self {
        let Replayed { restored, wal, applied, machine, snapshots, latest_snapshot, .. } = replayed;
        let history = restored.entries.iter().take_while(|entry| entry.id.index <= applied.index);
        let history = history.map(|entry| (entry.id.index, entry.clone())).collect();
        let engine = Engine::new(config, restored, latest_snapshot, 0).waiting();
        let mut process = Self {
            survey: Survey::new(settings.clone(), &engine.view(LATEST)),
            occupancies: BTreeMap::new(),
            applicants: Applicants::default(),
            participation: Participation::Waiting,
            table: PeerTable::default(),
            surveys: BTreeMap::new(),
            hanging: BTreeMap::new(),
            syncs: VecDeque::new(),
            commands: store::writes_in(&machine),
            applied: SnapshotMeta { last: applied, config: replayed.config },
            began: now,
            has_had_leader: false,
            reporter: None,
            settings,
            role,
            engine,
            directories,
            machine,
            history,
            snapshots,
            wal,
        };
        // The transport gets its peer table before it accepts a call.
        for effect in process.engine.flush() {
            process.perform(effect, (now, 0), &mut Output::default());
        }
        process
    }

    pub fn local(&self, probe: Index, now: u64) -> Local {
        Local {
            now_ms: (now - self.began) * TICK_MS,
            log: self.engine.view(probe),
            met: self.directories.met().clone(),
            is_store_unused: self.machine.store().is_unused(),
            revision: self.machine.store().revision(),
        }
    }

    /// Whether the readiness probe would pass.
    pub fn serves(&self) -> bool {
        let engine = &self.engine;
        engine.seen().leader.is_some() && engine.caught_up() && !engine.lacks_data()
    }

    /// Whether the member serves and is a voter.
    pub fn is_ready(&self) -> bool {
        self.serves() && self.engine.raft().membership().is_voter(self.settings.id)
    }

    pub fn has(&self, write: Write) -> bool {
        self.commands.contains(&write)
    }

    /// Asks the survey (the check for conflicting histories) to what extent this member may take
    /// part in Raft, and passes that decision to the engine.
    pub fn follow(&mut self, now: u64) {
        let local = self.local(LATEST, now);
        self.survey.check(&local);
        self.participation = self.survey.participation(&local);
        let floor = self.survey.floor(&local);
        let newcomers = self.survey.newcomers(&local);
        self.engine.handle(Event::Participate { extent: self.participation, floor, newcomers });
    }

    /// Ticks the engine, and performs all pending effects, including those of earlier events.
    pub fn step(&mut self, now: u64, sync_ticks: u64) -> Output {
        let mut output = Output::default();
        self.engine.handle(Event::Tick);
        loop {
            while let Some((_, seq)) = self.syncs.pop_front_if(|(due, _)| *due <= now) {
                self.engine.handle(Event::Persisted { seq });
            }
            let effects = self.engine.flush();
            if effects.is_empty() {
                return output;
            }
            for effect in effects {
                self.perform(effect, (now, sync_ticks), &mut output);
            }
        }
    }

    fn perform(&mut self, effect: Effect<CallId>, (now, sync_ticks): (u64, u64), out: &mut Output) {
        match effect {
            Effect::Send(message) => {
                let campaigns = matches!(message.body, Body::RequestVote { .. });
                let is_following = self.participation == Participation::Following;
                assert!(
                    !(campaigns && is_following),
                    "an empty member campaigns although a peer has data"
                );
                out.messages.push(message);
            }
            Effect::Persist(batch) => {
                self.persist(&batch);
                // Model group commit: if a disk sync is in progress, the batch becomes durable with
                // the next sync.
                let due = self.syncs.front().map_or(now, |(due, _)| *due) + sync_ticks;
                self.syncs.push_back((due, batch.seq));
            }
            Effect::Apply(entries) => {
                for (entry, reply) in entries {
                    let applied = store::apply(&mut self.machine, &entry);
                    out.acknowledged.extend(reply.and(applied));
                    self.commands.extend(applied.map(|(write, _)| write));
                    if let Payload::Config(config) = &entry.payload {
                        self.applied.config.clone_from(config);
                    }
                    self.applied.last = entry.id;
                    self.history.insert(entry.id.index, entry);
                }
                self.report_applied();
            }
            Effect::Restore(meta) => {
                let reader = self.snapshots.take_received().expect("a snapshot was received");
                self.machine =
                    replay::load(reader, || true).expect(SOUND).expect("the snapshot loads fully");
                self.commands = store::writes_in(&self.machine);
                self.applied = meta;
                self.report_applied();
            }
            Effect::Peers(table) => {
                out.replaced.extend(self.directories.set_named(&table.configuration.directories));
                self.table = table;
            }
            Effect::Removed => out.is_removed = true,
            Effect::SendSnapshot { to } => out.lagging.push(to),
            Effect::RemoveReceived(last) => self.snapshots.remove_received(last).expect(SOUND),
            _ => {}
        }
    }

    fn persist(&mut self, batch: &Persist) {
        let received = batch.snapshot.as_ref().map(|meta| self.snapshots.claim(meta).expect(SOUND));
        self.wal.append(batch.hard_state, batch.snapshot.as_ref(), &batch.entries).expect(SOUND);
        self.wal.sync().expect(SOUND);
        if let Some(received) = received {
            self.snapshots.adopt_received(received).expect(SOUND);
        }
    }

    fn report_applied(&mut self) {
        let index = self.applied.last.index;
        self.engine.handle(Event::Applied { index, data_bytes: 0, leases: Vec::new() });
    }
}
