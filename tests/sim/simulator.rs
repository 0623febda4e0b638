//! The simulator: members on simulated disks, a network, clients and a nemesis. One queue of events
//! drives all of them, in simulated time and on one thread.
//!
//! This file contains the state of the simulator and its main loop. The events are handled in
//! `processes` (members and their disks), `network`, `transfers` (snapshots in transfer), `clients`
//! and `nemesis` (faults).

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use harness::checkers::History;
use raft_node::node::workers::applier::Job;
use raft_node::node::workers::persister;
use raft_node::node::{Effect, Event};
use raft_node::raft::{Configuration, Message, NodeId, Role, Term};
use raft_node::storage::Identity;
use raft_node::storage::testing::SimDisk;
use tokio::runtime::Runtime;

use crate::checks::Checker;
use crate::member::Member;
use crate::member::process::{CallId, Process};
use crate::member::service;
use crate::member::transfers::Transfer;
use crate::nemesis::Repair;
use crate::network::{Network, Route};
use crate::plan::{Plan, stream};
use crate::queue::Queue;
use crate::rng::Rng;
use crate::runner::stats::Stats;
use crate::versions::Release;
use crate::workloads::changes::Asked;
use crate::workloads::clients::{Client, Request};
use crate::workloads::leases::{Keeper, Promises};
use crate::workloads::users;
use crate::workloads::watches::{Watch, Watcher};

/// The cluster id of every simulated cluster.
pub const CLUSTER: u64 = 0x51_4d_55_4c_41_54_45_44;

/// A simulated event. `at` is the index of a member. `life` identifies one process of that member,
/// and the event is dropped if that process has ended.
pub enum SimEvent {
    /// The clock of a member ticks.
    Tick { at: usize, life: u32 },
    /// A message arrives, if its connection is still up.
    Arrive { message: Message, route: Route },
    /// A member notices that a connection broke.
    Lost { at: usize, life: u32, peer: usize },
    /// A keepalive timeout expires. The connection is reported as lost if the peer is unreachable.
    Silence { at: usize, peer: usize, peer_life: u32 },
    /// The keepalive timeout expires for an inbound connection that broke at `epoch`.
    Unheard { at: usize, peer: usize, epoch: u32 },
    /// A sync of the log completes.
    Synced { at: usize, life: u32 },
    /// The creation of a spare log segment completes.
    Spare { at: usize, life: u32 },
    /// A log writer that is blocked by a full disk checks for free space.
    CheckDiskSpace { at: usize, life: u32 },
    /// The applier takes a step.
    Applied { at: usize, life: u32 },
    /// The snapshot writer takes a step.
    Saved { at: usize, life: u32 },
    /// A snapshot's next piece arrives.
    Piece { transfer: u64 },
    /// An event is delivered to a member's engine.
    Give { at: usize, life: u32, event: Event<CallId> },
    /// A client's request arrives.
    Request { at: usize, life: u32, call_id: CallId },
    /// A read executes on the store, after its read index was applied.
    Look { at: usize, life: u32, call_id: CallId },
    /// A client sends its next request.
    Wake { client: usize },
    /// A lease client sends its next request.
    Keep { keeper: usize },
    /// A watcher polls its stream.
    LookAtWatch { watcher: usize },
    /// A member's watch hub is notified of new changes.
    Announced { at: usize, life: u32 },
    /// A client's request times out.
    GiveUp { client: usize, call_id: CallId },
    /// The nemesis injects a fault.
    Inject { decision: usize },
    /// A fault ends.
    Repair { repair: Repair, era: u32 },
    /// A member starts.
    Start { at: usize, life: u32 },
    /// A member that lost its disk asks to be readmitted.
    AskToRejoin { at: usize, life: u32 },
    /// A member exits after a graceful shutdown.
    Stopped { at: usize, life: u32 },
}

