//! The result of a game day: one entry for each step, and whether all passed.

use super::health::Health;
use super::runner::{Done, TRUTH_TIMEOUT};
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
    /// One word, and the reason where there is one.
    pub fn parts(&self) -> (&'static str, &str) {
        match self {
            Self::Passed => ("passed", ""),
            Self::Failed(why) => ("failed", why),
            Self::Inconclusive(why) => ("void", why),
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

/// One step.
#[derive(Clone, Debug, Serialize)]
pub struct StepReport {
    /// The step that is reported.
    pub step: Step,
    /// How it ended.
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
    /// The start, in seconds into the run.
    pub from_s: f64,
    /// The end: all members had been serving again for a while.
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
    /// Responses with an older state than one that was returned before their request began.
    pub stale: u64,
}

/// The health of one member from a moment on.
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
    /// When it began, by this host's clock.
    pub began: String,
    /// The compose project.
    pub project: String,
    /// The members' image.
    pub image: String,
    /// How long it took.
    pub seconds: f64,
    /// The steps, in order.
    pub steps: Vec<StepReport>,
    /// Acknowledged writes.
    pub writes: u64,
    /// Everything that was written, read back in the end from every member.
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
        Outcome::Failed("the cluster broke its promises".to_owned())
    } else if let Err(lie) = &done.health {
        // The health was wrong until the timeout. An election that a short lag causes ends sooner.
        let lag_ms = figures.own_lag_ms;
        if impact.own_lag < TRUTH_TIMEOUT / 2 {
            Outcome::Failed(lie.clone())
        } else {
            Outcome::Inconclusive(format!("{lie}, and this tool itself was late by {lag_ms:.1} ms"))
        }
    } else {
        let gap = verdict::gap("", figures.gap_ms, figures.own_lag_ms, gap_max_ms);
        gap.map_or_else(Outcome::from, |()| Outcome::Passed)
    };
    StepReport { step, outcome, figures: Some(figures) }
}

/// A time, or a dash.
pub fn health(after_ms: Option<f64>) -> String {
    after_ms.map_or_else(|| "-".to_owned(), |ms| format!("{ms:.0}"))
}

/// The write latencies, in intervals of length `part`.
pub fn latencies(acks: &[Ack], began: Instant, part: Duration) -> Vec<Latency> {
    let number = |ack: &Ack| (ack.at - began).as_nanos() / part.as_nanos();
    let percentile = |sorted: &[Duration], percent: usize| {
        ms(sorted[(sorted.len() * percent / 100).min(sorted.len() - 1)])
    };
    let parts = acks.chunk_by(|one, next| number(one) == number(next));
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
    /// Success, or the most severe failure: first a consistency violation, then a failed step, last
    /// a failure that this host may have caused.
    pub fn verdict(&self) -> Result<(), RunError> {
        if !self.read_back.clean() || self.stale.count > 0 {
            return Err(RunError::Failed("the cluster broke its promises".to_owned()));
        }
        let unread = self.unread.as_ref().map(|why| RunError::Failed(why.clone()));
        let (mut failed, mut void, mut passed) = (unread, None, 0);
        for StepReport { step, outcome, .. } in &self.steps {
            let name = step.name();
            match outcome {
                Outcome::Passed => passed += 1,
                Outcome::Failed(why) => {
                    failed.get_or_insert(RunError::Failed(format!("{name}: {why}")));
                }
                Outcome::Inconclusive(why) => {
                    void.get_or_insert(RunError::Inconclusive(format!("{name}: {why}")));
                }
                Outcome::Skipped(_) => {}
            }
        }
        let nothing = || RunError::Failed("no step could be made here".to_owned());
        failed.or(void).or_else(|| (passed == 0).then(nothing)).map_or(Ok(()), Err)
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
        for other in ["failed", "void", "skipped"] {
            let count = count(other);
            if count > 0 {
                write!(text, ", {count} {other}")
                    .expect("a string takes whatever is written to it");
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
