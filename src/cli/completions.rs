//! The completions of both programs, which `clap_complete` generates.

use clap::Command;
use clap_complete::Shell;

/// The script that completes `program` in `shell`.
pub fn completions(shell: Shell, mut program: Command) -> String {
    let (name, mut script) = (program.get_name().to_owned(), Vec::new());
    clap_complete::generate(shell, &mut program, &name, &mut script);
    // For bash, clap_complete 4.6 spells a hyphen in the program's name in two ways, and so never
    // finds the case of a command.
    String::from_utf8_lossy(&script)
        .replace(&name.replace('-', "__subcmd__"), &name.replace('-', "__"))
}
