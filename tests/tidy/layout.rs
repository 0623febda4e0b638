//! Checks the sizes of lines, files and folders, and that each module has a doc comment. Also
//! checks some conventions for tests, `Cargo.toml` and scripts.

use std::collections::BTreeMap;

use crate::tree::{File, Finding, Tree};

const COLUMNS_MAX: usize = 100;
const LINES_MAX: usize = 600;
const FILES_IN_A_FOLDER_MAX: usize = 22;

pub fn columns(file: &File) -> Vec<Finding> {
    // Table rows and URLs are exempt, because they cannot be wrapped.
    let is_whole = |line: &str| {
        let comment = line.trim_start().trim_start_matches(['/', '!']);
        comment.starts_with(" |") || line.contains("://")
    };
    let too_long = |line: &str| line.chars().count() > COLUMNS_MAX && !is_whole(line);
    let lines = file.text.lines().enumerate().filter(|(_, line)| too_long(line));
    lines
        .map(|(at, line)| file.finding(at + 1, format!("{} columns", line.chars().count())))
        .collect()
}

pub fn lines(file: &File) -> Vec<Finding> {
    let lines = file.text.lines().count();
    let too_many = lines > LINES_MAX;
    too_many.then(|| file.finding(0, format!("{lines} lines"))).into_iter().collect()
}

/// Finds folders with too many source files, and any `name.rs` that should be `name/mod.rs`.
pub fn folders(tree: &Tree) -> Vec<Finding> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for file in tree.files().filter(|file| file.is_rust()) {
        if let Some((folder, _)) = file.path.rsplit_once('/') {
            *counts.entry(folder).or_default() += 1;
        }
    }
    let mut findings = Vec::new();
    for (folder, count) in counts {
        if count > FILES_IN_A_FOLDER_MAX {
            findings.push(File::new(folder, "").finding(0, format!("{count} source files")));
        }
        let beside = tree.get(&format!("{folder}.rs"));
        findings.extend(beside.map(|file| file.finding(0, format!("move it to {folder}/mod.rs"))));
    }
    findings
}

/// Finds `#[ignore]` attributes whose reason does not begin with `needs`. CI runs ignored tests
/// too, so a missing tool is the only valid reason.
pub fn ignored_tests(file: &File) -> Vec<Finding> {
    let lacks_reason =
        |line: &str| line.starts_with("#[ignore") && !line.starts_with("#[ignore = \"needs ");
    let lines = file.text.lines().enumerate().filter(|(_, line)| lacks_reason(line.trim_start()));
    lines.map(|(at, _)| file.finding(at + 1, "the reason does not begin with `needs`")).collect()
}

/// Finds `#[test]` functions in suites with `harness = false`, where they silently never run.
pub fn tests_without_harness(tree: &Tree) -> Vec<Finding> {
    let manifest = tree.get("Cargo.toml").map_or("", |file| &file.text);
    let targets = manifest.split("\n[").filter(|target| target.contains("\nharness = false"));
    let folders: Vec<&str> = targets
        .filter_map(|target| target.split_once("\npath = \"")?.1.split_once("main.rs"))
        .map(|(folder, _)| folder)
        .collect();
    let is_test = |line: &str| line == "#[test]" || line.starts_with("#[tokio::test");
    let mut findings = Vec::new();
    for file in
        tree.files().filter(|file| folders.iter().any(|folder| file.path.starts_with(folder)))
    {
        let tests = file.text.lines().enumerate().filter(|(_, line)| is_test(line.trim()));
        findings.extend(
            tests.map(|(at, _)| {
                file.finding(at + 1, "this test never runs; register it as a `Trial`")
            }),
        );
    }
    findings
}

pub fn head(file: &File) -> Vec<Finding> {
    let first = file.text.lines().find(|line| !line.trim().is_empty()).unwrap_or_default();
    let says = first.strip_prefix("//!").is_some_and(|words| !words.trim().is_empty());
    let missing = !says;
    missing.then(|| file.finding(1, "the file does not begin with `//!`")).into_iter().collect()
}

/// Finds cargo targets without an explicit `path`. cargo requires the files of such targets to
/// exist, but the image's dependency layer has no tests, benches or examples.
pub fn targets(file: &File) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut open: Option<(usize, &str)> = None;
    for (at, line) in file.text.lines().chain(["["]).enumerate() {
        if line.starts_with('[') {
            if let Some((start, name)) = open.take() {
                findings.push(file.finding(start, format!("{name} names no path")));
            }
            let is_target =
                ["[[bin]]", "[[test]]", "[[bench]]", "[[example]]"].contains(&line.trim());
            open = is_target.then(|| (at + 1, line.trim()));
        } else if line.starts_with("path") {
            open = None;
        }
    }
    findings
}

