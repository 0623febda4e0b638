//! The command `log`: one line for each revision that changed selected keys.

use std::io::{self, BufWriter, ErrorKind, Write};

use serde_json::{Value, json};
use tokio::sync::Notify;

use crate::archive::{Cause, Change, KeyChange, Utc};
use crate::output::exit;

use super::command::{Detail, LogOptions};
use super::criteria::user_word;
use super::largest::{LargeChange, Largest};
use super::listed::Listed;
use super::selection::{ChangedKeys, revision_flags};
use super::text::{Refusal, escaped, grouped, keys, remark, word};

pub(super) async fn log(listed: &Listed<'_>, options: &LogOptions<'_>) -> Result<(), Refusal> {
    let LogOptions { filter, window, history, .. } = options;
    let (catalog, _) = listed.history_of(*window, *history)?;
    let mut out = BufWriter::new(io::stdout());
    let mut written = Ok(());
    let mut tally = Tally::default();
    let shared = filter.shared_bytes();
    let unwritable = Notify::new();
    let visit = |change: &Change<'_>, ChangedKeys { selected, .. }| {
        if written.is_err() {
            unwritable.notify_one();
        } else if !selected.is_empty() {
            let write = if options.is_json { write_json } else { write_text };
            let summary = Summary::of(&selected, shared);
            tally.add(change, &summary);
            written =
                write(&mut out, change, &summary, selected, options).and_then(|()| out.flush());
        }
    };
    let (gaps, hints) = tokio::select! {
        selection = listed.select(catalog, (*window, filter), visit) => {
            selection.map(|selection| (selection.gaps, selection.hints))?
        }
        () = unwritable.notified() => <_>::default(),
    };
    match written {
        // A closed pipe, as with `| head`, is not an error.
        Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(()),
        Err(error) => return Err(Refusal(exit::DISK, format!("cannot write the list: {error}"))),
        Ok(()) if tally.count == 0 => remark("no archived change matches"),
        Ok(()) => {}
    }
    for hint in hints {
        remark(&hint);
    }
    if !gaps.is_empty() {
        let gap =
            |(from, to): &_| format!("GAP: the changes after {from} up to {to} are not known");
        return Err(Refusal(exit::DISK, gaps.iter().map(gap).collect::<Vec<_>>().join("\n")));
    }
    let undo = |first, last| {
        let flags = [filter.flags(), revision_flags(first, last), listed.history_flag(catalog)];
        format!("raft-node archive undo{}", flags.concat())
    };
    if let Some(commands) = tally.undo_commands(undo).filter(|_| !options.is_json) {
        remark(&commands);
    }
    Ok(())
}

/// Totals of the listed changes, used to suggest undo commands after the list.
#[derive(Default)]
struct Tally {
    count: usize,
    /// The first and the last revision.
    revisions: Option<(i64, i64)>,
    largest: Largest,
}

impl Tally {
    fn add(&mut self, change: &Change<'_>, summary: &Summary) {
        let (revision, key_count) = (change.at.revision, summary.puts + summary.deletions);
        self.count += 1;
        self.revisions = Some((self.revisions.map_or(revision, |(first, _)| first), revision));
        self.largest.consider(key_count, || LargeChange {
            revision,
            key_count,
            description: describe(change, summary),
            is_end_of_lease: change.cause != Cause::Write,
        });
    }

    /// Suggests undo commands; `undo` builds the command for a range of revisions.
    ///
    /// Users tend to paste the last command. So the command for all changes, which undoes good
    /// writes too, comes first, and the commands for the largest single changes come last.
    fn undo_commands(&self, undo: impl Fn(i64, i64) -> String) -> Option<String> {
        let (first, last) = self.revisions?;
        if first == last {
            return Some(format!("To take back this change:\n  {}", undo(first, last)));
        }
        let largest = self.largest.text(|revision| undo(revision, revision));
        Some(format!(
            "To take back all {} changes, including any good ones:\n  {}\n\
             To select fewer changes, use --revision, --deletions or --by USER.{}",
            grouped(self.count),
            undo(first, last),
            largest.map_or_default(|text| format!("\n{text}"))
        ))
    }
}

struct Summary {
    puts: usize,
    deletions: usize,
    /// The only key, or the folder that all keys share.
    place: Vec<u8>,
}

impl Summary {
    /// Summarises the keys of one change. All keys must share their first `shared` bytes.
    fn of(changed: &[KeyChange], shared: usize) -> Self {
        let mut place = changed.first().map_or_default(|first| first.key.to_vec());
        for KeyChange { key, .. } in changed {
            place.truncate(place.iter().zip(key).take_while(|(left, right)| left == right).count());
        }
        let folder = place.iter().rposition(|byte| *byte == b'/');
        if let Some(folder) = folder.filter(|_| changed.len() > 1) {
            place.truncate(shared.max(folder + 1));
        }
        let puts = changed.iter().filter(|change| change.value.is_some()).count();
        Self { puts, deletions: changed.len() - puts, place }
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

/// Formats a lease id in hexadecimal, as etcdctl does.
fn lease_name(id: i64) -> String {
    if id < 0 { format!("-{:015x}", id.unsigned_abs()) } else { format!("{id:016x}") }
}

/// Describes a change for the list of largest changes. The format differs from the main listing, so
/// that grepping the output does not match a change twice.
fn describe(change: &Change<'_>, summary: &Summary) -> String {
    let by = change.user.as_ref().map(|user| format!(" by {}", word(user.as_bytes())));
    let what = summary.text();
    let cause = cause_note(change.cause);
    let time = Utc(change.at.time_ms);
    format!("{what}{cause},{} at {time}", by.unwrap_or_default())
}

fn cause_note(cause: Cause) -> String {
    match cause {
        Cause::Write => String::new(),
        Cause::Revocation(id) => format!(" (lease {} was revoked)", lease_name(id)),
        Cause::Expiry(id) => format!(" (lease {} expired)", lease_name(id)),
    }
}

fn write_text(
    out: &mut dyn Write,
    change: &Change<'_>,
    summary: &Summary,
    changed: Vec<KeyChange>,
    options: &LogOptions<'_>,
) -> io::Result<()> {
    let user = user_word(change.user.as_deref());
    let (time, revision, what) = (Utc(change.at.time_ms), change.at.revision, summary.text());
    write!(out, "{time} revision {revision} {user} {what}{}", cause_note(change.cause))?;
    if change.uncertainty_ms > 0 {
        write!(out, " (or as early as {})", Utc(earliest_ms(change)))?;
    }
    writeln!(out)?;
    if options.detail == Detail::Summary {
        return Ok(());
    }
    for KeyChange { key, value, previous } in changed {
        writeln!(out, "  {} {}", if value.is_some() { "put" } else { "deleted" }, word(&key))?;
        for (sign, value) in [('-', previous.map(|kv| kv.value)), ('+', value)] {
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
    changed: Vec<KeyChange>,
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
            shown["previous_value"] = previous.map(|kv| escaped(&kv.value)).into();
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
        "keys": changed.into_iter().map(key).collect::<Value>(),
    });
    writeln!(out, "{line}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archive_log_summarises_a_change_by_its_only_key_or_the_common_prefix_of_its_keys() {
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
            let summary = Summary::of(&changed.split(' ').map(change).collect::<Vec<_>>(), shared);
            assert_eq!(summary.text(), expected);
        }
    }
}
