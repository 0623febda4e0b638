//! Hosts with disks, a supervisor that restarts their processes, and clients that write to every
//! member that is ready.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use libtest_mimic::Failed;
use raft_node::kv::{Command, Envelope, Origin, PutRequest};
use raft_node::node::Event;
use raft_node::node::survey::{Directory, Formation, Route, Settings, Verdict, Warning, route};
use raft_node::raft::{
    Attributes, Change, Configuration, DirectoryId, Message, NodeId, Role, TargetRole,
};
use raft_node::storage::testing::SimDisk;
use raft_node::storage::{self, Fence, FenceReason, Identity, PeerDirectories, Rejoined};

use crate::hosts;
use crate::member::process::CallId;
use crate::plan::Plan;
use crate::rng::Rng;
use crate::simulator::{CLUSTER, Simulator};

use super::process::{self, LATEST, Process, TICK_MS};

/// Longer than any recovery takes.
const PATIENCE_TICKS: u64 = 6000;
/// Between two attempts to start, to join, or to publish a name.
const RETRY_TICKS: u64 = 10;

pub struct Host {
    pub id: NodeId,
    /// Where it is reached. A clone listens elsewhere than its member's address.
    pub listens: String,
    pub disk: SimDisk,
    pub process: Option<Process>,
    /// Whether the supervisor starts it.
    pub is_wanted: bool,
    /// `RAFT_JOIN`.
    pub join: Vec<String>,
    pub sync_ticks: u64,
    /// The directory with which it asks to rejoin.
    next_directory: Option<DirectoryId>,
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
    pub acknowledged: Vec<Bytes>,
    pub warnings: BTreeSet<Warning>,
    pub(super) now: u64,
    /// Pairs of dialler and acceptor, oldest first.
    pub(super) connections: Vec<(usize, usize)>,
    pub(super) in_flight: Vec<(usize, usize, Message)>,
    cuts: BTreeSet<(usize, usize)>,
    initial: usize,
    plan: Plan,
    /// Numbers writes and directories.
    count: u64,
}

