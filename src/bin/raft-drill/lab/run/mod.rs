//! `lab run`: plays a schedule of faults against a command.

pub mod ending;
mod player;
pub mod setup;
pub mod stage;
mod start;
pub mod waiting;

use crate::lab::check::verdict;
use crate::lab::check::verdict::{Outcome, Verdict};
use crate::lab::etcd::changer;
use crate::lab::faults::schedule;
use crate::lab::faults::schedule::{Origin, Scenario, Step};
use crate::lab::faults::table::{Kind, Need};
use crate::lab::faults::testbed::Testbed;
use crate::lab::history::History;
use crate::lab::history::instance::InstanceId;
use crate::lab::instances::command::{Application, Launcher};
use crate::lab::instances::compose::{Checked, ComposeArgs};
use crate::lab::instances::processes::Supervisor;
use crate::lab::report::secrets::output;
use crate::lab::report::{Report, reduce, shell};
use crate::lab::run::setup::{Lab, Mode, Setup};
use crate::lab::run::waiting::interruption;
use crate::shared::cluster::member::System;
use crate::shared::runtime;
use clap::{ArgGroup, Args};
use ending::Ending;
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use player::Player;
use raft_node::cli::local_path;
use std::ffi::OsString;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The timeout for `--verify`, which may have to compile first.
const VERIFY_WITHIN: Duration = Duration::from_mins(5);
/// If containers do not come up, the lab prints this many of their last lines.
const LAST_LINES: usize = 20;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Args)]
#[command(group = ArgGroup::new("application").args(["command", "compose"]))]
pub struct RunArgs {
    #[command(flatten)]
    compose: ComposeArgs,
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
    #[arg(long, requires = "application")]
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
    #[arg(required_unless_present_any = ["listen", "compose"], last = true)]
    command: Vec<OsString>,
}

impl RunArgs {
    /// Rejects wrong options, and a project that the lab cannot run. With `--compose`, returns the
    /// project's plan, and enters its instances into `setup`.
    pub fn check(&self, setup: &mut Setup) -> Result<Option<Checked>, String> {
        let checked = self.compose.check(setup.cluster(), self.restart)?;
        if let Some(Checked { plan, .. }) = &checked {
            setup.application.instances = Some(plan.instances.len());
            setup.application.has_containers = true;
            let check_size =
                |step: &Step| step.check_size(setup.cluster().size, plan.instances.len());
            self.scenario.steps.iter().try_for_each(check_size)?;
        }
        setup.application.check().map(|()| checked)
    }

    /// Prints the verdict, and writes the reports.
    pub fn run(&self, setup: &Setup, compose: Option<&Checked>) -> Outcome {
        let unwritable = |why| {
            let folder = self.report.display();
            output::progress(&format!("raft-drill: cannot write to --report {folder}: {why}"));
            Outcome::Inconclusive
        };
        let is_new = !self.report.exists();
        if let Err(why) = std::fs::create_dir_all(&self.report) {
            return unwritable(why);
        } else if is_new {
            give_to_folders_owner(&self.report);
        }
        let history = &self.history(setup, compose, &self.scenario, false);
        let verdict = &verdict::decide(history, &setup.application.standard());
        let words = self.command.iter().map(|word| word.to_string_lossy().into_owned());
        let words: Vec<_> = words.chain(self.compose.subject()).collect();
        let command = words.join(" ").replace(char::is_control, " ");
        let command = if command.is_empty() { "Your application".to_owned() } else { command };
        let on = if setup.system() == System::Etcd { ", on etcd" } else { "" };
        let title = format!("{command}: scenario {}, seed {}{on}", self.scenario.name, self.seed);
        let repeats = self.repeats(setup, compose, history, verdict);
        let report = Report { history, verdict, title, manual: self.manual.as_deref(), repeats };
        report.print();
        for (name, text) in report.files() {
            if let Err(why) = std::fs::write(self.report.join(name), text) {
                return unwritable(why);
            }
            give_to_folders_owner(&self.report.join(name));
        }
        output::progress(&format!("The reports are in {}", self.report.display()));
        verdict.outcome
    }

