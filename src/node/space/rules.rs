//! The decisions about space, without I/O.

use crate::kv::Sizes;
use crate::testpoints::mutate;

/// A member has at most this fraction of the quota in flight, or else one command. Members do not
/// know each other's commands in flight, so this bounds how far the cluster overshoots its quota.
const WINDOW_PART: u64 = 16;

/// An alarm is raised and stays while less than this fraction of the quota is free.
const HEADROOM_PART: u64 = 8;

/// While memory is not short, readers may keep this much compacted history, or a whole quota.
const HELD_BYTES: u64 = 256 << 20;

/// The state of one member's space.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Level {
    pub(crate) sizes: Sizes,
    pub(crate) quota_bytes: u64,
    /// Whether the alarm `NOSPACE` is active.
    pub(crate) has_alarm: bool,
    pub(crate) is_disk_short: bool,
}

/// What a command adds to the data.
#[derive(Clone, Copy, Debug)]
pub(super) struct Charge {
    /// If it were applied now.
    pub(super) expected_bytes: u64,
    /// If other commands first enlarge the values that it keeps.
    pub(super) worst_bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Propose,
    /// The commands in flight decide: each may store less than it was charged.
    Wait,
    Refuse,
}

/// The member that has raised an automatic alarm, as the deciding member sees it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Raiser {
    Itself,
    /// It clears its alarm itself.
    Present,
    /// It is down, removed or without data. It may have reported its quota.
    Absent {
        quota_bytes: Option<u64>,
    },
}

impl Level {
    /// Decides on a command that adds data, beside the commands `in_flight_bytes`.
    pub(super) fn decide(&self, charge: Charge, in_flight_bytes: u64) -> Decision {
        let Charge { expected_bytes, worst_bytes } = charge;
        let free_bytes = self.quota_bytes.saturating_sub(self.sizes.used);
        let window_bytes = self.quota_bytes / WINDOW_PART;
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

    /// Whether this member raises the alarm. Data beyond the quota need no refusal: the clients of
    /// a member with a larger quota would go on writing until this one is killed.
    pub(crate) fn raises_alarm(&self, has_refused: bool) -> bool {
        let is_beyond = self.sizes.used > self.quota_bytes;
        mutate!(SmallMemberSilent => let is_beyond = false);
        let is_full = is_beyond || (has_refused && !self.has_headroom());
        is_full && !self.has_alarm && !self.sizes.is_shrinking
    }

    /// Whether this member clears an automatic alarm. Only the raiser knows its own quota for sure.
    pub(crate) fn clears_alarm(&self, raiser: Raiser, leads: bool) -> bool {
        let has_room = |quota_bytes| Self { quota_bytes, ..*self }.has_headroom();
        mutate!(AlarmClearedByLargerMember if leads => return self.has_headroom());
        self.has_headroom()
            && match raiser {
                Raiser::Itself => true,
                Raiser::Present => false,
                Raiser::Absent { quota_bytes } => leads && quota_bytes.is_none_or(has_room),
            }
    }

    pub(crate) fn has_headroom(&self) -> bool {
        self.sizes.used <= self.quota_bytes - self.quota_bytes / HEADROOM_PART
    }

    /// Whether the reader that keeps the oldest compacted history has to end. Writes never pay for
    /// that history.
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

    /// The window is 100, and the headroom 200.
    fn level(used: u64) -> Level {
        Level { sizes: Sizes { used, ..Sizes::default() }, quota_bytes: 1600, ..Level::default() }
    }

    fn shrinking(used: u64) -> Level {
        Level { sizes: Sizes { used, is_shrinking: true, ..Sizes::default() }, ..level(0) }
    }

    #[test]
    fn command_is_charged_with_those_in_flight() {
        for (level, expected_bytes, worst_bytes, in_flight_bytes, decision, case) in [
            (level(1590), 10, 10, 0, Propose, "it just fits"),
            (level(1590), 11, 11, 0, Refuse, "it does not fit"),
            (level(1590), 5, 5, 5, Propose, "both fit"),
            (level(1590), 6, 6, 5, Wait, "only one fits"),
            (level(0), 50, 50, 50, Propose, "the window is just full"),
            (level(0), 51, 51, 50, Wait, "beyond the window"),
            (level(0), 900, 900, 0, Propose, "one command is larger than the window"),
            (level(0), 10, 60, 50, Wait, "its value may grow"),
            (level(1590), 10, 5000, 0, Propose, "alone, nothing here enlarges its value"),
            (shrinking(1600), 10, 10, 0, Wait, "a compaction is being counted"),
            (Level { has_alarm: true, ..level(0) }, 1, 1, 0, Refuse, "an alarm"),
            (Level { is_disk_short: true, ..level(0) }, 1, 1, 0, Refuse, "a full disk"),
        ] {
            let charge = Charge { expected_bytes, worst_bytes };
            assert_eq!(level.decide(charge, in_flight_bytes), decision, "{case}");
        }
    }

    #[test]
    fn alarm_is_raised_near_the_quota_after_a_refusal_and_beyond_it_always() {
        for (level, expected) in [
            (level(1400), [false, false]),
            (level(1401), [false, true]),
            (level(1600), [false, true]),
            (level(1601), [true, true]),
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
    fn alarm_is_cleared_by_the_quota_of_its_raiser() {
        let absent = |quota_bytes| Raiser::Absent { quota_bytes };
        // At a follower, and at the leader.
        for (used, raiser, expected) in [
            (1400, Raiser::Itself, [true, true]),
            (1401, Raiser::Itself, [false, false]),
            (0, Raiser::Present, [false, false]),
            (1400, absent(None), [false, true]),
            (1401, absent(Some(8000)), [false, false]),
            (700, absent(Some(800)), [false, true]),
            (701, absent(Some(800)), [false, false]),
        ] {
            let clears = [false, true].map(|leads| level(used).clears_alarm(raiser, leads));
            assert_eq!(clears, expected, "{used} {raiser:?}");
        }
    }

    #[test]
    fn reader_ends_only_if_its_history_is_too_much() {
        // With enough memory, and without.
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
