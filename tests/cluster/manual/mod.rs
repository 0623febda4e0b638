//! Tests the manual's examples by running them in a shell, against clusters with authentication and
//! TLS on both ports.

mod archive;
mod from_etcd;

use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use harness::programs::node;
use harness::tls::Files;
use harness::{etcd, eventually};
use tempfile::TempDir;

/// A shell that runs the examples of one manual page, with etcdctl's variables set for `root`.
struct Shell {
    page: &'static str,
    /// The commands in the page's `console` blocks that the test has not run yet.
    untyped: Vec<&'static str>,
    variables: Vec<(String, String)>,
    /// The working directory. It is also prepended to the examples' absolute paths; otherwise the
    /// examples run unchanged.
    root: TempDir,
}

impl Shell {
    fn new(page: &'static str, files: &Files) -> Self {
        let untyped = page.lines().filter_map(|line| line.trim().strip_prefix("$ ")).collect();
        let folder = |program: &Path| program.parent().expect("a folder").display().to_string();
        let path = format!("{}:{}:/usr/bin:/bin", folder(&node()), folder(&etcd::binary()));
        let root = tempfile::tempdir().expect("a folder");
        let mut shell = Self { page, untyped, variables: Vec::new(), root };
        shell.set("PATH", &path);
        shell.set("ETCDCTL_USER", "root:secret");
        for (name, file) in [("CACERT", "ca.pem"), ("CERT", "alice.pem"), ("KEY", "alice-key.pem")]
        {
            shell.set(&format!("ETCDCTL_{name}"), &files.path(file).display().to_string());
        }
        shell
    }

    fn set(&mut self, name: &str, value: &str) {
        self.variables.push((name.to_owned(), value.to_owned()));
    }

    /// Removes the only example that contains `part` from `untyped`, and returns it.
    fn example(&mut self, part: &str) -> &'static str {
        let found: Vec<_> = self.untyped.extract_if(.., |command| command.contains(part)).collect();
        assert_eq!(found.len(), 1, "{part}: {found:?}");
        found[0]
    }

    /// Runs the example that contains `part`, and returns its output. Asserts that the output
    /// contains the words of the last output line that the manual shows for this example.
    fn type_example(&mut self, part: &str) -> String {
        let example = self.example(part);
        let printed = self.run(example).unwrap_or_else(|text| panic!("{example}\n{text}"));
        harness::steps::manual::record(example);
        let (_, after) = self.page.split_once(&format!("$ {example}\n")).expect("on the page");
        let shown = after.lines().map(str::trim).take_while(|line| !line.starts_with(['$', '`']));
        let is_plain = |word: &&str| word.chars().all(char::is_alphabetic);
        for word in shown.last().unwrap_or_default().split(' ').filter(is_plain) {
            assert!(printed.contains(word), "{example} does not print {word:?}:\n{printed}");
        }
        printed
    }

    /// Runs a command that the page mentions as inline code.
    async fn type_inline(&self, command: &str) {
        assert!(self.page.contains(&format!("`{command}`")), "the page lacks {command}");
        self.surely(command).await;
    }

    /// Runs `command`, and returns its output: as `Ok` for exit code 0, and otherwise as `Err`.
    fn run(&self, command: &str) -> Result<String, String> {
        let root = self.root.path().display();
        let command = ["/var/lib/", "/etc/"].iter().fold(command.to_owned(), |command, path| {
            command.replace(path, &format!("{root}{path}"))
        });
        let mut shell = Command::new("/bin/bash");
        shell.args(["-c", &format!("exec 2>&1; {command}")]).current_dir(self.root.path());
        shell.env_clear().envs(self.variables.clone()).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut shell = shell.spawn().expect("a shell");
        // Confirm any prompt. Ignore a write error, because the command may have exited already.
        drop(shell.stdin.take().expect("a pipe").write_all(b"yes\n"));
        let output = shell.wait_with_output().expect("an end");
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        // Drop the lines that etcdctl logs for its retries.
        let lines = text.split_inclusive('\n').filter(|line| !line.starts_with("{\"level\":"));
        if output.status.success() { Ok(lines.collect()) } else { Err(text) }
    }

    async fn surely(&self, command: &str) -> String {
        eventually(command, async || self.run(command)).await
    }
}
