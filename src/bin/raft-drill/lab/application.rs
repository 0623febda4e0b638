//! The user's commands: the application, and those of `--ready` and `--verify`.

use crate::launch::Process;
use rustix::process::{Signal, WaitId, WaitIdOptions, kill_process_group, waitid};
use std::ffi::OsStr;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const EXIT_WITHIN: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A command, in a process group that ends with this.
pub struct Application {
    process: Process,
    is_reaped: bool,
}

impl Application {
    pub fn start(words: &[impl AsRef<OsStr>], endpoints: &str) -> Result<Self, String> {
        Self::spawn(Command::new(&words[0]).args(&words[1..]), endpoints)
    }

    /// Runs `script` in a shell, to its end.
    pub async fn shell(script: &str, endpoints: &str, is_quiet: bool) -> Result<(), String> {
        let output = || if is_quiet { Stdio::null() } else { Stdio::inherit() };
        let mut command = Command::new("sh");
        command.args(["-c", script]).stdout(output()).stderr(output());
        let shell = Self::spawn(&mut command, endpoints)?;
        shell.exited().await;
        failure(shell.end().await).map_or(Ok(()), Err)
    }

    fn spawn(command: &mut Command, endpoints: &str) -> Result<Self, String> {
        command.env("ETCDCTL_ENDPOINTS", endpoints).env("ETCD_ENDPOINTS", endpoints);
        match Process::spawn(command.process_group(0)) {
            Ok(process) => Ok(Self { process, is_reaped: false }),
            Err(why) => Err(format!("cannot start {}: {why}", command.get_program().display())),
        }
    }

    /// Leaves the process unreaped, so that its id still names its group and no other.
    pub async fn exited(&self) {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        while matches!(waitid(WaitId::Pid(self.process.pid()), options), Ok(None)) {
            sleep(POLL_INTERVAL).await;
        }
    }

    pub async fn end(mut self) -> Option<ExitStatus> {
        kill_process_group(self.process.pid(), Signal::TERM).ok();
        timeout(EXIT_WITHIN, self.exited()).await.ok();
        kill_process_group(self.process.pid(), Signal::KILL).ok();
        let status = self.process.try_wait().ok().flatten();
        self.is_reaped = status.is_some();
        status
    }
}

impl Drop for Application {
    fn drop(&mut self) {
        if !self.is_reaped {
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
