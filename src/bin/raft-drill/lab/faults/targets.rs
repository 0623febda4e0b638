//! The faults that hit one instance of the application: their targets, effects and ends.

use super::table::Kind;
use crate::lab::check::probes;
use crate::lab::etcd::rules::{LockQueue, lock_queue};
use crate::lab::history::History;
use crate::lab::history::fault::Fault;
use crate::lab::history::instance::{InstanceId, Ms, Roster};
use crate::lab::instances::procfs;
use crate::lab::instances::procfs::{Launch, Status};
use crate::lab::run::stage::Stage;
use rustix::process::Signal;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::sleep;

/// How often `reach_goal` polls the history, which has no change notification.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a fault continues after the takeover or lease expiry. This is long enough to prove
/// `two-leaders`.
const AFTER_GOAL: Ms = probes::OVERLAP_MAX + 2000;
/// How long a fault continues after the takeover if the instance is dead. This is shorter than
/// `AFTER_GOAL`, because a dead instance cannot be a second leader.
const AFTER_GOAL_IF_DEAD: Ms = 500;

/// The reason why a lab with this `roster` cannot inject `kind`, or `None` if it can.
pub fn obstacle(kind: Kind, roster: Roster) -> Option<&'static str> {
    let needs_process = !matches!(kind, Kind::CutOff | Kind::LoseRequest | Kind::DeleteKey);
    match roster {
        Roster::Whole => Some("faults that target application instances need --instances"),
        Roster::Declared | Roster::Discovered if needs_process => Some(
            "this fault works only on instances that the lab started: use \
             `lab run --instances N -- COMMAND`",
        ),
        _ => None,
    }
}

/// The instance that `target` names. If that instance takes writes, this returns just after its
/// next acknowledgement, because a fault then meets a write that is not yet safe.
pub async fn resolve(stage: &Stage, target: &str, limit: Ms) -> Result<InstanceId, String> {
    let queue = stage.review(move |history| lock_queue(history, limit)).await;
    let id = choose(&stage.history(), target, &queue, stage.now(), stage.is_scheduled)?;
    let began = stage.now();
    let is_awaited = || {
        let ledger = &stage.history().ledger;
        ledger.acknowledgers(stage.now()).contains(&id)
            && ledger.acknowledgements(began).all(|(_, other)| other != id)
    };
    while is_awaited() {
        sleep(Duration::from_millis(1)).await;
    }
    Ok(id)
}

/// The instance that leads. The holder of a lock decides if the application does not say, or if
/// several instances acknowledge writes.
fn leader(history: &History, queue: &LockQueue, now: Ms) -> Option<InstanceId> {
    let leaders = history.leaders(now);
    let is_decisive = |holder: &InstanceId| {
        !history.course.asks_leads && (!history.course.asks_write || leaders.contains(holder))
    };
    queue.holder.filter(is_decisive).or(leaders.first().copied())
}

/// Resolves `target` to a running instance. If no leader is known and `may_guess` is set, the first
/// running instance counts as the leader, so that a scheduled run can continue.
fn choose(
    history: &History,
    target: &str,
    queue: &LockQueue,
    now: Ms,
    may_guess: bool,
) -> Result<InstanceId, String> {
    let running = || history.numbered().filter(|(_, instance)| instance.is_running());
    let leader = leader(history, queue, now);
    let leader = leader.or(running().map(|(id, _)| id).next().filter(|_| may_guess));
    let advice = if history.course.knows_leader() { "" } else { "give the lab --leads, or " };
    let unknown = || format!("no instance is known to lead: {advice}name an instance's number");
    match target {
        "leader" => leader.ok_or_else(unknown),
        "standby" => {
            let leader = leader.ok_or_else(unknown)?;
            // Pick the first waiter in the lock's queue, because a fault there also tests the
            // waiter behind it.
            let place =
                |id: &InstanceId| queue.waiters.iter().take_while(|waiter| *waiter != id).count();
            let standby = running().map(|(id, _)| id).filter(|id| *id != leader).min_by_key(place);
            standby.ok_or_else(|| format!("only {leader} runs, so there is no standby"))
        }
        number => {
            let id = InstanceId::parse(number).ok_or_else(|| {
                format!("this fault has no target {number:?}: choose leader, standby or a number")
            })?;
            let is_running = running().any(|(other, _)| other == id);
            is_running.then_some(id).ok_or_else(|| {
                format!("{id} has not called the lab, or has exited: is its LAB_INSTANCE set?")
            })
        }
    }
}

