//! Mistakes with settings that were copied or left set. Each has an invariant, numbered after those
//! of [`pace`](crate::starts::pace):
//!
//! 10. A copy of a member's settings takes nobody's place, and stops nobody.
//! 11. No start discards a damaged log, unless the cluster has agreed to a rebuild.
//! 12. A member reports `RAFT_RESTORE` exactly if its cluster did not begin with that backup.
//! 13. A reinstalled first member forms no cluster while its peers can reach it.
//! 14. No caller stops a member that has data, not even a machine of an earlier trial with the same
//!     settings.

use std::time::Duration;

use libtest_mimic::Failed;
use raft_node::node::survey::RestoreOutcome;

use crate::starts::machine::env::{Bump, Deployment};
use crate::starts::machine::process::LATEST;
use crate::starts::scenarios::ensure;
use crate::starts::world::Color;

use super::manual::{Notes, RESTORE};
use super::{Operator, REMEDIES_MAX};

const SECTOR_BYTES: usize = 512;

impl Operator {
    /// Starts another machine with the settings of host `at`, often for a restore drill. The real
    /// member then restarts.
    pub(super) fn copy_settings(&mut self, at: usize) -> Result<(), Failed> {
        let (id, mut env) = (self.world.hosts[at].id, self.world.hosts[at].env.clone());
        // The copy of a sole initial member forms a cluster of its own, and asks for nothing.
        if self.hosts().len() < 2 || env.peers.len() == 1 {
            return Ok(());
        }
        if let Some(bump) = self.world.rng.pick(&[None, Some(Bump::Auto), Some(Bump::None)]) {
            (env.restore, env.bump) = (Some(1), bump);
            env.formation.take_if(|_| !env.peers.is_empty());
        }
        let stops = self.world.stops.len();
        let copy = self.world.add_host(Color::Green, id, env);
        self.world.hosts[copy].listens = format!("drill{copy}:5001");
        self.world.hosts[copy].is_copy = true;
        self.pause()?;
        self.world.kill(at);
        self.wait(2500)?;
        ensure(!self.world.serves(copy), "10: a copy of a member's settings serves")?;
        self.restart(at);
        self.wait(1500)?;
        let is_harmless = self.world.stops[stops..].iter().all(|(host, _)| *host == copy);
        ensure(is_harmless, "10: a copy of a member's settings stops a member")?;
        // A drill that waits to be rebuilt may be forgotten. Its log then names the remedy.
        if self.world.hosts[copy].process.is_some() || self.world.rng.one_in(2) {
            self.retire(copy);
        }
        Ok(())
    }

    /// Boots a machine of an earlier trial beside the cluster. Host `at` may restart meanwhile.
    pub(super) fn boot_old_machine(&mut self, at: usize) -> Result<(), Failed> {
        let mut hosts = self.hosts();
        let Some(trial) = self.world.earlier_trial(&hosts) else { return Ok(()) };
        let machine = self.world.rng.below(hosts.len() as u64) as usize;
        hosts.retain(|host| !self.world.process(*host).commands.is_empty());
        let stops = self.world.stops.len();
        let old = self.world.boot_old_machine(&trial, machine);
        self.pause()?;
        if self.world.rng.one_in(2) {
            self.restart(at);
        }
        self.wait(3000)?;
        let is_harmless = self.world.stops[stops..].iter().all(|(host, _)| !hosts.contains(host));
        ensure(is_harmless, "14: a machine of an earlier trial stops a member")?;
        self.retire(old);
        Ok(())
    }

    /// Moves `some` hosts to new machines with their disks. Later the old machines boot, which must
    /// do no harm (invariant 15 in [`moves`](crate::starts::moves)).
    pub(super) fn move_machines(&mut self, some: &[usize]) -> Result<(), Failed> {
        let live = self.hosts();
        if self.deployment != Deployment::Variables || live.len() < 2 {
            return Ok(());
        }
        let old = Vec::from_iter(some.iter().map(|at| self.world.move_machine(*at)));
        self.world.finish_move(some, &live)?;
        // Only the next write records on the disks that the last update is committed.
        self.world.is_writing = true;
        let written = self.world.writes(live[0]).len();
        self.world.until("a write", |world| world.writes(live[0]).len() > written + 1)?;
        self.world.run_ms(500);
        let (moved, unmoved): (Vec<_>, Vec<_>) = live.iter().partition(|at| some.contains(at));
        // Either the new machines are down when the old ones boot, or the old ones run 0.7.0.
        let down = if self.world.rng.one_in(2) { moved } else { Vec::new() };
        for at in &old {
            self.world.hosts[*at].states_address = !down.is_empty();
        }
        for at in &down {
            self.world.kill(*at);
        }
        self.world.boot_apart(&old, &live);
        if !down.is_empty() {
            self.world.expose(&old, &unmoved)?;
        }
        for at in down {
            self.world.start(at);
        }
        self.world.expose(&old, &live)?;
        for at in old {
            self.retire(at);
        }
        Ok(())
    }

