//! Which module may use which other module. The compiler does not check this within one crate.
//!
//! `raft` and `kv` depend on no other module, so the simulation and the model checker can run them
//! as they are. The other rules keep a change in one module from affecting more than its
//! neighbours. Tests may use more, to replace a module.

use std::collections::BTreeSet;

use crate::banned::test_files;
use crate::code::{self, Token};
use crate::paths::{self, Named};
use crate::tree::{File, Finding, Tree};

/// How much of a module may be named.
enum Reach {
    Whole,
    /// Only these files of it, their public items, and these names.
    Part {
        files: &'static [&'static str],
        names: &'static [&'static str],
    },
}
use Reach::{Part, Whole};

/// What agreement is about, without the machinery that reaches it.
const RAFT_NOUNS: Reach =
    Part { files: &["src/raft/types.rs", "src/raft/message.rs", "src/raft/change.rs"], names: &[] };
const RAFT_TYPES: Reach = Part { files: &["src/raft/types.rs"], names: &["Role"] };
/// What agreement is about, and how it may change who takes part.
const RAFT_REQUESTS: Reach =
    Part { files: &["src/raft/types.rs", "src/raft/change.rs"], names: &["Role"] };
/// What a request can ask of a node, and what it is answered.
const NODE_HANDLE: Reach = Part {
    files: &[
        "src/node/handle.rs",
        "src/node/members.rs",
        "src/node/status.rs",
        "src/node/load.rs",
        "src/node/entry_times.rs",
        "src/node/error.rs",
    ],
    names: &["Applied", "LeaseRequest", "LeaseTime", "startup"],
};
/// When a node did something.
const NODE_TIMES: Reach =
    Part { files: &["src/node/entry_times.rs", "src/node/clock.rs"], names: &[] };

/// What an operator can say about TLS, without the files that it names.
const TLS_SETTINGS: Reach = Part { files: &["src/tls/settings.rs"], names: &[] };

/// Keys, which also sign tokens.
const TLS_KEYS: Reach = Part { files: &["src/tls/keys.rs"], names: &["PublicKey", "private_key"] };

struct Dependencies {
    from: &'static str,
    to: &'static [(&'static str, Reach)],
}

/// `main`, `lib` and `app` connect the modules and may name everything.
const WIRING: [&str; 3] = ["main", "lib", "app"];

/// What every module may name: marks and mutants, which are nothing in a production build.
const INSTRUMENTS: &str = "testpoints";

const DEPENDENCIES: [Dependencies; 23] = [
    Dependencies {
        from: "server",
        to: &[
            ("node", NODE_HANDLE),
            ("raft", RAFT_REQUESTS),
            ("kv", Whole),
            ("address", Whole),
            ("tls", TLS_KEYS),
        ],
    },
    Dependencies {
        from: "api",
        to: &[
            ("server", Whole),
            ("backup", Whole),
            ("node", NODE_HANDLE),
            ("raft", RAFT_REQUESTS),
            ("kv", Whole),
            ("proto", Whole),
            ("metrics", Whole),
            ("address", Whole),
            ("dial", Whole),
            ("tls", Whole),
            ("log_limit", Whole),
            ("stages", Whole),
            ("trace", Whole),
            ("json_nesting", Whole),
        ],
    },
    Dependencies {
        from: "admin",
        to: &[
            ("server", Whole),
            ("node", NODE_HANDLE),
            ("raft", RAFT_TYPES),
            ("kv", Whole),
            ("metrics", Whole),
        ],
    },
    Dependencies { from: "backup", to: &[("kv", Whole), ("proto", Whole)] },
    Dependencies { from: "gateway", to: &[("proto", Whole), ("json_nesting", Whole)] },
    Dependencies {
        from: "transport",
        to: &[
            ("raft", RAFT_NOUNS),
            ("peer_claim", Whole),
            ("proto", Whole),
            ("metrics", Whole),
            ("log_limit", Whole),
            ("address", Whole),
            ("dial", Whole),
            ("tls", Whole),
        ],
    },
    Dependencies {
        from: "node",
        to: &[
            ("raft", Whole),
            ("kv", Whole),
            ("storage", Whole),
            ("peer_claim", Whole),
            ("metrics", Whole),
            ("log_limit", Whole),
            ("stages", Whole),
        ],
    },
    Dependencies {
        from: "trace",
        to: &[
            ("node", NODE_TIMES),
            ("proto", Whole),
            ("metrics", Whole),
            ("dial", Whole),
            ("log_limit", Whole),
            ("stages", Whole),
        ],
    },
    Dependencies {
        from: "storage",
        to: &[("raft", RAFT_TYPES), ("peer_claim", Whole), ("platform", Whole)],
    },
    Dependencies { from: "peer_claim", to: &[("raft", RAFT_TYPES)] },
    Dependencies { from: "raft", to: &[] },
    Dependencies { from: "kv", to: &[] },
    Dependencies { from: "config", to: &[("address", Whole), ("tls", TLS_SETTINGS)] },
    Dependencies { from: "dial", to: &[("address", Whole), ("tls", Whole)] },
    Dependencies { from: "tls", to: &[] },
    Dependencies { from: "address", to: &[] },
    Dependencies { from: "metrics", to: &[] },
    Dependencies { from: "proto", to: &[] },
    Dependencies { from: "testpoints", to: &[] },
    Dependencies { from: "log_limit", to: &[] },
    Dependencies { from: "platform", to: &[] },
    Dependencies { from: "stages", to: &[] },
    Dependencies { from: "json_nesting", to: &[] },
];

