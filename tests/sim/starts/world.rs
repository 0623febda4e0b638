//! Hosts with disks, a supervisor that restarts their processes, and clients that write to every
//! member that is ready.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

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

/// The start of 2027, as Unix time.
const BEGINNING: Duration = Duration::from_hours(499_656);
/// The timeout of `World::until`. It is longer than any recovery.
const TIMEOUT_TICKS: u64 = 6000;
/// The interval between a host's attempts to start, to join, or to publish its name.
const RETRY_TICKS: u64 = 10;

/// Identifies the cluster that a host is meant to belong to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Color {
    Blue,
    Green,
}

#[allow(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Host {
    pub color: Color,
    pub id: NodeId,
    /// The address at which the host listens. For a clone, it differs from the member's address.
    pub listens: String,
    pub volume: Volume,
    pub life: Option<Life>,
    pub process: Option<Process>,
    /// The cause that the latest start reported for waiting or exiting.
    pub notice: Option<Cause>,
    /// Whether the supervisor keeps the host's process running.
    pub is_wanted: bool,
    pub env: Env,
    pub runs_etcd: bool,
    /// Whether etcd has started on this host since its cluster last elected a leader.
    pub(super) is_new_to_etcd: bool,
    /// Whether the host runs on a copy of another host's volume, for a drill or by mistake.
    pub is_copy: bool,
    /// Whether the host's calls state its address. Those of release 0.7.0 do not.
    pub states_address: bool,
    /// Whether a call to the host's address hangs, as when its machine is off.
    pub drops_packets: bool,
    /// How far the host's clock is ahead.
    pub clock_lead: Duration,
    pub sync_ticks: u64,
    /// The tick at which this host first learned of each cluster history (a sequence of writes).
    /// The key is the history's first write.
    pub(super) heard: BTreeMap<Write, u64>,
    pub(super) next_start: u64,
}

