//! The model checker's command line: `check`, `mutants` and `list`.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use raft_node::testpoints::Mutant;
use serde_json::json;

use crate::model::search::{self, Found, Limits};
use crate::model::specs::{self, Preset};
use crate::model::trials::STATES_FOR_A_MUTANT;
use crate::model::{counterexample, mutants};

const PROGRESS: Duration = Duration::from_secs(10);

/// Model checking of the core.
#[derive(Debug, Parser)]
pub enum Command {
    /// Runs the searches, and fails if an invariant is violated or a goal is not reached.
    Check {
        /// Runs only these searches (comma-separated).
        #[arg(long, value_delimiter = ',')]
        preset: Vec<String>,
        /// The maximum number of states per search.
        #[arg(long, default_value_t = 800_000)]
        states: usize,
        /// The number of search threads.
        #[arg(long, default_value_t = 2)]
        threads: usize,
        /// Writes the statistics to this JSON file.
        #[arg(long)]
        json: Option<PathBuf>,
    },
    /// Checks that the searches detect every mutant of the core.
    Mutants {
        /// Checks only this mutant. The default is all mutants.
        #[arg(long)]
        only: Option<String>,
        /// The maximum number of states per mutant and search.
        #[arg(long, default_value_t = STATES_FOR_A_MUTANT)]
        states: usize,
        /// The number of search threads.
        #[arg(long, default_value_t = 2)]
        threads: usize,
        /// Prints the counterexample for each mutant.
        #[arg(long)]
        stories: bool,
        /// Writes the statistics to this JSON file.
        #[arg(long)]
        json: Option<PathBuf>,
    },
    /// Lists the searches and the mutants, or shows the initial state of one search.
    List {
        /// The search whose initial state to show.
        preset: Option<String>,
    },
}

/// Parses the arguments as a `model` command. Returns `None` if they are for the test harness.
pub fn from_arguments() -> Option<Command> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let [first, second, ..] = words.as_slice() else { return None };
    // Without one of these subcommands, `model` is a test name filter for the test harness.
    let is_command = first == "model" && ["check", "mutants", "list"].contains(&second.as_str());
    is_command.then(|| Command::parse_from(&words))
}

impl Command {
    pub fn run(self) -> ExitCode {
        let (passed, figures, json) = match self {
            Self::Check { preset, states, threads, json } => {
                let (passed, figures) = check(&preset, states, threads);
                (passed, figures, json)
            }
            Self::Mutants { only, states, threads, stories, json } => {
                let (passed, figures) = kill_all(only.as_deref(), states, threads, stories);
                (passed, figures, json)
            }
            Self::List { preset } => {
                list(preset.as_deref());
                return ExitCode::SUCCESS;
            }
        };
        if let Some(path) = json {
            let text = serde_json::to_string_pretty(&figures).expect("plain values");
            if let Err(error) = std::fs::write(&path, text + "\n") {
                println!("{}: {error}", path.display());
                return ExitCode::FAILURE;
            }
        }
        if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }
}

fn list(only: Option<&str>) {
    if let Some(preset) = only.and_then(specs::named) {
        println!("{}\n{}", preset.what, counterexample::describe_initial_state(&preset.rules));
        return;
    }
    for preset in specs::all() {
        println!("{:14} {}", preset.name, preset.what);
    }
    for mutant in mutants::all() {
        println!("{:24} {}", mutant.name(), mutant.what());
    }
}

fn check(only: &[String], states: usize, threads: usize) -> (bool, serde_json::Value) {
    let wanted = |preset: &Preset| only.is_empty() || only.iter().any(|name| name == preset.name);
    let searches: Vec<Preset> = specs::all().into_iter().filter(wanted).collect();
    // Fail if a requested name matches no search.
    let mut passed = searches.len() >= only.len();
    let mut figures = Vec::new();
    let (mut all_states, mut all_seconds) = (0, 0.0);
    println!("search             states  transitions  depth  seconds  met");
    for preset in searches {
        let limits = Limits { states, threads, mutant: None, progress: Some(PROGRESS) };
        let found = search::run(&preset.rules, limits);
        let missed = preset.missed(&found);
        let more = if found.exhausted { " " } else { "+" };
        println!(
            "{:14} {:>10}{more} {:>11}  {:>5}  {:>7.1}  {}/{}",
            preset.name,
            found.states,
            found.transitions,
            found.depth,
            found.seconds,
            preset.wanted() - missed.len(),
            preset.wanted(),
        );
        if let Some(example) = &found.violation {
            println!("{}", counterexample::report(&preset.rules, example));
        }
        if !missed.is_empty() {
            println!("  goals and marks not reached: {missed:?}");
        }
        passed &= found.violation.is_none() && missed.is_empty();
        all_states += found.states;
        all_seconds += found.seconds;
        figures.push(figures_of(&preset, &found, &missed));
    }
    println!("{:14} {all_states:>10}                      {all_seconds:>7.1}", "in all");
    (passed, json!({ "searches": figures, "states": all_states, "seconds": all_seconds }))
}

fn figures_of(preset: &Preset, found: &Found, missed: &[String]) -> serde_json::Value {
    let marks: serde_json::Map<_, _> =
        found.marks.iter().map(|(mark, count)| (mark.name().to_owned(), json!(count))).collect();
    json!({
        "preset": preset.name,
        "states": found.states,
        "transitions": found.transitions,
        "depth": found.depth,
        "exhausted": found.exhausted,
        "seconds": found.seconds,
        "violations": usize::from(found.violation.is_some()),
        "missed": missed,
        "marks": marks,
    })
}

fn kill_all(
    only: Option<&str>,
    states: usize,
    threads: usize,
    stories: bool,
) -> (bool, serde_json::Value) {
    let wanted = |mutant: &Mutant| only.is_none_or(|name| name == mutant.name());
    let bugs: Vec<Mutant> = mutants::all().filter(wanted).collect();
    let mut passed = !bugs.is_empty();
    let mut figures = Vec::new();
    println!("bug                       found in        states  depth  seconds  by");
    for mutant in bugs {
        let kill = mutants::kill(mutant, states, threads);
        passed &= kill.is_some();
        match &kill {
            Some(kill) => {
                println!(
                    "{:24}  {:14} {:>7}  {:>5}  {:>7.1}  {}",
                    mutant.name(),
                    kill.preset,
                    kill.states,
                    kill.example.actions.len(),
                    kill.seconds,
                    kill.example.violation.property,
                );
                if stories {
                    let preset =
                        specs::named(kill.preset).expect("the preset that found the mutant exists");
                    println!(
                        "{}",
                        counterexample::report_with_mutant(
                            &preset.rules,
                            &kill.example,
                            Some(mutant)
                        )
                    );
                }
            }
            None => println!("{:24}  LIVES", mutant.name()),
        }
        figures.push(json!({
            "mutant": mutant.name(),
            "what": mutant.what(),
            "preset": kill.as_ref().map(|kill| kill.preset),
            "states": kill.as_ref().map(|kill| kill.states),
            "depth": kill.as_ref().map(|kill| kill.example.actions.len()),
            "seconds": kill.as_ref().map(|kill| kill.seconds),
            "property": kill.as_ref().map(|kill| kill.example.violation.property),
        }));
    }
    (passed, json!({ "mutants": figures }))
}
