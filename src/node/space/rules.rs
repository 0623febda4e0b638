//! The rules of the storage quota: when to refuse a write, raise or clear the alarm, or abort a
//! reader. This module does no I/O.

use crate::kv::Sizes;
use crate::raft::NodeId;
use crate::testpoints::mutate;

use super::quota::Quota;

/// A member's commands in flight may total `quota / WINDOW_PART` bytes, but a single command may be
/// larger. This bounds how far the cluster overshoots its quota, since members do not know each
/// other's commands in flight.
const WINDOW_PART: u64 = 16;

/// The headroom is `quota / HEADROOM_PART`. While less than the headroom is free, a refused write
/// raises the `NOSPACE` alarm, and an active alarm stays active.
const HEADROOM_PART: u64 = 8;

/// The `NOSPACE` alarm is cleared only if `quota / FREE_NOW_PART` bytes are free right now. For the
/// rest of the headroom, space that the next compaction will free counts too. Waiting for that
/// compaction would not work: it needs another write first, and the alarm blocks writes.
const FREE_NOW_PART: u64 = 64;

/// While memory is not short, readers may pin this much compacted history, or as much as the quota
/// if that is larger.
const HELD_BYTES: u64 = 256 << 20;

/// The state of one member's space.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Level {
    pub(crate) sizes: Sizes,
    /// This member's own quota.
    pub(crate) quota_bytes: u64,
    pub(crate) limit: Limit,
    /// Whether the alarm `NOSPACE` is active.
    pub(crate) has_alarm: bool,
    pub(crate) is_disk_short: bool,
    pub(super) is_replica: bool,
}

/// The quota by which this member admits writes: the smallest known quota of any voter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Limit {
    pub(crate) bytes: u64,
    /// The number of bytes by which the next compaction will raise the quota.
    returning_bytes: u64,
    /// The peer whose quota sets the limit. `None` if it is this member's own quota.
    pub(crate) peer: Option<NodeId>,
}

impl Limit {
    pub(super) fn of(peer: Option<NodeId>, quota: Quota, sizes: &Sizes) -> Self {
        Self { bytes: quota.bytes(sizes), returning_bytes: quota.returning_bytes(sizes), peer }
    }
}

/// What a command adds to the data.
#[derive(Clone, Copy, Debug)]
pub(super) struct Charge {
    /// The bytes that the command adds if it is applied now.
    pub(super) expected_bytes: u64,
    /// The bytes that the command adds at worst. It may reuse stored values, which other commands
    /// may enlarge first.
    pub(super) worst_bytes: u64,
}

impl Charge {
    pub(super) fn exactly(bytes: u64) -> Self {
        Self { expected_bytes: bytes, worst_bytes: bytes }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Propose,
    /// Wait for a compaction, or for the commands in flight, which may store less than they
    /// reserved.
    Wait,
    Refuse,
}

/// Who raised an automatic alarm, from the viewpoint of the member that may clear it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Raiser {
    Itself,
    /// Another running member raised the alarm, and will clear it itself.
    Present,
    /// The member that raised the alarm is down, removed or without data.
    Absent,
}

impl Level {
    /// Decides whether a command that adds data may be proposed, while `in_flight_bytes` are
    /// reserved for other commands.
    pub(super) fn decide(&self, charge: Charge, in_flight_bytes: u64) -> Decision {
        let Charge { expected_bytes, worst_bytes } = charge;
        let free_bytes = self.limit.bytes.saturating_sub(self.sizes.used);
        let window_bytes = self.limit.bytes / WINDOW_PART;
        mutate!(WindowUnbounded => let window_bytes = u64::MAX);
        mutate!(InFlightUncounted => let in_flight_bytes = 0);
        if self.is_disk_short || self.has_alarm {
            Decision::Refuse
        } else if expected_bytes > free_bytes {
            if self.sizes.is_shrinking { Decision::Wait } else { Decision::Refuse }
        } else if in_flight_bytes == 0
            || in_flight_bytes + worst_bytes <= free_bytes.min(window_bytes)
        {
            Decision::Propose
        } else {
            Decision::Wait
        }
    }

