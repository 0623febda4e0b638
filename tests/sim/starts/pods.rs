//! The life of a `StatefulSet`: its pods find their ids by `start::pod`, and then start like any
//! other host. Host `n` is the pod with the ordinal `n + 1`.

use std::collections::{BTreeMap, BTreeSet};

use libtest_mimic::Failed;
use raft_node::node::survey::{Formation, Report, Source};
use raft_node::raft::{Change, NodeId};
use raft_node::start::pod::{Answer, Decision, Facts, Seat, Volume, decide};
use raft_node::storage::testing::SimDisk;
use raft_node::storage::{self, FenceReason};

use super::process::LATEST;
use super::random::{assert_nothing_lost, assert_one_history, seeds, with_seeds};
use super::scenarios::{SEEDS, ensure};
use super::start::Env;
use super::world::{Color, TOKEN, World};

const PODS_MAX: usize = 5;
const ROUND_MS: u64 = 100;
/// Longer than any recovery takes.
const PATIENCE_MS: u64 = 60_000;
const SOUND: &str = "a sound disk";

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Absent,
    Deciding,
    Started,
}

#[derive(Default)]
struct Pod {
    phase: Phase,
    uid: u64,
    /// The record on its volume.
    seat: Option<Seat>,
}

struct Set {
    world: World,
    pods: Vec<Pod>,
    /// The size that the pods' settings list.
    replicas: usize,
    initial_replicas: u64,
    /// Every member that is ready must have this many of the acknowledged writes.
    durable: usize,
}

fn address(ordinal: u64) -> String {
    format!("pod-{ordinal}:5001")
}

fn ordinal_of(address: &str) -> Option<u64> {
    address.strip_prefix("pod-")?.strip_suffix(":5001")?.parse().ok()
}

fn id(raw: u64) -> NodeId {
    NodeId::new(raw).expect("positive")
}

impl Set {
    /// A release whose pods have started in a random order, and serve.
    fn install(seed: u64, initial_replicas: u64, replicas: usize) -> Result<Self, Failed> {
        let mut world = World::new(seed, 0);
        world.formation = Formation::All;
        for ordinal in 1..=PODS_MAX as u64 {
            let env = Env::new(TOKEN, &address(ordinal), BTreeMap::new(), Vec::new());
            let at = world.add_host(Color::Blue, id(ordinal), env);
            world.kill(at);
        }
        let pods = (0..PODS_MAX).map(|_| Pod::default()).collect();
        let mut set = Self { world, pods, replicas, initial_replicas, durable: 0 };
        set.create_in_any_order()?;
        set.settle()?;
        Ok(set)
    }

    fn create(&mut self, at: usize) {
        (self.pods[at].phase, self.pods[at].uid) = (Phase::Deciding, self.world.rng.next() | 1);
    }

    fn delete(&mut self, at: usize) {
        self.world.kill(at);
        self.pods[at].phase = Phase::Absent;
    }

    fn delete_all(&mut self) {
        (0..PODS_MAX).for_each(|at| self.delete(at));
    }

    fn lose_claim(&mut self, at: usize) {
        self.world.wipe(at);
        self.delete(at);
        self.pods[at].seat = None;
    }

    /// Creates the missing pods, some together and some long after the others.
    fn create_in_any_order(&mut self) -> Result<(), Failed> {
        loop {
            let absent = (0..self.replicas).filter(|at| self.pods[*at].phase == Phase::Absent);
            let absent: Vec<_> = absent.collect();
            if absent.is_empty() {
                return Ok(());
            }
            let (next, pause_ms) =
                (self.world.rng.pick(&absent), self.world.rng.pick(&[0, 300, 4000]));
            self.create(next);
            self.run_ms(pause_ms)?;
        }
    }

    /// Like `helm upgrade`: surplus members are removed while their pods run and still are listed.
    fn scale(&mut self, replicas: usize) -> Result<(), Failed> {
        for at in (replicas..self.replicas).rev() {
            let member = self.world.hosts[at].id;
            self.until("a removal", |set| {
                set.world.change(0, Change::Remove(member));
                set.world.process(0).replica.view(LATEST).committed_config.was_removed(member)
            })?;
        }
        self.run_ms(2000)?;
        (replicas..PODS_MAX).for_each(|at| self.delete(at));
        self.replicas = replicas;
        self.create_in_any_order()?;
        self.settle()
    }