/// The state of a whole simulation.
pub struct Simulator {
    /// The parameters of the run.
    pub plan: Plan,
    /// The simulated time.
    pub now_us: u64,
    /// The future events.
    pub queue: Queue<SimEvent>,
    /// Random numbers for the network and for timing.
    pub rng: Rng,
    /// Random numbers for the clients.
    pub workload_rng: Rng,
    /// The members.
    pub members: Vec<Member>,
    /// The member whose clients use commands that only a later release understands.
    pub speaks_later: Option<usize>,
    /// The members that were asked to stop, and exit soon.
    pub stopping: BTreeSet<usize>,
    /// The members that an operator has reconfigured with the current member list.
    pub named: BTreeSet<usize>,
    /// The links.
    pub network: Network,
    /// The snapshot transfers in progress, by id.
    pub transfers: BTreeMap<u64, Transfer>,
    /// The pairs (sender, receiver) with a snapshot transfer in progress. The value says whether
    /// another transfer is queued.
    pub lanes: BTreeMap<(usize, usize), bool>,
    /// The number of snapshot transfers so far, which is also the id of the latest.
    pub transfers_begun: u64,
    /// The clients.
    pub clients: Vec<Client>,
    /// Random numbers for users and their administrators.
    pub users_rng: Rng,
    /// The number of administrative requests so far.
    pub administered: u64,
    /// The runtime that provides the servers' timers.
    pub runtime: Runtime,
    /// The lease clients.
    pub keepers: Vec<Keeper>,
    /// Random numbers for the lease clients.
    pub lease_rng: Rng,
    /// The guaranteed and the actual expiry times of the leases.
    pub promises: Promises,
    /// The watchers.
    pub watchers: Vec<Watcher>,
    /// Random numbers for the watchers.
    pub watch_rng: Rng,
    /// Watches that have ended.
    pub watched: Vec<Watch>,
    /// All requests, and their callers.
    pub requests: Vec<Request>,
    /// The clients' history.
    pub history: History,
    /// The invariant checker.
    pub checker: Checker,
    /// The requested changes of the membership.
    pub asked: Vec<Asked>,
    /// When a membership change was last requested or finished.
    pub asked_us: u64,
    /// The event counters.
    pub stats: Stats,
    /// Incremented when all faults are healed. Repairs scheduled in an earlier era are ignored.
    pub era: u32,
    /// Whether the fault phase is over.
    pub healed: bool,
    /// Whether to print a trace.
    pub verbose: bool,
    trace: DefaultHasher,
}

impl Simulator {
    /// Creates the simulation of `plan`, with all initial members about to start.
    pub fn new(plan: Plan, verbose: bool) -> Self {
        let places = plan.places();
        let first = Configuration::of_voters((0..plan.members).map(Self::id));
        let members = (0..places).map(|at| Member {
            id: Self::id(at),
            disk: SimDisk::new(Rng::new(plan.seed, stream::DISK + at as u64).next()),
            process: None,
            life: 0,
            ruined: false,
            damage: None,
            paused_until_us: None,
            held: Vec::new(),
            ticks_missed: 0,
            clock_percent: 100,
            disk_slow: 1,
            disk_hung_until_us: 0,
            power_armed: false,
            led: Term(0),
            retired: false,
            ruined_us: 0,
            disks_lost: 0,
            disks_rebuilt: 0,
            groups: 0,
            release: Release::Present,
        });
        let mut simulator = Self {
            now_us: 0,
            speaks_later: None,
            queue: Queue::new(),
            rng: Rng::new(plan.seed, stream::SIMULATOR),
            workload_rng: Rng::new(plan.seed, stream::CLIENTS),
            members: members.collect(),
            stopping: BTreeSet::new(),
            named: BTreeSet::new(),
            network: Network::new(places),
            transfers: BTreeMap::new(),
            lanes: BTreeMap::new(),
            transfers_begun: 0,
            clients: users::clients(&plan),
            users_rng: Rng::new(plan.seed, stream::USERS + 1),
            administered: 0,
            runtime: service::runtime(),
            keepers: vec![Keeper::default(); plan.keeping.keepers],
            lease_rng: Rng::new(plan.seed, stream::LEASES + 1),
            promises: Promises::default(),
            watchers: (0..plan.watching.watchers).map(|_| Watcher::default()).collect(),
            watch_rng: Rng::new(plan.seed, stream::WATCHES + 1),
            watched: Vec::new(),
            requests: Vec::new(),
            history: History::new(),
            checker: Checker::new(places, &first),
            asked: Vec::new(),
            asked_us: 0,
            stats: Stats::default(),
            era: 0,
            healed: false,
            verbose,
            trace: DefaultHasher::new(),
            plan,
        };
        simulator.begin();
        simulator
    }

