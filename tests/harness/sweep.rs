//! How much of a sweep runs: a sample in the quick tier, and every seed, state and case with
//! `--include-ignored`.

use std::ops::Range;
use std::sync::OnceLock;

use libtest_mimic::Trial;

/// A sample is one part in this many.
const SHARE: u64 = 50;

static IS_WHOLE: OnceLock<bool> = OnceLock::new();

/// Whether this process runs whole sweeps.
pub fn is_whole() -> bool {
    let is_asked = |word: String| word == "--include-ignored" || word == "--ignored";
    *IS_WHOLE.get_or_init(|| std::env::args().any(is_asked))
}

/// Turns sampling off, for a command that is no test.
pub fn make_whole() {
    IS_WHOLE.set(true).expect("no sweep has begun");
}

/// How many of `whole` seeds, states or cases to run: at least one.
pub fn size(whole: u64) -> u64 {
    if is_whole() { whole } else { whole.div_ceil(SHARE) }
}

/// The seeds to run, of the first `whole` ones.
pub fn seeds(whole: u64) -> Range<u64> {
    0..size(whole)
}

/// For a test whose claim needs every seed, such as that each coverage mark is reached, or whose
/// single seed takes seconds without optimisation.
pub fn whole_only(trial: Trial) -> Trial {
    trial.with_ignored_flag(true).with_kind("whole sweep")
}

/// For a search for mutants. The stage `mutants` selects these tests by their kind.
pub fn of_mutants(trial: Trial) -> Trial {
    trial.with_ignored_flag(true).with_kind("mutants")
}
