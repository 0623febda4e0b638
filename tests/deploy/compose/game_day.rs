//! A short `raft-drill game-day`: all faults and planned changes, under load. The drill checks the
//! history of its clients, and this test checks its report.

use std::process::Command;

use harness::compose::containers::Containers;
use harness::compose::docker::{PROJECT, typed};
use harness::stalls::{self, despite_stalls};
use harness::trials::all_are_required;
use serde_json::Value;

const COMPOSE_FILE: &str = include_str!("../../../docker-compose.yml");

const STEPS: [&str; 11] = [
    "stop",
    "kill",
    "freeze",
    "partition",
    "one-way",
    "slow-disk",
    "restart",
    "grow",
    "lose-disk",
    "replace",
    "shrink",
];

/// A generous timeout for the run, in seconds.
const LIMIT_S: &str = "420";

/// The exit code of `timeout` for a command that it has ended.
const TIMED_OUT: i32 = 124;

/// The longest allowed time without a write. Each step needs less than a second; the rest is margin
/// for a busy machine.
const GAP_MAX_MS: &str = "3000";

pub async fn every_step(containers: &mut Containers) {
    despite_stalls(async || day(containers).await).await;
}

/// Runs one game day. A failed or inconclusive step returns an error, so that it can be retried: a
/// busy host can cause a gap or an election. A lost write panics.
async fn day(containers: &mut Containers) -> Result<(), String> {
    containers.clear().expect("the old containers are removed");
    let root = tempfile::tempdir().expect("a directory");
    // Use a copy of the compose file, because the drill writes the next member ids to the `.env`
    // beside it.
    let directory = root.path().join(PROJECT);
    std::fs::create_dir(&directory).expect("a directory");
    std::fs::write(directory.join("docker-compose.yml"), COMPOSE_FILE).expect("a file");
    let up = "docker compose up -d --no-build";
    typed(up, &directory, &[("COMPOSE_PROJECT_NAME", PROJECT)])
        .unwrap_or_else(|error| panic!("{error}"));
    containers.settled().await;
    stalls::disregard_earlier();

    let reports = root.path().join("report");
    let day = Command::new("timeout")
        .args([LIMIT_S, env!("CARGO_BIN_EXE_raft-drill"), "game-day", "--json"])
        .args(["--hold-ms", "500", "--settle-ms", "300", "--max-gap-ms", GAP_MAX_MS])
        .arg("--report")
        .arg(&reports)
        .output()
        .expect("the command starts");
    let progress = String::from_utf8_lossy(&day.stderr);
    println!("{progress}");
    assert_ne!(day.status.code(), Some(TIMED_OUT), "the game day took over {LIMIT_S} s");
    let report: Value = serde_json::from_slice(&day.stdout).expect("a report");

    let steps = report["steps"].as_array().expect("a list");
    let names: Vec<&str> = steps.iter().filter_map(|step| step["step"].as_str()).collect();
    assert_eq!(names, STEPS);
    assert_eq!(report["read_back"]["lost"]["count"], 0, "{report}");
    assert_eq!(report["stale"]["count"], 0, "{report}");
    let result = |step: &Value| step["result"].as_str().expect("a word").to_owned();
    if let Some(step) = steps.iter().find(|step| !is_acceptable(&result(step))) {
        return Err(step.to_string());
    }
    assert!(report["read_back"]["checked"].as_u64() > Some(1000), "{report}");
    let page = std::fs::read_to_string(reports.join("report.html")).expect("a page");
    assert!(page.contains("0 lost writes"), "{page}");
    let next_ids = std::fs::read_to_string(directory.join(".env")).expect("the drill wrote .env");
    assert_eq!(next_ids, "NODE4_ID=6\nNODE5_ID=7\n");
    containers.settled().await;
    Ok(())
}

/// Whether the result of a game-day step is acceptable. Two of the steps need root, so `skipped` is
/// acceptable too, unless this run requires all tests.
fn is_acceptable(result: &str) -> bool {
    result == "passed" || (result == "skipped" && !all_are_required())
}
