//! Counts the instructions per operation of the hot paths: `just instructions [WORKLOAD]`.
//!
//! Times depend on the load of the machine; valgrind's counts do not. `PREVIOUS_INSTRUCTIONS` may
//! name this program as built from another commit, with the same compiler. Then a workload fails if
//! it takes over 5 % more instructions than there.
//!
//! Each workload runs twice, with few operations and with many. The result is computed from the
//! difference, which excludes one-time costs such as the start of the process.

#![allow(clippy::print_stdout, reason = "the counts are its result")]

mod consensus;
mod requests;
mod workloads;

use std::path::{Path, PathBuf};
use std::process::Command;

use workloads::WORKLOADS;

const FEW: u64 = 200;
const MANY: u64 = 1200;
const GROWTH_PERCENT_MAX: u64 = 5;

fn main() -> Result<(), String> {
    // Ignore `--include-ignored`, which `.ci/run` passes to every suite.
    let arguments: Vec<String> =
        std::env::args().skip(1).filter(|word| word != "--include-ignored").collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["run", name, operations] => {
            let run = WORKLOADS.iter().find(|workload| workload.0 == name).expect("a workload").1;
            run(operations.parse().expect("a number"));
            Ok(())
        }
        [] => print_counts(""),
        [only] => print_counts(only),
        _ => Err("usage: just instructions [WORKLOAD]".to_owned()),
    }
}

/// Prints the counts of the workloads whose names contain `only`. Fails on a regression.
fn print_counts(only: &str) -> Result<(), String> {
    let all = WORKLOADS.map(|(name, _)| name);
    let selected: Vec<&str> = all.into_iter().filter(|name| name.contains(only)).collect();
    if selected.is_empty() {
        return Err(format!("{only} matches none of {}", all.join(", ")));
    }
    let current = std::env::current_exe().expect("this program");
    let previous = std::env::var_os("PREVIOUS_INSTRUCTIONS").map(PathBuf::from);
    let mut slower = Vec::new();
    for name in selected {
        let now = count(&current, name)?;
        let Some(previous) = &previous else {
            println!("{name:20} {now:>8}, not compared: PREVIOUS_INSTRUCTIONS is not set");
            continue;
        };
        let before = count(previous, name)?;
        println!("{name:20} {now:>8}, {:.3} of {before}", now as f64 / before as f64);
        slower.extend(is_regression(now, before).then_some(name));
    }
    if slower.is_empty() {
        return Ok(());
    }
    Err(format!("over {GROWTH_PERCENT_MAX} % more instructions: {}", slower.join(", ")))
}

const fn is_regression(now: u64, before: u64) -> bool {
    100 * now > (100 + GROWTH_PERCENT_MAX) * before
}

const _: () = assert!(is_regression(1051, 1000) && !is_regression(1050, 1000));

/// Measures how many CPU instructions `program` needs for one operation of the workload `name`.
fn count(program: &Path, name: &str) -> Result<u64, String> {
    let (few, many) = (instructions(program, name, FEW)?, instructions(program, name, MANY)?);
    Ok((many - few) / (MANY - FEW))
}

/// The total instructions of a process that runs the workload `name` `operations` times.
fn instructions(program: &Path, name: &str, operations: u64) -> Result<u64, String> {
    let output = Command::new("valgrind")
        .args(["--tool=cachegrind", "--cache-sim=no", "--cachegrind-out-file=/dev/null"])
        .arg(program)
        .args(["run", name, &operations.to_string()])
        .output()
        .map_err(|error| format!("valgrind: {error}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    let line = stderr.lines().find_map(|line| line.split_once("refs:"));
    let count = line.and_then(|(_, count)| count.trim().replace(',', "").parse().ok());
    count.filter(|_| output.status.success()).ok_or_else(|| format!("{name}: {stderr}"))
}
