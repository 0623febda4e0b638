//! `game-day`: causes all faults and planned changes, one after the other, on the running compose
//! cluster under load. The result is a report of what clients noticed.
//!
//! The faults are rounds of `drill`, and the clients are those of `probe`. This module adds the
//! order of the steps, the machines that join and leave, and the check of the members' health
//! reports.

mod compose;
mod health;
mod markdown;
pub mod page;
pub mod plot;
mod report;
mod runner;
pub mod step;
#[cfg(test)]
mod tests;

use crate::drills::failover::round::{StepError, interruptible};
use crate::drills::probe::PaceArgs;
use crate::shared::output;
use crate::shared::runtime;
use crate::shared::verdict::RunError;
use clap::{Args, ValueEnum as _};
use compose::Compose;
use health::Change;
use raft_node::cli::local_path;
use report::{GameDayReport, Outcome, StepReport, Transition};
use runner::Runner;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use step::Step;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime as _, SystemTime};

/// The number of points in the latency plot.
const LATENCY_POINTS: u32 = 300;

/// `game-day`'s arguments.
#[derive(Args)]
pub struct GameDayArgs {
    /// Any container of the cluster
    #[arg(long, default_value = "node1")]
    container: String,
    /// Only these steps
    #[arg(long, value_enum, value_delimiter = ',', value_name = "STEP,…")]
    steps: Vec<Step>,
    /// Where report.md, report.html and the plots are written
    #[arg(long, default_value = "target/game-day", value_name = "DIRECTORY")]
    #[arg(value_parser = local_path())]
    report: PathBuf,
    /// How long a fault lasts once another member leads
    #[arg(long, default_value_t = 3000)]
    hold_ms: u64,
    /// How long to watch after each step
    #[arg(long, default_value_t = 1500)]
    settle_ms: u64,
    /// Fail where no member acknowledges a write for longer than this [default: by step]
    #[arg(long)]
    max_gap_ms: Option<u64>,
    #[command(flatten)]
    pace: PaceArgs,
    /// Print one line of JSON
    #[arg(long)]
    json: bool,
}

/// `raft-drill game-day`.
pub fn run(args: &GameDayArgs) -> Result<(), RunError> {
    let compose = Compose::of(&args.container)?;
    let members = compose.members()?;
    let report = runtime::runtime().block_on(run_all(args, compose, &members))?;
    write(&report, &args.report)?;
    if args.json {
        output::line(&serde_json::to_string(&report).expect("a report is plain data"));
    } else {
        report.print();
    }
    output::progress(&format!("the report is in {}", args.report.join("report.html").display()));
    report.verdict()
}

fn write(report: &GameDayReport, directory: &Path) -> Result<(), String> {
    let mut files = vec![
        ("report.md".to_owned(), markdown::render(report)),
        ("report.html".to_owned(), page::render(report)),
    ];
    for plot in plot::all(report, plot::WIDE) {
        files.push((format!("{}.svg", plot.name), plot.file()));
    }
    let failed = |path: &Path, error| format!("{}: {error}", path.display());
    std::fs::create_dir_all(directory).map_err(|error| failed(directory, error))?;
    for (name, text) in files {
        let path = directory.join(name);
        std::fs::write(&path, text).map_err(|error| failed(&path, error))?;
    }
    Ok(())
}