    /// Restores a backup without any slip. Returns whether the cluster is whole afterwards.
    fn restore_carefully(&mut self, notes: Notes) -> Result<bool, Failed> {
        self.is_careful = true;
        self.world.is_writing = true;
        self.follow(&RESTORE, notes)?;
        self.is_careful = false;
        self.wait(1000)?;
        Ok(self.is_whole())
    }

    /// Restores a backup, and leaves the variables set. Later either the logs of `some` hosts are
    /// damaged, or the operator orders another restore without emptying the directories.
    pub(super) fn leave_restore_set(&mut self, some: &[usize]) -> Result<(), Failed> {
        let bump = self.world.rng.pick(&[None, None, Some(Bump::None)]);
        if !self.restore_carefully(Notes { bump, keeps_restore: true, ..self.notes() })? {
            return Ok(());
        }
        self.expect_restore(RestoreOutcome::Restored)?;
        if self.world.rng.one_in(2) {
            return self.zero_first_sector(some);
        }
        self.save_backup(self.hosts()[0]);
        for at in self.hosts() {
            self.set_restore(at, self.world.backups.len() as u64, Bump::Auto);
            self.restart(at);
        }
        self.wait(2500)?;
        self.expect_restore(RestoreOutcome::Ignored)
    }

    fn expect_restore(&self, expected: RestoreOutcome) -> Result<(), Failed> {
        // A member that joins keeps the variables of any earlier restore.
        let is_checked = |at: &usize| self.world.serves(*at) && self.is_initial(*at);
        for at in self.hosts().into_iter().filter(is_checked) {
            let process = self.world.process(at);
            let outcome = process.survey.restore_outcome(&process.engine.view(LATEST));
            let is_right = outcome == process.settings.backup.map(|_| expected);
            ensure(is_right, &format!("12: host {at} reports {outcome:?}, not {expected:?}"))?;
        }
        Ok(())
    }

    fn zero_first_sector(&mut self, hosts: &[usize]) -> Result<(), Failed> {
        let mut damaged = Vec::new();
        for &at in hosts {
            damaged.push((at, self.world.held(at)));
            self.restart(at);
            self.world.forget_data(at);
            let disk = self.world.hosts[at].volume.disk();
            let first = disk.names().into_iter().find(|name| name.starts_with("wal-"));
            disk.rot(&first.ok_or("no log")?, |bytes| bytes[..SECTOR_BYTES].fill(0));
        }
        self.wait(2000)?;
        for (at, held) in damaged {
            let is_reset = self.world.hosts[at].process.as_ref().is_some_and(|process| {
                process.directories.rejoined().is_none() && !held.is_subset(&self.world.held(at))
            });
            ensure(!is_reset, &format!("11: host {at} has discarded its damaged log"))?;
        }
        Ok(())
    }

    /// Restores a backup while the clock of host `at` is hours ahead, and once more after the clock
    /// is set. Invariant 4 demands a higher revision the second time.
    pub(super) fn restore_with_fast_clock(&mut self, at: usize) -> Result<(), Failed> {
        // A member that restores alone has no other clock to compare with.
        if self.hosts().into_iter().filter(|at| self.is_initial(*at)).count() < 2 {
            return Ok(());
        }
        self.world.hosts[at].clock_lead = Duration::from_hours(8);
        self.restore_carefully(self.notes())?;
        self.recover(REMEDIES_MAX)?;
        self.world.hosts[at].clock_lead = Duration::ZERO;
        self.restore_carefully(self.notes()).map(drop)
    }

    /// Grows a cluster of one, and reinstalls its first member with the first settings. The
    /// member's address drops all packets while its machine is down.
    pub(super) fn reinstall_first_member(&mut self) -> Result<(), Failed> {
        let at = self.hosts()[0];
        if self.is_set_of_pods() || self.world.hosts[at].env.peers.len() != 1 {
            return Ok(());
        }
        self.world.grows_unguarded = true;
        (self.hosts().len()..3).try_for_each(|_| self.add(false))?;
        if !self.is_whole() || self.hosts().len() < 2 {
            return Ok(());
        }
        let first_write = self.world.process(at).commands.first().copied();
        self.world.kill(at);
        self.world.hosts[at].drops_packets = true;
        let down_ms = self.world.rng.between(2000, 4000);
        self.wait(down_ms)?;
        self.lose_disk(at);
        let host = &mut self.world.hosts[at];
        (host.env.formation, host.env.join, host.drops_packets) = (None, Vec::new(), false);
        for _ in 0..30 {
            self.wait(100)?;
            let process = self.world.hosts[at].process.as_ref().filter(|process| process.serves());
            let is_alone =
                process.is_some_and(|process| process.commands.first().copied() != first_write);
            ensure(!is_alone, "13: the reinstalled first member serves alone")?;
        }
        Ok(())
    }
}
