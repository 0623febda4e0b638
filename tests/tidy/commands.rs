//! Every command in a guide is typed by a test, or is listed here with the reason why not.

use crate::tree::{File, Finding, Tree};

enum Run {
    /// By this file, which reads the page.
    Typed(&'static str),
    Untyped(&'static str),
}
use Run::{Typed, Untyped};

/// A page, a part of a block of commands there, and who runs the block. The first match counts.
type Row = (&'static str, &'static str, Run);

const OWN_HOSTS: Run = Untyped("names the reader's hosts or files; tests/cluster has the steps");
const SYSTEMD: Run = Untyped("needs systemd as the host's init");
const REGISTRY: Run = Untyped("needs an image registry; tests/deploy/chart has the steps");
const PROCEDURES: Run = Typed("tests/deploy/compose/procedures.rs");
const LAB_GUIDES: Run = Typed("tests/clients/walk_lab_guides.py");
const CONSOLE: &str = "```console";

const ROWS: &[Row] = &[
    ("README.md", CONSOLE, Typed("tests/deploy/image/walk.rs")),
    ("README.md", "FLAGS", Untyped("a sketch of from-etcd.md")),
    ("docs/tutorial.md", CONSOLE, PROCEDURES),
    ("docs/install.md", "cargo install --locked --path", Untyped(".ci/install has the command")),
    ("docs/install.md", "docker build", Untyped("the stage build-image builds through compose")),
    ("docs/install.md", "cargo deb", SYSTEMD),
    ("docs/clients.md", "curl", Untyped("tests/cluster/api sends these requests without curl")),
    ("docs/metrics.md", "curl", Untyped("tests/cluster/api sends this request without curl")),
    ("docs/drills.md", CONSOLE, Typed("tests/deploy/image/start.rs")),
    ("docs/drills.md", "--rounds 20", Untyped("its limits hold only on a quiet machine")),
    ("docs/lab.md", "$ raft-drill lab\n", Untyped("takes fixed ports; tests/cluster takes others")),
    ("docs/lab.md", "--instances", Untyped("tests/clients runs it on other ports")),
    ("docs/lab.md", "careless.py", Untyped("tests/clients runs it with further options")),
    ("docs/lab.md", "docker compose", LAB_GUIDES),
    ("docs/lab-patroni.md", CONSOLE, LAB_GUIDES),
    ("docs/libraries.md", "just lab-libraries", Untyped("takes a quarter of an hour")),
    ("docs/membership.md", CONSOLE, Typed("tests/deploy/compose/manual.rs")),
    ("docs/membership.md", "RAFT_NODE_ID=4", OWN_HOSTS),
    ("docs/sites.md", "RAFT_ROLE=replica", OWN_HOSTS),
    ("docs/from-etcd.md", CONSOLE, Typed("tests/cluster/manual/from_etcd.rs")),
    ("docs/production.md", "```sh", SYSTEMD),
    ("docs/security.md", CONSOLE, Typed("tests/deploy/compose/tls.rs")),
    ("docs/security.md", "RAFT_TLS_CERT_FILE=", OWN_HOSTS),
    ("docs/security.md", "user add root", Untyped("asks for passwords on a terminal")),
    ("docs/security.md", "openssl pkcs12", Untyped("asks for a password on a terminal")),
    ("docs/backup.md", CONSOLE, PROCEDURES),
    ("docs/backup.md", "RAFT_RESTORE=", OWN_HOSTS),
    ("docs/archive.md", "$ docker", PROCEDURES),
    ("docs/archive.md", CONSOLE, Typed("tests/cluster/manual/archive.rs")),
    ("docs/archive.md", "AWS_REGION", Untyped("needs an account at AWS")),
    ("docs/runbooks.md", CONSOLE, PROCEDURES),
    ("docs/recovery.md", CONSOLE, PROCEDURES),
    ("docs/recovery.md", "systemctl", SYSTEMD),
    ("docs/recovery.md", "kubectl delete node", Untyped("needs several nodes")),
    ("docs/verification.md", "just sim", Untyped("needs a seed that fails")),
    ("deploy/README.md", "kubectl apply", REGISTRY),
    ("deploy/README.md", CONSOLE, Typed(".ci/engines")),
    ("deploy/README.md", "docker build", Untyped(".ci/swap builds the image under another name")),
    ("deploy/helm/README.md", "delete pod,pvc", Typed("tests/deploy/chart/run.py")),
    ("deploy/helm/README.md", "RELEASE", Typed("tests/deploy/chart/takeover.py")),
    ("deploy/helm/README.md", "```sh", REGISTRY),
];

pub fn check(tree: &Tree) -> Vec<Finding> {
    check_rows(tree, ROWS)
}

fn check_rows(tree: &Tree, rows: &[Row]) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut unused: Vec<&Row> = rows.iter().collect();
    for page in tree.files().filter(|file| is_guide(file)) {
        let name = page.path.rsplit('/').next().unwrap_or_default();
        for (line, block) in blocks(&page.text) {
            let row =
                rows.iter().find(|(path, part, _)| *path == page.path && block.contains(part));
            unused.retain(|one| !row.is_some_and(|row| std::ptr::eq(*one, row)));
            let fault = match row {
                Some((.., Typed(test)))
                    if !tree.get(test).is_some_and(|f| f.text.contains(name)) =>
                {
                    format!("{test} does not read this page")
                }
                Some((.., Untyped(""))) | None => "no test and no reason for this block".to_owned(),
                Some(_) => continue,
            };
            findings.push(page.finding(line, fault));
        }
    }
    let stale = |(path, part, _): &&Row| File::new(path, "").finding(0, format!("no {part:?}"));
    findings.extend(unused.iter().map(stale));
    findings
}

fn is_guide(file: &File) -> bool {
    let is_page = file.path.strip_prefix("docs/").is_some_and(|name| !name.contains('/'));
    file.is_markdown() && (is_page || file.path == "README.md" || file.path.starts_with("deploy/"))
}

/// The blocks of commands, each with its first line and its opening fence.
fn blocks(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let fences: Vec<usize> = text.match_indices("```").map(|(at, _)| at).collect();
    let pairs: Vec<_> = fences.chunks_exact(2).map(|pair| (pair[0], pair[1])).collect();
    let all = pairs.into_iter().map(|(at, end)| (text[..=at].lines().count(), &text[at..end]));
    all.filter(|(_, block)| block.starts_with(CONSOLE) || block.starts_with("```sh"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_needs_a_test_that_reads_the_page_or_a_reason() {
        let page = "# A\n```console\n$ ls\n```\n```yaml\na: b\n```\n";
        let tree = Tree::of(&[("docs/a.md", page), ("reads.rs", "a.md"), ("other.rs", "")]);
        for (part, run, findings) in [
            ("ls", Typed("reads.rs"), 0),
            ("ls", Untyped("a reason"), 0),
            ("ls", Typed("other.rs"), 1),
            ("ls", Untyped(""), 1),
            ("rm", Typed("reads.rs"), 2),
        ] {
            assert_eq!(check_rows(&tree, &[("docs/a.md", part, run)]).len(), findings, "{part}");
        }
    }
}
