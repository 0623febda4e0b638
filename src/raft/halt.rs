//! A member whose state machine has halted before a committed entry that this version does not
//! understand.
//!
//! It votes and acknowledges entries: their durability does not depend on their meaning, and the
//! members that understand them may need its copy for a quorum. It should not lead, since it cannot
//! serve clients. Two rules follow.
//!
//! - It skips its campaign for some election timeouts, and ignores orders to campaign. The number
//!   is bounded: if it holds an entry that every other candidate lacks, the others need its
//!   campaign to get that entry. Once it leads, the caller transfers leadership.
//! - It cannot discard what it does not apply, so it accepts entries up to a limit. To the leader,
//!   dropped entries look lost, and it sends them again with every heartbeat, until it has
//!   discarded them itself; then it sends a snapshot, which ends the halt.

use crate::testpoints::mutate;

use super::node::{Halt, RaftNode};
use super::types::{Entry, Index};

/// The number of consecutive campaigns that a halted member skips.
const CAMPAIGNS_SKIPPED_MAX: u32 = 4;

impl RaftNode {
    /// The state machine has halted before the entry at `before`, until a snapshot replaces that.
    pub fn apply_halted(&mut self, before: Index) {
        if before > self.log.applied() {
            self.halt = Some(Halt { before, campaigns_skipped: 0 });
        }
        self.assert_invariants();
    }

    /// The entry before which the state machine has halted.
    pub fn halted_before(&self) -> Option<Index> {
        self.halt.map(|halt| halt.before)
    }

    /// The state machine holds everything up to `index`.
    pub(super) fn end_halt(&mut self, index: Index) {
        self.halt = self.halt.filter(|halt| halt.before > index);
    }

    /// Whether this member skips the campaign that is due.
    pub(super) fn skips_campaign(&mut self) -> bool {
        let Some(halt) = &mut self.halt else { return false };
        let skips = halt.campaigns_skipped < CAMPAIGNS_SKIPPED_MAX;
        halt.campaigns_skipped += u32::from(skips);
        skips
    }

    /// A leader was heard, so the count restarts for the next election.
    pub(super) fn reset_skipped_campaigns(&mut self) {
        if let Some(halt) = &mut self.halt {
            halt.campaigns_skipped = 0;
        }
    }

    /// How many of these entries fit within the limit of unapplied bytes.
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