pub fn address(id: NodeId) -> String {
    format!("node{id}:5001")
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
        let mut world = Self {
            hosts: Vec::new(),
            rng: Rng::new(seed, 0),
            formation: Formation::Majority,
            answers_surveys: true,
            first_survey_ticks: 0,
            is_writing: true,
            acknowledged: Vec::new(),
            warnings: BTreeSet::new(),
            now: 0,
            connections: Vec::new(),
            in_flight: Vec::new(),
            cuts: BTreeSet::new(),
            count: 1,
            initial,
            plan,
        };
        for at in 0..initial {
            world.add_host(Simulator::id(at), &[]);
        }
        world
    }

    /// Like `new`, once all members are ready and have acknowledged writes.
    pub fn formed(seed: u64, initial: usize) -> Result<Self, Failed> {
        let mut world = Self::new(seed, initial);
        world.settle(&(0..initial).collect::<Vec<_>>())?;
        Ok(world)
    }

    fn add_host(&mut self, id: NodeId, join: &[usize]) -> usize {
        let join = join.iter().map(|at| self.hosts[*at].listens.clone()).collect();
        let (listens, disk) = (address(id), SimDisk::new(self.rng.next()));
        let (process, next_directory) = (None, None);
        let is_wanted = true;
        self.hosts.push(Host {
            id,
            listens,
            disk,
            process,
            is_wanted,
            join,
            sync_ticks: 0,
            next_directory,
        });
        self.hosts.len() - 1
    }

    /// Starts a machine with a new id that joins by way of `via`.
    pub fn join(&mut self, via: &[usize]) -> usize {
        self.add_host(Simulator::id(self.hosts.len()), via)
    }

    /// Adds a voter to `members`, which are running.
    pub fn grow(&mut self, members: &mut Vec<usize>) -> Result<usize, Failed> {
        let new = self.join(members);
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
            world.process(via).replica.view(LATEST).committed_config.was_removed(id)
        })?;
        self.kill(gone);
        self.settle(members)
    }

    /// A snapshot of the volume.
    pub fn copy(&self, at: usize) -> SimDisk {
        self.hosts[at].disk.fork()
    }

    /// Starts a second machine on a copy of the volume.
    pub fn clone_host(&mut self, at: usize) -> usize {
        let clone = self.add_host(self.hosts[at].id, &[]);
        self.hosts[clone].listens = format!("clone{clone}:5001");
        self.hosts[clone].disk = self.copy(at);
        self.hosts[clone].join = self.hosts[at].join.clone();
        clone
    }

    /// Ends the process, and keeps it down.
    pub fn kill(&mut self, at: usize) {
        self.hosts[at].is_wanted = false;
        self.hosts[at].process = None;
        self.disconnect(|end, _| end == at);
    }

    pub fn start(&mut self, at: usize) {
        self.hosts[at].is_wanted = true;
    }

    /// Restarts the host on `disk`.
    pub fn put_back(&mut self, at: usize, disk: SimDisk) {
        self.kill(at);
        (self.hosts[at].disk, self.hosts[at].next_directory) = (disk, None);
        self.start(at);
    }

    /// Restarts the host on an empty disk.
    pub fn wipe(&mut self, at: usize) {
        let disk = SimDisk::new(self.rng.next());
        self.put_back(at, disk);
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

    pub fn ready(&self) -> Vec<usize> {
        (0..self.hosts.len()).filter(|at| self.is_ready(*at)).collect()
    }

    pub fn leader(&self) -> Option<usize> {
        self.ready().into_iter().find(|at| self.process(*at).replica.seen().role == Role::Leader)
    }

    pub fn fence(&self, at: usize) -> Option<FenceReason> {
        Fence::read(&self.copy(at)).expect("a sound disk").map(|fence| fence.reason)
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
        for _ in 0..PATIENCE_TICKS / RETRY_TICKS {
            self.run_ms(RETRY_TICKS * TICK_MS);
            if is_done(self) {
                return Ok(());
            }
        }
        let fences: Vec<_> = (0..self.hosts.len()).map(|at| self.fence(at)).collect();
        Err(format!("waited in vain for {what}: ready {:?}, fences {fences:?}", self.ready())
            .into())
    }

    /// Waits until `members` are ready and known by name, and have acknowledged more writes.
    pub fn settle(&mut self, members: &[usize]) -> Result<(), Failed> {
        let is_settled = |world: &Self, at: usize| {
            world.is_ready(at) && {
                let config = world.process(at).replica.view(LATEST).committed_config;
                !config.is_joint() && config.attributes.contains_key(&world.hosts[at].id)
            }
        };
        let what = format!("{members:?} to be ready");
        self.until(&what, |world| members.iter().all(|at| is_settled(world, *at)))?;
        let (before, delay_ms) = (self.acknowledged.len(), self.rng.below(600));
        self.run_ms(600 + delay_ms);
        self.until("writes", |world| world.acknowledged.len() > before + 3)
    }

    fn step(&mut self) {
        self.now += 1;
        for (_, to, message) in std::mem::take(&mut self.in_flight) {
            self.process_mut(to).replica.handle(Event::Message(message));
        }
        for at in 0..self.hosts.len() {
            let is_turn = (self.now + at as u64).is_multiple_of(RETRY_TICKS);
            if self.hosts[at].process.is_some() {
                self.step_process(at, is_turn);
            } else if self.hosts[at].is_wanted && is_turn {
                self.try_start(at);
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
        self.acknowledged.extend(output.acknowledged);
        for peer in output.replaced {
            let ids: Vec<NodeId> = self.hosts.iter().map(|host| host.id).collect();
            self.disconnect(|own, other| own == at && ids[other] == peer && peer != id);
        }
        self.dial(at);
        output.messages.into_iter().for_each(|message| self.send(at, message));
        match self.process(at).survey.verdict().cloned() {
            Some(Verdict::Fenced(fence)) => {
                fence.write(&self.hosts[at].disk).expect("a sound disk");
                self.survey(at, true);
                self.kill(at);
                self.start(at);
            }
            Some(Verdict::Removed) => self.kill(at),
            None if output.is_removed => self.kill(at),
            None => {}
        }
    }

    /// What the process and its clients do regularly.
    fn use_member(&mut self, at: usize) {
        let (id, process) = (self.hosts[at].id, self.process(at));
        let origin_ms = process.survey.origin_ms();
        if storage::ORIGIN.read(&self.hosts[at].disk).expect("a sound disk") != origin_ms {
            storage::ORIGIN.write(&self.hosts[at].disk, origin_ms).expect("a sound disk");
        }
        if !process.is_ready() {
            return;
        }
        if !process.replica.raft().membership().attributes.contains_key(&id) {
            let attributes = Attributes { name: id.to_string(), client_addr: address(id) };
            self.change(at, Change::Publish { id, attributes });
        }
        if self.is_writing {
            self.count += 1;
            let put = PutRequest { key: self.count.to_string().into(), ..PutRequest::default() };
            let data = Envelope { origin: Origin::Member, command: Command::Put(put) }.encode();
            self.process_mut(at).replica.handle(Event::Propose { data, reply: CallId(0) });
        }
    }

    fn change(&mut self, at: usize, change: Change) {
        if let Some(process) = &mut self.hosts[at].process {
            process.replica.handle(Event::Change { changes: vec![change], reply: CallId(0) });
        }
    }

    /// The initial members and their addresses, if the host is one of them.
    fn initial_members(&self, at: usize) -> BTreeMap<NodeId, String> {
        let is_initial = Simulator::place(self.hosts[at].id) < self.initial;
        let ids = (0..self.initial).filter(|_| is_initial).map(Simulator::id);
        ids.map(|id| (id, address(id))).collect()
    }

    /// The addresses of other members in the environment of a host.
    fn configured(&self, at: usize) -> BTreeSet<String> {
        let all = self.initial_members(at).into_values().chain(self.hosts[at].join.clone());
        all.filter(|other| *other != address(self.hosts[at].id)).collect()
    }

    fn next_directory(&mut self) -> DirectoryId {
        self.count += 1;
        DirectoryId::new(0, self.count)
    }

    fn try_start(&mut self, at: usize) {
        self.hosts[at].disk.kill();
        let disk = self.hosts[at].disk.for_process();
        self.hosts[at].disk = disk.clone();
        let (initial, configured) = (self.initial_members(at), self.configured(at));
        let directory = Directory::read(&disk).expect("a sound disk");
        match route(directory, !initial.is_empty(), !configured.is_empty()) {
            Route::Refuse(_) => self.hosts[at].is_wanted = false,
            Route::OpenInitial => {
                self.open(at, &Configuration::of_voters(initial.keys().copied()), initial);
            }
            Route::OpenAccepted => self.open(at, &Configuration::default(), initial),
            Route::Join | Route::RepeatRejoin => self.ask_to_join(at, &configured),
            Route::Rejoin(fence) => {
                self.ask_to_rejoin(at, &fence.contacts.into_iter().chain(configured).collect());
            }
        }
    }

    /// A member at one of `addresses` that can answer a request to join.
    fn sponsor(&self, at: usize, addresses: &BTreeSet<String>) -> Option<(usize, Configuration)> {
        let mut reached = addresses.iter().filter_map(|address| self.reach(at, address));
        let via = reached.find(|via| self.is_ready(*via))?;
        let replica = &self.process(via).replica;
        Some((via, replica.raft().membership_at(replica.applied()).clone()))
    }

    fn open_accepted(&mut self, at: usize, config: &Configuration) {
        let members = config.members().into_iter().map(|id| (id, address(id)));
        self.open(at, &Configuration::default(), members.collect());
    }

    fn ask_to_join(&mut self, at: usize, addresses: &BTreeSet<String>) {
        let id = self.hosts[at].id;
        let Some((via, config)) = self.sponsor(at, addresses) else { return };
        if config.is_member(id) {
            return self.open_accepted(at, &config);
        }
        let role = TargetRole::Voter { replaces: None };
        self.change(via, Change::Add { id, address: address(id), role });
    }

    fn ask_to_rejoin(&mut self, at: usize, addresses: &BTreeSet<String>) {
        let (id, fresh) = (self.hosts[at].id, self.next_directory());
        let directory = *self.hosts[at].next_directory.get_or_insert(fresh);
        let Some((via, config)) = self.sponsor(at, addresses) else { return };
        let named =
            config.directories.get(&id).filter(|named| named.random() == directory.random());
        let Some(named) = named else { return self.change(via, Change::Rejoin { id, directory }) };
        let rejoined =
            Rejoined { cluster_id: CLUSTER, term: self.process(via).replica.seen().term };
        storage::begin_again(&self.hosts[at].disk, *named, rejoined).expect("a sound disk");
        self.hosts[at].next_directory = None;
        self.open_accepted(at, &config);
    }

    fn open(&mut self, at: usize, first: &Configuration, addresses: BTreeMap<NodeId, String>) {
        let (id, disk, fresh) =
            (self.hosts[at].id, self.hosts[at].disk.clone(), self.next_directory());
        let identity = Identity { cluster_id: CLUSTER, node_id: id };
        let replayed = process::replay(&disk, identity, self.plan.sizes.options, first);
        let directories = PeerDirectories::open(&disk, fresh).expect("a sound disk");
        if !storage::has_data(&disk) {
            storage::ORIGIN.write(&disk, self.now * TICK_MS).expect("a sound disk");
        }
        let settings = Settings {
            id,
            address: address(id),
            cluster_id: CLUSTER,
            family: (Simulator::place(id) < self.initial).then_some(CLUSTER),
            left: Vec::new(),
            directory: directories.own(),
            process: self.rng.next(),
            origin_ms: storage::ORIGIN.read(&disk).expect("a sound disk"),
            initial: first.voters.clone(),
            configured: self.configured(at),
            formation: self.formation,
            forms_at_once: false,
        };
        let whose = (id, directories.own());
        let config = self.plan.replica(whose, replayed.restarts, self.rng.next(), addresses);
        let process = Process::new(replayed, directories, config, settings, self.now);
        self.hosts[at].process = Some(process);
    }
}
