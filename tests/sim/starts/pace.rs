//! Checks that a steady cluster's long survey interval delays no detection. Every run of this
//! simulator checks two invariants, numbered after those of [`splits`](super::splits):
//!
//! 8. If the process at an address has changed or gone, the address is surveyed within one fast
//!    interval.
//! 9. If the report at an address has changed, the address is surveyed within two fast intervals.
//!
//! Neither invariant applies when a member that has a leader surveys a replica, or while a survey
//! hangs. Invariant 9 does not apply at a replica that has a leader, because its peers call it
//! rarely.

use libtest_mimic::Failed;
use raft_node::node::survey::{LogView, Report, SURVEY_INTERVAL_MS};

use super::machine::process::{LATEST, Occupant, Surveyed, TICK_MS};
use super::random::{assert_recovers, with_seeds};
use super::scenarios::{SEEDS, ensure, roles};
use super::world::World;

const INTERVAL_TICKS: u64 = SURVEY_INTERVAL_MS / TICK_MS;

impl World {
    fn occupant(&self, from: usize, address: &str) -> Option<Occupant> {
        let process = self.process(self.reach(from, address)?);
        let report = process.survey.report(&process.local(LATEST, self.now));
        let Report { process, has_leader, reached, .. } = report;
        Some(Occupant { process, has_leader, reached })
    }

    pub(super) fn record_survey(&mut self, at: usize, address: String) {
        let (tick, occupant) = (self.now, self.occupant(at, &address));
        let surveys = &mut self.process_mut(at).surveys;
        let count = surveys.get(&address).map_or(0, |last| last.count) + 1;
        surveys.insert(address, Surveyed { tick, count, occupant, stale_since: None });
    }

    /// Checks that host `at` promptly polled each peer whose process or reported state has changed
    /// (invariants 8 and 9). Call this after the host has sent the polls that were due.
    pub(super) fn check_pace(&mut self, at: usize, log: &LogView) {
        let now = self.now;
        let is_replica = log.has_leader && log.config.is_replica(self.hosts[at].id);
        for address in self.process(at).survey.addresses(log) {
            let is_there = |id| log.peers.get(&id) == Some(&address);
            let is_excused = log.has_leader && log.config.replicas().any(is_there);
            let is_recent = now < self.process(at).surveys[&address].tick + INTERVAL_TICKS;
            let is_hanging = self.process(at).hanging.contains_key(&address);
            if is_excused || is_recent || is_hanging || self.reach(at, &address) == Some(at) {
                continue;
            }
            let present = self.occupant(at, &address);
            let last =
                self.process_mut(at).surveys.get_mut(&address).expect("the address was surveyed");
            last.stale_since = (present != last.occupant).then(|| last.stale_since.unwrap_or(now));
            if present.map(|occupant| occupant.process)
                != last.occupant.as_ref().map(|occupant| occupant.process)
            {
                self.ledger.violate(format!("8: host {at} misses a new process at {address}"));
            } else if !is_replica
                && last.stale_since.is_some_and(|since| now > since + 2 * INTERVAL_TICKS)
            {
                self.ledger.violate(format!("9: host {at} misses a change at {address}"));
            }
        }
    }

    fn survey_count(&self) -> u64 {
        let processes = self.hosts.iter().filter_map(|host| host.process.as_ref());
        processes.flat_map(|process| process.surveys.values()).map(|last| last.count).sum()
    }

    /// Runs until all members use the slow survey interval, and then for a random part of that
    /// interval.
    fn calm_down(&mut self) -> Result<(), Failed> {
        self.until("a slow survey", |world| {
            let mut processes = world.hosts.iter().filter_map(|host| host.process.as_ref());
            processes.all(|process| process.survey.is_at_rest(&process.engine.view(LATEST)))
        })?;
        let delay_ms = self.rng.below(5000);
        self.run_ms(delay_ms);
        Ok(())
    }
}

/// Expects 12 surveys in 10 s, even while clients write: each of three members calls its two peers
/// twice, and never calls itself.
pub fn members_of_a_stable_cluster_poll_each_peer_twice_in_ten_seconds() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut world = World::formed(seed, 3)?;
        world.calm_down()?;
        let before = world.survey_count();
        world.run_ms(10_000);
        let count = world.survey_count() - before;
        ensure(count == 12, &format!("{count} surveys in 10 s"))
    })
}

/// Injects a partition, a rollback, a lost disk and a clone, each while members poll each other at
/// the long survey interval. The partition separates the two followers, so the leader learns of it
/// only from their survey requests.
pub fn members_detect_faults_even_at_the_long_peer_polling_interval() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let (mut world, members) = (World::formed(seed, 3)?, [0, 1, 2]);
        world.calm_down()?;
        let [_, follower, other] = roles(&world)?;
        world.cut(&[follower], &[other]);
        world.run_ms(3000);
        world.heal();
        let old = world.copy(follower);
        world.calm_down()?;
        world.put_back(follower, old);
        world.until("a rebuild", |world| {
            world.is_ready(follower) && world.rebuilds(follower) == 1
        })?;
        world.calm_down()?;
        world.wipe(other);
        world.settle(&members)?;
        world.calm_down()?;
        let clone = world.clone_host(follower);
        world.cut(&[clone], &[follower]);
        world.until("the clone to stop", |world| world.fence(clone).is_some())?;
        world.kill(clone);
        assert_recovers(&mut world, &members)
    })
}
