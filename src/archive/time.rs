//! Parses the times that users enter, and formats times for output. Internally, a time is in
//! milliseconds since 1970.

use std::fmt;
use std::ops::RangeInclusive;

use chrono::{
    DateTime, Datelike, FixedOffset, NaiveDate, NaiveDateTime, NaiveTime, Offset, SecondsFormat,
    TimeZone,
};

use crate::config::parse_duration;

const FORMS: &str = "expected a revision, or a time such as 10m (ago), 14:02, \"yesterday 14:02\", \
                     2026-12-27, \"2026-12-27 14:02\" or 2026-12-27T14:02:00Z";
const YEARS: RangeInclusive<i32> = 1970..=9999;
const WRONG_YEAR: &str = "a date begins with its year in four digits, as in 2026-12-27";
/// The range of UTC offsets of real time zones, in seconds.
const OFFSETS_S: RangeInclusive<i32> = -12 * 3600..=14 * 3600;
const OFFSET_STEP_S: i32 = 15 * 60;

const SECOND_MS: i64 = 1000;
const MINUTE_MS: i64 = 60 * SECOND_MS;
const DAY_MS: i64 = 24 * 60 * MINUTE_MS;

/// The interval that an entered time covers, with both ends included. `14:02` covers a whole
/// minute, and `2026-12-27` a whole day.
#[derive(Clone, Copy, Debug)]
pub(super) struct Span {
    pub(super) first_ms: i64,
    pub(super) last_ms: i64,
    pub(super) assumption: Option<Assumption>,
}

/// The default that the parser used for a zone or a date that the user left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Assumption {
    /// The time has no zone, so it is local time, which has this offset.
    LocalZone(FixedOffset),
    /// The time has a zone but no date, so "today" and "yesterday" are taken in that zone.
    DateInZone,
}

impl Span {
    fn new(first_ms: i64, length_ms: i64) -> Self {
        Self { first_ms, last_ms: first_ms + (length_ms - 1), assumption: None }
    }
}

pub(super) fn parse<Z: TimeZone>(raw: &str, now: &DateTime<Z>) -> Result<Span, &'static str> {
    let lower = raw.trim().to_ascii_lowercase();
    // Parse a relative time such as `10m` from the original text. In the lower-case copy, the
    // ambiguous unit `M` (minutes or months) could not be refused.
    let age = &raw.trim()[..lower.strip_suffix("ago").unwrap_or(&lower).len()];
    if let Ok(age) = parse_duration(if lower == "now" { "0s" } else { age }) {
        let age_ms = age.as_millis().try_into().unwrap_or(i64::MAX);
        return Ok(Span::new(now.timestamp_millis().saturating_sub(age_ms), 1));
    }
    if let Some(seconds) = lower.strip_prefix('@') {
        let time = DateTime::from_timestamp(seconds.parse().map_err(|_| FORMS)?, 0);
        let time = time.filter(|time| YEARS.contains(&time.year()));
        let time = time.ok_or("the number after @ must be seconds since 1970, not milliseconds")?;
        return Ok(Span::new(time.timestamp_millis(), SECOND_MS));
    }
    // Accept the timestamp at the end of a backup's file name.
    let stamp = lower.trim_end_matches(".db").rsplit('-').next().unwrap_or_default();
    if let Ok(time) = NaiveDateTime::parse_from_str(stamp, "%Y%m%dt%H%M%Sz") {
        check_year(time.date())?;
        return Ok(Span::new(time.and_utc().timestamp_millis(), SECOND_MS));
    }
    parse_calendar_time(&lower.replace("utc", "z").replace(',', "."), now)
}

