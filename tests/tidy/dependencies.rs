//! Which module may use which other module. The compiler does not check this within one crate.
//!
//! `raft` and `kv` depend on no other module, so the simulation and the model checker can run them
//! unchanged. The other rules limit how far a change in one module can spread. Test code is exempt,
//! so that it can substitute a module.

use crate::code::{self, Code};
use crate::tree::{File, Finding, Tree};

/// The modules that wire the others together, and so may use all of them.
const WIRING: [&str; 4] = ["main", "lib", "app", "embed"];

/// The paths that every module may use: test points, locks, and the version.
const COMMON: [&str; 3] = ["testpoints", "os::sync", "version"];

/// Ids, terms and indexes.
const RAFT_TYPES: &[&str] = &["raft::types", "raft::Role"];
/// Requests to change the membership, and their errors.
const RAFT_CHANGES: &[&str] = &["raft::membership::change"];
/// The modules that define the requests to a node and its replies.
const NODE_HANDLE: &[&str] = &[
    "node::client::handle",
    "node::clock",
    "node::error",
    "node::replica_lag",
    "node::space",
    "node::survey",
    "node::status",
    "node::Applied",
    "node::LeaseRequest",
    "node::LeaseTime",
];
/// What a dry run needs: the translation of etcd's flags, and the start-up logic.
const DRY_RUN: &[&str] = &["etcd::launcher", "start"];
/// Metrics and logging, without the exporter of traces.
const METRICS: &[&str] = &[
    "telemetry::causes",
    "telemetry::condition_log",
    "telemetry::log_detail",
    "telemetry::log_limit",
    "telemetry::metrics",
    "telemetry::stages",
    "telemetry::times",
];

/// Each module, and the paths that it may use. The most specific entry applies to a file. A path
/// includes everything below it, even when a parent module re-exports it.
const DEPENDENCIES: &[(&str, &[&[&str]])] = &[
    ("raft", &[]),
    ("kv", &[]),
    ("storage", &[RAFT_TYPES, &["raft::peer_claim", "os"]]),
    ("node", &[METRICS, &["raft", "kv", "storage", "archive::feed", "os::errands", "os::timer"]]),
    (
        "handlers",
        &[
            NODE_HANDLE,
            RAFT_TYPES,
            RAFT_CHANGES,
            &["kv", "net::address", "net::budget", "net::tls::keys", "os::timer"],
        ],
    ),
    (
        "api",
        &[
            NODE_HANDLE,
            RAFT_TYPES,
            RAFT_CHANGES,
            &["handlers", "kv", "backup", "etcd::data_dir"],
            &["proto", "net", "telemetry"],
        ],
    ),
    ("api::gateway", &[&["proto"]]),
    ("api::admin", &[NODE_HANDLE, RAFT_TYPES, METRICS, &["handlers", "kv"]]),
    (
        "transport",
        &[
            RAFT_TYPES,
            RAFT_CHANGES,
            METRICS,
            &[
                "raft::address_list",
                "raft::message",
                "raft::peer_claim",
                "proto",
                "net",
                "os::timer",
            ],
        ],
    ),
    ("net", &[METRICS, &["os"]]),
    ("telemetry", &[&["proto"]]),
    ("backup", &[&["kv", "proto"]]),
    ("archive", &[METRICS, &["kv", "backup", "config", "os"]]),
    (
        "start",
        &[
            &["raft", "kv", "storage", "node::replay", "node::survey", "backup", "archive"],
            &["api", "transport", "net", "proto", "telemetry::log_detail", "telemetry::metrics"],
            &["config", "etcd::data_dir", "node::space", "os", "output::exit"],
        ],
    ),
    (
        "app::tasks",
        &[
            &["raft", "kv", "storage", "node", "handlers", "backup", "archive", "start"],
            &["api", "transport", "net", "proto", "telemetry"],
            &["config", "etcd::data_dir", "os"],
        ],
    ),
    (
        "cli",
        &[
            RAFT_TYPES,
            &["storage", "backup", "archive", "api", "net", "config", "output", "os"],
            DRY_RUN,
            &["api::admin::advice", "proto"],
            // The revert to etcd needs these to read a member's log.
            &["etcd::data_dir", "kv", "node::replay", "raft"],
        ],
    ),
    ("etcd::data_dir", &[&["backup", "kv", "proto", "os::durable"]]),
    ("etcd::launcher", &[&["config", "net::address"]]),
    ("config", &[&["net::address", "net::tls::settings"]]),
    ("output", &[METRICS, &["config", "os", "storage::error"]]),
    ("etcd", &[]),
    ("proto", &[]),
    ("os", &[]),
    ("testpoints", &[]),
    ("version", &[]),
];

