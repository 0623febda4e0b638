//! Checks that the timestamps in the archive identify exactly one state for a target time.
//!
//! A replay stops at the first entry whose timestamp is after the target. That gives the right
//! state only if the timestamps rise along the log. After a clock was set back, or a leader with a
//! slower clock took over, one time matches several states, and it is unknown which clock was
//! right.
//!
//! A long-lasting clock error shows in the timestamps of the segment names. A brief error may be
//! hidden within one segment, so the entries near the replay's end are read too. A brief error
//! further away cannot affect the result.

use crate::archive::bucket::Bucket;
use crate::archive::catalog::Catalog;
use crate::archive::error::Error;
use crate::archive::format::name::Name;
use crate::archive::format::segment::{EXACT_MS, Point, Segment};
use crate::archive::objects::Archive;

/// How many non-empty segments are read on each side of the replay's last entry.
const NEARBY_SEGMENTS: usize = 2;
/// The longest time that a running cluster goes without archiving a timestamp. An idle cluster
/// writes an empty segment every minute, and one upload interval is added to that.
const UNSTAMPED_MS_MAX: u64 = 65_000;

/// The earliest and the latest time that the archive gives for a log position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Stamp {
    at: Point,
    /// True if the timestamp comes from a segment's name; it was then taken after the entry at this
    /// log position. False if it is the entry's own timestamp.
    is_label: bool,
    earliest_ms: u64,
    latest_ms: u64,
}

/// Evidence that a clock ran backwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Conflict {
    /// The lowest and the highest revision that the store may have had at the restore's target
    /// time.
    revisions: (i64, i64),
    /// The log position whose timestamp is earlier than a preceding timestamp.
    early: Point,
}

/// Checks that the target time `time_ms` identifies only one state: `end`, where the replay has
/// stopped.
pub(super) async fn check<B: Bucket>(
    archive: &Archive<B>,
    catalog: &Catalog,
    end: Point,
    time_ms: u64,
) -> Result<(), Error> {
    let mut stamps: Vec<Stamp> = catalog.segments.iter().map(Stamp::of_name).collect();
    let mut unread: Vec<&Name> =
        catalog.segments.iter().filter(|name| name.label.count > 0).collect();
    let cut = unread.partition_point(|name| name.label.end.index <= end.index);
    let nearby = cut.saturating_sub(NEARBY_SEGMENTS)..unread.len().min(cut + NEARBY_SEGMENTS);
    let mut due: Vec<&Name> = unread.drain(nearby).collect();
    loop {
        for name in due {
            match archive.segment(catalog.history, *name).await {
                // Skip an unreadable segment: the replay did not need it, and the timestamp in its
                // name is still checked.
                Err(error) if error.is_unreadable_object() => {}
                segment => add_entries(&mut stamps, name, &segment?),
            }
        }
        stamps.sort_unstable();
        let Err(Conflict { revisions: (from, to), early }) = decide(&stamps, end, time_ms) else {
            return Ok(());
        };
        // Before reporting a clock error, read the entries of each segment whose name has a
        // suspiciously early timestamp. A member that uploads while catching up writes such names
        // even if all clocks are correct.
        due = unread.extract_if(.., |name| name.label.end == early).collect();
        if due.is_empty() {
            return Err(Error::ClockRanBackwards(from, to));
        }
    }
}

impl Stamp {
    fn of_name(Name { label, .. }: &Name) -> Self {
        Self { at: label.end, is_label: true, earliest_ms: label.time_ms, latest_ms: label.time_ms }
    }
}

/// Adds the timestamp of each entry in `segment` to `stamps`.
///
/// Also updates the existing stamp that came from the segment's name: its `latest_ms` is raised to
/// the time at which the segment's last entry was applied.
fn add_entries(stamps: &mut Vec<Stamp>, name: &Name, segment: &Segment) {
    let last_ms = segment.records.last().map_or(0, |last| last.applied_ms);
    if let Some(label) = stamps.iter_mut().find(|stamp| **stamp == Stamp::of_name(name)) {
        label.latest_ms = label.latest_ms.max(last_ms);
    }
    let indexes = segment.previous.point.index + 1..;
    stamps.extend(indexes.zip(&segment.records).map(|(index, record)| Stamp {
        at: record.point(index),
        is_label: false,
        earliest_ms: record.earliest_ms(),
        latest_ms: record.applied_ms,
    }));
}

