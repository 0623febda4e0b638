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

/// cargo names the programs to a suite, but not to the compiler of a dependency such as this crate.
/// A suite that is started by hand finds them above its own folder, `deps`.
fn built(name: &str) -> PathBuf {
    let above = || {
        let suite = env::current_exe().expect("a program has a path");
        suite.ancestors().nth(2).expect("the suite is in cargo's target folder").join(name)
    };
    env::var_os(format!("CARGO_BIN_EXE_{name}")).map_or_else(above, PathBuf::from)
}
