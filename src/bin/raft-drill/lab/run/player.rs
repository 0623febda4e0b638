//! Injects the faults of a schedule, and waits after each for the application to recover.

use super::schedule::REST;
use crate::lab::application::workload::Workload;
use crate::lab::fault::{Ms, Request};
use crate::lab::judge::recovery;
use crate::lab::testbed::Testbed;
use crate::lab::waiting;
use crate::shared::output;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// How often to try to start a fault. On a busy host, an election can make an attempt fail.
const ATTEMPTS: usize = 3;
/// The pause between attempts, which is longer than the restart delay of a failed instance.
const RETRY_AFTER: Duration = Duration::from_millis(1100);

pub struct Player<'p> {
    pub testbed: &'p Arc<Testbed>,
    pub workload: Option<&'p Workload>,
    /// The time that a client may take to recover.
    pub limit: Ms,
    pub is_quiet: bool,
}

impl Player<'_> {
    /// Plays all faults of `schedule`. An error means that the lab failed, not the application.
    pub async fn play(&self, schedule: &[Request]) -> Result<(), String> {
        let (stage, limit) = (&self.testbed.stage, self.limit);
        for (index, request) in schedule.iter().enumerate() {
            self.inject(request, schedule.len()).await?;
            self.testbed.settle().await?;
            sleep(Duration::from_millis(REST)).await;
            waiting::for_recovery(stage, limit).await?;
            if index + 1 < schedule.len() {
                let harm = stage.review(move |record| recovery::harm(record, limit)).await;
                stage.record().course.findings.extend(harm);
                // An audit after each fault shows which fault has lost a write.
                if let Some(workload) = self.workload {
                    workload.audit().await;
                }
            }
        }
        waiting::for_verdict(stage, limit).await
    }

    /// Plays one fault to its end.
    async fn inject(&self, request: &Request, planned: usize) -> Result<(), String> {
        let testbed = self.testbed;
        let (earlier, mut refusal) = (testbed.stage.record().faults.len(), String::new());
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
            if testbed.stage.record().faults.len() > earlier {
                break;
            }
            sleep(RETRY_AFTER).await;
        }
        Err(format!("the fault {} could not begin: {refusal}", request.kind.name()))
    }
}
