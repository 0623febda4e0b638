//! Measures the servers' CPU time, memory and disk writes, and prints a benchmark's results as text
//! or as a JSON line for `summary`.

use crate::shared::output;
use clap::Args;
use raft_node::cli::local_path;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// Linux counts CPU time in hundredths of a second.
const CPU_TICKS_PER_S: f64 = 100.0;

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
        self.sum(|pid| cpu_seconds(&pid.to_string()))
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

/// CPU time of all threads of a process; 0 where there is no `/proc`.
pub fn cpu_seconds(process: &str) -> f64 {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
    // User and system time are the 12th and 13th fields after the process name. The name may
    // contain any character, so split at the last parenthesis.
    let fields = stat.rsplit_once(')').map_or("", |(_, rest)| rest).split_whitespace();
    let ticks: f64 = fields.skip(11).take(2).filter_map(|field| field.parse::<f64>().ok()).sum();
    ticks / CPU_TICKS_PER_S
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
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap_or_default();
    let kib = line.split_whitespace().next().and_then(|kib| kib.parse::<f64>().ok());
    kib.unwrap_or_default() * 1024.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_and_memory_are_nan_without_process_ids() {
        let of =
            |pids| Measuring { pids, disk: None, note: None, json: false, label: String::new() };
        assert!(of(Vec::new()).cpu_s().is_nan() && of(Vec::new()).memory_bytes().is_nan());
        assert!(of(vec![std::process::id()]).cpu_s() >= 0.0);
    }
}
