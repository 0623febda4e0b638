//! A member whose state machine has halted before a committed entry that this version does not
//! understand.
//!
//! A halted member still votes and acknowledges entries: it can store entries without understanding
//! them, and the others may need its copy for a quorum. Two rules restrict it.
//!
//! - It avoids leading, since it cannot serve clients: it ignores `TimeoutNow`, and skips a few
//!   campaigns. It does campaign in the end, because it may hold an entry that all other candidates
//!   lack, and so be the only one who can win. The caller then transfers leadership.
//! - It accepts entries only up to a limit, since it cannot discard unapplied entries. The leader
//!   treats the excess as lost and resends it after every heartbeat. Once the leader has compacted
//!   those entries, it sends a snapshot, which ends the halt.

use crate::testpoints::mutate;

use super::node::{Halt, RaftNode};
use super::types::{Entry, Index};

/// How many times in a row a member declines to campaign while its state machine is halted.
const CAMPAIGNS_SKIPPED_MAX: u32 = 4;

impl RaftNode {
    /// Reports that the state machine cannot apply the entry at `before`. The halt lasts until a
    /// snapshot covers that entry.
    pub(crate) fn apply_halted(&mut self, before: Index) {
        if before > self.log.applied() {
            self.halt = Some(Halt { before, campaigns_skipped: 0 });
        }
        self.assert_invariants();
    }

    /// The index of the entry that the state machine cannot apply, if it has halted.
    pub fn halted_before(&self) -> Option<Index> {
        self.halt.map(|halt| halt.before)
    }

    /// Ends the halt if the state machine, now at `index`, includes the entry that caused it.
    pub(super) fn end_halt(&mut self, index: Index) {
        self.halt = self.halt.filter(|halt| halt.before > index);
    }

    /// Whether this member skips the campaign that is due, because its state machine has halted.
    pub(super) fn skips_campaign(&mut self) -> bool {
        let Some(halt) = &mut self.halt else { return false };
        let skips = halt.campaigns_skipped < CAMPAIGNS_SKIPPED_MAX;
        halt.campaigns_skipped += u32::from(skips);
        skips
    }

    /// Resets the count of skipped campaigns. Called for each message from a leader.
    pub(super) fn reset_skipped_campaigns(&mut self) {
        if let Some(halt) = &mut self.halt {
            halt.campaigns_skipped = 0;
        }
    }

    /// How many of `entries` this member accepts: all of them, unless it has halted and reaches its
    /// limit of unapplied bytes.
    ///
    /// Example: member 3 halts before entry 10, while members 1 and 2 go on committing. Without the
    /// limit, every later entry would pile up in its memory.
    pub(super) fn room_for(&self, entries: &[Entry]) -> usize {
        if self.halt.is_none() {
            return entries.len();
        }
        let bytes_max = self.config.uncommitted_bytes_max;
        mutate!(HaltedTakesAll => let bytes_max = usize::MAX);
        let mut bytes = self.log.unapplied_bytes();
        let fits = |entry: &&Entry| {
            bytes += if self.log.holds(entry.id) { 0 } else { entry.size_bytes() };
            bytes <= bytes_max
        };
        entries.iter().take_while(fits).count()
    }
}
