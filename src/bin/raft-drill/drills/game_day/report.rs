//! The result of a game day: one entry for each step, and whether all passed.

use super::health::Health;
use super::runner::{Done, HEALTH_TIMEOUT};
use super::step::Step;
use crate::drills::failover::round::ms;
use crate::drills::probe::{self, Ack, Findings, Violations};
use crate::shared::output;
use crate::shared::verdict::{self, RunError};
use serde::Serialize;
use std::fmt::Write as _;
use std::time::{Duration, Instant};

/// How a step ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "result", content = "why", rename_all = "lowercase")]
pub enum Outcome {
    /// All guarantees held.
    Passed,
    /// A guarantee was violated.
    Failed(String),
    /// This host was too busy for a verdict.
    #[serde(rename = "void")]
    Inconclusive(String),
    /// The step cannot run here.
    Skipped(String),
}

impl Outcome {
    /// The outcome's name and its reason, which is empty for `Passed`.
    pub fn parts(&self) -> (&'static str, &str) {
        match self {
            Self::Passed => ("passed", ""),
            Self::Failed(why) => ("failed", why),
            Self::Inconclusive(why) => ("inconclusive", why),
            Self::Skipped(why) => ("skipped", why),
        }
    }
}

impl From<RunError> for Outcome {
    fn from(failure: RunError) -> Self {
        match failure {
            RunError::Failed(why) => Self::Failed(why),
            RunError::Inconclusive(why) => Self::Inconclusive(why),
        }
    }
}

/// The result of one step.
#[derive(Clone, Debug, Serialize)]
pub struct StepReport {
    /// The step that is reported.
    pub step: Step,
    /// How the step ended.
    #[serde(flatten)]
    pub outcome: Outcome,
    /// The measurements, if the step ran to its end.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub figures: Option<Figures>,
}

/// What was measured in a step.
#[derive(Clone, Debug, Serialize)]
pub struct Figures {
    /// A one-sentence description.
    pub what: String,
    /// The start of the step, in seconds into the run.
    pub from_s: f64,
    /// The end of the step, in seconds into the run. The step includes the observation period after
    /// the recovery.
    pub to_s: f64,
    /// The longest time without an acknowledged write at any member.
    pub gap_ms: f64,
    /// The limit for `gap_ms`.
    pub gap_max_ms: u64,
    /// The worst scheduling lag of the clients themselves.
    pub own_lag_ms: f64,
    /// The time from the fault until the last member reported its health correctly.
    pub health_ms: Option<f64>,
    /// Unacknowledged writes, including those to a member that was down.
    pub failed_writes: u64,
    /// Acknowledged writes that a member lacks.
    pub lost: u64,
    /// Stale responses: those that missed a revision which was visible before their request began.
    pub stale: u64,
}

/// A change of one member's health.
#[derive(Clone, Debug, Serialize)]
pub struct Transition {
    /// Seconds into the run.
    pub at_s: f64,
    /// The member's name.
    pub member: String,
    /// The state that it reported.
    pub health: Health,
}

/// The latency of acknowledged writes in one interval.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Latency {
    /// The middle of the interval, in seconds into the run.
    pub at_s: f64,
    /// The median.
    pub median_ms: f64,
    /// The 99th percentile.
    pub p99_ms: f64,
}

/// The report of a whole game day.
#[derive(Clone, Debug, Serialize)]
pub struct GameDayReport {
    /// When the run began, by this host's clock.
    pub began: String,
    /// The compose project.
    pub project: String,
    /// The members' image.
    pub image: String,
    /// The duration of the run.
    pub seconds: f64,
    /// The steps, in order.
    pub steps: Vec<StepReport>,
    /// Acknowledged writes.
    pub writes: u64,
    /// The result of reading all writes back from every member after the last step.
    pub read_back: Findings,
    /// Why the read-back failed, if it did.
    pub unread: Option<String>,
    /// Stale responses in the whole run.
    pub stale: Violations,
    /// Every change of every member's health.
    pub health: Vec<Transition>,
    /// The write latency over the run.
    pub latency: Vec<Latency>,
}

/// Judges a completed step. The step's default gap limit assumes a quiet machine.
pub fn judge(step: Step, done: &Done, began: Instant, max_gap_ms: Option<u64>) -> StepReport {
    let impact = &done.impact;
    let gap_max_ms = max_gap_ms.unwrap_or_else(|| step.gap_max_ms());
    let figures = Figures {
        what: done.what.clone(),
        from_s: (done.from - began).as_secs_f64(),
        to_s: (impact.until - began).as_secs_f64(),
        gap_ms: ms(impact.gap.length),
        gap_max_ms,
        own_lag_ms: ms(impact.own_lag),
        health_ms: done.health.as_ref().ok().copied().flatten().map(ms),
        failed_writes: impact.failed_writes,
        lost: impact.read_back.lost.count,
        stale: impact.stale,
    };
    let outcome = if !impact.read_back.clean() || impact.stale > 0 {
        Outcome::Failed("the cluster violated consistency".to_owned())
    } else if let Err(why) = &done.health {
        // A member reported the wrong health for the whole timeout. The step fails, unless this
        // host's scheduling lag was long. A short lag is no excuse: any election that it caused
        // would have ended in time.
        let lag_ms = figures.own_lag_ms;
        if impact.own_lag < HEALTH_TIMEOUT / 2 {
            Outcome::Failed(why.clone())
        } else {
            Outcome::Inconclusive(format!(
                "{why}, and the host stalled raft-drill for {lag_ms:.1} ms"
            ))
        }
    } else {
        let gap = verdict::gap("", figures.gap_ms, figures.own_lag_ms, gap_max_ms);
        gap.map_or_else(Outcome::from, |()| Outcome::Passed)
    };
    StepReport { step, outcome, figures: Some(figures) }
}