/// The member at which the application's leader has last renewed a lease.
pub fn member_of_leader(history: &History, now: Ms) -> Option<usize> {
    let leader = *history.leaders(now).first()?;
    let mut renewals = history.etcd.calls.iter().rev().filter(|call| call.ttl_s > 0);
    Some(renewals.find(|call| history.instance_of(&call.client) == Some(leader))?.member)
}

/// An active fault that targets an instance. Dropping it resumes any frozen processes.
pub struct Strike<'s> {
    stage: &'s Stage,
    id: InstanceId,
    kind: Kind,
    began: Ms,
    /// The instance's leases that expire if the fault lasts for its planned time.
    leases: BTreeSet<i64>,
    awaits_successor: bool,
    /// Whether other instances acknowledged writes too, so that theirs show no takeover.
    is_shared: bool,
    frozen_groups: BTreeSet<i32>,
    /// The names of the instance's programs that keep running while it is frozen.
    survivors: BTreeSet<String>,
}

impl<'s> Strike<'s> {
    /// Kills or freezes the processes of the instance of `fault`, as its kind requires. Cutting an
    /// instance off is left to the proxy, stopping or restarting it to the supervisor, and a
    /// container to `compose`.
    ///
    /// `expiring` are the leases of all clients that could expire during `fault`.
    pub fn begin(stage: &'s Stage, fault: &Fault, expiring: &BTreeSet<i64>) -> Option<Self> {
        let (id, history) = (fault.instance?, stage.history());
        let calls = history.etcd.calls.iter().filter(|call| expiring.contains(&call.lease));
        let calls = calls.filter(|call| history.instance_of(&call.client) == Some(id));
        let leases = calls.map(|call| call.lease).collect();
        let awaits_successor = fault.kind == Kind::Outside
            || history.needs_failover() && history.leaders(fault.from).contains(&id);
        let is_shared = !history.course.asks_leads && history.leaders(fault.from).len() > 1;
        let callers = history.etcd.processes.iter().filter(|process| process.ended.is_none());
        let callers: BTreeSet<i32> = callers.filter_map(|process| process.pid).collect();
        let launch = stage.callers().launches.get(&id).cloned();
        drop(history);
        let (began, frozen_groups, survivors) = (stage.now(), BTreeSet::new(), BTreeSet::new());
        let mut strike = Self {
            stage,
            id,
            kind: fault.kind,
            began,
            leases,
            awaits_successor,
            is_shared,
            frozen_groups,
            survivors,
        };
        match (fault.kind, launch) {
            (Kind::KillInstance | Kind::ColdStart, Some(launch)) => {
                stage.history().instances[id.index()].end_life(stage.now());
                procfs::kill_descendants(&launch);
            }
            (Kind::FreezeInstance, Some(launch)) => {
                strike.freeze(&launch, &callers);
                stage.history().faults[fault.id].has_survivors = !strike.survivors.is_empty();
            }
            _ => {}
        }
        Some(strike)
    }