    /// Waits until the voters are exactly the pods, and have acknowledged more writes.
    fn settle(&mut self) -> Result<(), Failed> {
        let is_settled = |set: &Self, at: usize| {
            let ids = set.world.hosts[..set.replicas].iter().map(|host| host.id);
            set.world.is_ready(at) && {
                let config = set.world.process(at).replica.view(LATEST).committed_config;
                let is_plain = !config.is_joint() && config.learners.is_empty();
                is_plain
                    && config.voters == ids.collect()
                    && config.attributes.len() == set.replicas
            }
        };
        self.until("one voter for each pod", |set| {
            (0..set.replicas).all(|at| is_settled(set, at))
        })?;
        let before = self.world.writes(0).len();
        self.until("writes", |set| set.world.writes(0).len() > before + 3)?;
        self.run_ms(1000)?;
        self.durable = before + 3;
        assert_one_history(&self.world)
    }

    fn until(
        &mut self,
        what: &str,
        mut is_done: impl FnMut(&mut Self) -> bool,
    ) -> Result<(), Failed> {
        for _ in 0..PATIENCE_MS / ROUND_MS {
            self.run_ms(ROUND_MS)?;
            if is_done(self) {
                return Ok(());
            }
        }
        let (ready, stops) = (self.world.ready(), &self.world.stops);
        Err(format!("waited in vain for {what}: ready {ready:?}, stops {stops:?}").into())
    }

    /// Fails as soon as a member is ready without the data.
    fn run_ms(&mut self, ms: u64) -> Result<(), Failed> {
        for _ in 0..ms / ROUND_MS {
            (0..PODS_MAX).for_each(|at| self.step(at));
            self.world.run_ms(ROUND_MS);
            assert_nothing_lost(&self.world, self.durable)?;
        }
        Ok(())
    }

    /// The steps of a pod's process that a host lacks, and the restart after an exit.
    fn step(&mut self, at: usize) {
        let (Pod { phase, uid, .. }, host) = (&self.pods[at], &self.world.hosts[at]);
        match (phase, &host.process) {
            (Phase::Deciding, _) => self.place(at),
            (Phase::Started, Some(process)) => {
                let is_new = storage::SERVED_IN.read(&host.disk).expect(SOUND) != *uid;
                if is_new && process.replica.seen().leader.is_some() {
                    storage::SERVED_IN.write(&host.disk, *uid).expect(SOUND);
                }
            }
            (Phase::Started, None) if !host.is_wanted && self.world.fence(at).is_none() => {
                storage::REMOVED.write(&host.disk, host.id.get()).expect(SOUND);
                self.pods[at].phase = Phase::Deciding;
            }
            (Phase::Started, None) if self.is_refused(at) && self.volume(at).is_empty() => {
                self.world.kill(at);
                self.pods[at].phase = Phase::Deciding;
            }
            (Phase::Absent, _) | (Phase::Started, None) => {}
        }
    }

    /// Whether the cluster refuses the id with which the pod asks to join.
    fn is_refused(&self, at: usize) -> bool {
        let host = &self.world.hosts[at];
        self.world.leader().is_some_and(|leader| {
            let config = self.world.process(leader).replica.view(LATEST).config;
            let is_taken = config.addresses.get(&host.id).is_some_and(|one| *one != host.listens);
            is_taken || config.was_removed(host.id)
        })
    }

    fn volume(&self, at: usize) -> Volume {
        let Pod { seat, uid, .. } = self.pods[at];
        Volume::read(&self.world.copy(at), seat, uid).expect(SOUND)
    }

    fn answer(&mut self, asker: usize, at: usize) -> Answer {
        let (now, inquiry) = (self.world.now, Report::inquiry(id(1), address(asker as u64 + 1)));
        let Some(process) = &mut self.world.hosts[at].process else {
            let is_vacant = self.pods[at].phase == Phase::Deciding && self.volume(at).is_empty();
            return if is_vacant { Answer::Empty } else { Answer::Silence };
        };
        let local = process.local(LATEST, now);
        assert_eq!(process.survey.on_report(&local, Source::Called, &inquiry), None);
        Answer::of(&process.survey.report(&local), ordinal_of)
    }

    fn place(&mut self, at: usize) {
        let (ordinal, initial_replicas) = (at as u64 + 1, self.initial_replicas);
        let awaited = 0..self.replicas.max(initial_replicas as usize);
        let (is_awaited, others) = (awaited.contains(&at), awaited.filter(|other| *other != at));
        let answers = &others.map(|other| (other as u64 + 1, self.answer(at, other))).collect();
        let (volume, formation) = (self.volume(at), Formation::All);
        let facts = Facts { ordinal, volume, initial_replicas, formation, is_awaited, answers };
        let seat = match decide(facts) {
            Decision::Wait(_) | Decision::Refuse => return,
            Decision::Resume(seat) => seat,
            Decision::Begin(seat) => {
                let fresh = SimDisk::new(self.world.rng.next());
                self.world.put_back(at, fresh);
                seat
            }
        };
        (self.pods[at].phase, self.pods[at].seat) = (Phase::Started, Some(seat));
        let host = &mut self.world.hosts[at];
        host.id = seat.id;
        host.env.peers = (1..=seat.founders).map(|one| (id(one), address(one))).collect();
        host.env.join = (1..=self.replicas as u64).map(address).collect();
        self.world.start(at);
    }

