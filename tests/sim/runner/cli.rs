//! The command line of the simulation: sweeps, single seeds, shrinking, and the table of mutants.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Args, Parser, Subcommand};
use raft_node::testpoints::{Mark, Mutant};

use crate::plan::{Cut, Length};
use crate::run::Run;
use crate::runner::own_trials;
use crate::runner::shrink;
use crate::runner::sweep::{Found, Sweep};

/// Runs whole members in a simulated cluster.
#[derive(Debug, Parser)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run many seeds and count what happened
    Sweep(SweepArgs),
    /// Run one seed
    Seed(SeedArgs),
    /// Shrink a run that violates an invariant
    Shrink(SeedArgs),
    /// Enable each mutant (deliberate bug) in turn, and report which check detects it
    Mutants(MutantsArgs),
}

#[derive(Debug, Args)]
struct SweepArgs {
    /// How many seeds
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// The first seed
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Number of threads
    #[arg(long, default_value_t = 2)]
    threads: usize,
    /// Start no seed after this many minutes
    #[arg(long)]
    minutes: Option<u64>,
    /// Short runs, as in the tests
    #[arg(long)]
    short: bool,
    /// Write the statistics to this file
    #[arg(long)]
    json: Option<PathBuf>,
}

#[derive(Debug, Args)]
struct SeedArgs {
    /// The seed
    seed: u64,
    /// A short run, as in the tests
    #[arg(long)]
    short: bool,
    /// Print a trace
    #[arg(long)]
    trace: bool,
    /// Enable this mutant
    #[arg(long)]
    mutant: Option<String>,
    /// Inject only these planned faults: comma-separated indexes, or `none`
    #[arg(long)]
    keep: Option<String>,
    /// Duration of the faults, in milliseconds
    #[arg(long)]
    ms: Option<u64>,
    /// Maximum number of requests
    #[arg(long)]
    requests: Option<usize>,
}

#[derive(Debug, Args)]
struct MutantsArgs {
    /// Only this mutant
    #[arg(long)]
    only: Option<String>,
    /// Maximum number of seeds to try per mutant
    #[arg(long, default_value_t = 400)]
    seeds: u64,
    /// Reports of the model and component tests; mutants detected there use `--seeds-found`
    #[arg(long)]
    found: Vec<PathBuf>,
    /// Maximum number of seeds for a mutant that is already detected; 0 skips it
    #[arg(long, default_value_t = 100)]
    seeds_found: u64,
    /// Number of threads
    #[arg(long, default_value_t = 2)]
    threads: usize,
    /// Write the table to this file
    #[arg(long)]
    json: Option<PathBuf>,
}

/// The names of the commands; any other argument goes to the test harness.
pub const COMMANDS: [&str; 4] = ["sweep", "seed", "shrink", "mutants"];

