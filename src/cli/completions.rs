//! Generates shell completions for `raft-node` and `raft-drill`.

use clap::Command;
use clap_complete::Shell;

/// The script that completes `program` in `shell`.
pub fn completions(shell: Shell, mut program: Command) -> String {
    let (name, mut script) = (program.get_name().to_owned(), Vec::new());
    clap_complete::generate(shell, &mut program, &name, &mut script);
    // Work around a bug in clap_complete 4.6: its bash script spells a hyphen in the program's name
    // in two ways, so no subcommand matches.
    String::from_utf8_lossy(&script)
        .replace(&name.replace('-', "__subcmd__"), &name.replace('-', "__"))
}