    /// Sends SIGSTOP to the command's process group, and to the group of each descendant that is in
    /// `callers`. A daemon in any other group keeps running, like a database whose manager hangs.
    fn freeze(&mut self, launch: &Launch, callers: &BTreeSet<i32>) {
        // The listing takes time, in which the instance must not finish its work.
        procfs::signal_group(launch.group, Signal::STOP);
        let all = procfs::descendants(launch);
        let calling = all.iter().filter(|process| callers.contains(&process.pid));
        self.frozen_groups = calling.map(|process| process.group).chain([launch.group]).collect();
        for group in &self.frozen_groups {
            procfs::signal_group(*group, Signal::STOP);
        }
        let goes_on = |process: &Status| !self.frozen_groups.contains(&process.group);
        self.survivors = all.into_iter().filter(goes_on).map(|process| process.program).collect();
    }

    /// Waits until the fault has had its intended effect. Usually that is the expiry of the
    /// instance's leases. For the leader of several instances, it is that a successor leads, or
    /// that the allowance for a takeover has passed.
    pub async fn reach_goal(&self, limit: Ms) {
        let (stage, began) = (self.stage, self.began);
        let allowance = probes::allowance(&stage.history(), limit);
        let mut stepped_down = None;
        loop {
            sleep(POLL_INTERVAL).await;
            let (now, history) = (stage.now(), stage.history());
            if !history.leaders(now).contains(&self.id) {
                stepped_down.get_or_insert(now);
            }
            let is_reached = if self.kind == Kind::Outside {
                !history.leaders(now).is_empty() || now >= began + allowance
            } else if self.awaits_successor {
                self.is_replaced(&history, now) || now >= stepped_down.unwrap_or(began) + allowance
            } else if self.leases.is_empty() {
                now >= began + AFTER_GOAL
            } else {
                self.leases.iter().all(|lease| !history.etcd.ttls_s.contains_key(lease))
            };
            if is_reached {
                break;
            }
        }
        let is_dead_and_replaced = {
            let history = stage.history();
            self.has_vacated(&history) && self.has_successor(&history, stage.now())
        };
        let remaining = if is_dead_and_replaced { AFTER_GOAL_IF_DEAD } else { AFTER_GOAL };
        sleep(Duration::from_millis(remaining)).await;
    }

    /// Whether another instance leads. An acknowledgement counts only for a write that was sent
    /// during the fault, because a standby may have forwarded the earlier ones.
    fn has_successor(&self, history: &History, now: Ms) -> bool {
        let mut sent = history.ledger.sent_since(self.began).iter();
        history.leaders(now).iter().any(|id| *id != self.id)
            && (history.course.asks_leads
                || sent.any(|entry| entry.instance != self.id && entry.acknowledged().is_some()))
    }

    /// Whether the instance is dead, and any other leader must therefore be its successor.
    fn has_vacated(&self, history: &History) -> bool {
        !self.is_shared && !history.instances[self.id.index()].is_running()
    }

    /// Whether another instance has become the leader, and the faulty instance is dead or has lost
    /// a lease (if it had any). A new leader alone is not enough, because a lock may change hands
    /// just as the fault begins.
    fn is_replaced(&self, history: &History, now: Ms) -> bool {
        let has_ended = |lease| !history.etcd.ttls_s.contains_key(lease);
        self.awaits_successor
            && self.has_successor(history, now)
            && (self.has_vacated(history)
                || self.leases.is_empty()
                || self.leases.iter().any(has_ended))
    }

    pub fn note(&self) -> String {
        let names: Vec<&str> = self.survivors.iter().map(String::as_str).collect();
        if names.is_empty() { String::new() } else { format!("not frozen: {}", names.join(", ")) }
    }
}

