//! The three parts of `raft-drill` must not use each other, and its imports must have no cycle.

use crate::tree::{Finding, Tree};
use crate::{code, cycles};

const ROOT: &str = "src/bin/raft-drill/";
const PARTS: [&str; 3] = ["benchmarks", "drills", "lab"];

pub fn check(tree: &Tree) -> Vec<Finding> {
    let files = tree.files().filter_map(|file| Some((file.path.strip_prefix(ROOT)?, &file.text)));
    let moved: Vec<_> = files.map(|(path, text)| (format!("src/{path}"), text.as_str())).collect();
    assert!(!moved.is_empty(), "{ROOT} has no files");
    let moved: Vec<_> = moved.iter().map(|(path, text)| (path.as_str(), *text)).collect();
    let as_library = Tree::of(&moved);
    let mut findings = cycles::check(&as_library);
    for (file, code) in code::library(&as_library) {
        let module = file.top_module();
        for (line, target) in code.targets(|path| path.absolute(file)) {
            let part = target.first().filter(|name| PARTS.contains(&name.as_str()));
            if let Some(other) = part.filter(|other| *other != module && module != "main") {
                findings.push(file.finding(line, format!("`{module}` must not use `{other}`")));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lint_reports_cyclic_or_cross_component_imports_in_raft_drill() {
        for (text, count) in [
            ("use crate::shared::grpc;", 0),
            ("use crate::drills::probe;", 1),
            ("use super::b;", 2),
        ] {
            let tree = Tree::of(&[
                ("src/bin/raft-drill/lab/a.rs", text),
                ("src/bin/raft-drill/lab/b.rs", "use super::a;"),
            ]);
            assert_eq!(check(&tree).len(), count, "{text}");
        }
    }
}
