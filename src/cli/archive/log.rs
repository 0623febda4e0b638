//! The command `log`: one line for each revision that changed keys below a prefix.

use std::cell::Cell;
use std::io::{self, BufWriter, ErrorKind, Write};

use serde_json::{Value, json};
use tokio::sync::Notify;

use crate::archive::{self, Catalog, Cause, Change, Error, Failure, KeyChange, Target, Utc};
use crate::process::exit;

use super::command::{Detail, LogOptions};
use super::listed::Listed;
use super::text::{Refusal, escaped, keys, remark, word};

pub(super) async fn log(listed: &Listed<'_>, options: &LogOptions<'_>) -> Result<(), Refusal> {
    let catalog = choose(&listed.catalogs, options)?;
    let ranges = catalog.ranges();
    let (Some(first), Some(last)) = (ranges.first(), ranges.last()) else {
        return Err(Failure::from(Error::NoBase(catalog.history.to_string())).into());
    };
    let history = listed.describe(catalog);
    remark(&format!("{history} has the changes after {} up to {}", first.from, last.to));
    let (mut out, mut written, mut lines) = (BufWriter::new(io::stdout()), Ok(()), 0_u64);
    let (read, unwritable) = (Cell::new(0), Notify::new());
    let mut visit = |change: &Change<'_>| {
        let Some(summary) = Summary::of(change.keys(&options.prefix), options.prefix.len()) else {
            return;
        };
        lines += 1;
        if written.is_ok() {
            let write = if options.is_json { write_json } else { write_text };
            written = write(&mut out, change, &summary, options).and_then(|()| out.flush());
        } else {
            unwritable.notify_one();
        }
    };
    let (archive, progress) = (&listed.archive, &mut |bytes, _| read.set(bytes));
    let replay =
        archive::changes(archive, catalog, options.window, listed.limits, progress, &mut visit);
    let gaps = tokio::select! {
        gaps = replay => gaps?,
        () = unwritable.notified() => Vec::new(),
        never = archive.report_waits(|| read.get(), remark) => match never {},
    };
    match written {
        // As after `| head`.
        Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(()),
        Err(error) => return Err(Refusal(exit::DISK, format!("cannot write the list: {error}"))),
        Ok(()) if lines == 0 => remark("no archived change matches"),
        Ok(()) => {}
    }
    let gap = |(from, to): &_| format!("GAP: the changes after {from} up to {to} are not known");
    let gaps: Vec<String> = gaps.iter().map(gap).collect();
    if gaps.is_empty() { Ok(()) } else { Err(Refusal(exit::DISK, gaps.join("\n"))) }
}

