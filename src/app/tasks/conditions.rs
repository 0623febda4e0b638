//! Polls what no event announces: the member's conditions, such as an overdue task, and the time at
//! which the store reached each revision.
//!
//! This task also logs a hung disk, because the driver may be the thread that hangs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use tracing::{info, warn};

use crate::handlers::Server;
use crate::net::tls::Port;
use crate::node::status::conditions::Conditions;
use crate::node::{Obstacle, Status, clock};
use crate::os::timer::sleep_aligned;
use crate::start::security::Security;
use crate::telemetry::condition_log::{ConditionLog, Line};
use crate::telemetry::metrics::{ArchiveReport, Metrics, Task, TaskMetrics};
use crate::transport::{PeerCalls, PeerCounts};

const INTERVAL: Duration = Duration::from_secs(1);

/// How long the TLS files on disk may differ from those in use. A renewal replaces several files,
/// which do not fit each other meanwhile.
const TLS_RELOAD_LIMIT: Duration = Duration::from_secs(30);

/// How long a peer may be connected only by its own dial before that is reported. A restarted
/// peer's name needs some seconds to resolve.
const UNDIALLED_LIMIT: Duration = Duration::from_secs(5);

pub(crate) async fn record(
    server: Server,
    metrics: Arc<Metrics>,
    security: Security,
    calls: Arc<OnceLock<PeerCalls>>,
) {
    let handle = server.handle();
    let (mut logs, mut verified_ms) = (Logs::default(), None);
    let mut undialled = Undialled::default();
    loop {
        let (status, now) = (handle.status(), Instant::now());
        // Record no times while the member catches up: old revisions would get the current time.
        if status.applied_at_start {
            let revision = handle.figures().revision();
            server.revision_times().note(clock::unix_ms(), revision);
        }
        if let Some(confirmed_at) = security.ports().map(|(_, port)| port.confirmed_at()).min() {
            metrics.tasks.succeeded_ago(Task::TlsReload, now - confirmed_at, TLS_RELOAD_LIMIT);
        }
        let archive = metrics.archive.report().map(|mut report| {
            report.error = report.error.as_ref().map(Conditions::excerpt);
            report
        });
        if let Some(archive) = &archive {
            let is_new = verified_ms.replace(archive.verified_ms) != Some(archive.verified_ms);
            // Only a leader verifies the archive, so any other member has nothing to do.
            if is_new || !status.leader_confirmed {
                metrics.tasks.succeeded(Task::ArchiveVerification, verification_limit(archive));
            }
        }
        logs.obstacles(&status, now);
        let overdue_tasks = logs.overdue_tasks(&metrics.tasks, now);
        let snapshot_bytes = calls.get().map_or(0, PeerCalls::snapshot_bytes);
        let undialled_peers =
            undialled.observe(&calls.get().map_or_default(PeerCalls::counts), now);
        {
            let mut conditions = handle.conditions();
            note_expiries(&mut conditions, &security);
            conditions.expire(clock::unix_ms());
            conditions.disk_damaged = metrics.disk_damages.get() > 0;
            conditions.overdue_tasks = overdue_tasks;
            conditions.archive = archive;
            conditions.snapshot_bytes = snapshot_bytes;
            conditions.undialled_peers = undialled_peers;
        }
        sleep_aligned(INTERVAL).await;
    }
}

fn note_expiries(conditions: &mut Conditions, security: &Security) {
    fn by_port<T>(security: &Security, of: impl Fn(&Port) -> Option<T>) -> BTreeMap<String, T> {
        security.ports().filter_map(|(name, port)| Some((name.to_owned(), of(port)?))).collect()
    }
    let expiring_ca = |port: &Port| port.expiring_ca().as_ref().map(Conditions::excerpt);
    conditions.certificates = by_port(security, Port::expires_s);
    conditions.expiring_cas = by_port(security, expiring_ca);
    conditions.revocation_lists = by_port(security, Port::revocations_expire_s);
}

/// Two verification intervals, plus the time by which uploads may lag. A new leader waits for part
/// of that time before it verifies.
fn verification_limit(archive: &ArchiveReport) -> Duration {
    Duration::from_millis(2 * archive.verify_interval_ms + archive.lag_limit_ms())
}

