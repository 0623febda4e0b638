//! Measures the servers' CPU time, memory and disk writes, and prints a benchmark's results as text
//! or as a JSON line for `summary`.

use crate::shared::output;
use clap::Args;
use procfs::process::Process;
use raft_node::cli::local_path;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The benchmarks' common flags: which processes to measure, and how to print the results.
#[derive(Args)]
pub struct Measuring {
    /// Process ids of the members, to measure their CPU time and memory
    #[arg(long, value_delimiter = ',', value_name = "PID,…")]
    pids: Vec<u32>,
    /// A directory on the members' disk, to measure what is written to that device
    #[arg(long, value_name = "DIRECTORY", value_parser = local_path())]
    disk: Option<PathBuf>,
    /// The circumstances of the run, for the report
    #[arg(long)]
    note: Option<String>,
    /// Print one line of JSON
    #[arg(long)]
    json: bool,
    /// The system's name in the JSON line, for `summary`
    #[arg(long, default_value = "")]
    label: String,
}

/// The result of one benchmark run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Measured {
    /// The name of the measured system, from `--label`.
    pub label: String,
    /// A description of the workload.
    pub what: String,
    /// The measured values by name. Each name includes the unit.
    pub figures: BTreeMap<String, f64>,
}

impl Measuring {
    /// CPU time of all members so far, in seconds; NaN without `--pids`.
    pub fn cpu_s(&self) -> f64 {
        self.sum(cpu_seconds)
    }

    /// Memory of all members, in bytes; NaN without `--pids`.
    pub fn memory_bytes(&self) -> f64 {
        self.sum(resident_bytes)
    }

    /// Bytes written to the disk so far, by any process; NaN without `--disk`.
    pub fn disk_bytes(&self) -> f64 {
        self.disk.as_deref().and_then(written_bytes).unwrap_or(f64::NAN)
    }

    /// Sums a value over all members' processes. Returns NaN without `--pids`, because 0 would look
    /// like a measurement.
    fn sum(&self, of: impl Fn(u32) -> f64) -> f64 {
        if self.pids.is_empty() { f64::NAN } else { self.pids.iter().copied().map(of).sum() }
    }

    /// Prints the figures.
    pub fn report(&self, what: String, figures: &[(&str, f64)]) {
        let what = match &self.note {
            Some(note) => format!("{what}, {note}"),
            None => what,
        };
        let known = figures.iter().filter(|(_, figure)| figure.is_finite());
        let figures = known.map(|(name, figure)| ((*name).to_owned(), *figure)).collect();
        let measured = Measured { label: self.label.clone(), what, figures };
        if self.json {
            output::line(&serde_json::to_string(&measured).expect("figures are plain data"));
            return;
        }
        output::line(&measured.what);
        for (name, figure) in &measured.figures {
            output::line(&format!("  {figure:>12.1}  {name}"));
        }
    }
}

/// CPU time of all threads of a process; NaN if it has ended.
pub fn cpu_seconds(pid: u32) -> f64 {
    let stat = Process::new(pid.cast_signed()).and_then(|process| process.stat());
    stat.map_or(f64::NAN, |stat| {
        (stat.utime + stat.stime) as f64 / procfs::ticks_per_second() as f64
    })
}

/// Total bytes written to the block device of `directory`. The per-process counter is unsuitable,
/// because it counts dirtied page cache.
fn written_bytes(directory: &Path) -> Option<f64> {
    const SECTOR_BYTES: f64 = 512.0;
    let device = directory.metadata().ok()?.dev() as rustix::fs::Dev;
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let stat = std::fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat")).ok()?;
    let sectors: f64 = stat.split_whitespace().nth(6)?.parse().ok()?;
    Some(sectors * SECTOR_BYTES)
}

fn resident_bytes(pid: u32) -> f64 {
    let memory = Process::new(pid.cast_signed()).and_then(|process| process.statm());
    memory.map_or(f64::NAN, |memory| (memory.resident * procfs::page_size()) as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_and_memory_are_nan_unless_every_process_runs() {
        let of =
            |pids| Measuring { pids, disk: None, note: None, json: false, label: String::new() };
        assert!(of(Vec::new()).cpu_s().is_nan() && of(Vec::new()).memory_bytes().is_nan());
        let own = of(vec![std::process::id()]);
        assert!(own.cpu_s() >= 0.0 && own.memory_bytes() > 1e6);
        assert!(of(vec![std::process::id(), u32::MAX >> 1]).cpu_s().is_nan());
    }
}