    /// Whether this member should raise the `NOSPACE` alarm. It does so after refusing a write near
    /// the limit. Unless it is a replica, it also does so when the data exceed its own quota.
    /// Otherwise a peer that does not know this quota could keep writing until this member runs out
    /// of memory.
    pub(crate) fn raises_alarm(&self, has_refused: bool) -> bool {
        let is_beyond = self.sizes.used > self.quota_bytes && !self.is_replica;
        mutate!(SmallMemberSilent => let is_beyond = false);
        let is_voters_limit = !self.is_replica || self.limit.peer.is_some();
        let is_full = is_beyond || (has_refused && is_voters_limit && !self.has_headroom());
        is_full && !self.has_alarm && !self.sizes.is_shrinking
    }

    /// Whether this member should clear an automatically raised `NOSPACE` alarm. Normally the
    /// member that raised the alarm clears it, since only that member knows its own quota for sure.
    /// If that member is absent, the leader clears the alarm.
    pub(crate) fn clears_alarm(&self, raiser: Raiser, leads: bool) -> bool {
        mutate!(AlarmClearedByLargerMember if leads => return self.has_headroom());
        self.has_headroom()
            && match raiser {
                Raiser::Itself => true,
                Raiser::Present => false,
                Raiser::Absent => leads,
            }
    }

    pub(crate) fn has_headroom(&self) -> bool {
        let Limit { bytes, returning_bytes, .. } = self.limit;
        let headroom = (bytes / HEADROOM_PART).saturating_sub(returning_bytes);
        self.sizes.used <= bytes - headroom.max(bytes / FREE_NOW_PART)
    }