/// The history that has the window's end, or else the newest.
fn choose<'a>(catalogs: &'a [Catalog], options: &LogOptions<'_>) -> Result<&'a Catalog, Failure> {
    let select = |target| archive::select(catalogs, target, options.history);
    match options.window.until.map(select) {
        None | Some(Err(Failure { error: Error::Outside(_), .. })) => select(Target::Latest),
        Some(chosen) => chosen,
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Summary {
    puts: usize,
    deletions: usize,
    /// The only key, or the folder that all keys share.
    place: Vec<u8>,
}

impl Summary {
    /// None without a key. All keys share their first `shared` bytes.
    fn of(changed: impl Iterator<Item = KeyChange>, shared: usize) -> Option<Self> {
        let mut summary = None;
        for KeyChange { key, value, .. } in changed {
            let Self { puts, deletions, place } =
                summary.get_or_insert_with(|| Self { place: key.to_vec(), ..Self::default() });
            *(if value.is_some() { puts } else { deletions }) += 1;
            place.truncate(place.iter().zip(&key).take_while(|(one, two)| one == two).count());
        }
        let mut summary = summary?;
        let folder = summary.place.iter().rposition(|byte| *byte == b'/');
        if let Some(folder) = folder.filter(|_| summary.puts + summary.deletions > 1) {
            summary.place.truncate(shared.max(folder + 1));
        }
        Some(summary)
    }

    fn kind(&self) -> &'static str {
        match (self.puts, self.deletions) {
            (_, 0) => "put",
            (0, _) => "delete",
            _ => "mixed",
        }
    }

    fn text(&self) -> String {
        let place = word(&self.place);
        let under = if place.is_empty() { String::new() } else { format!(" under {place}") };
        match (self.puts, self.deletions) {
            (1, 0) => format!("put {place}"),
            (0, 1) => format!("deleted {place}"),
            (puts, 0) => format!("put {}{under}", keys(puts)),
            (0, deletions) => format!("deleted {}{under}", keys(deletions)),
            (puts, deletions) => {
                format!("put {} and deleted {}{under}", keys(puts), keys(deletions))
            }
        }
    }
}

/// As etcdctl prints it.
fn lease_name(id: i64) -> String {
    if id < 0 { format!("-{:015x}", id.unsigned_abs()) } else { format!("{id:016x}") }
}

fn write_text(
    out: &mut dyn Write,
    change: &Change<'_>,
    summary: &Summary,
    options: &LogOptions<'_>,
) -> io::Result<()> {
    let user = change.user.as_ref().map_or("-".to_owned(), |user| word(user.as_bytes()));
    let (time, revision, what) = (Utc(change.at.time_ms), change.at.revision, summary.text());
    write!(out, "{time} revision {revision} {user} {what}")?;
    match change.cause {
        Cause::Write => {}
        Cause::Revocation(id) => write!(out, " (lease {} was revoked)", lease_name(id))?,
        Cause::Expiry(id) => write!(out, " (lease {} expired)", lease_name(id))?,
    }
    if change.uncertainty_ms > 0 {
        write!(out, " (or as early as {})", Utc(earliest_ms(change)))?;
    }
    writeln!(out)?;
    if options.detail == Detail::Summary {
        return Ok(());
    }
    for KeyChange { key, value, previous } in change.keys(&options.prefix) {
        writeln!(out, "  {} {}", if value.is_some() { "put" } else { "deleted" }, word(&key))?;
        for (sign, value) in [('-', previous), ('+', value)] {
            if let Some(value) = value.filter(|_| options.detail == Detail::Values) {
                writeln!(out, "    {sign} {}", escaped(&value))?;
            }
        }
    }
    Ok(())
}

fn earliest_ms(change: &Change<'_>) -> u64 {
    change.at.time_ms.saturating_sub(change.uncertainty_ms)
}

fn write_json(
    out: &mut dyn Write,
    change: &Change<'_>,
    summary: &Summary,
    options: &LogOptions<'_>,
) -> io::Result<()> {
    let (cause, lease) = match change.cause {
        Cause::Write => ("write", None),
        Cause::Revocation(id) => ("lease_revoked", Some(lease_name(id))),
        Cause::Expiry(id) => ("lease_expired", Some(lease_name(id))),
    };
    let key = |KeyChange { key, value, previous }| {
        let kind = if value.is_some() { "put" } else { "delete" };
        let mut shown = json!({"kind": kind, "key": escaped(&key)});
        if options.detail == Detail::Values {
            shown["value"] = value.map(|value| escaped(&value)).into();
            shown["previous_value"] = previous.map(|value| escaped(&value)).into();
        }
        shown
    };
    let line = json!({
        "time": Utc(change.at.time_ms).to_string(),
        "earliest_time": Utc(earliest_ms(change)).to_string(),
        "revision": change.at.revision,
        "user": change.user.as_ref().map(|user| escaped(user.as_bytes())),
        "kind": summary.kind(),
        "cause": cause,
        "lease": lease,
        "puts": summary.puts,
        "deletions": summary.deletions,
        "keys": change.keys(&options.prefix).map(key).collect::<Value>(),
    });
    writeln!(out, "{line}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_names_the_key_or_the_shared_folder() {
        for (changed, shared, expected) in [
            ("+/app/a\n", 0, r"put /app/a\x0a"),
            ("-/app/key1 -/app/key2", 0, "deleted 2 keys under /app/"),
            ("-/app/key1 -/app/key2", 6, "deleted 2 keys under /app/k"),
            ("+job1 -job2 +job3", 0, "put 2 keys and deleted 1 key under job"),
            ("+a +b", 0, "put 2 keys"),
        ] {
            let change = |word: &'static str| KeyChange {
                key: word[1..].into(),
                value: word.starts_with('+').then(|| "v".into()),
                previous: None,
            };
            let summary = Summary::of(changed.split(' ').map(change), shared).expect("keys");
            assert_eq!(summary.text(), expected);
        }
    }
}
