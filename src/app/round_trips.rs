//! Exports the measured round-trip times to the peers as metrics, and warns when they are so long
//! that leadership may be unstable.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tracing::{info, warn};

use crate::config::NodeConfig;
use crate::node::Members;
use crate::os::sync::MutexExt;
use crate::raft::NodeId;
use crate::telemetry::metrics::Metrics;

/// The warning threshold for a round trip is the shortest election timeout divided by this. The
/// margin is needed because a leader steps down after one timeout without replies.
const LIMIT_DIVISOR: u32 = 2;
/// The recommended election timeout, in round trips.
const TIMEOUT_ROUND_TRIPS: u32 = 5;
/// How long round trips must stay above the threshold before the warning is logged. The delay
/// filters out process pauses, after which all late pings return at once.
const WARNING_DELAY: Duration = Duration::from_secs(2);

/// The round-trip times to all peers.
pub(crate) struct RoundTrips {
    local_id: NodeId,
    metrics: Arc<Metrics>,
    election_timeout_min: Duration,
    seen: Mutex<BTreeMap<NodeId, Seen>>,
}

#[derive(Clone, Copy, Default)]
struct Seen {
    /// When the round trips began to exceed the threshold, and the shortest round trip since then.
    long_run: Option<(Instant, Duration)>,
    is_reported: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    Long(Duration),
    ShortAgain,
}

impl Seen {
    fn observe(&mut self, took: Duration, limit: Duration, now: Instant) -> Option<Change> {
        let (since, shortest) = self.long_run.unwrap_or((now, took));
        let shortest = shortest.min(took);
        self.long_run = (took >= limit).then_some((since, shortest));
        let change = match self.is_reported {
            false if took >= limit && now - since >= WARNING_DELAY => Change::Long(shortest),
            true if took < limit / 2 => Change::ShortAgain,
            _ => return None,
        };
        self.is_reported = change != Change::ShortAgain;
        Some(change)
    }
}

impl RoundTrips {
    pub(super) fn new(config: &NodeConfig, local_id: NodeId, metrics: Arc<Metrics>) -> Self {
        let election_timeout_min = Duration::from_millis(config.election_timeout_min_ms);
        Self { local_id, metrics, election_timeout_min, seen: Mutex::default() }
    }

    /// Drops the state and the metrics of all members that are not in `peers`.
    pub(super) fn retain(&self, peers: &BTreeMap<NodeId, String>) {
        for (gone, _) in self.seen.locked().extract_if(.., |id, _| !peers.contains_key(id)) {
            self.metrics.forget_round_trips(gone.get());
        }
    }

    /// Records a measured round-trip time to `peer`. Warns only about links between two voters,
    /// because elections do not depend on other links.
    pub(super) fn observe(&self, peer: NodeId, took: Duration, members: &Members) {
        self.metrics.observe_round_trip(peer.get(), took);
        let mut seen = self.seen.locked();
        let seen = seen.entry(peer).or_default();
        if !members.is_voter(self.local_id) || !members.is_voter(peer) {
            return;
        }
        let limit = self.election_timeout_min / LIMIT_DIVISOR;
        match seen.observe(took, limit, Instant::now()) {
            Some(Change::Long(round_trip)) => {
                let least_ms = (round_trip * TIMEOUT_ROUND_TRIPS).as_millis() as u64;
                warn!(
                    peer = peer.get(),
                    round_trip_ms = round_trip.as_millis() as u64,
                    "the round trip to a peer is close to the election timeout; set \
                     RAFT_ELECTION_TIMEOUT_MIN_MS to {least_ms} or more and \
                     RAFT_ELECTION_TIMEOUT_MAX_MS to twice that, on all members"
                );
            }
            Some(Change::ShortAgain) => {
                let round_trip_ms = took.as_millis() as u64;
                info!(peer = peer.get(), round_trip_ms, "the round trip to a peer is short again");
            }
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Observes samples of (arrival time, round-trip time) with a 75 ms limit, and returns the
    /// changes.
    fn changes(samples_ms: &[(u64, u64)]) -> Vec<Change> {
        let (ms, start, mut seen) = (Duration::from_millis, Instant::now(), Seen::default());
        let observe = |&(at, took)| seen.observe(ms(took), ms(75), start + ms(at));
        samples_ms.iter().filter_map(observe).collect()
    }

    #[test]
    fn process_pause_is_not_reported_as_a_slow_network() {
        assert_eq!(changes(&[(0, 1), (2500, 2000), (2500, 1000), (2500, 500), (3000, 1)]), []);
    }

    #[test]
    fn round_trip_monitor_reports_the_start_and_end_of_high_latency_once_each() {
        let samples = [(0, 900), (1000, 100), (2000, 110), (3000, 100), (4000, 60), (5000, 1)];
        let long = Change::Long(Duration::from_millis(100));
        assert_eq!(changes(&samples), [long, Change::ShortAgain]);
    }
}
