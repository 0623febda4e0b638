//! Decides which voter should lead. It does no I/O and reads no clock.
//!
//! Priorities play no part in an election, since any voter may be the only one with the newest log.
//! They move leadership afterwards, by a transfer. A voter with a priority above the default
//! requests leadership when its [`Preference`] is due and [`may_ask`] agrees. A leader with
//! priority 0 transfers leadership to its [`successor`].

mod preference;

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use crate::raft::NodeId;
use crate::testpoints::mutate;

pub use preference::{Observation, Preference};

/// A member's priority for leadership (`RAFT_LEADER_PRIORITY`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Priority(pub u16);

impl Default for Priority {
    fn default() -> Self {
        Self(1)
    }
}

impl Priority {
    /// Whether a voter with this priority requests leadership.
    pub(crate) fn asks(self) -> bool {
        self > Self::default()
    }

    /// Whether a leader with this priority transfers leadership at once.
    pub fn yields_leadership(self) -> bool {
        self.0 == 0
    }
}

/// A member's priority and the state of its leadership requests, as reported to its peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rank {
    /// The member's configured priority.
    pub priority: Priority,
    /// Whether the member is in a long backoff before its next leadership request. This follows
    /// repeated leadership losses or failed requests.
    pub is_backing_off: bool,
    /// An operator has moved leadership away from the member.
    pub has_yielded: bool,
}

/// Another voter, as described by the report that it has just sent.
#[derive(Clone, Copy, Debug)]
pub struct Voter {
    /// The voter's id.
    pub id: NodeId,
    /// Whether the voter could serve as the leader.
    pub is_ready: bool,
    /// The voter's priority, and the state of its leadership requests.
    pub rank: Rank,
}

/// Whether the voter `own` may request leadership from `leader`, which must have a lower priority.
///
/// The voter must not ask if another ready voter ranks higher. It also must not undo an operator's
/// transfer away from a ready voter of equal or higher priority.
pub fn may_ask(own: NodeId, priority: Priority, leader: NodeId, others: &[Voter]) -> bool {
    let is_lower = |other: &Voter| {
        mutate!(EqualPriorityAsks => return other.rank.priority <= priority);
        other.rank.priority < priority
    };
    let precedes = |Voter { id, rank, .. }: &Voter| {
        if rank.has_yielded {
            return rank.priority >= priority;
        }
        !rank.is_backing_off && (rank.priority, Reverse(*id)) > (priority, Reverse(own))
    };
    others.iter().any(|other| other.id == leader && is_lower(other))
        && !others.iter().any(|other| other.id != leader && other.is_ready && precedes(other))
}

/// The voter to which a leader with priority 0 transfers leadership. `None` if all ready voters
/// have priority 0 too.
pub fn successor(others: &[Voter]) -> Option<NodeId> {
    let fit =
        others.iter().filter(|other| other.is_ready && !other.rank.priority.yields_leadership());
    let order =
        |voter: &&Voter| (!voter.rank.is_backing_off, voter.rank.priority, Reverse(voter.id));
    fit.max_by_key(order).map(|voter| voter.id)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(raw: u64) -> NodeId {
        NodeId::new(raw).expect("positive")
    }

    fn voter(raw: u64, priority: u16, state: &str) -> Voter {
        let (is_backing_off, has_yielded) = (state == "backs off", state == "yielded");
        let rank = Rank { priority: Priority(priority), is_backing_off, has_yielded };
        Voter { id: id(raw), is_ready: state != "unready", rank }
    }

    #[test]
    fn only_the_highest_priority_ready_voter_requests_leadership() {
        for (leader, (third, priority, state), asks) in [
            (4, (3, 1, ""), true),
            (5, (3, 1, ""), false),
            (6, (3, 1, ""), false),
            (1, (3, 6, ""), false),
            (1, (3, 6, "unready"), true),
            (1, (3, 6, "backs off"), true),
            (1, (1, 5, ""), false),
            (1, (3, 5, ""), true),
            (1, (3, 5, "yielded"), false),
            (1, (3, 4, "yielded"), true),
        ] {
            let others = [voter(9, leader, ""), voter(third, priority, state)];
            assert_eq!(may_ask(id(2), Priority(5), id(9), &others), asks, "{others:?}");
        }
        assert!(!may_ask(id(2), Priority(5), id(9), &[]), "the leader's priority is unknown");
    }

    #[test]
    fn leader_with_priority_zero_picks_the_highest_priority_ready_voter_as_successor() {
        for (others, expected) in [
            ([voter(1, 1, ""), voter(2, 5, "")], Some(2)),
            ([voter(1, 1, ""), voter(2, 5, "unready")], Some(1)),
            ([voter(1, 1, ""), voter(2, 5, "backs off")], Some(1)),
            ([voter(1, 0, ""), voter(2, 5, "backs off")], Some(2)),
            ([voter(1, 0, ""), voter(2, 5, "unready")], None),
        ] {
            assert_eq!(successor(&others), expected.map(id), "{others:?}");
        }
    }
}