fn decide(stamps: &[Stamp], end: Point, time_ms: u64) -> Result<(), Conflict> {
    // Split the timestamps into those before and those after the restore target. An empty segment
    // at the position `end` can belong to either side, so its timestamp decides.
    let cut = stamps.partition_point(|stamp| {
        stamp.at < end || (stamp.at == end && (!stamp.is_label || stamp.earliest_ms <= time_ms))
    });
    let (before, after) = stamps.split_at(cut);
    // Look for a clock that ran backwards. In `before`, no timestamp may be later than the last
    // one. In `after`, no timestamp may be earlier than the first one.
    let at_end = before.iter().rev().take_while(|stamp| stamp.at == end);
    let left_ms = at_end.map(|stamp| stamp.latest_ms).max().unwrap_or(time_ms).min(time_ms);
    let right_ms = after.first().map_or(time_ms, |stamp| stamp.earliest_ms.max(time_ms));
    let is_ahead = |stamp: &Stamp| stamp.earliest_ms > left_ms.saturating_add(EXACT_MS);
    let is_behind = |stamp: &Stamp| stamp.latest_ms.saturating_add(EXACT_MS) < right_ms;
    let ahead = before.iter().position(is_ahead).map(|first| (first, end));
    let ahead = ahead.or_else(|| step_back_near(before, time_ms));
    let behind = after.iter().rposition(is_behind);
    let Some(early) = behind.map(|last| after[last].at).or(ahead.map(|(_, early)| early)) else {
        return Ok(());
    };
    let from = ahead.map_or(end, |(first, _)| before[first.saturating_sub(1)].at);
    let to = behind.map_or(end, |last| after[(last + 1).min(after.len() - 1)].at);
    Err(Conflict { revisions: (from.revision, to.revision), early })
}

/// Finds a backward clock jump near `time_ms`. After such a jump, the clock may have shown
/// `time_ms` a second time; the jump's exact time is unknown.
///
/// Returns the index of the highest timestamp before the jump, and the log position after the jump.
fn step_back_near(stamps: &[Stamp], time_ms: u64) -> Option<(usize, Point)> {
    let mut peak = (0, 0);
    stamps.iter().enumerate().find_map(|(place, stamp)| {
        peak = peak.max((stamp.earliest_ms, place));
        let (peak_ms, peak_place) = peak;
        let step_ms = peak_ms.saturating_sub(stamp.latest_ms);
        let is_near = time_ms <= peak_ms.saturating_add(step_ms.min(UNSTAMPED_MS_MAX));
        (step_ms > EXACT_MS && is_near).then_some((peak_place, stamp.at))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restore_refuses_a_target_time_near_a_backward_clock_jump() {
        let point = |index: u64| Point { index, term: 1, revision: index.cast_signed() };
        // Columns: the times of entries 1, 2, … in seconds, the target time, the entry at which the
        // replay stops, and the expected result.
        for (seconds, target, end, expected) in [
            (&[10, 20, 30, 40][..], 25, 2, Ok(())),
            (&[10, 20, 30, 29, 40], 25, 2, Ok(())),
            // The clock was ahead for one entry.
            (&[10, 20, 3630, 40, 50, 60], 15, 1, Ok(())),
            (&[10, 20, 3630, 40, 50, 60], 35, 2, Err((2, 6))),
            (&[10, 20, 3630, 40, 50, 60], 55, 2, Err((2, 6))),
            (&[10, 20, 3630, 40, 3700, 3710], 3705, 5, Ok(())),
            // The clock was behind for one entry, or while a base snapshot was written.
            (&[110, 120, 30, 140, 150], 125, 3, Err((1, 3))),
            (&[110, 120, 30, 140, 200], 190, 4, Ok(())),
            (&[110, 120, 130, 118, 128], 119, 4, Err((1, 4))),
            // The clock stays behind, and passes the target time twice.
            (&[110, 120, 105, 122, 130, 140], 123, 4, Err((1, 4))),
            (&[110, 120, 105, 122, 130, 140], 136, 5, Ok(())),
            (&[110, 120, 130, 118, 128, 138], 125, 2, Err((2, 6))),
        ] {
            let stamp = |(index, second): (u64, &u64)| Stamp {
                at: point(index),
                is_label: false,
                earliest_ms: second * 1000,
                latest_ms: second * 1000,
            };
            let stamps: Vec<Stamp> = (1..).zip(seconds).map(stamp).collect();
            let decided = decide(&stamps, point(end), target * 1000);
            assert_eq!(decided.map_err(|found| found.revisions), expected, "{seconds:?} {target}");
        }
    }
}