impl Drop for Strike<'_> {
    fn drop(&mut self) {
        for group in &self.frozen_groups {
            procfs::signal_group(*group, Signal::CONT);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::history::instance::{Answer, Instance};
    use crate::lab::history::ledger::Reply;

    #[test]
    fn fault_target_resolves_to_the_leader_a_standby_or_a_numbered_instance() {
        let mut history = History { instances: vec![Instance::default(); 3], ..History::default() };
        history.instances[..2].iter_mut().for_each(|instance| instance.begin_life(0));
        let second = Some(InstanceId::from_index(1));
        let chosen = |history: &History, holder, may_guess| {
            let queue = LockQueue { holder, waiters: Vec::new() };
            ["leader", "standby", "2", "3", "node1"].map(|target| {
                choose(history, target, &queue, 0, may_guess)
                    .map_or("-".to_owned(), InstanceId::number)
            })
        };
        assert_eq!(chosen(&history, None, false), ["-", "-", "2", "-", "-"]);
        assert_eq!(chosen(&history, None, true)[..2], ["1", "2"]);
        assert_eq!(chosen(&history, second, false)[..2], ["2", "1"]);
        history.course.asks_leads = true;
        history.instances[0].leads.add(0..1, Answer::Yes, String::new());
        assert_eq!(chosen(&history, second, false)[..2], ["1", "2"]);
        history.instances[1].leads.add(5..6, Answer::Yes, String::new());
        assert_eq!(chosen(&history, None, false)[..2], ["2", "1"]);
    }

    #[test]
    fn without_leads_the_leader_is_the_instance_that_acknowledges() {
        let [first, second] = [0, 1].map(InstanceId::from_index);
        let mut history = History { instances: vec![Instance::default(); 2], ..History::default() };
        history.instances.iter_mut().for_each(|instance| instance.begin_life(0));
        history.course.asks_write = true;
        for (id, at) in [(first, 1000), (second, 2000)] {
            let index = history.ledger.send(id, at);
            history.ledger.entries[index].reply = Reply::Acknowledged(at);
        }
        let chosen = |history: &History, holder, now| {
            leader(history, &LockQueue { holder, waiters: Vec::new() }, now)
        };
        assert_eq!(chosen(&history, Some(first), 3500), Some(second));
        assert_eq!(chosen(&history, Some(first), 9000), None);
        assert_eq!(chosen(&history, Some(second), 2500), Some(second), "both acknowledge");
        assert_eq!(chosen(&history, None, 2500), Some(first));
        history
            .faults
            .push(Fault { instance: Some(first), ..Fault::sample(Kind::CutOff, None, 0, 1) });
        assert_eq!(chosen(&history, None, 2500), Some(second), "the faults take turns");
    }

    #[test]
    fn application_failover_counts_as_complete_only_after_the_old_leader_loses_a_lease() {
        let stage = Stage::new(3, 0, true);
        let mut leading = Instance::default();
        leading.begin_life(0);
        leading.leads.add(0..1, Answer::Yes, String::new());
        let (live, ended) = (5, 6);
        stage.history().instances = vec![leading; 2];
        stage.history().etcd.ttls_s.insert(live, 10);
        stage.history().course.asks_leads = true;
        let instance = Some(InstanceId::FIRST);
        let fault = Fault { instance, ..Fault::sample(Kind::CutOff, None, 0, 1) };
        let mut strike = Strike::begin(&stage, &fault, &BTreeSet::new()).unwrap();
        for (leases, is_replaced) in [(&[live][..], false), (&[live, ended], true), (&[], true)] {
            strike.leases = leases.iter().copied().collect();
            assert_eq!(strike.is_replaced(&stage.history(), 0), is_replaced, "{leases:?}");
        }
    }

    #[test]
    fn standby_target_resolves_to_the_first_running_instance_that_waits_for_the_lock() {
        let mut history = History { instances: vec![Instance::default(); 4], ..History::default() };
        history.instances[..3].iter_mut().for_each(|instance| instance.begin_life(0));
        let [leader, second, third, dead] = [0, 1, 2, 3].map(InstanceId::from_index);
        for (waiters, standby) in [
            (vec![third, second], third),
            (vec![second, third], second),
            (vec![dead, leader, third], third),
            (vec![], second),
        ] {
            let queue = LockQueue { holder: Some(leader), waiters };
            assert_eq!(choose(&history, "standby", &queue, 0, false), Ok(standby), "{queue:?}");
        }
    }
}