#[expect(clippy::struct_excessive_bools, reason = "independent switches of a scenario")]
pub struct World {
    pub hosts: Vec<Host>,
    pub rng: Rng,
    pub formation: Formation,
    /// Whether members answer surveys. If false, only Raft's messages arrive.
    pub answers_surveys: bool,
    /// How many ticks a process waits, after opening its Raft connections, before it first polls
    /// its peers for their histories.
    pub first_survey_ticks: u64,
    /// Whether a cluster grows from any member, as under 0.7.0. Such clusters still exist.
    pub grows_unguarded: bool,
    pub is_writing: bool,
    /// Each time a host runs its periodic tasks, its client writes with a probability of 1 in
    /// `write_odds`.
    pub write_odds: u64,
    /// Whether to print the events of the run.
    pub is_traced: bool,
    pub ledger: Ledger,
    pub splits: Splits,
    /// The number of startup file operations, on any host, that succeed before a power cut. The
    /// host that attempts the following operation loses power.
    pub power_cut_in: Option<u64>,
    /// The content of backups, by number.
    pub backups: BTreeMap<u64, Bytes>,
    /// Every fence that was written, and its host.
    pub stops: Vec<(usize, FenceReason)>,
    /// The acknowledged writes of each cluster, indexed by `Color`.
    pub(super) acknowledged: [Vec<Write>; 2],
    pub(super) findings: BTreeSet<(usize, Finding)>,
    /// The Unix time of tick 0.
    pub(super) beginning: Duration,
    pub(super) now: u64,
    /// The open connections as (dialling host, accepting host), oldest first.
    pub(super) connections: Vec<(usize, usize)>,
    pub(super) in_flight: Vec<(usize, usize, Message)>,
    cuts: BTreeSet<(usize, usize)>,
    pub(super) plan: Plan,
    /// A counter that gives each write a unique number.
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
        plan.tick_us = TICK_MS * 1000;
        plan.heartbeat_ticks = 5;
        plan.election_ticks_min = 15;
        plan.election_ticks_max = 30;
        let sizes = &mut plan.sizes;
        sizes.cache_bytes = 1 << 30;
        sizes.requests = 256;
        sizes.inflight_messages = 64;
        sizes.append_bytes = 1 << 20;
        sizes.inflight_bytes = 1 << 20;
        sizes.uncommitted_bytes = 1 << 20;
        sizes.ready_bytes = 1 << 20;
        sizes.snapshot_log_bytes = 1 << 30;
        sizes.options.segment_bytes = 16 << 10;
        let mut world = Self {
            hosts: Vec::new(),
            rng: Rng::new(seed, 0),
            formation: Formation::Majority,
            answers_surveys: true,
            first_survey_ticks: 0,
            grows_unguarded: false,
            is_writing: true,
            write_odds: 1,
            is_traced: false,
            ledger: Ledger::default(),
            splits: Splits::default(),
            power_cut_in: None,
            backups: BTreeMap::new(),
            stops: Vec::new(),
            acknowledged: Default::default(),
            findings: BTreeSet::new(),
            beginning: BEGINNING,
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

    /// Like `new`, but runs until all members are ready and have acknowledged writes.
    pub fn formed(seed: u64, initial: usize) -> Result<Self, Failed> {
        let mut world = Self::new(seed, initial);
        world.settle(&(0..initial).collect::<Vec<_>>())?;
        Ok(world)
    }

    /// Adds the `size` initial members of a new cluster, and returns their hosts.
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
            states_address: true,
            is_wanted: true,
            drops_packets: false,
            clock_lead: Duration::ZERO,
            sync_ticks: 0,
            heard: BTreeMap::new(),
            next_start: 0,
        });
        self.hosts.len() - 1
    }

    /// Starts a host with a new member id, which joins through the hosts `via`. It listens at
    /// `reused`, or else at a new address.
    pub fn join(&mut self, via: &[usize], reused: Option<String>) -> usize {
        let Host { color, env: Env { token, .. }, .. } = self.hosts[via[0]];
        let ids = self.hosts.iter().filter(|host| host.color == color).map(|host| host.id.get());
        // Find the highest sequential id. Skip the large ids that are derived from names.
        let last = ids.filter(|id| *id < 1 << 20).max().unwrap_or_default() as usize;
        let is_named = self.hosts[via[0]].env.deployment == super::machine::env::Deployment::Flags;
        let id = Simulator::id(if is_named { self.hosts.len() } else { last });
        let join = via.iter().map(|at| self.hosts[*at].listens.clone()).collect();
        let advertise = reused.unwrap_or_else(|| address(color, id));
        self.add_host(color, id, Env::new(token, &advertise, BTreeMap::new(), join))
    }

    /// The acknowledged writes of the cluster that host `at` belongs to.
    pub fn writes(&self, at: usize) -> &[Write] {
        &self.acknowledged[self.hosts[at].color as usize]
    }

    /// Records that the operator accepts data loss. Of its past writes, the cluster of host `at`
    /// must retain only those in `kept`.
    pub fn keep_writes(&mut self, at: usize, kept: &Writes) {
        self.acknowledged[self.hosts[at].color as usize].retain(|write| kept.contains(write));
    }

    pub fn has_found(&self, at: usize, finding: Finding) -> bool {
        self.findings.contains(&(at, finding))
    }

    /// Adds a voter to the running cluster `members`, waits until it is ready, and returns its
    /// host.
    pub fn grow(&mut self, members: &mut Vec<usize>) -> Result<usize, Failed> {
        self.grows_unguarded = true;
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

    /// Takes a snapshot of the volume of host `at`.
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
        host.is_wanted = false;
        host.life = None;
        host.process = None;
        self.disconnect(|end, _| end == at);
    }

    pub fn start(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        host.is_wanted = true;
        host.notice = None;
        host.next_start = 0;
    }

    /// Restarts the host with etcd, or with raft-node.
    pub fn run_program(&mut self, at: usize, is_etcd: bool) {
        self.kill(at);
        self.hosts[at].runs_etcd = is_etcd;
        self.hosts[at].is_new_to_etcd = is_etcd;
        self.start(at);
    }

    /// Forces a new cluster on host `at`: starts it once to get the confirmation code, and again
    /// with that code.
    pub fn force(&mut self, at: usize) {
        self.hosts[at].env.force = Some("true".into());
        self.kill(at);
        self.try_start(at);
        let Some(Cause::Force(NewClusterError::Unconfirmed { confirmed, .. })) =
            self.hosts[at].notice
        else {
            panic!("host {at} printed no confirmation code: {:?}", self.hosts[at].notice)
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

    #[allow(clippy::print_stdout, reason = "prints the trace of a single seed")]
    pub(super) fn trace(&self, what: impl FnOnce() -> String) {
        if self.is_traced {
            println!("{:6} ms  {}", self.now * TICK_MS, what());
        }
    }

    pub fn cut(&mut self, side: &[usize], other: &[usize]) {
        for (a, b) in side.iter().flat_map(|a| other.iter().map(move |b| (*a, *b))) {
            self.cuts.extend([(a, b), (b, a)]);
        }
        self.disconnect(|a, b| side.contains(&a) && other.contains(&b));
    }

    pub fn heal(&mut self) {
        self.cuts.clear();
    }

    pub(super) fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cuts.contains(&(from, to))
    }

    pub fn process(&self, at: usize) -> &Process {
        self.hosts[at].process.as_ref().expect("the host is running")
    }

    pub(super) fn process_mut(&mut self, at: usize) -> &mut Process {
        self.hosts[at].process.as_mut().expect("the host is running")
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
        (0..self.hosts.len()).find(|at| self.leads(*at))
    }

    pub fn leads(&self, at: usize) -> bool {
        self.is_ready(at) && self.process(at).engine.seen().role == Role::Leader
    }

    pub fn fence(&self, at: usize) -> Option<FenceReason> {
        Fence::read(&self.hosts[at].volume.disk()).expect("a sound disk").map(|fence| fence.reason)
    }

    /// The number of times that the member on host `at` was rebuilt. The host must be running.
    pub fn rebuilds(&self, at: usize) -> u16 {
        self.process(at).directories.own().lost()
    }

    pub fn run_ms(&mut self, ms: u64) {
        (0..ms / TICK_MS).for_each(|_| self.step());
    }

    /// Runs until `is_done`, which is polled every `RETRY_TICKS`. Fails on a timeout or a violated
    /// invariant.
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
        Err(format!("timed out waiting for {what}: ready {ready:?}, stops {stops:?}").into())
    }

    /// Waits until `members` are ready, have published their names, and have acknowledged more
    /// writes.
    pub fn settle(&mut self, members: &[usize]) -> Result<(), Failed> {
        let is_settled = |world: &Self, at: usize| {
            world.is_ready(at) && {
                let config = world.process(at).engine.view(LATEST).committed_config;
                !config.is_joint() && config.attributes.contains_key(&world.hosts[at].id)
            }
        };
        let what = format!("{members:?} to be ready");
        self.until(&what, |world| members.iter().all(|at| is_settled(world, *at)))?;
        let before = self.writes(members[0]).len();
        let delay_ms = self.rng.below(600);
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
        let now = self.now;
        let Host { id, sync_ticks, .. } = self.hosts[at];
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
            self.disconnect(|end, other| end == at && ids[other] == peer && peer != id);
        }
        self.dial(at);
        output.messages.into_iter().for_each(|message| self.send(at, message));
        output.lagging.into_iter().for_each(|peer| self.send_snapshot(at, peer));
        match self.process(at).survey.verdict().cloned() {
            Some(Verdict::Fenced(fence)) => {
                fence.write(&self.hosts[at].volume.disk()).expect("a sound disk");
                self.trace(|| format!("{at} stops: {fence:?}"));
                self.stops.push((at, fence.reason));
                self.check_stop(at, fence.reason);
                self.survey(at, true);
                let Process { survey, .. } = self.process(at);
                let report = survey.report(&self.process(at).local(LATEST, now));
                if !fence.reason.is_rebuilt() || report.superseded_by.is_some() {
                    self.linger(at);
                }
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

    /// Ends the process of a removed member. It exits with code 0, so it is restarted only in a
    /// pod.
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

    /// Runs the member's periodic tasks, and lets its client write.
    fn use_member(&mut self, at: usize) {
        let (id, volume) = (self.hosts[at].id, self.hosts[at].volume.clone());
        let now = self.now;
        let process = self.process_mut(at);
        if let Some(lineage) = process.survey.unstored_lineage().cloned() {
            lineage.write(&volume.disk(), process.settings.cluster_id).expect(SOUND);
            process.settings.lineage.clone_from(&lineage);
            process.survey.on_lineage_stored(lineage);
            process.follow(now);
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
        // A host on a copied volume gets client writes only in the operator simulation, where it
        // runs in another namespace with its own clients. In other tests it models a recovery
        // drill, which has no clients.
        let has_clients = !self.hosts[at].is_copy || self.ledger.is_enabled;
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
