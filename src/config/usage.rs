//! The parts of `--help` that describe the member itself. No flag configures a node.

use std::fmt::Write as _;

use super::{PREFIX, VARIABLES, Variable};

/// The forms of the command line, one per line.
pub(crate) const USAGE: &str = "\
usage: raft-node                     runs a node, configured by RAFT_* variables and by no flag
       raft-node etcd [FLAGS]        runs a node with etcd's flags; so does the name `etcd`
       raft-node health [service]    checks the node that runs here
       raft-node COMMAND --help      explains any command; `raft-node --help` lists the commands";

const COLUMNS_MAX: usize = 100;

/// The end of `--help`, which has to fit on one screen.
pub(crate) const USUAL: &str = "\
Usual variables; without any, the member runs alone on localhost:2379:
  RAFT_NODE_ID=1                         the id of this member
  RAFT_PEERS=1=a:5001,2=b:5001,3=c:5001  the initial members, the same on all of them
  RAFT_JOIN=a:5001,b:5001                for a later member: where to join
  RAFT_PEER_LISTEN=0.0.0.0:5001          opens the peer port to other hosts
  RAFT_CLIENT_LISTEN=0.0.0.0:2379        opens the client port to other hosts
  RAFT_DATA_DIR=/var/lib/raft-node       the directory for the data
  RAFT_CLUSTER_TOKEN=production          keeps clusters apart
  RAFT_RESTORE=backup.db                 starts a new cluster from a backup";

/// The help's headings, each with the name prefixes of its variables. The longest prefix wins.
const GROUPS: [(&str, &[&str]); 10] = [
    (
        "Members and addresses",
        &[
            "NODE_",
            "ROLE",
            "REPL",
            "PEER",
            "JOIN",
            "DATA_",
            "CLIENT_ADVERTISE",
            "CLIENT_LISTEN",
            "METRICS_",
            "CLUSTER_",
        ],
    ),
    ("Backups and recovery", &["BOOTSTRAP", "RESTORE", "ETCD_", "FORCE_", "BACKUP_", "ARCHIVE_"]),
    ("Elections", &["HEARTBEAT_", "ELECTION_", "PREFERRED_", "LEADER_"]),
    (
        "Memory and compaction",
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
    ("Logs, traces and shutdown", &["LOG", "SLOW_", "TRACING_", "SHUTDOWN_"]),
    ("Users", &["AUTH_", "BCRYPT_", "ROOT_", "AUDIT_"]),
    ("TLS for clients", &["TLS_"]),
    ("TLS and secrets between members", &["PEER_TLS_", "PEER_SECRET_"]),
    ("Connections and browsers", &["CLIENT_", "ALLOWED_", "PLAIN_", "GATEWAY"]),
    ("Set by the chart and the manifests", &["POD_", "BOOTSTRAP_SHARED"]),
];

/// Every variable, by group, and the exit codes.
pub(crate) fn reference() -> String {
    let mut text = String::new();
    for (heading, _) in GROUPS {
        writeln!(text, "{heading}:").expect("writing to a string cannot fail");
        for variable in VARIABLES.iter().filter(|variable| heading_of(variable) == Some(heading)) {
            wrap(&mut text, 2, &format!("{} ({})", variable.name, variable.default));
            wrap(&mut text, 6, variable.meaning);
        }
        text.push('\n');
    }
    text + EXIT_CODES
}

fn heading_of(variable: &Variable) -> Option<&'static str> {
    let name = variable.name.strip_prefix(PREFIX)?;
    let starts = GROUPS.iter().flat_map(|(heading, all)| all.iter().map(|start| (*heading, start)));
    let matches = starts.filter(|(_, start)| name.starts_with(**start));
    matches.max_by_key(|(_, start)| start.len()).map(|(heading, _)| heading)
}

fn wrap(text: &mut String, indent: usize, paragraph: &str) {
    let mut line = " ".repeat(indent - 1);
    for word in paragraph.split(' ') {
        if line.len() + 1 + word.len() > COLUMNS_MAX {
            writeln!(text, "{line}").expect("writing to a string cannot fail");
            line = " ".repeat(indent - 1);
        }
        write!(line, " {word}").expect("writing to a string cannot fail");
    }
    writeln!(text, "{line}").expect("writing to a string cannot fail");
}

const EXIT_CODES: &str = "\
Exit codes:
  0   stopped as asked, or removed from the cluster
  78  the configuration or the command line is wrong
  69  a port is in use, or its address is not on this machine: a later start may go well
  74  the disk failed, is damaged, or belongs to another member or cluster, as after a change of
      RAFT_PEERS; `inspect`: there is damage
  75  the disk is full: with room, a start may go well
  70  a bug
  1   `health`: not serving; `doctor`, `archive`, `etcd --check`: something needs attention;
      `stop`, `smoke-test`: it failed";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_names_every_variable_once_and_every_exit_code() {
        let help = format!("{USAGE}\n\n{}", reference());
        for variable in &VARIABLES {
            let entry = format!("\n  {} (", variable.name);
            assert_eq!(help.matches(&entry).count(), 1, "{} needs a group", variable.name);
        }
        for code in ["0", "78", "69", "75", "74", "70"] {
            assert!(help.contains(&format!("\n  {code} ")), "{code}");
        }
        assert!(help.lines().all(|line| line.chars().count() <= COLUMNS_MAX), "{help}");
    }

    #[test]
    fn short_help_names_only_existing_variables() {
        for name in USUAL.split([' ', '=']).filter(|word| word.starts_with(PREFIX)) {
            assert!(VARIABLES.iter().any(|variable| variable.name == name), "{name}");
        }
    }

    #[test]
    fn docs_contain_the_current_table_of_variables() {
        let mut tables = String::new();
        for (heading, _) in GROUPS {
            write!(tables, "\n### {heading}\n\n| variable | default | meaning |\n|---|---|---|\n")
                .unwrap();
            for variable in
                VARIABLES.iter().filter(|variable| heading_of(variable) == Some(heading))
            {
                let default =
                    variable.fixed.map_or(variable.default.to_owned(), |raw| format!("`{raw}`"));
                writeln!(tables, "| `{}` | {default} | {} |", variable.name, variable.meaning)
                    .unwrap();
            }
        }
        harness::generated::assert_section("docs/configuration.md", "## All variables", &tables);
    }
}
