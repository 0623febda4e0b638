//! The random events of a run: faults, and operations that the operator starts unprompted. These
//! include abandoned procedures, repeated steps and common mistakes.

use libtest_mimic::Failed;
use raft_node::node::survey::Formation;
use raft_node::raft::{Change, NodeId, TargetRole};
use raft_node::start::cause::Cause;

use crate::starts::answers::next_id;
use crate::starts::machine::env::{Addresses, Deployment, Env, id_of};
use crate::starts::pods::address;
use crate::starts::world::{Color, TOKEN};

use super::manual::{NEW_ADDRESSES, Notes, REPLACEMENT, VOLUME_SNAPSHOTS};
use super::{Operator, REMEDIES_MAX};

const HOSTS_MAX: usize = 8;

#[derive(Clone, Copy, Debug)]
enum Deed {
    Restart,
    Stop,
    Idle,
    LoseDisks,
    LoseMachine,
    Damage,
    Add {
        is_replica: bool,
    },
    Remove,
    LoseSite,
    /// Unreachable machines boot again, with their old data or with erased disks.
    ReturnMachines,
    /// A second operator forces a new cluster on a machine at the lost site.
    ForceElsewhere,
    /// The oldest machine loses its disk, and the operator repairs the cluster at once. This is
    /// often the machine on which a new cluster was forced.
    RebuildOldest,
    Replace,
    SaveBackup,
    Restore,
    /// The operator mistakenly restores a single member with `etcdutl`.
    RestoreOne,
    TakeSnapshots,
    RollBackOne,
    RollBackAll,
    ChangeAddresses,
    GrowByPeers,
    Migrate,
    RemoveFromEtcd,
    RunEtcdsImage,
    Revert,
    MoveClaims,
    CopyClaims,
    CopySettings,
    BootOldMachine,
    MoveMachines,
    LeaveRestoreSet,
    RestoreWithFastClock,
    ReinstallFirstMember,
}

use Deed::{
    Add, BootOldMachine, ChangeAddresses, CopyClaims, CopySettings, Damage, ForceElsewhere,
    GrowByPeers, Idle, LeaveRestoreSet, LoseDisks, LoseMachine, LoseSite, Migrate, MoveClaims,
    MoveMachines, RebuildOldest, ReinstallFirstMember, Remove, RemoveFromEtcd, Replace, Restart,
    Restore, RestoreOne, RestoreWithFastClock, ReturnMachines, Revert, RollBackAll, RollBackOne,
    RunEtcdsImage, SaveBackup, Stop, TakeSnapshots,
};

impl Operator {
    fn choose_deed(&mut self) -> Deed {
        if self.is_careless_with_settings && self.world.rng.one_in(2) {
            let mistakes = [
                CopySettings,
                BootOldMachine,
                MoveMachines,
                LeaveRestoreSet,
                RestoreWithFastClock,
                ReinstallFirstMember,
            ];
            return self.world.rng.pick(&mistakes);
        }
        let (voter, replica) = (Add { is_replica: false }, Add { is_replica: true });
        let special: &[Deed] = match self.deployment {
            Deployment::Variables => &[
                replica,
                LoseSite,
                LoseSite,
                LoseMachine,
                Replace,
                Replace,
                GrowByPeers,
                ChangeAddresses,
            ],
            Deployment::Flags => &[
                replica,
                LoseMachine,
                Migrate,
                Migrate,
                RunEtcdsImage,
                Revert,
                Revert,
                Revert,
                RestoreOne,
            ],
            Deployment::Pod { .. } if self.world.hosts[0].runs_etcd => {
                &[Migrate, Migrate, Migrate, RemoveFromEtcd, RemoveFromEtcd]
            }
            Deployment::Pod { .. } => &[MoveClaims, CopyClaims],
        };
        let common = [
            Restart,
            Stop,
            Idle,
            LoseDisks,
            Damage,
            voter,
            Remove,
            LoseSite,
            SaveBackup,
            Restore,
            Restore,
            TakeSnapshots,
            RollBackOne,
            RollBackAll,
        ];
        let aftermath = [
            ReturnMachines,
            ReturnMachines,
            ForceElsewhere,
            ForceElsewhere,
            RebuildOldest,
            RebuildOldest,
            RollBackOne,
            Restore,
        ];
        if !self.away.is_empty() && !self.world.rng.one_in(3) {
            return self.world.rng.pick(&aftermath);
        }
        self.world.rng.pick(&[&common, special].concat())
    }

