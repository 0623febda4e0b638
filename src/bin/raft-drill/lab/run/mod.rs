//! Runs a plan: by hand, or as `lab run`, which plays a schedule of faults and writes the reports.
//!
//! The `setup` starts the parts, which share a `stage`. Once the application has had its `start`,
//! the `player` injects the faults, with the `waiting` for a recovery between them. A timed run may
//! take several `rounds`.

mod ending;
mod player;
mod rounds;
pub mod setup;
pub mod stage;
mod start;
pub mod waiting;

use crate::lab::check::{Outcome, Verdict, decide};
use crate::lab::etcd::changer;
use crate::lab::history::{History, InstanceId};
use crate::lab::instances::Instances;
use crate::lab::plan::{Mode, Plan, RunArgs};
use crate::lab::report::secrets::output;
use crate::lab::report::{Report, logs, reduce, shell};
use crate::shared::cluster::member::System;
use crate::shared::runtime;
use player::{Outlook, Player};
use rounds::{Earlier, Round};
use setup::Lab;
use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::Path;
use std::pin::pin;
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub use ending::Ending;
pub use stage::Stage;

/// The timeout for `--verify`, which may have to compile first.
const VERIFY_WITHIN: Duration = Duration::from_mins(5);
const SAVE_WITHIN: Duration = Duration::from_mins(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs an interactive lab until it is interrupted, then prints the verdict. The verdict does not
/// affect the exit code.
pub fn by_hand(plan: &Plan, has_load: bool) -> Result<(), String> {
    let stage = plan.stage();
    let instances = plan.subject.instances(&stage, plan.terms(false));
    let history = runtime::runtime().block_on(async {
        let interrupted = waiting::interruption()?;
        let lab = setup::start(plan, &stage, &instances, false).await?;
        lab.site.load.figures().running = has_load;
        output::line(&format!("The lab is ready at {}", lab.url));
        tokio::select! {
            () = interrupted => {}
            _ = instances.supervise(&lab.launcher) => {}
        }
        stage.history().end = stage.now();
        lab.site.testbed.heal();
        conclude_writes(&lab).await?;
        Ok::<_, String>(stage.review(History::clone).await)
    })?;
    if history.etcd.calls.is_empty() && !history.ledger.has_served_since(0) {
        output::line("There is no verdict, because no application has used the lab.");
    } else {
        Report::of_open_lab(&history, &decide(&history, &plan.standard)).print();
    }
    Ok(())
}

pub struct Run<'r> {
    pub plan: &'r Plan,
    pub options: &'r RunArgs,
}

