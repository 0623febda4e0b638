//! The state that all tasks of a lab share.

use super::fault::{Fault, Kind, Ms};
use super::record::Record;
use std::sync::{Mutex, MutexGuard};
use std::time::{Instant, SystemTime};
use tokio::sync::watch;

pub struct Stage {
    began: Instant,
    /// The number of members.
    pub size: usize,
    /// The number of those that vote. They come first, and the others are replicas.
    pub voters: usize,
    /// A schedule causes the faults, and no user.
    pub is_scheduled: bool,
    pub active: watch::Sender<Vec<Fault>>,
    /// Whether the proxy accepts connections for each member.
    pub listening: watch::Sender<Vec<bool>>,
    record: Mutex<Record>,
}

impl Stage {
    pub fn new(voters: usize, replicas: usize, is_scheduled: bool) -> Self {
        let size = voters + replicas;
        let record = Record {
            began: Some(SystemTime::now()),
            ids: vec![0; size],
            lanes: vec![Vec::new(); size],
            requests: vec![0; size],
            ..Record::default()
        };
        Self {
            began: Instant::now(),
            size,
            voters,
            is_scheduled,
            active: watch::Sender::new(Vec::new()),
            listening: watch::Sender::new(vec![false; size]),
            record: Mutex::new(record),
        }
    }

    pub fn now(&self) -> Ms {
        self.began.elapsed().as_millis() as Ms
    }

    pub fn record(&self) -> MutexGuard<'_, Record> {
        self.record.lock().expect("nothing panics with this lock")
    }

    pub fn is_active(&self, kind: Kind, member: usize) -> bool {
        self.active.borrow().iter().any(|fault| fault.kind == kind && fault.concerns(member))
    }

    /// Applies `judge` to the record as if the run ended now. A thread does that, because the proxy
    /// must not wait.
    pub async fn review<T: Send + 'static>(
        &self,
        judge: impl FnOnce(&Record) -> T + Send + 'static,
    ) -> T {
        let mut record = self.record().clone();
        record.close(self.now());
        let judging = tokio::task::spawn_blocking(move || judge(&record));
        judging.await.expect("the judge does not panic")
    }
}
