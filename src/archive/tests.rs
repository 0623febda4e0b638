//! Tests of the stored format, of history selection, and of segment ages. The uploader is tested in
//! `tests/sim/archive`.

use std::time::Duration;

use crate::config::{ArchiveAccess, ArchiveUrl};

use super::catalog::Retention;
use super::format::name::{Kind, Label, Name};
use super::*;

const FIXTURE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/archive-1");

async fn restored_fixture(limits: Limits) -> Result<Restored, RestoreFailure> {
    let key_file = Some(format!("{FIXTURE}/keys").into());
    let access = ArchiveAccess { key_file, ..<_>::default() };
    let url = ArchiveUrl::Directory(FIXTURE.into());
    let archive = Archive::open(&url, &access, Usage::Restore).expect("opens");
    let catalogs = archive.catalogs().await?;
    restore(&archive, &catalogs[0], Target::Latest, limits, &mut |_, _| {}).await
}

#[tokio::test]
async fn archive_in_format_1_is_restored_and_matches_its_recorded_hash() {
    let restored = restored_fixture(Limits::offline(Some(1 << 20))).await.expect("restores");
    let store = restored.machine.store();
    assert_eq!((store.revision(), store.live_keys(), store.leases().count()), (5, 2, 1));
    assert!(store.auth().credential("alice").is_some());
    assert_eq!((restored.compared_at, restored.warnings), (Some(5), Vec::new()));
}

#[tokio::test]
async fn archive_restore_fails_when_the_data_exceeds_the_memory_limit() {
    let failure = restored_fixture(Limits::offline(Some(30))).await.expect_err("too large");
    assert_eq!(failure.error, Error::TooLarge(20));
}

/// A history with a base snapshot and one segment, at these revisions and minutes.
fn history(number: u32, revisions: [i64; 2], minutes: [u64; 2]) -> Catalog {
    let name = |at: usize, kind| {
        let end = Point { index: at as u64, term: 1, revision: revisions[at] };
        let (time_ms, count) = (minutes[at] * 60_000, at as u32);
        let label = Label { end, time_ms, writer: Writer(1), count, kind };
        vec![Name { label, key_id: 0, checksum: 0, size_bytes: 0 }]
    };
    let history = History { number, cluster_id: 1, creator: Writer(1) };
    Catalog::new(history, name(1, Kind::Segment), name(0, Kind::Base))
}

#[test]
fn restore_refuses_to_guess_when_several_archived_histories_match_the_target() {
    let restored = history(2, [1050, 1060], [61, 70]);
    let unbumped = history(2, [50, 60], [61, 70]);
    let emptied = history(2, [1, 300], [61, 70]);
    let other_writer = history(2, [1, 500], [10, 61]);
    let outlived = history(2, [1050, 1060], [10, 500]);
    let mut noted = restored.clone();
    noted.overlaps.push(history(1, [1, 100], [0, 60]).history);
    let minute = |minute: u64| Target::Time(minute * 60_000);
    for (second, target, named, expected) in [
        (&restored, Target::Latest, None, Some(2)),
        (&restored, Target::Revision(50), None, Some(1)),
        (&restored, Target::Revision(500), None, None),
        (&restored, minute(30), None, Some(1)),
        (&restored, minute(65), None, Some(2)),
        (&unbumped, Target::Revision(50), None, Some(1)),
        (&unbumped, Target::Revision(55), None, None),
        (&emptied, Target::Latest, None, None),
        (&emptied, Target::Latest, Some("1"), Some(1)),
        (&emptied, Target::Latest, Some("2-0000000000000001-00000001"), Some(2)),
        (&emptied, Target::Latest, Some("3"), None),
        (&other_writer, Target::Latest, None, None),
        (&other_writer, minute(30), None, None),
        (&outlived, Target::Latest, None, None),
        (&outlived, minute(400), None, None),
        (&outlived, Target::Revision(1055), None, None),
        (&outlived, Target::Latest, Some("2"), Some(2)),
        (&noted, Target::Latest, None, None),
        (&noted, minute(30), None, None),
    ] {
        let catalogs = [history(1, [1, 100], [0, 60]), second.clone()];
        let chosen = select(&catalogs, target, named).map(|catalog| catalog.history.number);
        assert_eq!(chosen.ok(), expected, "{target} {named:?} {:?}", second.ranges());
    }
}

#[test]
fn second_restore_from_an_archive_raises_the_revision_further_than_the_first() {
    let first = history(1, [1, 100], [0, 60]);
    assert_eq!(bump(std::slice::from_ref(&first), 50, Duration::ZERO), Some(1_000_000_000));
    let hours_into_2026 = |hours: u64| Duration::from_hours(490_896 + hours);
    assert_eq!(bump(std::slice::from_ref(&first), 50, hours_into_2026(3)), None, "`auto` does");
    let second = history(2, [1_000_000_050, 1_000_000_060], [61, 70]);
    assert_eq!(bump(&[first, second], 50, Duration::ZERO), Some(2_000_000_000));
}

#[test]
fn archive_retention_ignores_clock_jumps_when_it_computes_segment_ages() {
    // Columns: the segments' timestamps, the age of the last segment, and the index of the newest
    // segment that is at least 30 ms old.
    for (stamps, newest_age_ms, expected) in [
        (&[0, 10, 20, 30, 40][..], 0, Some(1)),
        (&[0, 10, 20], 0, None),
        (&[0, 10, 20], 25, Some(1)),
        (&[0, 10, 9000, 9010], 0, None),
        (&[0, 10, 9000, 20, 30, 40], 0, Some(0)),
        (&[0, 10, 0, 10, 0, 10, 20], 0, None),
    ] {
        let name = |(index, time_ms): (u64, &u64)| {
            let end = Point { index, term: 1, revision: 1 };
            let (writer, kind) = (Writer(1), Kind::Segment);
            let label = Label { end, time_ms: *time_ms, writer, count: 1, kind };
            Name { label, key_id: 0, checksum: 0, size_bytes: 0 }
        };
        let history = History { number: 1, cluster_id: 1, creator: Writer(1) };
        let catalog = Catalog::new(history, (0..).zip(stamps).map(name).collect(), Vec::new());
        let horizon = catalog.horizon(Retention { period_ms: 30, step_max_ms: 15, newest_age_ms });
        assert_eq!(horizon.map(|label| label.end.index), expected, "{stamps:?}");
    }
}