async fn run_all(
    args: &GameDayArgs,
    compose: Compose,
    members: &[(String, crate::shared::grpc::Endpoint)],
) -> Result<GameDayReport, String> {
    let (began, wall_clock) = (Instant::now(), now());
    let names: Vec<&str> = members.iter().map(|(name, _)| name.as_str()).collect();
    output::progress(&format!("{} of project {}", names.join(", "), compose.name()));
    let (project, image) = (compose.name().to_owned(), compose.image().to_owned());
    let mut runner = Runner::begin(compose, members, &args.pace).await?;
    let steps = run_steps(args, &mut runner, began).await;
    runner.remove_joined().await;
    runner.probe.stop().await;
    match runner.remember_ids() {
        None => {}
        Some(Ok(message) | Err(message)) => output::progress(&message),
    }
    output::progress("reading everything back from every member");
    // Read the writes back even if the cluster did not recover, since a report is most needed then.
    let read_back = interruptible(runner.probe.read_all_back()).await;
    if let Err(why) = runner.probe.clean_up().await {
        output::progress(&format!("could not delete the drill's keys: {why}"));
    }
    let end = Instant::now();
    let acks = runner.probe.acks(&(began..end));
    let transition = |change: &Change| Transition {
        at_s: change.at.saturating_duration_since(began).as_secs_f64(),
        member: runner.name(change.member),
        health: change.health,
    };
    Ok(GameDayReport {
        began: wall_clock,
        project,
        image,
        seconds: (end - began).as_secs_f64(),
        steps,
        writes: acks.len() as u64,
        unread: read_back.as_ref().err().map(ToString::to_string),
        read_back: read_back.unwrap_or_default(),
        stale: runner.probe.stale(),
        health: runner.health.timeline().changes().iter().map(transition).collect(),
        latency: report::latencies(&acks, began, (end - began) / LATENCY_POINTS),
    })
}

async fn run_steps(args: &GameDayArgs, runner: &mut Runner, began: Instant) -> Vec<StepReport> {
    let all = Step::value_variants();
    let chosen: Vec<Step> = all
        .iter()
        .copied()
        .filter(|step| args.steps.is_empty() || args.steps.contains(step))
        .collect();
    let mut reports = Vec::new();
    // The reason to skip all remaining steps.
    let mut skip_reason: Option<String> = None;
    for (at, step) in chosen.iter().enumerate() {
        output::progress(&format!("{:2}/{} {}", at + 1, chosen.len(), step.name()));
        let report = match &skip_reason {
            Some(why) => {
                StepReport { step: *step, outcome: Outcome::Skipped(why.clone()), figures: None }
            }
            None => match run_step(args, runner, *step, began).await {
                Ok(report) => report,
                Err(error) => {
                    skip_reason = after_failure(runner, *step, &error).await;
                    let outcome = Outcome::Failed(error.to_string());
                    StepReport { step: *step, outcome, figures: None }
                }
            },
        };
        output::progress(&format!("      {}", describe(&report)));
        reports.push(report);
    }
    reports
}

async fn run_step(
    args: &GameDayArgs,
    runner: &mut Runner,
    step: Step,
    began: Instant,
) -> Result<StepReport, StepError> {
    let hold = Duration::from_millis(args.hold_ms);
    let settle = Duration::from_millis(args.settle_ms);
    if let Some(why) = runner.obstacle(step).await.map_err(StepError::Failed)? {
        return Ok(StepReport { step, outcome: Outcome::Skipped(why), figures: None });
    }
    let done = runner.run(step, hold, settle).await?;
    Ok(report::judge(step, &done, began, args.max_gap_ms))
}

/// Tries to recover the cluster after a failed step. Returns the reason to skip the remaining
/// steps, or `None` to continue.
async fn after_failure(runner: &mut Runner, step: Step, error: &StepError) -> Option<String> {
    let recovered = runner.recover().await;
    if *error == StepError::Interrupted {
        return Some(error.to_string());
    }
    recovered.err().map(|why| format!("the cluster did not recover from {}: {why}", step.name()))
}

/// A one-line summary of a step.
fn describe(report: &StepReport) -> String {
    let mut parts = vec![report.outcome.parts().0.to_owned()];
    if let Some(figures) = &report.figures {
        parts.push(format!("{}; {:.0} ms without a write", figures.what, figures.gap_ms));
    }
    parts.push(report.outcome.parts().1.to_owned());
    parts.retain(|part| !part.is_empty());
    parts.join(": ")
}

/// This host's current time, to the second.
fn now() -> String {
    let mut text = String::new();
    let _infallible = SystemTime.format_time(&mut Writer::new(&mut text));
    let seconds = text.split('.').next().unwrap_or_default();
    format!("{} UTC", seconds.replace('T', " "))
}
