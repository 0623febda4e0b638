//! Parses the command line with clap. If the program runs as `etcd`,
//! [`launcher`](crate::etcd::launcher) parses it instead.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser, Subcommand};
use clap_complete::Shell;

use crate::config;
use crate::etcd::launcher;
use crate::output::exit;

use super::client::Connection;
use super::completions::completions;
use super::kubernetes::{hold, smoke_test};
use super::local_member::{Uses, stop, with_local_config};
use super::outcome::{answer, complain};
use super::{archive, doctor, health, inspect};

const PROGRAM: &str = "raft-node";

const ETCDCTL_COMMANDS: [&str; 11] = [
    "get", "put", "del", "txn", "watch", "lease", "member", "endpoint", "snapshot", "user", "role",
];

/// One member of a Raft cluster: a key-value store with etcd's v3 API
#[derive(Debug, Parser)]
#[command(name = PROGRAM, bin_name = PROGRAM, args_conflicts_with_subcommands = true)]
#[command(override_usage = config::USAGE.trim_start_matches("usage: "))]
#[command(after_help = config::USUAL)]
struct CommandLine {
    #[command(subcommand)]
    command: Option<Command>,
    /// Print the version
    #[arg(short = 'V', long)]
    version: bool,
    /// Print all commands, variables and exit codes
    #[arg(long, exclusive = true)]
    help_all: bool,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a member with etcd's flags; check or revert an import of etcd's data
    Etcd {
        /// Say what a start would do with etcd's data, and write nothing
        #[arg(long)]
        check: bool,
        /// Turn the data of a stopped member, or a backup, back into etcd's
        #[arg(long, value_name = "FILE", num_args = 0..=1, require_equals = true)]
        revert: Option<OsString>,
        /// `raft-node etcd --help` lists the flags
        #[arg(allow_hyphen_values = true)]
        flags: Vec<OsString>,
    },
    /// Check the member that runs here; exit with 0 if it is serving
    Health {
        /// `ready`: it can serve; `leader`: it leads; `preferred-leader`: it is ready, and awaits
        /// no leadership; "": it makes progress; or a gRPC service
        #[arg(default_value = "ready", value_name = "service", allow_hyphen_values = true)]
        service: OsString,
        /// Ask the member whether each member of its cluster is ready
        #[arg(long, conflicts_with = "service")]
        cluster: bool,
        #[command(flatten)]
        connection: Connection,
    },
    /// Say what is wrong with the cluster, and what to do
    Doctor {
        /// The client port of any member [default: the member that runs here]
        #[arg(value_name = "HOST:PORT")]
        address: Option<String>,
        #[command(flatten)]
        connection: Connection,
    },
    /// Show what a data directory, a log segment, a snapshot or a backup contains
    Inspect(inspect::Arguments),
    /// Read the archive: list, verify, restore, and undo changes
    Archive(archive::Arguments),
    /// Stop the member that runs here
    Stop,
    /// Kubernetes' preStop hook: wait while the quorum needs this pod
    #[command(hide = true)]
    Hold(hold::Arguments),
    /// Write, read and delete a key, and run `doctor`; a mere warning is no failure
    #[command(hide = true)]
    SmokeTest(smoke_test::Arguments),
    /// Print the completions for a shell
    Completions {
        /// The shell
        shell: Shell,
    },
    /// Print the version
    #[command(hide = true)]
    Version,
}

/// The clap command including the hidden subcommands and all variables, for `--help-all` and the
/// man page.
fn full_command() -> clap::Command {
    CommandLine::command()
        .after_help(config::reference())
        .mut_subcommands(|command| command.hide(false))
}

/// Runs the command in `arguments`, which are not empty and do not begin with `etcd`.
pub fn run(arguments: &[OsString]) -> ExitCode {
    let command = match parse(arguments) {
        Ok(command) => command,
        Err(error) if error.use_stderr() => {
            return complain(exit::CONFIGURATION, &explain(&error, arguments));
        }
        Err(help) => return answer(help.to_string().trim_start_matches("error: ").trim_end()),
    };
    match command {
        Command::Etcd { .. } => complain(exit::CONFIGURATION, "`etcd` must be the first argument"),
        Command::Health { cluster: true, connection, .. } => health::run_for_cluster(&connection),
        Command::Health { service, connection, .. } => {
            health::run(&service.to_string_lossy(), &connection)
        }
        Command::Doctor { address, connection } => doctor::doctor(address, connection),
        Command::Inspect(arguments) => inspect::run(&arguments),
        Command::Archive(arguments) => {
            with_local_config(Uses::Archive, |config| archive::run(config, &arguments))
        }
        Command::Stop => stop(),
        Command::Hold(arguments) => hold::run(&arguments),
        Command::SmokeTest(arguments) => smoke_test::run(&arguments),
        Command::Completions { shell } => answer(&completions(shell, CommandLine::command())),
        Command::Version => answer(&version()),
    }
}

/// The version of this program and of the API that it serves, in one line.
pub fn version() -> String {
    let (release, api) = (crate::version::described(), crate::api::VERSION);
    format!("{PROGRAM} {release} (serves the API of etcd {api})")
}

