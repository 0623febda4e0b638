//! Parses and validates the arguments of `raft-node archive`.

use std::path::PathBuf;
use std::time::Duration;

use chrono::{DateTime, TimeZone};
use clap::{Args, Subcommand, value_parser};

use crate::archive::{Assumption, Target, Window};
use crate::cli::client::Connection;
use crate::cli::local_path;
use crate::config::parse_duration;

use super::command::{Aim, Command, Consent, Detail, LogOptions, Scope, UndoOptions};
use super::criteria::Criteria;
use super::filter::Filter;

const TARGET: &str = "TIME|REVISION";
const UNTIL: &str = "--until";
const NOTES: &str = "\
TIME is like 1h (ago), yesterday, 2026-12-27, \"2026-12-27 14:02\" (local) or 2026-12-27T14:02:00Z.
RAFT_ARCHIVE_URL names the archive.";

#[derive(Debug, Args)]
#[command(after_help = NOTES)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Args)]
struct Choice {
    /// The history, as `list` names it, if the archive has several
    #[arg(long, value_name = "NAME", allow_hyphen_values = true)]
    history: Option<String>,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show from when to when the archive restores
    List,
    /// List who changed which keys, and when
    #[command(after_help = NOTES)]
    Log(Log),
    /// Take back changes in the running cluster, as a client
    #[command(after_help = NOTES)]
    Undo(Box<Undo>),
    /// Replay the archive into a backup of the whole store
    #[command(after_help = NOTES)]
    Restore {
        /// The state to restore [default: the latest]
        #[arg(long, value_name = TARGET, allow_hyphen_values = true)]
        to: Option<String>,
        /// The backup to write, or - for standard output
        #[arg(value_parser = local_path())]
        file: PathBuf,
        #[command(flatten)]
        choice: Choice,
    },
    /// Replay the archive, and compare its hash
    Verify {
        /// Fail if the last upload is older
        #[arg(long, default_value = "7d", value_parser = parse_duration)]
        max_age: Duration,
        #[command(flatten)]
        choice: Choice,
    },
}

// The flags that select changes, for `log` and `undo` alike.
#[derive(Debug, Args)]
struct Selection {
    /// Only the keys with this prefix, or with one of several; `\xff` stands for a byte
    #[arg(long, allow_hyphen_values = true)]
    prefix: Vec<String>,
    /// Only the keys that match this pattern, or one of several; `*` stands for any bytes
    #[arg(long = "match", value_name = "PATTERN", allow_hyphen_values = true)]
    patterns: Vec<String>,
    /// Only the change with this revision
    #[arg(long, conflicts_with_all = ["since", "until"])]
    #[arg(value_parser = value_parser!(i64).range(1..))]
    revision: Option<i64>,
    /// The first change
    #[arg(long, value_name = TARGET)]
    since: Option<String>,
    /// The last change; a time includes its whole second, minute or day
    #[arg(long, value_name = TARGET)]
    until: Option<String>,
    /// Only the deletions of keys
    #[arg(long)]
    deletions: bool,
    /// Only the changes by this user, or by one of several; `-` stands for no user
    #[arg(long = "by", value_name = "USER", allow_hyphen_values = true)]
    users: Vec<String>,
}

#[derive(Debug, Args)]
struct Log {
    #[command(flatten)]
    selection: Selection,
    /// List each key of a change
    #[arg(long)]
    keys: bool,
    /// List each key with its value
    #[arg(long)]
    values: bool,
    /// Print one JSON object for each change
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    choice: Choice,
}

#[derive(Debug, Args)]
#[allow(clippy::struct_excessive_bools, reason = "one for each switch")]
struct Undo {
    #[command(flatten)]
    selection: Selection,
    /// Instead, return the keys to this state, and so take back all later changes
    #[arg(long, value_name = TARGET)]
    #[arg(conflicts_with_all = ["revision", "since", "until", "deletions", "users"])]
    to: Option<String>,
    /// Also return the keys that have changed since
    #[arg(long, conflicts_with = "to")]
    overwrite: bool,
    /// Write without a question
    #[arg(long)]
    yes: bool,
    /// Show the changes, and write nothing
    #[arg(long)]
    dry_run: bool,
    /// List every key in the preview
    #[arg(long)]
    keys: bool,
    /// Keep the keys that were created since
    #[arg(long)]
    keep_new: bool,
    /// Also change the keys that have or had a lease that still lives, such as leader keys
    #[arg(long)]
    include_leased: bool,
    /// Go on although the cluster never had that state
    #[arg(long)]
    other_cluster: bool,
    #[command(flatten)]
    choice: Choice,
    #[command(flatten)]
    connection: Connection,
}

