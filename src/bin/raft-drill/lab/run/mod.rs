//! `lab run`: plays a schedule of faults against a command.

mod changer;
mod ending;
mod player;
pub mod reduce;
mod schedule;
mod start;
mod supervisor;

use super::application::command::{Application, Launcher};
use super::fault::Request;
use super::instance::InstanceId;
use super::record::Record;
use super::report::Report;
use super::setup::{Lab, Mode, Setup};
use super::shell;
use super::testbed::Testbed;
use super::verdict::{self, Outcome, Verdict};
use super::waiting::interruption;
use crate::shared::cluster::member::System;
use crate::shared::{output, runtime};
use clap::Args;
use ending::Ending;
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use player::Player;
use raft_node::cli::local_path;
use schedule::{Origin, Scenario, Step};
use std::ffi::OsString;
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;
use supervisor::Supervisor;
use tokio::time::{sleep, timeout};

/// The timeout for `--verify`, which may have to compile first.
const VERIFY_WITHIN: Duration = Duration::from_mins(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Args)]
pub struct RunArgs {
    /// usual, all, members, network, clients, protocol, instances, or FAULT with an optional
    /// :TARGET and :DURATION, as in kill:node1:30s; or several, with commas. With none, you or the
    /// command cause the faults
    #[arg(long, default_value = "usual", value_name = "NAME")]
    scenario: Scenario,
    /// Decides the order, the targets and the durations of the faults
    #[arg(long, default_value_t = 1, value_name = "N")]
    seed: u64,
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
    #[arg(long, requires = "command")]
    reduce: bool,
    /// Where report.html, junit.xml and verdict.json are written
    #[arg(long, default_value = "lab-report", value_name = "DIRECTORY")]
    #[arg(value_parser = local_path())]
    report: PathBuf,
    /// The address of the manual, to which the findings then link
    #[arg(long, value_name = "URL")]
    manual: Option<String>,
    /// The application, with its arguments. Without a command, the lab waits for clients at the
    /// address of --listen
    #[arg(required_unless_present = "listen", last = true)]
    command: Vec<OsString>,
}

