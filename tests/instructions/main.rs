//! Counts the instructions per operation of the hot paths, and compares them with `counts.txt`.
//!
//! Times depend on the load of the machine; valgrind's counts do not. A count that grows by more
//! than [`GROWTH_PERCENT_MAX`] fails the test. If the growth is acceptable, the same commit has a
//! new `counts.txt`, which `CARGO_INCREMENTAL=0 cargo test --test instructions -- write` creates.
//!
//! Each workload runs twice, with few operations and with many, and the difference counts. So it
//! does not include what a process does once. The counts are valid for the compiler that
//! `counts.txt` names, in a build that is not incremental, as that of CI: an incremental one
//! inlines other functions. In any other build, and without valgrind, the tests are ignored with
//! the reason; with `--include-ignored` they then fail.

#![allow(clippy::print_stdout, reason = "a test says what it counted")]

#[path = "../../benches/common/consensus.rs"]
mod consensus;
mod requests;
#[allow(dead_code, reason = "these tests run side by side")]
#[path = "../common/trials.rs"]
mod trials;
mod workloads;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use libtest_mimic::{Arguments, Failed};

use workloads::{WORKLOADS, Workload};

const GROWTH_PERCENT_MAX: u64 = 3;

const FEW: u64 = 200;
const MANY: u64 = 1200;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["run", name, operations] => {
            let run = WORKLOADS.iter().find(|workload| workload.0 == name).expect("a workload").1;
            run(operations.parse().expect("a number"));
            ExitCode::SUCCESS
        }
        ["write"] => write(),
        _ => compare(),
    }
}

/// Replaces `counts.txt`.
fn write() -> ExitCode {
    assert!(!is_incremental(), "set CARGO_INCREMENTAL=0");
    let mut text = compiler() + "\n";
    for (name, _) in WORKLOADS {
        let count = count(name).expect("valgrind counts");
        writeln!(text, "{name} {count}").expect("a string takes it");
    }
    print!("{text}");
    std::fs::write(baseline_path(), text).expect("the file is writable");
    ExitCode::SUCCESS
}

fn compare() -> ExitCode {
    let arguments = Arguments::from_args();
    let baseline = std::fs::read_to_string(baseline_path()).expect("counts.txt");
    let (of_compiler, counts) = baseline.split_once('\n').expect("a compiler, then counts");
    let obstacle = obstacle(of_compiler);
    let counts: BTreeMap<String, u64> = counts
        .lines()
        .filter_map(|line| line.split_once(' '))
        .map(|(name, count)| (name.to_owned(), count.parse().expect("a count")))
        .collect();
    let trial = |(name, _): &Workload| {
        let (name, before) = (*name, counts.get(*name).copied());
        trials::unless(obstacle.clone(), name, move || judge(name, before))
    };
    libtest_mimic::run(&arguments, WORKLOADS.iter().map(trial).collect()).exit_code()
}

/// Why this build cannot be compared with the counts of `of_compiler`.
fn obstacle(of_compiler: &str) -> Option<String> {
    if Command::new("valgrind").arg("--version").output().is_err() {
        Some("needs valgrind".to_owned())
    } else if of_compiler != compiler() {
        Some(format!("needs {of_compiler}, or new counts"))
    } else if is_incremental() {
        Some("needs a build with CARGO_INCREMENTAL=0".to_owned())
    } else {
        None
    }
}

fn judge(name: &str, before: Option<u64>) -> Result<(), Failed> {
    let (before, now) = (before.ok_or("counts.txt has no such workload")?, count(name)?);
    println!("{name}: {now} instructions each, {before} before");
    if now * 100 > before * (100 + GROWTH_PERCENT_MAX) {
        let remedy = "make it cheaper, or write new counts (see tests/instructions/main.rs)";
        return Err(format!("{name}: {now} instructions each, {before} before: {remedy}").into());
    }
    Ok(())
}

/// Instructions of one operation.
fn count(name: &str) -> Result<u64, Failed> {
    let (few, many) = (instructions(name, FEW)?, instructions(name, MANY)?);
    Ok((many - few) / (MANY - FEW))
}

/// Instructions of a process that makes so many operations.
fn instructions(name: &str, operations: u64) -> Result<u64, Failed> {
    let program = std::env::current_exe().expect("this program");
    let output = Command::new("valgrind")
        .args(["--tool=cachegrind", "--cache-sim=no", "--cachegrind-out-file=/dev/null"])
        .arg(program)
        .args(["run", name, &operations.to_string()])
        .output()
        .map_err(|error| format!("valgrind: {error}"))?;
    let told = String::from_utf8_lossy(&output.stderr);
    let line = told.lines().find_map(|line| line.split_once("refs:"));
    let count = line.and_then(|(_, count)| count.trim().replace(',', "").parse().ok());
    count.filter(|_| output.status.success()).ok_or_else(|| format!("{name}: {told}").into())
}

fn baseline_path() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/instructions/counts.txt")
}

fn is_incremental() -> bool {
    option_env!("CARGO_INCREMENTAL") != Some("0")
}

fn compiler() -> String {
    let compiler = std::env::var("RUSTC").unwrap_or_else(|_| "rustc".to_owned());
    let version = Command::new(compiler).arg("--version").output().expect("a compiler");
    String::from_utf8_lossy(&version.stdout).trim().to_owned()
}