/// Formats the time until all health reports were correct, or a dash if it was not measured.
pub fn health(after_ms: Option<f64>) -> String {
    after_ms.map_or_else(|| "-".to_owned(), |ms| format!("{ms:.0}"))
}

/// The write latencies, in intervals of length `part`.
pub fn latencies(acks: &[Ack], began: Instant, part: Duration) -> Vec<Latency> {
    let number = |ack: &Ack| (ack.at - began).as_nanos() / part.as_nanos();
    let percentile = |sorted: &[Duration], percent: usize| {
        ms(sorted[(sorted.len() * percent / 100).min(sorted.len() - 1)])
    };
    let parts = acks.chunk_by(|ack, next| number(ack) == number(next));
    let latency = |acks: &[Ack]| {
        let mut sorted: Vec<Duration> = acks.iter().map(|ack| ack.latency).collect();
        sorted.sort_unstable();
        Latency {
            at_s: (number(&acks[0]) as f64 + 0.5) * part.as_secs_f64(),
            median_ms: percentile(&sorted, 50),
            p99_ms: percentile(&sorted, 99),
        }
    };
    parts.map(latency).collect()
}

impl GameDayReport {
    /// Returns the most severe failure, if any. A consistency violation ranks first, then a failed
    /// step, then an inconclusive step.
    pub fn verdict(&self) -> Result<(), RunError> {
        if !self.read_back.clean() || self.stale.count > 0 {
            return Err(RunError::Failed("the cluster violated consistency".to_owned()));
        }
        let mut failed = self.unread.as_ref().map(|why| RunError::Failed(why.clone()));
        let mut inconclusive = None;
        let mut passed = 0;
        for StepReport { step, outcome, .. } in &self.steps {
            let name = step.name();
            match outcome {
                Outcome::Passed => passed += 1,
                Outcome::Failed(why) => {
                    failed.get_or_insert(RunError::Failed(format!("{name}: {why}")));
                }
                Outcome::Inconclusive(why) => {
                    inconclusive.get_or_insert(RunError::Inconclusive(format!("{name}: {why}")));
                }
                Outcome::Skipped(_) => {}
            }
        }
        let nothing = || RunError::Failed("all steps were skipped".to_owned());
        failed.or(inconclusive).or_else(|| (passed == 0).then(nothing)).map_or(Ok(()), Err)
    }

    /// The verdict in a sentence.
    pub fn conclusion(&self) -> String {
        let count = |wanted: &str| {
            self.steps.iter().filter(|step| step.outcome.parts().0 == wanted).count()
        };
        let lost = match &self.unread {
            None => format!("{} lost writes", self.read_back.lost.count),
            Some(why) => format!("Whether writes were lost is not known ({why})"),
        };
        let mut text = format!("{lost}. {} of {} steps passed", count("passed"), self.steps.len());
        for other in ["failed", "inconclusive", "skipped"] {
            let count = count(other);
            if count > 0 {
                write!(text, ", {count} {other}").expect("writing to a string cannot fail");
            }
        }
        text + "."
    }

    /// Prints the table and the totals for a terminal.
    pub fn print(&self) {
        let row = |step: &StepReport| {
            let figure = |show: fn(&Figures) -> String| {
                step.figures.as_ref().map_or_else(|| "-".to_owned(), show)
            };
            vec![
                step.step.name().to_owned(),
                figure(|figures| format!("{:.0}", figures.gap_ms)),
                figure(|figures| figures.gap_max_ms.to_string()),
                figure(|figures| format!("{:.0}", figures.own_lag_ms)),
                figure(|figures| health(figures.health_ms)),
                figure(|figures| figures.lost.to_string()),
                figure(|figures| figures.stale.to_string()),
                step.outcome.parts().0.to_owned(),
            ]
        };
        let rows: Vec<Vec<String>> = self.steps.iter().map(row).collect();
        let head = ["step", "gap ms", "at most", "own lag", "health ms", "lost", "stale", "result"];
        output::table(&head, &rows);
        probe::print_violations("stale answers", &self.stale);
        probe::print_findings(&self.read_back);
        output::line(&self.conclusion());
    }
}
