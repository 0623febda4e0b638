//! `lab run`: plays a schedule of faults against a command.

mod application;
mod changer;
mod player;
mod ready;
pub mod reduce;
mod schedule;

use super::fault::{Request, member_name};
use super::finding::Rule;
use super::record::{LAB, Record};
use super::report::Report;
use super::setup::{Lab, Setup};
use super::stage::Stage;
use super::verdict::{self, Outcome, Standard, Verdict};
use super::{interruption, shell};
use crate::shared::cluster::member::System;
use crate::shared::{output, runtime};
use application::{Application, Launcher, failure};
use clap::Args;
use player::Player;
use raft_node::cli::local_path;
use ready::Readiness;
use schedule::Scenario;
use std::cell::RefCell;
use std::ffi::OsString;
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// For the start of the application, and for `--verify`. Either may have to compile first.
const COMMAND_WITHIN: Duration = Duration::from_mins(5);
const SILENCE_NOTED_AFTER: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The pause before a command that has failed is started again.
const RESTART_AFTER: Duration = Duration::from_secs(1);

const INTERRUPTED: &str = "the run was interrupted";

#[derive(Args)]
#[expect(clippy::struct_excessive_bools, reason = "independent flags")]
pub struct RunArgs {
    /// usual, all, members, network, clients, protocol, FAULT or FAULT:TARGET; or several, with
    /// commas
    #[arg(long, default_value = "usual", value_name = "NAME")]
    scenario: Scenario,
    /// Decides the order, the targets and the durations of the faults
    #[arg(long, default_value_t = 1, value_name = "N")]
    seed: u64,
    /// How long a client may take to recover; the long faults last 5 s more
    #[arg(long, default_value_t = Standard::PATIENCE_S, value_name = "SECONDS")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=600))]
    patience_s: u64,
    /// A shell command that succeeds, or a URL that answers with 2xx, when the application works;
    /// asked before the faults, and after each
    #[arg(long, value_name = "COMMAND|URL")]
    ready: Option<Readiness>,
    /// A shell command that must succeed after the faults, while the application still runs
    #[arg(long, value_name = "COMMAND")]
    verify: Option<String>,
    /// Keep changing the keys that the application watches
    #[arg(long)]
    change_watched: bool,
    /// Start the application again if it fails, as Kubernetes does
    #[arg(long)]
    restart: bool,
    /// After a failure, find the fewest faults that repeat each finding, by further runs
    #[arg(long)]
    reduce: bool,
    /// Let warnings fail the run
    #[arg(long)]
    strict: bool,
    /// Findings that never fail the run, because the application intends that behaviour
    #[arg(long, value_enum, value_delimiter = ',', value_name = "FINDING,…")]
    tolerate: Vec<Rule>,
    /// Where report.html and junit.xml are written
    #[arg(long, default_value = "lab-report", value_name = "DIRECTORY")]
    #[arg(value_parser = local_path())]
    report: PathBuf,
    /// The address of the manual, to which the findings then link
    #[arg(long, value_name = "URL")]
    manual: Option<String>,
    /// The application, with its arguments
    #[arg(required = true, last = true)]
    command: Vec<OsString>,
}

impl RunArgs {
    fn standard(&self) -> Standard {
        let (tolerated, is_strict) = (self.tolerate.clone(), self.strict);
        Standard { tolerated, is_strict, ..Standard::with_patience(self.patience_s) }
    }

    /// Prints the verdict, and writes the reports.
    pub fn run(&self, setup: &Setup) -> Outcome {
        let unwritable = |why| {
            output::progress(&format!("raft-drill: --report {}: {why}", self.report.display()));
            Outcome::Void
        };
        if let Err(why) = std::fs::create_dir_all(&self.report) {
            return unwritable(why);
        }
        let record = &self.record(setup, &self.scenario, false);
        let verdict = &verdict::decide(record, &self.standard());
        let words =
            self.command.iter().map(|word| word.to_string_lossy().replace(char::is_control, " "));
        let command = words.collect::<Vec<_>>().join(" ");
        let on = if setup.system() == System::Etcd { ", on etcd" } else { "" };
        let title = format!("{command}: scenario {}, seed {}{on}", self.scenario.name, self.seed);
        let repeats = self.repeats(setup, record, verdict);
        let report = Report { record, verdict, title, manual: self.manual.as_deref(), repeats };
        report.print();
        for (name, text) in report.files() {
            if let Err(why) = std::fs::write(self.report.join(name), text) {
                return unwritable(why);
            }
        }
        output::progress(&format!("The reports are in {}", self.report.display()));
        verdict.outcome
    }

