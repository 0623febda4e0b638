//! The arguments of the commands, as clap reads them, and their checks.

use std::path::PathBuf;
use std::time::Duration;

use chrono::{DateTime, TimeZone};
use clap::{Args, Subcommand};

use crate::archive::{Target, Window};

use super::command::{Command, Connection, Consent, Detail, LogOptions, Scope, UndoOptions};
use super::text::unescaped;

const TARGET: &str = "TIME|REVISION";
const NOTES: &str = "\
TIME is like 2026-12-27T14:02:00Z, \"2026-12-27 14:02\" (local) or \"10m ago\".
RAFT_ARCHIVE_URL names the archive.";

#[derive(Debug, Args)]
#[command(after_help = NOTES)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    action: Action,
    // Release 0.2.0 takes these two flags before the command too. With clap's global flag, one
    // after the command would silently override one before it.
    #[arg(long = "history", hide = true, allow_hyphen_values = true)]
    early_history: Option<String>,
    #[arg(long = "to", hide = true)]
    early_to: Option<String>,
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
    /// Put one prefix back in the running cluster, as a client
    #[command(after_help = NOTES)]
    Undo(Box<Undo>),
    /// Replay the archive into a backup of the whole store
    #[command(after_help = NOTES)]
    Restore {
        /// The state to restore [default: the latest]
        #[arg(long, value_name = TARGET, allow_hyphen_values = true)]
        to: Option<String>,
        /// The backup to write, or - for standard output
        file: PathBuf,
        #[command(flatten)]
        choice: Choice,
    },
    /// Replay the archive, and compare its hash
    Verify {
        /// Fail if the last upload is older
        #[arg(long, default_value = "7d", value_parser = humantime::parse_duration)]
        max_age: Duration,
        #[command(flatten)]
        choice: Choice,
    },
}

#[derive(Debug, Args)]
struct Log {
    /// Only the keys with this prefix; `\xff` stands for a byte
    #[arg(long, allow_hyphen_values = true)]
    prefix: Option<String>,
    /// The first change
    #[arg(long, value_name = TARGET)]
    since: Option<String>,
    /// The last change
    #[arg(long, value_name = TARGET)]
    until: Option<String>,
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
    /// The keys to put back; `\xff` stands for a byte
    #[arg(long, allow_hyphen_values = true)]
    prefix: String,
    /// The state to return to
    #[arg(long, value_name = TARGET)]
    to: String,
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
    /// Change keys that have a lease too, such as locks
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
    fn history(&self) -> Result<Option<&str>, &'static str> {
        let late = match &self.action {
            Action::List => None,
            Action::Undo(undo) => undo.choice.history.as_deref(),
            Action::Log(Log { choice, .. })
            | Action::Restore { choice, .. }
            | Action::Verify { choice, .. } => choice.history.as_deref(),
        };
        match (self.early_history.as_deref(), late) {
            (Some(_), Some(_)) => Err("--history is given twice"),
            (early, late) => Ok(early.or(late)),
        }
    }

    /// Reads the times. `remark` learns how a time without a zone was read.
    pub(super) fn resolve<Z: TimeZone>(
        &self,
        now: &DateTime<Z>,
        remark: &mut dyn FnMut(&str),
    ) -> Result<Command<'_>, String> {
        let mut target = |flag: &str, raw: &str| {
            let parsed = Target::parse(raw, now);
            let (target, offset) = parsed.map_err(|why| format!("{flag} {raw:?}: {why}"))?;
            if let Some(offset) = offset {
                remark(&format!(
                    "{raw:?} has no zone, so it is local time (UTC{offset}): {target}"
                ));
            }
            Ok::<_, String>(target)
        };
        let history = self.history()?;
        Ok(match (&self.action, &self.early_to) {
            (Action::Restore { to: Some(_), .. }, Some(_)) => Err("--to is given twice")?,
            (Action::Restore { to, file, .. }, early_to) => {
                let name = file.to_string_lossy();
                let to = match to.as_ref().or(early_to.as_ref()) {
                    Some(raw) => target("--to", raw)?,
                    None if Target::parse(&name, now).is_err() => Target::Latest,
                    None => Err(format!("{name:?} is a target, and no file: put --to before it"))?,
                };
                Command::Restore { to, history, file }
            }
            (_, Some(_)) => Err("--to must follow `restore` or `undo`")?,
            (Action::List, _) if history.is_some() => Err("`list` has no flag --history")?,
            (Action::List, _) => Command::List,
            (Action::Verify { max_age, .. }, _) => Command::Verify { history, age_max: *max_age },
            (Action::Log(log), _) => {
                let since = log.since.as_ref().map(|raw| target("--since", raw)).transpose()?;
                let until = log.until.as_ref().map(|raw| target("--until", raw)).transpose()?;
                Command::Log(log.options(history, Window { since, until })?)
            }
            (Action::Undo(undo), _) => {
                Command::Undo(undo.options(history, target("--to", &undo.to)?)?)
            }
        })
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
        let prefix = prefix(self.prefix.as_deref().unwrap_or_default())?;
        Ok(LogOptions { history, prefix, window, detail, is_json: self.json })
    }
}

impl Undo {
    fn options<'a>(
        &'a self,
        history: Option<&'a str>,
        to: Target,
    ) -> Result<UndoOptions<'a>, String> {
        Ok(UndoOptions {
            history,
            prefix: prefix(&self.prefix)?,
            to,
            scope: Scope { keeps_new: self.keep_new, includes_leased: self.include_leased },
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

fn prefix(text: &str) -> Result<Vec<u8>, String> {
    // `docker exec` and `kubectl exec` pass this character in place of bytes that are not UTF-8.
    if text.contains(char::REPLACEMENT_CHARACTER) {
        let why = r"--prefix: write a byte that is not UTF-8 like \xff, and U+FFFD as \xef\xbf\xbd";
        return Err(why.to_owned());
    }
    Ok(unescaped(text))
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
    fn flags_stand_anywhere_and_only_once() {
        for line in ["restore --to 5 a=b", "restore a=b --to=5", "--to 5 restore a=b"] {
            let Ok(Command::Restore { to, history: None, file }) = parsed(line) else {
                panic!("{line}")
            };
            assert_eq!((to, file.to_str()), (Target::Revision(5), Some("a=b")));
        }
        for line in ["--history h verify", "verify --history=h"] {
            assert!(matches!(parsed(line), Ok(Command::Verify { history: Some("h"), .. })));
        }
        assert!(matches!(parsed("restore -"), Ok(Command::Restore { file, .. }) if file == "-"));
        for wrong in [
            "--to 1 restore --to 2 f",
            "--to 5 verify",
            "--history 9 verify --history 1",
            "--history h list",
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
            "undo --prefix /a --to 5 --yes=false",
        ] {
            assert!(parsed(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn undo_writes_without_a_question_only_for_yes_alone() {
        for (flags, expected) in
            [("", Consent::Ask), (" --yes", Consent::Given), (" --yes --dry-run", Consent::DryRun)]
        {
            let line = format!(r"undo --prefix /a\xff --to 5{flags}");
            let Ok(Command::Undo(options)) = parsed(&line) else { panic!("{line}") };
            assert_eq!((options.consent, &options.prefix[..]), (expected, &b"/a\xff"[..]));
        }
    }
}
