//! The output of `--help` and `--version`. No flag configures a node.

use std::fmt::Write as _;

use super::VARIABLES;

/// Every form of the command line, one per line.
pub const USAGE: &str = "\
usage: raft-node                     runs a node
       raft-node etcd [FLAGS]        runs a node with etcd's flags; so does the name `etcd`
       raft-node etcd --check [FLAGS]
                                     says what that would do with etcd's data, and writes nothing
       raft-node health [service]    checks the node that runs with this environment
       raft-node doctor [HOST:PORT]  says what is wrong with the cluster, and what to do
       raft-node inspect [PATH] [--json]
                                     shows what is in a data directory or a file
       raft-node archive list        shows from when to when the archive restores
       raft-node archive restore [--to TIME|REVISION] FILE
                                     replays the archive into a backup
       raft-node archive verify      replays the archive, and compares its hash
       raft-node archive log         lists who changed which keys, and when
       raft-node archive undo --prefix PREFIX --to TIME|REVISION
                                     puts one prefix back in the running cluster
       raft-node stop                stops the node that runs beside this command
       raft-node hold SERVICE SECONDS
                                     a preStop hook: waits while the quorum needs this pod
       raft-node shrink URL LAST_POD removes the members of the pods after LAST_POD
       raft-node smoke-test URL      writes, reads and deletes a key, and runs `doctor`
       raft-node --version, -V       prints the version
       raft-node --help, -h          prints the variables and the exit codes
A node is configured by RAFT_* environment variables and by no flag of its own.";

/// The output of `--help`: the usage, every variable with its default, and the exit codes.
pub fn help() -> String {
    let mut text = format!("{USAGE}\n\nVariables, with their defaults:\n");
    for variable in &VARIABLES {
        let (name, default, meaning) = (variable.name, variable.default, variable.meaning);
        write!(text, "  {name} ({default})\n      {meaning}\n").expect("a string takes all");
    }
    text.push_str(EXIT_CODES);
    text
}

const EXIT_CODES: &str = "
Exit codes:
  0   stopped as asked, or removed from the cluster
  78  the configuration is wrong
  69  a port is in use, or its address is not on this machine: a later start may go well
  74  the disk failed, is damaged, or belongs to another member; `inspect`: there is damage
  75  the disk is full: with room, a start may go well
  70  a bug
  1   `health`: not serving; `doctor`, `etcd --check`: something needs attention;
      `stop`, `shrink`, `smoke-test`: it failed";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_names_every_variable_and_every_exit_code() {
        let help = help();
        for variable in &VARIABLES {
            assert!(help.contains(variable.name), "{}", variable.name);
        }
        for code in ["0", "78", "69", "75", "74", "70"] {
            assert!(help.contains(&format!("\n  {code} ")), "{code}");
        }
    }
}