/// Parses the command line, and runs the command.
pub fn run() -> ExitCode {
    let good = match Cli::parse().command {
        Command::Sweep(args) => sweep(&args),
        Command::Seed(args) => seed(&args),
        Command::Shrink(args) => shrink_seed(&args),
        Command::Mutants(args) => mutants(&args),
    };
    if good { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn length(short: bool) -> Length {
    if short { Length::Short } else { Length::Long }
}

fn sweep(args: &SweepArgs) -> bool {
    let sweep = Sweep {
        from: args.from,
        seeds: args.seeds,
        threads: args.threads,
        time_max: args.minutes.map(|minutes| Duration::from_secs(60 * minutes)),
        length: length(args.short),
        mutant: None,
        first_only: false,
        progress: true,
    };
    let found = sweep.run();
    print_summary(&found);
    if let Some(path) = &args.json {
        write(path, &figures(&found));
    }
    for (seed, violation) in &found.violations {
        println!("\nseed {seed}: {violation}");
        println!("to reproduce: {}", shrink::command(&Run::of(*seed, sweep.length)));
    }
    let missed = found.missed();
    for mark in &missed {
        println!("coverage mark never hit: {}: {}", mark.name(), mark.what());
    }
    found.violations.is_empty() && missed.is_empty()
}

fn print_summary(found: &Found) {
    for (name, count) in found.stats.all() {
        println!("{count:>12}  {}", name.replace('_', " "));
    }
    let seconds = found.took.as_secs_f64();
    let hours = found.stats.hours();
    println!("{hours:>12.1}  simulated hours in {seconds:.0} s, {} seeds run twice", found.twice);
    println!("{:>12.0}  times real time", hours * 3600.0 / seconds);
    for mark in Mark::ALL {
        let hits = found.hits.get(mark).copied().unwrap_or_default();
        println!("{hits:>12}  mark {}", mark.name());
    }
}

fn figures(found: &Found) -> serde_json::Value {
    let counts: serde_json::Map<_, _> = found
        .stats
        .all()
        .into_iter()
        .map(|(name, count)| (name.to_owned(), count.into()))
        .collect();
    let marks: serde_json::Map<_, _> = Mark::ALL
        .iter()
        .map(|mark| {
            (mark.name().to_owned(), found.hits.get(mark).copied().unwrap_or_default().into())
        })
        .collect();
    serde_json::json!({
        "simulated_hours": found.stats.hours(),
        "seconds": found.took.as_secs_f64(),
        "violations": found.violations.len(),
        "run_twice": found.twice,
        "counts": counts,
        "marks": marks,
    })
}

fn write(path: &PathBuf, value: &serde_json::Value) {
    let text = serde_json::to_string_pretty(value).expect("a JSON value serialises");
    std::fs::write(path, text + "\n").expect("the file can be written");
}

fn run_of(args: &SeedArgs) -> Run {
    let mutant = args.mutant.as_deref();
    let keep = args.keep.as_deref().map(|keep| match keep {
        "none" => Vec::new(),
        some => some.split(',').map(|at| at.parse().expect("--keep takes numbers")).collect(),
    });
    Run {
        seed: args.seed,
        length: length(args.short),
        cut: Cut { keep, faulty_us: args.ms.map(|ms| ms * 1000), requests_max: args.requests },
        mutant: mutant.map(|name| Mutant::named(name).expect("no mutant of that name")),
        verbose: args.trace,
    }
}

fn seed(args: &SeedArgs) -> bool {
    let report = run_of(args).report();
    println!("trace {:016x}, {} events", report.trace_hash, report.stats.events);
    if let Some(violation) = &report.violation {
        println!("violation: {violation}");
    }
    report.violation.is_none()
}

fn shrink_seed(args: &SeedArgs) -> bool {
    let Some(shrunk) = shrink::shrink(&run_of(args), 500) else {
        println!("seed {} violates no invariant", args.seed);
        return true;
    };
    println!("after {} runs:\n{}", shrunk.tries, shrink::story(&shrunk));
    false
}

fn mutants(args: &MutantsArgs) -> bool {
    let wanted = |mutant: &&Mutant| args.only.as_deref().is_none_or(|name| name == mutant.name());
    let found_before: Vec<Mutant> = args.found.iter().flat_map(|path| found_in(path)).collect();
    let mut rows = Vec::new();
    let mut survivors = 0;
    for mutant in Mutant::ALL.iter().filter(wanted) {
        let began = Instant::now();
        let (killer, seeds) = match own_trials::failure(*mutant) {
            Some(failure) => (Some(first_words(&failure)), 0),
            None if found_before.contains(mutant) && args.seeds_found == 0 => continue,
            None if found_before.contains(mutant) => sweep_with(*mutant, args.seeds_found, args),
            None => sweep_with(*mutant, args.seeds, args),
        };
        let seconds = began.elapsed().as_secs_f64();
        survivors += u32::from(killer.is_none());
        let text = killer.as_deref().unwrap_or("SURVIVES");
        println!("{:24} {seeds:5} seeds {seconds:7.1} s  {text}", mutant.name());
        rows.push(serde_json::json!({
            "mutant": mutant.name(), "what": mutant.what(), "killed_by": killer,
            "seeds": seeds, "seconds": seconds,
        }));
    }
    if let Some(path) = &args.json {
        write(path, &serde_json::Value::Array(rows));
    }
    survivors == 0
}

/// The first violation that `mutant` causes within `seeds` seeds, if any, and the seeds used.
fn sweep_with(mutant: Mutant, seeds: u64, args: &MutantsArgs) -> (Option<String>, u64) {
    let sweep = Sweep {
        from: 0,
        seeds,
        threads: args.threads,
        time_max: None,
        length: Length::Short,
        mutant: Some(mutant),
        first_only: true,
        progress: false,
    };
    let found = sweep.run();
    let violation = found.violations.values().next();
    (violation.map(|violation| first_words(violation)), found.stats.seeds)
}

/// The mutants that the report at `path` lists as detected.
fn found_in(path: &Path) -> Vec<Mutant> {
    let text = std::fs::read_to_string(path)
        .unwrap_or_else(|error| panic!("no report at {}: {error}", path.display()));
    let report: serde_json::Value = serde_json::from_str(&text)
        .unwrap_or_else(|error| panic!("{} is not valid JSON: {error}", path.display()));
    let rows = report["mutants"].as_array().into_iter().flatten();
    rows.filter(|row| row["property"].is_string())
        .filter_map(|row| Mutant::named(row["mutant"].as_str()?))
        .collect()
}

/// The violation's text without its source location.
fn first_words(violation: &str) -> String {
    let text = violation.lines().nth(1).unwrap_or(violation);
    text.chars().take(110).collect()
}
