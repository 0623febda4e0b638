//! The state that a restore is to reach. No I/O.

use std::cmp::Ordering;
use std::fmt;

use chrono::{DateTime, FixedOffset, NaiveDateTime, NaiveTime, Offset, TimeZone};

use crate::archive::catalog::Range;
use crate::archive::error::{Error, Failure};
use crate::archive::format::name::Label;
use crate::archive::time::{Moment, Utc};

/// A state of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The newest state.
    Latest,
    /// The last state with this revision. Changes of leases and users do not raise the revision.
    Revision(i64),
    /// The state after the log entry `index`. Unlike the last state with a revision, it does not
    /// change while the cluster goes on.
    Entry {
        /// The revision of that state.
        revision: i64,
        /// The index of the entry.
        index: u64,
    },
    /// The state at this time, in milliseconds since 1970.
    Time(u64),
}

impl Target {
    /// Reads the argument of `--to`. For a time without a zone, also returns the offset used.
    pub(crate) fn parse<Z: TimeZone>(
        raw: &str,
        now: &DateTime<Z>,
    ) -> Result<(Self, Option<FixedOffset>), &'static str> {
        const FORMS: &str = "expected a revision, or a time such as 2026-12-27T14:02:00Z, \
                             \"2026-12-27 14:02\", 14:02 or \"10m ago\"";
        let time = |ms: i64| Self::Time(ms.try_into().unwrap_or(0));
        let raw = raw.trim().to_ascii_lowercase();
        if raw == "latest" {
            return Ok((Self::Latest, None));
        }
        if let Ok(revision @ 1..) = raw.parse() {
            return Ok((Self::Revision(revision), None));
        }
        if let Some(span) = raw.strip_suffix("ago") {
            let span = humantime::parse_duration(span.trim()).map_err(|_| FORMS)?;
            let span_ms = span.as_millis().try_into().unwrap_or(i64::MAX);
            return Ok((time(now.timestamp_millis().saturating_sub(span_ms)), None));
        }
        let raw = raw.replace("utc", "z").replace('t', " ").replace(',', ".");
        for clock in ["%H:%M:%S%.f", "%H:%M"] {
            if let Ok(zoned) = DateTime::parse_from_str(&raw, &format!("%Y-%m-%d {clock} %#z")) {
                return Ok((time(zoned.timestamp_millis()), None));
            }
            let today =
                NaiveTime::parse_from_str(&raw, clock).map(|at| now.date_naive().and_time(at));
            let dated = NaiveDateTime::parse_from_str(&raw, &format!("%Y-%m-%d {clock}"));
            if let Ok(naive) = dated.or(today) {
                let local = now.timezone().from_local_datetime(&naive).single().ok_or(
                    "daylight saving time skips or repeats this local time: add an offset such as \
                     +01:00",
                )?;
                return Ok((time(local.timestamp_millis()), Some(local.offset().fix())));
            }
        }
        Err(FORMS)
    }

    /// Whether the target is before `moment`, at it, or after it.
    pub(super) fn compare(self, moment: Moment) -> Ordering {
        match self {
            Self::Latest => Ordering::Greater,
            Self::Revision(revision) | Self::Entry { revision, .. } => {
                revision.cmp(&moment.revision)
            }
            Self::Time(time_ms) => time_ms.cmp(&moment.time_ms),
        }
    }

    /// Whether the state that an object ends with is at or before the target.
    pub(super) fn includes(self, label: Label) -> bool {
        match self {
            Self::Entry { index, .. } => label.end.index <= index,
            _ => self.compare(label.moment()).is_ge(),
        }
    }

    pub(super) fn is_within(self, range: &Range) -> bool {
        self.compare(range.from).is_ge() && self.compare(range.to).is_le()
    }

    /// The failure for a target that none of `ranges` contains.
    pub(super) fn outside(self, ranges: &[Range]) -> Failure {
        if ranges.is_empty() {
            return Error::Empty.into();
        }
        let position = |moment: &Moment| match self {
            Self::Revision(_) | Self::Entry { .. } => moment.revision.cast_unsigned(),
            Self::Latest | Self::Time(_) => moment.time_ms,
        };
        let ends = ranges.iter().flat_map(|range| [range.from, range.to]);
        Failure {
            error: Error::Outside(self.to_string()),
            before: ends.clone().filter(|end| self.compare(*end).is_gt()).max_by_key(position),
            after: ends.filter(|end| self.compare(*end).is_lt()).min_by_key(position),
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Latest => f.write_str("the latest state"),
            Self::Revision(revision) => write!(f, "revision {revision}"),
            Self::Entry { revision, index } => {
                write!(f, "revision {revision} at log entry {index}")
            }
            Self::Time(time_ms) => Utc(*time_ms).fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_as_people_type_them() {
        let now = DateTime::parse_from_rfc3339("2026-12-27T15:12:00+01:00").expect("a time");
        for (raw, is_local) in [
            ("2026-12-27T14:02:00Z", false),
            ("2026-12-27t14:02:00.000z", false),
            ("2026-12-27T14:02Z", false),
            ("2026-12-27 14:02:00 UTC", false),
            ("2026-12-27T09:02:00,000-05:00", false),
            ("2026-12-27 19:32:00 +0530", false),
            ("10m ago", false),
            (" 10 minutes ago\r", false),
            ("2026-12-27T15:02:00", true),
            ("2026-12-27 15:02", true),
            ("15:02", true),
        ] {
            let (target, offset) = Target::parse(raw, &now).expect(raw);
            assert_eq!(target.to_string(), "2026-12-27T14:02:00.000Z", "{raw}");
            assert_eq!(offset, is_local.then_some(*now.offset()), "{raw}");
        }
        assert_eq!(Target::parse("1402", &now), Ok((Target::Revision(1402), None)));
        for wrong in ["", "0", "-5", "10m", "ago", "2026-12-27", "25:00", "2026-12-27 14:02 CET"] {
            assert!(Target::parse(wrong, &now).is_err(), "{wrong}");
        }
    }
}
