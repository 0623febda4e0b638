//! Sets the size of sweeps: tests that loop over many seeds, states or cases. The quick tier runs a
//! sample of them, and `--include-ignored` runs all.

use std::ops::Range;
use std::sync::OnceLock;

use libtest_mimic::Trial;

/// A quick run covers 1/`SHARE` of the seeds or cases of a full run.
const SHARE: u64 = 50;

static IS_WHOLE: OnceLock<bool> = OnceLock::new();

/// Whether this process runs all seeds and cases of each test, rather than a sample.
pub fn is_whole() -> bool {
    let is_asked = |word: String| word == "--include-ignored" || word == "--ignored";
    *IS_WHOLE.get_or_init(|| std::env::args().any(is_asked))
}

/// Makes this process run all seeds and cases, rather than a sample. Commands other than tests call
/// this.
pub fn make_whole() {
    IS_WHOLE.set(true).expect("no sweep has begun");
}

/// How many of `whole` seeds, states or cases to run: at least one.
pub fn size(whole: u64) -> u64 {
    if is_whole() { whole } else { whole.div_ceil(SHARE) }
}

/// The seeds to run: `0..whole` in a full run, or only the start of that range in a quick run.
pub fn seeds(whole: u64) -> Range<u64> {
    0..size(whole)
}

/// Makes `trial` run only in full runs (`--include-ignored`). Use it if the test needs every seed
/// (for example to reach each coverage mark), or if one seed takes seconds without optimisation.
pub fn whole_only(trial: Trial) -> Trial {
    trial.with_ignored_flag(true).with_kind("whole sweep")
}

/// Marks `trial` as a mutation test. It is ignored by default; the CI stage `mutants` selects it.
pub fn of_mutants(trial: Trial) -> Trial {
    trial.with_ignored_flag(true).with_kind("mutants")
}
