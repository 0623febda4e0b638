//! The state that all tasks of a lab share.

use super::fault::{self, Fault, Hop, Kind, Ms};
use super::record::Record;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::watch;

pub struct Stage {
    began: Instant,
    /// The number of members.
    pub size: usize,
    /// The number of voting members. They have the lowest indexes, and the rest are replicas.
    pub voters: usize,
    /// Whether this is `lab run`. It uses longer timeouts, because it runs unattended and possibly
    /// on a busy CI runner.
    pub is_scheduled: bool,
    /// The host name of each instance, if a probe URL gives each instance its own host. Otherwise
    /// empty.
    pub hosts: Vec<String>,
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
            hosts: Vec::new(),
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

    /// Waits until `holds` is true of the active faults.
    pub async fn until_faults(&self, holds: impl Fn(&[Fault]) -> bool) {
        drop(self.active.subscribe().wait_for(|active| holds(active)).await);
    }

    /// The delay on `hop` for a connection from `process`, or `None` if a fault blocks it.
    pub fn passage(&self, active: &[Fault], hop: Hop, process: Option<usize>) -> Option<Duration> {
        let cuts_off = |fault: &Fault| {
            fault.kind == Kind::CutOff
                && process.is_some_and(|at| self.record().processes[at].instance == fault.instance)
        };
        fault::passage(active, hop, self.voters).filter(|_| !active.iter().any(cuts_off))
    }

    /// Applies `judge` to a copy of the record, as if the run ended now. Runs on a blocking thread,
    /// so that the proxy is not delayed.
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