    fn repeats(
        &self,
        setup: &Setup,
        compose: Option<&Checked>,
        history: &History,
        verdict: &Verdict,
    ) -> Vec<(String, String)> {
        if !self.reduce || verdict.outcome != Outcome::Failed {
            return reduce::suggestions(history, verdict, &shell::own_words());
        }
        reduce::search(history, verdict, &shell::own_words(), |scenario| {
            output::progress(&format!("--reduce tries {}", scenario.name));
            let history = self.history(setup, compose, scenario, true);
            let charges = verdict::decide(&history, &setup.application.standard()).charges;
            let failures = charges.iter().filter_map(reduce::failure).collect();
            (!history.course.is_interrupted).then_some(failures)
        })
    }

    /// Plays `scenario` in a lab of its own.
    fn history(
        &self,
        setup: &Setup,
        compose: Option<&Checked>,
        scenario: &Scenario,
        is_quiet: bool,
    ) -> History {
        let has_command = !self.command.is_empty() || compose.is_some();
        let mode = Mode::Run { has_command, has_schedule: !scenario.steps.is_empty() };
        let (stage, project) = (setup.stage(mode), compose.map(Checked::project));
        if let Some(project) = project.as_ref().filter(|_| !is_quiet) {
            output::progress(&format!("The lab builds and starts the project {}", project.name));
        }
        // Dropping the runtime stops the members and closes the connections, which adds their open
        // calls to the history.
        let ending = runtime::runtime().block_on(async {
            let mut interrupted = pin!(interruption()?);
            let lab = tokio::select! {
                lab = setup.start(stage.clone(), mode, project.as_ref()) => lab?,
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
        let mut history = std::mem::take(&mut *stage.history());
        history.close(stage.now());
        if project.is_some() && history.faults.is_empty() && !is_quiet {
            let last = history.output.iter().skip(history.output.len().saturating_sub(LAST_LINES));
            last.for_each(|(_, line)| output::progress(&format!("| {line}")));
        }
        let course = &mut history.course;
        course.notes.extend(compose.iter().flat_map(|checked| checked.plan.notes.clone()));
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
        history
    }

    /// Runs the command until the schedule ends, it fails, or the lab is `interrupted`.
    async fn supervise(
        &self,
        Lab { site, environment, entrance, .. }: Lab,
        scenario: &Scenario,
        is_quiet: bool,
        interrupted: impl Future<Output = ()>,
    ) -> Ending {
        let (testbed, mut interrupted) = (&site.testbed, pin!(interrupted));
        let stage = &testbed.stage;
        let limit = site.standard.limit;
        let has_schedule = site.has_schedule;
        if let Err(why) = playable(testbed, scenario) {
            return Ending::Obstacle(why);
        }
        stage.history().course.changes_watched = self.change_watched;
        let launcher = &Launcher { stage: stage.clone(), environment, entrance, is_quiet };
        let (command, restarts_failures) = (&self.command[..], self.restart);
        let supervisor = Supervisor { launcher, command, restarts_failures, has_schedule, limit };
        let count = if command.is_empty() { 0 } else { stage.history().instances.len().max(1) };
        let mut applications: Vec<Option<Application>> = (0..count).map(|_| None).collect();
        let mut exits: FuturesUnordered<_> = (applications.iter_mut().enumerate())
            .map(|(index, slot)| supervisor.keep_running(InstanceId::from_index(index), slot))
            .collect();
        let player = Player { testbed, workload: site.workload.as_deref(), limit, is_quiet };
        let mut ending = tokio::select! {
            biased;
            Some(exit) = exits.next() => exit,
            ending = play(player, scenario, self.seed), if has_schedule => ending,
            never = changer::run(testbed), if self.change_watched => match never {},
            () = until(|| stage.history().blind_spot.is_some()) => Ending::CutShort,
            () = &mut interrupted => if has_schedule {
                Ending::Interrupted
            } else {
                Ending::CutShort
            },
        };
        drop(exits);
        stage.history().end = stage.now();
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
            stage.history().course.notes.push(note);
        }
        ending
    }
}

/// Gives `path` to the owner of its folder, if the lab may. In a container the lab runs as root,
/// and the user could otherwise not remove the reports.
fn give_to_folders_owner(path: &Path) {
    let folder = std::path::absolute(path).and_then(|path| path.with_file_name("").metadata());
    folder.and_then(|folder| lchown(path, Some(folder.uid()), Some(folder.gid()))).ok();
}

/// The steps of `scenario` that this lab can play. The other steps are recorded as omitted, unless
/// they only came with a group, and aim at what the application does not have: logins, instances,
/// containers, or calls to the cluster.
fn playable(testbed: &Testbed, scenario: &Scenario) -> Result<Vec<Step>, String> {
    let (members, instances) = (testbed.stage.size, testbed.stage.history().instances.len());
    let stands_alone = testbed.stage.history().stands_alone();
    let (mut steps, mut omitted, mut first_obstacle) = (Vec::new(), Vec::new(), None);
    let mut skipped = None;
    for step in scenario.steps_for(instances) {
        let lacks_standby = step.target.as_deref() == Some("standby") && instances == 1;
        let lacks_caller = stands_alone && step.kind.row().need != Need::Nothing;
        let obstacle = (testbed.obstacle(step.kind))
            .or(lacks_standby.then_some("a fault that targets a standby needs two instances"))
            .or(lacks_caller.then_some("the application never called the cluster"));
        first_obstacle = first_obstacle.or(obstacle);
        let is_unused = step.kind.row().need == Need::Login
            || step.kind.hits_instance() && instances < 2
            || step.kind == Kind::Isolate
            || lacks_caller;
        skipped = skipped
            .or(obstacle.filter(|_| step.origin == Origin::Named).map(|why| (step.kind, why)));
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
    let course = &mut testbed.stage.history().course;
    course.planned = steps.len();
    course.omitted = omitted;
    course.skipped = skipped;
    Ok(steps)
}

/// Plans the faults only once the application is up, because its start shows whether it calls the
/// cluster.
async fn play(player: Player<'_>, scenario: &Scenario, seed: u64) -> Ending {
    let course = async {
        start::wait(&player.testbed.stage, player.is_quiet).await?;
        let steps = playable(player.testbed, scenario).map_err(Ending::Obstacle)?;
        player.play(&schedule::plan(&steps, scenario.is_ordered, seed, player.limit)).await
    };
    course.await.err().unwrap_or(Ending::Played)
}

async fn until(mut holds: impl FnMut() -> bool) {
    while !holds() {
        sleep(POLL_INTERVAL).await;
    }
}

/// Runs `--verify`. If the instances are containers, it runs in the leader's container.
async fn verify(script: &str, launcher: &Launcher) -> Ending {
    let shell = async {
        if launcher.entrance.is_none() {
            return launcher.start(&["sh", "-c", script], None)?.outcome().await;
        }
        let id = {
            let history = launcher.stage.history();
            let running = history.numbered().find(|(_, instance)| instance.is_running());
            history.leaders(history.end).first().copied().or(running.map(|(id, _)| id))
        };
        launcher.capture(script, id.unwrap_or(InstanceId::FIRST), None).await.map(drop)
    };
    match timeout(VERIFY_WITHIN, shell).await {
        Ok(Ok(())) => Ending::Played,
        Ok(Err(how)) => Ending::Failure(format!("--verify {how}")),
        Err(_) => Ending::Failure("the --verify command timed out after 5 minutes".to_owned()),
    }
}