/// Finds pipes whose reader exits early, such as `| head`. The writer may then die of SIGPIPE,
/// which fails a script with `pipefail`. Use `sed -n 1p`, which reads to the end.
pub fn pipes(file: &File) -> Vec<Finding> {
    let leaves_early =
        |line: &str| line.contains("| head") || (line.contains("awk ") && line.contains("exit }"));
    let lines = file.text.lines().enumerate().filter(|(_, line)| leaves_early(line));
    lines
        .map(|(at, _)| {
            file.finding(at + 1, "the pipe's reader exits early, which can cause SIGPIPE")
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(check: fn(&File) -> Vec<Finding>, text: &str) -> usize {
        check(&File::new("src/sample.rs", text)).len()
    }

    #[test]
    fn lint_reports_a_line_over_the_column_limit() {
        assert_eq!(count(columns, &"é".repeat(100)), 0);
        assert_eq!(count(columns, &"é".repeat(101)), 1);
        assert_eq!(count(columns, &format!("//! | {} |", "x".repeat(100))), 0);
        assert_eq!(count(columns, &format!("// https://{}", "x".repeat(100))), 0);
    }

    #[test]
    fn lint_reports_a_file_with_too_many_lines() {
        assert_eq!(count(lines, &"x\n".repeat(600)), 0);
        assert_eq!(count(lines, &"x\n".repeat(601)), 1);
    }

    #[test]
    fn lint_reports_oversized_folders_and_misplaced_module_files() {
        let count = |paths: &[String]| {
            let files: Vec<(&str, &str)> = paths.iter().map(|path| (path.as_str(), "")).collect();
            folders(&Tree::of(&files)).len()
        };
        let paths: Vec<String> = (0..23).map(|number| format!("src/a/{number}.rs")).collect();
        assert_eq!((count(&paths[1..]), count(&paths)), (0, 1));
        assert_eq!(count(&["src/a.rs", "src/a/b.rs"].map(String::from)), 1);
        assert_eq!(count(&["src/a/mod.rs", "src/a/b.rs"].map(String::from)), 0);
    }

    #[test]
    fn lint_reports_an_ignored_test_that_names_no_required_tool() {
        assert_eq!(count(ignored_tests, "  #[ignore = \"needs etcd\"]"), 0);
        assert_eq!(count(ignored_tests, "#[ignore]\n  #[ignore = \"slow\"]"), 2);
    }

    #[test]
    fn lint_reports_a_test_attribute_in_a_suite_with_a_custom_harness() {
        let manifest = "[[test]]\npath = \"a/main.rs\"\nharness = false\n\
                        [[test]]\npath = \"b/main.rs\"";
        let count = |path| {
            tests_without_harness(&Tree::of(&[("Cargo.toml", manifest), (path, "#[test]")])).len()
        };
        assert_eq!(["a/one.rs", "b/one.rs"].map(count), [1, 0]);
    }

    #[test]
    fn lint_reports_a_module_without_a_doc_comment() {
        assert_eq!(count(head, "//! Why.\nuse x;"), 0);
        for text in ["", "use x;", "//!\nuse x;", "// why\n//! late"] {
            assert_eq!(count(head, text), 1, "{text:?}");
        }
    }

    #[test]
    fn lint_reports_a_shell_pipeline_whose_reader_exits_early() {
        assert_eq!(count(pipes, "etcd --version | sed -n 1p\nhead -n 1 file"), 0);
        assert_eq!(count(pipes, "etcd --version | head -n 1"), 1);
        assert_eq!(count(pipes, "members | awk '$1 == 2 { print; exit }'"), 1);
    }

    #[test]
    fn lint_reports_a_cargo_target_without_an_explicit_path() {
        assert_eq!(count(targets, "[[bench]]\nname = \"a\"\npath = \"b\"\n[lib]\nname = \"c\""), 0);
        assert_eq!(count(targets, "[[bench]]\nname = \"a\"\n[lib]\npath = \"b\""), 1);
        assert_eq!(count(targets, "[lib]\n[[test]]\nname = \"a\""), 1);
    }
}
