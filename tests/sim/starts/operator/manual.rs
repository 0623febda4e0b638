//! The procedures of the manual, as lists of their numbered steps. The operator does exactly what
//! each step says, so a setting stays in place unless a step removes it.

use libtest_mimic::Failed;
use raft_node::node::survey::Formation;
use raft_node::raft::Change;
use raft_node::start::NewClusterError;
use raft_node::start::cause::Cause;

use crate::starts::machine::env::{Addresses, Bump, Deployment};

use super::Operator;

type Outcome = Result<(), Failed>;
type Step = fn(&mut Operator, &mut Notes) -> Outcome;

pub(super) struct Procedure {
    page: &'static str,
    heading: &'static str,
    steps: &'static [Step],
}

/// The state that a procedure carries from one step to the next.
#[derive(Default)]
pub(super) struct Notes {
    /// The hosts that the procedure is about.
    pub hosts: Vec<usize>,
    /// The hosts on which the current step is performed. With `Slip::Stagger`, this is a subset of
    /// `hosts`.
    pub reached: Vec<usize>,
    pub chosen: Option<usize>,
    pub code: Option<String>,
    /// Overrides the revision bump that the manual recommends.
    pub bump: Option<Bump>,
    pub backup: u64,
    /// Whether the operator leaves the variables of a restore set.
    pub keeps_restore: bool,
    /// The hosts that had `RAFT_BOOTSTRAP=never`.
    pub forbade_bootstrap: Vec<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Slip {
    /// The operator abandons the procedure after the step.
    Abandon,
    Skip,
    Repeat,
    /// The operator performs the step on some hosts long before the others.
    Stagger,
    /// All machines reboot after the step.
    Reboot,
}

pub(super) const LOSS_OF_A_MAJORITY: Procedure = Procedure {
    page: "recovery.md",
    heading: "Loss of a majority",
    steps: &[
        stop_and_copy,
        choose_newest,
        get_code,
        set_code,
        start_chosen,
        empty_the_others,
        refill,
    ],
};

pub(super) const VOLUME_SNAPSHOTS: Procedure = Procedure {
    page: "recovery.md",
    heading: "Volume snapshots of all members",
    steps: &[restore_volumes, continue_from_newest],
};

pub(super) const RESTORE: Procedure = Procedure {
    page: "backup.md",
    heading: "Restore",
    steps: &[
        stop_and_empty,
        copy_backup,
        prepare_settings,
        start_restore,
        unset_restore,
        add_the_rest,
    ],
};

pub(super) const REPLACEMENT: Procedure = Procedure {
    page: "membership.md",
    heading: "Replace a member",
    steps: &[stop_for_good, start_replacement],
};

pub(super) const NEW_ADDRESSES: Procedure = Procedure {
    page: "membership.md",
    heading: "Change addresses",
    steps: &[set_new_addresses, start_with_overrides, update_members, unset_overrides],
};

pub fn simulated_procedures_have_as_many_steps_as_the_manual() -> Outcome {
    for Procedure { page, heading, steps } in
        [LOSS_OF_A_MAJORITY, VOLUME_SNAPSHOTS, RESTORE, REPLACEMENT, NEW_ADDRESSES]
    {
        let text = std::fs::read_to_string(format!("{}/docs/{page}", env!("CARGO_MANIFEST_DIR")))?;
        let (_, rest) =
            text.split_once(&format!("# {heading}\n")).ok_or(format!("{page} lacks {heading}"))?;
        let is_step = |line: &&str| {
            line.split_once(". ").is_some_and(|(number, _)| number.parse::<u8>().is_ok())
        };
        let section = rest.lines().take_while(|line| !line.starts_with("##"));
        assert_eq!(section.filter(is_step).count(), steps.len(), "{page}: {heading}");
    }
    Ok(())
}

impl Operator {
    pub(super) fn notes(&self) -> Notes {
        Notes { hosts: self.hosts(), backup: self.world.backups.len() as u64, ..Notes::default() }
    }