    pub(super) fn do_something(&mut self) -> Result<(), Failed> {
        let deed = self.choose_deed();
        self.world.power_cut_in = self.world.rng.one_in(3).then(|| self.world.rng.below(100));
        let host = self.world.rng.pick(&self.hosts());
        let some = self.some_hosts();
        self.world.trace(|| format!("operator: {deed:?} with {host} or {some:?}"));
        match deed {
            Restart => some.iter().for_each(|at| self.restart(*at)),
            Stop => some.iter().for_each(|at| self.world.kill(*at)),
            Idle => self.world.is_writing = false,
            // Skip disk losses while the hosts have a mistaken list of initial members. Emptied
            // members would form a new cluster from that list, and could not tell that it conflicts
            // with the old cluster.
            LoseDisks | LoseMachine
                if self.deployment == Deployment::Variables && !self.before_mistake.is_empty() => {}
            LoseDisks => some.iter().for_each(|at| self.lose_disk(*at)),
            LoseMachine if self.has_other_member(host) => self.lose_machine(host),
            Damage if self.world.hosts[host].process.is_some() => self.damage(host),
            Add { is_replica } => self.add(is_replica)?,
            Remove => self.remove(host)?,
            LoseSite => self.lose_site()?,
            ReturnMachines => self.return_machines()?,
            ForceElsewhere => self.force_elsewhere()?,
            Replace if self.is_healthy() && self.hosts().len() > 2 && self.world.is_ready(host) => {
                self.follow(&REPLACEMENT, Notes { chosen: Some(host), ..self.notes() })?;
            }
            RebuildOldest => {
                self.lose_disk(self.hosts()[0]);
                self.recover(REMEDIES_MAX)?;
                self.is_careful = false;
            }
            SaveBackup => self.save_backup(host),
            Restore if self.before_mistake.is_empty() => self.restore(&some)?,
            RestoreOne if self.is_healthy() => self.restore_one(host)?,
            TakeSnapshots => self.take_snapshots()?,
            RollBackOne if self.before_mistake.is_empty() => self.roll_back(host),
            RollBackAll if self.before_mistake.is_empty() => {
                self.follow(&VOLUME_SNAPSHOTS, self.notes())?;
            }
            ChangeAddresses if self.is_healthy() => self.follow(&NEW_ADDRESSES, self.notes())?,
            RemoveFromEtcd => self.remove_from_etcd(host),
            GrowByPeers => self.grow_by_peers(),
            Migrate | RunEtcdsImage => {
                for at in some {
                    self.world.run_program(at, matches!(deed, RunEtcdsImage));
                }
            }
            // Revert to etcd only if there is a single history. The revert command contacts no
            // peers, so it cannot detect diverged members.
            Revert if !self.world.ledger.may_diverge || self.is_whole() => self.revert(&some)?,
            MoveClaims => self.move_claims(),
            CopyClaims => self.copy_claims()?,
            CopySettings if self.is_healthy() => self.copy_settings(host)?,
            BootOldMachine if self.is_healthy() => self.boot_old_machine(host)?,
            MoveMachines if self.is_healthy() => self.move_machines(&some)?,
            LeaveRestoreSet if self.is_healthy() => self.leave_restore_set(&some)?,
            RestoreWithFastClock if self.is_healthy() => self.restore_with_fast_clock(host)?,
            ReinstallFirstMember if self.is_healthy() => self.reinstall_first_member()?,
            CopySettings | BootOldMachine | MoveMachines | LeaveRestoreSet
            | RestoreWithFastClock | ReinstallFirstMember | LoseMachine | Damage | Revert
            | Replace | Restore | RestoreOne | RollBackOne | RollBackAll | ChangeAddresses => {}
        }
        Ok(())
    }

    /// Picks one host, all hosts, or a subset of random size.
    pub(super) fn some_hosts(&mut self) -> Vec<usize> {
        let mut hosts = self.hosts();
        let any = self.world.rng.between(1, hosts.len() as u64) as usize;
        let count = self.world.rng.pick(&[1, hosts.len(), any]);
        while hosts.len() > count {
            hosts.remove(self.world.rng.below(hosts.len() as u64) as usize);
        }
        hosts
    }

    pub(super) fn restart(&mut self, at: usize) {
        self.world.kill(at);
        if let Deployment::Pod { uid, .. } = &mut self.world.hosts[at].env.deployment {
            *uid += 1;
        }
        self.world.start(at);
    }

