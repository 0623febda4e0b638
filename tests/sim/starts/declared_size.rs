//! Tests that the membership follows the declared size of a `StatefulSet`. Members read the size
//! through DNS, whose lookups may be stale or fail.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use libtest_mimic::Failed;
use raft_node::node::Event;
use raft_node::raft::{Change, NodeId, Role};
use raft_node::start::pod::size::{PodMember, PodState, surplus};

use crate::member::process::CallId;

use super::machine::process::{LATEST, TICK_MS};
use super::pods::{Set, address};
use super::random::with_seeds;
use super::scenarios::ensure;

const SEEDS: u64 = 4;
const CACHE_MS: u64 = 30_000;
const LOOK_INTERVAL_MS: u64 = 1000;

#[derive(Default)]
pub(super) struct Declaration {
    /// The declared sizes, oldest first, as (time in milliseconds, size).
    sizes: Vec<(u64, usize)>,
    /// The pods that are deleted, and whose preStop hook still runs.
    held: BTreeSet<usize>,
    /// When each process first saw each member. The key is (host, start tick, member).
    first_seen: BTreeMap<(usize, u64, NodeId), u64>,
}

impl Set {
    fn with_declaration(seed: u64, replicas: usize) -> Result<Self, Failed> {
        let mut set = Self::install(seed, 1, replicas)?;
        set.declaration = Some(Declaration { sizes: vec![(0, replicas)], ..<_>::default() });
        // Write rarely to keep the test fast. The test simulates long periods, and rechecks all
        // writes in every round.
        set.world.write_odds = 50;
        Ok(set)
    }

    fn now_ms(&self) -> u64 {
        self.world.now * TICK_MS
    }

    fn declared(&mut self) -> &mut Declaration {
        self.declaration.as_mut().expect("the set has a declared size")
    }

    /// Changes only the declared size, like an upgrade that updates the Services and then fails
    /// before it updates the `StatefulSet`.
    fn declare(&mut self, replicas: usize) {
        let now = self.now_ms();
        self.declared().sizes.push((now, replicas));
    }

    /// Simulates a complete upgrade to `replicas` pods. Surplus pods that the quorum does not need
    /// may stop before their members are removed.
    fn resize(&mut self, replicas: usize) -> Result<(), Failed> {
        let before = self.replicas;
        self.declare(replicas);
        self.list(replicas);
        for at in replicas..before {
            if at > before / 2 && self.world.rng.one_in(2) {
                self.delete(at);
            } else {
                self.declared().held.insert(at);
            }
        }
        self.create_in_any_order()?;
        self.settle()?;
        for at in std::mem::take(&mut self.declared().held) {
            self.delete(at);
        }
        Ok(())
    }

    fn ids(&self) -> Vec<NodeId> {
        self.world.hosts[..self.replicas].iter().map(|host| host.id).collect()
    }

    /// Simulates `tasks::size` on every member: looks up the size, and removes surplus members.
    pub(super) fn follow_declaration(&mut self) {
        let now = self.now_ms();
        if self.declaration.is_none() || now % LOOK_INTERVAL_MS >= 100 {
            return;
        }
        for at in 0..self.world.hosts.len() {
            let Some(process) = &self.world.hosts[at].process else { continue };
            let leads = process.engine.seen().role == Role::Leader;
            let members = self.members_known_at(at);
            let asked_at = now.saturating_sub(self.world.rng.pick(&[0, CACHE_MS / 2, CACHE_MS]));
            let is_answered = !self.world.rng.one_in(4);
            let Declaration { sizes, held, .. } = self.declared();
            let size =
                sizes.iter().rfind(|(since, _)| *since <= asked_at).expect("a size from time 0").1;
            if is_answered && (leads || held.contains(&at)) {
                let ids = surplus(self.first + size as u64 - 1, &members);
                let changes: Vec<_> = ids.into_iter().map(Change::Remove).collect();
                if !changes.is_empty() {
                    let change = Event::Change { changes, reply: CallId(0) };
                    self.world.process_mut(at).engine.handle(change);
                }
            }
        }
    }

    fn members_known_at(&mut self, at: usize) -> Vec<PodMember> {
        let (now, world) = (self.now_ms(), &self.world);
        let Declaration { held, first_seen, .. } =
            self.declaration.as_mut().expect("the set has a declared size");
        let mut addresses = world.process(at).engine.view(LATEST).members;
        addresses.insert(world.hosts[at].id, world.hosts[at].listens.clone());
        let pods = (self.first..).zip(0..world.hosts.len());
        let member = |(ordinal, pod): (u64, usize)| {
            let (id, _) = addresses.iter().find(|(_, listed)| **listed == address(ordinal))?;
            let seen = first_seen.entry((at, world.process(at).began, *id)).or_insert(now);
            let process = world.hosts[pod].process.as_ref().filter(|_| !world.is_cut(at, pod));
            let state = process.map(|process| PodState {
                is_ready: process.is_ready(),
                is_deleted: held.contains(&pod),
                uptime: Duration::from_millis(now - process.began * TICK_MS),
            });
            let known_for = Duration::from_millis(now - *seen);
            Some(PodMember { id: *id, ordinal, known_for, state })
        };
        pods.filter_map(member).collect()
    }
}

pub fn number_of_voters_converges_to_the_statefulset_size() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut set = Set::with_declaration(seed, 3)?;
        let sizes = [[5, 3, 1], [1, 2, 1], [4, 2, 5], [5, 1, 3]][seed as usize % 4];
        sizes.into_iter().try_for_each(|replicas| set.resize(replicas))
    })
}

pub fn new_member_is_not_removed_when_dns_reports_an_old_cluster_size() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut set = Set::with_declaration(seed, 3)?;
        set.run_ms(45_000)?;
        set.resize(4)?;
        let before = set.ids();
        set.delete(3);
        set.run_ms(60_000)?;
        set.create(3);
        set.settle()?;
        ensure(set.ids() == before, "a member was removed")
    })
}

pub fn failed_scale_down_removes_no_running_member() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut set = Set::with_declaration(seed, 3)?;
        let before = set.ids();
        set.declare(1);
        set.run_ms(60_000)?;
        ensure(set.world.ready().len() == 3, "a member was removed")?;
        set.resize(3)?;
        ensure(set.ids() == before, "a member has changed")
    })
}

/// A scale-down removes the member of a partitioned pod, because the pod seems gone. When the
/// scale-down is undone, the pod must join again without being deleted first.
pub fn removed_pod_rejoins_when_the_scale_down_is_undone() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut set = Set::with_declaration(seed, 3)?;
        let cut_off = set.world.hosts[2].id;
        set.declare(2);
        set.world.cut(&[0, 1], &[2]);
        set.until("the removal", |set| {
            set.world.process(0).engine.view(LATEST).committed_config.was_removed(cut_off)
        })?;
        set.world.heal();
        set.resize(3)
    })
}
