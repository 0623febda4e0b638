//! Checks rules that the compiler does not: the dependencies between modules, names that are banned
//! in pure modules, the sizes of files, module docs, links in the manual, the names of
//! variables, and the tiers of the tests.
//!
//! Each rule is a function from text to findings. Its own tests give it samples that break the
//! rule, to prove that it still detects them. The rules read files, and do not use the crate.
//! They leave out what rustfmt and clippy already check, such as the length of functions.

mod banned;
mod code;
mod cycles;
mod dependencies;
mod drill;
mod layout;
mod links;
mod spawns;
mod tiers;
mod tree;
mod variables;
mod versions;

use tree::{File, Finding, Tree};

/// Fails with all findings at once, one per line, so that one run is enough to fix them all.
fn report(rule: &str, findings: &[Finding]) {
    let lines: Vec<String> = findings.iter().map(ToString::to_string).collect();
    assert!(findings.is_empty(), "{rule}:\n{}\n", lines.join("\n"));
}

fn for_each(
    tree: &Tree,
    wanted: fn(&File) -> bool,
    check: fn(&File) -> Vec<Finding>,
) -> Vec<Finding> {
    let checked: Vec<&File> = tree.files().filter(|file| wanted(file)).collect();
    assert!(!checked.is_empty(), "the rule found no file to look at");
    checked.into_iter().flat_map(check).collect()
}

#[test]
fn modules_have_only_allowed_dependencies() {
    let tree = Tree::read();
    report("dependencies between modules (docs/ARCHITECTURE.md)", &dependencies::check(&tree));
}

#[test]
fn imports_between_files_have_no_cycle() {
    report("import cycles", &cycles::check(&Tree::read()));
}

#[test]
fn parts_of_raft_drill_do_not_import_each_other() {
    report("the parts of raft-drill", &drill::check(&Tree::read()));
}

#[test]
fn pure_modules_use_no_clock_randomness_or_disk() {
    let tree = Tree::read();
    report("names banned in the pure modules", &banned::check(&tree));
}

#[test]
fn tasks_and_threads_are_spawned_only_in_the_allowed_files() {
    let tree = Tree::read();
    report("tasks and threads that are spawned outside the allowed files", &spawns::check(&tree));
}

#[test]
fn lines_have_at_most_100_columns() {
    let findings = for_each(&Tree::read(), File::is_wrapped, layout::columns);
    report("at most 100 columns", &findings);
}

#[test]
fn files_have_at_most_600_lines() {
    let findings = for_each(&Tree::read(), File::is_rust, layout::lines);
    report("at most 600 lines a file", &findings);
}

#[test]
fn modules_begin_with_documentation() {
    let findings = for_each(&Tree::read(), File::is_rust, layout::head);
    report("a module begins with //! and says why it exists", &findings);
}

#[test]
fn every_cargo_target_has_an_explicit_path() {
    let findings = for_each(&Tree::read(), |file| file.path == "Cargo.toml", layout::targets);
    report("the image builds from the manifest and src alone", &findings);
}

#[test]
fn shell_scripts_have_no_pipeline_whose_reader_exits_early() {
    let is_strict = |file: &File| file.text.starts_with("#!") && file.text.contains("pipefail");
    let findings = for_each(&Tree::read(), is_strict, layout::pipes);
    report("pipes in scripts with `pipefail`", &findings);
}

#[test]
fn links_of_the_docs_resolve() {
    let tree = Tree::read();
    report("links in Markdown", &links::check(&tree));
}

#[test]
fn docs_name_exactly_the_environment_variables_that_the_code_defines() {
    let tree = Tree::read();
    report("RAFT_* variables", &variables::check(&tree));
}

#[test]
fn versions_in_the_dockerfile_and_readme_match_cargo_toml() {
    let tree = Tree::read();
    report("versions stated outside Cargo.toml", &versions::check(&tree));
}

#[test]
fn source_folders_obey_the_file_count_limit_and_the_mod_rs_convention() {
    report("folders", &layout::folders(&Tree::read()));
}

#[test]
fn ignored_tests_name_the_tool_that_they_need() {
    let findings = for_each(&Tree::read(), File::is_rust, layout::ignored_tests);
    report("ignored tests", &findings);
}

#[test]
fn suites_with_their_own_harness_have_no_test_attributes() {
    report("tests that never run", &layout::tests_without_harness(&Tree::read()));
}

#[test]
fn every_test_suite_runs_in_exactly_one_ci_stage() {
    report("suites and stages (CONTRIBUTING.md)", &tiers::suites_have_one_stage(&Tree::read()));
}

#[test]
fn default_cargo_test_run_has_few_tests_that_start_processes() {
    report("the quick tier (CONTRIBUTING.md)", &tiers::quick_tier_is_small(&Tree::read()));
}

#[test]
fn timing_sensitive_tests_are_only_in_suites_that_run_serially() {
    report("tests that need the machine alone", &tiers::timed_tests_are_serial(&Tree::read()));
}
