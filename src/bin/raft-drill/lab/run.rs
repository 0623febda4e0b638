//! `lab run`: plays a schedule of faults against a command.

use super::application::{Application, failure};
use super::changer;
use super::fault::{Fault, Kind, Ms, Request};
use super::judge::{Rule, backoff_end};
use super::ready::Readiness;
use super::record::{Record, Stage};
use super::report::Report;
use super::schedule::{self, REST, Scenario, Schedule};
use super::testbed::Testbed;
use super::verdict::{self, Outcome, Standard};
use crate::drill::member::System;
use crate::output;
use clap::Args;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Added to the patience, so that a client whose timeout equals it is in time.
const MARGIN: Ms = 1000;
/// For the start of the application, and for `--verify`. Either may have to compile first.
const COMMAND_WITHIN: Duration = Duration::from_mins(5);
/// Lets the command open its watches and leases before the first fault.
const WARM_UP: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const READY_INTERVAL: Duration = Duration::from_millis(500);
/// On a busy host, an election can get in the way of a fault.
const ATTEMPTS: usize = 3;
/// A client that has called this shortly before an outage is expected back.
const ACTIVE_WITHIN: Ms = 2000;

const INTERRUPTED: &str = "the run was interrupted";

#[derive(Args)]
pub struct RunArgs {
    /// usual, all, members, network, clients, protocol or a fault; or several, with commas
    #[arg(long, default_value = "usual", value_name = "NAME")]
    scenario: Scenario,
    /// Decides the order, the targets and the durations of the faults
    #[arg(long, default_value_t = 1, value_name = "N")]
    seed: u64,
    /// How long a client may take to recover; the long faults last 5 s more
    #[arg(long, default_value_t = 10, value_name = "SECONDS")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=600))]
    patience_s: u64,
    /// Hold the faults back until this shell command succeeds, or this URL answers with 2xx
    #[arg(long, value_name = "COMMAND|URL")]
    ready: Option<Readiness>,
    /// A shell command that must succeed after the faults, while the application still runs
    #[arg(long, value_name = "COMMAND")]
    verify: Option<String>,
    /// Keep changing the keys that the application watches
    #[arg(long)]
    change_watched: bool,
    /// Let warnings fail the run
    #[arg(long)]
    strict: bool,
    /// Findings that never fail the run, because the application intends that behaviour
    #[arg(long, value_enum, value_delimiter = ',', value_name = "FINDING,…")]
    tolerate: Vec<Rule>,
    /// Where report.html and junit.xml are written
    #[arg(long, default_value = "lab-report", value_name = "DIRECTORY")]
    report: PathBuf,
    /// The address of the manual, to which the findings then link
    #[arg(long, value_name = "URL")]
    manual: Option<String>,
    /// The application, with its arguments
    #[arg(required = true, last = true)]
    command: Vec<OsString>,
}

impl RunArgs {
    fn limit(&self) -> Ms {
        self.patience_s * 1000 + MARGIN
    }

    /// Runs the command until the schedule ends, it fails, or the lab is `interrupted`.
    pub async fn run(
        &self,
        testbed: &Arc<Testbed>,
        endpoints: &str,
        interrupted: impl Future<Output = ()>,
    ) -> Result<(), String> {
        let unwritable = |why| format!("--report {}: {why}", self.report.display());
        std::fs::create_dir_all(&self.report).map_err(unwritable)?;
        let (stage, mut interrupted) = (&testbed.stage, pin!(interrupted));
        let (kinds, omitted): (Vec<Kind>, _) =
            self.scenario.kinds.iter().partition(|kind| testbed.bears(**kind));
        if kinds.is_empty() {
            return Err("no fault of this scenario applies to etcd".to_owned());
        }
        let schedule = schedule::plan(&kinds, self.seed, self.limit());
        stage.record().course.planned = kinds.len();
        stage.record().course.omitted = omitted;
        let mut application = Some(Application::start(&self.command, endpoints)?);
        let mut ending = tokio::select! {
            played = self.play(testbed, &schedule, endpoints) => played,
            exit = self.keep_running(&mut application, stage, endpoints) => exit,
            () = until(|| stage.record().blind_spot.is_some()) => Ending::CutShort,
            () = &mut interrupted => Ending::Obstacle(INTERRUPTED.to_owned()),
        };
        stage.record().end = stage.now();
        testbed.heal();
        if let (Ending::Played, Some(script)) = (&ending, &self.verify) {
            ending = tokio::select! {
                verified = verify(script, endpoints) => verified,
                () = interrupted => Ending::Obstacle(INTERRUPTED.to_owned()),
            };
        }
        let status = if let Some(running) = application { running.end().await } else { None };
        let course = &mut stage.record().course;
        match ending {
            Ending::Played if self.verify.is_some() => course.notes.push("--verify passed.".into()),
            Ending::Played | Ending::CutShort => {}
            Ending::Failure(why) => course.failure = Some(why),
            Ending::Obstacle(why) => course.obstacle = Some(why),
        }
        if let Some(code @ 1..128) = status.and_then(|status| status.code()) {
            course.notes.push(format!("After the lab's SIGTERM, the command exited with {code}."));
        }
        Ok(())
    }

