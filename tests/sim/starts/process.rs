//! One running member: the production parts, with a disk whose syncs take a fixed time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use raft_node::node::replay::{self, Replayed};
use raft_node::node::survey::{Local, Participation, Settings, Survey};
use raft_node::node::{Effect, Event, PeerTable, Replica, ReplicaConfig};
use raft_node::raft::{
    Body, DirectoryId, Entry, EntryId, HardState, Index, Message, NodeId, Payload, PersistSeq,
};
use raft_node::storage::testing::SimDisk;
use raft_node::storage::{self, Identity, Options, PeerDirectories, Wal};

use crate::member::process::CallId;

/// The length of a tick, which is also the delay of every message.
pub const TICK_MS: u64 = 10;

/// Stands for the commit index, whatever that is.
pub const LATEST: Index = Index(u64::MAX);

/// What a process did in a step.
#[derive(Default)]
pub struct Output {
    pub messages: Vec<Message>,
    pub acknowledged: Vec<Bytes>,
    /// Peers whose connections are to be closed.
    pub replaced: Vec<NodeId>,
    pub is_removed: bool,
}

pub struct Process {
    pub replica: Replica<CallId>,
    pub directories: PeerDirectories<SimDisk>,
    pub survey: Survey,
    pub participation: Participation,
    pub table: PeerTable,
    /// The applied entries, from the first on, with their commands.
    pub history: Vec<(EntryId, Option<Bytes>)>,
    pub commands: BTreeSet<Bytes>,
    pub began: u64,
    /// Its cluster began with the data of a backup.
    pub has_backup: bool,
    pub settings: Settings,
    /// When each address is surveyed next, and the entry to compare then.
    pub surveys: BTreeMap<String, (u64, Index)>,
    wal: Wal<SimDisk>,
    syncs: VecDeque<(u64, PersistSeq)>,
}

/// Opens `disk` as production does.
pub fn replay(
    disk: &SimDisk,
    identity: Identity,
    options: Options,
    first: &raft_node::raft::Configuration,
) -> Replayed<SimDisk> {
    let mut replayed =
        replay::replay(disk, options, identity, first, 1 << 30).expect("a sound disk");
    let rejoined = storage::rejoined(disk).expect("a sound disk");
    replayed.restored.rejoined_in = rejoined.map(|rejoined| rejoined.term);
    replayed
}

/// Production begins the forced cluster with a snapshot of this configuration. Processes here keep
/// their whole log, so an entry stands for the snapshot.
pub fn continue_alone(replayed: &mut Replayed<SimDisk>, id: NodeId, directory: DirectoryId) {
    let first = replayed.next_alone();
    let mut config = replayed.restored.membership().alone(id);
    config.directories.insert(id, directory);
    let entry = Entry { id: first, payload: Payload::Config(Box::new(config)) };
    let hard_state = HardState { term: first.term, vote: None, commit: first.index };
    replayed.wal.append(hard_state, None, &[entry]).expect("a sound disk");
    replayed.wal.sync().expect("a sound disk");
}

fn summary(entry: &Entry) -> (EntryId, Option<Bytes>) {
    match &entry.payload {
        Payload::Command(proposal) => (entry.id, Some(proposal.data.clone())),
        Payload::Noop | Payload::Config(_) => (entry.id, None),
    }
}

impl Process {
    pub fn new(
        replayed: Replayed<SimDisk>,
        directories: PeerDirectories<SimDisk>,
        config: ReplicaConfig,
        settings: Settings,
        now: u64,
    ) -> Self {
        let Replayed { restored, wal, applied, .. } = replayed;
        let history: Vec<_> =
            restored.entries.iter().take(applied.index.0 as usize).map(summary).collect();
        let replica = Replica::new(config, restored, Index(0), 0).waiting();
        Self {
            survey: Survey::new(settings.clone(), &replica.view(LATEST)),
            participation: Participation::Waiting,
            table: PeerTable::default(),
            surveys: BTreeMap::new(),
            syncs: VecDeque::new(),
            commands: history.iter().filter_map(|(_, command)| command.clone()).collect(),
            began: now,
            has_backup: false,
            settings,
            replica,
            directories,
            history,
            wal,
        }
    }

    pub fn local(&self, probe: Index, now: u64) -> Local {
        Local {
            now_ms: (now - self.began) * TICK_MS,
            log: self.replica.view(probe),
            met: self.directories.met().clone(),
            is_store_unused: !self.has_backup && self.commands.is_empty(),
        }
    }

    /// Whether the readiness probe would pass.
    pub fn is_ready(&self) -> bool {
        let (replica, raft) = (&self.replica, self.replica.raft());
        replica.seen().leader.is_some()
            && replica.caught_up()
            && !replica.lacks_data()
            && raft.membership().is_voter(raft.id())
    }

    pub fn has(&self, command: &Bytes) -> bool {
        self.commands.contains(command)
    }

    /// Passes on to the replica what has been decided so far.
    pub fn follow(&mut self, now: u64) {
        let local = self.local(LATEST, now);
        self.survey.check(&local);
        self.participation = self.survey.participation(&local);
        let (floor, newcomers) = (self.survey.floor(&local), self.survey.newcomers(&local));
        self.replica.handle(Event::Participate { extent: self.participation, floor, newcomers });
    }

    /// A tick, and everything that follows from it and from the events before it.
    pub fn step(&mut self, now: u64, sync_ticks: u64) -> Output {
        let mut output = Output::default();
        self.replica.handle(Event::Tick);
        loop {
            while let Some((_, seq)) = self.syncs.pop_front_if(|(due, _)| *due <= now) {
                self.replica.handle(Event::Persisted { seq });
            }
            let effects = self.replica.flush();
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
                assert!(!(campaigns && is_following), "an empty member campaigns beside data");
                out.messages.push(message);
            }
            Effect::Persist(batch) => {
                self.wal.append(batch.hard_state, None, &batch.entries).expect("a sound disk");
                self.wal.sync().expect("a sound disk");
                // Group commit: a batch joins the sync that follows the one in progress.
                let due = self.syncs.front().map_or(now, |(due, _)| *due) + sync_ticks;
                self.syncs.push_back((due, batch.seq));
            }
            Effect::Apply(entries) => {
                for (entry, reply) in entries {
                    let (id, command) = summary(&entry);
                    out.acknowledged.extend(reply.and(command.clone()));
                    self.commands.extend(command.clone());
                    self.history.push((id, command));
                }
                let index = Index(self.history.len() as u64);
                self.replica.handle(Event::Applied { index, data_bytes: 0, leases: Vec::new() });
            }
            Effect::Peers(table) => {
                out.replaced.extend(self.directories.set_named(&table.configuration.directories));
                self.table = table;
            }
            Effect::Removed => out.is_removed = true,
            Effect::Restore(_) | Effect::SaveSnapshot | Effect::SendSnapshot { .. } => {
                unreachable!("the whole log stays in memory")
            }
            _ => {}
        }
    }
}