    /// Performs the steps of `procedure`. Unless the operator is careful, there is a 50 % chance of
    /// a mistake at one step.
    pub(super) fn follow(&mut self, procedure: &Procedure, mut notes: Notes) -> Outcome {
        let rng = &mut self.world.rng;
        let slip =
            rng.pick(&[Slip::Abandon, Slip::Skip, Slip::Repeat, Slip::Stagger, Slip::Reboot]);
        let slip_at = rng.between(1, 2 * procedure.steps.len() as u64);
        for (number, step) in (1..).zip(procedure.steps) {
            let slip = (number == slip_at && !self.is_careful).then_some(slip);
            self.world
                .trace(|| format!("operator: {}, step {number}, slip {slip:?}", procedure.heading));
            notes.reached.clone_from(&notes.hosts);
            match slip {
                Some(Slip::Skip) => continue,
                Some(Slip::Repeat) => {
                    step(self, &mut notes)?;
                    self.pause()?;
                }
                Some(Slip::Stagger) => {
                    let early = self.some_hosts();
                    let late = notes.reached.extract_if(.., |at| !early.contains(at)).collect();
                    step(self, &mut notes)?;
                    self.wait(3000)?;
                    notes.reached = late;
                }
                Some(Slip::Abandon | Slip::Reboot) | None => {}
            }
            step(self, &mut notes)?;
            if slip == Some(Slip::Abandon) {
                break;
            } else if slip == Some(Slip::Reboot) {
                self.hosts().into_iter().for_each(|at| self.restart(at));
                self.pause()?;
            }
        }
        Ok(())
    }

    /// The ids and addresses of these hosts, with each id once.
    pub(super) fn addresses(&self, hosts: &[usize]) -> Addresses {
        hosts
            .iter()
            .map(|at| (self.world.hosts[*at].id, self.world.hosts[*at].listens.clone()))
            .collect()
    }

    /// Changes the settings of host `at` to list all hosts in service as the initial members.
    pub(super) fn list_present_members(&mut self, at: usize) {
        let mut peers = Addresses::new();
        for other in self.hosts() {
            if peers.contains_key(&self.world.hosts[other].id) {
                self.world.hosts[other].id = self.unused_id();
            }
            peers.extend(self.addresses(&[other]));
        }
        let env = &mut self.world.hosts[at].env;
        env.peers = peers;
        env.join = Vec::new();
        env.replaces = None;
        env.is_replica = false;
        self.before_mistake.clear();
    }

    /// Whether the settings of a host name an initial member whose machine is out of service.
    pub(super) fn lists_lost_member(&self, at: usize) -> bool {
        let (present, env) = (self.addresses(&self.hosts()), &self.world.hosts[at].env);
        match self.deployment {
            Deployment::Variables => {
                env.peers.iter().any(|(id, address)| present.get(id) != Some(address))
            }
            _ => env.listed().values().any(|address| {
                self.hosts().iter().all(|at| self.world.hosts[*at].listens != *address)
            }),
        }
    }

