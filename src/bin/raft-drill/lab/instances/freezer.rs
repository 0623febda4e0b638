//! Freezes the processes of a container by signals, from the process namespace of docker's host.
//!
//! `docker pause` cannot do this job. If a pause meets a `docker exec` or a health check that is
//! just starting, `docker unpause` hangs for ever, at least with containerd 1.6.20. The process of
//! an exec does not descend from the container's first process, so it gets no signal here.

use crate::lab::instances::procfs;
use crate::lab::instances::procfs::Status;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io;

const ID_LENGTH: usize = 64;

/// The first process of a container, with its descendants.
#[derive(Serialize, Deserialize)]
pub struct Tree {
    pub root: i32,
    /// The container's id, which is part of the name of its control group.
    pub container: String,
}

/// Stops all `trees` at the same moment. A listing takes long on a busy host, so each is complete
/// before the first signal. Parents stop before their children, so that none sees a child stop.
pub fn freeze(trees: &[Tree]) -> io::Result<()> {
    let mut stopped = BTreeSet::new();
    // A process may fork between a listing and its signal.
    loop {
        let mut fresh = parents_first(trees)?;
        fresh.retain(|pid| stopped.insert(*pid));
        if fresh.is_empty() {
            return Ok(());
        }
        fresh.into_iter().try_for_each(|pid| signal(pid, Signal::STOP))?;
    }
}

pub fn thaw(trees: &[Tree]) -> io::Result<()> {
    parents_first(trees)?.into_iter().rev().try_for_each(|pid| signal(pid, Signal::CONT))
}

/// Fails if a root is outside its container, because a process id may have been reused.
fn parents_first(trees: &[Tree]) -> io::Result<Vec<i32>> {
    let is_outside = |tree: &&Tree| !procfs::is_in_control_group(tree.root, &tree.container);
    if let Some(tree) = trees.iter().find(is_outside) {
        return Err(io::Error::other(format!("the container has no process {}", tree.root)));
    }
    let is_root = |process: Status| trees.iter().any(|tree| tree.root == process.pid);
    let with_depth = |pid| Some((Status::read(pid)?.with_ancestors().position(is_root)?, pid));
    let found: BTreeSet<_> = procfs::pids().into_iter().filter_map(with_depth).collect();
    Ok(found.into_iter().map(|(_, pid)| pid).collect())
}

/// Kills all processes of the `containers`, which are given by their whole ids.
pub fn kill_containers(containers: &[String]) {
    let is_inside = |pid: &i32| {
        containers.iter().any(|id| id.len() == ID_LENGTH && procfs::is_in_control_group(*pid, id))
    };
    procfs::pids().into_iter().filter(is_inside).for_each(procfs::kill);
}

/// A process that has exited meanwhile needs no signal.
fn signal(pid: i32, signal: Signal) -> io::Result<()> {
    match Pid::from_raw(pid).map(|pid| kill_process(pid, signal)) {
        None | Some(Ok(()) | Err(Errno::SRCH)) => Ok(()),
        Some(Err(why)) => Err(why.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ::procfs::process::Process;
    use std::io::{BufRead as _, BufReader};
    use std::process::{Child, Command, Stdio};
    use std::time::{Duration, Instant};

    /// A shell with a child in another session, and the ids of both. Both end with their input.
    fn family() -> (Child, [i32; 2]) {
        let mut shell = Command::new("sh");
        shell.args(["-c", "setsid sh -c 'echo $$; exec cat'; exit"]);
        let mut shell = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let child = BufReader::new(shell.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap();
        let pids = [shell.id().cast_signed(), child.parse().unwrap()];
        (shell, pids)
    }

    fn is_stopped(pid: i32) -> bool {
        Process::new(pid).unwrap().stat().unwrap().state == 'T'
    }

    #[test]
    fn freeze_stops_all_descendants_and_no_other_process_until_the_thaw() {
        let [(mut first, of_first), (mut second, of_second)] = [family(), family()];
        let ((mut stranger, outside), inside) = (family(), [of_first, of_second].concat());
        let container = Process::myself().unwrap().cgroups().unwrap().0.remove(0).pathname;
        let trees =
            [of_first, of_second].map(|[root, _]| Tree { root, container: container.clone() });
        freeze(&trees).unwrap();
        // The test polls, because a signal takes effect only after `kill` has returned.
        let deadline = Instant::now() + Duration::from_mins(1);
        while !inside.iter().copied().all(is_stopped) {
            assert!(Instant::now() < deadline, "a process still runs");
            std::thread::sleep(Duration::from_millis(5));
        }
        assert_eq!(outside.map(is_stopped), [false; 2]);
        thaw(&trees).unwrap();
        assert!(!inside.into_iter().any(is_stopped));
        assert!(
            [&mut first, &mut second, &mut stranger]
                .iter_mut()
                .all(|it| it.wait().unwrap().success())
        );
    }

    #[test]
    fn process_outside_the_container_gets_no_signal() {
        let (mut shell, pids) = family();
        let tree = Tree { root: pids[0], container: "another-container".to_owned() };
        assert!(freeze(&[tree]).unwrap_err().to_string().contains("has no process"));
        assert!(shell.wait().unwrap().success());
    }
}