impl RunArgs {
    /// Prints the verdict, and writes the reports.
    pub fn run(&self, setup: &Setup) -> Outcome {
        let unwritable = |why| {
            let folder = self.report.display();
            output::progress(&format!("raft-drill: cannot write to --report {folder}: {why}"));
            Outcome::Inconclusive
        };
        if let Err(why) = std::fs::create_dir_all(&self.report) {
            return unwritable(why);
        }
        let record = &self.record(setup, &self.scenario, false);
        let verdict = &verdict::decide(record, &setup.application.standard());
        let words =
            self.command.iter().map(|word| word.to_string_lossy().replace(char::is_control, " "));
        let command = words.collect::<Vec<_>>().join(" ");
        let command = if command.is_empty() { "Your application".to_owned() } else { command };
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
            let charges = verdict::decide(&record, &setup.application.standard()).charges;
            let failures = charges.iter().filter_map(reduce::failure).collect();
            (!record.course.is_interrupted).then_some(failures)
        })
    }

    /// Plays `scenario` in a lab of its own.
    fn record(&self, setup: &Setup, scenario: &Scenario, is_quiet: bool) -> Record {
        let (has_command, has_schedule) = (!self.command.is_empty(), !scenario.steps.is_empty());
        let mode = Mode::Run { has_command, has_schedule };
        let stage = setup.stage(mode);
        // Dropping the runtime stops the members and closes the connections, which adds their open
        // calls to the record.
        let ending = runtime::runtime().block_on(async {
            let mut interrupted = pin!(interruption()?);
            let lab = tokio::select! {
                lab = setup.start(stage.clone(), mode) => lab?,
                () = &mut interrupted => return Ok(Ending::Interrupted),
            };
            if !has_command {
                lab.print_exports();
            }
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
            Ending::Interrupted => {
                course.is_interrupted = true;
                course.obstacle = Some("the run was interrupted".to_owned());
            }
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
        let stage = &testbed.stage;
        let limit = site.standard.limit;
        let has_schedule = site.has_schedule;
        let steps = match playable(testbed, scenario) {
            Ok(steps) => steps,
            Err(why) => return Ending::Obstacle(why),
        };
        stage.record().course.changes_watched = self.change_watched;
        let schedule = schedule::plan(&steps, scenario.is_ordered, self.seed, limit);
        let launcher = &Launcher { stage: stage.clone(), environment, is_quiet };
        let (command, restarts_failures) = (&self.command[..], self.restart);
        let supervisor = Supervisor { launcher, command, restarts_failures, has_schedule, limit };
        let count = if command.is_empty() { 0 } else { stage.record().instances.len().max(1) };
        let mut applications: Vec<Option<Application>> = (0..count).map(|_| None).collect();
        let mut exits: FuturesUnordered<_> = (applications.iter_mut().enumerate())
            .map(|(index, slot)| supervisor.keep_running(InstanceId::from_index(index), slot))
            .collect();
        let player = Player { testbed, workload: site.workload.as_deref(), limit, is_quiet };
        let mut ending = tokio::select! {
            biased;
            Some(exit) = exits.next() => exit,
            ending = play(player, &schedule), if has_schedule => ending,
            never = changer::run(testbed), if self.change_watched => match never {},
            () = until(|| stage.record().blind_spot.is_some()) => Ending::CutShort,
            () = &mut interrupted => if has_schedule {
                Ending::Interrupted
            } else {
                Ending::CutShort
            },
        };
        drop(exits);
        stage.record().end = stage.now();
        testbed.heal();
        if matches!(ending, Ending::Played | Ending::CutShort)
            && site.conclude_writes().await.is_err()
        {
            ending = Ending::Interrupted;
        }
        if let (Ending::Played, Some(script)) = (&ending, &self.verify) {
            ending = tokio::select! {
                verified = verify(script, launcher) => verified,
                () = interrupted => Ending::Interrupted,
            };
        }
        let statuses = join_all(applications.into_iter().flatten().map(Application::end)).await;
        let mut codes = statuses.into_iter().filter_map(|status| status?.code());
        if let Some(code) = codes.find(|code| (1..128).contains(code)) {
            let note = format!("After the lab's SIGTERM, the command exited with {code}.");
            stage.record().course.notes.push(note);
        }
        ending
    }
}

/// The steps of `scenario` that this lab can play. The other steps are recorded as omitted, unless
/// they only came with a group, and aim at logins or instances that the application does not have.
fn playable(testbed: &Testbed, scenario: &Scenario) -> Result<Vec<Step>, String> {
    let (members, instances) = (testbed.stage.size, testbed.stage.record().instances.len());
    let (mut steps, mut omitted, mut first_obstacle) = (Vec::new(), Vec::new(), None);
    for step in scenario.steps_for(instances) {
        let lacks_standby = step.target.as_deref() == Some("standby") && instances == 1;
        let lack = lacks_standby.then_some("a fault that targets a standby needs two instances");
        let obstacle = testbed.obstacle(step.kind).or(lack);
        first_obstacle = first_obstacle.or(obstacle);
        let is_unused = step.kind.ends_tokens() || step.kind.hits_instance() && instances < 2;
        match obstacle {
            Some(_) if is_unused && step.origin != Origin::Named => {}
            Some(why) if omitted.contains(&(step.kind, why)) => {}
            Some(why) => omitted.push((step.kind, why)),
            None => steps.push(step.clone()),
        }
    }
    if let Some(why) = first_obstacle.filter(|_| steps.is_empty()) {
        return Err(format!("none of this scenario's faults can be injected: {why}"));
    }
    steps.iter().try_for_each(|step| step.check_size(members, instances))?;
    let course = &mut testbed.stage.record().course;
    course.planned = steps.len();
    course.omitted = omitted;
    Ok(steps)
}

async fn play(player: Player<'_>, schedule: &[Request]) -> Ending {
    if let Err(ending) = start::wait(&player.testbed.stage, player.is_quiet).await {
        return ending;
    }
    player.play(schedule).await.map_or_else(Ending::Obstacle, |()| Ending::Played)
}

async fn until(mut holds: impl FnMut() -> bool) {
    while !holds() {
        sleep(POLL_INTERVAL).await;
    }
}

async fn verify(script: &str, launcher: &Launcher) -> Ending {
    let shell = async { launcher.start(&["sh", "-c", script], None)?.outcome().await };
    match timeout(VERIFY_WITHIN, shell).await {
        Ok(Ok(())) => Ending::Played,
        Ok(Err(how)) => Ending::Failure(format!("--verify {how}")),
        Err(_) => Ending::Failure("the --verify command timed out after 5 minutes".to_owned()),
    }
}