    fn begin(&mut self) {
        for at in 0..self.plan.members {
            self.queue.push(self.rng.below(100_000), SimEvent::Start { at, life: 0 });
        }
        for client in 0..self.clients.len() {
            let at_us = self.workload_rng.around(self.plan.workload.pause_us);
            self.queue.push(at_us, SimEvent::Wake { client });
        }
        self.begin_keeping();
        self.begin_watching();
        for (decision, made) in self.plan.decisions.iter().enumerate() {
            self.queue.push(made.at_us, SimEvent::Inject { decision });
        }
    }

    /// Dispatches the next event, if it is due by `until_us`; false if none is.
    pub fn turn(&mut self, until_us: u64) -> bool {
        if self.queue.next_us().is_none_or(|next_us| next_us > until_us) {
            self.now_us = until_us;
            return false;
        }
        let (at_us, what) = self.queue.pop().expect("the queue is not empty");
        assert!(at_us >= self.now_us, "simulated time went backwards");
        self.now_us = at_us;
        self.stats.events += 1;
        self.dispatch(what);
        true
    }

    /// Dispatches the events that are due by `until_us`.
    pub fn run_until(&mut self, until_us: u64) {
        while self.turn(until_us) {}
    }

    /// A hash of the trace, used to check that two runs of one seed are identical.
    pub fn trace_hash(&self) -> u64 {
        self.trace.finish()
    }

    /// Adds an event to the trace hash.
    pub fn trace(&mut self, what: u8, at: usize, detail: u64) {
        (self.now_us, what, at, detail).hash(&mut self.trace);
    }

    /// Prints a line, if a trace is requested.
    pub fn print_trace(&self, what: impl FnOnce() -> String) {
        if self.verbose {
            println!("{:11.6} {}", self.now_us as f64 / 1e6, what());
        }
    }

    /// Whether the process of member `at` with the incarnation number `life` is still running.
    pub fn lives(&self, at: usize, life: u32) -> bool {
        self.members[at].life == life && self.members[at].process.is_some()
    }

    /// The process of member `at`, which must be running.
    pub fn process(&mut self, at: usize) -> &mut Process {
        self.members[at].process.as_mut().expect("the member is running")
    }

    /// The running members.
    pub fn up(&self) -> impl Iterator<Item = (usize, &Process)> {
        let members = self.members.iter().enumerate();
        members.filter_map(|(at, member)| member.process.as_ref().map(|process| (at, process)))
    }

    /// The running leader in the highest term, if there is one.
    pub fn leader(&self) -> Option<usize> {
        self.up()
            .filter(|(_, process)| process.engine.seen().role == Role::Leader)
            .max_by_key(|(_, process)| process.engine.seen().term)
            .map(|(at, _)| at)
    }

    /// A member's initial configuration; empty for a member that joins later.
    pub fn first_members(&self, at: usize) -> Configuration {
        let first = if at < self.plan.members { self.plan.members } else { 0 };
        Configuration::of_voters((0..first).map(Self::id))
    }

    /// The identity of a machine's data directory.
    pub fn identity(&self, at: usize) -> Identity {
        Identity { cluster_id: CLUSTER, node_id: self.members[at].id }
    }

    /// The id of a machine.
    pub fn id(at: usize) -> NodeId {
        NodeId::new(at as u64 + 1).expect("ids start at 1")
    }

    /// The index of the member `id`.
    pub fn place(id: NodeId) -> usize {
        id.get() as usize - 1
    }