    /// Whether to abort the reader that pins the oldest compacted history. Pinned history never
    /// causes writes to be refused.
    pub(crate) fn ends_reader(&self, is_memory_short: bool) -> bool {
        let Sizes { used, held, .. } = self.sizes;
        mutate!(HeldHistoryUnbounded => return false);
        held > self.quota_bytes.max(HELD_BYTES)
            || (is_memory_short && held > 0 && used + held > self.quota_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::Decision::{Propose, Refuse, Wait};
    use super::*;

    /// The space usage of a member with a quota of 1600 bytes. So 100 bytes may be in flight, and
    /// 200 must be free to clear the alarm.
    fn level(used: u64) -> Level {
        let (sizes, limit) = (Sizes { used, ..Sizes::default() }, Limit::default());
        let limit = Limit { bytes: 1600, ..limit };
        Level { sizes, quota_bytes: 1600, limit, ..Level::default() }
    }

    /// The space usage of a member that is limited by a peer's quota of 800 bytes. So 50 bytes may
    /// be in flight, and 100 must be free to clear the alarm.
    fn beside_small_peer(used: u64) -> Level {
        Level { limit: Limit { bytes: 800, ..Limit::default() }, ..level(used) }
    }

    /// A replica with a quota of 100, which may know the voters' quota.
    fn small_replica(used: u64, voter: Option<NodeId>) -> Level {
        let limit = Limit { peer: voter, ..level(0).limit };
        Level { quota_bytes: 100, limit, is_replica: true, ..level(used) }
    }

    fn with_tombstones(used: u64, returning_bytes: u64) -> Level {
        Level { limit: Limit { returning_bytes, ..level(0).limit }, ..level(used) }
    }

    fn shrinking(used: u64) -> Level {
        Level { sizes: Sizes { used, is_shrinking: true, ..Sizes::default() }, ..level(0) }
    }

    #[test]
    fn write_is_proposed_only_if_it_fits_the_quota_together_with_writes_in_flight() {
        for (level, expected_bytes, worst_bytes, in_flight_bytes, decision, case) in [
            (level(1590), 10, 10, 0, Propose, "it just fits"),
            (level(1590), 11, 11, 0, Refuse, "it does not fit"),
            (level(1590), 5, 5, 5, Propose, "both fit"),
            (level(1590), 6, 6, 5, Wait, "only one fits"),
            (level(0), 50, 50, 50, Propose, "the window is just full"),
            (level(0), 51, 51, 50, Wait, "beyond the window"),
            (level(0), 900, 900, 0, Propose, "one command is larger than the window"),
            (level(0), 10, 60, 50, Wait, "its value may grow"),
            (level(1590), 10, 5000, 0, Propose, "no command in flight can enlarge its value"),
            (beside_small_peer(790), 10, 10, 0, Propose, "it fits the peer"),
            (beside_small_peer(790), 11, 11, 0, Refuse, "it exceeds the peer's quota"),
            (beside_small_peer(0), 26, 26, 25, Wait, "beyond the peer's window"),
            (shrinking(1600), 10, 10, 0, Wait, "a compaction is freeing space"),
            (Level { has_alarm: true, ..level(0) }, 1, 1, 0, Refuse, "an alarm"),
            (Level { is_disk_short: true, ..level(0) }, 1, 1, 0, Refuse, "a full disk"),
        ] {
            let charge = Charge { expected_bytes, worst_bytes };
            assert_eq!(level.decide(charge, in_flight_bytes), decision, "{case}");
        }
    }

    #[test]
    fn nospace_alarm_is_raised_when_the_quota_is_exhausted() {
        for (level, expected) in [
            (level(1400), [false, false]),
            (level(1401), [false, true]),
            (level(1600), [false, true]),
            (level(1601), [true, true]),
            (beside_small_peer(801), [false, true]),
            (small_replica(1400, NodeId::new(1)), [false, false]),
            (small_replica(1401, NodeId::new(1)), [false, true]),
            (small_replica(1401, None), [false, false]),
            (shrinking(1601), [false, false]),
            (Level { has_alarm: true, ..level(1601) }, [false, false]),
        ] {
            assert_eq!(
                [false, true].map(|refused| level.raises_alarm(refused)),
                expected,
                "{level:?}"
            );
        }
    }

    #[test]
    fn leader_clears_the_nospace_alarm_of_a_peer_only_when_that_peer_is_absent() {
        // `expected` says whether the alarm is cleared: `[on a follower, on the leader]`.
        for (level, raiser, expected) in [
            (level(1400), Raiser::Itself, [true, true]),
            (level(1401), Raiser::Itself, [false, false]),
            (level(0), Raiser::Present, [false, false]),
            (level(1400), Raiser::Absent, [false, true]),
            (level(1401), Raiser::Absent, [false, false]),
            (beside_small_peer(700), Raiser::Absent, [false, true]),
            (beside_small_peer(701), Raiser::Absent, [false, false]),
            (with_tombstones(1500, 100), Raiser::Itself, [true, true]),
            (with_tombstones(1501, 100), Raiser::Itself, [false, false]),
            (with_tombstones(1575, 900), Raiser::Itself, [true, true]),
            (with_tombstones(1576, 900), Raiser::Itself, [false, false]),
        ] {
            let clears = [false, true].map(|leads| level.clears_alarm(raiser, leads));
            assert_eq!(clears, expected, "{level:?} {raiser:?}");
        }
    }

    #[test]
    fn long_read_is_aborted_only_if_it_keeps_too_much_compacted_history_in_memory() {
        // `expected` says whether the reader is aborted: `[with enough memory, with too little]`.
        for (used, held, expected) in [
            (600, 1000, [false, false]),
            (600, 1001, [false, true]),
            (2000, 0, [false, false]),
            (0, HELD_BYTES, [false, true]),
            (0, HELD_BYTES + 1, [true, true]),
        ] {
            let level = Level { sizes: Sizes { used, held, ..Sizes::default() }, ..level(0) };
            assert_eq!([false, true].map(|short| level.ends_reader(short)), expected, "{held}");
        }
    }
}
