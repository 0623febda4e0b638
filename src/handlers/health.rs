//! Notifies the streams of clients when the health of this member changes, and when it shuts down.
//!
//! Clients may have tens of thousands of such streams. To wake a task of another thread costs a
//! system call, so the driver must not wake each stream. It wakes only the task here, which runs on
//! the same threads as the streams and wakes them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::time::timeout_at;

use crate::node::{Handle, NoStore, Status};
use crate::os::timer::next_multiple;

/// How often the monitor checks whether the event loop of the node hangs.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A stream that requires a leader ends if there was none for this long. etcd waits for three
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

    /// Follows the member until it has ended. To be spawned.
    pub async fn run(self) {
        let mut statuses = self.0.handle.watch_status();
        let mut led = Instant::now();
        loop {
            self.look();
            self.look_for_leader(&mut led);
            // A driver that hangs publishes no status.
            let next = timeout_at(next_multiple(POLL_INTERVAL), statuses.changed()).await;
            if let Ok(Err(_)) = next {
                return self.set_stopping();
            }
        }
    }

    /// The current status, updated whenever the result of a health check changes, and when a leader
    /// is found or lost.
    pub fn changes(&self) -> watch::Receiver<Arc<Status>> {
        self.look();
        self.0.health.subscribe()
    }

    pub(super) fn set_stopping(&self) {
        self.0.stopping.send_replace(true);
    }

    /// Becomes true when the member stops, after its leadership transfer.
    pub fn stopping(&self) -> watch::Receiver<bool> {
        self.0.stopping.subscribe()
    }

    /// Becomes true when the member has had no leader for long enough to end streams that require
    /// one.
    pub fn leaderless(&self) -> watch::Receiver<bool> {
        self.0.leaderless.subscribe()
    }

    fn look_for_leader(&self, led: &mut Instant) {
        let is_leaderless = is_leaderless(&self.0.handle.status(), led);
        let is_news = |told: &mut bool| std::mem::replace(told, is_leaderless) != is_leaderless;
        self.0.leaderless.send_if_modified(is_news);
    }

    fn look(&self) {
        let Shared { handle, health, .. } = &*self.0;
        let results = |status: &Status| {
            let has_leader = status.leader.is_some();
            (status.alive, status.ready, status.leader_confirmed, status.shutting_down, has_leader)
        };
        health.send_if_modified(|told| {
            let status = handle.status();
            let is_news = results(&status) != results(told);
            if is_news {
                *told = status;
            }
            is_news
        });
    }
}

/// Whether streams that require a leader end. `led` is the last time at which there was one.
pub(super) fn is_leaderless(status: &Status, led: &mut Instant) -> bool {
    if status.leader.is_some() {
        *led = Instant::now();
    }
    led.elapsed() > NO_LEADER_MAX
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::Term;

    #[test]
    fn health_streams_wake_only_for_their_service() {
        let (handle, ends) = Handle::for_tests(Arc::default(), vec![]);
        let monitor = HealthMonitor::new(handle.without_store());
        let (mut changes, stopping) = (monitor.changes(), monitor.stopping());
        let mut wakes = |change: fn(&mut Status)| {
            ends.status.send_modify(|status| change(Arc::make_mut(status)));
            monitor.look();
            let is_woken = changes.has_changed().expect("it is open");
            changes.mark_unchanged();
            (is_woken, stopping.has_changed().expect("it is open"))
        };
        assert_eq!(wakes(|status| status.term = Term(6)), (false, false));
        assert_eq!(wakes(|status| status.ready = false), (true, false));
        assert_eq!(wakes(|status| status.shutting_down = true), (true, false));
        monitor.set_stopping();
        assert_eq!(wakes(|_| ()), (false, true));
    }
}
