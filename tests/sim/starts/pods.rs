//! Tests the lifecycle of a `StatefulSet`. Host `n` is the set's pod `n`, counted from 0.

use std::collections::{BTreeMap, BTreeSet};

use libtest_mimic::Failed;
use raft_node::node::survey::Formation;
use raft_node::raft::Change;
use raft_node::storage::FenceReason;

use super::declared_size::Declaration;
use super::machine::env::{Deployment, Env, id_of};
use super::machine::process::LATEST;
use super::random::{assert_nothing_lost, assert_one_history, seeds, with_seeds};
use super::scenarios::{SEEDS, ensure};
use super::world::{Color, TOKEN, World};

const PODS_MAX: usize = 5;
const ROUND_MS: u64 = 100;
/// The timeout of `Set::until`. It is longer than any recovery.
const TIMEOUT_MS: u64 = 200_000;

pub(super) struct Set {
    pub(super) world: World,
    /// The ordinal of the first pod.
    pub(super) first: u64,
    /// The desired number of pods as published in DNS. `None` in tests whose members do not look it
    /// up.
    pub(super) declaration: Option<Declaration>,
    /// The number of pods that the pods' settings list.
    pub(super) replicas: usize,
    /// Every ready member must have the first `durable` acknowledged writes.
    durable: usize,
}

pub(super) fn address(ordinal: u64) -> String {
    format!("kv-{ordinal}.kv.prod.svc:5001")
}

impl Set {
    /// Installs a release, starts its pods in a random order, and waits until they serve. The first
    /// ordinal is randomly 0 or 1.
    pub(super) fn install(
        seed: u64,
        initial_replicas: u64,
        replicas: usize,
    ) -> Result<Self, Failed> {
        let mut world = World::new(seed, 0);
        world.formation = Formation::All;
        let first = world.rng.below(2);
        for ordinal in first..first + PODS_MAX as u64 {
            let env = Env::new(TOKEN, &address(ordinal), BTreeMap::new(), Vec::new());
            let env = Env { deployment: Deployment::Pod { initial_replicas, uid: 0 }, ..env };
            let at = world.add_host(Color::Blue, id_of(&address(ordinal)), env);
            world.kill(at);
        }
        let mut set = Self { world, first, declaration: None, replicas, durable: 0 };
        set.list(replicas);
        set.create_in_any_order()?;
        set.settle()?;
        Ok(set)
    }

    pub(super) fn list(&mut self, replicas: usize) {
        self.replicas = replicas;
        for host in &mut self.world.hosts {
            host.env.join = (self.first..).take(replicas).map(address).collect();
        }
    }

    pub(super) fn create(&mut self, at: usize) {
        if let Deployment::Pod { uid, .. } = &mut self.world.hosts[at].env.deployment {
            *uid += 1;
        }
        self.world.start(at);
    }

    pub(super) fn delete(&mut self, at: usize) {
        self.world.kill(at);
    }

    fn delete_all(&mut self) {
        (0..PODS_MAX).for_each(|at| self.delete(at));
    }

    fn lose_claim(&mut self, at: usize) {
        self.world.wipe(at);
        self.delete(at);
    }

    /// Creates the missing pods, some together and some long after the others.
    pub(super) fn create_in_any_order(&mut self) -> Result<(), Failed> {
        loop {
            let absent = (0..self.replicas).filter(|at| !self.world.hosts[*at].is_wanted);
            let absent: Vec<_> = absent.collect();
            if absent.is_empty() {
                return Ok(());
            }
            let next = self.world.rng.pick(&absent);
            let pause_ms = self.world.rng.pick(&[0, 300, 4000]);
            self.create(next);
            self.run_ms(pause_ms)?;
        }
    }

    /// Scales to `replicas` pods. Like an operator who scales by hand, it removes surplus members
    /// while their pods are still running and listed in the settings.
    fn scale(&mut self, replicas: usize) -> Result<(), Failed> {
        for at in (replicas..self.replicas).rev() {
            let member = self.world.hosts[at].id;
            self.until("a removal", |set| {
                set.world.change(0, Change::Remove(member));
                set.world.process(0).engine.view(LATEST).committed_config.was_removed(member)
            })?;
        }
        self.run_ms(2000)?;
        (replicas..PODS_MAX).for_each(|at| self.delete(at));
        self.list(replicas);
        self.create_in_any_order()?;
        self.settle()
    }

