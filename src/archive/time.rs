//! Times as people type them, and as the archive prints them, in milliseconds since 1970.

use std::fmt;

use chrono::{
    DateTime, FixedOffset, NaiveDate, NaiveDateTime, NaiveTime, Offset, SecondsFormat, TimeZone,
};

use crate::config::parse_duration;

const FORMS: &str = "expected a revision, or a time such as 10m (ago), 14:02, \"yesterday 14:02\", \
                     2026-12-27, \"2026-12-27 14:02\" or 2026-12-27T14:02:00Z";

/// Reads a time. For a time without a zone, also returns the offset used. A day stands for its
/// beginning.
pub(super) fn parse<Z: TimeZone>(
    raw: &str,
    now: &DateTime<Z>,
) -> Result<(i64, Option<FixedOffset>), &'static str> {
    let lower = raw.trim().to_ascii_lowercase();
    // The case of a unit matters: M may be minutes or months.
    let span = &raw.trim()[..lower.strip_suffix("ago").unwrap_or(&lower).len()];
    if let Ok(span) = parse_duration(if lower == "now" { "0s" } else { span }) {
        let span_ms = span.as_millis().try_into().unwrap_or(i64::MAX);
        return Ok((now.timestamp_millis().saturating_sub(span_ms), None));
    }
    if let Some(seconds) = lower.strip_prefix('@') {
        return Ok((seconds.parse::<i64>().map_err(|_| FORMS)?.saturating_mul(1000), None));
    }
    // The end of a backup's name.
    let stamp = lower.trim_end_matches(".db").rsplit('-').next().unwrap_or_default();
    if let Ok(time) = NaiveDateTime::parse_from_str(stamp, "%Y%m%dt%H%M%Sz") {
        return Ok((time.and_utc().timestamp_millis(), None));
    }
    let (today, text) = (now.date_naive(), lower.replace("utc", "z").replace(',', "."));
    let word = |word| text.strip_prefix(word);
    let (day, clock) = (word("today").map(|rest| (today, rest)))
        .or_else(|| today.pred_opt().zip(word("yesterday")))
        .or_else(|| NaiveDate::parse_and_remainder(&text, "%Y-%m-%d").ok())
        .or_else(|| (!text.is_empty()).then_some((today, &text)))
        .ok_or(FORMS)?;
    let (clock, zone) = match clock.trim_start_matches([' ', 't']) {
        "" => (NaiveTime::MIN, ""),
        clock => (NaiveTime::parse_and_remainder(clock, "%H:%M:%S%.f"))
            .or_else(|_| NaiveTime::parse_and_remainder(clock, "%H:%M"))
            .map_err(|_| FORMS)?,
    };
    let naive = day.and_time(clock);
    if !zone.is_empty() {
        let zoned =
            DateTime::parse_from_str(&format!("{naive} {zone}"), "%Y-%m-%d %H:%M:%S%.f %#z");
        return Ok((zoned.map_err(|_| FORMS)?.timestamp_millis(), None));
    }
    let local = now.timezone().from_local_datetime(&naive).single().ok_or(
        "daylight saving time skips or repeats this local time: add an offset such as +01:00",
    )?;
    Ok((local.timestamp_millis(), Some(local.offset().fix())))
}

/// A time in RFC 3339, with milliseconds, so that a printed time restores exactly.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Utc(pub(crate) u64);

impl fmt::Display for Utc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = i64::try_from(self.0).ok().and_then(DateTime::from_timestamp_millis);
        f.write_str(&time.unwrap_or_default().to_rfc3339_opts(SecondsFormat::Millis, true))
    }
}

/// A revision, and a time at which the store had that revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moment {
    /// The revision.
    pub revision: i64,
    /// The time.
    pub time_ms: u64,
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "revision {} ({})", self.revision, Utc(self.time_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::Target;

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
            ("10m", false),
            ("600S Ago", false),
            ("14:02Z", false),
            ("@1798380120", false),
            ("20261227T140200Z", false),
            ("node1-000000c10057e41d-20261227T140200Z.db", false),
            ("Today 15:02", true),
        ] {
            let (target, offset) = Target::parse(raw, &now).expect(raw);
            assert_eq!(target.to_string(), "2026-12-27T14:02:00.000Z", "{raw}");
            assert_eq!(offset, is_local.then_some(*now.offset()), "{raw}");
        }
        for (raw, expected) in [
            ("now", "2026-12-27T14:12:00.000Z"),
            ("today", "2026-12-26T23:00:00.000Z"),
            ("2026-12-27", "2026-12-26T23:00:00.000Z"),
            ("yesterday", "2026-12-25T23:00:00.000Z"),
            ("yesterday 23:50", "2026-12-26T22:50:00.000Z"),
        ] {
            assert_eq!(Target::parse(raw, &now).expect(raw).0.to_string(), expected, "{raw}");
        }
        assert_eq!(Target::parse("1402", &now), Ok((Target::Revision(1402), None)));
        for wrong in
            ["", "0", "-5", "10M", "ago", "2026-13-27", "todays", "25:00", "2026-12-27 14:02 CET"]
        {
            assert!(Target::parse(wrong, &now).is_err(), "{wrong}");
        }
    }
}
