//! Lost sites, restores and rollbacks, and the old machines and volumes that come back afterwards.

use libtest_mimic::Failed;

use crate::starts::machine::env::Bump;
use crate::starts::store;

use super::Operator;
use super::manual::{LOSS_OF_A_MAJORITY, Notes, RESTORE};

impl Operator {
    /// Takes the host out of service as unreachable. It may boot again at any later time.
    pub(super) fn send_away(&mut self, at: usize) {
        self.retire(at);
        self.away.insert(at);
    }

    /// Makes a majority of the hosts unreachable. The operator then follows the manual to recover
    /// with the survivors.
    pub(super) fn lose_site(&mut self) -> Result<(), Failed> {
        if !self.is_whole() || self.hosts().len() < 2 || !self.before_mistake.is_empty() {
            return Ok(());
        }
        let mut site = self.hosts();
        let replica = site.iter().position(|at| self.world.hosts[*at].env.is_replica);
        let mut survivors =
            vec![site.remove(replica.unwrap_or(self.world.rng.below(site.len() as u64) as usize))];
        if site.len() > 2 && self.world.rng.one_in(2) {
            survivors.extend(site.pop());
        }
        // Partition the survivors first, so that they lag like members at a distant site.
        self.world.cut(&survivors, &site);
        self.wait(1000)?;
        for at in site {
            self.send_away(at);
        }
        self.world.heal();
        self.follow(&LOSS_OF_A_MAJORITY, self.notes())?;
        if self.is_set_of_pods() { self.return_machines() } else { Ok(()) }
    }

    pub(super) fn return_machines(&mut self) -> Result<(), Failed> {
        let are_erased = self.world.rng.one_in(3);
        for at in std::mem::take(&mut self.away) {
            self.world.trace(|| format!("operator: {at} returns, erased: {are_erased}"));
            if are_erased {
                self.lose_disk(at);
            }
            self.gone.remove(&at);
            self.restart(at);
        }
        self.wait(2000)
    }

    pub(super) fn force_elsewhere(&mut self) -> Result<(), Failed> {
        let Some(at) = self.away.pop_first() else { return Ok(()) };
        if self.world.rng.one_in(2) {
            self.world.cut(&[at], &self.hosts());
        }
        self.gone.remove(&at);
        self.follow(&LOSS_OF_A_MAJORITY, Notes { hosts: vec![at], ..self.notes() })?;
        self.wait(3000)?;
        self.world.heal();
        Ok(())
    }

    pub(super) fn save_backup(&mut self, at: usize) {
        let (host, number) = (&self.world.hosts[at], self.world.backups.len() as u64 + 1);
        let served = host
            .process
            .as_ref()
            .filter(|process| process.serves() && !process.commands.is_empty());
        let of_etcd = host.volume.etcd().filter(|data| host.runs_etcd && !data.writes.is_empty());
        let file = served.map(|process| store::backup(&process.machine, number));
        let file = file.or_else(|| Some(store::backup(&of_etcd?.machine(), number)));
        self.world.backups.extend(file.map(|file| (number, file)));
    }

    /// Follows the restore procedure. Sometimes only the `reachable` hosts take part.
    pub(super) fn restore(&mut self, reachable: &[usize]) -> Result<(), Failed> {
        if !self.is_set_of_pods() && self.world.rng.one_in(3) {
            for at in self.hosts().into_iter().filter(|at| !reachable.contains(at)) {
                self.send_away(at);
            }
        }
        let bump = self.world.rng.pick(&[None, None, Some(Bump::None), Some(Bump::Number)]);
        // Clients are often stopped for a restore.
        self.world.is_writing &= self.world.rng.one_in(2);
        self.follow(&RESTORE, Notes { bump, ..self.notes() })?;
        self.world.is_writing = true;
        Ok(())
    }

    pub(super) fn restore_one(&mut self, at: usize) -> Result<(), Failed> {
        self.world.ledger.may_diverge = true;
        self.world.ledger.may_repeat_revisions = true;
        self.move_data_away(at);
        self.world.restore_alone(at, 1);
        self.restart(at);
        self.wait(2000)
    }

    /// Takes a snapshot of each volume, 100 ms apart, because real snapshots are never
    /// simultaneous.
    pub(super) fn take_snapshots(&mut self) -> Result<(), Failed> {
        self.hosts().into_iter().try_for_each(|at| {
            self.snapshots.insert(at, self.world.copy(at));
            self.wait(100)
        })
    }

    /// Rolls the host back to its volume snapshot. The cluster may lose the writes that the
    /// rollback discards, because they may no longer be on a quorum.
    pub(super) fn roll_back(&mut self, at: usize) {
        let Some(volume) = self.snapshots.get(&at) else { return };
        let (world, before) = (&mut self.world, volume.fork());
        // Allow confirmation codes to be reused if the snapshot was taken while one was pending.
        // The rollback restores the nonce, which makes that code valid again.
        if before.disk().content("force-nonce").is_some_and(|nonce| !nonce.starts_with(b"0\n")) {
            world.splits.spent_codes.clear();
        }
        let held = world.held(at);
        world.put_back(at, before);
        world.hosts[at].heard.clear();
        world.ledger.lost.extend(&held - &world.held(at));
        // The volume snapshot may hold writes that the host no longer had. Count those as
        // preserved.
        world.ledger.kept.extend(&world.held(at) - &held);
        world.ledger.may_diverge = true;
        world.ledger.may_repeat_revisions = true;
        self.restart(at);
    }
}
