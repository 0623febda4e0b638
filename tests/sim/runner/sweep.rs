//! Runs many seeds on several threads, sums up the results, and checks that runs are repeatable.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use raft_node::testpoints::{Mark, Mutant};

use crate::plan::Length;
use crate::run::{Report, Run};
use crate::runner::stats::Stats;

/// One in this many seeds is run twice, to check determinism.
const TWICE_EVERY: u64 = 25;

/// The parameters of a sweep over a range of seeds.
#[derive(Clone, Copy, Debug)]
pub struct Sweep {
    /// The first seed.
    pub from: u64,
    /// The number of seeds.
    pub seeds: u64,
    /// The number of threads.
    pub threads: usize,
    /// The time after which no further seed is started.
    pub time_max: Option<Duration>,
    /// The length of each run.
    pub length: Length,
    /// The enabled mutant.
    pub mutant: Option<Mutant>,
    /// Stop at the first violation.
    pub first_only: bool,
    /// Whether to print progress.
    pub progress: bool,
}

/// The result of a sweep.
#[derive(Clone, Debug, Default)]
pub struct Found {
    /// The counters, summed over all runs.
    pub stats: Stats,
    /// How often each coverage mark was hit.
    pub hits: BTreeMap<Mark, u64>,
    /// Seeds with a violation.
    pub violations: BTreeMap<u64, String>,
    /// Seeds that were run twice.
    pub twice: u64,
    /// The wall-clock duration of the sweep.
    pub took: Duration,
}

impl Found {
    fn take(&mut self, seed: u64, report: Report) {
        self.stats.add(&report.stats);
        for (mark, hits) in report.hits {
            *self.hits.entry(mark).or_default() += hits;
        }
        if let Some(violation) = report.violation {
            self.violations.insert(seed, violation);
        }
    }

    /// The coverage marks that a sweep must hit, but this sweep did not.
    pub fn missed(&self) -> Vec<Mark> {
        Mark::ALL
            .iter()
            .copied()
            .filter(|mark| !self.hits.contains_key(mark) && !RARE.contains(mark))
            .collect()
    }
}

/// Coverage marks that a sweep of a few hundred short runs may miss. They are either too rare, or
/// unreachable because each step of a simulated process is atomic.
const RARE: [Mark; 7] = [
    Mark::TimeoutNowIgnored,
    Mark::WriteOvertaken,
    Mark::ReadRestarted,
    Mark::ExportAbandoned,
    Mark::ChangesLost,
    Mark::LogRestarted,
    Mark::LateSnapshotIgnored,
];

impl Sweep {
    /// Runs all seeds, and sums up the results.
    pub fn run(&self) -> Found {
        let began = Instant::now();
        let (next, stop) = (AtomicU64::new(0), AtomicBool::new(false));
        let found = Mutex::new(Found::default());
        thread::scope(|scope| {
            for _ in 0..self.threads.max(1) {
                scope.spawn(|| self.work(began, &next, &stop, &found));
            }
        });
        let mut found = found.into_inner().expect("each run catches its panics");
        found.took = began.elapsed();
        found
    }

    fn work(&self, began: Instant, next: &AtomicU64, stop: &AtomicBool, found: &Mutex<Found>) {
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            let late = self.time_max.is_some_and(|most| began.elapsed() > most);
            if number >= self.seeds || late || stop.load(Ordering::Relaxed) {
                return;
            }
            let seed = self.from + number;
            let run = Run { mutant: self.mutant, ..Run::of(seed, self.length) };
            let mut report = run.report();
            let twice = number.is_multiple_of(TWICE_EVERY);
            if twice && report.violation.is_none() {
                let again = run.report();
                if again.trace_hash != report.trace_hash {
                    report.violation = Some("two runs of the seed differed".to_owned());
                }
            }
            let mut found = found.lock().expect("each run catches its panics");
            found.twice += u64::from(twice);
            if report.violation.is_some() && self.first_only {
                stop.store(true, Ordering::Relaxed);
            }
            found.take(seed, report);
            if self.progress && found.stats.seeds.is_multiple_of(50) {
                print_progress(&found, began.elapsed());
            }
        }
    }
}

fn print_progress(found: &Found, took: Duration) {
    eprintln!(
        "{:6} seeds  {:8.1} h  {:6} elections  {:8} commits  {:3} violations  {:5} s",
        found.stats.seeds,
        found.stats.hours(),
        found.stats.elections,
        found.stats.commits,
        found.violations.len(),
        took.as_secs()
    );
}