/// Reads a day, a time of day, or both.
fn parse_calendar_time<Z: TimeZone>(text: &str, now: &DateTime<Z>) -> Result<Span, &'static str> {
    let (day, rest) = Day::split(text)?;
    let Clock { time, precision_ms, zone } = Clock::parse(rest.trim_start_matches([' ', 't']))?;
    if let Some(zone) = zone {
        let date = day.date(now.with_timezone(&zone).date_naive())?;
        let first = date.and_time(time).and_local_timezone(zone).single().ok_or(FORMS)?;
        let assumption = (!matches!(day, Day::Date(_))).then_some(Assumption::DateInZone);
        return Ok(Span { assumption, ..Span::new(first.timestamp_millis(), precision_ms) });
    }
    let date = day.date(now.date_naive())?;
    let local = |date: NaiveDate| date.and_time(time).and_local_timezone(now.timezone());
    let first = local(date).single().ok_or(
        "daylight saving time skips or repeats this local time: add an offset such as +01:00",
    )?;
    // Measure a whole day up to the next midnight, because a local day may have 23 or 25 hours.
    let next_day = date.succ_opt().filter(|_| precision_ms == DAY_MS);
    let length_ms = next_day
        .and_then(|next| local(next).earliest())
        .map_or(precision_ms, |next| next.timestamp_millis() - first.timestamp_millis());
    let assumption = Some(Assumption::LocalZone(first.offset().fix()));
    Ok(Span { assumption, ..Span::new(first.timestamp_millis(), length_ms) })
}

fn check_year(date: NaiveDate) -> Result<(), &'static str> {
    YEARS.contains(&date.year()).then_some(()).ok_or(WRONG_YEAR)
}

#[derive(Clone, Copy)]
enum Day {
    Today,
    Yesterday,
    Date(NaiveDate),
}

impl Day {
    /// The day at the beginning of `text`, and the rest of the text. The default is today.
    fn split(text: &str) -> Result<(Self, &str), &'static str> {
        if let Ok((date, rest)) = NaiveDate::parse_and_remainder(text, "%Y-%m-%d") {
            check_year(date)?;
            return Ok((Self::Date(date), rest));
        }
        let word = |word, day| Some((day, text.strip_prefix(word)?));
        (word("today", Self::Today))
            .or_else(|| word("yesterday", Self::Yesterday))
            .or_else(|| (!text.is_empty()).then_some((Self::Today, text)))
            .ok_or(FORMS)
    }

    fn date(self, today: NaiveDate) -> Result<NaiveDate, &'static str> {
        match self {
            Self::Today => Ok(today),
            Self::Yesterday => today.pred_opt().ok_or(FORMS),
            Self::Date(date) => Ok(date),
        }
    }
}

/// A time of day.
struct Clock {
    time: NaiveTime,
    /// The smallest unit that the user typed, such as one minute for `14:02`.
    precision_ms: i64,
    zone: Option<FixedOffset>,
}

impl Clock {
    /// Parses a time of day with an optional zone. An empty text means the whole day.
    fn parse(text: &str) -> Result<Self, &'static str> {
        if text.is_empty() {
            return Ok(Self { time: NaiveTime::MIN, precision_ms: DAY_MS, zone: None });
        }
        let (time, zone) = (NaiveTime::parse_and_remainder(text, "%H:%M:%S%.f"))
            .or_else(|_| NaiveTime::parse_and_remainder(text, "%H:%M"))
            .map_err(|_| FORMS)?;
        let digits = &text[..text.len() - zone.len()];
        let precision_ms = match digits.split_once('.') {
            Some((_, fraction)) => SECOND_MS / 10_i64.pow(fraction.len().min(3) as u32),
            None if digits.matches(':').count() == 2 => SECOND_MS,
            None => MINUTE_MS,
        };
        let zone = (!zone.is_empty()).then(|| parse_offset(zone)).transpose()?;
        Ok(Self { time, precision_ms, zone })
    }
}

/// Parses a UTC offset. Accepts only plausible offsets, so that a range such as `14:02-14:05` is
/// not mistaken for a time with an offset.
fn parse_offset(text: &str) -> Result<FixedOffset, &'static str> {
    let zoned = DateTime::parse_from_str(&format!("2000-01-01 00:00 {text}"), "%Y-%m-%d %H:%M %#z");
    let offset = *zoned.map_err(|_| FORMS)?.offset();
    let seconds = offset.local_minus_utc();
    (OFFSETS_S.contains(&seconds) && seconds % OFFSET_STEP_S == 0)
        .then_some(offset)
        .ok_or("no time zone has this offset. For a range of times, give --since and --until")
}

