//! Imports between files must have no cycle, so that each file can be read after those it uses.
//!
//! A folder's `mod.rs` is exempt, because it declares the folder's files, and they implement its
//! types. Using a name that `mod.rs` re-exports counts as using the file that defines the name.

use std::collections::{BTreeMap, BTreeSet};

use crate::code::{self, Code, Path};
use crate::tree::{File, Finding, Tree};

/// The files of the library, by the paths of their modules.
type Modules<'a> = BTreeMap<Vec<String>, (&'a File, Code)>;

/// The files that each file uses.
type Imports<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

/// The maximum length of a chain of re-exports to follow. Without a limit, `pub use
/// inspect::inspect` could cause an endless loop.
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
            findings.push(
                File::new(file, "").finding(0, format!("its import of {other} is part of a cycle")),
            );
        }
    }
    findings
}

fn is_root(file: &File) -> bool {
    file.path.ends_with("/mod.rs") || file.path == "src/lib.rs"
}

/// The file that defines `target`, or `None` if that is a `mod.rs` or `lib.rs`.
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

    /// Counts the cycle findings for three files: `a` imports `b`, `b` imports `c`, and `c`
    /// contains `text`.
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
    fn lint_reports_every_import_that_is_part_of_a_cycle() {
        assert_eq!(count("use super::b::B;"), 2);
        for text in ["use super::a::A;", "use super::A;", "fn f() { crate::m::a::g() }"] {
            assert_eq!(count(text), 3, "{text}");
        }
    }

    #[test]
    fn lint_accepts_imports_that_form_no_cycle() {
        for text in ["", "use super::Root;", "#[cfg(test)] mod tests { use crate::m::a::A; }"] {
            assert_eq!(count(text), 0, "{text}");
        }
    }
}
