//! Records which commands of the manual the tests have run, for `tests/manual/check.py`.

use std::fs::File;
use std::io::Write;

/// Records that a test has run `commands`, which must be spelt as in the manual. Does nothing
/// outside `.ci/run`.
pub fn record(commands: &str) {
    let Some(path) = std::env::var_os("COMMAND_RECORD") else { return };
    let mut file = File::options().append(true).open(path).expect("open COMMAND_RECORD");
    // Use a single write, so that the lines of concurrent tests do not mix.
    file.write_all(format!("{commands}\n").as_bytes()).expect("append to COMMAND_RECORD");
}