    fn dispatch(&mut self, what: SimEvent) {
        let Some(what) = self.hold(what) else { return };
        match what {
            SimEvent::Tick { at, life } => self.tick(at, life),
            SimEvent::Arrive { message, route } => self.arrive(message, route),
            SimEvent::Lost { at, life, peer } => self.notice_loss(at, life, peer),
            SimEvent::Silence { at, peer, peer_life } => self.notice_silence(at, peer, peer_life),
            SimEvent::Unheard { at, peer, epoch } => self.notice_breakage(at, peer, epoch),
            SimEvent::Synced { at, life } => self.synced(at, life),
            SimEvent::Spare { at, life } => self.spare_made(at, life),
            SimEvent::CheckDiskSpace { at, life } => self.check_disk_space(at, life),
            SimEvent::Applied { at, life } => self.apply(at, life),
            SimEvent::Saved { at, life } => self.save(at, life),
            SimEvent::Piece { transfer } => self.piece(transfer),
            SimEvent::Give { at, life, event } => {
                if self.lives(at, life) {
                    self.give(at, event);
                }
            }
            SimEvent::Request { at, life, call_id } => self.request(at, life, call_id),
            SimEvent::Look { at, life, call_id } => self.look(at, life, call_id),
            SimEvent::Wake { client } => self.wake(client),
            SimEvent::Keep { keeper } => self.keep(keeper),
            SimEvent::LookAtWatch { watcher } => self.look_at_watch(watcher),
            SimEvent::Announced { at, life } => self.announced(at, life),
            SimEvent::GiveUp { client, call_id } => self.give_up(client, call_id),
            SimEvent::Inject { decision } => self.inject(decision),
            SimEvent::Repair { repair, era } => {
                if era == self.era {
                    self.repair(repair);
                }
            }
            SimEvent::AskToRejoin { at, life } => self.ask_to_rejoin(at, life),
            SimEvent::Start { at, life } => self.start(at, life),
            SimEvent::Stopped { at, life } => self.stopped(at, life),
        }
    }

    /// Holds back an event for a paused process; returns any other event.
    fn hold(&mut self, what: SimEvent) -> Option<SimEvent> {
        let (at, life) = match &what {
            SimEvent::Arrive { message, .. } => {
                let at = Self::place(message.to);
                (at, self.members[at].life)
            }
            SimEvent::Lost { at, life, .. }
            | SimEvent::Synced { at, life }
            | SimEvent::Spare { at, life }
            | SimEvent::CheckDiskSpace { at, life }
            | SimEvent::Applied { at, life }
            | SimEvent::Saved { at, life }
            | SimEvent::Give { at, life, .. }
            | SimEvent::Request { at, life, .. }
            | SimEvent::Look { at, life, .. }
            | SimEvent::Announced { at, life }
            | SimEvent::Stopped { at, life } => (*at, *life),
            SimEvent::Tick { .. }
            | SimEvent::Silence { .. }
            | SimEvent::Unheard { .. }
            | SimEvent::Piece { .. }
            | SimEvent::Wake { .. }
            | SimEvent::Keep { .. }
            | SimEvent::LookAtWatch { .. }
            | SimEvent::GiveUp { .. }
            | SimEvent::Inject { .. }
            | SimEvent::Repair { .. }
            | SimEvent::AskToRejoin { .. }
            | SimEvent::Start { .. } => return Some(what),
        };
        let member = &mut self.members[at];
        if member.paused_until_us.is_none() {
            return Some(what);
        }
        if member.life == life && member.held.len() < HELD_MAX {
            member.held.push(what);
        }
        None
    }

    /// Resumes a paused process. Like the production driver, the process handles finished work,
    /// peer messages, client requests and missed ticks in that order, and then flushes. Half of the
    /// time the ticks come first instead, as if the peers' messages were still in the sockets.
    pub fn resume(&mut self, at: usize) {
        let member = &mut self.members[at];
        member.paused_until_us = None;
        let mut held = std::mem::take(&mut member.held);
        held.sort_by_key(|what| match what {
            SimEvent::Arrive { .. } | SimEvent::Lost { .. } | SimEvent::Give { .. } => 1,
            SimEvent::Request { .. } => 2,
            _ => 0,
        });
        let ticks = std::mem::take(&mut member.ticks_missed);
        let life = member.life;
        let Some(process) = &mut member.process else { return };
        process.turning = true;
        let ticks = process.sleep_through(ticks);
        if self.rng.one_in(2) {
            self.burst(at, life, ticks);
            for what in held {
                self.dispatch(what);
            }
            return;
        }
        for what in held {
            self.dispatch(what);
        }
        self.burst(at, life, ticks);
    }

