//! Hosts with disks, a supervisor that restarts their processes, and clients that write to every
//! member that is ready.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use libtest_mimic::Failed;
use raft_node::node::Event;
use raft_node::node::survey::{Finding, Formation, Verdict};
use raft_node::raft::{Attributes, Change, Message, NodeId, Role};
use raft_node::start::cause::Cause;
use raft_node::start::{NewClusterError, pod};
use raft_node::storage::{Fence, FenceReason, Options};

use crate::hosts;
use crate::member::process::CallId;
use crate::plan::Plan;
use crate::rng::Rng;
use crate::simulator::Simulator;

use super::ledger::Ledger;
use super::machine::env::Env;
use super::machine::life::{Life, Rebuild};
use super::machine::process::{LATEST, Process, TICK_MS};
use super::machine::volume::Volume;
use super::splits::Splits;
use super::store::{self, SOUND, Write, Writes};

/// Longer than any recovery takes.
const TIMEOUT_TICKS: u64 = 6000;
/// Between two attempts to start, to join, or to publish a name.
const RETRY_TICKS: u64 = 10;

/// The cluster for which its operator has set up a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Color {
    Blue,
    Green,
}

#[allow(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Host {
    pub color: Color,
    pub id: NodeId,
    /// Where it is reached. A clone listens elsewhere than its member's address.
    pub listens: String,
    pub volume: Volume,
    pub life: Option<Life>,
    pub process: Option<Process>,
    /// Why its last start waits or has ended.
    pub notice: Option<Cause>,
    /// Whether the supervisor starts it.
    pub is_wanted: bool,
    pub env: Env,
    pub runs_etcd: bool,
    /// etcd has started here since its cluster last elected a leader.
    pub(super) is_new_to_etcd: bool,
    /// A copy of a volume, for a drill or by mistake.
    pub is_copy: bool,
    pub sync_ticks: u64,
    /// When it first heard of each lineage.
    pub(super) heard: BTreeMap<Write, u64>,
    pub(super) next_start: u64,
}

pub struct World {
    pub hosts: Vec<Host>,
    pub rng: Rng,
    pub formation: Formation,
    /// If false, members treat each other as if they were of an earlier release.
    pub answers_surveys: bool,
    /// The delay from a process's Raft connections to its first survey.
    pub first_survey_ticks: u64,
    pub is_writing: bool,
    /// A client writes at one in this many turns.
    pub write_odds: u64,
    /// Whether the run is printed.
    pub is_told: bool,
    pub ledger: Ledger,
    pub splits: Splits,
    /// After this many file operations of starts, the host of the next one loses power.
    pub power_cut_in: Option<u64>,
    /// The content of backups, by number.
    pub backups: BTreeMap<u64, Bytes>,
    /// Every fence that was written, and its host.
    pub stops: Vec<(usize, FenceReason)>,
    /// By color.
    pub(super) acknowledged: [Vec<Write>; 2],
    pub(super) findings: BTreeSet<(usize, Finding)>,
    pub(super) now: u64,
    /// Pairs of dialler and acceptor, oldest first.
    pub(super) connections: Vec<(usize, usize)>,
    pub(super) in_flight: Vec<(usize, usize, Message)>,
    cuts: BTreeSet<(usize, usize)>,
    pub(super) plan: Plan,
    /// Numbers the writes.
    pub(super) count: u64,
}

pub const TOKEN: u64 = 1;

fn address(color: Color, id: NodeId) -> String {
    format!("{color:?}{id}:5001").to_lowercase()
}

impl World {
    /// A world with `initial` members that are about to start. Host `n` is member `n + 1`.
    pub fn new(seed: u64, initial: usize) -> Self {
        let mut plan = hosts::plan(seed);
        (plan.tick_us, plan.heartbeat_ticks) = (TICK_MS * 1000, 5);
        (plan.election_ticks_min, plan.election_ticks_max) = (15, 30);
        let sizes = &mut plan.sizes;
        (sizes.cache_bytes, sizes.requests, sizes.inflight_messages) = (1 << 30, 256, 64);
        (sizes.append_bytes, sizes.inflight_bytes) = (1 << 20, 1 << 20);
        (sizes.uncommitted_bytes, sizes.ready_bytes) = (1 << 20, 1 << 20);
        (sizes.snapshot_log_bytes, sizes.options.segment_bytes) = (1 << 30, 16 << 10);
        let mut world = Self {
            hosts: Vec::new(),
            rng: Rng::new(seed, 0),
            formation: Formation::Majority,
            answers_surveys: true,
            first_survey_ticks: 0,
            is_writing: true,
            write_odds: 1,
            is_told: false,
            ledger: Ledger::default(),
            splits: Splits::default(),
            power_cut_in: None,
            backups: BTreeMap::new(),
            stops: Vec::new(),
            acknowledged: Default::default(),
            findings: BTreeSet::new(),
            now: 0,
            connections: Vec::new(),
            in_flight: Vec::new(),
            cuts: BTreeSet::new(),
            count: 1,
            plan,
        };
        world.found(Color::Blue, TOKEN, initial);
        world
    }