    /// All pods stop, `lost` of them lose their claims, and the pods start in a random order.
    fn outage(&mut self, lost: usize) -> Result<(), Failed> {
        self.delete_all();
        let mut kept: Vec<_> = (0..self.replicas).collect();
        for _ in 0..lost {
            let at = kept.swap_remove(self.world.rng.below(kept.len() as u64) as usize);
            self.lose_claim(at);
        }
        self.create_in_any_order()
    }

    fn assert_only_emptied_members_stopped(&self) -> Result<(), Failed> {
        let stops = &self.world.stops;
        ensure(stops.iter().all(|(_, why)| *why == FenceReason::Emptied), &format!("{stops:?}"))
    }
}

/// Installed with one pod, and grown to three.
fn grown(seed: u64) -> Result<Set, Failed> {
    let mut set = Set::install(seed, 1, 1)?;
    set.scale(3)?;
    Ok(set)
}

pub fn emptied_first_pod_waits_for_the_later_ones() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut set = grown(seed)?;
        set.delete_all();
        set.lose_claim(0);
        set.create(0);
        set.run_ms(10_000)?;
        set.create_in_any_order()?;
        set.settle()?;
        set.assert_only_emptied_members_stopped()
    })
}

pub fn set_without_any_data_forms_a_new_cluster() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut set = grown(seed)?;
        set.durable = 0;
        set.world.keep_writes(0, &BTreeSet::new());
        set.outage(3)?;
        set.settle()
    })
}

/// Settings that list pod 1 alone let it begin a second history, in which pods 2 and 3 are missing.
pub fn pod_keeps_data_that_another_history_does_not_list() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut set = grown(seed)?;
        set.delete_all();
        set.lose_claim(0);
        let durable = std::mem::take(&mut set.durable);
        (set.replicas, set.world.is_writing) = (1, false);
        set.create(0);
        set.until("an empty cluster", |set| set.world.is_ready(0))?;
        set.run_ms(1000)?;
        set.replicas = 3;
        set.create_in_any_order()?;
        set.until("the empty cluster's end", |set| !set.world.stops.is_empty())?;
        (set.durable, set.world.is_writing) = (durable, true);
        set.settle()
    })
}

/// Like `kubectl scale`, which adds pods and leaves the settings as they are.
pub fn pods_that_the_settings_lack_get_no_data() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut set = Set::install(seed, 1, 1)?;
        (1..3).for_each(|at| set.create(at));
        set.run_ms(10_000)?;
        ensure((1..3).all(|at| set.volume(at) == Volume::Empty), "pod 1 would not await a member")?;
        set.scale(3)
    })
}

pub fn removed_member_returns_only_in_a_new_pod() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut set = grown(seed)?;
        let first = set.world.hosts[2].id;
        set.scale(2)?;
        set.scale(3)?;
        ensure(set.world.hosts[2].id > first, "an id is used twice")?;
        // This time the pod is down, and learns of the removal from its former peers.
        set.delete(2);
        set.scale(2)?;
        set.scale(3)
    })
}

/// One, three, five, three and five pods, with an outage and lost claims at each size.
pub fn empty_volumes_never_outvote_data() -> Result<(), Failed> {
    with_seeds(seeds() / 2, |seed| {
        let (initial_replicas, replicas) = [(1, 1), (3, 3), (1, 3), (2, 2)][seed as usize % 4];
        let mut set = Set::install(seed, initial_replicas, replicas)?;
        for replicas in [3, 5, 3, 5] {
            set.scale(replicas)?;
            let lost = set.world.rng.between(1, replicas as u64 / 2) as usize;
            set.outage(lost)?;
            set.settle()?;
        }
        // Without a majority of the volumes, only an operator may decide.
        let lost = set.world.rng.between(3, 4) as usize;
        set.outage(lost)?;
        set.run_ms(10_000)?;
        ensure(set.world.ready().is_empty(), "a minority of the volumes serves")?;
        set.assert_only_emptied_members_stopped()
    })
}
