//! The parts of `--help` that describe the member itself. No flag configures a node.

use std::fmt::Write as _;

use super::{PREFIX, VARIABLES, Variable};

/// The forms of the command line, one per line.
pub const USAGE: &str = "\
usage: raft-node                     runs a node, configured by RAFT_* variables and by no flag
       raft-node etcd [FLAGS]        runs a node with etcd's flags; so does the name `etcd`
       raft-node health [service]    checks the node that runs here
       raft-node COMMAND --help      explains any command; `raft-node --help` lists the commands";

const COLUMNS_MAX: usize = 100;

/// The variables of a member on three hosts.
const USUAL: [&str; 7] =
    ["NODE_ID", "PEERS", "JOIN", "PEER_LISTEN", "CLIENT_LISTEN", "DATA_DIR", "LOG"];

/// Headings, with the beginnings of their variables' names. The longest match decides.
const GROUPS: [(&str, &[&str]); 9] = [
    (
        "Members and addresses",
        &["NODE_", "ROLE", "REPL", "PEER_", "CLIENT_ADVERTISE", "METRICS_", "CLUSTER_", "POD_"],
    ),
    ("Backups and recovery", &["BOOTSTRAP", "RESTORE", "ETCD_", "FORCE_", "BACKUP_", "ARCHIVE_"]),
    ("Elections", &["HEARTBEAT_", "ELECTION_", "PREFERRED_", "LEADER_"]),
    (
        "Memory and history",
        &[
            "MEMORY_",
            "QUOTA_",
            "LOG_CACHE_",
            "MAX_",
            "RESPONSE_",
            "REQUEST_",
            "WATCH_",
            "AUTO_",
            "CORRUPT_",
            "SCRUB_",
        ],
    ),
    ("Logs, traces and shutdown", &["LOG_", "SLOW_", "TRACING_", "SHUTDOWN_"]),
    ("Users", &["AUTH_", "BCRYPT_", "ROOT_", "AUDIT_"]),
    ("TLS for clients", &["TLS_"]),
    ("TLS and secrets between members", &["PEER_TLS_", "PEER_SECRET_"]),
    ("Connections and browsers", &["CLIENT_", "ALLOWED_", "PLAIN_", "GATEWAY"]),
];
const FIRST_GROUP: &str = "Usual variables, with their defaults";

/// The usage, every variable with its default, and the exit codes.
pub fn help() -> String {
    format!("{USAGE}\n\n{}", reference())
}

/// Every variable, by group, and the exit codes.
pub(crate) fn reference() -> String {
    let mut text = String::new();
    for heading in [FIRST_GROUP].into_iter().chain(GROUPS.map(|(heading, _)| heading)) {
        writeln!(text, "{heading}:").expect("a string takes all");
        for variable in VARIABLES.iter().filter(|one| heading_of(one) == Some(heading)) {
            wrap(&mut text, 2, &format!("{} ({})", variable.name, variable.default));
            wrap(&mut text, 6, variable.meaning);
        }
        text.push('\n');
    }
    text + EXIT_CODES
}

fn heading_of(variable: &Variable) -> Option<&'static str> {
    let name = variable.name.strip_prefix(PREFIX)?;
    if USUAL.contains(&name) {
        return Some(FIRST_GROUP);
    }
    let starts = GROUPS.iter().flat_map(|(heading, all)| all.iter().map(|start| (*heading, start)));
    let matches = starts.filter(|(_, start)| name.starts_with(**start));
    matches.max_by_key(|(_, start)| start.len()).map(|(heading, _)| heading)
}

fn wrap(text: &mut String, indent: usize, paragraph: &str) {
    let mut line = " ".repeat(indent - 1);
    for word in paragraph.split(' ') {
        if line.len() + 1 + word.len() > COLUMNS_MAX {
            writeln!(text, "{line}").expect("a string takes all");
            line = " ".repeat(indent - 1);
        }
        write!(line, " {word}").expect("a string takes all");
    }
    writeln!(text, "{line}").expect("a string takes all");
}

const EXIT_CODES: &str = "\
Exit codes:
  0   stopped as asked, or removed from the cluster
  78  the configuration or the command line is wrong
  69  a port is in use, or its address is not on this machine: a later start may go well
  74  the disk failed, is damaged, or belongs to another member; `inspect`: there is damage
  75  the disk is full: with room, a start may go well
  70  a bug
  1   `health`: not serving; `doctor`, `archive`, `etcd --check`: something needs attention;
      `stop`, `shrink`, `smoke-test`: it failed";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_names_every_variable_once_and_every_exit_code() {
        let help = help();
        for variable in &VARIABLES {
            let entry = format!("\n  {} (", variable.name);
            assert_eq!(help.matches(&entry).count(), 1, "{} needs a group", variable.name);
        }
        for code in ["0", "78", "69", "75", "74", "70"] {
            assert!(help.contains(&format!("\n  {code} ")), "{code}");
        }
        assert!(help.lines().all(|line| line.chars().count() <= COLUMNS_MAX), "{help}");
    }
}
