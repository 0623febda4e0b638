//! The user's commands: the application, and those of `--ready` and `--verify`.

use crate::lab::setup::Environment;
use crate::lab::stage::Stage;
use crate::shared::launch::Process;
use rustix::process::{
    Signal, WaitId, WaitIdOptions, kill_process_group, test_kill_process_group, waitid,
};
use std::ffi::OsStr;
use std::io::{self, BufRead as _, BufReader, PipeReader, Read as _, Write};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const EXIT_WITHIN: Duration = Duration::from_secs(5);
/// A process that has left its group may keep the output open for ever.
const DRAIN_WITHIN: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A longer line is passed on in parts.
const LINE_BYTES_MAX: u64 = 1 << 20;
/// What the record keeps of the output.
const LINES_MAX: usize = 200_000;
const COLUMNS_MAX: usize = 200;

/// Starts commands with the lab's variables.
pub struct Launcher {
    pub stage: Arc<Stage>,
    pub environment: Environment,
    /// Output is recorded, but not passed on.
    pub is_quiet: bool,
}

impl Launcher {
    /// The command's output goes into the record.
    pub fn start(&self, words: &[impl AsRef<OsStr>]) -> Result<Application, String> {
        let pipe = || io::pipe().map_err(|why| format!("could not start: {why}"));
        let ((output, to_output), (errors, to_errors)) = (pipe()?, pipe()?);
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).stdout(to_output).stderr(to_errors);
        // Python would hold its lines back, because a pipe is no terminal.
        command.env("PYTHONUNBUFFERED", "1");
        let mut application = self.spawn(&mut command)?;
        application.readers =
            vec![self.read(output, io::stdout()), self.read(errors, io::stderr())];
        Ok(application)
    }

    /// Runs the `script` of `--ready`, whose output and calls are not the application's.
    pub async fn probe(&self, script: &str) -> Result<(), String> {
        let mut command = Command::new("sh");
        let shell =
            self.spawn(command.args(["-c", script]).stdout(Stdio::null()).stderr(Stdio::null()))?;
        self.stage.record().probe = Some(shell.process.pid().as_raw_pid());
        shell.outcome().await
    }

    fn spawn(&self, command: &mut Command) -> Result<Application, String> {
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        match Process::spawn(command.process_group(0)) {
            Ok(process) => Ok(Application { process, is_over: false, readers: Vec::new() }),
            Err(why) => Err(format!("could not start: {}: {why}", command.get_program().display())),
        }
    }

    fn read(&self, pipe: PipeReader, mut echo: impl Write + Send + 'static) -> JoinHandle<()> {
        let (stage, is_quiet, mut pipe) = (self.stage.clone(), self.is_quiet, BufReader::new(pipe));
        std::thread::spawn(move || {
            let mut line = Vec::new();
            while matches!(pipe.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line), Ok(1..))
            {
                let mut record = stage.record();
                let text = record.secrets.redact(&String::from_utf8_lossy(&line));
                if record.output.len() == LINES_MAX {
                    record.output.pop_front();
                }
                record.output.push_back((stage.now(), printable(&text).into()));
                drop(record);
                if !is_quiet {
                    echo.write_all(text.as_bytes()).and_then(|()| echo.flush()).ok();
                }
                line.clear();
            }
        })
    }
}

/// The beginning of `line`, without colours and other control characters.
fn printable(line: &str) -> String {
    let mut parts = line.trim_end().split("\u{1b}[");
    let first = parts.next();
    let rest = parts.filter_map(|part| Some(part.split_once(|c: char| c.is_ascii_alphabetic())?.1));
    let all = first.into_iter().chain(rest).flat_map(str::chars);
    all.map(|one| if one.is_control() { ' ' } else { one }).take(COLUMNS_MAX).collect()
}

/// A command, in a process group that ends with this.
pub struct Application {
    process: Process,
    is_over: bool,
    readers: Vec<JoinHandle<()>>,
}

impl Application {
    /// Leaves the process unreaped, so that its id still names its group and no other.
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

    /// Gives the whole group its time, since a shell ends before the instances that it has started.
    pub async fn end(mut self) -> Option<ExitStatus> {
        let group = self.process.pid();
        kill_process_group(group, Signal::TERM).ok();
        let emptied = async {
            while matches!(self.process.try_wait(), Ok(None))
                || test_kill_process_group(group).is_ok()
            {
                sleep(POLL_INTERVAL).await;
            }
        };
        if timeout(EXIT_WITHIN, emptied).await.is_err() {
            kill_process_group(group, Signal::KILL).ok();
        }
        self.is_over = true;
        let drained = async {
            while !self.readers.iter().all(JoinHandle::is_finished) {
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(DRAIN_WITHIN, drained).await.ok();
        self.process.try_wait().ok().flatten()
    }
}

impl Drop for Application {
    fn drop(&mut self) {
        if !self.is_over {
            kill_process_group(self.process.pid(), Signal::KILL).ok();
        }
    }
}

/// How a command has failed, if it has.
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

    #[tokio::test]
    async fn instance_behind_a_shell_shuts_down_and_its_output_is_recorded() {
        let stage = Arc::new(Stage::new(3, 0, true));
        stage.record().secrets.add("password");
        let environment = vec![("SECRET", "password".to_owned())];
        let launcher = Launcher { stage: stage.clone(), environment, is_quiet: true };
        let script = r#"(trap 'sleep 0.3; printf "\033[31mdown\033[0m\n"; exit' TERM
            echo "up $SECRET"; while :; do sleep 0.05; done) 2>/dev/null & wait"#;
        let application = launcher.start(&["sh", "-c", script]).unwrap();
        while stage.record().output.is_empty() {
            sleep(POLL_INTERVAL).await;
        }
        application.end().await;
        let lines: Vec<_> =
            stage.record().output.iter().map(|(_, line)| line.to_string()).collect();
        assert_eq!(lines, ["up [redacted]", "down"]);
    }
}