/// The module of the crate's root that a source file is in. The binaries beside the node are crates
/// of their own.
pub fn module_of(path: &str) -> Option<&str> {
    let below = path.strip_prefix("src/")?;
    let first = below.split('/').next()?;
    (first != "bin").then(|| first.trim_end_matches(".rs"))
}

fn module_path(path: &str) -> Vec<String> {
    let below = path.trim_start_matches("src/").trim_end_matches(".rs");
    let names = below.split('/').filter(|name| !["mod", "lib", "main"].contains(name));
    names.map(str::to_owned).collect()
}

fn in_a_module(file: &File) -> bool {
    file.is_rust() && module_of(&file.path).is_some()
}

pub fn check(tree: &Tree) -> Vec<Finding> {
    let sources: Vec<&File> = tree.files().filter(|file| in_a_module(file)).collect();
    let modules: BTreeSet<&str> = sources.iter().filter_map(|file| module_of(&file.path)).collect();
    let tests: BTreeSet<String> = sources.iter().flat_map(|file| test_files(file)).collect();
    let is_test = |file: &File| tests.iter().any(|start| file.path.starts_with(start));
    let mut findings = Vec::new();
    for file in sources.into_iter().filter(|file| !is_test(file)) {
        let Some(module) = module_of(&file.path).filter(|module| !WIRING.contains(module)) else {
            continue;
        };
        let Some(dependencies) =
            DEPENDENCIES.iter().find(|dependencies| dependencies.from == module)
        else {
            findings.push(
                file.finding(0, format!("no dependencies are listed for the module `{module}`")),
            );
            continue;
        };
        findings.extend(check_file(tree, file, &modules, dependencies));
    }
    findings
}

fn check_file(
    tree: &Tree,
    file: &File,
    modules: &BTreeSet<&str>,
    dependencies: &Dependencies,
) -> Vec<Finding> {
    let within = module_path(&file.path);
    let tokens = code::without_tests(&code::tokens(&file.text));
    let mut findings = Vec::new();
    for (path, target) in resolved(&paths::named(&tokens), &within, modules) {
        if target[0] == dependencies.from || target[0] == INSTRUMENTS {
            continue;
        }
        let reach =
            dependencies.to.iter().find(|(module, _)| *module == target[0]).map(|(_, reach)| reach);
        if !reach.is_some_and(|reach| allows(reach, tree, &target)) {
            let what = format!("`{}` must not name `{}`", dependencies.from, target.join("::"));
            findings.push(file.finding(path.line, what));
        }
    }
    findings
}

/// The paths that lead into a module, from the crate's root: written out, or through a `use` of the
/// module in the same file.
fn resolved(
    named: &[Named],
    within: &[String],
    modules: &BTreeSet<&str>,
) -> Vec<(Named, Vec<String>)> {
    let mut found = Vec::new();
    let mut imported: Vec<(String, String)> = Vec::new();
    for path in named {
        let Some(target) = path.absolute(within) else {
            continue;
        };
        if target.first().is_none_or(|first| !modules.contains(first.as_str())) {
            continue;
        }
        if let ([module], Some(bound)) = (target.as_slice(), &path.bound) {
            imported.push((bound.clone(), module.clone()));
        }
        found.push((path.clone(), target));
    }
    for path in named {
        let through = imported.iter().find(|(bound, _)| *bound == path.segments[0]);
        if let Some((_, module)) = through {
            let rest = path.segments[1..].iter().cloned();
            let target: Vec<String> = std::iter::once(module.clone()).chain(rest).collect();
            found.push((path.clone(), target));
        }
    }
    found
}

fn allows(reach: &Reach, tree: &Tree, target: &[String]) -> bool {
    let (Part { files, names }, [_, name, ..]) = (reach, target) else {
        return true; // the module as a whole, or its bare name, whose uses are looked at themselves
    };
    let is_in = |path: &&str| {
        let stem = path.trim_end_matches(".rs").rsplit('/').next();
        stem == Some(name.as_str())
            || tree.get(path).is_some_and(|file| public_items(file).contains(name))
    };
    names.contains(&name.as_str()) || files.iter().any(is_in)
}

fn public_items(file: &File) -> BTreeSet<String> {
    let tokens = code::tokens(&file.text);
    let is_item = |token: &Token| {
        ["struct", "enum", "type", "const", "static", "trait", "fn"].contains(&token.text.as_str())
    };
    let windows = tokens.windows(3);
    windows
        .filter(|three| three[0].text == "pub" && is_item(&three[1]))
        .map(|three| three[2].text.clone())
        .collect()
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
    fn a_module_names_what_it_may() {
        assert_eq!(findings("src/storage/wal.rs", "use crate::raft::types::Term;"), [""; 0]);
        assert_eq!(
            findings("src/storage/wal.rs", "use crate::raft; type T = raft::Term;"),
            [""; 0]
        );
        assert_eq!(findings("src/app.rs", "use crate::{kv, raft::RaftNode};"), [""; 0]);
        assert_eq!(
            findings("src/raft/log.rs", "use super::types::Term; use crate::raft::x;"),
            [""; 0]
        );
        let test = "#[cfg(test)] mod tests { use crate::kv; }";
        assert_eq!(findings("src/raft/log.rs", test), [""; 0]);
        assert_eq!(findings("src/bin/drill/main.rs", "use crate::kv;"), [""; 0]);
    }

    #[test]
    fn a_module_names_no_other() {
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
    fn nouns_do_not_lead_to_the_machinery() {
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
    fn a_new_module_must_be_listed() {
        assert_eq!(findings("src/attic.rs", "").len(), 1);
    }
}
