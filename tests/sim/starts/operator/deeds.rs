//! What happens to a cluster, and what its operator does without being told: also half of a
//! procedure, a step twice, and the usual mistakes.

use libtest_mimic::Failed;
use raft_node::node::survey::Formation;
use raft_node::raft::{Change, NodeId, TargetRole};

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
    /// Old machines boot, with their disks or erased.
    ReturnMachines,
    /// Somebody at the lost site forces a survivor too.
    ForceElsewhere,
    /// The oldest machine, often a forced one, loses its disk, and the operator sees to it at once.
    RebuildOldest,
    Replace,
    SaveBackup,
    Restore,
    /// One member is "repaired" with `etcdutl`.
    RestoreOne,
    TakeSnapshots,
    RollBackOne,
    RollBackAll,
    ChangeAddresses,
    GrowByPeers,
    Migrate,
    RemoveFromEtcd,
    RollImageBack,
    Revert,
    MoveClaims,
    CopyClaims,
}

use Deed::{
    Add, ChangeAddresses, CopyClaims, Damage, ForceElsewhere, GrowByPeers, Idle, LoseDisks,
    LoseMachine, LoseSite, Migrate, MoveClaims, RebuildOldest, Remove, RemoveFromEtcd, Replace,
    Restart, Restore, RestoreOne, ReturnMachines, Revert, RollBackAll, RollBackOne, RollImageBack,
    SaveBackup, Stop, TakeSnapshots,
};

impl Operator {
    fn choose_deed(&mut self) -> Deed {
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
                RollImageBack,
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
        let (one, some) = (self.world.rng.pick(&self.hosts()), self.some_hosts());
        self.world.tell(|| format!("operator: {deed:?} with {one} or {some:?}"));
        match deed {
            Restart => some.iter().for_each(|at| self.restart(*at)),
            Stop => some.iter().for_each(|at| self.world.kill(*at)),
            Idle => self.world.is_writing = false,
            // Empty members with another list are another cluster, and a stranger to the old one.
            LoseDisks | LoseMachine
                if self.deployment == Deployment::Variables && !self.before_mistake.is_empty() => {}
            LoseDisks => some.iter().for_each(|at| self.lose_disk(*at)),
            LoseMachine if self.hosts().len() > 1 => self.lose_machine(one),
            Damage if self.world.hosts[one].process.is_some() => self.damage(one),
            Add { is_replica } => self.add(is_replica)?,
            Remove => self.remove(one)?,
            LoseSite => self.lose_site()?,
            ReturnMachines => self.return_machines()?,
            ForceElsewhere => self.force_elsewhere()?,
            Replace if self.is_healthy() && self.hosts().len() > 2 && self.world.is_ready(one) => {
                self.follow(&REPLACEMENT, Notes { chosen: Some(one), ..self.notes() })?;
            }
            RebuildOldest => {
                self.lose_disk(self.hosts()[0]);
                self.recover(REMEDIES_MAX)?;
                self.is_careful = false;
            }
            SaveBackup => self.save_backup(one),
            Restore if self.before_mistake.is_empty() => self.restore(&some)?,
            RestoreOne if self.is_healthy() => self.restore_one(one)?,
            TakeSnapshots => self.take_snapshots()?,
            RollBackOne if self.before_mistake.is_empty() => self.roll_back(one),
            RollBackAll if self.before_mistake.is_empty() => {
                self.follow(&VOLUME_SNAPSHOTS, self.notes())?;
            }
            ChangeAddresses if self.is_healthy() => self.follow(&NEW_ADDRESSES, self.notes())?,
            RemoveFromEtcd => self.remove_from_etcd(one),
            GrowByPeers => self.grow_by_peers(),
            Migrate | RollImageBack => {
                for at in some {
                    self.world.run_program(at, matches!(deed, RollImageBack));
                }
            }
            // The way back contacts nobody, so it cannot notice that members have two histories.
            Revert if !self.world.ledger.may_diverge || self.is_whole() => self.revert(&some)?,
            MoveClaims => self.move_claims(),
            CopyClaims => self.copy_claims()?,
            LoseMachine | Damage | Revert | Replace | Restore | RestoreOne | RollBackOne
            | RollBackAll | ChangeAddresses => {}
        }
        Ok(())
    }

