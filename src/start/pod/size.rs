//! Which members a scale-down removes (ADR 54). No I/O, no clock.
//!
//! The desired size comes from the DNS, whose caches may be stale. So a member is removed only if
//! it is older than any cached answer, and its pod is deleted or does not answer. Example: a set
//! grows from 3 to 4 pods, and a cache still says 3. The new member 4 must not be removed.

use std::time::Duration;

use crate::raft::NodeId;
use crate::testpoints::mutate;

/// An upper bound on how long the cluster's DNS caches an address, which is usually 30 s.
pub(crate) const DNS_CACHE_MAX: Duration = Duration::from_secs(40);

/// A member that runs in a pod of the set.
#[derive(Clone, Copy, Debug)]
pub struct PodMember {
    /// Its id.
    pub id: NodeId,
    /// The number of its pod.
    pub ordinal: u64,
    /// How long the local member has known of this member.
    pub known_for: Duration,
    /// The state that the member reports, or `None` if it does not answer.
    pub state: Option<PodState>,
}

/// The state that a member reports about itself.
#[derive(Clone, Copy, Debug)]
pub struct PodState {
    /// Whether the member is a voter and serves clients.
    pub is_ready: bool,
    /// Whether the pod is being deleted, and keeps running only to preserve the quorum.
    pub is_deleted: bool,
    /// The time since its start.
    pub uptime: Duration,
}

/// The members to remove when the set is scaled down to end at ordinal `last`. They are removed in
/// one change, so that no intermediate configuration needs a stopped pod for its quorum.
pub fn surplus(last: u64, members: &[PodMember]) -> Vec<NodeId> {
    // `last` comes from DNS, so trust it only if that pod's uptime exceeds the DNS cache lifetime.
    // Example: pod 2 restarts with pod 5's old IP address, so a stale record makes pod 2 seem to be
    // the last.
    let stays = |state: PodState| state.is_ready && state.uptime >= DNS_CACHE_MAX;
    let is_confirmed =
        |member: &PodMember| member.ordinal == last && member.state.is_some_and(stays);
    let is_leaving = |member: &PodMember| {
        mutate!(RunningPodRemoved => return member.known_for >= DNS_CACHE_MAX);
        let is_gone = member.state.is_none_or(|state| state.is_deleted);
        mutate!(StaleSizeCounts => return is_gone);
        is_gone && member.known_for >= DNS_CACHE_MAX
    };
    let later = members.iter().filter(|member| member.ordinal > last);
    if members.iter().any(is_confirmed) && later.clone().all(is_leaving) {
        later.map(|member| member.id).collect()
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
    fn scale_down_removes_surplus_members_once_all_their_pods_are_gone() {
        for (last, conditions, expected) in [
            (0, ["runs", "deleted", "silent"], &[11, 12][..]),
            (0, ["deleted", "deleted", "deleted"], &[11, 12]),
            (1, ["silent", "runs", "deleted"], &[12]),
            (2, ["runs", "runs", "silent"], &[]),
            (3, ["runs", "runs", "silent"], &[]),
            // Pod 1 still runs, so the StatefulSet has not been scaled down.
            (0, ["runs", "runs", "silent"], &[]),
            // Member 2 is new, so the size in the DNS may be from before it joined.
            (1, ["runs", "runs", "new, silent"], &[]),
            (1, ["runs", "runs", "new, deleted"], &[]),
            (0, ["silent", "deleted", "deleted"], &[]),
            (0, ["unready", "deleted", "deleted"], &[]),
            (0, ["restarted", "deleted", "deleted"], &[]),
        ] {
            let members: Vec<_> =
                (0..).zip(conditions).map(|(at, state)| member(at, state)).collect();
            let found: Vec<u64> = surplus(last, &members).into_iter().map(NodeId::get).collect();
            assert_eq!(found, expected, "{last} {conditions:?}");
        }
    }
}
