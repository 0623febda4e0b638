//! The parts of one running member, and the work that is queued for each.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, RwLock};
use std::time::Duration;

use raft_node::handlers::{Hub, WatchLimits};
use raft_node::kv::Machine;
use raft_node::node::clock::Watchdog;
use raft_node::node::replay::Replayed;
use raft_node::node::workers::applier::{Applier, Batch};
use raft_node::node::workers::persister::{self, Persister};
use raft_node::node::workers::snapshotter::{self, Saving};
use raft_node::node::workers::staging::Staging;
use raft_node::node::{
    Engine, EngineConfig, Event, Handle, Limits, PeerTable, Replies, ReplyChannels, Status,
    StoreGate,
};
use raft_node::raft::peer_claim::{Claim, ClaimCheck};
use raft_node::raft::{DirectoryId, Index, NodeId, SnapshotMeta};
use raft_node::storage::testing::SimDisk;
use raft_node::storage::{self, PeerDirectories, SnapshotStore, SpareJob};
use raft_node::telemetry::metrics::Metrics;
use raft_node::transport::{AddressToken, TokenHash};
use tokio::sync::mpsc;

use crate::member::service::Service;
use crate::member::workers::{LogWriter, StateOwner};
use crate::sites::PriorityState;

/// Identifies a call: an index into the simulator's list of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallId(pub usize);

impl Replies for CallId {
    type Proposal = Self;
    type Done = Self;
    type LeaseTimes = Self;
}

/// A member's peers, as its transport tracks them.
#[derive(Clone, Debug, Default)]
pub struct Contacts {
    /// The peers to dial, with their addresses, and the removed members to refuse.
    pub table: PeerTable,
    /// Members outside `table` that dialled this member. Their messages are accepted and answered.
    pub callers: BTreeSet<NodeId>,
    /// The address at which this member last reached each peer.
    pub reached: BTreeMap<NodeId, String>,
    /// The hash of each peer's token, as it was learned by dialling the peer.
    pub tokens: BTreeMap<NodeId, TokenHash>,
}

/// The parts of a running member.
#[expect(clippy::struct_excessive_bools, reason = "each says whether one part is busy")]
pub struct Process {
    /// The member's peers.
    pub contacts: Contacts,
    /// The token that proves that this member owns its address. It is presented to dialled peers.
    pub token: AddressToken,
    /// The known directory ids of this member and its peers.
    pub directories: PeerDirectories<SimDisk>,
    /// The engine, which contains the Raft core.
    pub engine: Engine<CallId>,
    /// The state machine.
    pub machine: Arc<RwLock<Machine>>,
    /// The snapshot files.
    pub snapshots: SnapshotStore<SimDisk>,
    /// The log writer.
    pub persister: LogWriter,
    /// The server for client requests.
    pub service: Service,
    /// The watch hub of this member.
    pub hub: Hub,
    /// Whether a notification of the watch hub is scheduled.
    pub announced: bool,
    /// The log writer's queue.
    pub writes: VecDeque<persister::Job<SimDisk>>,
    /// Whether a sync is in progress.
    pub syncing: bool,
    /// Whether a free space check is scheduled for the blocked log writer.
    pub checking_space: bool,
    /// The pending job that creates a spare log segment.
    pub spare: Option<SpareJob<SimDisk>>,
    /// The applier, which owns the state machine.
    pub applier: StateOwner,
    /// The batch being applied.
    pub batch: Option<Batch<CallId>>,
    /// Whether a step of the applier is scheduled.
    pub applying: bool,
    /// Snapshots to be written.
    pub to_save: VecDeque<snapshotter::Job>,
    /// The snapshot that is being written.
    pub saving: Option<(SnapshotMeta, Saving<SimDisk>)>,
    /// Whether a snapshot is being received.
    pub receiving: bool,
    /// Requests that were not answered yet.
    pub open: BTreeSet<CallId>,
    /// Whether the driver is batching events, and defers its flush.
    pub turning: bool,
    /// The number of upcoming ticks that have no effect, according to the engine.
    pub idle_ticks: u32,
    /// The state of the leader priority task.
    pub priority_state: PriorityState,
}

impl Process {
    /// Delivers a tick, and returns whether it may have effects. Idle ticks have none.
    pub fn tick(&mut self) -> bool {
        self.engine.handle(Event::Tick);
        let Some(left) = self.idle_ticks.checked_sub(1) else { return true };
        self.idle_ticks = left;
        let effects = self.engine.flush();
        assert!(effects.is_empty(), "an idle tick had effects: {effects:?}");
        false
    }

