//! The one definition of *ready*: a write that is sent to the member could be committed and
//! answered, unless space is short (ADR 60).
//!
//! Every probe, the reports to the peers, and the routing of calls ask [`Status::obstacles`].

use std::fmt;

use super::{Lag, Status};

/// A reason why a member is not ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// The state machine has halted before an entry that this release does not understand.
    Halted,
    Removed,
    NoData,
    /// The member is a learner and no replica. It may be waiting for its promotion.
    Learner,
    /// The member is a replica beyond `RAFT_REPLICA_MAX_LAG`.
    Stale,
    Starting,
    /// The member's removal is announced.
    Draining,
    Stopping,
    /// The event loop does not run.
    Frozen,
    DiskHung,
    /// The member has known no leader for longer than an election takes.
    NoLeader,
    /// The member takes longer than the request timeout to apply what is committed.
    Behind,
    /// The leader commits nothing.
    NoCommit,
    /// The member has a leader again, and has not yet applied what it missed.
    Returning,
    /// The member has just lost its leader.
    Election,
    /// A `CORRUPT` alarm concerns the member.
    Corrupt,
    /// The member has a root password, and authentication is still off.
    AuthenticationOff,
}

impl Obstacle {
    /// All obstacles. If several hold, the first one decides where a call is served.
    pub(crate) const ALL: [Self; 17] = [
        Self::Halted,
        Self::Removed,
        Self::NoData,
        Self::Learner,
        Self::Stale,
        Self::Starting,
        Self::Draining,
        Self::Stopping,
        Self::Frozen,
        Self::DiskHung,
        Self::NoLeader,
        Self::Behind,
        Self::NoCommit,
        Self::Returning,
        Self::Election,
        Self::Corrupt,
        Self::AuthenticationOff,
    ];

    fn holds(self, status: &Status) -> bool {
        match self {
            Self::Halted => status.halted_before.is_some(),
            Self::Removed => status.removed,
            Self::NoData => status.lacks_data,
            Self::Learner => status.learner && !status.replica,
            Self::Stale => status.circumstances.is_stale,
            Self::Starting => !status.applied_at_start,
            Self::Draining => status.circumstances.is_draining,
            Self::Stopping => status.shutting_down,
            Self::Frozen => !status.alive,
            Self::DiskHung => status.disk_hung,
            Self::NoLeader => status.leader.is_none() && status.has_lost_leader,
            Self::Behind => status.lag == Lag::Behind,
            Self::NoCommit => status.commit_stalled,
            Self::Returning => status.leader.is_some() && status.lag == Lag::Unknown,
            Self::Election => status.leader.is_none() && !status.has_lost_leader,
            Self::Corrupt => status.circumstances.is_corrupt,
            Self::AuthenticationOff => status.circumstances.awaits_authentication,
        }
    }
}

/// A predicate for the subject "this member", or for the member's name.
impl fmt::Display for Obstacle {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Halted => "is too old for the log",
            Self::Removed => "was removed from the cluster",
            Self::NoData => "has not received the cluster's data yet",
            Self::Learner => "is a learner",
            Self::Stale => "is further behind than RAFT_REPLICA_MAX_LAG",
            Self::Starting => "is still applying the entries that were committed before its start",
            Self::Draining => "is about to be removed from the cluster",
            Self::Stopping => "is shutting down",
            Self::Frozen => "has a stalled event loop",
            Self::DiskHung => "has a disk that completes no write",
            Self::NoLeader => "has no leader",
            Self::Behind => "is behind the leader by more than the request timeout",
            Self::NoCommit => "has a leader whose entries wait, while none is committed",
            Self::Returning => "is catching up after it had no leader",
            Self::Election => "waits for an election",
            Self::Corrupt => "has the alarm CORRUPT",
            Self::AuthenticationOff => "waits until authentication is on",
        })
    }
}

/// The facts for readiness that the event loop does not know. The member's handle adds them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub struct Circumstances {
    pub(crate) is_stale: bool,
    pub(crate) is_draining: bool,
    pub(crate) is_corrupt: bool,
    pub(crate) awaits_authentication: bool,
    /// The member has a tunnel to a voter that is ready.
    pub(crate) reaches_ready_voter: bool,
}

