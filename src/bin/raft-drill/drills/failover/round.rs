//! One round of a drill: causes a fault at the leader, waits for the next leader, ends the fault,
//! and waits until the member has recovered.

use super::report::Round;
use crate::drills::probe::{Impact, Probe};
use crate::shared::cluster::control::{Cluster, Fault};
use crate::shared::cluster::survey;
use crate::shared::output;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Timeout for electing a leader. A cluster that has none by then is stuck.
pub const ELECTION_WAIT_MAX: Duration = Duration::from_secs(30);
/// Timeout for a member's return. Docker may need several probes to report it healthy.
pub const RETURN_TIMEOUT: Duration = Duration::from_secs(90);

/// A fault to inject, and how long to watch its effects.
#[derive(Clone, Copy)]
pub struct Injection {
    /// The fault to inject into the leader.
    pub fault: Fault,
    /// How long the fault lasts once another member leads.
    pub hold: Duration,
    /// How long to watch for an election after the member's return.
    pub settle: Duration,
}

/// Which members one round of a drill involved, and when each of its phases happened.
pub struct Trace {
    /// The leader that had the fault.
    pub member: usize,
    /// The member that was the leader when the fault was healed.
    pub next_leader: usize,
    /// When the fault began.
    pub injected_at: Instant,
    /// The impact on clients, from the injection to the end of the round.
    pub impact: Impact,
}

impl Injection {
    /// Runs one round. The fault is healed even if the round fails. `before_heal` is called with
    /// the faulty member while the fault still lasts.
    pub async fn run(
        self,
        cluster: &Arc<dyn Cluster>,
        probe: &Probe,
        number: u32,
        before_heal: impl AsyncFn(usize),
    ) -> Result<(Round, Trace), StepError> {
        let mut faulty = None;
        let outcome =
            interruptible(self.run_phases(cluster, probe, number, before_heal, &mut faulty)).await;
        if let (Err(_), Some(member)) = (&outcome, faulty) {
            output::progress(&format!("healing {}", cluster.name(member)));
            let _best_effort = heal(cluster, member, self.fault).await;
        }
        outcome
    }

    /// Injects the fault, heals it, and measures the round. Sets `faulty` to the member that the
    /// caller must heal if the round fails or is interrupted.
    async fn run_phases(
        self,
        cluster: &Arc<dyn Cluster>,
        probe: &Probe,
        number: u32,
        before_heal: impl AsyncFn(usize),
        faulty: &mut Option<usize>,
    ) -> Result<(Round, Trace), String> {
        let links = probe.links();
        let everyone = probe.members();
        for member in &everyone {
            survey::await_preference(&links[*member], ELECTION_WAIT_MAX).await?;
        }
        let before = survey::until_steady(links, &everyone, ELECTION_WAIT_MAX).await?;
        probe.all_writing(&everyone, ELECTION_WAIT_MAX).await?;
        let member = before.leader;
        let survivors: Vec<usize> =
            everyone.iter().copied().filter(|other| *other != member).collect();

        let start = probe.mark();
        let injected_at = start.at;
        *faulty = Some(member);
        let injecting = inject(cluster, member, self.fault);
        let electing = survey::until_steady(links, &survivors, ELECTION_WAIT_MAX);
        let (injecting, electing) = tokio::join!(injecting, electing);
        injecting?;
        let after = electing?;
        probe.all_writing(&survivors, ELECTION_WAIT_MAX).await?;
        tokio::time::sleep(self.hold).await;
        before_heal(member).await;
        let held = survey::until_steady(links, &survivors, ELECTION_WAIT_MAX).await?;

        let heal_at = Instant::now();
        heal(cluster, member, self.fault).await?;
        survey::until_back(cluster, links, member, held.leader, RETURN_TIMEOUT).await?;
        let back = heal_at.elapsed();
        probe.all_writing(&everyone, ELECTION_WAIT_MAX).await?;
        *faulty = None;
        tokio::time::sleep(self.settle).await;
        let is_preferred = survey::await_preference(&links[member], RETURN_TIMEOUT).await?;
        let settled = survey::until_steady(links, &everyone, ELECTION_WAIT_MAX).await?;
        let handed_back = is_preferred && held.is_one_transfer_to(member, settled);

        let impact = probe.impact_since(&start).await?;
        let end = impact.until;
        let survivor_gap =
            |member: &usize| probe.longest_gap(&(injected_at..end), Some(*member)).length;
        let round = Round {
            number,
            leader: cluster.name(member),
            next_leader: cluster.name(held.leader),
            gap_ms: ms(probe.longest_gap(&(injected_at..heal_at), None).length),
            return_gap_ms: ms(probe.longest_gap(&(heal_at..end), None).length),
            survivors_gap_ms: ms(survivors.iter().map(survivor_gap).max().unwrap_or_default()),
            own_lag_ms: ms(impact.own_lag),
            failed_writes: impact.failed_writes,
            back_ms: ms(back),
            terms: held.term.saturating_sub(before.term),
            election_while_held: held != after,
            election_on_return: settled != held && !handed_back,
            handed_back,
            stale: impact.stale,
            lost: impact.read_back.lost.count,
            duplicated: impact.read_back.duplicated.count,
            phantom: impact.read_back.phantom.count,
        };
        Ok((round, Trace { member, next_leader: held.leader, injected_at, impact }))
    }
}

/// Why a round or a step of a drill did not finish.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum StepError {
    /// The user pressed Ctrl-C.
    #[error("interrupted")]
    Interrupted,
    #[error("{0}")]
    Failed(String),
}

/// Runs the future `work`, and cancels it if the process is interrupted.
pub async fn interruptible<T>(
    work: impl Future<Output = Result<T, String>>,
) -> Result<T, StepError> {
    tokio::select! {
        outcome = work => outcome.map_err(StepError::Failed),
        _interrupted = tokio::signal::ctrl_c() => Err(StepError::Interrupted),
    }
}

/// Converts to milliseconds, the unit of the reports.
pub fn ms(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

/// Injects the fault on a blocking thread, because `docker stop` may take seconds.
pub async fn inject(cluster: &Arc<dyn Cluster>, member: usize, fault: Fault) -> Result<(), String> {
    let cluster = cluster.clone();
    run_blocking(move || cluster.inject(member, fault)).await
}

/// Heals the fault on a blocking thread.
pub async fn heal(cluster: &Arc<dyn Cluster>, member: usize, fault: Fault) -> Result<(), String> {
    let cluster = cluster.clone();
    run_blocking(move || cluster.heal(member, fault)).await
}

/// Runs `work` on a blocking thread, so that it does not delay the probe's requests.
pub async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    tokio::task::spawn_blocking(work).await.map_err(|stopped| stopped.to_string())?
}
