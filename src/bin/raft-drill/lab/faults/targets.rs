//! Finds the instance that the target of a fault names.

use crate::lab::check::probes::Roles;
use crate::lab::history::{Cue, History, InstanceId, Ms};
use crate::lab::run::Stage;
use std::time::Duration;
use tokio::time::sleep;

/// The instance that `target` names, and the roles of all. If that instance takes writes, this
/// returns just after its next acknowledgement, because a fault then meets a write that is not yet
/// safe. Only a successor is hit at once.
pub async fn resolve(
    stage: &Stage,
    target: &str,
    limit: Ms,
    cue: Cue,
) -> Result<(InstanceId, Roles), String> {
    let roles = stage.review(move |history| Roles::of(history, limit)).await;
    let id = choose(&stage.history(), target, &roles)?;
    let began = stage.now();
    let is_awaited = || {
        let ledger = &stage.history().ledger;
        ledger.acknowledgers(stage.now()).contains(&id)
            && ledger.acknowledged(began).all(|entry| entry.instance != id)
    };
    while cue != Cue::Successor && is_awaited() {
        sleep(Duration::from_millis(1)).await;
    }
    Ok((id, roles))
}

/// Resolves `target` to a running instance.
fn choose(history: &History, target: &str, roles: &Roles) -> Result<InstanceId, String> {
    let running = || history.numbered().filter(|(_, it)| it.is_running()).map(|(id, _)| id);
    let advice = if history.course.asks_leads { "" } else { "give the lab --leads, or " };
    let unknown = || format!("no instance is known to lead: {advice}name an instance's number");
    let id = match target {
        "leader" => roles.leader.ok_or_else(unknown)?,
        "standby" => {
            let leader = roles.leader.ok_or_else(unknown)?;
            // Pick the first waiter in the lock's queue, because a fault there also tests the
            // waiter behind it.
            let place = |id: &InstanceId| roles.waiters.iter().take_while(|it| *it != id).count();
            let standby = running().filter(|id| *id != leader).min_by_key(place);
            standby.ok_or_else(|| format!("only {leader} runs, so there is no standby"))?
        }
        number => InstanceId::parse(number).ok_or_else(|| {
            format!("this fault has no target {number:?}: choose leader, standby or a number")
        })?,
    };
    let absent = || format!("{id} has not called the lab, or has exited: is its LAB_INSTANCE set?");
    running().find(|other| *other == id).ok_or_else(absent)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::history::Instance;

    /// Four instances, of which the last is dead.
    fn chosen(target: &str, leader: Option<usize>, waiters: &[usize]) -> Option<usize> {
        let mut history = History { instances: vec![Instance::default(); 4], ..History::default() };
        history.instances[..3].iter_mut().for_each(|instance| instance.begin_life(0));
        let waiters = waiters.iter().copied().map(InstanceId::from_index).collect();
        let roles =
            Roles { leader: leader.map(InstanceId::from_index), waiters, ..Roles::default() };
        choose(&history, target, &roles).ok().map(InstanceId::index)
    }

    #[test]
    fn target_is_a_running_instance_and_no_leader_is_guessed() {
        let targets = ["leader", "standby", "2", "4", "node1"];
        assert_eq!(targets.map(|it| chosen(it, None, &[])), [None, None, Some(1), None, None]);
        assert_eq!(targets.map(|it| chosen(it, Some(1), &[]))[..2], [Some(1), Some(0)]);
    }

    #[test]
    fn standby_is_the_first_running_instance_that_waits_for_the_lock() {
        for (waiters, standby) in [(&[2, 1][..], 2), (&[1, 2], 1), (&[3, 0, 2], 2), (&[], 1)] {
            assert_eq!(chosen("standby", Some(0), waiters), Some(standby), "{waiters:?}");
        }
    }
}
