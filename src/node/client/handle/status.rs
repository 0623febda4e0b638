//! The member's status for probes, and its report for peers.

use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard};

use tokio::sync::watch;

use crate::node::status::conditions::Conditions;
use crate::node::status::readiness::Circumstances;
use crate::node::status::{MemberReport, Status};
use crate::os::sync::MutexExt;

use super::Handle;

impl<S> Handle<S> {
    /// The latest status, with the facts that the driver does not know.
    pub fn status(&self) -> Arc<Status> {
        let status = Arc::clone(&self.status.borrow());
        // A driver that hangs publishes nothing.
        let is_frozen = !self.watchdog.is_fresh();
        let circumstances = Circumstances {
            is_stale: status.replica && self.is_stale(),
            is_draining: self.is_draining(),
            is_corrupt: self.figures.is_corrupt(status.node_id.get()),
            awaits_authentication: self.awaits_authentication(),
            reaches_ready_voter: self.reaches_ready_voter.load(Ordering::Relaxed),
        };
        if !is_frozen && circumstances == Circumstances::default() {
            return status;
        }
        Arc::new(Status {
            alive: status.alive && !is_frozen,
            leader_confirmed: status.leader_confirmed && !is_frozen,
            circumstances,
            ..(*status).clone()
        })
    }

    /// Records whether the member has a tunnel to a voter that is ready.
    pub(crate) fn set_reaches_ready_voter(&self, reaches: bool) {
        self.reaches_ready_voter.store(reaches, Ordering::Relaxed);
    }

    /// Whether the member serves clients only while authentication is on.
    pub(crate) fn requires_authentication(&self) -> bool {
        self.requires_authentication
    }

    /// Whether the member serves no client now, because authentication is off.
    pub(crate) fn awaits_authentication(&self) -> bool {
        self.requires_authentication && self.auth.revision().is_none()
    }

    /// Subscribes to status changes other than indexes and counts. Do not subscribe per client,
    /// because the driver has to wake every subscriber. A hung driver publishes nothing, so also
    /// poll [`status`](Self::status).
    pub fn watch_status(&self) -> watch::Receiver<Arc<Status>> {
        self.status.clone()
    }

    /// Builds the status report that this member sends to its peers. It never waits for the store's
    /// lock, because it runs on the consensus thread.
    pub fn report(&self) -> MemberReport {
        let (status, level) = (self.status(), self.space.level());
        MemberReport {
            version: crate::version::described(),
            role: status.role.as_str().to_owned(),
            term: status.term,
            commit_index: status.commit,
            applied_index: status.applied,
            uptime: self.created.elapsed(),
            log_bytes: status.log_bytes,
            match_indexes: Arc::clone(&status.match_indexes),
            revision: self.figures.revision(),
            data_bytes: level.sizes.used,
            quota_bytes: level.quota_bytes,
            alive: status.alive,
            ready: status.is_ready(),
            leader_confirmed: status.leader_confirmed,
            shutting_down: status.shutting_down,
            events: self.timeline.events(),
            conditions: Conditions {
                quota: Some(self.space.quota),
                // Zero stands for a disk that was not measured.
                disk_free_bytes: Some(self.space.disk.free_bytes()).filter(|free| *free > 0),
                disk_full: level.is_disk_short,
                disk_stalled: status.disk_stalled,
                disk_hung: status.disk_hung,
                commit_stalled: status.commit_stalled,
                obstacle: status.obstacle().map(|obstacle| obstacle.to_string()),
                lacks_data: status.lacks_data,
                is_intact: status.is_intact,
                halted_before: status.halted_before.map(|index| index.0),
                log: Some(status.term_starts.outline(status.last_index)),
                replica_lag: self.replica_lag(),
                rank: self.leadership.rank(),
                ..self.conditions().clone()
            },
        }
    }

    /// The health details that background tasks record for [`report`](Self::report).
    pub(crate) fn conditions(&self) -> MutexGuard<'_, Conditions> {
        self.conditions.locked()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::RwLock;
    use std::time::Duration;

    use super::*;
    use crate::kv;

    #[test]
    fn status_report_is_available_while_the_store_is_locked() {
        const TIMEOUT: Duration = Duration::from_mins(1);
        let machine = Arc::new(RwLock::new(kv::Machine::new()));
        let (handle, _ends) = Handle::for_tests(Arc::clone(&machine), vec![]);
        let mut applying = machine.write().expect("the lock is not poisoned");
        let put = kv::PutRequest { key: "k".into(), value: "v".into(), ..Default::default() };
        let at = kv::LogPosition { term: 1, index: 1 };
        applying.apply(at, kv::Command::Put(put)).expect("the put is valid");
        applying.compact_step(1);
        let (reply, reported) = std::sync::mpsc::channel();
        std::thread::spawn(move || drop(reply.send(handle.report())));
        let report = reported.recv_timeout(TIMEOUT).expect("a report while the store is locked");
        assert_eq!((report.revision, report.data_bytes), (2, applying.store().size_bytes()));
    }
}