impl Arguments {
    fn history(&self) -> Option<&str> {
        match &self.action {
            Action::List => None,
            Action::Undo(undo) => undo.choice.history.as_deref(),
            Action::Log(Log { choice, .. })
            | Action::Restore { choice, .. }
            | Action::Verify { choice, .. } => choice.history.as_deref(),
        }
    }

    /// Validates the arguments, and resolves times relative to `now`. Calls `remark` to report how
    /// a time without a zone or a date was interpreted.
    pub(super) fn resolve<Z: TimeZone>(
        &self,
        now: &DateTime<Z>,
        remark: &mut dyn FnMut(&str),
    ) -> Result<Command<'_>, String> {
        let mut target = |flag: &str, raw: &str| {
            let typed = Target::parse(raw, now).map_err(|why| format!("{flag} {raw:?}: {why}"))?;
            // `--until` takes the end of the given interval: `--until 05:57:26` includes
            // 05:57:26.907.
            let target = if flag == UNTIL { typed.last } else { typed.first };
            match typed.assumption {
                Some(Assumption::LocalZone(offset)) => remark(&format!(
                    "{raw:?} has no zone, so it is local time (UTC{offset}): {target}"
                )),
                Some(Assumption::DateInZone) => remark(&format!("{raw:?} is read as {target}")),
                None => {}
            }
            if matches!(typed.first, Target::Time(ms) if ms.cast_signed() > now.timestamp_millis())
            {
                let why = format!("{flag} {raw:?} is in the future: add a date, or `yesterday`");
                // A future time is only a warning here, because it is valid for `--until`. For
                // other flags, the later lookup in the archive fails.
                remark(&format!("warning: {why}"));
            }
            Ok::<_, String>(target)
        };
        let history = self.history();
        Ok(match &self.action {
            Action::Restore { to, file, .. } => {
                let name = file.to_string_lossy();
                let to = match to {
                    Some(raw) => target("--to", raw)?,
                    None if is_dated(&name) || Target::parse(&name, now).is_err() => Target::Latest,
                    None => Err(format!("{name:?} is a time or revision: put --to before it"))?,
                };
                Command::Restore { to, history, file }
            }
            Action::List => Command::List,
            Action::Verify { max_age, .. } => Command::Verify { history, age_max: *max_age },
            Action::Log(log) => {
                Command::Log(log.options(history, log.selection.window(&mut target)?)?)
            }
            Action::Undo(undo) => {
                let aim = match &undo.to {
                    Some(raw) => Aim::State(target("--to", raw)?),
                    None => Aim::Changes(undo.selection.window(&mut target)?),
                };
                Command::Undo(undo.options(history, aim)?)
            }
        })
    }
}

/// Whether `name` may be a date or timestamp used as a backup's file name, such as `2026-12-27`.
fn is_dated(name: &str) -> bool {
    let is_number = name.bytes().all(|byte| byte.is_ascii_digit());
    name.len() >= "2026-12-27".len() && !name.contains([':', ' ']) && !is_number
}

impl Selection {
    fn filter(&self) -> Result<Filter, String> {
        let mut filter = Filter::parse(&self.prefix, &self.patterns)?;
        filter.criteria = Criteria::new(self.deletions, &self.users);
        Ok(filter)
    }

    fn window(
        &self,
        target: &mut impl FnMut(&str, &str) -> Result<Target, String>,
    ) -> Result<Window, String> {
        let mut end = |flag, raw: &Option<String>| match raw {
            Some(raw) => target(flag, raw).map(Some),
            None => Ok(self.revision.map(Target::Revision)),
        };
        Ok(Window { since: end("--since", &self.since)?, until: end(UNTIL, &self.until)? })
    }
}

impl Log {
    fn options<'a>(
        &self,
        history: Option<&'a str>,
        window: Window,
    ) -> Result<LogOptions<'a>, String> {
        let detail = match (self.keys, self.values) {
            (_, true) => Detail::Values,
            (true, false) => Detail::Keys,
            (false, false) => Detail::Summary,
        };
        let filter = self.selection.filter()?;
        Ok(LogOptions { history, filter, window, detail, is_json: self.json })
    }
}

