//! Lease metrics, under etcd's names.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;

/// The leases of one member.
#[derive(Debug, Default)]
pub struct LeaseMetrics {
    /// Lease grants that this member has applied.
    pub granted: Counter,
    /// Lease revocations and expiries that this member has applied.
    pub(crate) revoked: Counter,
    /// Leases kept alive by this member, as a leader.
    pub renewed: Counter,
}

impl LeaseMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let counters = [
            ("etcd_debugging_lease_granted", "Leases granted", &self.granted),
            ("etcd_debugging_lease_revoked", "Leases that ended", &self.revoked),
            ("etcd_debugging_lease_renewed", "Lease renewals by this leader", &self.renewed),
        ];
        for (name, help, counter) in counters {
            registry.register(name, help, counter.clone());
        }
    }
}