    /// Waits until each pod is a voter and there are no other members. Then waits for a few more
    /// acknowledged writes.
    pub(super) fn settle(&mut self) -> Result<(), Failed> {
        let is_settled = |set: &Self, at: usize| {
            let ids = set.world.hosts[..set.replicas].iter().map(|host| host.id);
            set.world.is_ready(at) && {
                let config = set.world.process(at).engine.view(LATEST).committed_config;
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

    pub(super) fn until(
        &mut self,
        what: &str,
        mut is_done: impl FnMut(&mut Self) -> bool,
    ) -> Result<(), Failed> {
        for _ in 0..TIMEOUT_MS / ROUND_MS {
            self.run_ms(ROUND_MS)?;
            if is_done(self) {
                return Ok(());
            }
        }
        let (ready, stops) = (self.world.ready(), &self.world.stops);
        Err(format!("timed out waiting for {what}: ready {ready:?}, stops {stops:?}").into())
    }

    /// Runs the simulation for `ms`. Fails as soon as a ready member lacks a durable write.
    pub(super) fn run_ms(&mut self, ms: u64) -> Result<(), Failed> {
        for _ in 0..ms / ROUND_MS {
            self.world.run_ms(ROUND_MS);
            self.follow_declaration();
            assert_nothing_lost(&self.world, self.durable)?;
        }
        Ok(())
    }

    /// Stops all pods, empties the volumes of `lost` of them, and starts the pods in a random
    /// order.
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
        ensure(
            stops.iter().all(|(_, why)| *why == FenceReason::Emptied),
            &format!("expected only emptied members to be fenced: {stops:?}"),
        )
    }
}

/// Installs a set with one pod, and scales it to three.
fn grown(seed: u64) -> Result<Set, Failed> {
    let mut set = Set::install(seed, 1, 1)?;
    set.scale(3)?;
    Ok(set)
}

pub fn first_pod_waits_for_the_other_pods_after_losing_its_volume() -> Result<(), Failed> {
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

pub fn stateful_set_that_lost_all_volumes_forms_a_new_cluster() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut set = grown(seed)?;
        set.durable = 0;
        set.world.keep_writes(0, &BTreeSet::new());
        set.outage(3)?;
        set.settle()
    })
}

/// The first pod loses its volume and restarts with settings that list no other pod. So it begins a
/// second history, in which the other two pods are not members.
pub fn pod_keeps_its_data_when_a_new_empty_cluster_does_not_list_it() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut set = grown(seed)?;
        set.delete_all();
        set.lose_claim(0);
        let durable = std::mem::take(&mut set.durable);
        set.world.is_writing = false;
        set.list(1);
        set.create(0);
        set.until("an empty cluster", |set| set.world.is_ready(0))?;
        set.run_ms(1000)?;
        set.list(3);
        set.create_in_any_order()?;
        set.until("the empty cluster to stop", |set| !set.world.stops.is_empty())?;
        set.durable = durable;
        set.world.is_writing = true;
        set.settle()
    })
}

/// Simulates `kubectl scale`, which adds pods without updating their settings.
pub fn pods_missing_from_the_settings_do_not_join() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut set = Set::install(seed, 1, 1)?;
        (1..3).for_each(|at| set.create(at));
        set.run_ms(10_000)?;
        let is_empty = |at| set.world.describe(at).own.owner.is_none();
        ensure((1..3).all(is_empty), "a pod that the settings do not list became a member")?;
        set.scale(3)
    })
}

pub fn recreated_pod_joins_with_a_new_id_after_its_member_was_removed() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut set = grown(seed)?;
        let before = set.world.hosts[2].id;
        set.scale(2)?;
        set.scale(3)?;
        ensure(set.world.hosts[2].id > before, "an id is used twice")?;
        // This time the pod is down, and learns of the removal from its former peers.
        set.delete(2);
        set.scale(2)?;
        set.scale(3)
    })
}

/// Scales to three, five, three and five pods. At each size, all pods stop and some lose their
/// volumes.
pub fn pods_with_empty_volumes_never_displace_the_existing_data() -> Result<(), Failed> {
    with_seeds(seeds() / 2, |seed| {
        let (initial_replicas, replicas) = [(1, 1), (3, 3), (1, 3), (2, 2)][seed as usize % 4];
        let mut set = Set::install(seed, initial_replicas, replicas)?;
        for replicas in [3, 5, 3, 5] {
            set.scale(replicas)?;
            let lost = set.world.rng.between(1, replicas as u64 / 2) as usize;
            set.outage(lost)?;
            set.settle()?;
        }
        // If a majority of the volumes is lost, the cluster must stay down until an operator acts.
        let lost = set.world.rng.between(3, 4) as usize;
        set.outage(lost)?;
        set.run_ms(10_000)?;
        ensure(set.world.ready().is_empty(), "the cluster serves although most volumes are lost")?;
        set.assert_only_emptied_members_stopped()
    })
}