/// Since when each peer has been connected only by its own dial.
#[derive(Default)]
struct Undialled(BTreeMap<u64, Instant>);

impl Undialled {
    /// Returns the value for [`Conditions::undialled_peers`].
    fn observe(&mut self, peers: &[PeerCounts], now: Instant) -> BTreeSet<u64> {
        let ids = peers.iter().filter(|peer| peer.reached && !peer.connected);
        let since = |id| (id, self.0.get(&id).copied().unwrap_or(now));
        self.0 = ids.map(|peer| since(peer.id.get())).collect();
        let lasting = self.0.iter().filter(|(_, since)| now - **since >= UNDIALLED_LIMIT);
        lasting.map(|(id, _)| *id).collect()
    }
}

/// What was logged about each condition.
#[derive(Default)]
struct Logs {
    disk_hung: ConditionLog,
    commit_stalled: ConditionLog,
    behind: ConditionLog,
    tasks: BTreeMap<Task, ConditionLog>,
}

impl Logs {
    fn obstacles(&mut self, status: &Status, now: Instant) {
        match self.disk_hung.observe(status.disk_hung, now) {
            Some(Line::Holds) => warn!(
                "the disk takes no writes, so this member is not ready and counts in no quorum: \
                 check whether its volume is frozen, full, detached or read-only"
            ),
            Some(Line::Ended) => info!("the disk takes writes again"),
            None => {}
        }
        match self.commit_stalled.observe(status.commit_stalled, now) {
            Some(Line::Holds) => warn!(
                "nothing is committed although there is a leader, so this member is not ready: \
                 run `raft-node doctor`"
            ),
            Some(Line::Ended) if status.leader.is_some() => info!("entries are committed again"),
            Some(Line::Ended) | None => {}
        }
        match self.behind.observe(status.obstacle() == Some(Obstacle::Behind), now) {
            Some(Line::Holds) => warn!(
                "this member is behind the leader by more than the request timeout, so it is not \
                 ready: check its disk and CPU, and that large packets reach it"
            ),
            Some(Line::Ended) if status.is_ready() => info!("this member has caught up"),
            Some(Line::Ended) | None => {}
        }
    }

    /// Judges and logs all tasks. Returns the value for [`Conditions::overdue_tasks`].
    fn overdue_tasks(&mut self, tasks: &TaskMetrics, now: Instant) -> BTreeMap<String, u64> {
        let judge = |task: Task| {
            let age_s = tasks.judge(task, now).map(|age| age.as_secs());
            let line = self.tasks.entry(task).or_default().observe(age_s.is_some(), now);
            let task = task.name();
            match line {
                Some(Line::Holds) => {
                    warn!(task, age_s, "a periodic task is overdue: run `raft-node doctor`");
                }
                Some(Line::Ended) => info!(task, "a periodic task is no longer overdue"),
                None => {}
            }
            Some((task.to_owned(), age_s?))
        };
        Task::ALL.into_iter().filter_map(judge).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::NodeId;

    #[test]
    fn peer_is_reported_once_only_its_own_dial_has_worked_for_five_seconds() {
        let (mut undialled, began) = (Undialled::default(), Instant::now());
        for (second, connected, reached, is_reported, case) in [
            (0, false, false, false, "the peer is down"),
            (10, false, true, false, "the peer has just dialled"),
            (14, false, true, false, "its name may not resolve yet"),
            (15, false, true, true, "the own dial keeps failing"),
            (16, true, true, false, "the own dial has worked"),
            (17, false, true, false, "the wait begins anew"),
        ] {
            let peer = PeerCounts {
                id: NodeId::new(3).expect("positive"),
                connected,
                reached,
                last_contact: None,
                sent_bytes: 0,
                received_bytes: 0,
                send_failures: 0,
                losses: 0,
            };
            let reported = undialled.observe(&[peer], began + Duration::from_secs(second));
            assert_eq!(reported.contains(&3), is_reported, "{case}");
        }
    }
}
