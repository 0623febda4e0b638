//! How long an application may be without a leader.
//!
//! The rule is a single sum, so that a user can predict it. The lab does not guess which lease
//! belongs to the election, because a wrong guess blames a correct program.

use crate::lab::history::{History, Method, Ms};
use std::collections::BTreeSet;

/// The least time that is allowed for a lease. It covers an election that expires by the instances'
/// own clocks, as Kubernetes' does after 15 s, and a client's backoff after the usual outage.
const LEASE_MIN: Ms = 30_000;
/// A longer lease counts only if it is kept alive or holds a lock. Otherwise it merely expires
/// data, such as a cache.
const DATA_LEASE_MAX: Ms = 120_000;

/// The recovery timeout `limit`, plus the longest lease, which counts as at least `LEASE_MIN`.
pub fn allowance(history: &History, limit: Ms) -> Ms {
    let holds =
        |method: Method| matches!(method, Method::KeepAlive | Method::Txn) || method.queues();
    let calls = history.etcd.calls.iter().chain(history.etcd.open_calls.values());
    let held: BTreeSet<i64> =
        calls.filter(|call| holds(call.method)).map(|call| call.lease).collect();
    let ttls = history.etcd.calls.iter().filter_map(|call| {
        let ttl = Ms::try_from(call.ttl_s).ok()?.saturating_mul(1000);
        (ttl <= DATA_LEASE_MAX || held.contains(&call.lease)).then_some(ttl)
    });
    limit + ttls.fold(LEASE_MIN, Ms::max)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::history::Call;

    #[test]
    fn allowance_is_the_recovery_timeout_plus_the_longest_lease_but_at_least_30_s() {
        for (name, leases, expected) in [
            ("no lease", &[][..], 41_000),
            ("a short lease", &[(5, Method::KeepAlive)], 41_000),
            ("two leases", &[(5, Method::KeepAlive), (60, Method::Put)], 71_000),
            ("a cache", &[(3600, Method::Put)], 41_000),
            ("a long session", &[(300, Method::Lock)], 311_000),
        ] {
            let calls = leases.iter().flat_map(|&(ttl_s, method)| {
                let call = Call { lease: ttl_s, method, ..Call::default() };
                [Call { ttl_s, method: Method::Grant, ..call.clone() }, call]
            });
            let history = History::default().with_calls(calls);
            assert_eq!(allowance(&history, 11_000), expected, "{name}");
        }
    }
}
