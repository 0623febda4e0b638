//! Carries out the leadership transfers that [`node::priority`](crate::node::priority) decides on.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::config::Config;
use crate::net::backoff::Backoff;
use crate::node::priority::{self, Observation, Preference, Rank, Voter};
use crate::node::status::conditions::Conditions;
use crate::node::{Handle, Status};
use crate::proto::CONDITIONS_KEY;
use crate::raft::{NodeId, Role};
use crate::telemetry::log_detail::detail;
use crate::transport::PeerCalls;

mod fault_count;

use fault_count::FaultCount;

/// The maximum interval between status checks.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The longest wait for the reply of a member.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The initial backoff after a failed leadership transfer. Each failed attempt blocks writes for an
/// election timeout.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_mins(1);

/// Starts the task that acts on this member's leadership priority. With priority 0, the task gives
/// leadership away. With a raised priority, it requests leadership.
pub(crate) fn start(
    runtime: &Runtime,
    config: &Config,
    handle: &Handle,
    calls: &Arc<OnceLock<PeerCalls>>,
) {
    let voters = Voters { handle: handle.clone(), calls: Arc::clone(calls) };
    let priority = handle.leadership().rank().priority;
    if priority.yields_leadership() {
        runtime.spawn(transfer_leadership(
            voters,
            Duration::from_millis(config.election_timeout_min_ms),
        ));
    } else if priority.asks() {
        let faults = FaultCount::open(&config.data_dir);
        let election_timeout_max = Duration::from_millis(config.election_timeout_max_ms);
        let preference = Preference::new(election_timeout_max, faults.get());
        runtime.spawn(request_leadership_when_due(voters, preference, faults));
    }
}

/// A client for calls to the other voters.
struct Voters {
    handle: Handle,
    calls: Arc<OnceLock<PeerCalls>>,
}

impl Voters {
    /// Fetches the readiness and leadership rank of the other voters. Skips voters that have not
    /// been heard from within `silence_max`, so that a dead voter causes no delay.
    async fn poll(&self, silence_max: Duration) -> Vec<Voter> {
        let Some(calls) = self.calls.get() else { return Vec::new() };
        let voters = self.handle.membership().voters;
        let heard = calls.counts().into_iter().filter(|peer| {
            let is_heard = peer.last_contact.is_some_and(|silence| silence < silence_max);
            voters.contains(&peer.id) && peer.reached && is_heard
        });
        let polls = heard.map(async |peer| {
            let report = timeout(REQUEST_TIMEOUT, calls.report(peer.id, u64::MAX));
            let (metadata, report, _) = report.await.ok()?.ok()?.into_parts();
            let json = metadata.get_bin(CONDITIONS_KEY).and_then(|json| json.to_bytes().ok());
            let conditions = json.and_then(|json| serde_json::from_slice::<Conditions>(&json).ok());
            let rank = conditions.unwrap_or_default().rank;
            Some(Voter { id: peer.id, is_ready: report.ready, rank })
        });
        join_all(polls).await.into_iter().flatten().collect()
    }

    async fn request_leadership(&self, leader: NodeId) {
        let Some(calls) = self.calls.get() else { return };
        info!("this member is the preferred leader, and asks for leadership");
        let outcome = timeout(REQUEST_TIMEOUT, calls.request_leadership(leader)).await;
        let leader = leader.get();
        match outcome {
            Ok(Ok(())) => detail!(leader, "leadership was transferred to this preferred leader"),
            Ok(Err(why)) => warn!(leader, why = why.message(), "the request for leadership failed"),
            Err(_) => warn!(leader, why = "no reply", "the request for leadership failed"),
        }
    }
}

/// Gives leadership away whenever this member has it.
async fn transfer_leadership(voters: Voters, election_timeout_min: Duration) {
    let handle = &voters.handle;
    let mut changes = handle.watch_status();
    let leads = |status: &Arc<Status>| status.role == Role::Leader && !status.shutting_down;
    while changes.wait_for(leads).await.is_ok() {
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        let mut pause = Duration::ZERO;
        while leads(&handle.status()) {
            // Poll the other voters often, to notice soon when one returns. Unlike a leadership
            // transfer, a poll does not block writes.
            pause = (2 * pause).clamp(POLL_INTERVAL, RETRY_MIN);
            if let Some(to) = priority::successor(&voters.poll(election_timeout_min).await) {
                info!(to = to.get(), "this member has priority 0, and transfers leadership");
                if let Err(why) = handle.transfer_leadership(Some(to)).await {
                    warn!(to = to.get(), %why, "the leadership transfer failed");
                    pause = backoff.wait();
                }
            }
            tokio::select! {
                () = sleep(pause) => {}
                ended = changes.wait_for(|status| !leads(status)) => if ended.is_err() { return },
            }
        }
    }
}

/// Requests leadership for this member whenever `preference` says that a request is due. Ends when
/// the member stops.
async fn request_leadership_when_due(
    voters: Voters,
    mut preference: Preference,
    mut faults: FaultCount,
) {
    let handle = &voters.handle;
    let leadership = handle.leadership();
    let priority = leadership.rank().priority;
    let mut changes = handle.watch_status();
    let mut observed_at = Instant::now();
    loop {
        let (status, now) = (handle.status(), Instant::now());
        if status.shutting_down || status.removed {
            return faults.clear();
        }
        let is_due = preference.observe(Observation {
            elapsed: now - std::mem::replace(&mut observed_at, now),
            term: status.term,
            leads: status.leader_confirmed,
            is_ready: status.is_ready() && !status.disk_stalled && !status.learner,
            transfers: leadership.transfers(),
            was_outranked: leadership.was_outranked(),
        });
        let mut asked = None;
        if let Some(leader) = status.leader.filter(|_| is_due) {
            let others = voters.poll(Duration::MAX).await;
            if priority::may_ask(status.node_id, priority, leader, &others) {
                asked = Some(leader);
            } else {
                preference.defer();
            }
        }
        leadership.set_awaited(preference.is_waiting() && !status.replica);
        let is_backing_off = preference.is_backing_off();
        let has_yielded = preference.has_yielded();
        leadership.set_rank(Rank { priority, is_backing_off, has_yielded });
        faults.set(preference.faults_after_crash()).await;
        if let Some(leader) = asked {
            voters.request_leadership(leader).await;
        }
        if is_due {
            // Restart the timer, so that the wait for replies is not mistaken for a process pause.
            observed_at = Instant::now();
        }
        if let Ok(Err(_)) = timeout(POLL_INTERVAL, changes.changed()).await
            && !handle.status().shutting_down
        {
            return;
        }
    }
}
