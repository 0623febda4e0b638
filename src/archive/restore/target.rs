//! The target of a restore: a revision, a log entry, a time, or the latest state. This module does
//! no I/O.

use std::cmp::Ordering;
use std::fmt;

use chrono::{DateTime, TimeZone};

use crate::archive::catalog::Range;
use crate::archive::error::{Error, RestoreFailure};
use crate::archive::format::name::Label;
use crate::archive::time::{self, Assumption, Moment, Span, Utc};

/// The state of the store that a restore should produce.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The newest state.
    Latest,
    /// The last state with this revision. There can be several, because changes of leases and users
    /// do not raise the revision.
    Revision(i64),
    /// The state after the log entry `index`. Unlike `Revision`, this target keeps its meaning
    /// while the cluster appends more entries.
    Entry {
        /// The revision of that state.
        revision: i64,
        /// The index of the entry.
        index: u64,
    },
    /// The state at this time, in milliseconds since 1970.
    Time(u64),
}

/// A target as the user entered it. A time such as `14:02` covers the interval from `first` to
/// `last`. For all other targets, `first` equals `last`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TypedTarget {
    pub(crate) first: Target,
    pub(crate) last: Target,
    pub(crate) assumption: Option<Assumption>,
}

impl Target {
    /// Reads a revision or a time.
    pub(crate) fn parse<Z: TimeZone>(
        raw: &str,
        now: &DateTime<Z>,
    ) -> Result<TypedTarget, &'static str> {
        let exact = |target| TypedTarget { first: target, last: target, assumption: None };
        let looks_like_clock = raw.trim().starts_with('0') && [4, 6].contains(&raw.trim().len());
        match raw.trim().parse() {
            Ok(_) if looks_like_clock => {
                Err("write a time with colons, as in 01:30, and a revision without leading zeros")
            }
            Ok(revision @ 1..) => Ok(exact(Self::Revision(revision))),
            Ok(_) => Err("a revision must be at least 1"),
            Err(_) if raw.trim().eq_ignore_ascii_case("latest") => Ok(exact(Self::Latest)),
            Err(_) => {
                let Span { first_ms, last_ms, assumption } = time::parse(raw, now)?;
                let at = |time_ms: i64| Self::Time(time_ms.try_into().unwrap_or(0));
                Ok(TypedTarget { first: at(first_ms), last: at(last_ms), assumption })
            }
        }
    }

    /// Whether the target is before `moment`, at it, or after it.
    pub(crate) fn compare(self, moment: Moment) -> Ordering {
        match self {
            Self::Latest => Ordering::Greater,
            Self::Revision(revision) | Self::Entry { revision, .. } => {
                revision.cmp(&moment.revision)
            }
            Self::Time(time_ms) => time_ms.cmp(&moment.time_ms),
        }
    }

    /// Whether the object with this `label` ends at or before the target.
    pub(super) fn includes(self, label: Label) -> bool {
        match self {
            Self::Entry { index, .. } => label.end.index <= index,
            _ => self.compare(label.moment()).is_ge(),
        }
    }

    pub(crate) fn is_within(self, range: &Range) -> bool {
        self.compare(range.from).is_ge() && self.compare(range.to).is_le()
    }

    /// Builds the error for a restore target that lies outside all restorable `ranges`.
    pub(super) fn outside(self, ranges: &[Range]) -> RestoreFailure {
        if ranges.is_empty() {
            return Error::Empty.into();
        }
        let position = |moment: &Moment| match self {
            Self::Revision(_) | Self::Entry { .. } => moment.revision.cast_unsigned(),
            Self::Latest | Self::Time(_) => moment.time_ms,
        };
        let ends = ranges.iter().flat_map(|range| [range.from, range.to]);
        RestoreFailure {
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
