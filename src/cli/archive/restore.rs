//! The commands `list`, `verify` and `restore`.

use std::io::{self, IsTerminal};
use std::path::Path;
use std::time::{Duration, SystemTime};

use bytesize::ByteSize;

use crate::archive::{self, BackupFile, Error, Moment, RestoreFailure, Restored, Target, Utc};
use crate::output::exit;

use super::listed::Listed;
use super::text::{Refusal, print, remark, report};

pub(super) fn list(listed: &Listed<'_>) -> Result<(), Refusal> {
    for catalog in &listed.catalogs {
        let Some(end) = catalog.end() else { continue };
        let (objects, bytes) = catalog.size();
        print(&format!("history {}: {objects} objects, {}", catalog.history, ByteSize(bytes)))?;
        let mut last = None;
        for range in catalog.ranges() {
            if let Some(last) = last.replace(range.to) {
                print(&format!("  GAP        from {last} to {}", range.from))?;
            }
            print(&format!("  restorable from {} to {}", range.from, range.to))?;
        }
        if !catalog.restores_its_end() {
            let end = end.moment();
            print(&format!("  GAP        up to {end}: a base snapshot or a segment is missing"))?;
        }
        for other in archive::overlapping(&listed.catalogs, catalog) {
            print(&format!("  OVERLAP    another cluster wrote history {other} at the same time"))?;
        }
        for id in catalog.key_ids() {
            let lack =
                if listed.archive.has_key(id) { "" } else { ": not in RAFT_ARCHIVE_KEY_FILE" };
            match id {
                0 => print(&format!("  key        none (not encrypted){lack}"))?,
                _ => print(&format!("  key        {id:08x}{lack}"))?,
            }
        }
    }
    if listed.catalogs.iter().all(|catalog| catalog.ranges().is_empty()) {
        return Err(RestoreFailure::from(Error::Empty).into());
    }
    Ok(())
}

pub(super) async fn verify(
    listed: &Listed<'_>,
    history: Option<&str>,
    age_max: Duration,
) -> Result<(), Refusal> {
    // Read the clock before the replay, so that a long replay does not add to the archive's age.
    let now_ms = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
    let (catalog, restored) = listed.replay(Target::Latest, history).await?;
    if !restored.warnings.is_empty() {
        let why = "the latest state can be restored, but some archive objects are unreadable";
        return Err(Refusal(exit::DISK, why.to_owned()));
    }
    let evidence = match restored.compared_at {
        Some(revision) => format!("at revision {revision} its hash equals the cluster's"),
        None => "its checksums and revisions agree, and the leader has archived no hash since the \
                 last base snapshot"
            .to_owned(),
    };
    report(&format!(
        "history {} restores up to {}; {evidence}",
        catalog.history,
        reached(&restored)
    ));
    let end_ms = catalog.end().map_or(0, |end| end.time_ms);
    report(&check_age(end_ms, now_ms, age_max).map_err(Refusal::needs_attention)?);
    Ok(())
}

/// Fails if the last upload is more than `age_max` away from now. Even an idle cluster uploads once
/// a minute.
fn check_age(end_ms: u64, now_ms: u64, age_max: Duration) -> Result<String, String> {
    let distance = Duration::from_secs(now_ms.abs_diff(end_ms) / 1000);
    let (end, shown) = (Utc(end_ms), humantime::format_duration(distance));
    let limit = humantime::format_duration(age_max);
    match (distance <= age_max, end_ms <= now_ms) {
        (true, true) => Ok(format!("the archive has every write up to {end}, {shown} ago")),
        (true, false) => Ok(format!("the archive has every write up to {end}")),
        (false, true) => Err(format!(
            "the archive ends at {end}, {shown} ago: nothing uploads to this history. If that is \
             expected, allow more than {limit} with --max-age"
        )),
        (false, false) => Err(format!(
            "the archive ends at {end}, {shown} in the future, so its age is unknown. Correct the \
             clocks, or allow more than {limit} with --max-age"
        )),
    }
}

pub(super) async fn restore(
    listed: &Listed<'_>,
    target: Target,
    history: Option<&str>,
    place: &Path,
) -> Result<(), Refusal> {
    let path = place.to_string_lossy();
    let unwritten = |error| Refusal(exit::DISK, format!("cannot write {path:?}: {error}"));
    let file = (path != "-").then(|| BackupFile::at(place));
    let file = file.transpose().map_err(unwritten)?;
    if file.is_none() && io::stdout().is_terminal() {
        let why = "standard output is a terminal; redirect the output";
        return Err(unwritten(io::Error::other(why)));
    }
    let (catalog, restored) = listed.replay(target, history).await?;
    let written = match &file {
        Some(file) => file.write(&restored),
        None => archive::export(&restored, io::stdout().lock()),
    };
    written.map_err(unwritten)?;
    let say = if file.is_some() { report } else { remark };
    let store = restored.machine.store();
    let history = catalog.history;
    let revision = store.revision();
    let keys = store.live_keys();
    let leases = store.leases().count();
    say(&format!("restored {} to {path:?}: {keys} keys, {leases} leases", reached(&restored)));
    if let Some(end) = catalog.end().filter(|_| target == Target::Latest) {
        say(&format!("the archive has every write up to {}", Utc(end.time_ms)));
    }
    if restored.uncertainty_ms > 0 {
        let earliest = Utc(restored.time_ms.saturating_sub(restored.uncertainty_ms));
        say(&format!("the time is not exact: the last write may be as old as {earliest}"));
    }
    // Put the log index into the URL too, because users and leases can change without a new
    // revision.
    let index = restored.end.index;
    let bump = archive::bump(
        &listed.catalogs,
        revision,
        SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default(),
    );
    let url = listed.url.absolute();
    let url = format!("{url}?revision={revision}&history={history}&index={index}");
    let bump = bump.map(|number| format!(", and with\n  RAFT_RESTORE_BUMP_REVISION={number}"));
    say(&format!(
        "Start the members of a new cluster with the file in RAFT_RESTORE{}\nInstead of the file, \
         they can read the archive:\n  RAFT_RESTORE='{}'",
        bump.as_deref().unwrap_or("."),
        url.replace('\'', r"'\''")
    ));
    Ok(())
}

fn reached(restored: &Restored) -> Moment {
    Moment { revision: restored.end.revision, time_ms: restored.time_ms }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archive_without_recent_uploads_fails_its_verification() {
        let hour_ms = 3_600_000;
        for (end_hour, is_alive) in
            [(100, true), (99, true), (101, true), (98, false), (102, false)]
        {
            let judged = check_age(end_hour * hour_ms, 100 * hour_ms, Duration::from_hours(1));
            assert_eq!(judged.is_ok(), is_alive, "{judged:?}");
        }
    }
}
