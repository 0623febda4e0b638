//! Carries out the remedies in error messages. The operator takes the first choice whose condition
//! holds and whose actions would have an effect.

use std::time::Duration;

use libtest_mimic::Failed;
use raft_node::node::survey::Formation;
use raft_node::raft::{Change, NodeId};
use raft_node::start::cause::Cause;
use raft_node::start::join::Why;
use raft_node::start::remedy::{Action, Correction, Party, Variable};

use crate::starts::machine::env::{Bump, Deployment};
use crate::starts::machine::volume::{DATA_DIR, ETCD_FILES, MARKER};

use super::Operator;
use super::manual::{LOSS_OF_A_MAJORITY, RESTORE};

impl Operator {
    /// Follows the advice in the log of one random host. Returns false if no log has applicable
    /// advice. Serving members are considered only if `waited` is true, because their conflicts may
    /// resolve by themselves.
    pub(super) fn obey_one(&mut self, waited: bool) -> Result<bool, Failed> {
        let copies = (0..self.world.hosts.len()).filter(|at| self.world.hosts[*at].is_copy);
        let mut hosts: Vec<_> =
            copies.filter(|at| !self.gone.contains(at)).chain(self.hosts()).collect();
        while !hosts.is_empty() {
            let at = hosts.swap_remove(self.world.rng.below(hosts.len() as u64) as usize);
            let Some(cause) = self.notice(at).filter(|_| waited || !self.world.serves(at)) else {
                continue;
            };
            // The operator applies no remedy of a drill to the real members.
            let is_refused =
                matches!(cause, Cause::NotAccepted { refused: Some((_, Why::NotAtAddress)), .. });
            let host = &self.world.hosts[at];
            let is_stray_drill = host.is_copy && host.listens != host.env.advertise && !is_refused;
            if is_stray_drill
                || (cause == Cause::Removed && self.hosts().len() > 1 && self.world.rng.one_in(2))
            {
                self.retire(at);
                return Ok(true);
            }
            if self.obey(at, &cause)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn obey(&mut self, at: usize, cause: &Cause) -> Result<bool, Failed> {
        let config = self.world.config(at)?;
        let mut choices = cause.remedy(&config).choices.into_iter();
        let Some(choice) = choices.find(|choice| self.is_open(at, choice)) else {
            return Ok(false);
        };
        self.world.trace(|| {
            format!(
                "operator: reads at {at}: {}\n  and does {:?}",
                cause.explain(&config),
                choice.actions
            )
        });
        if *cause == Cause::Outvoted {
            self.outvoted = Some(at);
        }
        choice.actions.iter().try_for_each(|action| self.act(at, action))?;
        // Restart the members that have exited, because the remedy may have fixed their problem
        // too.
        for other in self.hosts() {
            let host = &self.world.hosts[other];
            if !host.is_wanted
                && host.notice.as_ref().is_some_and(|notice| *notice != Cause::Removed)
            {
                self.world.start(other);
            }
        }
        Ok(true)
    }

    pub(super) fn act(&mut self, at: usize, action: &Action) -> Result<(), Failed> {
        let env = &mut self.world.hosts[at].env;
        match action {
            Action::JoinOnly(contacts)
                if contacts.is_empty() && env.deployment == Deployment::Variables =>
            {
                env.formation = Some(Formation::Never);
                let running = self.unnamed_members(at);
                self.world.hosts[at].env.join.extend(running);
            }
            Action::JoinOnly(contacts) => {
                env.formation = Some(Formation::Never);
                env.join.clone_from(contacts);
            }
            Action::TakeId(id) => {
                env.peers.clear();
                env.replaces = None;
                let unused = self.unused_id();
                self.world.hosts[at].id = id.unwrap_or(unused);
            }
            Action::ForbidBootstrap => env.formation = Some(Formation::Never),
            Action::AllowBootstrap if env.is_pod() => self.install_new_release(),
            Action::AllowBootstrap => env.formation = None,
            Action::ListPresentMembers => self.list_present_members(at),
            Action::AlignRestore => self.align_restore(at),
            Action::OverrideAddresses => self.override_addresses(at),
            Action::RequestCode => self.set_force(at, Some("true")),
            Action::Confirm(code) => self.set_force(at, Some(code)),
            Action::Unset(Variable::Force) => self.set_force(at, None),
            Action::Unset(Variable::Restore) => self.unset_restore(at),
            Action::Unset(Variable::Replaces) => env.replaces = None,
            Action::NameMembersWithData => {
                let unnamed = self.unnamed_members(at);
                self.world.hosts[at].env.join.extend(unnamed);
                self.restart(at);
            }
            Action::MoveDataAway | Action::EmptyEtcdDirectory => {
                self.move_data_away(at);
                self.restart(at);
            }
            Action::MoveEtcdFilesAway | Action::MoveImportAway => self.move_part_away(at, action),
            Action::UpdateAddress(id) => {
                let change = Change::UpdateAddress { id: *id, address: env.advertise.clone() };
                for other in self.hosts() {
                    self.world.change(other, change.clone());
                }
            }
            Action::AddMember => self.add_member(at),
            Action::Correct(Correction::CopiedSettings | Correction::OwnCluster) => self.retire(at),
            Action::SetClocks => {
                self.world.hosts.iter_mut().for_each(|host| host.clock_lead = Duration::ZERO);
            }
            Action::Correct(_) => self.undo_mistakes(),
            Action::StartAgain => self.restart(at),
            other => self.act_elsewhere(at, other)?,
        }
        Ok(())
    }

    /// Performs an action that host `at` recommended, but that affects other hosts.
    fn act_elsewhere(&mut self, at: usize, action: &Action) -> Result<(), Failed> {
        let hosts = self.hosts();
        match action {
            Action::StopAll => hosts.into_iter().for_each(|other| self.world.kill(other)),
            Action::StartAll => hosts.into_iter().for_each(|other| self.restart(other)),
            Action::Stop(Party::OtherCluster) => {
                let mut others = hosts;
                others.retain(|other| {
                    self.world.serves(*other) && !self.serving_with(at).contains(other)
                });
                for other in others {
                    self.retire(other);
                }
            }
            Action::RemoveMembers(ids) => self.remove_members(at, ids)?,
            Action::PrepareFounder(address) => {
                let founder = self.world.reach(at, address).ok_or("no host has that address")?;
                let new = self.world.hosts[at].env.advertise.clone();
                self.act(founder, &Action::JoinOnly(vec![new]))?;
                self.restart(founder);
            }
            Action::JoinNewMembers => {
                for new in std::mem::take(&mut self.misstarted) {
                    if !self.gone.contains(&new) {
                        self.act(new, &Action::MoveDataAway)?;
                    }
                    let join = vec![self.world.hosts[at].listens.clone()];
                    let env = &mut self.world.hosts[new].env;
                    env.peers.clear();
                    env.join = join;
                }
            }
            Action::StartOthers | Action::RunEtcd | Action::Migrate => {
                for other in hosts {
                    let has_copy = self.world.hosts[other].volume.etcd().is_some();
                    match action {
                        Action::StartOthers if self.is_down(other) => self.world.start(other),
                        Action::RunEtcd if has_copy => self.world.run_program(other, true),
                        Action::Migrate => self.world.run_program(other, false),
                        _ => {}
                    }
                }
            }
            Action::Revert(address) => {
                let there =
                    hosts.into_iter().find(|other| self.world.hosts[*other].listens == *address);
                let there = there.ok_or("no host has that address")?;
                self.world.kill(there);
                // If `raft-node etcd --revert` fails, empty the member and let it join again, as
                // the command's error message advises.
                if !self.world.revert(there) {
                    self.act(there, &Action::MoveDataAway)?;
                    self.act(there, &Action::JoinOnly(Vec::new()))?;
                }
                self.world.run_program(there, false);
            }
            Action::Force => self.follow(&LOSS_OF_A_MAJORITY, self.notes())?,
            Action::RestoreBackup => self.follow(&RESTORE, self.notes())?,
            Action::OnAllMembers(actions) => {
                for other in hosts {
                    actions.iter().try_for_each(|action| self.act(other, action))?;
                }
            }
            other => return Err(format!("the operator cannot do {other:?}").into()),
        }
        Ok(())
    }

    /// Removes members `ids` from the cluster of host `at`. If no raft-node member of that cluster
    /// serves, removes them from etcd.
    fn remove_members(&mut self, at: usize, ids: &[u64]) -> Result<(), Failed> {
        let cluster_of =
            |host: usize| Some(self.world.hosts[host].process.as_ref()?.settings.cluster_id);
        let is_peer =
            |host: &usize| self.world.serves(*host) && cluster_of(*host) == cluster_of(at);
        let via = self.hosts().into_iter().find(is_peer);
        for id in ids.iter().copied().filter_map(NodeId::new) {
            self.wait(500)?;
            match via {
                Some(via) => self.world.change(via, Change::Remove(id)),
                None => self.world.remove_from_etcd(id.get()),
            }
        }
        Ok(())
    }

    /// The hosts that share the settings of host `at`. All pods share one template.
    fn sharing_settings(&self, at: usize) -> Vec<usize> {
        if self.is_set_of_pods() { (0..self.world.hosts.len()).collect() } else { vec![at] }
    }

    /// Sets or unsets `RAFT_FORCE_NEW_CLUSTER`. The change takes effect at the host's next start.
    pub(super) fn set_force(&mut self, at: usize, code: Option<&str>) {
        self.world.ledger.may_diverge |= code.is_some();
        self.world.splits.decided_at = self.world.now;
        for other in self.sharing_settings(at) {
            self.world.hosts[other].env.force = code.map(str::to_owned);
        }
    }

    pub(super) fn set_restore(&mut self, at: usize, backup: u64, bump: Bump) {
        for other in self.sharing_settings(at) {
            let env = &mut self.world.hosts[other].env;
            env.restore = Some(backup);
            env.bump = bump;
        }
        let world = &mut self.world;
        world.ledger.may_diverge = true;
        world.splits.decided_at = world.now;
        world.ledger.may_repeat_revisions |= bump != Bump::Auto;
        world.splits.is_ahead_of_clock |= bump == Bump::Number && backup > 1;
    }

    pub(super) fn unset_restore(&mut self, at: usize) {
        for other in self.sharing_settings(at) {
            self.world.hosts[other].env.restore = None;
        }
    }

    /// Gives host `at` the restore settings of the first host that has `RAFT_RESTORE` set.
    fn align_restore(&mut self, at: usize) {
        let envs: Vec<_> =
            self.hosts().into_iter().map(|host| self.world.hosts[host].env.clone()).collect();
        let (backup, bump) =
            envs.iter().find_map(|env| Some((env.restore?, env.bump))).unwrap_or((1, Bump::Auto));
        self.set_restore(at, backup, bump);
        if self.is_set_of_pods() {
            self.install_new_release();
        } else if envs.iter().any(|env| env.peers != envs[0].peers || !env.join.is_empty()) {
            self.list_present_members(at);
        }
    }

    pub(super) fn install_new_release(&mut self) {
        let size = self.hosts().len() as u64;
        self.deployment = Deployment::Pod { initial_replicas: size, uid: self.world.now };
        for host in &mut self.world.hosts {
            host.env.deployment = self.deployment;
            host.env.has_bitnami_claim = false;
        }
        // Discard the volume snapshots, because they belong to the volume claims of the old Helm
        // release.
        self.snapshots.clear();
    }

    pub(super) fn override_addresses(&mut self, at: usize) {
        let mut others = self.addresses(&self.hosts());
        others.remove(&self.world.hosts[at].id);
        self.world.hosts[at].env.overrides = others;
    }

    pub(super) fn unused_id(&mut self) -> NodeId {
        self.world.count += 1;
        NodeId::new(100 + self.world.count).expect("positive")
    }

    /// Moves the host's data aside, and leaves the host stopped with an empty volume.
    pub(super) fn move_data_away(&mut self, at: usize) {
        self.world.keep_data(at);
        self.world.wipe(at);
        self.world.kill(at);
    }

    /// Retires the machines outside the main cluster that either serve on their own or have no
    /// contact with that cluster. No error message reports them (see "What cannot be detected" in
    /// docs/recovery.md). Returns whether there were any.
    pub(super) fn retire_machines_outside_the_cluster(&mut self) -> bool {
        let (main, world) = (self.main_cluster(), &self.world);
        let is_outside = |at: &usize| {
            let is_unmet = || main.iter().all(|member| !world.are_in_contact(*at, *member));
            let runs_apart = world.hosts[*at].process.is_some() && !main.contains(at);
            runs_apart && !main.is_empty() && (world.serves(*at) || is_unmet())
        };
        let outside: Vec<_> = self.hosts().into_iter().filter(is_outside).collect();
        for at in &outside {
            self.retire(*at);
        }
        !outside.is_empty()
    }

    fn move_part_away(&mut self, at: usize, action: &Action) {
        self.world.keep_data(at);
        self.restart(at);
        if *action == Action::MoveImportAway {
            self.world.hosts[at].volume.delete(DATA_DIR);
            self.world.hosts[at].volume.delete(MARKER);
        } else {
            self.world.hosts[at].volume.delete(ETCD_FILES);
        }
    }

    fn undo_mistakes(&mut self) {
        for (at, env) in std::mem::take(&mut self.before_mistake) {
            self.set_env(at, env);
        }
        for at in 0..self.world.hosts.len() {
            if self.world.hosts[at].is_copy {
                self.retire(at);
            }
        }
    }
}
