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

/// The name of every simulated cluster.
pub const CLUSTER: u64 = 0x51_4d_55_4c_41_54_45_44;

/// A simulated event. An event of a process carries its `life`, and is dropped when that life ends.
pub enum SimEvent {
    /// The clock of a member ticks.
    Tick { at: usize, life: u32 },
    /// A message arrives, if its connection is still up.
    Arrive { message: Message, route: Route },
    /// A member notices that a connection broke.
    Lost { at: usize, life: u32, peer: usize },
    /// A keepalive timeout: the connection is declared dead, if it really is.
    Silence { at: usize, peer: usize, peer_life: u32 },
    /// Nothing was heard over a connection that a peer dialled, and that broke at this epoch.
    Unheard { at: usize, peer: usize, epoch: u32 },
    /// The log's sync ends.
    Synced { at: usize, life: u32 },
    /// A blank segment is made.
    Spare { at: usize, life: u32 },
    /// A log writer that waits for free space checks whether there is some.
    CheckDiskSpace { at: usize, life: u32 },
    /// The owner of the state machine takes a step.
    Applied { at: usize, life: u32 },
    /// The snapshot writer takes a step.
    Saved { at: usize, life: u32 },
    /// A snapshot's next piece arrives.
    Piece { transfer: u64 },
    /// A part of a member has an event for its engine.
    Give { at: usize, life: u32, event: Event<CallId> },
    /// A client's request arrives.
    Request { at: usize, life: u32, call_id: CallId },
    /// A read that may proceed executes on the store.
    Look { at: usize, life: u32, call_id: CallId },
    /// A client has something to do.
    Wake { client: usize },
    /// A keeper of a lease has something to do.
    Keep { keeper: usize },
    /// A watcher looks at its stream.
    LookAtWatch { watcher: usize },
    /// A member's watch hub is notified of new changes.
    Announced { at: usize, life: u32 },
    /// A client stops waiting.
    GiveUp { client: usize, call_id: CallId },
    /// The nemesis injects a fault.
    Inject { decision: usize },
    /// A fault ends.
    Repair { repair: Repair, era: u32 },
    /// A member starts.
    Start { at: usize, life: u32 },
    /// A member whose disk is lost asks to be taken back.
    AskToRejoin { at: usize, life: u32 },
    /// A member that was asked to stop ends.
    Stopped { at: usize, life: u32 },
}

/// Injected disk damage that the member must detect.
#[derive(Clone, Copy, Debug)]
pub struct Damage {
    /// The disk operation at which it happens, if it is deferred.
    pub operation: Option<u64>,
    /// The number of groups synced when it happened.
    pub groups_then: Option<u64>,
}

/// One member: its disk, which survives, and its process, which may not.
pub struct Member {
    /// Its id.
    pub id: NodeId,
    /// Its disk.
    pub disk: SimDisk,
    /// Its process, if it runs.
    pub process: Option<Process>,
    /// Counts starts and ends.
    pub life: u32,
    /// Its disk is damaged or empty, and the cluster has not readmitted it yet.
    pub ruined: bool,
    /// The damage injected into its disk.
    pub damage: Option<Damage>,
    /// The end of its pause.
    pub paused_until_us: Option<u64>,
    /// The events held back during the pause.
    pub held: Vec<SimEvent>,
    /// Ticks that it missed.
    pub ticks_missed: u32,
    /// The rate of its clock, in percent.
    pub clock_percent: u64,
    /// The factor by which syncs are slowed.
    pub disk_slow: u64,
    /// No sync completes before this time.
    pub disk_hung_until_us: u64,
    /// The power fails at an upcoming disk operation.
    pub power_armed: bool,
    /// The term in which it last spoke as a leader.
    pub led: Term,
    /// It was told that it was removed, and stopped.
    pub retired: bool,
    /// When its disk was found damaged.
    pub ruined_us: u64,
    /// How often its directory was lost, or damaged.
    pub disks_lost: u64,
    /// How often it was fully rebuilt.
    pub disks_rebuilt: u64,
    /// Groups synced, over all lives.
    pub groups: u64,
    /// The release that it runs.
    pub release: Release,
}

