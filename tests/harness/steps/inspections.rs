//! Runs `raft-node inspect`.

use std::process::Command;

use serde_json::Value;

pub fn inspect(arguments: &[&str]) -> (Option<i32>, String) {
    let mut command = Command::new(crate::programs::node());
    let output =
        command.env_clear().arg("inspect").args(arguments).output().expect("the command runs");
    let text = [output.stdout, output.stderr].concat();
    (output.status.code(), String::from_utf8(text).expect("text"))
}

/// Inspects `path`, and returns the exit code and the JSON output (null if it is not JSON).
pub fn inspected(path: &str) -> (Option<i32>, Value) {
    let (code, text) = inspect(&[path, "--json"]);
    (code, serde_json::from_str(&text).unwrap_or_default())
}