impl Status {
    /// All reasons why the member is not ready.
    pub(crate) fn obstacles(&self) -> impl Iterator<Item = Obstacle> {
        Obstacle::ALL.iter().copied().filter(|obstacle| obstacle.holds(self))
    }

    /// The foremost reason why the member is not ready.
    pub(crate) fn obstacle(&self) -> Option<Obstacle> {
        self.obstacles().next()
    }

    /// Whether a write that is sent to the member could be committed, unless space is short.
    pub fn is_ready(&self) -> bool {
        self.obstacle().is_none()
    }

    /// Whether the cluster goes on under another leader, while this member's store does not follow.
    /// A watch here would be silent, although one at another member gets events.
    pub(crate) fn is_left_behind(&self) -> bool {
        match self.leader {
            Some(leader) => leader != self.node_id && (self.disk_hung || self.lag == Lag::Behind),
            None => self.has_lost_leader && self.circumstances.reaches_ready_voter,
        }
    }

    /// The status of a follower with only this obstacle, for tests.
    #[cfg(test)]
    pub(crate) fn with(obstacle: Obstacle) -> Self {
        let mut status = Self::leading(crate::raft::NodeId::new(1).expect("positive"));
        status.leader = crate::raft::NodeId::new(2);
        match obstacle {
            Obstacle::Halted => status.halted_before = Some(crate::raft::Index(7)),
            Obstacle::Removed => status.removed = true,
            Obstacle::NoData => status.lacks_data = true,
            Obstacle::Learner => status.learner = true,
            Obstacle::Stale => status.circumstances.is_stale = true,
            Obstacle::Starting => status.applied_at_start = false,
            Obstacle::Draining => status.circumstances.is_draining = true,
            Obstacle::Stopping => status.shutting_down = true,
            Obstacle::Frozen => status.alive = false,
            Obstacle::DiskHung => status.disk_hung = true,
            Obstacle::NoLeader => (status.leader, status.has_lost_leader) = (None, true),
            Obstacle::Behind => status.lag = Lag::Behind,
            Obstacle::NoCommit => status.commit_stalled = true,
            Obstacle::Returning => status.lag = Lag::Unknown,
            Obstacle::Election => status.leader = None,
            Obstacle::Corrupt => status.circumstances.is_corrupt = true,
            Obstacle::AuthenticationOff => status.circumstances.awaits_authentication = true,
        }
        status
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::NodeId;

    #[test]
    fn each_fact_is_exactly_one_obstacle_and_a_slow_disk_or_a_replica_is_none() {
        for obstacle in Obstacle::ALL {
            assert_eq!(Vec::from_iter(Status::with(obstacle).obstacles()), [obstacle]);
        }
        let leading = Status::leading(NodeId::new(1).expect("positive"));
        assert!(Status { disk_stalled: true, ..leading.clone() }.is_ready());
        assert!(Status { learner: true, replica: true, ..leading }.is_ready());
    }

    #[test]
    fn member_that_has_lost_its_leader_is_left_behind_if_another_voter_is_ready() {
        for (obstacle, expected) in [(Obstacle::NoLeader, true), (Obstacle::Election, false)] {
            let mut status = Status::with(obstacle);
            status.circumstances.reaches_ready_voter = true;
            assert_eq!(status.is_left_behind(), expected, "{obstacle:?}");
        }
    }

    #[test]
    fn member_is_left_behind_only_while_another_member_leads() {
        for obstacle in Obstacle::ALL {
            let status = Status::with(obstacle);
            let expected = matches!(obstacle, Obstacle::DiskHung | Obstacle::Behind);
            assert_eq!(status.is_left_behind(), expected, "{obstacle:?}");
            for leader in [None, Some(status.node_id)] {
                assert!(!Status { leader, ..status.clone() }.is_left_behind(), "{obstacle:?}");
            }
        }
    }
}
