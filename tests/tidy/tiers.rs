//! Each test suite must belong to one CI stage, and the quick tier (`cargo test`) must stay small.

use std::collections::BTreeMap;

use crate::tree::{File, Finding, Tree};

const PROCESS_TESTS_MAX: usize = 40;

/// The suites that plain `cargo test` runs. They make up the CI stage `quick`.
const QUICK: [&str; 5] = ["embed", "parsers", "sim", "smoke", "tidy"];

/// The quick suites of which `cargo test` runs only a sample. Another stage runs them in full.
const SAMPLED: [&str; 2] = ["parsers", "sim"];

/// The only quick suite that may start processes.
const SMOKE: &str = "tests/smoke/";

const STAGES: &str = ".ci/stages/";

/// A test target of the package.
struct Suite<'a> {
    name: &'a str,
    /// The folder that contains the suite's `main.rs`, with a final `/`.
    folder: &'a str,
    runs_by_default: bool,
    has_own_harness: bool,
}

/// The suites of the manifest, and those that cargo finds by their paths.
fn suites(tree: &Tree) -> Vec<Suite<'_>> {
    let manifest = tree.get("Cargo.toml").map_or("", |file| &file.text);
    let mut suites = BTreeMap::new();
    for path in tree.files().map(|file| file.path.as_str()) {
        let rest = path.strip_prefix("tests/").unwrap_or_default();
        let name = rest.strip_suffix("/main.rs").or_else(|| rest.strip_suffix(".rs"));
        if let Some(name) = name.filter(|name| !name.contains('/')) {
            let folder = path.trim_end_matches("main.rs");
            let suite = Suite { name, folder, runs_by_default: true, has_own_harness: false };
            suites.insert(name, suite);
        }
    }
    for target in manifest.split("\n[").filter(|target| target.starts_with("[test]]")) {
        let value = |key| target.split_once(&format!("\n{key} = \""))?.1.split('"').next();
        let (Some(name), Some(path)) = (value("name"), value("path")) else { continue };
        let suite = Suite {
            name,
            folder: &path[..path.rfind('/').map_or(0, |slash| slash + 1)],
            runs_by_default: !target.contains("\ntest = false"),
            has_own_harness: target.contains("\nharness = false"),
        };
        suites.insert(name, suite);
    }
    suites.into_values().collect()
}

fn stages(tree: &Tree) -> impl Iterator<Item = (&str, &File)> {
    tree.files().filter_map(|file| Some((file.path.strip_prefix(STAGES)?, file)))
}

/// The suites that a stage's script passes to `run_suites` (defined in `.ci/stage.sh`).
fn suites_of(stage: &File) -> impl Iterator<Item = &str> {
    let calls = stage.text.lines().filter_map(|line| line.trim().strip_prefix("run_suites "));
    let is_suite = |word: &&str| *word != "--" && !word.starts_with('#');
    calls.flat_map(move |words| words.split_whitespace().take_while(is_suite))
}

/// Checks that exactly one CI stage runs each suite, and that `cargo test` runs only the `QUICK`
/// suites, so that it stays fast.
pub fn suites_have_one_stage(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    let suites = suites(tree);
    for (_, stage) in stages(tree) {
        let unknown =
            suites_of(stage).filter(|name| suites.iter().all(|suite| suite.name != *name));
        findings.extend(unknown.map(|name| stage.finding(0, format!("unknown suite {name}"))));
    }
    for suite in suites {
        let name = suite.name;
        let mut find = |what| findings.push(File::new(suite.folder, "").finding(0, what));
        let is_quick = QUICK.contains(&name);
        if suite.runs_by_default != is_quick {
            find(format!("{name} needs `test = {is_quick}` in Cargo.toml"));
        }
        let mut owners: Vec<&str> = stages(tree)
            .filter(|(_, stage)| suites_of(stage).any(|other| other == name))
            .map(|(stage, _)| stage)
            .collect();
        if is_quick && !SAMPLED.contains(&name) {
            owners.push("quick");
        }
        if owners.len() != 1 {
            find(format!("{name} must belong to one stage in {STAGES}, and has {owners:?}"));
        }
    }
    findings
}

fn files_of<'a>(tree: &'a Tree, folder: &'a str) -> impl Iterator<Item = &'a File> {
    tree.files().filter(move |file| file.is_rust() && file.path.starts_with(folder))
}

