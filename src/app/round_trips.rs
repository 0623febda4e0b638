//! Exports the measured round-trip times to the peers as metrics, and warns when they are so long
//! that leadership may be unstable.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tracing::{info, warn};

use crate::config::Config;
use crate::node::Members;
use crate::os::sync::MutexExt;
use crate::raft::NodeId;
use crate::telemetry::condition_log::{ConditionLog, Line, REPEAT_INTERVAL};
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
    seen: Mutex<Seen>,
}

struct Seen {
    /// The current run of long round trips to each peer.
    runs: BTreeMap<NodeId, Option<LongRun>>,
    /// One log for all peers, because a busy host delays all round trips together.
    log: ConditionLog,
}

/// Consecutive round trips above the threshold.
#[derive(Clone, Copy)]
struct LongRun {
    since: Instant,
    shortest: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    Long(Duration),
    ShortAgain,
}

impl Seen {
    fn new() -> Self {
        Self { runs: BTreeMap::new(), log: ConditionLog::ending_after(REPEAT_INTERVAL) }
    }

    fn observe(
        &mut self,
        peer: NodeId,
        took: Duration,
        limit: Duration,
        now: Instant,
    ) -> Option<Change> {
        let run = self.runs.entry(peer).or_default();
        let LongRun { since, shortest } = run.unwrap_or(LongRun { since: now, shortest: took });
        let shortest = shortest.min(took);
        *run = (took >= limit).then_some(LongRun { since, shortest });
        let is_long = took >= limit && now - since >= WARNING_DELAY;
        self.log.observe(is_long, now).map(|line| match line {
            Line::Holds => Change::Long(shortest),
            Line::Ended => Change::ShortAgain,
        })
    }
}

impl RoundTrips {
    pub(super) fn new(config: &Config, local_id: NodeId, metrics: Arc<Metrics>) -> Self {
        let election_timeout_min = Duration::from_millis(config.election_timeout_min_ms);
        Self { local_id, metrics, election_timeout_min, seen: Mutex::new(Seen::new()) }
    }

    /// Drops the state and the metrics of all members that are not in `peers`.
    pub(super) fn retain(&self, peers: &BTreeMap<NodeId, String>) {
        for (gone, _) in self.seen.locked().runs.extract_if(.., |id, _| !peers.contains_key(id)) {
            self.metrics.forget_round_trips(gone.get());
        }
    }

    /// Records a measured round-trip time to `peer`. Warns only about links between two voters,
    /// because elections do not depend on other links.
    pub(super) fn observe(&self, peer: NodeId, took: Duration, members: &Members) {
        self.metrics.observe_round_trip(peer.get(), took);
        let mut seen = self.seen.locked();
        seen.runs.entry(peer).or_default();
        if !members.is_voter(self.local_id) || !members.is_voter(peer) {
            return;
        }
        let limit = self.election_timeout_min / LIMIT_DIVISOR;
        match seen.observe(peer, took, limit, Instant::now()) {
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
            Some(Change::ShortAgain) => info!("the round trips to all peers are short again"),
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
        let (ms, start, mut seen) = (Duration::from_millis, Instant::now(), Seen::new());
        let peer = NodeId::new(2).expect("positive");
        let observe = |&(at, took)| seen.observe(peer, ms(took), ms(75), start + ms(at));
        samples_ms.iter().filter_map(observe).collect()
    }

    #[test]
    fn process_pause_is_not_reported_as_a_slow_network() {
        assert_eq!(changes(&[(0, 1), (2500, 2000), (2500, 1000), (2500, 500), (3000, 1)]), []);
    }

    #[test]
    fn long_round_trips_that_come_and_go_are_reported_once_and_end_after_a_calm_minute() {
        let mut samples = vec![(0, 900), (2000, 100), (3000, 1), (4000, 200), (6000, 200)];
        let long = Change::Long(Duration::from_millis(100));
        samples.push((65_000, 1));
        assert_eq!(changes(&samples), [long]);
        samples.push((66_000, 1));
        assert_eq!(changes(&samples), [long, Change::ShortAgain]);
    }
}