    /// Like `new`, once all members are ready and have acknowledged writes.
    pub fn formed(seed: u64, initial: usize) -> Result<Self, Failed> {
        let mut world = Self::new(seed, initial);
        world.settle(&(0..initial).collect::<Vec<_>>())?;
        Ok(world)
    }

    /// Adds the `size` founders of a second cluster, and returns their hosts.
    pub fn found(&mut self, color: Color, token: u64, size: usize) -> Vec<usize> {
        let ids = (0..size).map(Simulator::id);
        let peers: BTreeMap<_, _> = ids.map(|id| (id, address(color, id))).collect();
        let env = |address: &String| Env::new(token, address, peers.clone(), Vec::new());
        peers.iter().map(|(id, address)| self.add_host(color, *id, env(address))).collect()
    }

    pub fn add_host(&mut self, color: Color, id: NodeId, env: Env) -> usize {
        self.hosts.push(Host {
            color,
            id,
            listens: env.advertise.clone(),
            env,
            volume: Volume::new(self.rng.next(), self.plan.sizes.options),
            life: None,
            process: None,
            notice: None,
            runs_etcd: false,
            is_new_to_etcd: false,
            is_copy: false,
            is_wanted: true,
            sync_ticks: 0,
            heard: BTreeMap::new(),
            next_start: 0,
        });
        self.hosts.len() - 1
    }

    /// Starts a machine with a new id that joins by way of `via`, at `reused` or a new address.
    pub fn join(&mut self, via: &[usize], reused: Option<String>) -> usize {
        let Host { color, env: Env { token, .. }, .. } = self.hosts[via[0]];
        let ids = self.hosts.iter().filter(|host| host.color == color).map(|host| host.id.get());
        // An id that a name stands for is no number to count on from.
        let last = ids.filter(|id| *id < 1 << 20).max().unwrap_or_default() as usize;
        let is_named = self.hosts[via[0]].env.deployment == super::machine::env::Deployment::Flags;
        let id = Simulator::id(if is_named { self.hosts.len() } else { last });
        let join = via.iter().map(|at| self.hosts[*at].listens.clone()).collect();
        let advertise = reused.unwrap_or_else(|| address(color, id));
        self.add_host(color, id, Env::new(token, &advertise, BTreeMap::new(), join))
    }

    /// The writes that the members of the same color as `at` have acknowledged.
    pub fn writes(&self, at: usize) -> &[Write] {
        &self.acknowledged[self.hosts[at].color as usize]
    }

    /// An operator gives up the writes of the cluster of `at`, except `kept`.
    pub fn keep_writes(&mut self, at: usize, kept: &Writes) {
        self.acknowledged[self.hosts[at].color as usize].retain(|write| kept.contains(write));
    }

    pub fn has_found(&self, at: usize, finding: Finding) -> bool {
        self.findings.contains(&(at, finding))
    }

    /// Adds a voter to `members`, which are running.
    pub fn grow(&mut self, members: &mut Vec<usize>) -> Result<usize, Failed> {
        let new = self.join(members, None);
        members.push(new);
        self.settle(members)?;
        Ok(new)
    }

    /// Removes `gone` from `members`, and waits until the rest is settled.
    pub fn shrink(&mut self, members: &mut Vec<usize>, gone: usize) -> Result<(), Failed> {
        members.retain(|at| *at != gone);
        let (id, via) = (self.hosts[gone].id, members[0]);
        self.until("a removal", |world| {
            world.change(via, Change::Remove(id));
            world.process(via).engine.view(LATEST).committed_config.was_removed(id)
        })?;
        self.kill(gone);
        self.settle(members)
    }

    /// A snapshot of the volume.
    pub fn copy(&self, at: usize) -> Volume {
        self.hosts[at].volume.fork()
    }

    /// Starts a second machine on a copy of the volume.
    pub fn clone_host(&mut self, at: usize) -> usize {
        let Host { color, id, ref env, .. } = self.hosts[at];
        let clone = self.add_host(color, id, env.clone());
        self.hosts[clone].listens = format!("clone{clone}:5001");
        self.hosts[clone].volume = self.copy(at);
        clone
    }

    /// Ends the process, and keeps it down.
    pub fn kill(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        host.notice.take_if(|_| host.is_wanted);
        (host.is_wanted, host.life, host.process) = (false, None, None);
        self.disconnect(|end, _| end == at);
    }

    pub fn start(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        (host.is_wanted, host.notice, host.next_start) = (true, None, 0);
    }

