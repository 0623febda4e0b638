//! Runs real etcd through random histories, imports its directories, and compares the result with
//! the same etcd, restarted on a copy.
//!
//! A seed determines the `plan` and the `requests` of a `history`, but not their timing. After the
//! `migration`, raft-node must have the same `state` as etcd, or have refused the import for a
//! reason that the plan provoked. After more requests, the `revert` must give etcd the state that
//! raft-node had.
//!
//! `ETCD` names the newest release's binary, and `OLDER_ETCDS` the folder with `etcd-3.4` and
//! `etcd-3.5.16`, as `.ci/fetch-etcd` fills them. `HISTORY_SEEDS`, such as `0..100`, selects seeds.

#![allow(clippy::print_stdout, reason = "a run reports its histories")]

mod cluster;
mod history;
mod host;
mod membership;
mod migration;
mod plan;
mod proxy;
mod requests;
mod revert;
mod session;
mod state;

use std::collections::BTreeMap;
use std::error::Error;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use history::History;
use plan::{Plan, STEPS};

/// How often one test plan is attempted. It is retried if etcd itself fails or times out, but never
/// if raft-node's state differs from etcd's.
const ATTEMPTS: usize = 3;

/// The kinds of requests and outcomes that a test run must cover. Checked only if one of the run's
/// plans contains every step.
const EVENTS: [&str; 8] =
    ["put", "delete", "txn", "compact", "lease", "auth", "rejected", "by a user"];

type Fallible<T> = Result<T, Box<dyn Error>>;

/// How often each event has happened.
#[derive(Debug, Default)]
struct Tally(BTreeMap<String, usize>);

impl Tally {
    fn add(&mut self, event: impl Into<String>, count: usize) {
        *self.0.entry(event.into()).or_default() += count;
    }
}

/// Repeats `attempt` until it succeeds, slowly enough to leave the CPU to the members.
async fn until<T>(what: &str, mut attempt: impl AsyncFnMut() -> Fallible<T>) -> Fallible<T> {
    let paced = async || {
        let outcome = attempt().await;
        if outcome.is_err() {
            tokio::time::sleep(Duration::from_millis(40)).await;
        }
        outcome.map_err(|why| why.to_string())
    };
    Ok(harness::in_time(harness::TIMEOUT, what, paced).await?)
}

fn ensure(holds: bool, otherwise: &str) -> Fallible<()> {
    if holds { Ok(()) } else { Err(otherwise.into()) }
}

async fn attempt(etcd: &Path, plan: &Plan) -> Fallible<Tally> {
    let mut history = History::begin(etcd, plan).await?;
    for step in &plan.steps {
        Box::pin(history.take(*step)).await.map_err(|why| format!("{step:?}: {why}"))?;
    }
    Box::pin(history.end(plan)).await.map_err(|why| format!("the ending: {why}"))?;
    Box::pin(migration::compare(&mut history.cluster, plan, &mut history.tally)).await?;
    Box::pin(revert::compare(&mut history, plan)).await.expect("the revert succeeds");
    Ok(history.tally)
}

async fn run(etcd: &Path, usual_seeds: Range<u64>) {
    let seeds = std::env::var("HISTORY_SEEDS").map_or(usual_seeds, |text| {
        let number = |text: &str| text.parse().expect("HISTORY_SEEDS has numbers");
        let (first, end) = text.split_once("..").expect("HISTORY_SEEDS is FIRST..END");
        number(first)..number(end)
    });
    assert!(etcd.is_file() && !seeds.is_empty(), "nothing to run: {}, {seeds:?}", etcd.display());
    let plans: Vec<_> = seeds.map(Plan::of).collect();
    let mut total = Tally::default();
    for plan in &plans {
        println!("{plan:?}");
        let began = Instant::now();
        for number in 1.. {
            match Box::pin(attempt(etcd, plan)).await {
                Ok(tally) => {
                    tally.0.into_iter().for_each(|(event, count)| total.add(event, count));
                    break;
                }
                Err(why) if number < ATTEMPTS => println!("  etcd has failed: {why}"),
                Err(why) => panic!("etcd fails seed {} every time: {why}", plan.seed),
            }
            total.add("repeated", 1);
        }
        println!("  equal after {:.1?}", began.elapsed());
    }
    println!("{} histories of {}: {:?}", plans.len(), etcd.display(), total.0);
    if plans.iter().any(Plan::is_complete) {
        let steps = STEPS.map(|step| format!("{step:?}"));
        for event in steps.iter().map(String::as_str).chain(EVENTS) {
            assert!(total.0.get(event) > Some(&0), "no history had: {event}");
        }
    }
}

fn older(release: &str) -> PathBuf {
    let folder = std::env::var_os("OLDER_ETCDS").expect("OLDER_ETCDS; see `just histories`");
    Path::new(&folder).join(format!("etcd-{release}/usr/bin/etcd"))
}

#[tokio::test]
#[ignore = "needs etcd 3.4"]
async fn import_preserves_the_state_written_by_etcd_3_4() {
    run(&older("3.4"), 0..2).await;
}

#[tokio::test]
#[ignore = "needs etcd 3.5.16"]
async fn import_preserves_the_state_written_by_etcd_3_5_16() {
    run(&older("3.5.16"), 14..16).await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn import_preserves_the_state_written_by_the_newest_etcd_release() {
    run(&harness::etcd::binary(), 30..32).await;
}
