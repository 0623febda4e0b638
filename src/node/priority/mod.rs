//! Which voter should lead. No I/O, no clock.
//!
//! Priorities play no part in an election, since any voter may have the only newest log. They move
//! leadership afterwards, by a transfer. A voter above the default asks for it when its
//! [`Preference`] is due and [`may_ask`] agrees. A leader with priority 0 hands over to its
//! [`successor`].

mod preference;

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use crate::raft::NodeId;
use crate::testpoints::mutate;

pub use preference::{Observation, Preference};

/// `RAFT_LEADER_PRIORITY`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Priority(pub u16);

/// Also that of a member of an earlier release.
impl Default for Priority {
    fn default() -> Self {
        Self(1)
    }
}

impl Priority {
    /// Whether such a voter asks for leadership.
    pub fn asks(self) -> bool {
        self > Self::default()
    }

    /// Whether such a leader hands over at once.
    pub fn hands_over(self) -> bool {
        self.0 == 0
    }
}

/// What a member tells the others about its wish to lead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rank {
    /// Its priority.
    pub priority: Priority,
    /// It will not ask soon, after faults or requests that failed.
    pub is_backing_off: bool,
    /// An operator has moved leadership away from it.
    pub has_yielded: bool,
}

/// A voter that has just answered.
#[derive(Clone, Copy, Debug)]
pub struct Voter {
    /// Its id.
    pub id: NodeId,
    /// It could serve as the leader.
    pub is_ready: bool,
    /// Its wish to lead.
    pub rank: Rank,
}

/// Whether the voter `own` asks `leader` for leadership. It leaves that to a better one among the
/// `others`, and does not undo an operator's move away from one that is as good.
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

/// The voter to which a leader with priority 0 hands over. None if all that are ready have 0 too.
pub fn successor(others: &[Voter]) -> Option<NodeId> {
    let fit = others.iter().filter(|other| other.is_ready && !other.rank.priority.hands_over());
    let order = |one: &&Voter| (!one.rank.is_backing_off, one.rank.priority, Reverse(one.id));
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
    fn only_the_best_ready_voter_asks_and_only_a_lower_leader() {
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
    fn leader_of_priority_zero_chooses_the_best_ready_voter() {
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
