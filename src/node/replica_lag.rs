//! How far a replica is behind its cluster, and when that is too far to serve
//! (`RAFT_REPLICA_MAX_LAG`). `app::tasks::replica_lag` measures it.
//!
//! A replica is *current as of* a moment if it has every write that was acknowledged before then.
//! A completed linearizable read proves that for the moment at which the read began. Heartbeats
//! prove nothing: after a pause, old ones still wait in the socket.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::os::sync::MutexExt;

/// How far a replica is behind its cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaLag {
    /// The lag in revisions. This is a lower bound, because the measuring member might not know the
    /// newest revision.
    pub(crate) revisions: u64,
    /// An upper bound on the age of the replica's data, in milliseconds. `None` until the replica
    /// is first known to be up to date.
    pub(crate) ms: Option<u64>,
}

/// What a replica knows about the age of its data.
#[derive(Debug, Default)]
pub(crate) struct Freshness {
    /// The maximum age of data that the replica serves (`RAFT_REPLICA_MAX_LAG`).
    lag_max: Option<Duration>,
    known: Mutex<Known>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Known {
    /// The time of the last measurement, and the age of the data at that time.
    age: Option<(Instant, Duration)>,
    newest_revision: i64,
}

impl Freshness {
    pub(crate) fn new(lag_max: Option<Duration>) -> Self {
        Self { lag_max, known: Mutex::default() }
    }

    /// Records that the data were `age` old at the time `at`.
    pub(crate) fn note_age(&self, at: Instant, age: Duration) {
        self.known.locked().age = Some((at, age));
    }

    /// Records the newest revision that another member has reported.
    pub(crate) fn note_newest(&self, revision: i64) {
        self.known.locked().newest_revision = revision;
    }

    /// The lag of this member, whose store has `revision`.
    pub(crate) fn lag(&self, revision: i64, now: Instant) -> ReplicaLag {
        let newest = self.known.locked().newest_revision;
        ReplicaLag {
            revisions: u64::try_from(newest.saturating_sub(revision)).unwrap_or(0),
            ms: self.age(now).map(|age| age.as_millis() as u64),
        }
    }

    /// Whether the data may be older than the operator allows.
    pub(crate) fn is_stale(&self, now: Instant) -> bool {
        self.lag_max.is_some_and(|lag_max| self.age(now).is_none_or(|age| age > lag_max))
    }

    fn age(&self, now: Instant) -> Option<Duration> {
        let (at, age) = self.known.locked().age?;
        Some(age + now.saturating_duration_since(at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_counts_as_stale_when_its_lag_is_unknown_or_above_the_maximum() {
        let (start, ms) = (Instant::now(), Duration::from_millis);
        let limited = Freshness::new(Some(ms(1000)));
        let unlimited = Freshness::new(None);
        assert!(limited.is_stale(start) && !unlimited.is_stale(start));
        assert_eq!(limited.lag(5, start), ReplicaLag { revisions: 0, ms: None });
        limited.note_age(start, ms(400));
        limited.note_newest(8);
        assert!(!limited.is_stale(start + ms(600)) && limited.is_stale(start + ms(601)));
        assert_eq!(limited.lag(5, start + ms(100)), ReplicaLag { revisions: 3, ms: Some(500) });
    }
}