    /// Corrupts the host's identity file or its log, and restarts the host. Startup detects a
    /// corrupt identity file at once, but a corrupt log only during replay.
    pub(super) fn damage(&mut self, at: usize) {
        self.restart(at);
        self.world.forget_data(at);
        let disk = self.world.hosts[at].volume.disk();
        let prefix = self.world.rng.pick(&["identity", "wal-"]);
        for name in disk.names().iter().filter(|name| name.starts_with(prefix)) {
            disk.flip_bit(name, 9);
        }
    }

    /// Stops the host, and then removes it from the etcd cluster. Its own data still lists it as a
    /// member.
    pub(super) fn remove_from_etcd(&mut self, at: usize) {
        self.world.kill(at);
        if let Some(data) = self.world.hosts[at].volume.etcd() {
            self.world.remove_from_etcd(data.member_id);
        }
    }

    pub(super) fn lose_disk(&mut self, at: usize) {
        self.world.forget_data(at);
        self.world.wipe(at);
    }

    /// Whether a host besides `at` is in service, and was not removed from the cluster.
    fn has_other_member(&self, at: usize) -> bool {
        let is_member = |other: usize| self.world.hosts[other].notice != Some(Cause::Removed);
        self.hosts().into_iter().any(|other| other != at && is_member(other))
    }

    fn lose_machine(&mut self, at: usize) {
        self.lose_disk(at);
        self.retire(at);
    }

    /// Sets the chart's `replicas` value. Pod `n` is host `n - 1`.
    pub(super) fn scale(&mut self, replicas: usize) {
        let join: Vec<_> = (1..=replicas).map(|ordinal| address(ordinal as u64)).collect();
        for (at, pod_address) in join.iter().enumerate() {
            if at == self.world.hosts.len() {
                let first = Env::new(TOKEN, pod_address, Addresses::new(), Vec::new());
                let template = self.world.hosts.first().map_or(first, |host| host.env.clone());
                let env =
                    Env { deployment: self.deployment, advertise: pod_address.clone(), ..template };
                self.world.add_host(Color::Blue, id_of(pod_address), env);
            } else if self.gone.remove(&at) {
                self.restart(at);
            }
            self.world.hosts[at].env.join.clone_from(&join);
        }
    }

    /// Whether the operator may change the membership: all hosts serve, no mistake is pending, and
    /// there is room for another host.
    fn is_healthy(&self) -> bool {
        self.is_whole() && self.before_mistake.is_empty() && self.world.hosts.len() < HOSTS_MAX
    }

    pub(super) fn add(&mut self, is_replica: bool) -> Result<(), Failed> {
        let hosts = self.hosts();
        // Pod `n` must be host `n - 1`, so no pod is added after a copy.
        let has_copies = self.world.hosts.iter().any(|host| host.is_copy);
        if !self.is_healthy() || (self.is_set_of_pods() && has_copies) {
            return Ok(());
        }
        if self.is_set_of_pods() {
            self.scale(hosts.len() + 1);
            return self.wait(2000);
        }
        let new = self.world.join(&hosts, None);
        let env = &mut self.world.hosts[new].env;
        env.deployment = self.deployment;
        env.is_replica = is_replica;
        if self.deployment == Deployment::Flags {
            env.formation = Some(Formation::Never);
            // Usually run `member add`. If the operator forgets, the new member's log asks for it.
            if !self.world.rng.one_in(4) {
                self.add_member(new);
            }
        }
        self.wait(2000)
    }

    /// Simulates `etcdctl member add`, if possible at a member that host `at` asks. Does nothing
    /// without a leader.
    pub(super) fn add_member(&mut self, at: usize) {
        let (world, asked) = (&self.world, &self.world.hosts[at].env.join);
        let mut ready = world.ready().into_iter();
        let member = ready.find(|other| asked.contains(&world.hosts[*other].listens));
        let Some(via) = member.or(world.leader()) else { return };
        let id = next_id(self.world.process(via).engine.raft().membership());
        let Env { advertise, is_replica, .. } = self.world.hosts[at].env.clone();
        let role =
            if is_replica { TargetRole::Learner } else { TargetRole::Voter { replaces: None } };
        self.world.change(via, Change::Add { id, address: advertise, role });
    }

