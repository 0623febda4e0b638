//! Keeps one instance of the command running.

use super::command::{Application, Launcher, failure};
use crate::lab::faults::outside;
use crate::lab::faults::table::Kind;
use crate::lab::history::fault::Fault;
use crate::lab::history::instance::{InstanceId, Ms, Roster};
use crate::lab::run::ending::Ending;
use rustix::process::Signal;
use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Duration;
use tokio::time::sleep;

/// The pause before a command that has failed is started again.
const RESTART_AFTER: Duration = Duration::from_secs(1);
/// The pause before a command that has exited with 0 is started again.
const REPEAT_AFTER: Duration = Duration::from_millis(100);

pub struct Supervisor<'s> {
    pub launcher: &'s Launcher,
    pub command: &'s [OsString],
    pub restarts_failures: bool,
    /// Whether the run has a schedule. If not, the run ends when the command succeeds.
    pub has_schedule: bool,
    /// The time that a client may take to recover.
    pub limit: Ms,
}

impl Supervisor<'_> {
    /// Runs the command, and restarts it after each exit that does not end the run. A test suite,
    /// for example, is rerun until the faults are over.
    pub async fn keep_running(&self, id: InstanceId, slot: &mut Option<Application>) -> Ending {
        let stage = &self.launcher.stage;
        let is_numbered = stage.history().roster == Roster::Started;
        let name = if is_numbered { id.to_string() } else { "the command".to_owned() };
        loop {
            let began = stage.now();
            let running = match self.launcher.start(self.command, is_numbered.then_some(id)) {
                Ok(started) => slot.insert(started),
                Err(why) => return Ending::Failure(format!("{name} {why}")),
            };
            let stops = |fault: &Fault| fault.kind == Kind::StopInstance && fault.hits(id);
            let is_stopped = tokio::select! {
                () = running.exited() => false,
                () = stage.until_faults(|active| active.iter().any(stops)) => true,
            };
            let exited = stage.now();
            let application = slot.take().expect("the slot holds the command");
            let status = if is_stopped {
                application.stop(Duration::from_millis(self.limit)).await
            } else {
                application.end().await
            };
            let failure = failure(status);
            let is_killed = stage.history().is_exit_caused_by_lab(id, began, exited, self.limit);
            if is_stopped || is_killed || self.is_caused_by_user(id, began, status).await {
                let keeps_down = |fault: &Fault| fault.kind.keeps_instance_down() && fault.hits(id);
                stage.until_faults(|active| !active.iter().any(keeps_down)).await;
            } else if let Some(ending) = self.account(&name, exited, failure.as_deref()) {
                return ending;
            }
            sleep(if failure.is_some() { RESTART_AFTER } else { REPEAT_AFTER }).await;
        }
    }

    /// Whether the user has ended the instance to cause a failover: by SIGKILL or SIGTERM, to which
    /// a leader may also answer with the exit code 0. `began` is the instance's latest start.
    async fn is_caused_by_user(
        &self,
        id: InstanceId,
        began: Ms,
        status: Option<ExitStatus>,
    ) -> bool {
        let stage = &self.launcher.stage;
        if self.has_schedule || !stage.history().needs_failover() {
            return false;
        }
        sleep(3 * outside::INTERVAL).await;
        let is_adopted =
            |fault: &Fault| fault.kind == Kind::Outside && fault.hits(id) && fault.from >= began;
        let has_led = stage.history().faults.iter().any(is_adopted);
        status.is_some_and(|status| is_signalled(status) || status.success() && has_led)
    }

    /// Records an exit that the lab did not cause. Returns `Some` if the exit ends the run.
    fn account(&self, name: &str, exited: Ms, failure: Option<&str>) -> Option<Ending> {
        let mut history = self.launcher.stage.history();
        history.course.crashes.extend(failure.map(|_| exited));
        let has_worked = history.has_traffic() || history.stands_alone();
        match failure {
            Some(_) if self.restarts_failures && has_worked => {}
            Some(how) => {
                let hint = "; if this exit is intended, give --restart";
                let hint = if history.faults.is_empty() || !self.has_schedule { "" } else { hint };
                return Some(Ending::Failure(format!("{name} {how}{hint}")));
            }
            None if !self.has_schedule => return Some(Ending::Played),
            None if has_worked => {}
            None => return Some(Ending::CutShort),
        }
        history.course.restarts.push(exited);
        history.course.restarts.sort_unstable();
        None
    }
}

/// Whether SIGKILL or SIGTERM has ended the command, or the child of its shell.
fn is_signalled(status: ExitStatus) -> bool {
    let signal = status.signal().or(status.code().map(|code| code - 128));
    [Signal::KILL, Signal::TERM].iter().any(|known| signal == Some(known.as_raw()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sigkill_and_sigterm_count_as_the_users_doing() {
        let [killed, terminated, aborted] = [9, 15, 6].map(ExitStatus::from_raw);
        let [of_shell, failed] = [137, 1].map(|code| ExitStatus::from_raw(code << 8));
        let signalled = [killed, terminated, of_shell, aborted, failed].map(is_signalled);
        assert_eq!(signalled, [true, true, true, false, false]);
    }
}
