//! Which members a scale-down removes (ADR 54). No I/O, no clock.
//!
//! The declared size comes through the DNS, whose caches may give an earlier one. So a declaration
//! counts only against members that are older than any cached answer, and whose pods are deleted
//! or silent.

use std::time::Duration;

use crate::raft::NodeId;
use crate::testpoints::mutate;

/// Longer than a cluster's DNS caches an address, which is usually 30 s.
pub const DNS_CACHE_MAX: Duration = Duration::from_secs(40);

/// A member that runs in a pod of the set.
#[derive(Clone, Copy, Debug)]
pub struct PodMember {
    /// Its id.
    pub id: NodeId,
    /// The number of its pod.
    pub ordinal: u64,
    /// For how long the member that decides has known of it.
    pub known_for: Duration,
    /// `None` if it does not answer.
    pub state: Option<PodState>,
}

/// What a member says of itself.
#[derive(Clone, Copy, Debug)]
pub struct PodState {
    /// Whether it is a voter that serves.
    pub is_ready: bool,
    /// Whether its pod is deleted, and stays only for the quorum.
    pub is_deleted: bool,
    /// The time since its start.
    pub uptime: Duration,
}

/// The members to remove, if the pod with the ordinal `last` is declared the last one. They go in
/// one change, so that no configuration on the way depends on a pod that has stopped.
pub fn surplus(last: u64, members: &[PodMember]) -> Vec<NodeId> {
    // A younger pod may have got the address of the pod that was really declared.
    let stays = |state: PodState| state.is_ready && state.uptime >= DNS_CACHE_MAX;
    let is_confirmed = |one: &PodMember| one.ordinal == last && one.state.is_some_and(stays);
    let is_leaving = |one: &PodMember| {
        mutate!(RunningPodRemoved => return one.known_for >= DNS_CACHE_MAX);
        let is_gone = one.state.is_none_or(|state| state.is_deleted);
        mutate!(StaleSizeCounts => return is_gone);
        is_gone && one.known_for >= DNS_CACHE_MAX
    };
    let later = members.iter().filter(|one| one.ordinal > last);
    if members.iter().any(is_confirmed) && later.clone().all(is_leaving) {
        later.map(|one| one.id).collect()
    } else {
        Vec::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(ordinal: u64, condition: &str) -> PodMember {
        let age = |is_young| if is_young { Duration::from_secs(39) } else { DNS_CACHE_MAX };
        let state = PodState {
            is_ready: condition != "unready",
            is_deleted: condition.contains("deleted"),
            uptime: age(condition == "restarted"),
        };
        PodMember {
            id: NodeId::new(10 + ordinal).unwrap(),
            ordinal,
            known_for: age(condition.contains("new")),
            state: (!condition.contains("silent")).then_some(state),
        }
    }

    #[test]
    fn members_after_the_last_pod_go_together_once_their_pods_do() {
        for (last, conditions, expected) in [
            (0, ["runs", "deleted", "silent"], &[11, 12][..]),
            (0, ["deleted", "deleted", "deleted"], &[11, 12]),
            (1, ["silent", "runs", "deleted"], &[12]),
            (2, ["runs", "runs", "silent"], &[]),
            (3, ["runs", "runs", "silent"], &[]),
            // The StatefulSet has not followed the declaration.
            (0, ["runs", "runs", "silent"], &[]),
            // The declaration may be older than the member.
            (1, ["runs", "runs", "new, silent"], &[]),
            (1, ["runs", "runs", "new, deleted"], &[]),
            (0, ["silent", "deleted", "deleted"], &[]),
            (0, ["unready", "deleted", "deleted"], &[]),
            (0, ["restarted", "deleted", "deleted"], &[]),
        ] {
            let members: Vec<_> = (0..).zip(conditions).map(|(at, one)| member(at, one)).collect();
            let found: Vec<u64> = surplus(last, &members).into_iter().map(NodeId::get).collect();
            assert_eq!(found, expected, "{last} {conditions:?}");
        }
    }
}