/// Displays a time in RFC 3339. It includes milliseconds, so that a printed time can be used as an
/// exact restore target.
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
    fn common_absolute_and_relative_time_formats_are_parsed() {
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
            let typed = Target::parse(raw, &now).expect(raw);
            assert_eq!(typed.first.to_string(), "2026-12-27T14:02:00.000Z", "{raw}");
            let local = Some(Assumption::LocalZone(*now.offset()));
            assert_eq!(typed.assumption == local, is_local, "{raw}");
        }
        for (raw, expected) in [
            ("now", "2026-12-27T14:12:00.000Z"),
            ("today", "2026-12-26T23:00:00.000Z"),
            ("2026-12-27", "2026-12-26T23:00:00.000Z"),
            ("yesterday", "2026-12-25T23:00:00.000Z"),
            ("yesterday 23:50", "2026-12-26T22:50:00.000Z"),
        ] {
            assert_eq!(Target::parse(raw, &now).expect(raw).first.to_string(), expected, "{raw}");
        }
        let revision = Target::parse("1402", &now).expect("a revision");
        assert_eq!([revision.first, revision.last], [Target::Revision(1402); 2]);
        for wrong in
            ["", "0", "-5", "10M", "ago", "2026-13-27", "todays", "25:00", "2026-12-27 14:02 CET"]
        {
            assert!(Target::parse(wrong, &now).is_err(), "{wrong}");
        }
    }

    #[test]
    fn restore_time_parser_refuses_ambiguous_input_such_as_a_two_digit_year() {
        let now = DateTime::parse_from_rfc3339("2026-12-27T15:12:00+01:00").expect("a time");
        for (wrong, cause, nearest_valid) in [
            ("26-12-31", "four digits", "2026-12-31"),
            ("01-02-03 14:02Z", "four digits", "2001-02-03 14:02Z"),
            ("1969-12-31", "four digits", "1970-01-01"),
            ("00261227T140200Z", "four digits", "20261227T140200Z"),
            ("@1798380120000", "seconds", "@1798380120"),
            ("0130", "colons", "130"),
            ("013000", "colons", "01:30:00"),
            ("@-1", "seconds", "@0"),
            ("14:02-14:05", "--until", "14:02-12:00"),
            ("09:02-09:05", "--until", "09:02+05:45"),
        ] {
            assert!(Target::parse(wrong, &now).is_err_and(|why| why.contains(cause)), "{wrong}");
            assert!(Target::parse(nearest_valid, &now).is_ok(), "{nearest_valid}");
        }
    }

    #[test]
    fn restore_time_without_a_date_uses_the_current_date_in_the_given_time_zone() {
        let evening = DateTime::parse_from_rfc3339("2026-12-30T21:10:00-08:00").expect("a time");
        for (raw, expected) in [
            ("05:02Z", "2026-12-31T05:02:00.000Z"),
            ("today 05:02 UTC", "2026-12-31T05:02:00.000Z"),
            ("yesterday 23:50Z", "2026-12-30T23:50:00.000Z"),
            ("14:02+09:00", "2026-12-31T05:02:00.000Z"),
            ("21:02-08:00", "2026-12-31T05:02:00.000Z"),
            ("21:02", "2026-12-31T05:02:00.000Z"),
        ] {
            assert_eq!(
                Target::parse(raw, &evening).expect(raw).first.to_string(),
                expected,
                "{raw}"
            );
        }
    }

    #[test]
    fn parsed_restore_time_covers_the_whole_second_minute_or_day_that_was_typed() {
        let now = DateTime::parse_from_rfc3339("2026-12-27T15:12:00+01:00").expect("a time");
        for (raw, expected) in [
            ("2026-12-27T05:57:26.907Z", "2026-12-27T05:57:26.907Z"),
            ("2026-12-27T05:57:26.907654Z", "2026-12-27T05:57:26.907Z"),
            ("2026-12-27T05:57:26.9Z", "2026-12-27T05:57:26.999Z"),
            ("05:57:26Z", "2026-12-27T05:57:26.999Z"),
            ("06:57:26", "2026-12-27T05:57:26.999Z"),
            ("06:57+01:00", "2026-12-27T05:57:59.999Z"),
            ("2026-12-26", "2026-12-26T22:59:59.999Z"),
            ("yesterday", "2026-12-26T22:59:59.999Z"),
            ("@1798380120", "2026-12-27T14:02:00.999Z"),
            ("20261227T140200Z", "2026-12-27T14:02:00.999Z"),
            ("10m", "2026-12-27T14:02:00.000Z"),
        ] {
            assert_eq!(Target::parse(raw, &now).expect(raw).last.to_string(), expected, "{raw}");
        }
    }
}