    /// One host, all of them, or any other choice.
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

    /// A start finds damage of the identity at once, and damage of the log in the replay.
    pub(super) fn damage(&mut self, at: usize) {
        self.restart(at);
        self.world.forget_data(at);
        let (disk, prefix) =
            (self.world.hosts[at].volume.disk(), self.world.rng.pick(&["identity", "wal-"]));
        for name in disk.names().iter().filter(|name| name.starts_with(prefix)) {
            disk.flip_bit(name, 9);
        }
    }

    /// The member is down meanwhile, so its copy still lists it.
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

    fn lose_machine(&mut self, at: usize) {
        self.lose_disk(at);
        self.retire(at);
    }

    /// The chart's value `replicas`. Pod `n` is host `n - 1`.
    pub(super) fn scale(&mut self, replicas: usize) {
        let join: Vec<_> = (1..=replicas).map(|ordinal| address(ordinal as u64)).collect();
        for (at, own) in join.iter().enumerate() {
            if at == self.world.hosts.len() {
                let first = Env::new(TOKEN, own, Addresses::new(), Vec::new());
                let template = self.world.hosts.first().map_or(first, |host| host.env.clone());
                let env = Env { deployment: self.deployment, advertise: own.clone(), ..template };
                self.world.add_host(Color::Blue, id_of(own), env);
            } else if self.gone.remove(&at) {
                self.restart(at);
            }
            self.world.hosts[at].env.join.clone_from(&join);
        }
    }

    /// Whether a change of the members is possible, and wise.
    fn is_healthy(&self) -> bool {
        self.is_whole() && self.before_mistake.is_empty() && self.world.hosts.len() < HOSTS_MAX
    }

    pub(super) fn add(&mut self, is_replica: bool) -> Result<(), Failed> {
        let hosts = self.hosts();
        if !self.is_healthy() || self.world.hosts.iter().any(|host| host.is_copy) {
            return Ok(());
        }
        if self.is_set_of_pods() {
            self.scale(hosts.len() + 1);
            return self.wait(2000);
        }
        let new = self.world.join(&hosts, None);
        let env = &mut self.world.hosts[new].env;
        (env.deployment, env.is_replica) = (self.deployment, is_replica);
        if self.deployment == Deployment::Flags {
            env.formation = Some(Formation::Never);
            // Otherwise the member's log asks for it.
            if !is_replica && !self.world.rng.one_in(4) {
                self.add_member(new);
            }
        }
        self.wait(2000)
    }

    /// `etcdctl member add`, which needs a leader.
    pub(super) fn add_member(&mut self, at: usize) {
        let Some(leader) = self.world.leader() else { return };
        let id = next_id(self.world.process(leader).engine.raft().membership());
        let Env { advertise, is_replica, .. } = self.world.hosts[at].env.clone();
        let role =
            if is_replica { TargetRole::Learner } else { TargetRole::Voter { replaces: None } };
        self.world.change(leader, Change::Add { id, address: advertise, role });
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

    /// The mistake of listing two further members among the initial ones, and starting them.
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
        let (starts_etcd, is_twice) = (self.world.rng.one_in(2), self.world.rng.one_in(4));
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

    /// As a restore by Velero into another namespace does.
    fn move_claims(&mut self) {
        // A sole voter may move, and then the mistake is none.
        if self.is_healthy() && self.hosts().len() > 1 && self.world.ready() == self.hosts() {
            for at in self.hosts() {
                let env = self.world.hosts[at].env.clone();
                self.set_env(at, in_staging(&env));
                self.before_mistake.push((at, env));
            }
        }
    }

    /// The claims of a stopped release are copied, and both releases are started.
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
        (host.listens, host.env) =
            (env.advertise.clone(), Env { deployment: host.env.deployment, ..env });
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
