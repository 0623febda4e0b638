//! Raises the revision of a restored or forced cluster, which may have lost acknowledged writes. A
//! revision must never be reused, because clients cache by revision and use it as a fencing token.

use std::time::Duration;

use crate::kv::machine::Machine;
use crate::testpoints::mutate;

use super::SnapshotLoader;
use super::foreign::{ForeignVersions, Placeholder};
use super::live::LiveSnapshot;
use super::sections;

/// After a restore or forced restart, a cluster's starting revision is this rate times the
/// milliseconds since [`EPOCH`].
///
/// The rate exceeds any cluster's average write rate, and is ten times the rate that release 0.4.0
/// used for each forced restart. Until 2057, revisions stay below 10^14, so Lua prints them
/// exactly.
const REVISIONS_PER_MS: i64 = 100;
/// The minimum amount by which a restore or forced restart raises the revision when the clock-based
/// revision would be too low. The amount covers 1000 writes per second for 11 days.
const FALLBACK_BUMP: i64 = 1_000_000_000;
/// The start of 2026.
const EPOCH: Duration = Duration::from_hours(490_896);
/// The maximum time since [`EPOCH`] that is used to compute a restored cluster's revision. It
/// guards against a clock that is far ahead.
const AGE_MAX: Duration = Duration::from_hours(100 * 365 * 24);

const CHUNK_BYTES: usize = 64 << 10;

fn age_ms(now: Duration) -> i64 {
    now.saturating_sub(EPOCH).min(AGE_MAX).as_millis() as i64
}

/// Whether `revision` has already reached the revision derived from the Unix time `now`. This
/// happens, for example, if the clock is behind.
pub(crate) fn is_ahead_of_clock(revision: i64, now: Duration) -> bool {
    revision >= REVISIONS_PER_MS * age_ms(now)
}

/// The revision at which a cluster starts after a restore or forced restart, given data at
/// `revision`. Unless the clock is behind, the result depends only on the Unix time `now`. It
/// therefore exceeds the revision of every earlier restore or forced restart, even one that
/// happened after this data was saved.
pub(crate) fn raised_revision(revision: i64, now: Duration) -> i64 {
    if is_ahead_of_clock(revision, now) {
        revision.saturating_add(FALLBACK_BUMP + age_ms(now))
    } else {
        REVISIONS_PER_MS * age_ms(now)
    }
}

impl Machine {
    /// Returns a machine with the same keys at a far higher revision, and with all earlier
    /// revisions compacted. `now` is the Unix time.
    #[must_use]
    pub(crate) fn bumped(self, now: Duration) -> Self {
        mutate!(RevisionsReused => return self);
        let revision = raised_revision(self.store().revision(), now);
        self.raised_to(revision)
    }

    /// Returns a machine with the same keys at the higher `revision`, and with all earlier
    /// revisions compacted.
    pub(crate) fn raised_to(self, revision: i64) -> Self {
        let (store, applied) = (self.store(), self.applied());
        let mut keys = ForeignVersions::present_in(store);
        keys.insert_placeholder(revision, Placeholder::Bump);
        let keys = keys.retained(revision, store.leases().map(|lease| lease.id).collect());
        let mut snapshot = LiveSnapshot::of(revision, revision, keys, sections::written(store));
        drop(self);
        let mut loader = SnapshotLoader::new();
        while let Some(chunk) = snapshot.next_chunk(CHUNK_BYTES) {
            loader.chunk(&chunk).expect("the keys come from a valid store");
        }
        Self::restore(loader.finish().expect("the snapshot is complete"), applied)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{Command, Error, LeaseGrantRequest, LeaseId, LogPosition, PutRequest};

    #[test]
    fn revision_bump_discards_history_but_preserves_keys_and_leases() {
        let put = |key: &'static str, lease| {
            Command::Put(PutRequest { key: key.into(), lease, ..PutRequest::default() })
        };
        let mut machine = Machine::new();
        let grant = Command::LeaseGrant(LeaseGrantRequest { id: LeaseId(7), ttl_s: 60 });
        for (command, index) in [grant, put("a", 7), put("a", 7)].into_iter().zip(1..) {
            machine.apply(LogPosition { term: 1, index }, command).unwrap();
        }
        let before = machine.store().current(b"a").unwrap().to_key_value();

        let mut machine = machine.bumped(Duration::ZERO);
        let (store, bumped) = (machine.store(), 3 + FALLBACK_BUMP);
        assert_eq!((store.revision(), store.compacted_revision()), (bumped, bumped));
        assert_eq!(store.current(b"a").unwrap().to_key_value(), before);
        assert_eq!((store.live_keys(), store.lease_count()), (1, 1));
        assert_eq!(store.readable(23), Err(Error::Compacted));
        let next = machine.apply(LogPosition { term: 2, index: 4 }, put("b", 0));
        assert_eq!(next, Ok(bumped + 1));
    }

    #[test]
    fn later_restore_starts_at_a_higher_revision_even_from_an_older_backup() {
        let at = |seconds| EPOCH + Duration::from_hours(365 * 24) + Duration::from_secs(seconds);
        let forced_twice = raised_revision(raised_revision(7, at(0)) + 5000, at(1)) + 5000;
        let forced_by_0_4 = 7 + 9 * (1_000_000_000 + 10 * age_ms(at(1)));
        assert!(raised_revision(7, at(2)) > forced_twice.max(forced_by_0_4));
        assert!(raised_revision(forced_twice, at(0)) > forced_twice + FALLBACK_BUMP);
    }
}
