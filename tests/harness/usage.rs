//! The memory, the file descriptors and the threads of a process, from Linux's `/proc`.

use std::fs;

use rustix::process::Pid;

/// The resident set size.
pub fn memory_bytes(pid: Pid) -> u64 {
    status_bytes(pid, "VmRSS:")
}

/// The largest resident set size so far.
pub fn memory_peak_bytes(pid: Pid) -> u64 {
    status_bytes(pid, "VmHWM:")
}

/// The number of open files and sockets.
pub fn descriptors(pid: Pid) -> usize {
    fs::read_dir(format!("/proc/{pid}/fd")).expect("the process runs").count()
}

/// The number of threads with this name.
pub fn threads_named(pid: Pid, name: &str) -> usize {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).expect("the process runs");
    let names = threads.flatten().flat_map(|thread| fs::read_to_string(thread.path().join("comm")));
    names.filter(|found| found.trim_end() == name).count()
}

fn status_bytes(pid: Pid, field: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("the process runs");
    let line = status.lines().find_map(|line| line.strip_prefix(field));
    let kilobytes = line.and_then(|line| line.trim().strip_suffix(" kB")?.parse::<u64>().ok());
    kilobytes.expect("the process runs") * 1024
}
