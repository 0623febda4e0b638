//! The log writer and the applier, each with the driver's handle for it.
//!
//! All four are production code. The driver's handle does small work itself while the worker is
//! idle. The simulator decides whether it is idle, by holding the worker's lock.

use std::sync::mpsc::{self as thread_channel, Receiver};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use raft_node::node::Event;
use raft_node::node::client::reply_batcher::ReplyBatch;
use raft_node::node::workers::applier::{self, Applier, ApplierHandle};
use raft_node::node::workers::persister::{self, Persister, WalHandle};
use raft_node::raft::{Persist, PersistSeq};
use raft_node::storage::testing::SimDisk;
use raft_node::telemetry::metrics::Metrics;
use tokio::sync::mpsc::{self, UnboundedReceiver};

use crate::member::process::CallId;

/// The log writer.
pub struct LogWriter {
    persister: Arc<Mutex<Persister<SimDisk>>>,
    handle: WalHandle<SimDisk>,
    jobs: Receiver<persister::Job<SimDisk>>,
}

impl LogWriter {
    /// An idle log writer.
    pub fn new(persister: Persister<SimDisk>, metrics: Arc<Metrics>) -> Self {
        let persister = Arc::new(Mutex::new(persister));
        let (to_thread, jobs) = thread_channel::channel();
        let handle = WalHandle::new(Arc::clone(&persister), to_thread, metrics);
        Self { persister, handle, jobs }
    }

    /// Locks the log writer, as its thread does while it works.
    pub fn lock(&self) -> MutexGuard<'_, Persister<SimDisk>> {
        lock(&self.persister)
    }

    /// Submits a batch of the driver, which blocks only if `may_wait`. The last sync took
    /// `last_sync`. Returns the number of the batch if it is durable already.
    pub fn submit(
        &mut self,
        batch: Persist,
        may_wait: bool,
        last_sync: Duration,
        is_busy: bool,
    ) -> Option<PersistSeq> {
        lock(&self.persister).synced_in(last_sync);
        let works = is_busy.then(|| lock(&self.persister));
        let written = self.handle.submit(batch, may_wait);
        drop(works);
        written
    }

    /// The driver has heard that every batch up to `seq` is durable.
    pub fn done(&mut self, seq: PersistSeq) {
        self.handle.done(seq);
    }

    /// The driver counts a tick.
    pub fn tick(&mut self) {
        self.handle.tick();
    }

    /// What the driver has handed over.
    pub fn jobs(&self) -> impl Iterator<Item = persister::Job<SimDisk>> {
        self.jobs.try_iter()
    }
}

/// The owner of the state machine.
pub struct StateOwner {
    applier: Arc<Mutex<Applier<SimDisk>>>,
    handle: ApplierHandle<SimDisk, CallId>,
    jobs: Receiver<applier::Job<CallId>>,
    replies: UnboundedReceiver<ReplyBatch<CallId>>,
}

impl StateOwner {
    /// An idle applier.
    pub fn new(applier: Applier<SimDisk>) -> Self {
        let applier = Arc::new(Mutex::new(applier));
        let (to_thread, jobs) = thread_channel::channel();
        let (to_callers, replies) = mpsc::unbounded_channel();
        let handle = ApplierHandle::new(Arc::clone(&applier), to_thread, to_callers);
        Self { applier, handle, jobs, replies }
    }

    /// Locks the applier, as its thread does while it works.
    pub fn lock(&self) -> MutexGuard<'_, Applier<SimDisk>> {
        lock(&self.applier)
    }

    /// Submits a job of the driver. Returns its outcome if it is done already.
    pub fn submit(&mut self, job: applier::Job<CallId>, is_busy: bool) -> Option<Event<CallId>> {
        let works = is_busy.then(|| lock(&self.applier));
        let done = self.handle.submit(job);
        drop(works);
        done
    }

    /// The driver has heard that a job is done.
    pub fn done(&mut self) {
        self.handle.job_done();
    }

    /// The next job that the driver has handed over.
    pub fn next_job(&self) -> Option<applier::Job<CallId>> {
        self.jobs.try_recv().ok()
    }

    /// The outcomes of commands that the driver's end has applied.
    pub fn replies(&mut self) -> ReplyBatch<CallId> {
        self.replies.try_recv().unwrap_or_default()
    }
}

fn lock<T>(part: &Mutex<T>) -> MutexGuard<'_, T> {
    part.lock().expect("nothing panics with the lock held")
}
