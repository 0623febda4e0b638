//! Which members the clients depend on, so that a fault can aim at them.

use crate::lab::history::{Call, History, Ms};
use std::collections::BTreeMap;

const RECENT: Ms = 10_000;

pub struct Usage {
    /// The member with the most requests since the latest fault.
    pub busiest: Option<usize>,
    pub watched: Option<usize>,
    /// The member of the application's leader, or else of the clients that never use another.
    pub pinned: Option<usize>,
}

impl Usage {
    /// Only the first `size` members count.
    pub fn of(history: &History, size: usize) -> Self {
        let (etcd, now) = (&history.etcd, history.end);
        let most =
            |counts: &[u64]| (0..size).filter(|at| counts[*at] > 0).max_by_key(|at| counts[*at]);
        let mut watches = vec![0; etcd.requests.len()];
        for watch in etcd.watches.iter().filter(|it| it.created.is_some() && it.ended >= now) {
            watches[watch.member] += 1;
        }
        let of_leader = member_of_leader(history, now).filter(|at| *at < size);
        let pinned = of_leader.or_else(|| most(&pinned_calls(history, now)));
        Self { busiest: most(&etcd.requests), watched: most(&watches), pinned }
    }
}

/// The member at which the application's leader has last renewed a lease.
fn member_of_leader(history: &History, now: Ms) -> Option<usize> {
    let leader = *history.leaders(now).first()?;
    let mut renewals = history.etcd.calls.iter().rev().filter(|call| call.ttl_s > 0);
    Some(renewals.find(|call| history.instance_of(&call.client) == Some(leader))?.member)
}

/// Counts, per member, the recent calls from clients that have only ever used that member.
fn pinned_calls(history: &History, now: Ms) -> Vec<u64> {
    let mut clients: BTreeMap<&str, Vec<&Call>> = BTreeMap::new();
    for call in history.etcd.calls.iter().filter(|call| call.is_unary()) {
        clients.entry(&call.client).or_default().push(call);
    }
    let mut counts = vec![0; history.etcd.requests.len()];
    // Ignore clients with few calls, which may have all gone to one member by chance.
    for calls in clients.values().filter(|calls| calls.len() >= 10) {
        if calls.iter().all(|call| call.member == calls[0].member) {
            let recent = calls.iter().filter(|call| call.ended + RECENT > now);
            counts[calls[0].member] += recent.count() as u64;
        }
    }
    counts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pinned_fault_target_counts_only_recent_calls_of_clients_that_never_switch_members() {
        let calls = |client: &'static str, members: [usize; 2], ended: Ms| {
            (0..10).map(move |n| Call {
                client: client.into(),
                member: members[n % 2],
                ended,
                ..Call::default()
            })
        };
        let all = calls("gone", [0, 0], 0).chain(calls("moves", [0, 1], RECENT)).chain(calls(
            "stays",
            [2, 2],
            RECENT,
        ));
        let history = History::default().with_calls(all).with_requests(vec![0; 3]);
        assert_eq!(pinned_calls(&history, RECENT), [0, 0, 10]);
    }
}
