//! The commands `raft-node archive list`, `restore` and `verify`. They need no running member, and
//! only read the archive.

use std::io::{self, IsTerminal};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use bytesize::ByteSize;

use crate::archive::{
    self, Archive, BackupFile, Catalog, Error, Failure, Limits, Moment, ObjectStorage, Restored,
    Target, Utc,
};
use crate::config::{ArchiveUrl, FullConfig};
use crate::process::{exit, log};

const USAGE: &str = "\
usage: raft-node archive list
       raft-node archive restore [--to TIME|REVISION] [--history NAME] FILE
       raft-node archive verify [--history NAME]
TIME is like 2026-12-27T14:02:00Z, \"2026-12-27 14:02\" (local) or \"10m ago\". The default is the
latest state. FILE may be - for standard output. RAFT_ARCHIVE_URL names the archive.";

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Command<'a> {
    List,
    Restore { to: Option<&'a str>, history: Option<&'a str>, file: &'a str },
    Verify { history: Option<&'a str> },
}

/// An exit code, and the reason for it.
struct Refusal(u8, String);

impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Self {
        let code = match failure.error {
            Error::Outside(_) | Error::InexactTime(..) | Error::Ambiguous(..) | Error::Empty => {
                exit::NEEDS_ATTENTION
            }
            Error::UnknownKey(..) | Error::Unencrypted(_) | Error::TooLarge(_) => {
                exit::CONFIGURATION
            }
            _ => exit::DISK,
        };
        Self(code, failure.to_string())
    }
}

/// Runs `raft-node archive` with these arguments.
pub fn archive(config: &FullConfig, arguments: &[&str]) -> ExitCode {
    if arguments.iter().any(|word| ["--help", "-h"].contains(word)) {
        print(USAGE);
        return ExitCode::from(exit::CLEAN);
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Refusal(exit::BUG, error.to_string()));
    match runtime.and_then(|runtime| runtime.block_on(run(config, arguments))) {
        Ok(()) => ExitCode::from(exit::CLEAN),
        Err(Refusal(code, why)) => {
            remark(&why);
            ExitCode::from(code)
        }
    }
}

fn parse<'a>(arguments: &[&'a str]) -> Option<Command<'a>> {
    let (mut to, mut history, mut words) = (None, None, Vec::new());
    let mut arguments = arguments.iter().copied();
    while let Some(word) = arguments.next() {
        let (flag, value) = word.split_once('=').map_or((word, None), |(a, b)| (a, Some(b)));
        let slot = match flag {
            "--to" => &mut to,
            "--history" => &mut history,
            _ if word.starts_with('-') && word != "-" => return None,
            _ => {
                words.push(word);
                continue;
            }
        };
        if slot.replace(value.or_else(|| arguments.next())?).is_some() {
            return None;
        }
    }
    match (&words[..], to, history) {
        (["list"], None, None) => Some(Command::List),
        (["restore", file], ..) => Some(Command::Restore { to, history, file }),
        (["verify"], None, _) => Some(Command::Verify { history }),
        _ => None,
    }
}

async fn run(config: &FullConfig, arguments: &[&str]) -> Result<(), Refusal> {
    // "10m ago" counts from the call, however long the listing takes.
    let now = chrono::Local::now();
    let wrong = |why: &str| Refusal(exit::CONFIGURATION, why.to_owned());
    let command = parse(arguments).ok_or_else(|| wrong(USAGE))?;
    let unset = || wrong("RAFT_ARCHIVE_URL is unset: set the variables that the members have");
    let url = &config.archiving.as_ref().ok_or_else(unset)?.url;
    let archive = Archive::open(url, &config.archive_access).map_err(|why| wrong(&why))?;
    let catalogs = archive.catalogs().await.map_err(|error| {
        let remedy = "Check RAFT_ARCHIVE_URL, and a bucket's endpoint and credentials";
        Refusal(exit::DISK, format!("cannot list the archive at {url}: {error}. {remedy}"))
    })?;
    if catalogs.is_empty() {
        let why = format!("{}. No folder of a history is directly below {url}", Error::Empty);
        return Err(Refusal(exit::NEEDS_ATTENTION, why));
    }
    let limits = Limits::offline(config.memory_limit.bytes());
    let listed = Listed { url, archive, catalogs, limits };
    match command {
        Command::List => listed.list(),
        Command::Verify { history } => listed.verify(history).await,
        Command::Restore { to, history, file } => {
            if to.is_none() && Target::parse(file, &now).is_ok() {
                return Err(wrong(&format!(
                    "{file:?} is a target, and no file: put --to before it"
                )));
            }
            let to = to.unwrap_or("latest");
            let parsed = Target::parse(to, &now);
            let (target, offset) = parsed.map_err(|why| wrong(&format!("--to {to:?}: {why}")))?;
            if let Some(offset) = offset {
                remark(&format!("{to:?} has no zone, so it is local time (UTC{offset}): {target}"));
            }
            listed.restore(target, history, file).await
        }
    }
}

/// A listed archive.
struct Listed<'a> {
    url: &'a ArchiveUrl,
    archive: Archive<ObjectStorage>,
    catalogs: Vec<Catalog>,
    limits: Limits,
}

