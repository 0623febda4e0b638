//! Runs the binary until it exits, for tests of its error messages and exit codes.

use std::process::Output;

use crate::{Cluster, Member, Options};

pub const CONFIGURATION: i32 = 78;

/// The output of a process that must refuse to start.
pub fn refused(member: &Member, arguments: &[&str]) -> Output {
    member.command().args(arguments).output().expect("start raft-node")
}

pub fn told(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

pub async fn lone() -> Cluster {
    Cluster::prepare(Options::single()).await
}
