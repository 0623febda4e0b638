//! The project must not use the `#[doc(hidden)]` aliases that keep the paths of earlier releases
//! working for other crates. That way, each item has one name to search for.

use crate::code::{self, Code, Path};
use crate::tree::{Finding, Tree};

pub fn check(tree: &Tree) -> Vec<Finding> {
    let mut aliases: Vec<Vec<String>> = Vec::new();
    for (file, code) in code::library(tree) {
        aliases.extend(code.aliases.into_iter().map(|name| [file.module(), vec![name]].concat()));
    }
    let mut findings = Vec::new();
    for file in tree.files().filter(|file| file.is_rust()) {
        let absolute = |path: &Path| match path.segments.split_first() {
            Some((first, rest)) if first == "raft_node" => Some(rest.to_vec()),
            _ => path.absolute(file).filter(|_| file.is_library()),
        };
        for (line, target) in Code::with_tests(file).targets(absolute) {
            if let Some(alias) = aliases.iter().find(|alias| target.starts_with(alias)) {
                findings.push(file.finding(line, format!("`{}` is an old path", alias.join("::"))));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(path: &str, text: &str) -> usize {
        let node = "pub use replay::Error; #[doc(hidden)] pub use self::replay as recovery;";
        check(&Tree::of(&[("src/node/mod.rs", node), (path, text)])).len()
    }

    #[test]
    fn lint_reports_an_import_through_a_backward_compatibility_alias() {
        for (path, text) in [
            ("src/node/a.rs", "use super::recovery::load;"),
            ("src/a.rs", "#[cfg(test)] mod tests { use crate::node::{Error, recovery}; }"),
            ("tests/a.rs", "use raft_node::node::recovery;"),
            ("benches/a.rs", "use raft_node::node; fn f() { node::recovery::load() }"),
        ] {
            assert_eq!(count(path, text), 1, "{text}");
        }
    }

    #[test]
    fn alias_lint_accepts_imports_that_use_no_compatibility_alias() {
        assert_eq!(count("src/a.rs", "use crate::node::{Error, replay};"), 0);
        assert_eq!(count("tests/a.rs", "use crate::node::recovery;"), 0);
    }
}