/// The state of a whole simulation.
pub struct Simulator {
    /// The parameters of the run.
    pub plan: Plan,
    /// The time.
    pub now_us: u64,
    /// The future events.
    pub queue: Queue<SimEvent>,
    /// For the network and for timing.
    pub rng: Rng,
    /// For the clients.
    pub workload_rng: Rng,
    /// The members.
    pub members: Vec<Member>,
    /// The clients of this member use commands that only a later release understands.
    pub speaks_later: Option<usize>,
    /// The members that were asked to stop, and exit soon.
    pub stopping: BTreeSet<usize>,
    /// The members whose operators have named the current members.
    pub named: BTreeSet<usize>,
    /// The links.
    pub network: Network,
    /// Snapshots in transfer, and the lanes (from, to) that they occupy. A lane's value says
    /// whether another snapshot is queued.
    pub transfers: BTreeMap<u64, Transfer>,
    /// Lanes in use.
    pub lanes: BTreeMap<(usize, usize), bool>,
    /// Numbers transfers.
    pub transfers_begun: u64,
    /// The clients.
    pub clients: Vec<Client>,
    /// For users and those who administer them.
    pub users_rng: Rng,
    /// The number of administrative requests so far.
    pub administered: u64,
    /// For the timers of servers.
    pub runtime: Runtime,
    /// The keepers of leases.
    pub keepers: Vec<Keeper>,
    /// For the keepers.
    pub lease_rng: Rng,
    /// The guarantees given to the keepers.
    pub promises: Promises,
    /// The watchers.
    pub watchers: Vec<Watcher>,
    /// For the watchers.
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
    /// When the last one was asked for.
    pub asked_us: u64,
    /// Counts.
    pub stats: Stats,
    /// Repairs scheduled in an earlier era are ignored: those faults have already ended.
    pub era: u32,
    /// No more faults are injected.
    pub healed: bool,
    /// Whether to print a trace.
    pub verbose: bool,
    trace: DefaultHasher,
}

impl Simulator {
    /// The run of `plan`, with all members about to start.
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
        let (at_us, what) = self.queue.pop().expect("the next was just seen");
        assert!(at_us >= self.now_us, "time goes on");
        self.now_us = at_us;
        self.stats.events += 1;
        self.dispatch(what);
        true
    }

    /// Dispatches the events that are due by `until_us`.
    pub fn run_until(&mut self, until_us: u64) {
        while self.turn(until_us) {}
    }

    /// A hash of the trace: equal for two runs of one seed only if they were identical.
    pub fn trace_hash(&self) -> u64 {
        self.trace.finish()
    }

    /// Puts something into the trace.
    pub fn trace(&mut self, what: u8, at: usize, detail: u64) {
        (self.now_us, what, at, detail).hash(&mut self.trace);
    }

    /// Prints something, if a trace is requested.
    #[expect(clippy::print_stdout, reason = "the trace of a seed is asked for")]
    pub fn tell(&self, what: impl FnOnce() -> String) {
        if self.verbose {
            println!("{:11.6} {}", self.now_us as f64 / 1e6, what());
        }
    }

    /// Whether that life of that member still goes on.
    pub fn lives(&self, at: usize, life: u32) -> bool {
        self.members[at].life == life && self.members[at].process.is_some()
    }

    /// The process of a member that runs.
    pub fn process(&mut self, at: usize) -> &mut Process {
        self.members[at].process.as_mut().expect("the caller has seen that it runs")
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

    /// A member's initial configuration; empty for one that joins.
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
        NodeId::new(at as u64 + 1).expect("counted from one")
    }

    /// A member by its id.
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

    /// Resumes a paused process. As the driver does, it takes in finished work, messages of peers
    /// and clients, and then the missed ticks, before it acts. Or the ticks come first, because the
    /// peers' messages are still in the sockets.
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

    /// Delivers `ticks` ticks at once, up to the number that the real node's clock hands out.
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

    /// Gives a running member an event. It acts at once, or takes in more first.
    pub fn give(&mut self, at: usize, event: Event<CallId>) {
        let process = self.process(at);
        process.take(event);
        if process.turning || self.rng.per_million(self.plan.pace.coalesce) {
            return;
        }
        self.act(at);
    }

    /// Performs the effects of the events that a member has taken in.
    pub fn act(&mut self, at: usize) {
        let life = self.members[at].life;
        self.process(at).turning = false;
        let mut again = true;
        while again {
            again = false;
            let effects = self.process(at).engine.flush();
            let engine = &self.members[at].process.as_ref().expect("it acts").engine;
            self.checker.observe(at, engine);
            for effect in effects {
                again |= self.perform(at, effect);
                if !self.lives(at, life) {
                    return;
                }
            }
        }
        self.speaks_with_all_needed(at);
        self.note_rebuilt(at);
        let process = self.members[at].process.as_mut().expect("it acts");
        process.idle_ticks = process.engine.idle_ticks();
        self.checker.acted(at, process.engine.raft());
    }

    /// Performs one effect of a member. True if that gave it an event at once.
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
            Effect::Peers(table) => self.speak_with(at, table),
            Effect::Removed => self.retire(at),
            Effect::Fail(call_id, why) => self.failed(at, call_id.into_inner(), why),
            Effect::Notice(_) => {}
            Effect::SoftState(soft_state) => {
                let engine = &self.members[at].process.as_ref().expect("it acts").engine;
                self.checker.soft_state(at, soft_state, engine);
                self.trace(1, at, soft_state.term.0);
                self.tell(|| format!("member {at}: {soft_state:?}"));
            }
        }
        false
    }
}

/// Maximum number of events held for a paused process; the rest is lost, as when buffers are full.
const HELD_MAX: usize = 2000;