pub fn check(tree: &Tree) -> Vec<Finding> {
    let library = code::library(tree);
    let mut findings = Vec::new();
    for (file, code) in &library {
        let (top, path) = (file.top_module(), file.module().join("::") + "::");
        let rows = DEPENDENCIES.iter().filter(|(name, _)| path.starts_with(&format!("{name}::")));
        let Some(&(module, allowed)) = rows.max_by_key(|(name, _)| name.len()) else {
            if !WIRING.contains(&top) {
                findings.push(file.finding(0, format!("`{top}` has no list of dependencies")));
            }
            continue;
        };
        let allowed = [&allowed.concat()[..], &COMMON, &[module]].concat();
        for (line, target) in code.targets(|path| path.absolute(file)) {
            if !allowed.iter().any(|path| includes(path, &target, &library)) {
                let what = format!("`{module}` must not use `{}`", target.join("::"));
                findings.push(file.finding(line, what));
            }
        }
    }
    findings
}

/// Whether a permission to import the path `allowed` also covers the path `target`.
fn includes(allowed: &str, target: &[String], library: &[(&File, Code)]) -> bool {
    let allowed: Vec<String> = allowed.split("::").map(str::to_owned).collect();
    let shared = allowed.iter().zip(target).take_while(|(a, b)| a == b).count();
    // Also accept a parent of the allowed path: each use through that parent is checked separately.
    if shared == allowed.len() || shared == target.len() {
        return true;
    }
    let exports = |(file, code): &(&File, Code)| {
        code.exported.contains(&target[shared]) && file.module().starts_with(&allowed)
    };
    shared > 0 && library.iter().any(exports)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TYPES: (&str, &str) = ("src/raft/types.rs", "pub struct Term(u64);");
    const CORE: (&str, &str) = ("src/raft/node.rs", "pub struct RaftNode;");
    const KV: (&str, &str) = ("src/kv/mod.rs", "");

    fn findings(path: &str, text: &str) -> Vec<String> {
        let tree = Tree::of(&[TYPES, CORE, KV, (path, text)]);
        check(&tree).into_iter().map(|finding| finding.what).collect()
    }

    #[test]
    fn lint_accepts_imports_that_the_module_dependency_rules_allow() {
        assert_eq!(findings("src/storage/wal.rs", "use crate::raft::types::Term;"), [""; 0]);
        assert_eq!(
            findings("src/storage/wal.rs", "use crate::raft; type T = raft::Term;"),
            [""; 0]
        );
        assert_eq!(findings("src/app/mod.rs", "use crate::{kv, raft::RaftNode};"), [""; 0]);
        assert_eq!(
            findings("src/raft/log.rs", "use super::types::Term; use crate::raft::x;"),
            [""; 0]
        );
        let test = "#[cfg(test)] mod tests { use crate::kv; }";
        assert_eq!(findings("src/raft/log.rs", test), [""; 0]);
        assert_eq!(findings("src/bin/drill/main.rs", "use crate::kv;"), [""; 0]);
    }

    #[test]
    fn lint_reports_an_import_that_the_module_dependency_rules_forbid() {
        for text in [
            "use crate::kv;",
            "use crate::{raft::types, kv::Command};",
            "fn f(_: crate::kv::Command) {}",
            "use super::super::kv::Command;",
            "mod inner { use super::super::super::kv; }",
            "// use crate::raft\nuse crate::kv as meaning;",
        ] {
            let found = findings("src/raft/log.rs", text);
            assert!(found.len() == 1 && found[0].contains("`kv"), "{text}: {found:?}");
        }
    }

    #[test]
    fn lint_reports_an_import_from_a_forbidden_submodule_however_it_is_written() {
        for text in [
            "use crate::raft::RaftNode;",
            "use crate::raft::node::RaftNode;",
            "use crate::raft::*;",
            "use crate::raft; fn f(_: raft::RaftNode) {}",
            "use crate::raft as core; fn f(_: core::RaftNode) {}",
        ] {
            assert_eq!(findings("src/storage/wal.rs", text).len(), 1, "{text}");
        }
    }

    #[test]
    fn dependency_lint_prefers_the_rules_of_a_submodule_to_those_of_its_parent() {
        assert_eq!(findings("src/app/tasks/a.rs", "use crate::app::run;").len(), 1);
        assert_eq!(findings("src/api/gateway/a.rs", "use crate::kv;").len(), 1);
        assert_eq!(findings("src/api/a.rs", "use crate::kv;"), [""; 0]);
    }

    #[test]
    fn lint_reports_a_module_that_is_missing_from_the_dependency_rules() {
        assert_eq!(findings("src/attic.rs", "").len(), 1);
    }
}
