//! Names that the pure modules may not use: clocks, randomness and disks are passed to them as
//! arguments.
//!
//! `raft` and `kv` must give the same outputs, bit for bit, for the same inputs. So hash tables are
//! banned, too, because their order differs between runs.

use crate::code::{self, Path};
use crate::tree::{Finding, Tree};

const PURE: [&str; 2] = ["raft", "kv"];

/// Names that are banned as any segment of a path.
const WORDS: [&str; 15] = [
    "tokio",
    "tonic",
    "tracing",
    "Instant",
    "SystemTime",
    "HashMap",
    "HashSet",
    "RandomState",
    "DefaultHasher",
    "thread_rng",
    "from_os_rng",
    "ThreadRng",
    "OsRng",
    "SysRng",
    "make_rng",
];

/// Banned path prefixes.
const PATHS: [&str; 9] = [
    "std::fs",
    "std::net",
    "std::thread",
    "std::env",
    "std::process",
    "std::io",
    "rand::rng",
    "rand::random",
    "rand::*",
];

pub fn check(tree: &Tree) -> Vec<Finding> {
    let is_banned = |path: &&Path| {
        path.segments.iter().any(|segment| WORDS.contains(&segment.as_str()))
            || PATHS.iter().any(|banned| path.starts_with(banned))
    };
    let library = code::library(tree);
    let mut findings = Vec::new();
    for (file, code) in library.iter().filter(|(file, _)| PURE.contains(&file.top_module())) {
        let banned = code.paths.iter().filter(is_banned);
        findings.extend(banned.map(|path| file.finding(path.line, format!("`{}`", path.text()))));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(path: &str, text: &str) -> usize {
        check(&Tree::of(&[(path, text)])).len()
    }

    #[test]
    fn lint_reports_clock_randomness_or_disk_use_in_deterministic_modules() {
        for text in [
            "use tokio::sync::mpsc;",
            "use std::{fmt, fs};",
            "fn f() { std::thread::yield_now(); }",
            "use std::time::{Duration, Instant};",
            "use std::collections::HashMap;",
            "fn f() { rand::rng(); }",
            "use rand::rngs::SysRng;",
        ] {
            assert_eq!(count("src/raft/node.rs", text), 1, "{text}");
            assert_eq!(count("src/kv/store.rs", text), 1, "{text}");
            assert_eq!(count("src/node/driver.rs", text), 0, "{text}");
        }
    }

    #[test]
    fn lint_allows_banned_identifiers_in_comments_and_strings() {
        let text = "//! Knows no tokio.\nuse std::time::Duration; const A: &str = \"HashMap\";";
        assert_eq!(count("src/raft/node.rs", text), 0);
    }

    #[test]
    fn lint_allows_banned_identifiers_in_test_modules() {
        assert_eq!(count("src/raft/node.rs", "#[cfg(test)] mod t { use std::fs; }"), 0);
        let declared = [
            ("src/raft/mod.rs", "#[cfg(test)] mod testing;"),
            ("src/raft/testing.rs", "use std::fs;"),
            ("src/raft/testing/deep.rs", "use std::fs;"),
            ("src/raft/testing_not.rs", "use std::fs;"),
        ];
        let found = check(&Tree::of(&declared));
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].path, "src/raft/testing_not.rs");
    }
}