impl Listed<'_> {
    fn list(&self) -> Result<(), Refusal> {
        for catalog in &self.catalogs {
            let Some(end) = catalog.end() else { continue };
            let (objects, bytes) = catalog.size();
            print(&format!("history {}: {objects} objects, {}", catalog.history, ByteSize(bytes)));
            let mut last = None;
            for range in catalog.ranges() {
                if let Some(last) = last.replace(range.to) {
                    print(&format!("  GAP        from {last} to {}", range.from));
                }
                print(&format!("  restorable from {} to {}", range.from, range.to));
            }
            if !catalog.restores_its_end() {
                let end = end.moment();
                print(&format!("  GAP        up to {end}: a base or a segment is missing"));
            }
            for id in catalog.key_ids() {
                let lack =
                    if self.archive.has_key(id) { "" } else { ": not in RAFT_ARCHIVE_KEY_FILE" };
                match id {
                    0 => print(&format!("  key        none (not encrypted){lack}")),
                    _ => print(&format!("  key        {id:08x}{lack}")),
                }
            }
        }
        if self.catalogs.iter().all(|catalog| catalog.ranges().is_empty()) {
            return Err(Failure::from(Error::Empty).into());
        }
        Ok(())
    }

    async fn verify(&self, history: Option<&str>) -> Result<(), Refusal> {
        let (catalog, restored) = self.replay(Target::Latest, history).await?;
        if !restored.warnings.is_empty() {
            let why = "the latest state can be restored, but objects are unreadable";
            return Err(Refusal(exit::DISK, why.to_owned()));
        }
        print(&format!(
            "history {} restores up to {}; at revision {} its hash equals the cluster's",
            catalog.history,
            reached(&restored),
            restored.compared_at
        ));
        Ok(())
    }

    async fn restore(
        &self,
        target: Target,
        history: Option<&str>,
        path: &str,
    ) -> Result<(), Refusal> {
        let unwritten = |error| Refusal(exit::DISK, format!("cannot write {path:?}: {error}"));
        let file = (path != "-").then(|| BackupFile::at(path.as_ref()));
        let file = file.transpose().map_err(unwritten)?;
        if file.is_none() && io::stdout().is_terminal() {
            return Err(unwritten(io::Error::other("it is a terminal; redirect the output")));
        }
        let (catalog, restored) = self.replay(target, history).await?;
        let written = match &file {
            Some(file) => file.write(&restored),
            None => archive::export(&restored, io::stdout().lock()),
        };
        written.map_err(unwritten)?;
        let say = if file.is_some() { print } else { remark };
        let (store, history) = (restored.machine.store(), catalog.history);
        let (revision, keys, leases) =
            (store.revision(), store.live_keys(), store.leases().count());
        say(&format!("restored {} to {path:?}: {keys} keys, {leases} leases", reached(&restored)));
        if let Some(end) = catalog.end().filter(|_| target == Target::Latest) {
            say(&format!("the archive has every write up to {}", Utc(end.time_ms)));
        }
        if restored.uncertainty_ms > 0 {
            let earliest = Utc(restored.time_ms.saturating_sub(restored.uncertainty_ms));
            say(&format!("the time is not exact: the last write may be as old as {earliest}"));
        }
        // Users and leases may change later, within the same revision.
        let index = restored.end.index;
        let url = self.url.absolute();
        let url = format!("{url}?revision={revision}&history={history}&index={index}");
        say(&format!(
            "Start the members of a new cluster with the file in RAFT_RESTORE, and with\n  \
             RAFT_RESTORE_BUMP_REVISION={}\nInstead of the file, they can read the archive:\n  \
             RAFT_RESTORE='{}'",
            archive::bump(&self.catalogs, revision),
            url.replace('\'', r"'\''")
        ));
        Ok(())
    }

    async fn replay(
        &self,
        target: Target,
        history: Option<&str>,
    ) -> Result<(&Catalog, Restored), Failure> {
        let catalog = archive::select(&self.catalogs, target, history)?;
        let count = self.catalogs.len();
        let among = if count > 1 { format!(" (one of {count})") } else { String::new() };
        remark(&format!("replaying history {}{among} up to {target}", catalog.history));
        let mut shown = Instant::now();
        let mut progress = |read: u64, total: u64| {
            if shown.elapsed() >= PROGRESS_INTERVAL {
                shown = Instant::now();
                remark(&format!("  {} % of {}", read * 100 / total.max(1), ByteSize(total)));
            }
        };
        let restored =
            archive::restore(&self.archive, catalog, target, self.limits, &mut progress).await?;
        for warning in &restored.warnings {
            remark(&format!("warning: {warning}; {target} was reached without this object"));
        }
        Ok((catalog, restored))
    }
}

fn reached(restored: &Restored) -> Moment {
    Moment { revision: restored.end.revision, time_ms: restored.time_ms }
}

fn print(line: &str) {
    log::print(&mut io::stdout(), line);
}

fn remark(line: &str) {
    log::print(&mut io::stderr(), line);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_stand_anywhere_and_only_once() {
        let parsed = |line: &'static str| parse(&line.split(' ').collect::<Vec<_>>());
        let restore = Command::Restore { to: Some("5"), history: None, file: "a=b" };
        assert_eq!(parsed("restore --to 5 a=b"), Some(restore));
        assert_eq!(parsed("restore a=b --to=5"), Some(restore));
        for wrong in [
            "restore",
            "restore f --to",
            "restore --to 10m ago f",
            "restore --to 1 --to 2 f",
            "restore --at=5 f",
            "verify --to 5",
        ] {
            assert_eq!(parsed(wrong), None, "{wrong}");
        }
    }
}
