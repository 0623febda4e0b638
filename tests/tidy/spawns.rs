//! Only a few listed modules may spawn tasks and threads, so that the tables of tasks and threads
//! in `app` are complete.

use crate::code::{self, Code, Path};
use crate::tree::{Finding, Tree};

/// The paths that may spawn: the modules that assemble a member, their helper for threads, and the
/// code that starts a task for each connection, forwarded call or batch of reads.
const ALLOWED: [&str; 9] = [
    "src/app/",
    "src/embed/",
    "src/start/",
    "src/net/listener/",
    "src/api/pipeline/forwarding/upstream.rs",
    "src/api/pipeline/http_server.rs",
    "src/api/pipeline/tunnel_server.rs",
    "src/node/client/read_batcher.rs",
    "src/os/threads.rs",
];

const STARTS: [&str; 5] = ["spawn", "spawn_blocking", "spawn_local", "spawn_scoped", "JoinSet"];

pub fn check(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (file, code) in code::library(tree) {
        if !ALLOWED.iter().any(|start| file.path.starts_with(start)) {
            let spawns = code.paths.iter().filter(|path| is_spawn(path, &code));
            findings
                .extend(spawns.map(|path| file.finding(path.line, format!("`{}`", path.text()))));
        }
    }
    findings
}

fn is_spawn(path: &Path, code: &Code) -> bool {
    let is_start = |name: &String| STARTS.contains(&name.as_str());
    let is_imported = |name| code.paths.iter().any(|path| path.imported_as.as_ref() == Some(name));
    match &path.segments[..] {
        _ if path.imported_as.is_some() => false,
        // Count a bare `spawn` only if it is imported. Otherwise it may be a callback from `app`.
        [name] => is_start(name) && is_imported(name),
        segments => segments.iter().any(is_start),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(path: &str, text: &str) -> usize {
        check(&Tree::of(&[(path, text)])).len()
    }

    #[test]
    fn lint_reports_a_task_or_thread_spawned_outside_the_allowed_files() {
        for text in [
            "fn f() { tokio::spawn(g()); }",
            "fn f() { std::thread::Builder::new().name(n).spawn(g) }",
            "fn f() { thread::spawn::<_, ()>(g) }",
            "fn f() { tokio::task::spawn_blocking(g) }",
            "use tokio::task::JoinSet; fn f() { let s = JoinSet::new(); }",
            "use tokio::spawn; fn f() { spawn(g()); }",
        ] {
            assert_eq!(count("src/node/driver.rs", text), 1, "{text}");
            assert_eq!(count("src/app/mod.rs", text), 0, "{text}");
            assert_eq!(count("src/app/tasks.rs", text), 0, "{text}");
        }
    }

    #[test]
    fn spawn_lint_ignores_comments_function_arguments_and_test_code() {
        for text in [
            "//! never calls tokio::spawn(x)\nfn spawn(a: u8) {}",
            "fn f(spawn: Spawn) { spawn(name, work) }",
            "#[cfg(test)] mod tests { fn f() { tokio::spawn(g()); } }",
        ] {
            assert_eq!(count("src/node/driver.rs", text), 0, "{text}");
        }
    }
}
