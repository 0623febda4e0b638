//! Carries out remedies. The operator takes the first choice whose condition holds and that changes
//! anything, and knows only what an operator can: which machines and disks are lost.

use std::collections::BTreeSet;

use libtest_mimic::Failed;
use raft_node::node::survey::Formation;
use raft_node::raft::NodeId;
use raft_node::start::NewClusterError;
use raft_node::start::cause::Cause;
use raft_node::start::remedy::{Action, Choice};

use crate::starts::env::Deployment;
use crate::starts::etcd::EtcdFiles;
use crate::starts::store;

use super::{BACKUP, Operator};

/// A volume that could be forced.
struct Survivor {
    at: usize,
    last: (u64, u64),
    /// The addresses of the voters in its log. A joint configuration needs two quorums.
    voters: Vec<Vec<String>>,
}

impl Operator {
    /// Obeys the log of one host, in any order. False if no log says anything to do.
    pub(super) fn obey_one(&mut self) -> Result<bool, Failed> {
        let copies = (0..self.world.hosts.len()).filter(|at| self.world.hosts[*at].is_copy);
        let mut hosts: Vec<_> =
            copies.filter(|at| !self.gone.contains(at)).chain(self.hosts()).collect();
        while !hosts.is_empty() {
            let at = hosts.swap_remove(self.world.rng.below(hosts.len() as u64) as usize);
            let Some(cause) = self.notice(at) else { continue };
            if cause == Cause::Removed && self.hosts().len() > 1 && self.world.rng.one_in(2) {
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
        let is_open = |choice: &Choice| {
            self.holds(at, choice)
                && choice.actions.iter().all(|action| self.is_possible(at, action))
        };
        let Some(choice) = choices.find(is_open) else {
            return Ok(false);
        };
        self.world.tell(|| {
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
        Ok(true)
    }

    /// Whether the condition of a choice holds, where the actions do not show that.
    fn holds(&self, at: usize, Choice { lead, actions }: &Choice) -> bool {
        let (world, host) = (&self.world, &self.world.hosts[at]);
        if actions[0] == Action::Swap {
            self.hosts().iter().any(|other| world.hosts[*other].runs_etcd)
        } else if lead.contains("before it sent them") {
            let has_copy = |other: &usize| world.hosts[*other].files.etcd.data().is_some();
            self.survivors().is_empty() && self.hosts().iter().any(has_copy)
        } else if lead.contains("this copy is not the cluster's") {
            let own = host.files.etcd.data();
            let has_other_data = |other: &usize| {
                world.held(*other).first().is_some_and(|first| {
                    own.is_some_and(|own| own.writes.first().is_none_or(|one| first < one))
                })
            };
            self.hosts().iter().any(has_other_data)
        } else {
            !lead.contains("belongs to another cluster")
        }
    }

    /// Whether the operator can take this `action`, and has a reason to.
    fn is_possible(&self, at: usize, action: &Action) -> bool {
        let (world, hosts) = (&self.world, self.hosts());
        match action {
            Action::StartOthers => hosts.iter().any(|other| self.is_down(*other)),
            Action::Correct(_) => !self.before_mistake.is_empty() || world.hosts[at].is_copy,
            Action::NameMembersWithData => !self.unnamed_members(at).is_empty(),
            Action::Confirm(_) if self.outvoted == Some(at) => true,
            // Members that refuse a mistake are not lost.
            Action::Force | Action::Confirm(_) => {
                self.before_mistake.is_empty() && self.is_majority_lost()
            }
            Action::RestoreBackup => self.survivors().is_empty(),
            Action::AddMember => world.leader().is_some(),
            Action::RemoveMembers(ids) => self.may_remove_from_etcd(at, ids),
            Action::OnAllMembers(actions) => actions.iter().all(|one| self.is_possible(at, one)),
            // The operator keeps the history that goes on.
            Action::Stop(_) => false,
            _ => true,
        }
    }

    fn is_down(&self, at: usize) -> bool {
        !self.world.hosts[at].is_wanted && self.world.hosts[at].notice != Some(Cause::Removed)
    }

    fn act(&mut self, at: usize, action: &Action) -> Result<(), Failed> {
        let env = &mut self.world.hosts[at].env;
        match action {
            Action::JoinOnly(contacts) => {
                env.formation = Some(Formation::Never);
                env.join.clone_from(contacts);
            }
            Action::TakeId(id) => {
                (env.peers, env.replaces) = (<_>::default(), None);
                let unused = NodeId::new(100 + self.world.count).expect("positive");
                self.world.hosts[at].id = id.unwrap_or(unused);
            }
            Action::Set("RAFT_BOOTSTRAP", value) if value == "never" => {
                env.formation = Some(Formation::Never);
            }
            Action::Set("RAFT_FORCE_NEW_CLUSTER", code) | Action::Confirm(code) => {
                self.set_force(at, Some(code));
            }
            Action::Unset("RAFT_FORCE_NEW_CLUSTER") => self.set_force(at, None),
            Action::Unset("RAFT_RESTORE") => env.restore = None,
            Action::NameMembersWithData => {
                let unnamed = self.unnamed_members(at);
                self.world.hosts[at].env.join.extend(unnamed);
                self.restart(at);
            }
            Action::MoveDataAway | Action::EmptyEtcdDirectory => {
                self.world.keep_data(at);
                self.world.wipe(at);
                self.restart(at);
            }
            Action::MoveEtcdFilesAway | Action::MoveImportAway => self.move_part_away(at, action),
            Action::AddMember => self.add_member(at),
            Action::Correct(_) => self.undo_mistakes(),
            Action::StartAgain => self.restart(at),
            other => self.act_elsewhere(at, other)?,
        }
        Ok(())
    }

    /// The actions that concern other hosts than the one `at` which they were read.
    fn act_elsewhere(&mut self, at: usize, action: &Action) -> Result<(), Failed> {
        let hosts = self.hosts();
        match action {
            Action::RemoveMembers(ids) => {
                self.wait(500)?;
                for id in ids {
                    self.world.remove_from_etcd(*id);
                }
            }
            Action::JoinNewMembers => {
                for new in std::mem::take(&mut self.misstarted) {
                    if !self.gone.contains(&new) {
                        self.act(new, &Action::MoveDataAway)?;
                    }
                    let join = vec![self.world.hosts[at].listens.clone()];
                    let env = &mut self.world.hosts[new].env;
                    (env.peers, env.join) = (<_>::default(), join);
                }
            }
            Action::StartOthers | Action::RunEtcd | Action::Swap => {
                for other in hosts {
                    let has_copy = self.world.hosts[other].files.etcd.data().is_some();
                    match action {
                        Action::StartOthers if self.is_down(other) => self.world.start(other),
                        Action::RunEtcd if has_copy => self.world.run_program(other, true),
                        Action::Swap => self.world.run_program(other, false),
                        _ => {}
                    }
                }
            }
            Action::Revert(address) => {
                let there =
                    hosts.into_iter().find(|other| self.world.hosts[*other].listens == *address);
                let there = there.ok_or("no host has that address")?;
                self.world.kill(there);
                // The command's own refusal has the member replaced.
                if !self.world.revert(there) {
                    self.act(there, &Action::MoveDataAway)?;
                    self.act(there, &Action::JoinOnly(Vec::new()))?;
                }
                self.world.run_program(there, false);
            }
            Action::Force => self.force(false)?,
            Action::RestoreBackup => self.restore(),
            Action::OnAllMembers(actions) => {
                for other in hosts {
                    actions.iter().try_for_each(|action| self.act(other, action))?;
                }
            }
            other => return Err(format!("the operator cannot do {other:?}").into()),
        }
        Ok(())
    }

    /// Pods have one template, and a process reads its variables at its next start.
    fn set_force(&mut self, at: usize, code: Option<&String>) {
        for other in if self.world.hosts[at].env.is_pod() { self.hosts() } else { vec![at] } {
            self.world.hosts[other].env.force = code.cloned();
        }
    }

    fn move_part_away(&mut self, at: usize, action: &Action) {
        self.world.keep_data(at);
        self.restart(at);
        if *action == Action::MoveImportAway {
            self.world.replace_directory(at);
            self.world.hosts[at].files.marker = None;
        } else {
            self.world.hosts[at].files.etcd = EtcdFiles::Absent;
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

    /// The addresses of running members with data that the settings of a host lack.
    fn unnamed_members(&self, at: usize) -> Vec<String> {
        let (world, named) = (&self.world, self.world.hosts[at].env.listed());
        let has_data = |other: &usize| {
            world.hosts[*other].process.as_ref().is_some_and(|one| !one.commands.is_empty())
        };
        let addresses = self
            .hosts()
            .into_iter()
            .filter(has_data)
            .map(|other| world.hosts[other].listens.clone());
        addresses.filter(|address| !named.values().any(|one| one == address)).collect()
    }

    /// What `raft-node inspect` and `etcd --check` show, oldest first.
    fn survivors(&self) -> Vec<Survivor> {
        let survivor = |at: usize| {
            let (host, own) = (&self.world.hosts[at], self.world.describe(at).own);
            if let Some(data) = host.files.etcd.data().filter(|_| host.files.marker.is_none()) {
                let voters =
                    vec![data.voters().iter().map(|one| one.address().to_owned()).collect()];
                return Some(Survivor { at, last: (data.last.term, data.last.index), voters });
            }
            let replayed = store::inspect(&host.disk, self.world.options())?;
            let (config, last) = (replayed.restored.membership(), replayed.wal.last());
            let address = |id: &NodeId| {
                let holder = self.world.hosts.iter().find(|host| host.id == *id);
                config.addresses.get(id).or(holder.map(|host| &host.listens)).cloned()
            };
            let is_fit = own.has_history && own.fence.is_none() && own.damage.is_none();
            let half = |ids: &BTreeSet<NodeId>| {
                ids.iter().map(|id| address(id).unwrap_or_default()).collect()
            };
            let halves =
                [&config.voters, &config.outgoing].into_iter().filter(|ids| !ids.is_empty());
            is_fit.then(|| Survivor {
                at,
                last: (last.term.0, last.index.0),
                voters: halves.map(half).collect(),
            })
        };
        let mut survivors: Vec<_> = self.hosts().into_iter().filter_map(survivor).collect();
        survivors.sort_by_key(|survivor| survivor.last);
        survivors
    }

    fn is_majority_lost(&self) -> bool {
        let survivors = self.survivors();
        let has_data = |address: &&String| {
            survivors.iter().any(|one| self.world.hosts[one.at].listens == **address)
        };
        let is_lost = |newest: &Survivor| {
            newest.voters.iter().any(|half| 2 * half.iter().filter(has_data).count() <= half.len())
        };
        self.world.leader().is_none() && survivors.last().is_some_and(is_lost)
    }

    /// Whether the members with these `ids` have lost their data, and the others are a majority.
    fn may_remove_from_etcd(&self, at: usize, ids: &[u64]) -> bool {
        let Some(data) = self.world.hosts[at].files.etcd.data() else { return false };
        let is_lost = |address: &str| {
            self.survivors().iter().all(|one| self.world.hosts[one.at].listens != address)
        };
        let mut named = data.members.iter().filter(|member| ids.contains(&member.id));
        2 * ids.len() < data.voters().len() && named.all(|member| is_lost(member.address()))
    }

    /// "Loss of a majority" in docs/recovery.md. If it `is_half` done, the operator stops reading
    /// after the member has logged its code.
    pub(super) fn force(&mut self, is_half: bool) -> Result<(), Failed> {
        let Some(Survivor { at, .. }) = self.survivors().pop() else { return Ok(()) };
        self.world.tell(|| format!("operator: forces {at}"));
        let hosts = self.hosts();
        for other in &hosts {
            self.world.kill(*other);
        }
        self.set_force(at, Some(&"true".to_owned()));
        self.restart(at);
        self.wait(200)?;
        let code = match self.notice(at).filter(|_| !is_half) {
            Some(Cause::Force(NewClusterError::Unconfirmed { confirmed, state, .. })) => {
                format!("{confirmed}-{state:08x}")
            }
            Some(Cause::UnconfirmedImport { code, .. }) => code,
            _ => return Ok(()),
        };
        for other in &hosts {
            self.set_force(*other, Some(&code));
        }
        self.restart(at);
        self.wait(1000)?;
        hosts.into_iter().filter(|other| *other != at).for_each(|other| self.restart(other));
        Ok(())
    }

    /// "Restore" in docs/backup.md: all hosts become initial members, with empty directories.
    fn restore(&mut self) {
        self.world.ledger.on_restore();
        let hosts = self.hosts();
        let member = |at: &usize| (self.world.hosts[*at].id, self.world.hosts[*at].listens.clone());
        let peers = hosts.iter().map(member).collect();
        for at in hosts.iter().copied() {
            self.world.keep_data(at);
            self.world.wipe(at);
            let env = &mut self.world.hosts[at].env;
            (env.restore, env.formation, env.force) = (Some(BACKUP), None, None);
            (env.replaces, env.is_replica) = (None, false);
            if let Deployment::Pod { initial_replicas, .. } = &mut env.deployment {
                *initial_replicas = hosts.len() as u64;
            } else {
                (env.peers, env.join) = (Clone::clone(&peers), Vec::new());
            }
        }
    }
}