    /// Restarts the host with etcd, or with raft-node.
    pub fn run_program(&mut self, at: usize, is_etcd: bool) {
        self.kill(at);
        (self.hosts[at].runs_etcd, self.hosts[at].is_new_to_etcd) = (is_etcd, is_etcd);
        self.start(at);
    }

    /// Gets a confirmation from a stopped host, and forces a cluster with it.
    pub fn force(&mut self, at: usize) {
        self.hosts[at].env.force = Some("true".into());
        self.kill(at);
        self.try_start(at);
        let Some(Cause::Force(NewClusterError::Unconfirmed { confirmed, .. })) =
            self.hosts[at].notice
        else {
            panic!("host {at} gives no confirmation: {:?}", self.hosts[at].notice)
        };
        self.hosts[at].env.force = Some(confirmed.to_string());
        self.start(at);
        while self.hosts[at].process.is_none() && self.hosts[at].is_wanted {
            self.step();
        }
        self.hosts[at].env.force = None;
    }

    /// Restarts the host on `volume`.
    pub fn put_back(&mut self, at: usize, volume: Volume) {
        self.kill(at);
        self.hosts[at].volume = volume;
        self.start(at);
    }

    /// Restarts the host on an empty volume.
    pub fn wipe(&mut self, at: usize) {
        let volume = Volume::new(self.rng.next(), self.options());
        self.put_back(at, volume);
    }

    pub(super) fn options(&self) -> Options {
        self.plan.sizes.options
    }

    #[allow(clippy::print_stdout, reason = "the story of one seed")]
    pub(super) fn tell(&self, what: impl FnOnce() -> String) {
        if self.is_told {
            println!("{:6} ms  {}", self.now * TICK_MS, what());
        }
    }

    pub fn cut(&mut self, one: &[usize], other: &[usize]) {
        for (a, b) in one.iter().flat_map(|a| other.iter().map(move |b| (*a, *b))) {
            self.cuts.extend([(a, b), (b, a)]);
        }
        self.disconnect(|a, b| one.contains(&a) && other.contains(&b));
    }

    pub fn heal(&mut self) {
        self.cuts.clear();
    }