    fn repeats(&self, setup: &Setup, record: &Record, verdict: &Verdict) -> Vec<(String, String)> {
        if !self.reduce || verdict.outcome != Outcome::Failed {
            return reduce::suggestions(record, verdict, &shell::own_words());
        }
        reduce::search(record, verdict, &shell::own_words(), |scenario| {
            output::progress(&format!("--reduce tries {}", scenario.name));
            let record = self.record(setup, scenario, true);
            let charges = verdict::decide(&record, &self.standard()).charges;
            let failures = charges.iter().filter_map(reduce::failure).collect();
            (record.course.obstacle.as_deref() != Some(INTERRUPTED)).then_some(failures)
        })
    }

    /// Plays `scenario` in a lab of its own.
    fn record(&self, setup: &Setup, scenario: &Scenario, is_quiet: bool) -> Record {
        let stage = setup.stage(true);
        // The end of the runtime ends the members, and the connections, which record what is open.
        let ending = runtime::runtime().block_on(async {
            let mut interrupted = pin!(interruption()?);
            let lab = tokio::select! {
                lab = setup.start(stage.clone(), self.standard()) => lab?,
                () = &mut interrupted => return Err(INTERRUPTED.to_owned()),
            };
            if !is_quiet {
                output::progress(&format!("The lab is ready at {}", lab.url));
            }
            Ok(self.supervise(lab, scenario, is_quiet, interrupted).await)
        });
        let mut record = std::mem::take(&mut *stage.record());
        record.close(stage.now());
        let course = &mut record.course;
        match ending.unwrap_or_else(Ending::Obstacle) {
            Ending::Played if self.verify.is_some() => course.notes.push("--verify passed.".into()),
            Ending::Played | Ending::CutShort => {}
            Ending::Failure(why) => course.failure = Some(why),
            Ending::Obstacle(why) => course.obstacle = Some(why),
        }
        record
    }

    /// Runs the command until the schedule ends, it fails, or the lab is `interrupted`.
    async fn supervise(
        &self,
        Lab { site, environment, .. }: Lab,
        scenario: &Scenario,
        is_quiet: bool,
        interrupted: impl Future<Output = ()>,
    ) -> Ending {
        let (testbed, mut interrupted) = (&site.testbed, pin!(interrupted));
        let (stage, limit) = (&testbed.stage, self.standard().limit);
        let mut faults = scenario.faults.clone();
        let omitted = faults.iter().filter_map(|(kind, _)| Some((*kind, testbed.obstacle(*kind)?)));
        let omitted: Vec<_> = omitted.collect();
        faults.retain(|(kind, _)| testbed.obstacle(*kind).is_none());
        if faults.is_empty() {
            return Ending::Obstacle(format!("this scenario cannot be played: {}", omitted[0].1));
        }
        let is_absent = |name: &&String| {
            name.starts_with("node") && (0..stage.size).all(|at| member_name(at) != **name)
        };
        if let Some(name) = faults.iter().filter_map(|(_, target)| target.as_ref()).find(is_absent)
        {
            return Ending::Obstacle(format!("this lab has {} members, and no {name}", stage.size));
        }
        {
            let course = &mut stage.record().course;
            (course.planned, course.omitted) = (faults.len(), omitted);
            course.changes_watched = self.change_watched;
        }
        let launcher = &Launcher { stage: stage.clone(), environment, is_quiet };
        let ready = self.ready.as_ref();
        let player = Player { testbed, launcher, ready, limit, probe_time: 0, was_ready: true };
        let (schedule, mut application) = (schedule::plan(&faults, self.seed, limit), None);
        let mut ending = tokio::select! {
            biased;
            exit = self.keep_running(&mut application, launcher) => exit,
            ending = self.play(player, &schedule) => ending,
            () = until(|| stage.record().blind_spot.is_some()) => Ending::CutShort,
            () = &mut interrupted => Ending::Obstacle(INTERRUPTED.to_owned()),
        };
        stage.record().end = stage.now();
        testbed.heal();
        if let (Ending::Played, Some(script)) = (&ending, &self.verify) {
            ending = tokio::select! {
                verified = verify(script, launcher) => verified,
                () = interrupted => Ending::Obstacle(INTERRUPTED.to_owned()),
            };
        }
        let status = if let Some(running) = application { running.end().await } else { None };
        if let Some(code @ 1..128) = status.and_then(|status| status.code()) {
            let note = format!("After the lab's SIGTERM, the command exited with {code}.");
            stage.record().course.notes.push(note);
        }
        ending
    }