    /// Starts the command again whenever it has done its work, as a test suite does.
    async fn keep_running(
        &self,
        application: &mut Option<Application>,
        stage: &Stage,
        endpoints: &str,
    ) -> Ending {
        while let Some(running) = application {
            running.exited().await;
            let exited = stage.now();
            let status = application.take().expect("it has just exited").end().await;
            if let Some(how) = failure(status) {
                return Ending::Failure(format!("the command {how}"));
            }
            if !has_traffic(&stage.record()) {
                break;
            }
            stage.record().course.restarts.push(exited);
            sleep(POLL_INTERVAL).await;
            match Application::start(&self.command, endpoints) {
                Ok(started) => *application = Some(started),
                Err(why) => return Ending::Failure(why),
            }
        }
        Ending::CutShort
    }

    async fn play(&self, testbed: &Arc<Testbed>, schedule: &Schedule, endpoints: &str) -> Ending {
        if let Some(ready) = &self.ready {
            output::progress("The faults wait for --ready");
            let mut answer = "did not end".to_owned();
            let asking = async {
                while let Err(why) = ready.ask(endpoints).await {
                    answer = why;
                    sleep(READY_INTERVAL).await;
                }
            };
            if timeout(COMMAND_WITHIN, asking).await.is_err() {
                return Ending::Failure(format!("after 5 minutes, --ready still {answer}"));
            }
        }
        if timeout(COMMAND_WITHIN, until(|| has_traffic(&testbed.stage.record()))).await.is_err() {
            return Ending::CutShort;
        }
        tokio::select! {
            played = inject_all(testbed, schedule) => {
                played.map_or_else(Ending::Obstacle, |()| Ending::Played)
            }
            never = changer::run(testbed), if self.change_watched => match never {},
        }
    }

    /// Prints the verdict, and writes the reports.
    pub fn conclude(&self, record: &Record, system: System) -> Result<Outcome, String> {
        let words =
            self.command.iter().map(|word| word.to_string_lossy().replace(char::is_control, " "));
        let command = words.collect::<Vec<_>>().join(" ");
        let on = if system == System::Etcd { ", on etcd" } else { "" };
        let title = format!("{command}: scenario {}, seed {}{on}", self.scenario.name, self.seed);
        let standard =
            Standard { limit: self.limit(), tolerated: &self.tolerate, is_strict: self.strict };
        let verdict = verdict::decide(record, &standard);
        let report = Report { record, verdict: &verdict, title, manual: self.manual.as_deref() };
        report.print();
        let (mut html, mut junit) = (String::new(), String::new());
        report.html(&mut html).and(report.junit(&mut junit)).expect("a string takes any text");
        for (name, text) in [("report.html", html), ("junit.xml", junit)] {
            let file = self.report.join(name);
            std::fs::write(&file, text).map_err(|why| format!("{}: {why}", file.display()))?;
        }
        output::progress(&format!("The reports are in {}", self.report.display()));
        Ok(verdict.outcome)
    }
}

enum Ending {
    Played,
    /// The record shows why.
    CutShort,
    /// By the user's commands.
    Failure(String),
    Obstacle(String),
}

async fn until(mut holds: impl FnMut() -> bool) {
    while !holds() {
        sleep(POLL_INTERVAL).await;
    }
}

fn has_traffic(record: &Record) -> bool {
    !record.calls.is_empty() || record.requests.iter().any(|count| *count > 0)
}

async fn verify(script: &str, endpoints: &str) -> Ending {
    match timeout(COMMAND_WITHIN, Application::shell(script, endpoints, false)).await {
        Ok(Ok(())) => Ending::Played,
        Ok(Err(how)) => Ending::Failure(format!("--verify {how}")),
        Err(_) => Ending::Failure("--verify did not end in 5 minutes".to_owned()),
    }
}

async fn inject_all(testbed: &Arc<Testbed>, schedule: &Schedule) -> Result<(), String> {
    let stage = &testbed.stage;
    sleep(WARM_UP).await;
    for request in &schedule.faults {
        if request.kind != Kind::WithholdKeepAlives {
            await_return(stage).await;
        }
        inject(testbed, request, schedule.faults.len()).await?;
        testbed.settle().await?;
        sleep(Duration::from_millis(REST)).await;
    }
    let backoffs = stage.record().faults.iter().filter_map(backoff_end).max();
    let backoff = backoffs.unwrap_or_default().saturating_sub(stage.now());
    sleep(Duration::from_millis(backoff + schedule.tail)).await;
    Ok(())
}

/// Plays one fault to its end.
async fn inject(testbed: &Arc<Testbed>, request: &Request, planned: usize) -> Result<(), String> {
    let (earlier, mut refusal) = (testbed.stage.record().faults.len(), String::new());
    for _ in 0..ATTEMPTS {
        testbed.settle().await?;
        match testbed.inject(request).await {
            Ok((fault, task)) => {
                output::progress(&format!(
                    "fault {} of {planned}: {}",
                    fault.id + 1,
                    fault.title()
                ));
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

/// Waits for the clients that still back off after an outage, since a fault would miss them.
async fn await_return(stage: &Stage) {
    let outage = |fault: &Fault| Some((fault.from, fault.to, backoff_end(fault)?));
    let Some((from, to, end)) = stage.record().faults.iter().rev().find_map(outage) else { return };
    let (mut absent, mut seen) = (BTreeSet::new(), 0);
    until(|| {
        let record = stage.record();
        // Calls are in the order of their ends.
        for call in &record.calls[seen..] {
            if call.ended >= to {
                absent.remove(&call.client);
            } else if call.ended + ACTIVE_WITHIN >= from {
                absent.insert(call.client.clone());
            }
        }
        seen = record.calls.len();
        absent.is_empty() || stage.now() >= end
    })
    .await;
}