    pub(super) fn is_initial(&self, at: usize) -> bool {
        self.is_set_of_pods() || !self.world.hosts[at].env.peers.is_empty()
    }
}

fn stop_and_copy(operator: &mut Operator, notes: &mut Notes) -> Outcome {
    for at in &notes.reached {
        operator.world.kill(*at);
        operator.snapshots.insert(*at, operator.world.copy(*at));
    }
    operator.wait(0)
}

fn choose_newest(operator: &mut Operator, notes: &mut Notes) -> Outcome {
    notes.chosen = operator
        .survivors()
        .iter()
        .map(|survivor| survivor.at)
        .rfind(|at| notes.hosts.contains(at));
    operator.wait(0)
}

fn get_code(operator: &mut Operator, notes: &mut Notes) -> Outcome {
    let Some(at) = notes.chosen else { return Ok(()) };
    operator.set_force(at, Some("true"));
    operator.restart(at);
    operator.watch(2000, |operator| operator.world.hosts[at].notice.is_some())?;
    notes.code = match operator.notice(at) {
        Some(Cause::Force(NewClusterError::Unconfirmed { confirmed, state, .. })) => {
            Some(format!("{confirmed}-{state:08x}"))
        }
        Some(Cause::UnconfirmedImport { code, .. }) => Some(code),
        _ => None,
    };
    Ok(())
}

fn set_code(operator: &mut Operator, notes: &mut Notes) -> Outcome {
    for at in notes.reached.iter().filter(|_| notes.code.is_some()) {
        operator.set_force(*at, notes.code.as_deref());
    }
    operator.wait(0)
}

fn start_chosen(operator: &mut Operator, notes: &mut Notes) -> Outcome {
    let Some(at) = notes.chosen else { return Ok(()) };
    operator.restart(at);
    operator.watch(6000, |operator| operator.world.is_ready(at))
}

fn empty_the_others(operator: &mut Operator, notes: &mut Notes) -> Outcome {
    let is_forced = |at: &usize| {
        operator.world.is_ready(*at)
            && operator.world.process(*at).engine.raft().membership().voters.len() == 1
    };
    let Some(chosen) = notes.chosen.filter(is_forced) else { return Ok(()) };
    let address = operator.world.hosts[chosen].listens.clone();
    for at in notes.reached.iter().filter(|at| **at != chosen) {
        operator.move_data_away(*at);
        let env = &mut operator.world.hosts[*at].env;
        if !env.listed().values().any(|listed| *listed == address) {
            env.join.push(address.clone());
        }
        if env.deployment == Deployment::Flags {
            env.formation = Some(Formation::Never);
        }
        operator.restart(*at);
    }
    operator.wait(1500)
}

/// Removes the lost members, and grows the cluster back to three. Skipped for a `StatefulSet`,
/// which recreates its pods by itself.
fn refill(operator: &mut Operator, notes: &mut Notes) -> Outcome {
    let is_led = |at: &usize| operator.world.leader() == Some(*at) && !operator.is_set_of_pods();
    let Some(chosen) = notes.chosen.filter(is_led) else { return Ok(()) };
    let present = operator.addresses(&operator.hosts());
    for id in operator.world.members_at(chosen).into_keys().filter(|id| !present.contains_key(id)) {
        operator.remove_member(id)?;
    }
    (present.len()..3).try_for_each(|_| operator.add(false))
}

fn restore_volumes(operator: &mut Operator, notes: &mut Notes) -> Outcome {
    for at in &notes.reached {
        operator.roll_back(*at);
        operator.world.kill(*at);
    }
    operator.wait(0)
}

/// An operator who is not careful may just start the members, with the newest one first.
fn continue_from_newest(operator: &mut Operator, notes: &mut Notes) -> Outcome {
    if operator.is_careful || operator.world.rng.one_in(2) {
        return operator.follow(&LOSS_OF_A_MAJORITY, operator.notes());
    }
    choose_newest(operator, notes)?;
    notes.chosen.into_iter().for_each(|at| operator.restart(at));
    operator.wait(500)?;
    notes.reached.iter().for_each(|at| operator.world.start(*at));
    operator.wait(1500)
}

fn stop_and_empty(operator: &mut Operator, notes: &mut Notes) -> Outcome {
    operator.world.ledger.may_diverge = true;
    for at in &notes.reached {
        operator.move_data_away(*at);
        operator.world.hosts[*at].heard.clear();
        operator.world.hosts[*at].runs_etcd = false;
    }
    operator.wait(0)
}

fn copy_backup(operator: &mut Operator, notes: &mut Notes) -> Outcome {
    notes.backup = operator.world.rng.between(1, operator.world.backups.len() as u64);
    operator.wait(0)
}

/// Updates an outdated list of initial members, and unsets `RAFT_FORCE_NEW_CLUSTER`. With the
/// chart, a restore installs a new release instead of updating the list.
fn prepare_settings(operator: &mut Operator, notes: &mut Notes) -> Outcome {
    let is_outdated = notes.hosts.iter().any(|at| operator.lists_lost_member(*at))
        || !notes.hosts.iter().any(|at| operator.is_initial(*at));
    for at in notes.reached.iter().copied() {
        if operator.is_set_of_pods() {
            operator.install_new_release();
        } else if is_outdated {
            operator.list_present_members(at);
        }
        operator.set_force(at, None);
    }
    operator.wait(0)
}

fn start_restore(operator: &mut Operator, notes: &mut Notes) -> Outcome {
    for at in notes.reached.iter().copied() {
        if operator.is_initial(at) {
            if operator.world.hosts[at].env.formation.take().is_some() {
                notes.forbade_bootstrap.push(at);
            }
            operator.set_restore(at, notes.backup, notes.bump.unwrap_or(Bump::Auto));
            operator.restart(at);
        }
    }
    operator.wait(1000)
}

fn unset_restore(operator: &mut Operator, notes: &mut Notes) -> Outcome {
    let are_ready = |operator: &Operator| {
        notes.hosts.iter().all(|at| !operator.is_initial(*at) || operator.world.is_ready(*at))
    };
    operator.watch(5000, are_ready)?;
    if are_ready(operator) && !notes.keeps_restore {
        notes.reached.iter().for_each(|at| operator.unset_restore(*at));
        for at in &notes.forbade_bootstrap {
            operator.world.hosts[*at].env.formation = Some(Formation::Never);
        }
    }
    Ok(())
}

fn add_the_rest(operator: &mut Operator, notes: &mut Notes) -> Outcome {
    for at in notes.reached.iter().copied() {
        if !operator.is_initial(at) {
            operator.restart(at);
            operator.wait(1000)?;
        }
    }
    Ok(())
}

fn stop_for_good(operator: &mut Operator, notes: &mut Notes) -> Outcome {
    notes.chosen.into_iter().for_each(|at| operator.send_away(at));
    operator.wait(0)
}

/// Starts the replacement host. A careless operator may reuse the dead host's address, or name the
/// wrong member to replace.
fn start_replacement(operator: &mut Operator, notes: &mut Notes) -> Outcome {
    let (Some(old), hosts) = (notes.chosen, operator.hosts()) else { return Ok(()) };
    let is_reused =
        !operator.is_careful && operator.world.rng.one_in(3) && operator.away.remove(&old);
    let world = &mut operator.world;
    let new = world.join(&hosts, is_reused.then(|| world.hosts[old].listens.clone()));
    let named =
        if !operator.is_careful && world.rng.one_in(3) { world.rng.pick(&hosts) } else { old };
    world.hosts[new].env.replaces = Some(world.hosts[named].id);
    operator.wait(2000)
}

fn set_new_addresses(operator: &mut Operator, notes: &mut Notes) -> Outcome {
    let moved = |address: &mut String| *address = address.replace(":5001", ":5002");
    for at in &notes.reached {
        operator.world.kill(*at);
        let host = &mut operator.world.hosts[*at];
        let listed = host.env.peers.values_mut().chain(&mut host.env.join);
        listed.chain([&mut host.listens, &mut host.env.advertise]).for_each(moved);
    }
    operator.wait(0)
}

fn start_with_overrides(operator: &mut Operator, notes: &mut Notes) -> Outcome {
    for at in &notes.reached {
        operator.override_addresses(*at);
        operator.restart(*at);
    }
    operator.watch(5000, Operator::is_whole)
}

fn update_members(operator: &mut Operator, notes: &mut Notes) -> Outcome {
    for (id, address) in operator.addresses(&notes.reached) {
        let Some(leader) = operator.world.leader() else { break };
        operator.world.change(leader, Change::UpdateAddress { id, address });
        operator.wait(300)?;
    }
    Ok(())
}

fn unset_overrides(operator: &mut Operator, notes: &mut Notes) -> Outcome {
    for at in &notes.reached {
        operator.world.hosts[*at].env.overrides.clear();
    }
    operator.wait(0)
}
