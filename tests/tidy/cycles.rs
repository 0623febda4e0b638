//! No files import each other in a circle, so each can be read after those that it uses.
//!
//! A folder's `mod.rs` does not count: it declares its files, and they implement its types. A name
//! that it only re-exports counts for the file that defines it.

use std::collections::{BTreeMap, BTreeSet};

use crate::code::{self, Code, Path};
use crate::tree::{File, Finding, Tree};

/// The files of the library, by the paths of their modules.
type Modules<'a> = BTreeMap<Vec<String>, (&'a File, Code)>;

/// The files that each file uses.
type Imports<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

/// Bounds a chain of re-exports, which may name itself: `pub use inspect::inspect`.
const REEXPORTS_MAX: usize = 8;

pub fn check(tree: &Tree) -> Vec<Finding> {
    let library = code::library(tree).into_iter().filter(|(file, _)| file.path != "src/main.rs");
    let modules: Modules = library.map(|(file, code)| (file.module(), (file, code))).collect();
    let mut imports = Imports::new();
    for &(file, ref code) in modules.values().filter(|(file, _)| !is_root(file)) {
        let targets = code.targets(|path| path.absolute(file));
        let used = targets.into_iter().filter_map(|(_, target)| definer(target, &modules));
        let used = used.filter(|other| other.path != file.path);
        imports.insert(file.path.as_str(), used.map(|other| other.path.as_str()).collect());
    }
    let mut findings = Vec::new();
    for (file, used) in &imports {
        for other in used.iter().filter(|other| reaches(other, file, &imports)) {
            findings
                .push(File::new(file, "").finding(0, format!("uses {other}, which leads back")));
        }
    }
    findings
}

fn is_root(file: &File) -> bool {
    file.path.ends_with("/mod.rs") || file.path == "src/lib.rs"
}

/// The file that defines `target`, unless that is the root of a folder.
fn definer<'a>(mut target: Vec<String>, modules: &Modules<'a>) -> Option<&'a File> {
    for _ in 0..REEXPORTS_MAX {
        let depth = (0..=target.len()).rfind(|depth| modules.contains_key(&target[..*depth]))?;
        let (module, rest) = target.split_at(depth);
        let &(file, ref code) = modules.get(module)?;
        if !is_root(file) {
            return Some(file);
        }
        let (name, rest) = rest.split_first()?;
        let import: &Path = code.import(name)?;
        let mut source =
            import.absolute(file).unwrap_or_else(|| [module, &import.segments[..]].concat());
        source.extend_from_slice(rest);
        target = source;
    }
    None
}

fn reaches<'a>(from: &'a str, to: &str, imports: &Imports<'a>) -> bool {
    let (mut seen, mut open) = (BTreeSet::new(), vec![from]);
    while let Some(file) = open.pop() {
        if seen.insert(file) {
            open.extend(imports.get(file).into_iter().flatten().copied());
        }
    }
    seen.contains(to)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The findings if `a` uses `b`, `b` uses `c`, and `c` has this text.
    fn count(text: &str) -> usize {
        let files = [
            ("src/m/mod.rs", "mod a; mod b; mod c; pub use a::A; pub struct Root(A);"),
            ("src/m/a.rs", "use super::b::B; pub struct A;"),
            ("src/m/b.rs", "use super::c; pub struct B(c::C);"),
            ("src/m/c.rs", text),
        ];
        check(&Tree::of(&files)).len()
    }

    #[test]
    fn every_link_of_a_circle_is_found() {
        assert_eq!(count("use super::b::B;"), 2);
        for text in ["use super::a::A;", "use super::A;", "fn f() { crate::m::a::g() }"] {
            assert_eq!(count(text), 3, "{text}");
        }
    }

    #[test]
    fn chains_roots_and_tests_pass() {
        for text in ["", "use super::Root;", "#[cfg(test)] mod tests { use crate::m::a::A; }"] {
            assert_eq!(count(text), 0, "{text}");
        }
    }
}
