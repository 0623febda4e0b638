//! Notices that writes time out although the members still hear each other (ADR 60).
//!
//! | state | evidence | consequence |
//! |---|---|---|
//! | the disk is *stalled* | a write takes much longer than recent ones (`in_flight`) | a leader transfers leadership, and a follower starts no election |
//! | the disk is *hung* | a stall outlasts the request timeout | the member is not ready, and answers no heartbeat |
//! | the *commit is stalled* | the leader's entries have waited for the request timeout, and none was committed | no member is ready, and the leader may resign |
//! | the member is *behind* | an entry that was committed a request timeout ago is not applied here | the member is not ready |
//!
//! A hung follower thus counts in no quorum: a leader that is left with too few others steps down.
//! The last two rules cover every other cause. They need no request of a client, because each
//! heartbeat tells how far the leader's log reaches.

mod resignation;

use crate::node::client::reply::Replies;
use crate::node::event::Effect;
use crate::node::status::Lag;
use crate::raft::{Body, Index, LogExtent, Message, Role, is_quorum};

use super::Engine;
use resignation::{Progress, Timeouts, Verdict};

#[derive(Debug, Default)]
pub(super) struct Stalls {
    /// The extent in the last heartbeat of the current leader.
    heard: Option<LogExtent>,
    /// The leader's commit index, while later entries wait.
    commit: Standstill,
    /// This member's progress as the leader.
    progress: Progress,
    lag: LagMeter,
}

/// Measures for how long an index has not risen to a new height.
#[derive(Debug, Default)]
struct Standstill {
    highest: Option<Index>,
    ticks: u32,
}

impl Standstill {
    /// Counts a tick. `None` means that the value is not expected to rise.
    fn tick(&mut self, value: Option<Index>) {
        if value.is_some() && value <= self.highest {
            self.ticks = self.ticks.saturating_add(1);
        } else {
            *self = Self { highest: value, ticks: 0 };
        }
    }
}

/// Measures in rounds how long a committed entry takes until it is applied here. A round ends when
/// this member has applied all that the leader had committed at its start.
#[derive(Debug, Default)]
struct LagMeter {
    verdict: Lag,
    goal: Index,
    round_ticks: u32,
}

impl LagMeter {
    fn observe(&mut self, committed: Index, applied: Index, ticks_max: u32) {
        if applied < self.goal.min(committed) {
            if self.round_ticks > ticks_max {
                self.verdict = Lag::Behind;
            }
            return;
        }
        // Demand a margin for the recovery, so that a member at the limit does not flap.
        let was_quick = self.goal > Index(0) && self.round_ticks <= ticks_max / 2;
        if applied >= committed || was_quick {
            self.verdict = Lag::Small;
        }
        self.goal = committed;
        self.round_ticks = 0;
    }
}

impl Stalls {
    /// Starts over, because a new leader deserves its own time to commit.
    pub(super) fn leader_changed(&mut self) {
        *self = Self { lag: std::mem::take(&mut self.lag), ..Self::default() };
    }

    /// Whether this leader counts the ticks until it measures its deliveries, or resigns.
    pub(super) fn awaits_progress(&self) -> bool {
        self.progress.is_lacking()
    }

    /// Records that bytes of entries or of a snapshot have reached a voter.
    pub(super) fn delivered(&mut self) {
        self.progress.delivered();
    }
}

impl<T: Replies> Engine<T> {
    /// Whether a batch has waited for the disk for too long.
    pub fn disk_stalled(&self) -> bool {
        self.in_flight.is_stalled(self.config.disk_stall_ticks)
    }

    /// Whether the disk has been stalled for so long that requests time out.
    pub(crate) fn disk_hung(&self) -> bool {
        let is_late = self.in_flight.longest_wait_ticks() > u64::from(self.config.request_ticks);
        is_late && self.disk_stalled()
    }

    /// Whether the leader's entries have waited for so long that requests time out.
    pub(crate) fn commit_stalled(&self) -> bool {
        self.stalls.commit.ticks > self.config.request_ticks
    }

