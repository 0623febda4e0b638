//! Checks the rules of `deny.toml` for all packages that are built: licences, origins, a single
//! version of each, and no vulnerability that is listed there. `just deny` checks the same and also
//! finds new vulnerabilities, but needs a tool and a database that not every machine can get.

use serde_json::Value;

use crate::tree::{Finding, Tree};

/// The prefix of the only allowed package source.
const REGISTRY: &str = "registry+https://github.com/rust-lang/";

const RULES: &str = "deny.toml";

/// The packages that are built on this machine, as `cargo` lists them.
pub fn listed() -> Value {
    let words = ["metadata", "--format-version=1", "--locked", "--filter-platform=host-tuple"];
    let output = std::process::Command::new(env!("CARGO")).args(words).output().expect("cargo");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).expect("JSON")
}

pub fn check(tree: &Tree, metadata: &Value) -> Vec<Finding> {
    let rules = tree.get(RULES).expect("the rules are in the tree");
    let allowed = allowed_licences(&rules.text);
    let packages = metadata["packages"].as_array().expect("a list of packages");
    // This package has no source.
    let others = || packages.iter().filter(|package| !package["source"].is_null());
    let text = |package: &Value, key: &str| package[key].as_str().unwrap_or_default().to_owned();
    let mut findings = Vec::new();
    for package in others() {
        let (name, version) = (text(package, "name"), text(package, "version"));
        let mut find = |what| findings.push(rules.finding(0, format!("{name} {version} {what}")));
        let licence = text(package, "license");
        if !permits(&licence, &allowed) {
            find(format!("has the licence {licence:?}"));
        }
        if !text(package, "source").starts_with(REGISTRY) {
            find(format!("comes from {:?}", text(package, "source")));
        }
        let is_skipped = rules.text.lines().any(|line| {
            let skipped = named(line).and_then(|skipped| skipped.split_once('@'));
            skipped.is_some_and(|(of, prefix)| of == name && version.starts_with(prefix))
        });
        let is_vulnerable = rules.text.lines().any(|line| {
            let denied = named(line).and_then(|denied| denied.split_once(":<"));
            denied.is_some_and(|(of, mended)| of == name && parts(&version) < parts(mended))
        });
        if is_vulnerable {
            find("has a known vulnerability".to_owned());
        }
        let is_newest = others()
            .filter(|other| text(other, "name") == name)
            .all(|other| parts(&text(other, "version")) <= parts(&version));
        if !is_newest && !is_skipped {
            find("is built beside a newer version of it".to_owned());
        }
    }
    findings
}

/// The packages that a line of a list is about: `name@version`, or `name:<version`.
fn named(line: &str) -> Option<&str> {
    line.split("crate = \"").nth(1)?.split('"').next()
}

/// The numbers of a version.
fn parts(version: &str) -> Vec<u64> {
    version.split(['.', '-', '+']).map_while(|part| part.parse().ok()).collect()
}

fn allowed_licences(rules: &str) -> Vec<String> {
    let list = rules.lines().find_map(|line| line.strip_prefix("allow = ")).expect("a list");
    serde_json::from_str(list).expect("names on one line")
}

/// Whether the licences that are allowed are enough for an SPDX expression.
fn permits(licence: &str, allowed: &[String]) -> bool {
    let expression = spdx::Expression::parse_mode(licence, spdx::ParseMode::LAX);
    expression.is_ok_and(|expression| {
        expression.evaluate(|requirement| allowed.contains(&requirement.to_string()))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const TEXT: &str = "allow = [\"MIT\", \"ISC\"]\nskip = [\n    { crate = \"old@1\" },\n]\n\
        deny = [\n    { crate = \"weak:<1.10.2\" },\n]";

    fn count(packages: &[(&str, &str, &str, &str)]) -> usize {
        let packages: Vec<Value> = packages
            .iter()
            .map(|(name, version, license, source)| {
                json!({ "name": name, "version": version, "license": license, "source": source })
            })
            .collect();
        check(&Tree::of(&[(RULES, TEXT)]), &json!({ "packages": packages })).len()
    }

    #[test]
    fn disallowed_licence_is_found() {
        let one = |licence| count(&[("a", "1.0.0", licence, REGISTRY)]);
        assert_eq!(one("MIT OR GPL-3.0-only"), 0);
        assert_eq!(one("MIT/Apache-2.0"), 0);
        assert_eq!(one("(MIT OR Apache-2.0) AND ISC"), 0);
        assert_eq!(one("MIT AND Apache-2.0"), 1);
        assert_eq!(one(""), 1);
    }

    #[test]
    fn packages_are_published() {
        assert_eq!(count(&[("a", "1.0.0", "MIT", "git+https://example.com/a")]), 1);
    }

    #[test]
    fn packages_have_no_listed_vulnerability() {
        let weak = |version| count(&[("weak", version, "MIT", REGISTRY)]);
        assert_eq!(weak("1.9.3"), 1);
        assert_eq!(weak("1.10.2"), 0);
        assert_eq!(count(&[("strong", "1.9.3", "MIT", REGISTRY)]), 0);
    }

    #[test]
    fn duplicate_versions_are_found_unless_skipped() {
        let both =
            |name, old, new| count(&[(name, old, "MIT", REGISTRY), (name, new, "MIT", REGISTRY)]);
        assert_eq!(both("new", "0.9.1", "0.10.0"), 1);
        assert_eq!(both("old", "1.9.0", "2.0.0"), 0);
        assert_eq!(both("old", "2.0.0", "3.0.0"), 1);
    }
}
