//! Asks the leader for leadership on behalf of a preferred leader, when
//! [`Preference`] says so.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use tokio::time::timeout;
use tracing::{info, warn};

use crate::config::Config;
use crate::node::Handle;
use crate::telemetry::log_detail::detail;
use crate::transport::PeerCalls;

mod fault_count;
mod preference;

use fault_count::FaultCount;
use preference::{Observation, Preference};

/// The maximum interval between status checks.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// The longest wait for the leader's reply.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The work for the preference in `config`. It ends when the member stops.
pub(crate) fn run(
    config: &Config,
    handle: Handle,
    calls: Arc<OnceLock<PeerCalls>>,
) -> impl Future<Output = ()> + use<> {
    let mut faults = FaultCount::open(&config.data_dir);
    let election_timeout_max = Duration::from_millis(config.election_timeout_max_ms);
    let mut preference = Preference::new(election_timeout_max, faults.get());
    async move {
        let mut changes = handle.watch_status();
        let mut looked = Instant::now();
        loop {
            let (status, now) = (handle.status(), Instant::now());
            if status.shutting_down || status.removed {
                return faults.clear();
            }
            let observation = Observation {
                elapsed: now - std::mem::replace(&mut looked, now),
                term: status.term,
                leads: status.leader_confirmed,
                is_ready: status.ready && status.alive && !status.disk_stalled,
                transfers: handle.leadership().transfers(),
            };
            let asks = preference.observe(observation);
            handle.leadership().set_awaited(preference.is_waiting());
            faults.set(preference.faults_after_crash()).await;
            if let (true, Some(leader), Some(calls)) = (asks, status.leader, calls.get()) {
                info!("this member is the preferred leader, and asks for leadership");
                let outcome = timeout(REQUEST_TIMEOUT, calls.request_leadership(leader)).await;
                let leader = leader.get();
                match outcome {
                    Ok(Ok(())) => {
                        detail!(leader, "the leader handed over to this preferred leader");
                    }
                    Ok(Err(why)) => warn!(leader, why = why.message(), "leadership was refused"),
                    Err(_) => warn!(leader, why = "no reply", "leadership was refused"),
                }
                // The wait for the reply must not count as a pause of the process.
                looked = Instant::now();
            }
            if let Ok(Err(_)) = timeout(LOOK_INTERVAL, changes.changed()).await
                && !handle.status().shutting_down
            {
                return;
            }
        }
    }
}
