//! Raises the revision of a cluster that continues with less than it may have acknowledged. Clients
//! cache by revision and use it as a fencing token, so no revision may get a second meaning.

use std::time::Duration;

use crate::kv::machine::Machine;
use crate::testpoints::mutate;

use super::SnapshotLoader;
use super::foreign::{ForeignVersions, Placeholder};
use super::live::LiveSnapshot;
use super::sections;

/// More writes than a survivor lacks in practice: 1000 per second for 11 days.
const FORCED_BUMP: i64 = 1_000_000_000;

/// The bump grows by this for each millisecond since [`EPOCH`]. A forced cluster may be lost too,
/// and one that is forced later from another survivor must not repeat its revisions. The result
/// stays below 10^14, which Lua and JavaScript print exactly.
const BUMP_PER_MS: i64 = 10;
/// The start of 2026.
const EPOCH: Duration = Duration::from_hours(490_896);
/// Against a clock that is far ahead.
const AGE_MAX: Duration = Duration::from_hours(100 * 365 * 24);

const CHUNK_BYTES: usize = 64 << 10;

impl Machine {
    /// The same keys at a far higher revision, with all earlier revisions compacted. `now` is the
    /// time since 1970.
    #[must_use]
    pub fn bumped(self, now: Duration) -> Self {
        mutate!(RevisionsReused => return self);
        let age_ms = now.saturating_sub(EPOCH).min(AGE_MAX).as_millis() as i64;
        let (store, applied) = (self.store(), self.applied());
        let revision = store.revision() + FORCED_BUMP + BUMP_PER_MS * age_ms;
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
    fn bump_keeps_keys_and_leases_and_compacts_the_history() {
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
        let (store, bumped) = (machine.store(), 3 + FORCED_BUMP);
        assert_eq!((store.revision(), store.compacted_revision()), (bumped, bumped));
        assert_eq!(store.current(b"a").unwrap().to_key_value(), before);
        assert_eq!((store.live_keys(), store.lease_count()), (1, 1));
        assert_eq!(store.readable(23), Err(Error::Compacted));
        let next = machine.apply(LogPosition { term: 2, index: 4 }, put("b", 0));
        assert_eq!(next, Ok(bumped + 1));
        let later = Machine::new().bumped(EPOCH + Duration::from_secs(1));
        assert_eq!(later.store().revision(), 1 + FORCED_BUMP + 10_000);
    }
}
