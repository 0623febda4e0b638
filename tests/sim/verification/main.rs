//! Judges a long verification run. It combines the results of the simulation, the model checker and
//! the component tests, and decides whether they are sufficient.
//!
//! ```text
//! cargo test --test verification -- verdict --from target/proof
//! ```
//!
//! It prints the checks that detected each mutant, and writes `report.md` into the same folder.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "this tool prints a report")]

#[allow(dead_code, reason = "shared with the suite `sim`")]
#[path = "../components/mod.rs"]
mod components;

mod figures;
mod report;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Parser;
use libtest_mimic::{Arguments, Trial};

use figures::Figures;

/// The verdict on a long run.
#[derive(Debug, Parser)]
enum Command {
    /// Fails unless every mutant was detected, every coverage mark was hit and no invariant was
    /// violated
    Verdict {
        /// The folder with `sweep*.json`, `model.json` and `mutants-{model,components,sim}.json`
        #[arg(long)]
        from: PathBuf,
        /// Read only the reports about mutants: check no marks, and write no report
        #[arg(long)]
        mutants_only: bool,
    },
    /// Runs the component tests with each of their mutants, and reports which are detected
    Components {
        /// The file for the result
        #[arg(long)]
        json: PathBuf,
    },
}

fn main() -> ExitCode {
    if matches!(std::env::args().nth(1).as_deref(), Some("verdict" | "components")) {
        return run(&Command::parse());
    }
    let arguments = Arguments::from_args();
    let trials = vec![Trial::test("a_mutant_that_survives_fails_the_verdict", || {
        Ok(figures::survivor_and_missed_mark_are_reported()?)
    })];
    libtest_mimic::run(&arguments, trials).exit_code()
}

fn run(command: &Command) -> ExitCode {
    // Silence panics: a mutant that trips an assertion is an expected result, not a tool failure.
    std::panic::set_hook(Box::new(|_| {}));
    let done = match command {
        Command::Verdict { from, mutants_only } => verdict(from, *mutants_only),
        Command::Components { json } => components_alone(json),
    };
    done.unwrap_or_else(|error| {
        eprintln!("{error}");
        ExitCode::FAILURE
    })
}

fn components_alone(json: &Path) -> Result<ExitCode, String> {
    let report = figures::components_report();
    std::fs::write(json, report.to_string())
        .map_err(|error| format!("{}: {error}", json.display()))?;
    Ok(ExitCode::SUCCESS)
}

fn verdict(from: &Path, mutants_only: bool) -> Result<ExitCode, String> {
    let mut figures = Figures::of_mutants(from)?;
    print!("{}", figures.table_of_mutants());
    let mut faults = Vec::new();
    if !mutants_only {
        figures.add_long_runs(from)?;
        faults = figures.coverage_gaps();
        let path = from.join("report.md");
        std::fs::write(&path, report::markdown(&figures))
            .map_err(|error| format!("{}: {error}", path.display()))?;
    }
    faults.extend(figures.faults());
    for fault in &faults {
        eprintln!("{fault}");
    }
    Ok(if faults.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
