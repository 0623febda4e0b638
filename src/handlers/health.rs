//! Notifies the streams of clients when the health of this member changes, and when it shuts down.
//!
//! Clients may have tens of thousands of streams. Waking a task on another thread costs a system
//! call, so the driver wakes only the monitor task. The monitor runs on the same threads as the
//! streams, and wakes them in turn.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::time::timeout_at;

use crate::node::{Handle, NoStore, Status};
use crate::os::timer::next_multiple;

/// How often the monitor checks whether the event loop of the node hangs.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A stream that requires a leader ends after this long without a leader. etcd waits for three
/// election timeouts.
const NO_LEADER_MAX: Duration = Duration::from_secs(3);

/// Follows the health of one member. Clones share the state.
#[derive(Clone)]
pub struct HealthMonitor(Arc<Shared>);

struct Shared {
    handle: Handle<NoStore>,
    health: watch::Sender<Arc<Status>>,
    stopping: watch::Sender<bool>,
    leaderless: watch::Sender<bool>,
}

impl HealthMonitor {
    pub(crate) fn new(handle: Handle<NoStore>) -> Self {
        let health = watch::Sender::new(handle.status());
        let (stopping, leaderless) = (watch::Sender::new(false), watch::Sender::new(false));
        Self(Arc::new(Shared { handle, health, stopping, leaderless }))
    }

    /// Monitors the member until it has stopped. Spawn this as a task.
    pub async fn run(self) {
        let mut statuses = self.0.handle.watch_status();
        let mut leader_seen_at = Instant::now();
        loop {
            self.publish_health();
            self.publish_leaderless(&mut leader_seen_at);
            // Also poll on a timer, because a hung driver publishes no status.
            let next = timeout_at(next_multiple(POLL_INTERVAL), statuses.changed()).await;
            if let Ok(Err(_)) = next {
                return self.set_stopping();
            }
        }
    }

    /// The current status, updated whenever the result of a health check changes, and when a leader
    /// is found or lost.
    pub fn changes(&self) -> watch::Receiver<Arc<Status>> {
        self.publish_health();
        self.0.health.subscribe()
    }

    pub(super) fn set_stopping(&self) {
        self.0.stopping.send_replace(true);
    }

    /// Becomes true when the member stops, after its leadership transfer.
    pub fn stopping(&self) -> watch::Receiver<bool> {
        self.0.stopping.subscribe()
    }

    /// Becomes true when no leader has been known for so long that streams requiring a leader end.
    pub(crate) fn leaderless(&self) -> watch::Receiver<bool> {
        self.0.leaderless.subscribe()
    }

    fn publish_leaderless(&self, leader_seen_at: &mut Instant) {
        let is_leaderless = is_leaderless(&self.0.handle.status(), leader_seen_at);
        let has_changed =
            |published: &mut bool| std::mem::replace(published, is_leaderless) != is_leaderless;
        self.0.leaderless.send_if_modified(has_changed);
    }

    fn publish_health(&self) {
        let Shared { handle, health, .. } = &*self.0;
        let results = |status: &Status| {
            let leader = (status.leader.is_some(), status.has_lost_leader);
            (status.alive, status.is_ready(), status.leader_confirmed, status.shutting_down, leader)
        };
        health.send_if_modified(|published| {
            let status = handle.status();
            let has_changed = results(&status) != results(published);
            if has_changed {
                *published = status;
            }
            has_changed
        });
    }
}

/// Whether no leader has been known for [`NO_LEADER_MAX`]. Updates `leader_seen_at` if one is
/// known.
pub(super) fn is_leaderless(status: &Status, leader_seen_at: &mut Instant) -> bool {
    if status.leader.is_some() {
        *leader_seen_at = Instant::now();
    }
    leader_seen_at.elapsed() > NO_LEADER_MAX
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::Term;

    #[test]
    fn health_monitor_wakes_a_subscriber_only_for_the_changes_it_subscribed_to() {
        let (handle, ends) = Handle::for_tests(Arc::default(), vec![]);
        let monitor = HealthMonitor::new(handle.without_store());
        let (mut changes, stopping) = (monitor.changes(), monitor.stopping());
        let mut wakes = |change: fn(&mut Status)| {
            ends.status.send_modify(|status| change(Arc::make_mut(status)));
            monitor.publish_health();
            let is_woken = changes.has_changed().expect("the channel is open");
            changes.mark_unchanged();
            (is_woken, stopping.has_changed().expect("the channel is open"))
        };
        assert_eq!(wakes(|status| status.term = Term(6)), (false, false));
        assert_eq!(wakes(|status| status.disk_hung = true), (true, false));
        assert_eq!(wakes(|status| status.shutting_down = true), (true, false));
        monitor.set_stopping();
        assert_eq!(wakes(|_| ()), (false, true));
    }
}
