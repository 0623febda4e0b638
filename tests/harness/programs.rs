//! The programs that cargo has built for the tests.

use std::env;
use std::path::PathBuf;

/// The path of `raft-node`.
pub fn node() -> PathBuf {
    built("raft-node")
}

/// The path of `raft-drill`.
pub fn drill() -> PathBuf {
    built("raft-drill")
}

/// The path of the binary `name`, from `CARGO_BIN_EXE_<name>`. The variable is read at run time,
/// because cargo does not set it when it compiles this crate. If a suite is started without cargo,
/// the binary is in a folder above the suite.
fn built(name: &str) -> PathBuf {
    let above = || {
        let suite = env::current_exe().expect("a program has a path");
        let mut candidates = suite.ancestors().map(|folder| folder.join(name));
        candidates.find(|path| path.is_file()).expect("the suite is in cargo's target folder")
    };
    env::var_os(format!("CARGO_BIN_EXE_{name}")).map_or_else(above, PathBuf::from)
}
