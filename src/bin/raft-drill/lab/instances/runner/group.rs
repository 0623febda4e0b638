//! The processes of one command or writer.

use super::job::Program;
use crate::lab::history::Ms;
use crate::lab::instances::procfs;
use rustix::process::Signal;
use std::collections::BTreeSet;
use std::process::Stdio;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout_at};

/// The timeout for the rest of a program's output. A process that has left the group may keep the
/// pipe open for ever.
pub const DRAIN_WITHIN: Duration = Duration::from_secs(1);
/// A job that ends sooner costs no look at its processes.
const SAMPLE_INTERVAL_MIN: Duration = Duration::from_millis(50);

/// The ids of the groups that run.
#[derive(Clone, Default)]
pub struct Groups(Arc<Mutex<BTreeSet<i32>>>);

impl Groups {
    fn lock(&self) -> MutexGuard<'_, BTreeSet<i32>> {
        self.0.lock().expect("nothing panics with this lock")
    }

    pub fn all(&self) -> BTreeSet<i32> {
        self.lock().clone()
    }

    /// Starts `program` in a group of its own, with pipes for its output.
    pub fn spawn(&self, program: &Program, input: Stdio) -> Result<(Child, Group), String> {
        let (name, arguments) = program.words.split_first().ok_or("the command is empty")?;
        let mut command = Command::new(name);
        command.args(arguments).envs(program.variables.iter().map(|(name, value)| (name, value)));
        command.stdin(input).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
        let child = command.spawn().map_err(|why| format!("could not start {name}: {why}"))?;
        let id = child.id().expect("nothing has awaited the child").cast_signed();
        self.lock().insert(id);
        Ok((child, Group { id, groups: self.clone() }))
    }
}

/// Dropping this value kills the group, and the descendants that have made a group of their own, as
/// `timeout` does.
pub struct Group {
    pub id: i32,
    groups: Groups,
}

impl Drop for Group {
    fn drop(&mut self) {
        let offspring = procfs::offspring(self.id);
        procfs::signal_group(self.id, Signal::KILL);
        offspring.into_iter().for_each(procfs::kill);
        self.groups.lock().remove(&self.id);
    }
}

/// The result of waiting for a program.
pub struct Watched<T> {
    /// `None` if the deadline came first.
    pub result: Option<T>,
    /// How long the program computed or waited for a core, before it first slept.
    pub busy: Ms,
}

/// Waits for `work`, which the process `pid` and its descendants have done `since` then.
///
/// The states of the processes are sampled, because the kernel keeps no sum of the time that exited
/// children have waited for a core. Only the start counts as busy, because a program that has
/// waited for the service may compute only to try again.
pub async fn watch<T>(
    pid: i32,
    since: Instant,
    deadline: Instant,
    work: impl Future<Output = T>,
) -> Watched<T> {
    let mut busy = Duration::ZERO;
    let sampling = async {
        sleep(SAMPLE_INTERVAL_MIN).await;
        while procfs::is_busy(pid) {
            busy = since.elapsed();
            sleep(SAMPLE_INTERVAL_MIN.max(busy / 8)).await;
        }
        std::future::pending().await
    };
    let result = tokio::select! {
        biased;
        result = timeout_at(deadline, work) => result.ok(),
        never = sampling => never,
    };
    Watched { result, busy: busy.as_millis() as Ms }
}