pub fn quick_tier_is_small(tree: &Tree) -> Vec<Finding> {
    let is_test =
        |line: &&str| line.trim() == "#[test]" || line.trim().starts_with("#[tokio::test");
    let count = files_of(tree, SMOKE).flat_map(|file| file.text.lines()).filter(is_test).count();
    let mut findings = Vec::new();
    if count > PROCESS_TESTS_MAX {
        let what = format!("{count} tests, {PROCESS_TESTS_MAX} allowed: move one to tests/cluster");
        findings.push(File::new(SMOKE, "").finding(0, what));
    }
    // Skip `tests/tidy` too, because its source contains the very words that are searched for.
    let others = suites(tree).into_iter().filter(|suite| suite.runs_by_default);
    for suite in others.filter(|suite| ![SMOKE, "tests/tidy/"].contains(&suite.folder)) {
        let starts = files_of(tree, suite.folder).filter(|file| starts_processes(&file.text));
        findings.extend(starts.map(|file| file.finding(0, "starts processes outside tests/smoke")));
    }
    findings
}

/// Whether a file uses one of the package's binaries, or a part of the harness other than
/// `checkers` and `sweep`.
fn starts_processes(text: &str) -> bool {
    let is_pure = |rest: &str| rest.starts_with("checkers") || rest.starts_with("sweep");
    text.contains("CARGO_BIN_EXE") || !text.split("harness::").skip(1).all(is_pure)
}

/// Finds `despite_stalls` in parallel suites. There it would mistake the load of other tests for a
/// stall of the host, and retry a real failure.
pub fn timed_tests_are_serial(tree: &Tree) -> Vec<Finding> {
    let is_parallel =
        |suite: &Suite| !suite.has_own_harness && !["tidy", "harness_tests"].contains(&suite.name);
    let files = suites(tree).into_iter().filter(is_parallel).flat_map(|s| files_of(tree, s.folder));
    let timed = files.filter(|file| file.text.contains("despite_stalls"));
    timed
        .map(|file| file.finding(0, "move the test with `despite_stalls` to tests/serial"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOW: (&str, &str) =
        ("Cargo.toml", "\n[[test]]\nname = \"slow\"\npath = \"tests/slow/main.rs\"\ntest = false");

    #[test]
    fn lint_requires_each_test_suite_to_run_in_exactly_one_ci_stage() {
        let count = |first, second| {
            let files = [SLOW, (".ci/stages/a", first), (".ci/stages/b", second)];
            suites_have_one_stage(&Tree::of(&files)).len()
        };
        assert_eq!(count("run_suites slow -- --skip x", ""), 0);
        assert_eq!(count("run_suites slow mistyped", ""), 1);
        assert_eq!(count("run_suites # slow", "# run_suites slow"), 1);
        assert_eq!(count("run_suites slow", "  run_suites slow"), 1);
    }

    #[test]
    fn lint_allows_only_the_quick_suites_in_the_default_cargo_test_run() {
        let count = |path, stage| {
            suites_have_one_stage(&Tree::of(&[(path, ""), (".ci/stages/a", stage)])).len()
        };
        assert_eq!(count("tests/smoke/main.rs", ""), 0);
        assert_eq!(count("tests/smoke/main.rs", "run_suites smoke"), 1);
        assert_eq!(count("tests/new/main.rs", "run_suites new"), 1);
        assert_eq!(count("tests/new.rs", "run_suites new"), 1);
        assert_eq!(count("tests/sim/main.rs", "run_suites sim"), 0);
        assert_eq!(count("tests/sim/main.rs", ""), 1);
    }

    #[test]
    fn lint_reports_too_many_tests_that_start_processes_in_the_quick_suites() {
        let count = |path, text: &str| quick_tier_is_small(&Tree::of(&[(path, text)])).len();
        let tests = |count| "#[tokio::test]\n".repeat(count);
        assert_eq!(count("tests/smoke/main.rs", &tests(PROCESS_TESTS_MAX)), 0);
        assert_eq!(count("tests/smoke/main.rs", &tests(PROCESS_TESTS_MAX + 1)), 1);
        assert_eq!(count("tests/sim/main.rs", "use harness::checkers::History;"), 0);
        assert_eq!(count("tests/sim/main.rs", "use harness::Cluster;"), 1);
    }

    #[test]
    fn lint_reports_a_timing_sensitive_test_in_a_parallel_suite() {
        let count = |manifest: &str| {
            let files = [("Cargo.toml", manifest), ("tests/slow/a.rs", "despite_stalls(test)")];
            timed_tests_are_serial(&Tree::of(&files)).len()
        };
        assert_eq!(count(&format!("{}\nharness = false", SLOW.1)), 0);
        assert_eq!(count(SLOW.1), 1);
    }
}
