//! The tests of the model checker.

use harness::sweep;
use libtest_mimic::{Failed, Trial};
use raft_node::testpoints::Mutant;

use crate::model::search::{self, Limits};
use crate::model::specs::{self, Preset};
use crate::model::{counterexample, mutants};

/// A state limit large enough to detect every mutant. Most need only a few thousand states.
pub const STATES_FOR_A_MUTANT: usize = 400_000;

pub fn all() -> Vec<Trial> {
    let mut trials = Vec::new();
    for preset in specs::all() {
        let name = format!("model::{}::keeps_all_invariants", preset.name);
        trials.push(Trial::test(name, move || keeps_all_invariants(&preset)));
    }
    for mutant in mutants::all() {
        let name = format!("model::mutants::{}_is_found", mutant.name());
        trials.push(sweep::of_mutants(Trial::test(name, move || is_found(mutant))));
    }
    trials
}

fn keeps_all_invariants(preset: &Preset) -> Result<(), Failed> {
    let states = sweep::size(preset.states as u64) as usize;
    let limits = Limits { states, threads: 1, mutant: None, progress: None };
    let found = search::run(&preset.rules, limits);
    if let Some(example) = &found.violation {
        return Err(counterexample::report(&preset.rules, example).into());
    }
    // Check the goals only in a full run. A shortened run stops before it reaches the deep ones.
    let missed = if sweep::is_whole() { preset.missed(&found) } else { Vec::new() };
    if missed.is_empty() {
        Ok(())
    } else {
        Err(format!("goals and marks not reached: {missed:?}").into())
    }
}

fn is_found(mutant: Mutant) -> Result<(), Failed> {
    match mutants::kill(mutant, STATES_FOR_A_MUTANT, 1) {
        Some(_) => Ok(()),
        None => Err(format!("mutant {} survived: {}", mutant.name(), mutant.what()).into()),
    }
}