    pub(crate) fn lag(&self) -> Lag {
        self.stalls.lag.verdict
    }

    fn leader_log(&self) -> Option<LogExtent> {
        if self.seen.role == Role::Leader {
            Some(self.raft.log_extent())
        } else {
            self.stalls.heard
        }
    }

    /// Records the extent in a heartbeat, if that came from the current leader.
    pub(super) fn note_leader_log(&mut self, message: &Message) {
        if let Body::Heartbeat { leader_log, .. } = message.body
            && (self.seen.leader, self.seen.term) == (Some(message.from), message.term)
        {
            self.stalls.heard = Some(leader_log);
            self.observe_lag();
        }
    }

    pub(super) fn observe_lag(&mut self) {
        if let Some(log) = self.leader_log() {
            self.stalls.lag.observe(log.committed, self.applied, self.config.request_ticks);
        }
    }

    pub(super) fn tick_stalls(&mut self) {
        let log = self.leader_log();
        if log.is_some() {
            self.stalls.lag.round_ticks = self.stalls.lag.round_ticks.saturating_add(1);
            self.observe_lag();
        } else if self.has_lost_leader() && self.caught_up() {
            // The others may have committed any amount meanwhile.
            self.stalls.lag = LagMeter { verdict: Lag::Unknown, ..LagMeter::default() };
        }
        let waiting = log.filter(|log| log.committed < log.last);
        self.stalls.commit.tick(waiting.map(|log| log.committed));
        match waiting.filter(|_| self.raft.role() == Role::Leader) {
            Some(log) => self.tick_waiting_leader(log.committed),
            None => self.stalls.progress.rest(),
        }
    }

    fn tick_waiting_leader(&mut self, committed: Index) {
        let (raft, config) = (&self.raft, self.raft.membership());
        let voters = || raft.match_indexes().filter(|(id, _)| config.is_voter(*id));
        self.stalls.progress.tick(committed, voters());
        let timeouts = Timeouts {
            request_ticks: self.config.request_ticks,
            election_ticks: raft.election_ticks_max(),
        };
        let can_elect = || is_quorum(config, |voter| raft.is_in_touch(voter));
        match self.stalls.progress.verdict(timeouts, can_elect) {
            Verdict::Stay => {}
            Verdict::MeasureDelivery => {
                self.effects.push(Effect::MeasureDelivery(voters().map(|(id, _)| id).collect()));
            }
            Verdict::Resign => self.raft.resign(),
        }
    }

    /// Whether this member withholds `message` because of its disk.
    pub(super) fn withholds(&self, message: &Message) -> bool {
        match message.body {
            // Example: the disks of members 2 and 3 hang. If both still answered heartbeats, member
            // 1 would go on leading, and would look healthy while every write fails.
            Body::HeartbeatReply { .. } => self.disk_hung(),
            // Example: member 3 wins a pre-vote and cannot save its new term. It would ignore its
            // leader from then on, and could pass on no keep-alive.
            Body::RequestVote { pre_vote: true, .. } => self.disk_stalled(),
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: u32 = 100;

    /// The verdict after a cluster has committed an entry in each tick, which this member applied
    /// after each of these delays in turn.
    fn verdict(delays: &[u64]) -> Lag {
        let (mut meter, mut committed) = (LagMeter::default(), 1000);
        for delay in delays {
            for _ in 0..10 * LIMIT {
                committed += 1;
                meter.round_ticks += 1;
                meter.observe(Index(committed), Index(committed - delay), LIMIT);
            }
        }
        meter.verdict
    }

    #[test]
    fn member_is_behind_from_the_request_timeout_until_its_lag_is_half_of_that() {
        for (delays, expected) in [
            (&[0][..], Lag::Small),
            (&[100], Lag::Small),
            (&[102], Lag::Behind),
            (&[102, 60], Lag::Behind),
            (&[102, 50], Lag::Small),
        ] {
            assert_eq!(verdict(delays), expected, "{delays:?}");
        }
    }
}