    /// Delivers up to `ticks` ticks, but only those that the engine has declared to have no effect.
    /// Returns the number of undelivered ticks. Call this before delivering any other event.
    pub fn sleep_through(&mut self, ticks: u32) -> u32 {
        let slept = ticks.min(std::mem::take(&mut self.idle_ticks));
        (0..slept).for_each(|_| self.engine.handle(Event::Tick));
        ticks - slept
    }

    /// Passes an event to the engine, as the driver does.
    pub fn take(&mut self, event: Event<CallId>) {
        match &event {
            Event::Applied { .. } => self.applier.done(),
            Event::Persisted { seq } => self.persister.done(*seq),
            _ => {}
        }
        self.idle_ticks = 0;
        self.engine.handle(event);
    }

    /// The index of the last applied entry.
    pub fn applied(&self) -> Index {
        self.applier.lock().applied.index
    }

    /// Builds a member from its replayed disk.
    pub fn new(
        replayed: Replayed<SimDisk>,
        directories: PeerDirectories<SimDisk>,
        config: EngineConfig,
        watch_limits: WatchLimits,
    ) -> Self {
        let (id, seed) = (config.raft.id, config.raft.seed);
        let leases = replayed.machine.store().leases().collect();
        // Vary the limit, so that a received snapshot always, sometimes or never fits in memory
        // beside the old state.
        let staging_limit = [None, Some(20_000), Some(0)][(seed % 3) as usize];
        let staging = Staging::beside(&replayed.machine, staging_limit);
        let machine = Arc::new(RwLock::new(replayed.machine));
        let engine =
            Engine::new(config, replayed.restored, replayed.latest_snapshot, replayed.log_bytes)
                .with_leases(leases);
        let metrics = Arc::new(Metrics::new());
        let applier = Applier {
            gate: StoreGate::default(),
            machine: Arc::clone(&machine),
            applied: replayed.applied,
            config: replayed.config,
            snapshots: replayed.snapshots.clone(),
            metrics: Arc::clone(&metrics),
            revisions: tokio::sync::watch::Sender::default(),
            halted: None,
            leases: Vec::new(),
            feed: None,
            staging,
        };
        let persister = Persister::new(replayed.wal, replayed.snapshots.clone());
        // A capacity of 1 suffices, because an operation sends one request at a time.
        let (requests, inbox) = mpsc::channel(1);
        let handle = handle_of(id, Arc::clone(&machine), requests);
        Self {
            contacts: Contacts::default(),
            token: AddressToken::new(seed.into()),
            directories,
            engine,
            hub: Hub::new(handle.clone(), watch_limits),
            service: Service::new(handle, inbox),
            announced: false,
            machine,
            persister: LogWriter::new(persister, metrics),
            snapshots: replayed.snapshots,
            writes: VecDeque::new(),
            syncing: false,
            checking_space: false,
            spare: None,
            applier: StateOwner::new(applier),
            batch: None,
            applying: false,
            to_save: VecDeque::new(),
            saving: None,
            receiving: false,
            open: BTreeSet::new(),
            turning: false,
            idle_ticks: 0,
            priority_state: PriorityState::default(),
        }
    }

    /// Checks a caller that claims to be `peer` with the data directory `directory`. `is_proven`
    /// says whether a certificate or a token has authenticated the caller.
    pub fn check_sender(
        &mut self,
        peer: NodeId,
        directory: Option<DirectoryId>,
        is_proven: bool,
    ) -> Result<ClaimCheck, storage::Error> {
        let is_member = self.contacts.table.peers.contains_key(&peer);
        self.directories.verify(&Claim { id: peer, directory, is_member, is_proven })
    }

    /// Writes the queued jobs to the log as one group.
    pub fn write_group(&mut self) -> Result<(), storage::Error> {
        let mut persister = self.persister.lock();
        while !persister.is_full()
            && let Some(job) = self.writes.pop_front()
        {
            persister.take(job)?;
        }
        persister.take_held()
    }

    /// Creates a job for a spare segment if the log needs one. Returns whether a job was created.
    pub fn want_spare(&mut self, now_us: u64) -> bool {
        if self.spare.is_none() {
            self.spare = self.persister.lock().spare_job(Duration::from_micros(now_us));
            return self.spare.is_some();
        }
        false
    }
}

/// A handle that reads the store, and sends its requests for the engine to `requests`.
fn handle_of(
    id: NodeId,
    machine: Arc<RwLock<Machine>>,
    requests: mpsc::Sender<Event<ReplyChannels>>,
) -> Handle {
    let status = tokio::sync::watch::channel(Arc::new(Status::leading(id))).1;
    let limits = Limits {
        request_bytes_max: 1 << 20,
        quota_bytes: 1 << 30,
        request_timeout: Duration::from_secs(7),
    };
    Handle::new(requests, status, Watchdog::new(), machine, Vec::new(), limits)
}