fn parse(arguments: &[OsString]) -> Result<Command, clap::Error> {
    let wrong = |why| CommandLine::command().error(ErrorKind::InvalidSubcommand, why);
    // Refuse arguments after `--help` or `--version`. clap would print the help and ignore them.
    if arguments.len() > 1 && ["--version", "-V", "--help", "-h"].iter().any(|w| arguments[0] == *w)
    {
        return Err(wrong(
            "--version and --help take no further arguments; for help on a command, run \
             `raft-node COMMAND --help`",
        ));
    }
    let words = [PROGRAM.into()].into_iter().chain(arguments.iter().cloned());
    match CommandLine::try_parse_from::<_, OsString>(words)? {
        CommandLine { command: Some(command), .. } => Ok(command),
        CommandLine { version: true, .. } => Ok(Command::Version),
        CommandLine { help_all: true, .. } => {
            Err(clap::Error::raw(ErrorKind::DisplayHelp, full_command().render_help()))
        }
        CommandLine { .. } => Err(wrong("a member takes no arguments")),
    }
}

/// Returns the message for a parse error. For an etcd flag or an etcdctl command, it names the
/// right command to run. Otherwise it is clap's message.
fn explain(error: &clap::Error, arguments: &[OsString]) -> String {
    // Take the flag from the arguments, not from clap's error: clap reads `-data-dir`, which etcd
    // accepts, as `-d`.
    let first = arguments.first().map_or_default(|word| word.to_string_lossy());
    let flag = first.split('=').next().unwrap_or_default();
    if ETCDCTL_COMMANDS.contains(&flag) {
        return format!("error: '{flag}' is a command of the client: run `etcdctl {flag} …`");
    }
    // Do not suggest `raft-node etcd -v`: it would ignore the flag, as etcd does, and start a
    // member.
    if flag == "-v" {
        return "error: for the version, run `raft-node --version`; for details in the log, set \
                RAFT_LOG=debug"
            .to_owned();
    }
    if error.kind() != ErrorKind::UnknownArgument
        || !flag.starts_with('-')
        || !launcher::is_flag(flag)
    {
        return error.to_string().trim_end().to_owned();
    }
    format!(
        "error: '{flag}' is a flag of etcd. Run `raft-node etcd {flag} …`, or set RAFT_* \
         variables: `raft-node etcd --print-env {flag} …` prints them\n\n{}",
        config::USAGE
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<OsString> {
        line.split(' ').map(OsString::from).collect()
    }

    fn parsed(line: &str) -> Result<Command, clap::Error> {
        parse(&words(line))
    }

    #[test]
    fn every_command_has_help() {
        CommandLine::command().debug_assert();
        for command in CommandLine::command().get_subcommands() {
            for line in [format!("{} --help", command.get_name()), format!("help {command}")] {
                let help = parsed(&line).unwrap_err();
                assert!(!help.use_stderr(), "{line}: {help}");
                assert!(help.to_string().contains(&format!("raft-node {command}")), "{help}");
            }
        }
    }

    #[test]
    fn usage_error_names_the_mistake_and_the_fix() {
        for (line, expected) in [
            ("docter", "'docter'"),
            ("docter", "'doctor'"),
            ("--data-dir=/x", "raft-node etcd --data-dir"),
            ("--listen-client-urls http://a:1", "raft-node etcd --listen-client-urls"),
            ("-data-dir /x", "raft-node etcd -data-dir"),
            ("--no-such-flag", "unexpected argument '--no-such-flag'"),
            ("inspect --data-dir /x", "unexpected argument '--data-dir'"),
            ("inspect --jsn", "'--json'"),
            ("archive restor f", "'restore'"),
            ("archive", "restore"),
            ("health ready leader", "'leader'"),
            ("health leader --cluster", "'--cluster'"),
            ("--version --help", "take no further arguments"),
            ("--", "takes no arguments"),
            ("get key", "`etcdctl get"),
            ("-v", "`raft-node --version`"),
        ] {
            let error = parsed(line).unwrap_err();
            let text = explain(&error, &words(line));
            assert!(error.use_stderr() && text.contains(expected), "{line}: {text}");
        }
    }

    #[test]
    fn health_command_accepts_any_argument_as_the_service_name() {
        for word in ["", "-x", "--version"] {
            let command = parsed(&format!("health {word}"));
            assert!(
                matches!(command, Ok(Command::Health { service, .. }) if service == word),
                "{word}"
            );
        }
    }

    #[test]
    fn short_help_fits_on_one_screen_by_leaving_details_to_the_help_all_flag() {
        let [first, all] = ["--help", "--help-all"].map(|flag| parsed(flag).unwrap_err());
        assert!(!first.use_stderr() && !all.use_stderr());
        let [first, all] = [first, all].map(|help| help.to_string());
        assert!(first.lines().count() <= 36, "{first}");
        for rare in ["smoke-test", "RAFT_POD_VOLUME", "RAFT_PREFERRED_LEADER", "Exit codes"] {
            assert!(!first.contains(rare) && all.contains(rare), "{rare}");
        }
    }

    #[test]
    fn path_arguments_refuse_urls() {
        assert!(harness::steps::arguments::assert_paths_refuse_urls(&CommandLine::command()) > 10);
    }

    #[test]
    fn man_page_is_current() {
        harness::generated::assert_man_page(full_command());
    }
}
