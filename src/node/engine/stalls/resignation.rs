//! Decides when a leader resigns: only while nothing commits and no byte reaches a voter (ADR 60).
//!
//! The one measure is the time since the leader's last progress, while its entries wait. Progress
//! is a commit, a voter's first acknowledgement of an entry, or bytes that reach a voter's host.

use std::collections::BTreeMap;

use crate::raft::{Index, NodeId};
use crate::testpoints::mutate;

/// What a leader does about its waiting entries in one tick.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Stay,
    /// Stay, and ask the transport whether bytes reach a voter.
    MeasureDelivery,
    Resign,
}

/// The timeouts that bound the time without progress.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timeouts {
    pub(super) request_ticks: u32,
    pub(super) election_ticks: u32,
}

/// The progress of one leader.
#[derive(Debug, Default)]
pub(super) struct Progress {
    committed: Index,
    /// The highest index that each voter has acknowledged. The core's match index would not do,
    /// because it starts over when a connection breaks.
    acknowledged: BTreeMap<NodeId, Index>,
    idle_ticks: u32,
}

impl Progress {
    /// Counts a tick in which entries after `committed` wait. `matched` has the match indexes of
    /// the other voters.
    pub(super) fn tick(
        &mut self,
        committed: Index,
        matched: impl Iterator<Item = (NodeId, Index)>,
    ) {
        let mut has_risen = raise(&mut self.committed, committed);
        for (voter, index) in matched {
            has_risen |= raise(self.acknowledged.entry(voter).or_default(), index);
        }
        self.idle_ticks = if has_risen { 0 } else { self.idle_ticks.saturating_add(1) };
    }

    /// Counts a tick in which no entry waits.
    pub(super) fn rest(&mut self) {
        self.idle_ticks = 0;
    }

    /// Whether entries have waited for a tick or more without progress.
    pub(super) fn is_lacking(&self) -> bool {
        self.idle_ticks > 0
    }

    /// Records that bytes of entries or of a snapshot have reached a voter.
    pub(super) fn delivered(&mut self) {
        mutate!(DeliveryIgnored => return);
        self.idle_ticks = 0;
    }

    /// A leader stays unless the other voters `can_elect` one of their own, because an election
    /// would otherwise only add to the outage.
    pub(super) fn verdict(&self, timeouts: Timeouts, can_elect: impl FnOnce() -> bool) -> Verdict {
        // Wait until followers with hung disks have fallen silent, since they can elect nobody.
        let idle_ticks_max = timeouts.request_ticks + 2 * timeouts.election_ticks;
        if self.idle_ticks > idle_ticks_max && can_elect() {
            Verdict::Resign
        } else if self.idle_ticks > 0 && self.idle_ticks.is_multiple_of(timeouts.election_ticks) {
            Verdict::MeasureDelivery
        } else {
            Verdict::Stay
        }
    }
}

fn raise(highest: &mut Index, index: Index) -> bool {
    std::mem::replace(highest, index.max(*highest)) < index
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUTS: Timeouts = Timeouts { request_ticks: 700, election_ticks: 60 };

    /// What a leader sees in one tick.
    #[derive(Clone, Copy)]
    struct Seen {
        committed: u64,
        matched: [u64; 2],
        is_delivering: bool,
        can_elect: bool,
    }

    const STUCK: Seen =
        Seen { committed: 9000, matched: [9000; 2], is_delivering: false, can_elect: true };

    /// The tick of the first minute in which the leader resigns.
    fn resigns_at(seen: fn(u64) -> Seen) -> Option<u64> {
        let mut progress = Progress::default();
        (0..6000).find(|tick| {
            let Seen { committed, matched, is_delivering, can_elect } = seen(*tick);
            let voters = [2, 3].map(|id| NodeId::new(id).expect("not zero"));
            progress.tick(Index(committed), voters.into_iter().zip(matched.map(Index)));
            let verdict = progress.verdict(TIMEOUTS, || can_elect);
            if verdict == Verdict::MeasureDelivery && is_delivering {
                progress.delivered();
            }
            verdict == Verdict::Resign
        })
    }

    #[test]
    fn leader_resigns_only_while_nothing_commits_and_no_byte_reaches_a_voter() {
        type Row = (&'static str, fn(u64) -> Seen, Option<u64>);
        let rows: [Row; 8] = [
            ("entries or a snapshot never move", |_| STUCK, Some(821)),
            ("nobody else could be elected", |_| Seen { can_elect: false, ..STUCK }, None),
            ("writes commit slowly", |tick| Seen { committed: tick / 800, ..STUCK }, None),
            ("a voter catches up", |tick| Seen { matched: [9000, tick / 800], ..STUCK }, None),
            ("a large entry moves", |_| Seen { is_delivering: true, ..STUCK }, None),
            ("it stops moving", |tick| Seen { is_delivering: tick < 600, ..STUCK }, Some(1361)),
            (
                "a voter is away, and the other takes entries",
                |tick| Seen { matched: [9000 + tick, if tick < 9 { 9000 } else { 0 }], ..STUCK },
                None,
            ),
            (
                "a voter keeps reconnecting, and takes nothing",
                |tick| Seen { matched: [9000, if tick % 200 < 100 { 9000 } else { 0 }], ..STUCK },
                Some(821),
            ),
        ];
        for (case, seen, expected) in rows {
            assert_eq!(resigns_at(seen), expected, "{case}");
        }
    }
}
