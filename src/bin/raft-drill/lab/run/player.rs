//! Plays a schedule. After each fault, the application has its time to recover.

use super::application::Launcher;
use super::ready::Readiness;
use super::schedule::{AFTERMATH, REST};
use crate::lab::fault::{Ms, Request};
use crate::lab::finding::{Finding, Rule};
use crate::lab::judge::{backoff_end, recovery, seconds};
use crate::lab::testbed::Testbed;
use crate::shared::output;
use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Lets the command open its watches and leases, and show its regular work, before the first fault.
const WARM_UP: Duration = Duration::from_secs(2);
const READY_INTERVAL: Duration = Duration::from_millis(500);
const REVIEW_INTERVAL: Duration = Duration::from_millis(250);
/// On a busy host, an election can get in the way of a fault.
const ATTEMPTS: usize = 3;
/// Bounds a recovery, beside some patiences. A patience runs only while the cluster serves.
const RECOVERY_MAX: Ms = 180_000;
/// The time for one answer of an application that is known not to be ready.
const ANSWER_WITHIN: Ms = 1000;

pub struct Player<'p> {
    pub testbed: &'p Arc<Testbed>,
    pub launcher: &'p Launcher,
    pub ready: Option<&'p Readiness>,
    /// The time that a client may take to recover.
    pub limit: Ms,
    /// How long `--ready` has taken to succeed, which is added to the limit.
    pub probe_time: Ms,
    pub was_ready: bool,
}

impl Player<'_> {
    /// Asks `--ready` until it succeeds, and returns the time of that answer. `answer` has the
    /// latest refusal.
    pub async fn ask_until_ready(&self, answer: &RefCell<String>) -> Ms {
        let (Some(ready), stage) = (self.ready, &self.testbed.stage) else { return 0 };
        loop {
            let asked = stage.now();
            match ready.ask(self.launcher).await {
                Ok(()) => return stage.now() - asked,
                Err(why) => *answer.borrow_mut() = why,
            }
            sleep(READY_INTERVAL).await;
        }
    }

    /// An error is the lab's own trouble.
    pub async fn play(&mut self, schedule: &[Request]) -> Result<(), String> {
        let stage = &self.testbed.stage;
        sleep(WARM_UP).await;
        for (index, request) in schedule.iter().enumerate() {
            self.inject(request, schedule.len()).await?;
            self.testbed.settle().await?;
            sleep(Duration::from_millis(REST)).await;
            self.await_recovery().await?;
            if index + 1 < schedule.len() {
                let limit = self.limit;
                let harm = stage.review(move |record| recovery::harm(record, limit)).await;
                stage.record().course.findings.extend(harm);
            }
        }
        let last = stage.record().faults.iter().map(|one| backoff_end(one).unwrap_or(one.to)).max();
        let end = last.unwrap_or_default() + self.limit + AFTERMATH;
        sleep(Duration::from_millis(end.saturating_sub(stage.now()))).await;
        self.await_recovery().await
    }

    /// Plays one fault to its end.
    async fn inject(&self, request: &Request, planned: usize) -> Result<(), String> {
        let testbed = self.testbed;
        let (earlier, mut refusal) = (testbed.stage.record().faults.len(), String::new());
        for _ in 0..ATTEMPTS {
            testbed.settle().await?;
            match testbed.inject(request).await {
                Ok((fault, task)) => {
                    if !self.launcher.is_quiet {
                        let (number, title) = (fault.id + 1, fault.title());
                        output::progress(&format!("fault {number} of {planned}: {title}"));
                    }
                    return task.await.map_err(|stopped| stopped.to_string());
                }
                Err(why) => refusal = why,
            }
            // A fault that is in the record has had some effect, and must not be played twice.
            if testbed.stage.record().faults.len() > earlier {
                break;
            }
        }
        Err(format!("the fault {} could not begin: {refusal}", request.kind.name()))
    }

    async fn await_recovery(&mut self) -> Result<(), String> {
        let (stage, limit) = (&self.testbed.stage, self.limit);
        let clients = async {
            while stage.review(move |record| recovery::is_pending(record, limit)).await {
                sleep(REVIEW_INTERVAL).await;
            }
        };
        let both = async { tokio::join!(self.check_ready(), clients).0 };
        let within = Duration::from_millis(RECOVERY_MAX + 5 * limit);
        let late = |_| "the cluster hardly served after a fault: is this host too busy?".to_owned();
        self.was_ready = timeout(within, both).await.map_err(late)?;
        Ok(())
    }

    /// Whether `--ready` succeeds in time. An application that stays unready is one finding.
    async fn check_ready(&self) -> bool {
        if self.ready.is_none() {
            return true;
        }
        let (stage, limit) = (&self.testbed.stage, self.limit);
        let (from, answer) = (stage.now(), RefCell::new("did not end".to_owned()));
        let allowed = self.probe_time + if self.was_ready { limit } else { ANSWER_WITHIN };
        stage.record().course.ready_checks += 1;
        let overdue = async {
            loop {
                sleep(READY_INTERVAL).await;
                let time =
                    stage.review(move |record| recovery::unexcused(record, limit, from)).await;
                if time > allowed {
                    return time;
                }
            }
        };
        let time = tokio::select! {
            _ = self.ask_until_ready(&answer) => return true,
            time = overdue => time,
        };
        let record = &mut *stage.record();
        let what =
            format!("After {} of service, --ready still {}.", seconds(time), answer.borrow());
        let (client, at) =
            ("the application".into(), record.faults.last().map_or(0, |one| one.from));
        let (rule, key) = (Rule::NotReady, Vec::new());
        let finding = Finding { rule, client, at, method: None, key, what, doubt: None };
        record.course.findings.extend(self.was_ready.then_some(finding));
        false
    }
}
