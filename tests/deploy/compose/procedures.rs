//! Runs every `console` block of the manual's emergency procedures, with the variables that the
//! tutorial exports. `sh` blocks are skipped: they are for Kubernetes and systemd.

use std::fmt::Write;
use std::path::Path;

use harness::compose::containers::Containers;
use harness::compose::docker::{PROJECT, typed};
use harness::eventually;
use harness::steps::manual::record;

pub const TUTORIAL: &str = include_str!("../../../docs/tutorial.md");
pub const BACKUP: &str = include_str!("../../../docs/backup.md");
pub const RECOVERY: &str = include_str!("../../../docs/recovery.md");
const PAGES: [&str; 3] = [include_str!("../../../docs/runbooks.md"), BACKUP, RECOVERY];

const REVISION_FIELD: &str = "\"Revision\" : ";
/// A restore with the revision bump `auto` exceeds this revision at any time after April 2026.
const BUMPED_REVISION_MIN: u64 = 1_000_000_000_000;

/// The expected output of the manual's command blocks, as pairs of (text in the commands, text in
/// their output). Exit codes are not enough, because a pipeline can succeed although its `grep`
/// finds nothing.
const PRINTED: [(&str, &str); 8] = [
    ("grep -E 'leader", "node1 is the leader"),
    ("grep 'writes resumed'", "gap_ms="),
    ("exit_code", "stopping signal"),
    ("move-leader", "Leadership transferred"),
    ("etcdctl compact", "compacted revision"),
    ("snapshot save", "TOTAL KEYS"),
    ("RESTORE=/data", REVISION_FIELD),
    ("RAFT_FORCE_NEW_CLUSTER=true", "FORCE_NEW_CLUSTER=1@"),
];

/// Shell code that runs before each command block of the manual. It:
/// - adds the folder of `ETCD` to `PATH`, so that `etcdutl` is found;
/// - defines `sudo` when running as root, because it may not be installed.
const PRELUDE: &str = r#"
[[ -z $ETCD ]] || PATH=${ETCD%/*}:$PATH
((UID)) || sudo() { "$@"; }
"#;

pub async fn as_written(containers: &mut Containers) {
    containers.clear().expect("the old containers are removed");
    // Use a folder whose name differs from the compose project's. This exposes documented commands
    // that wrongly derive a volume's name from the folder.
    let root = tempfile::tempdir().expect("a directory");
    let directory = root.path();
    write_compose_file(directory);
    link_scripts(directory);
    run(
        "$ docker compose up --wait\n$ etcdctl put greeting hello\n$ docker restart node1",
        directory,
    );
    containers.settled().await;
    let mut unseen = PRINTED.to_vec();
    for block in PAGES.iter().flat_map(|page| blocks(page, "console")) {
        let printed = run(block, directory);
        for (_, wanted) in unseen.extract_if(.., |(part, _)| block.contains(*part)) {
            assert!(printed.contains(wanted), "{wanted:?} is not in:\n{printed}");
        }
        if block.contains("RESTORE=/data") {
            let revision = printed.lines().find_map(|line| line.strip_prefix(REVISION_FIELD));
            let revision: u64 = revision.expect("the field").parse().expect("a number");
            assert!(revision > BUMPED_REVISION_MIN, "{printed}");
        }
        containers.led(&containers.ids()).await;
        for id in containers.ids() {
            let kept = containers.client(id).sure_value("greeting").await;
            assert_eq!(kept.as_deref(), Some(&b"hello"[..]), "member {id} after {block}");
        }
    }
    assert!(unseen.is_empty(), "the pages no longer have {unseen:?}");
}

/// Runs the tutorial, and retries each command until it prints what the page shows. After each
/// block, waits for a healthy cluster, as a reader would.
pub async fn tutorial(containers: &mut Containers) {
    containers.clear().expect("the old containers are removed");
    let root = tempfile::tempdir().expect("a directory");
    let directory = root.path();
    write_compose_file(directory);
    for block in blocks(TUTORIAL, "console") {
        for step in block.trim_end().split("\n$ ").skip(1) {
            let Some((command, shown)) = step.split_once('\n') else {
                run(&format!("$ {}", step.replace("--build", "--no-build")), directory);
                record(step);
                continue;
            };
            eventually(command, async || {
                let printed = typed(&format!("{command} || true"), directory, &[])?;
                if printed == shown { Ok(()) } else { Err(printed) }
            })
            .await;
            record(command);
        }
        if !block.contains(" down ") {
            containers.settled().await;
        }
    }
}

/// Runs the two docker blocks of `docs/archive.md`: the start with an archive, and the restore.
pub fn archive_as_written(containers: &mut Containers) {
    containers.clear().expect("the old containers are removed");
    let root = tempfile::tempdir().expect("a directory");
    let directory = root.path();
    write_compose_file(directory);
    link_scripts(directory);
    let page = include_str!("../../../docs/archive.md");
    let both: Vec<_> = blocks(page, "console").filter(|block| block.contains("$ docker")).collect();
    let [start, restore] = both[..] else { panic!("{both:?}") };
    // Fail if the volume already exists: it may hold a user's data, and the test deletes it.
    let unused = "$ if docker volume inspect raft_archive; then exit 1; fi\n";
    let writes = "$ for n in $(seq 2 45); do etcdctl put greeting $n; done\n\
                  $ until docker exec node1 raft-node archive list | grep 'to revision 45'; do \
                  ((SECONDS < 100)); sleep 1; done\n";
    let end = "$ trap 'docker compose down --volumes; docker volume rm raft_archive' EXIT\n";
    let read = "$ etcdctl get greeting --print-value-only | sed s/^/restored=/\n";
    let printed = run(&[unused, end, start, writes, restore, read].concat(), directory);
    assert!(printed.contains("restored=42"), "{printed}");
}

pub fn write_compose_file(directory: &Path) {
    let text = include_str!("../../../docker-compose.yml");
    std::fs::write(directory.join("docker-compose.yml"), text).expect("a file");
}

/// Makes the repository's `deploy` available to commands in `directory`.
pub fn link_scripts(directory: &Path) {
    let scripts = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy");
    std::os::unix::fs::symlink(scripts, directory.join("deploy")).expect("a link");
}

pub fn blocks<'a>(page: &'a str, language: &'a str) -> impl Iterator<Item = &'a str> {
    page.split("```").skip(1).step_by(2).filter_map(move |block| block.strip_prefix(language))
}

/// Runs the commands of a block in one shell, which ends at the first failure.
pub fn run(block: &str, directory: &Path) -> String {
    let exports = TUTORIAL.lines().filter(|line| line.starts_with("$ export "));
    let joined = block.replace("|\n", "| ").replace("\\\n", " ");
    let mut script = PRELUDE.to_owned();
    for command in exports.chain(joined.lines()).filter_map(|line| line.trim().strip_prefix("$ ")) {
        writeln!(script, "{command}").expect("writing to a string cannot fail");
    }
    assert!(script.contains("export ETCDCTL_ENDPOINTS="), "the tutorial sets the endpoints");
    let shell = [("COMPOSE_PROJECT_NAME", PROJECT)];
    std::fs::write(directory.join("block.sh"), script).expect("a file");
    typed("bash -e block.sh </dev/null", directory, &shell)
        .inspect(|_| record(block))
        .unwrap_or_else(|error| panic!("{block}\n{error}"))
}
