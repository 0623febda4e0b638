//! Runs the user's commands: the application, and the script of `--verify`.

use super::procfs;
use super::procfs::{Launch, TOKEN_VARIABLE};
use crate::lab::history::{InstanceId, NUMBER_VARIABLE, Number};
use crate::lab::run::Stage;
use crate::shared::launch::Process;
use rustix::process::{
    Signal, WaitId, WaitIdOptions, kill_process_group, test_kill_process_group, waitid,
};
use std::ffi::OsStr;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitStatus};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const EXIT_WITHIN: Duration = Duration::from_secs(5);
/// The timeout for draining a command's output. A process that has left the group may keep the pipe
/// open for ever.
const DRAIN_WITHIN: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The environment variable that passes a number to `--write`.
pub const WRITE_VARIABLE: &str = "LAB_NUMBER";
/// The environment variable that passes the host name of an instance's container to a probe.
pub const HOST_VARIABLE: &str = "LAB_HOST";

/// The variables that tell the application how to reach the lab.
pub type Environment = Vec<(&'static str, String)>;

/// The values of `LAB_INSTANCE` and `LAB_NUMBER` for a probe.
pub fn variables(id: InstanceId, number: Option<Number>) -> Environment {
    let written = number.map(|number| (WRITE_VARIABLE, number.to_string()));
    written.into_iter().chain([(NUMBER_VARIABLE, id.number())]).collect()
}

/// Replaces `$NAME` and `${NAME}` in `template` for each of the `variables`.
pub fn expand(template: &str, variables: &[(&str, String)]) -> String {
    variables.iter().fold(template.to_owned(), |text, (name, value)| {
        text.replace(&format!("${{{name}}}"), value).replace(&format!("${name}"), value)
    })
}

/// Starts commands with the lab's variables.
pub struct Launcher {
    pub stage: Arc<Stage>,
    pub environment: Environment,
    /// If set, a command's output is only recorded, and not echoed to the terminal.
    pub is_quiet: bool,
}

impl Launcher {
    /// Starts a command, and records its output. If `instance` is given, marks that instance as
    /// running.
    pub fn start(
        &self,
        words: &[impl AsRef<OsStr>],
        instance: Option<InstanceId>,
    ) -> Result<Application, String> {
        let pipe = || io::pipe().map_err(|why| format!("could not start: {why}"));
        let ((output, to_output), (errors, to_errors)) = (pipe()?, pipe()?);
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).stdout(to_output).stderr(to_errors);
        // Python buffers its output by default when it writes to a pipe.
        command.env("PYTHONUNBUFFERED", "1");
        let token = format!("{:032x}", rand::random::<u128>());
        if let Some(id) = instance {
            command.env(NUMBER_VARIABLE, id.number()).env(TOKEN_VARIABLE, &token);
        }
        let mut application = self.spawn(&mut command)?;
        if let Some(id) = instance {
            let launch = Launch { group: application.group(), token };
            self.stage.history().instances[id.index()].begin_life(self.stage.now());
            self.stage.callers().launches.insert(id, launch.clone());
            application.instance = Some((id, launch));
        }
        let label = instance.map_or_default(|id| format!("{id}: "));
        application.readers = vec![
            self.stage.read_output(output, label.clone(), (!self.is_quiet).then(io::stdout)),
            self.stage.read_output(errors, label, (!self.is_quiet).then(io::stderr)),
        ];
        Ok(application)
    }

    fn spawn(&self, command: &mut Command) -> Result<Application, String> {
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        match Process::spawn(command.process_group(0)) {
            Ok(process) => {
                let (stage, readers) = (self.stage.clone(), Vec::new());
                Ok(Application { stage, process, instance: None, is_over: false, readers })
            }
            Err(why) => Err(format!("could not start: {}: {why}", command.get_program().display())),
        }
    }
}

/// A running command. Dropping this value kills the command's process group.
pub struct Application {
    stage: Arc<Stage>,
    process: Process,
    /// Set for an instance, whose daemons are killed when it exits, as in a container.
    instance: Option<(InstanceId, Launch)>,
    is_over: bool,
    readers: Vec<JoinHandle<()>>,
}

impl Application {
    fn group(&self) -> i32 {
        self.process.pid().as_raw_pid()
    }

    /// Waits for the process to exit without reaping it, so that its process group id cannot be
    /// reused.
    pub async fn exited(&self) {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        while matches!(waitid(WaitId::Pid(self.process.pid()), options), Ok(None)) {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits for the exit. The error says how the command has failed.
    pub async fn outcome(self) -> Result<(), String> {
        self.exited().await;
        failure(self.end().await).map_or(Ok(()), Err)
    }

    /// Like [`stop`](Self::stop), for a command whose work is over.
    pub async fn end(self) -> Option<ExitStatus> {
        self.end_life();
        self.stop(EXIT_WITHIN).await
    }

    fn end_life(&self) {
        if let Some((id, _)) = &self.instance {
            self.stage.history().instances[id.index()].end_life(self.stage.now());
        }
    }

    /// Sends SIGTERM to the process group, and SIGKILL after `grace`. Waits for the whole group,
    /// because a shell exits before its children do.
    pub async fn stop(mut self, grace: Duration) -> Option<ExitStatus> {
        let group = self.process.pid();
        kill_process_group(group, Signal::TERM).ok();
        let emptied = async {
            while matches!(self.process.try_wait(), Ok(None))
                || test_kill_process_group(group).is_ok()
            {
                sleep(POLL_INTERVAL).await;
            }
        };
        if timeout(grace, emptied).await.is_err() {
            kill_process_group(group, Signal::KILL).ok();
        }
        self.is_over = true;
        self.end_life();
        self.release();
        let drained = async {
            while !self.readers.iter().all(JoinHandle::is_finished) {
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(DRAIN_WITHIN, drained).await.ok();
        self.process.try_wait().ok().flatten()
    }

    fn release(&mut self) {
        if let Some((id, launch)) = self.instance.take() {
            procfs::kill_descendants(&launch);
            self.stage.callers().launches.remove(&id);
        }
    }
}

impl Drop for Application {
    fn drop(&mut self) {
        self.release();
        if !self.is_over {
            kill_process_group(self.process.pid(), Signal::KILL).ok();
        }
    }
}

/// Describes a failed exit, or returns `None` for a successful one.
pub fn failure(status: Option<ExitStatus>) -> Option<String> {
    match status {
        Some(status) if status.success() => None,
        Some(status) => Some(format!("ended with {status}")),
        None => Some("ended without a status".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::report::secrets;

    #[tokio::test]
    async fn lab_records_the_shutdown_output_of_an_application_started_through_a_shell() {
        let stage = Arc::new(Stage::new(3, 0, true));
        secrets::add("shutdown-7");
        let environment = vec![("SECRET", "shutdown-7".to_owned())];
        let launcher = Launcher { stage: stage.clone(), environment, is_quiet: true };
        let script = r#"(trap 'sleep 0.3; printf "\033[31mdown\033[0m\n"; exit' TERM
            echo "up $SECRET"; while :; do sleep 0.05; done) 2>/dev/null & wait"#;
        let application = launcher.start(&["sh", "-c", script], None).unwrap();
        let deadline = std::time::Instant::now() + Duration::from_mins(2);
        while stage.history().output.is_empty() {
            assert!(std::time::Instant::now() < deadline, "the application has printed nothing");
            sleep(POLL_INTERVAL).await;
        }
        application.end().await;
        let lines: Vec<_> = stage.history().output.iter().map(|(_, line)| line.clone()).collect();
        assert_eq!(lines, ["up [redacted]", "down"]);
    }
}