    pub(super) fn remove_member(&mut self, id: NodeId) -> Result<bool, Failed> {
        for _ in 0..10 {
            let Some(leader) = self.world.leader() else { break };
            let replica = &self.world.process(leader).engine;
            if replica.raft().membership_at(replica.applied()).was_removed(id) {
                return Ok(true);
            }
            self.world.change(leader, Change::Remove(id));
            self.wait(200)?;
        }
        Ok(false)
    }

    pub(super) fn remove(&mut self, at: usize) -> Result<(), Failed> {
        let (hosts, is_pod) = (self.hosts(), self.is_set_of_pods());
        let at = if is_pod { hosts[hosts.len() - 1] } else { at };
        let voters = hosts.iter().filter(|other| **other != at && self.world.is_ready(**other));
        if voters.count() == 0
            || !self.is_healthy()
            || !self.remove_member(self.world.hosts[at].id)?
        {
            return Ok(());
        }
        self.wait(500)?;
        if is_pod {
            self.retire(at);
            self.scale(at);
            return Ok(());
        }
        match self.world.rng.below(4) {
            0 | 1 => self.retire(at),
            2 => self.lose_disk(at),
            _ => {}
        }
        Ok(())
    }

    /// Simulates a mistake: adds two new hosts to the list of initial members, and starts them.
    fn grow_by_peers(&mut self) {
        let mut initial_members = self.hosts();
        initial_members.retain(|at| !self.world.hosts[*at].env.peers.is_empty());
        if !self.is_healthy() || initial_members.is_empty() {
            return;
        }
        self.misstarted = (0..2).map(|_| self.world.join(&initial_members, None)).collect();
        let mut peers = self.world.hosts[initial_members[0]].env.peers.clone();
        let added = self.misstarted.iter().map(|at| &self.world.hosts[*at]);
        peers.extend(added.map(|host| (host.id, host.listens.clone())));
        for at in initial_members.iter().chain(&self.misstarted.clone()).copied() {
            let env = self.world.hosts[at].env.clone();
            self.set_env(at, Env { peers: peers.clone(), join: Vec::new(), ..env.clone() });
            self.before_mistake.extend(initial_members.contains(&at).then_some((at, env)));
        }
    }

    fn revert(&mut self, hosts: &[usize]) -> Result<(), Failed> {
        let starts_etcd = self.world.rng.one_in(2);
        let is_twice = self.world.rng.one_in(4);
        let pause_ms = self.world.rng.pick(&[0, 0, 1000]);
        for at in hosts {
            self.world.kill(*at);
            self.wait(pause_ms)?;
        }
        for at in hosts {
            let is_done = self.world.revert(*at) && (!is_twice || self.world.revert(*at));
            self.world.run_program(*at, starts_etcd && is_done);
        }
        Ok(())
    }

    /// Moves all volume claims to another namespace by mistake, as a Velero restore can.
    fn move_claims(&mut self) {
        // Skip single-member clusters. A sole voter may change its address, so moving its volume
        // would not be a mistake.
        if self.is_healthy() && self.hosts().len() > 1 && self.world.ready() == self.hosts() {
            for at in self.hosts() {
                let env = self.world.hosts[at].env.clone();
                self.set_env(at, in_staging(&env));
                self.before_mistake.push((at, env));
            }
        }
    }

    /// Copies the volume claims of a stopped Helm release to another namespace, and starts both
    /// releases.
    fn copy_claims(&mut self) -> Result<(), Failed> {
        let hosts = self.hosts();
        if !self.is_healthy() || hosts.len() < 2 || self.world.ready() != hosts {
            return Ok(());
        }
        for at in &hosts {
            self.world.kill(*at);
            let (id, env) = (self.world.hosts[*at].id, in_staging(&self.world.hosts[*at].env));
            let copy = self.world.add_host(Color::Green, id, env);
            self.world.hosts[copy].volume = self.world.copy(*at);
            self.world.hosts[copy].is_copy = true;
        }
        for at in hosts {
            self.world.start(at);
            self.wait(1000)?;
        }
        Ok(())
    }

    pub(super) fn set_env(&mut self, at: usize, env: Env) {
        self.restart(at);
        let host = &mut self.world.hosts[at];
        host.listens.clone_from(&env.advertise);
        host.env = Env { deployment: host.env.deployment, ..env };
    }
}

fn in_staging(env: &Env) -> Env {
    let moved = |address: &String| address.replace(".prod.", ".staging.");
    Env {
        advertise: moved(&env.advertise),
        join: env.join.iter().map(moved).collect(),
        ..env.clone()
    }
}
