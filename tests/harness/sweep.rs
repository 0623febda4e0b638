//! Sets the size of sweeps: tests that loop over many seeds, states or cases. The quick tier runs a
//! sample of them, and `--include-ignored` runs all.

use std::ops::Range;
use std::sync::OnceLock;

use libtest_mimic::Trial;

/// A sample runs 1/`SHARE` of the whole sweep.
const SHARE: u64 = 50;

static IS_WHOLE: OnceLock<bool> = OnceLock::new();

/// Whether this process runs whole sweeps.
pub fn is_whole() -> bool {
    let is_asked = |word: String| word == "--include-ignored" || word == "--ignored";
    *IS_WHOLE.get_or_init(|| std::env::args().any(is_asked))
}

/// Turns sampling off. Commands other than tests call this.
pub fn make_whole() {
    IS_WHOLE.set(true).expect("no sweep has begun");
}

/// How many of `whole` seeds, states or cases to run: at least one.
pub fn size(whole: u64) -> u64 {
    if is_whole() { whole } else { whole.div_ceil(SHARE) }
}

/// The seeds to run: `0..whole`, or only the first of them in a sample.
pub fn seeds(whole: u64) -> Range<u64> {
    0..size(whole)
}

/// Makes `trial` run only in whole sweeps. Use it if the test needs every seed (for example to
/// reach each coverage mark), or if one seed takes seconds without optimisation.
pub fn whole_only(trial: Trial) -> Trial {
    trial.with_ignored_flag(true).with_kind("whole sweep")
}

/// Marks `trial` as a mutation test. It is ignored by default; the CI stage `mutants` selects it.
pub fn of_mutants(trial: Trial) -> Trial {
    trial.with_ignored_flag(true).with_kind("mutants")
}
