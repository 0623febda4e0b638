//! Times as the archive prints them. All times are milliseconds since 1970.

use std::fmt;

use chrono::{DateTime, SecondsFormat};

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