impl Run<'_> {
    /// Prints the verdict, and writes the reports.
    pub fn report(&self) -> Outcome {
        let RunArgs { report: folder, scenario, seed, command, compose, manual, .. } = self.options;
        let unwritable = |why| {
            let folder = folder.display();
            output::progress(&format!("raft-drill: cannot write to --report {folder}: {why}"));
            Outcome::Inconclusive
        };
        let is_new = !folder.exists();
        if let Err(why) = std::fs::create_dir_all(folder) {
            return unwritable(why);
        } else if is_new {
            give_to_folders_owner(folder);
        }
        let (history, verdict) = &self.play_rounds();
        let words = command.iter().map(|word| word.to_string_lossy().into_owned());
        let words: Vec<_> = words.chain(compose.subject()).collect();
        let command = words.join(" ").replace(char::is_control, " ");
        let command = if command.is_empty() { "Your application".to_owned() } else { command };
        let on = if self.plan.cluster.system() == System::Etcd { ", on etcd" } else { "" };
        let title = format!("{command}: scenario {}, seed {seed}{on}", scenario.name);
        let repeats = self.repeats(history, verdict);
        let report = Report { history, verdict, title, manual: manual.as_deref(), repeats };
        report.print();
        let create = |name| {
            let file = File::create(folder.join(name))?;
            give_to_folders_owner(&folder.join(name));
            std::io::Result::Ok(file)
        };
        let mut files = report.files().into_iter();
        let written = files.try_for_each(|(name, text)| create(name)?.write_all(text.as_bytes()));
        if let Err(why) = written.and_then(|()| report.write_history(create("history.json")?)) {
            return unwritable(why);
        }
        output::progress(&format!("The reports are in {}", folder.display()));
        verdict.outcome
    }

    /// Plays the run, and returns its last round.
    fn play_rounds(&self) -> (History, Verdict) {
        let RunArgs { scenario, seed, duration_s, .. } = self.options;
        let duration = (*duration_s > 0).then_some(duration_s * 1000);
        let mut round = Round { scenario, seed: *seed, duration, is_quiet: false };
        let mut earlier = Earlier::default();
        loop {
            let mut history = self.play(round);
            history.course.notes.extend(earlier.note());
            let verdict = decide(&history, &self.plan.standard);
            let Some(next) = round.next(&history, verdict.outcome) else {
                return (history, verdict);
            };
            round = next;
            earlier.add(&history, &verdict);
            output::progress("This round has passed, and the next begins");
        }
    }

    fn repeats(&self, history: &History, verdict: &Verdict) -> Vec<(String, String)> {
        if !self.options.reduce || verdict.outcome != Outcome::Failed {
            return reduce::suggestions(history, verdict, &shell::own_words());
        }
        reduce::search(history, verdict, &shell::own_words(), |scenario| {
            output::progress(&format!("--reduce tries {}", scenario.name));
            let history = self.play(Round {
                scenario,
                seed: self.options.seed,
                duration: None,
                is_quiet: true,
            });
            let charges = decide(&history, &self.plan.standard).charges;
            let failures = charges.iter().filter_map(reduce::failure).collect();
            (!history.course.is_interrupted).then_some(failures)
        })
    }

    /// Plays `round` in a lab of its own.
    fn play(&self, round: Round) -> History {
        let (plan, stage, is_quiet) = (self.plan, &self.plan.stage(), round.is_quiet);
        stage.history().course.is_timed = round.duration.is_some();
        let instances = plan.subject.instances(stage, plan.terms(is_quiet));
        // Dropping the runtime stops the members and closes the connections, which adds their open
        // calls to the history.
        let ending = runtime::runtime().block_on(async {
            let mut interrupted = pin!(waiting::interruption()?);
            let starting = setup::start(plan, stage, &instances, is_quiet);
            let started = tokio::select! {
                lab = starting => lab.map_err(Ending::Obstacle),
                () = &mut interrupted => Err(Ending::Interrupted),
            };
            let ending = match started {
                Ok(lab) => self.supervise(&lab, round, interrupted).await,
                Err(ending) => ending,
            };
            if !is_quiet {
                self.save_logs(&*instances, stage).await;
            }
            instances.stop().await;
            Ok(ending)
        });
        let mut history = std::mem::take(&mut *stage.history());
        history.close(stage.now());
        let course = &mut history.course;
        match ending.unwrap_or_else(Ending::Obstacle) {
            Ending::Played if self.options.verify.is_some() => {
                course.notes.push("--verify passed.".into());
            }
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

    async fn save_logs(&self, instances: &dyn Instances, stage: &Stage) {
        let folder = &self.options.report;
        logs::remove_earlier(folder);
        let of_instances = timeout(SAVE_WITHIN, instances.save_logs(folder)).await;
        let of_instances = of_instances.unwrap_or_else(|_| Err("docker is too slow".to_owned()));
        let of_writers = logs::save_writers(&stage.history(), folder).map(Vec::from_iter);
        let course = &mut stage.history().course;
        for saved in [of_instances, of_writers] {
            match saved {
                Ok(names) => course.logs.extend(names),
                Err(why) => course.notes.push(format!("The logs are incomplete: {why}.")),
            }
        }
        course.logs.iter().for_each(|name| give_to_folders_owner(&folder.join(name)));
    }

    /// Keeps the instances running until the schedule ends, they fail, or the lab is `interrupted`.
    async fn supervise(
        &self,
        lab: &Lab,
        Round { scenario, seed, duration, is_quiet }: Round<'_>,
        interrupted: impl Future<Output = ()>,
    ) -> Ending {
        let (testbed, mut interrupted) = (&lab.site.testbed, pin!(interrupted));
        let (stage, has_schedule) = (&testbed.stage, self.plan.mode == Mode::Scheduled);
        if !is_quiet {
            output::progress(&format!("The lab is ready at {}", lab.url));
        }
        let standard = &self.plan.standard;
        let player = Player { testbed, scenario, standard, seed, duration, is_quiet };
        if let Err(ending) = player.schedule(Outlook::default()) {
            return ending;
        }
        let playing = async {
            start::wait(stage, self.plan, is_quiet).await?;
            player.play().await
        };
        let changing = async {
            match testbed.cluster.as_ref().filter(|_| self.options.change_watched) {
                Some(cluster) => changer::run(cluster).await,
                None => std::future::pending().await,
            }
        };
        let of_signal = if has_schedule { Ending::Interrupted } else { Ending::CutShort };
        let mut ending = tokio::select! {
            biased;
            ending = testbed.instances.supervise(&lab.launcher) => ending,
            result = playing, if has_schedule => result.err().unwrap_or(Ending::Played),
            ending = changing => ending,
            () = until(|| stage.history().blind_spot.is_some()) => Ending::CutShort,
            () = &mut interrupted => of_signal,
        };
        stage.history().end = stage.now();
        testbed.heal();
        if matches!(ending, Ending::Played | Ending::CutShort)
            && conclude_writes(lab).await.is_err()
        {
            ending = Ending::Interrupted;
        }
        lab.site.workload.iter().for_each(|workload| workload.stop());
        match (ending, &self.options.verify) {
            (Ending::Played, Some(script)) => tokio::select! {
                verified = verify(script, lab) => verified,
                () = interrupted => Ending::Interrupted,
            },
            (ending, _) => ending,
        }
    }
}

/// Lets the reads decide about all writes of a run that has ended. A further signal cuts that
/// short.
async fn conclude_writes(lab: &Lab) -> Result<(), String> {
    let (Some(workload), testbed) = (&lab.site.workload, &lab.site.testbed) else { return Ok(()) };
    let interrupted = waiting::interruption()?;
    let concluding = async {
        workload.drain().await;
        waiting::for_reads(&testbed.stage, testbed.limit).await;
    };
    tokio::select! {
        () = concluding => Ok(()),
        () = interrupted => Err("the last read was interrupted".to_owned()),
    }
}

/// Gives `path` to the owner of its folder, if the lab may. In a container the lab runs as root,
/// and the user could otherwise not remove the reports.
fn give_to_folders_owner(path: &Path) {
    let folder = std::path::absolute(path).and_then(|path| path.with_file_name("").metadata());
    folder.and_then(|folder| lchown(path, Some(folder.uid()), Some(folder.gid()))).ok();
}

async fn until(mut holds: impl FnMut() -> bool) {
    while !holds() {
        sleep(POLL_INTERVAL).await;
    }
}

/// Runs `--verify`, beside the leader if there is one.
async fn verify(script: &str, lab: &Lab) -> Ending {
    let id = {
        let history = lab.launcher.stage.history();
        let running = history.numbered().find(|(_, instance)| instance.is_running());
        history.leaders(history.end).first().copied().or(running.map(|(id, _)| id))
    };
    let verifying =
        lab.site.testbed.instances.verify(&lab.launcher, id.unwrap_or(InstanceId::FIRST), script);
    match timeout(VERIFY_WITHIN, verifying).await {
        Ok(Ok(())) => Ending::Played,
        Ok(Err(how)) => Ending::Failure(format!("--verify {how}")),
        Err(_) => Ending::Failure("the --verify command timed out after 5 minutes".to_owned()),
    }
}