    /// Starts the command, and again whenever it has done its work, as a test suite does.
    async fn keep_running(&self, slot: &mut Option<Application>, launcher: &Launcher) -> Ending {
        let stage = &launcher.stage;
        loop {
            match launcher.start(&self.command) {
                Ok(started) => slot.insert(started).exited().await,
                Err(why) => return Ending::Failure(format!("the command {why}")),
            }
            let exited = stage.now();
            let failure = failure(slot.take().expect("it has just exited").end().await);
            let (has_called, has_met_faults) =
                (has_traffic(stage), !stage.record().faults.is_empty());
            match &failure {
                Some(_) if self.restart && has_called => stage.record().course.crashes.push(exited),
                Some(how) => {
                    let hint = if has_met_faults {
                        "; if it does so by design, give --restart"
                    } else {
                        ""
                    };
                    return Ending::Failure(format!("the command {how}{hint}"));
                }
                None if has_called => {}
                None => return Ending::CutShort,
            }
            stage.record().course.restarts.push(exited);
            sleep(if failure.is_some() { RESTART_AFTER } else { POLL_INTERVAL }).await;
        }
    }

    async fn play(&self, mut player: Player<'_>, schedule: &[Request]) -> Ending {
        let (testbed, answer) = (player.testbed, RefCell::new("did not end".to_owned()));
        if self.ready.is_some() && !player.launcher.is_quiet {
            output::progress("The faults wait for --ready");
        }
        let Ok(time) = timeout(COMMAND_WITHIN, player.ask_until_ready(&answer)).await else {
            return Ending::Failure(format!("after 5 minutes, --ready still {}", answer.borrow()));
        };
        player.probe_time = time;
        let traffic = || until(|| has_traffic(&testbed.stage));
        if timeout(SILENCE_NOTED_AFTER, traffic()).await.is_err() {
            output::progress("The faults wait up to 5 minutes for a request to ETCD_ENDPOINTS");
            if timeout(COMMAND_WITHIN, traffic()).await.is_err() {
                return Ending::CutShort;
            }
        }
        tokio::select! {
            result = player.play(schedule) => {
                result.map_or_else(Ending::Obstacle, |()| Ending::Played)
            }
            never = changer::run(testbed), if self.change_watched => match never {},
        }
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

fn has_traffic(stage: &Stage) -> bool {
    let record = stage.record();
    !record.calls.is_empty() || record.open_calls.values().any(|call| *call.client != *LAB)
}

async fn verify(script: &str, launcher: &Launcher) -> Ending {
    let shell = async { launcher.start(&["sh", "-c", script])?.outcome().await };
    match timeout(COMMAND_WITHIN, shell).await {
        Ok(Ok(())) => Ending::Played,
        Ok(Err(how)) => Ending::Failure(format!("--verify {how}")),
        Err(_) => Ending::Failure("--verify did not end in 5 minutes".to_owned()),
    }
}
