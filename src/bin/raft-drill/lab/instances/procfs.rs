//! Finds and signals the processes that the lab has started, by what `/proc` says of them.

use procfs::process::{FDTarget, Process, Task};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use std::collections::BTreeSet;
use std::ffi::OsStr;

/// The environment variable that holds the token of a [`Launch`].
pub const TOKEN_VARIABLE: &str = "LAB_INSTANCE_TOKEN";
/// The maximum number of ancestors to visit. Reused process ids could otherwise cause a cycle.
const GENERATIONS_MAX: usize = 64;

/// Identifies all processes descended from one command started by the lab.
#[derive(Clone, Debug)]
pub struct Launch {
    pub group: i32,
    /// A random value in the command's environment. It identifies a daemon that has left the
    /// process group.
    pub token: String,
}

#[derive(Clone)]
pub struct Status {
    pub pid: i32,
    pub program: String,
    is_zombie: bool,
    parent: i32,
    pub group: i32,
}

impl Status {
    pub fn read(pid: i32) -> Option<Self> {
        let stat = Process::new(pid).ok()?.stat().ok()?;
        let program = stat.comm.as_bytes().escape_ascii().to_string();
        Some(Self {
            pid,
            program,
            is_zombie: stat.state == 'Z',
            parent: stat.ppid,
            group: stat.pgrp,
        })
    }

    /// The process and its ancestors.
    pub fn with_ancestors(&self) -> impl Iterator<Item = Self> + use<> {
        let chain = std::iter::successors(Some(self.clone()), |child| Self::read(child.parent));
        chain.take(GENERATIONS_MAX)
    }

    /// The value that the variable had when the process started.
    pub fn variable(&self, name: &str) -> Option<String> {
        let mut environment = Process::new(self.pid).ok()?.environ().ok()?;
        environment.remove(OsStr::new(name))?.into_string().ok()
    }

    /// Whether this process or an ancestor has the process group or the environment token of
    /// `launch`. Ancestors are checked because a program may clear or overwrite its environment.
    pub fn descends_from(&self, launch: &Launch) -> bool {
        self.with_ancestors().any(|process| {
            process.group == launch.group
                || process.variable(TOKEN_VARIABLE).as_ref() == Some(&launch.token)
        })
    }
}

pub fn runs(pid: i32) -> bool {
    Status::read(pid).is_some_and(|process| !process.is_zombie)
}

/// The ids of all processes, in ascending order.
pub fn pids() -> Vec<i32> {
    let all = procfs::process::all_processes().into_iter().flatten().flatten();
    all.map(|process| process.pid).collect()
}

fn threads(pid: i32) -> impl Iterator<Item = Task> {
    Process::new(pid).and_then(|process| process.tasks()).into_iter().flatten().flatten()
}

/// Whether the process has the socket with this `inode` open.
pub fn has_socket(pid: i32, inode: u32) -> bool {
    let files = Process::new(pid).and_then(|process| process.fd()).into_iter().flatten();
    files
        .flatten()
        .any(|file| matches!(file.target, FDTarget::Socket(it) if it == u64::from(inode)))
}

/// Whether the path of one of the process's control groups contains `part`.
pub fn is_in_control_group(pid: i32, part: &str) -> bool {
    let groups = Process::new(pid).and_then(|process| process.cgroups());
    groups.is_ok_and(|groups| groups.0.iter().any(|group| group.pathname.contains(part)))
}

/// The children of `pid` and their descendants, the youngest first. The list omits daemons, which
/// have lost their parent, and is empty on a kernel without `CONFIG_PROC_CHILDREN`.
pub fn offspring(pid: i32) -> Vec<i32> {
    let (mut found, mut parents) = (BTreeSet::new(), vec![pid]);
    while let Some(parent) = parents.pop() {
        for thread in threads(parent) {
            let children = thread.children().into_iter().flatten().map(u32::cast_signed);
            parents.extend(children.filter(|pid| found.insert(*pid)));
        }
    }
    found.into_iter().rev().collect()
}

pub fn own_descendants() -> Vec<i32> {
    offspring(std::process::id().cast_signed())
}

/// Whether a thread of `pid` or of its offspring computes, or waits for a core.
pub fn is_busy(pid: i32) -> bool {
    let is_runnable = |thread: Task| thread.stat().is_ok_and(|stat| stat.state == 'R');
    offspring(pid).into_iter().chain([pid]).flat_map(threads).any(is_runnable)
}

pub fn kill(pid: i32) {
    if let Some(pid) = Pid::from_raw(pid) {
        kill_process(pid, Signal::KILL).ok();
    }
}

/// The running processes that descend from `launch`.
pub fn descendants(launch: &Launch) -> Vec<Status> {
    let all = pids().into_iter().filter_map(Status::read);
    all.filter(|process| !process.is_zombie && process.descends_from(launch)).collect()
}

pub fn signal_group(group: i32, signal: Signal) {
    if let Some(group) = Pid::from_raw(group) {
        kill_process_group(group, signal).ok();
    }
}

/// Kills all processes that descend from `launch`, to simulate the loss of a machine.
pub fn kill_descendants(launch: &Launch) {
    // List the descendants before killing any, because orphans lose the link to their parent. The
    // group must not finish its work meanwhile.
    signal_group(launch.group, Signal::STOP);
    let found = descendants(launch);
    signal_group(launch.group, Signal::KILL);
    found.iter().map(|process| process.pid).for_each(kill);
}
