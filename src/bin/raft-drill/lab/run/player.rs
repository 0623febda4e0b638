//! Injects the faults of a schedule, and waits after each for the application to recover.

use super::ending::Ending;
use super::waiting;
use crate::lab::check::recovery;
use crate::lab::faults::Request;
use crate::lab::faults::schedule::REST;
use crate::lab::faults::testbed::Testbed;
use crate::lab::history::History;
use crate::lab::history::instance::{Instance, InstanceId, Life, Ms};
use crate::lab::report::secrets::output;
use crate::lab::workload::Workload;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// How often to try to start a fault. On a busy host, an election can make an attempt fail.
const ATTEMPTS: usize = 3;
/// The pause between attempts, which is longer than the restart delay of a failed instance.
const RETRY_AFTER: Duration = Duration::from_millis(1100);
/// A container that has crashed must be back within this time. Docker waits up to a minute before a
/// restart.
const RETURN_WITHIN: Ms = 90_000;
/// A container is back once it has run for this long.
const STABLE_AFTER: Ms = 3000;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub struct Player<'p> {
    pub testbed: &'p Arc<Testbed>,
    pub workload: Option<&'p Workload>,
    /// The time that a client may take to recover.
    pub limit: Ms,
    pub is_quiet: bool,
}

impl Player<'_> {
    /// Plays all faults of `schedule`.
    pub async fn play(&self, schedule: &[Request]) -> Result<(), Ending> {
        let (stage, limit) = (&self.testbed.stage, self.limit);
        for (index, request) in schedule.iter().enumerate() {
            if !has_target(&stage.history(), request) {
                continue;
            }
            self.inject(request, schedule.len()).await.map_err(Ending::Obstacle)?;
            self.testbed.settle().await.map_err(Ending::Obstacle)?;
            sleep(Duration::from_millis(REST)).await;
            self.await_restarts().await?;
            waiting::for_recovery(stage, limit).await.map_err(Ending::Obstacle)?;
            if index + 1 < schedule.len() {
                let harm = stage.review(move |history| recovery::harm(history, limit)).await;
                stage.history().course.findings.extend(harm);
                // An audit after each fault shows which fault has lost a write.
                if let Some(workload) = self.workload {
                    workload.audit().await;
                }
            }
        }
        waiting::for_verdict(stage, limit).await.map_err(Ending::Obstacle)?;
        self.await_restarts().await
    }

    /// Waits until docker has restarted each container that has crashed. A container that still
    /// crashes without any fault fails the run.
    async fn await_restarts(&self) -> Result<(), Ending> {
        let stage = &self.testbed.stage;
        let began = stage.now();
        loop {
            let Some((id, crashed)) = restarting(&stage.history(), stage.now()) else {
                return Ok(());
            };
            if stage.now() > began + RETURN_WITHIN {
                if crashed < began {
                    return Err(Ending::Obstacle(format!("docker did not restart {id}")));
                }
                stage.history().instances[id.index()].crash_loop = Some(began);
                return Err(Ending::CutShort);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Plays one fault to its end.
    async fn inject(&self, request: &Request, planned: usize) -> Result<(), String> {
        let testbed = self.testbed;
        let (earlier, mut refusal) = (testbed.stage.history().faults.len(), String::new());
        for _ in 0..ATTEMPTS {
            testbed.settle().await?;
            match testbed.inject(request).await {
                Ok((fault, task)) => {
                    if !self.is_quiet {
                        let (number, title) = (fault.id + 1, fault.title());
                        output::progress(&format!("fault {number} of {planned}: {title}"));
                    }
                    return task.await.map_err(|stopped| stopped.to_string());
                }
                Err(why) => refusal = why,
            }
            // Do not retry a fault that was recorded, because it has already had some effect.
            if testbed.stage.history().faults.len() > earlier {
                break;
            }
            sleep(RETRY_AFTER).await;
        }
        Err(format!("the fault {} could not begin: {refusal}", request.kind.name()))
    }
}

/// A container that is not yet back from a crash, with the time of that crash.
fn restarting(history: &History, now: Ms) -> Option<(InstanceId, Ms)> {
    let is_stable = |life: &Life| life.ended.is_none() && life.began + STABLE_AFTER <= now;
    let is_away = |instance: &Instance| {
        instance.final_exit.is_none() && !instance.lives.last().is_some_and(is_stable)
    };
    let mut away = history.numbered().filter(|(_, instance)| is_away(instance));
    away.find_map(|(id, instance)| Some((id, instance.crashed?)))
}

/// Whether `request` can still test something, although containers may have exited for good.
fn has_target(history: &History, request: &Request) -> bool {
    let gone = history.numbered().filter(|(_, instance)| instance.final_exit.is_some());
    let gone: Vec<InstanceId> = gone.map(|(id, _)| id).collect();
    let named = request.target.as_deref().and_then(InstanceId::parse);
    let needed = if request.kind.hits_instance() { 2 } else { 1 };
    let has_enough = history.instances.len() - gone.len() >= needed;
    gone.is_empty() || has_enough && named.is_none_or(|id| !gone.contains(&id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::faults::schedule::{Scenario, plan};

    #[test]
    fn fault_is_skipped_once_too_few_containers_are_left() {
        let scenario: Scenario = "kill,kill-instance,cut-off:1".parse().unwrap();
        let requests = plan(&scenario.steps, true, 1, 11_000);
        let mut history = History { instances: vec![Instance::default(); 3], ..History::default() };
        let rows = [[true; 3], [true, true, false], [true, false, false], [false; 3]];
        for (gone, expected) in rows.into_iter().enumerate() {
            for instance in &mut history.instances[..gone] {
                instance.final_exit = Some(1);
            }
            let found: Vec<_> = requests.iter().map(|fault| has_target(&history, fault)).collect();
            assert_eq!(found, expected);
        }
    }

    #[test]
    fn crashed_container_is_awaited_until_it_has_run_for_a_while() {
        let mut history = History { instances: vec![Instance::default()], ..History::default() };
        assert_eq!(restarting(&history, 0), None, "it has not crashed");
        history.instances[0].crashed = Some(5);
        assert_eq!(restarting(&history, 60_000), Some((InstanceId::FIRST, 5)));
        history.instances[0].final_exit = Some(1);
        assert_eq!(restarting(&history, 60_000), None, "docker will not restart it");
        history.instances[0].begin_life(60_000);
        assert!(restarting(&history, 62_999).is_some() && restarting(&history, 63_000).is_none());
    }
}
