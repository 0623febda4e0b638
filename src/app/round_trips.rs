//! Exports the measured round-trip times to the peers as metrics, and warns when they are so long
//! that leadership may be unstable.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tracing::{info, warn};

use crate::config::Config;
use crate::raft::NodeId;
use crate::sync::MutexExt;
use crate::telemetry::metrics::Metrics;

/// A round trip is too long if it exceeds the shortest election timeout divided by this. A leader
/// steps down after one timeout without replies, so little margin would be left for delays.
const COMFORT_SHARE: u32 = 2;
/// The recommended election timeout, in round trips.
const TIMEOUT_ROUND_TRIPS: u32 = 5;

/// The round-trip times to all peers.
pub(crate) struct RoundTrips {
    metrics: Arc<Metrics>,
    election_timeout_min: Duration,
    seen: Mutex<BTreeMap<NodeId, Seen>>,
}

#[derive(Clone, Copy)]
struct Seen {
    /// A moving average, so that a single delay causes no warning.
    smoothed: Duration,
    slow: bool,
}

impl RoundTrips {
    pub(super) fn new(config: &Config, metrics: Arc<Metrics>) -> Self {
        let election_timeout_min = Duration::from_millis(config.election_timeout_min_ms);
        Self { metrics, election_timeout_min, seen: Mutex::default() }
    }

    /// Takes a measured round-trip time to `peer`.
    pub(super) fn observe(&self, peer: NodeId, took: Duration) {
        self.metrics.observe_round_trip(peer.get(), took);
        let limit = self.election_timeout_min / COMFORT_SHARE;
        let mut all = self.seen.locked();
        let seen = all.entry(peer).or_insert(Seen { smoothed: took, slow: false });
        seen.smoothed = (seen.smoothed * 3 + took) / 4;
        let round_trip_ms = seen.smoothed.as_millis() as u64;
        if !seen.slow && seen.smoothed >= limit {
            seen.slow = true;
            let least_ms = (seen.smoothed * TIMEOUT_ROUND_TRIPS).as_millis() as u64;
            warn!(
                peer = peer.get(),
                round_trip_ms,
                "the round trip to a peer comes near the election time-out; set \
                 RAFT_ELECTION_TIMEOUT_MIN_MS to {least_ms} or more and \
                 RAFT_ELECTION_TIMEOUT_MAX_MS to twice that, at all members"
            );
        } else if seen.slow && seen.smoothed < limit / 2 {
            seen.slow = false;
            info!(peer = peer.get(), round_trip_ms, "the round trip to a peer is short again");
        }
    }
}
