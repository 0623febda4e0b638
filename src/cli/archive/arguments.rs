//! The arguments of the commands. clap is no dependency of a build without the drill.

use std::collections::BTreeMap;
use std::time::Duration;

use chrono::{DateTime, TimeZone};

use crate::archive::{Target, Window};

use super::text::unescaped;

pub(super) const USAGE: &str = "\
usage: raft-node archive list
       raft-node archive log [--prefix PREFIX] [--since TIME|REVISION] [--until TIME|REVISION]
                             [--keys] [--values] [--json]
       raft-node archive undo --prefix PREFIX --to TIME|REVISION [--yes | --dry-run] [--keys]
                             [--keep-new] [--include-leased] [--other-cluster]
                             [--endpoints HOST:PORT,...] [--user NAME[:PASSWORD]]
                             [--cacert FILE] [--cert FILE --key FILE]
       raft-node archive restore [--to TIME|REVISION] FILE
       raft-node archive verify [--max-age 7d]
`log` lists who changed which keys. `undo` puts a prefix back in the running cluster, as a client;
it also reads etcdctl's variables, such as ETCDCTL_USER. `restore` writes a backup of the whole
store, by default of the latest state; FILE may be - for standard output.
TIME is like 2026-12-27T14:02:00Z, \"2026-12-27 14:02\" (local) or \"10m ago\". All commands but
`list` take --history NAME. RAFT_ARCHIVE_URL names the archive.";

/// An archive without an upload for this long is dead, by any schedule.
const AGE_MAX_DEFAULT: Duration = Duration::from_hours(7 * 24);

const SWITCHES: [&str; 8] = [
    "--keys",
    "--values",
    "--json",
    "--yes",
    "--dry-run",
    "--keep-new",
    "--include-leased",
    "--other-cluster",
];

#[derive(Debug)]
pub(super) enum Command<'a> {
    List,
    Log(LogOptions<'a>),
    Undo(UndoOptions<'a>),
    Restore { to: Target, history: Option<&'a str>, file: &'a str },
    Verify { history: Option<&'a str>, age_max: Duration },
}

#[derive(Debug)]
pub(super) struct LogOptions<'a> {
    pub(super) history: Option<&'a str>,
    pub(super) prefix: Vec<u8>,
    pub(super) window: Window,
    pub(super) detail: Detail,
    pub(super) is_json: bool,
}

/// How much of a change is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Detail {
    Summary,
    Keys,
    Values,
}

#[derive(Debug)]
pub(super) struct UndoOptions<'a> {
    pub(super) history: Option<&'a str>,
    pub(super) prefix: Vec<u8>,
    pub(super) to: Target,
    pub(super) scope: Scope,
    pub(super) consent: Consent,
    pub(super) lists_all_keys: bool,
    /// Whether the undo goes on although the cluster never had the target.
    pub(super) allows_other_cluster: bool,
    pub(super) connection: Connection<'a>,
}

/// Which differences an undo takes back.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Scope {
    pub(super) keeps_new: bool,
    pub(super) includes_leased: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Consent {
    Ask,
    Given,
    DryRun,
}

/// The flags that etcdctl has too.
#[derive(Debug)]
pub(super) struct Connection<'a> {
    pub(super) endpoints: Option<&'a str>,
    pub(super) user: Option<&'a str>,
    pub(super) password: Option<&'a str>,
    pub(super) cacert: Option<&'a str>,
    pub(super) cert: Option<&'a str>,
    pub(super) key: Option<&'a str>,
}

/// The flags that no command has taken yet.
struct Flags<'a>(BTreeMap<&'a str, &'a str>);

impl<'a> Flags<'a> {
    /// Also returns the other words.
    fn split(arguments: &[&'a str]) -> Result<(Self, Vec<&'a str>), String> {
        let (mut flags, mut words) = (BTreeMap::new(), Vec::new());
        let mut arguments = arguments.iter().copied();
        while let Some(word) = arguments.next() {
            if !word.starts_with('-') || word == "-" {
                words.push(word);
                continue;
            }
            let (flag, value) = word.split_once('=').map_or((word, None), |(a, b)| (a, Some(b)));
            let value = match (SWITCHES.contains(&flag), value) {
                (true, None) => Some(""),
                (true, Some(_)) => return Err(format!("{flag} takes no value")),
                (false, _) => value.or_else(|| arguments.next()),
            };
            let value = value.ok_or_else(|| format!("{flag} is unknown, or lacks its value"))?;
            if flags.insert(flag, value).is_some() {
                return Err(format!("{flag} is given twice"));
            }
        }
        Ok((Self(flags), words))
    }

    fn take(&mut self, flag: &str) -> Option<&'a str> {
        self.0.remove(flag)
    }