    /// Delivers `ticks` ticks at once, with the same upper limit as the production clock.
    pub fn burst(&mut self, at: usize, life: u32, ticks: u32) {
        if !self.lives(at, life) {
            return;
        }
        for late in (0..ticks.min(self.plan.election_ticks_max + 1)).rev() {
            let tick = if late == 0 { Event::Tick } else { Event::LateTick };
            self.process(at).engine.handle(tick);
        }
        self.act(at);
        self.tick_log(at, life);
    }

    fn tick(&mut self, at: usize, life: u32) {
        if !self.lives(at, life) {
            return;
        }
        let member = &mut self.members[at];
        let next_us = self.now_us + self.plan.tick_us * 100 / member.clock_percent;
        self.queue.push(next_us, SimEvent::Tick { at, life });
        if member.paused_until_us.is_some() {
            member.ticks_missed += 1;
            return;
        }
        if self.process(at).tick() {
            self.act(at);
            self.tick_log(at, life);
        }
        if self.lives(at, life) {
            self.follow_priority(at);
        }
    }

    /// Delivers an event to a running member. Its effects are performed now, or batched with those
    /// of later events.
    pub fn give(&mut self, at: usize, event: Event<CallId>) {
        let process = self.process(at);
        process.take(event);
        if process.turning || self.rng.per_million(self.plan.pace.coalesce) {
            return;
        }
        self.act(at);
    }

    /// Flushes a member's engine, and performs the resulting effects.
    pub fn act(&mut self, at: usize) {
        let life = self.members[at].life;
        self.process(at).turning = false;
        let mut again = true;
        while again {
            again = false;
            let effects = self.process(at).engine.flush();
            let engine = &self.members[at].process.as_ref().expect("the member is running").engine;
            self.checker.observe(at, engine);
            for effect in effects {
                again |= self.perform(at, effect);
                if !self.lives(at, life) {
                    return;
                }
            }
        }
        self.check_peer_table(at);
        self.note_rebuilt(at);
        let process = self.members[at].process.as_mut().expect("the member is running");
        process.idle_ticks = process.engine.idle_ticks();
        self.checker.acted(at, process.engine.raft());
    }

    /// Performs one effect of a member. Returns true if the effect completed inline, so that the
    /// engine must be flushed again.
    fn perform(&mut self, at: usize, effect: Effect<CallId>) -> bool {
        match effect {
            Effect::Send(message) => {
                self.checker.sends(at, &message);
                self.send(message);
            }
            Effect::Persist(batch) => return self.persist(at, batch),
            Effect::Apply(entries) => {
                for (entry, _) in &entries {
                    self.checker.applies(at, entry);
                    self.note_expiry(entry);
                }
                return self.submit(at, Job::Apply(entries));
            }
            Effect::Restore(meta) => {
                self.stats.snapshots_installed += 1;
                return self.submit(at, Job::Restore(Box::new(meta)));
            }
            Effect::RemoveReceived(last) => self.write(at, persister::Job::RemoveReceived(last)),
            Effect::SaveSnapshot => return self.submit(at, Job::SaveSnapshot),
            Effect::SendSnapshot { to } => self.send_snapshot(at, Self::place(to)),
            Effect::ReadReady(calls) => {
                for call_id in calls {
                    self.may_read(at, call_id);
                }
            }
            Effect::LeaseTimes(call_id, times) => self.lease_kept(at, call_id, &times),
            Effect::TransferDone(call_id) => self.settle(at, call_id),
            Effect::ChangeDone(call_id) => self.change_done(at, call_id),
            Effect::Peers(table) => self.set_peer_table(at, table),
            Effect::Removed => self.retire(at),
            Effect::Fail(call_id, why) => self.failed(at, call_id.into_inner(), why),
            // A message of this network arrives whole or not at all.
            Effect::MeasureDelivery(_) | Effect::Notice(_) => {}
            Effect::SoftState(soft_state) => {
                let engine =
                    &self.members[at].process.as_ref().expect("the member is running").engine;
                self.checker.soft_state(at, soft_state, engine);
                self.trace(1, at, soft_state.term.0);
                self.print_trace(|| format!("member {at}: {soft_state:?}"));
            }
        }
        false
    }
}

/// Maximum number of events held for a paused process; the rest is lost, as when buffers are full.
const HELD_MAX: usize = 2000;