impl Undo {
    fn options<'a>(
        &'a self,
        history: Option<&'a str>,
        aim: Aim,
    ) -> Result<UndoOptions<'a>, String> {
        let filter = self.selection.filter()?;
        match aim {
            Aim::State(_) if filter.is_empty() => {
                Err("--to needs --prefix or --match. For all keys, give --prefix ''")?;
            }
            Aim::Changes(Window { since: None, .. }) => {
                Err(
                    "`undo` needs --revision or --since to select the changes. `raft-node archive \
                     log` lists them, and prints the undo command",
                )?;
            }
            _ => {}
        }
        Ok(UndoOptions {
            history,
            filter,
            aim,
            scope: Scope {
                keeps_new: self.keep_new,
                includes_leased: self.include_leased,
                overwrites: self.overwrite,
            },
            consent: match (self.yes, self.dry_run) {
                (_, true) => Consent::DryRun,
                (true, false) => Consent::Given,
                (false, false) => Consent::Ask,
            },
            lists_all_keys: self.keys,
            allows_other_cluster: self.other_cluster,
            connection: &self.connection,
        })
    }
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches;

    use super::*;

    fn parsed(line: &str) -> Result<Command<'static>, String> {
        let command = Arguments::augment_args(clap::Command::new("archive").no_binary_name(true));
        let matches = command.try_get_matches_from(line.split(' '));
        let arguments = matches.and_then(|matches| Arguments::from_arg_matches(&matches));
        let arguments = Box::leak(Box::new(arguments.map_err(|error| error.to_string())?));
        arguments.resolve(&DateTime::UNIX_EPOCH, &mut |_| {})
    }

    #[test]
    fn archive_command_accepts_its_flags_only_after_the_subcommand() {
        for line in ["restore --to 5 a=b", "restore a=b --to=5"] {
            let Ok(Command::Restore { to, history: None, file }) = parsed(line) else {
                panic!("{line}")
            };
            assert_eq!((to, file.to_str()), (Target::Revision(5), Some("a=b")));
        }
        for line in ["verify --history h", "verify --history=h"] {
            assert!(matches!(parsed(line), Ok(Command::Verify { history: Some("h"), .. })));
        }
        assert!(matches!(parsed("restore -"), Ok(Command::Restore { file, .. }) if file == "-"));
        for line in ["restore 2026-12-27", "verify --max-age 1H", "undo --revision 5"] {
            assert!(parsed(line).is_ok(), "{line}");
        }
        for wrong in [
            "--to 5 restore f",
            "--history h verify",
            "verify --to 5",
            "list --history h",
            "restore",
            "restore 14:02",
            "restore f --to",
            "restore --to 10m ago f",
            "restore --to 1 --to 2 f",
            "restore --at=5 f",
            "verify --to 5",
            "verify --max-age 5",
            "log --yes",
            "log --prefix /a\u{fffd}",
            "undo --prefix /a\u{fffd} --to 5",
            "undo --to 5",
            "undo --prefix /a",
            "undo --prefix /a --until 5",
            "undo --prefix /a --to 5 --since 3",
            "undo --prefix /a --to 5 --overwrite",
            "undo --prefix /a --to 5 --deletions",
            "undo --prefix /a --to 5 --by ann",
            "undo --deletions --by ann",
            "undo --revision 5 --until 6",
            "restore yesterday",
            "verify --max-age 10M",
            "undo --prefix /a --to 5 --yes=false",
        ] {
            assert!(parsed(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn only_the_until_flag_rounds_a_time_up_to_the_end_of_its_second() {
        let Ok(Command::Log(log)) = parsed("log --since @7 --until @7") else { panic!() };
        let ends = [log.window.since, log.window.until];
        assert_eq!(ends, [7000, 7999].map(|time_ms| Some(Target::Time(time_ms))));
        assert!(matches!(
            parsed("restore --to @7 file"),
            Ok(Command::Restore { to: Target::Time(7000), .. })
        ));
    }

    #[test]
    fn undo_with_the_yes_flag_writes_without_asking_unless_dry_run_is_set() {
        for (flags, expected) in
            [("", Consent::Ask), (" --yes", Consent::Given), (" --yes --dry-run", Consent::DryRun)]
        {
            let line = format!(r"undo --prefix /a\xff --to 5{flags}");
            let Ok(Command::Undo(options)) = parsed(&line) else { panic!("{line}") };
            assert_eq!(
                (options.consent, options.filter.cover()),
                (expected, vec![b"/a\xff".to_vec()])
            );
        }
    }
}