    fn has(&mut self, switch: &str) -> bool {
        self.take(switch).is_some()
    }

    fn prefix(&mut self) -> Result<Option<Vec<u8>>, String> {
        match self.take("--prefix") {
            // Arguments arrive with this character in place of bytes that are not UTF-8.
            Some(text) if text.contains(char::REPLACEMENT_CHARACTER) => Err(
                r"--prefix: write a byte that is not UTF-8 like \xff, and U+FFFD as \xef\xbf\xbd"
                    .to_owned(),
            ),
            text => Ok(text.map(unescaped)),
        }
    }

    fn log(&mut self, window: Window) -> Result<LogOptions<'a>, String> {
        let detail = match (self.has("--keys"), self.has("--values")) {
            (_, true) => Detail::Values,
            (true, false) => Detail::Keys,
            (false, false) => Detail::Summary,
        };
        let prefix = self.prefix()?.unwrap_or_default();
        let (history, is_json) = (self.take("--history"), self.has("--json"));
        Ok(LogOptions { history, prefix, window, detail, is_json })
    }

    fn undo(&mut self, to: Option<Target>) -> Result<UndoOptions<'a>, String> {
        let (prefix, to) = self.prefix()?.zip(to).ok_or("undo needs --prefix and --to")?;
        Ok(UndoOptions {
            history: self.take("--history"),
            prefix,
            to,
            scope: Scope {
                keeps_new: self.has("--keep-new"),
                includes_leased: self.has("--include-leased"),
            },
            consent: match (self.has("--yes"), self.has("--dry-run")) {
                (_, true) => Consent::DryRun,
                (true, false) => Consent::Given,
                (false, false) => Consent::Ask,
            },
            lists_all_keys: self.has("--keys"),
            allows_other_cluster: self.has("--other-cluster"),
            connection: Connection {
                endpoints: self.take("--endpoints"),
                user: self.take("--user"),
                password: self.take("--password"),
                cacert: self.take("--cacert"),
                cert: self.take("--cert"),
                key: self.take("--key"),
            },
        })
    }
}

/// `remark` learns how a time without a zone was read.
pub(super) fn parse<'a, Z: TimeZone>(
    arguments: &[&'a str],
    now: &DateTime<Z>,
    remark: &mut dyn FnMut(&str),
) -> Result<Command<'a>, String> {
    let with_usage = |why: String| format!("{why}\n{USAGE}");
    let (mut flags, words) = Flags::split(arguments).map_err(with_usage)?;
    let mut target = |flags: &mut Flags<'_>, flag: &str| {
        let Some(raw) = flags.take(flag) else { return Ok(None) };
        let parsed = Target::parse(raw, now);
        let (target, offset) = parsed.map_err(|why| format!("{flag} {raw:?}: {why}"))?;
        if let Some(offset) = offset {
            remark(&format!("{raw:?} has no zone, so it is local time (UTC{offset}): {target}"));
        }
        Ok::<_, String>(Some(target))
    };
    let command = match words[..] {
        ["list"] => Command::List,
        ["log"] => {
            let (since, until) = (target(&mut flags, "--since")?, target(&mut flags, "--until")?);
            Command::Log(flags.log(Window { since, until })?)
        }
        ["undo"] => {
            let to = target(&mut flags, "--to")?;
            Command::Undo(flags.undo(to).map_err(with_usage)?)
        }
        ["restore", file] => {
            let to = target(&mut flags, "--to")?;
            if to.is_none() && Target::parse(file, now).is_ok() {
                return Err(format!("{file:?} is a target, and no file: put --to before it"));
            }
            let (to, history) = (to.unwrap_or(Target::Latest), flags.take("--history"));
            Command::Restore { to, history, file }
        }
        ["verify"] => {
            let age_max = flags.take("--max-age").map(humantime::parse_duration).transpose();
            let age_max = age_max.map_err(|_| "--max-age: expected a time such as 10m or 7d")?;
            let history = flags.take("--history");
            Command::Verify { history, age_max: age_max.unwrap_or(AGE_MAX_DEFAULT) }
        }
        _ => return Err(USAGE.to_owned()),
    };
    match flags.0.into_keys().next() {
        Some(flag) => Err(with_usage(format!("`{}` has no flag {flag}", words[0]))),
        None => Ok(command),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Command<'_>, String> {
        parse(&line.split(' ').collect::<Vec<_>>(), &DateTime::UNIX_EPOCH, &mut |_| {})
    }

    #[test]
    fn flags_stand_anywhere_and_only_once() {
        for line in ["restore --to 5 a=b", "restore a=b --to=5"] {
            let Ok(Command::Restore { to, history: None, file }) = parsed(line) else {
                panic!("{line}")
            };
            assert_eq!((to, file), (Target::Revision(5), "a=b"));
        }
        for wrong in [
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