    pub(super) fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cuts.contains(&(from, to))
    }

    pub fn process(&self, at: usize) -> &Process {
        self.hosts[at].process.as_ref().expect("it runs")
    }

    pub(super) fn process_mut(&mut self, at: usize) -> &mut Process {
        self.hosts[at].process.as_mut().expect("it runs")
    }

    pub fn is_ready(&self, at: usize) -> bool {
        self.hosts[at].process.as_ref().is_some_and(Process::is_ready)
    }

    pub fn serves(&self, at: usize) -> bool {
        self.hosts[at].process.as_ref().is_some_and(Process::serves)
    }

    pub fn ready(&self) -> Vec<usize> {
        (0..self.hosts.len()).filter(|at| self.is_ready(*at)).collect()
    }

    pub fn leader(&self) -> Option<usize> {
        self.ready().into_iter().find(|at| self.process(*at).engine.seen().role == Role::Leader)
    }

    pub fn fence(&self, at: usize) -> Option<FenceReason> {
        Fence::read(&self.hosts[at].volume.disk()).expect("a sound disk").map(|fence| fence.reason)
    }

    /// How often the cluster has rebuilt the member, which is running.
    pub fn rebuilds(&self, at: usize) -> u16 {
        self.process(at).directories.own().lost()
    }

    pub fn run_ms(&mut self, ms: u64) {
        (0..ms / TICK_MS).for_each(|_| self.step());
    }

    /// Runs until `is_done`, which is asked now and then.
    pub fn until(
        &mut self,
        what: &str,
        mut is_done: impl FnMut(&mut Self) -> bool,
    ) -> Result<(), Failed> {
        for _ in 0..TIMEOUT_TICKS / RETRY_TICKS {
            self.run_ms(RETRY_TICKS * TICK_MS);
            if let Some(violation) = self.ledger.violation.take() {
                return Err(violation.into());
            }
            if is_done(self) {
                return Ok(());
            }
        }
        let (ready, stops) = (self.ready(), &self.stops);
        Err(format!("waited in vain for {what}: ready {ready:?}, stops {stops:?}").into())
    }

    /// Waits until `members` are ready and known by name, and have acknowledged more writes.
    pub fn settle(&mut self, members: &[usize]) -> Result<(), Failed> {
        let is_settled = |world: &Self, at: usize| {
            world.is_ready(at) && {
                let config = world.process(at).engine.view(LATEST).committed_config;
                !config.is_joint() && config.attributes.contains_key(&world.hosts[at].id)
            }
        };
        let what = format!("{members:?} to be ready");
        self.until(&what, |world| members.iter().all(|at| is_settled(world, *at)))?;
        let (before, delay_ms) = (self.writes(members[0]).len(), self.rng.below(600));
        self.run_ms(600 + delay_ms);
        self.until("writes", |world| world.writes(members[0]).len() > before + 3)
    }

    fn step(&mut self) {
        self.now += 1;
        for (_, to, message) in std::mem::take(&mut self.in_flight) {
            self.process_mut(to).engine.handle(Event::Message(message));
        }
        for at in 0..self.hosts.len() {
            let is_turn = (self.now + at as u64).is_multiple_of(RETRY_TICKS);
            if self.hosts[at].process.is_some() {
                self.step_process(at, is_turn);
            } else if self.hosts[at].is_wanted && is_turn && self.hosts[at].next_start <= self.now {
                if self.hosts[at].runs_etcd { self.step_etcd(at) } else { self.try_start(at) }
            }
        }
    }

    fn step_process(&mut self, at: usize, is_turn: bool) {
        let (now, id, sync_ticks) = (self.now, self.hosts[at].id, self.hosts[at].sync_ticks);
        if is_turn {
            self.survey(at, false);
            self.process_mut(at).follow(now);
            self.use_member(at);
        }
        let output = self.process_mut(at).step(now, sync_ticks);
        for write in output.acknowledged {
            let is_connected =
                |other: &usize| *other == at || self.connections.contains(&(at, *other));
            let members: Vec<_> = (0..self.hosts.len()).filter(is_connected).collect();
            self.acknowledge(at, &members, self.process(at).commands.first().copied(), write);
        }
        for peer in output.replaced {
            let ids: Vec<NodeId> = self.hosts.iter().map(|host| host.id).collect();
            self.disconnect(|own, other| own == at && ids[other] == peer && peer != id);
        }
        self.dial(at);
        output.messages.into_iter().for_each(|message| self.send(at, message));
        output.lagging.into_iter().for_each(|peer| self.send_snapshot(at, peer));
        match self.process(at).survey.verdict().cloned() {
            Some(Verdict::Fenced(fence)) => {
                fence.write(&self.hosts[at].volume.disk()).expect("a sound disk");
                self.tell(|| format!("{at} stops: {fence:?}"));
                self.stops.push((at, fence.reason));
                self.check_stop(at, fence.reason);
                self.survey(at, true);
                let Process { engine, machine, .. } = self.process(at);
                let has_writes = engine.view(LATEST).has_history() && !machine.store().is_unused();
                let life = self.hosts[at].life.take().filter(|_| fence.reason.is_rebuilt());
                self.kill(at);
                self.start(at);
                self.hosts[at].life =
                    life.inspect(|life| life.rebuild.set(Some(Rebuild { fence, has_writes })));
            }
            Some(Verdict::Removed) => self.end_removed(at),
            None if output.is_removed => self.end_removed(at),
            None => self.retire_stale_files(at),
        }
    }

    /// The exit code is 0, after which only a pod is started again.
    fn end_removed(&mut self, at: usize) {
        let Host { volume, id, .. } = &self.hosts[at];
        pod::record_removal(volume, &self.process(at).role.config, *id).expect(SOUND);
        self.kill(at);
        self.notify(at, Cause::Removed);
        if self.hosts[at].env.is_pod() {
            self.keep_data(at);
            self.start(at);
        }
    }

    /// What the process and its clients do regularly.
    fn use_member(&mut self, at: usize) {
        let (id, volume) = (self.hosts[at].id, self.hosts[at].volume.clone());
        let process = self.process_mut(at);
        if process.settings.lineage != *process.survey.lineage() {
            process.settings.lineage.clone_from(process.survey.lineage());
            process
                .settings
                .lineage
                .write(&volume.disk(), process.settings.cluster_id)
                .expect(SOUND);
        }
        if process.engine.seen().leader.is_some()
            && !std::mem::replace(&mut process.has_had_leader, true)
        {
            pod::record_service(&volume, &process.role.config);
        }
        if !process.serves() {
            return;
        }
        if !process.engine.raft().membership().attributes.contains_key(&id) {
            let attributes =
                Attributes { name: id.to_string(), client_addr: String::from("client:2379") };
            self.change(at, Change::Publish { id, attributes });
        }
        self.hear(at, at);
        // Nobody writes to the copy in a drill. A copy in another namespace has clients.
        let has_clients = !self.hosts[at].is_copy || self.ledger.is_kept;
        if self.is_writing && has_clients && self.is_ready(at) && self.rng.one_in(self.write_odds) {
            self.count += 1;
            let data = store::put(self.count).encode();
            self.process_mut(at).engine.handle(Event::Propose { data, reply: CallId(0) });
        }
    }

    pub fn change(&mut self, at: usize, change: Change) {
        if let Some(process) = &mut self.hosts[at].process {
            process.engine.handle(Event::Change { changes: vec![change], reply: CallId(0) });
        }
    }
}
