//! The log writer and the applier, each with the driver's handle for it.
//!
//! Both workers and both handles are production code. A handle does small jobs inline while its
//! worker is idle. The simulator makes a worker appear busy by holding the worker's lock.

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

    /// Submits a batch to the log writer, as the driver does. The batch may be written inline only
    /// if `may_wait` is set. `last_sync` is the duration of the previous sync. Returns the batch's
    /// sequence number if the batch is already durable.
    pub fn submit(
        &mut self,
        batch: Persist,
        may_wait: bool,
        last_sync: Duration,
        is_busy: bool,
    ) -> Option<PersistSeq> {
        lock(&self.persister).synced_in(last_sync);
        let guard = is_busy.then(|| lock(&self.persister));
        let write = self.handle.submit(batch, may_wait);
        drop(guard);
        write?.run().inspect(|seq| self.handle.done(*seq))
    }

    /// Notifies the handle that every batch up to `seq` is durable.
    pub fn done(&mut self, seq: PersistSeq) {
        self.handle.done(seq);
    }

    /// Passes a tick to the handle.
    pub fn tick(&mut self) {
        self.handle.tick();
    }

    /// Drains the jobs that the driver has queued for the log writer.
    pub fn jobs(&self) -> impl Iterator<Item = persister::Job<SimDisk>> {
        self.jobs.try_iter()
    }
}

/// The applier, which owns the state machine, and the driver's handle for it.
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
        let guard = is_busy.then(|| lock(&self.applier));
        let done = self.handle.submit(job);
        drop(guard);
        done
    }

    /// Notifies the driver's handle that the applier has finished a job.
    pub fn done(&mut self) {
        self.handle.job_done();
    }

    /// The next job that the driver has queued for the applier.
    pub fn next_job(&self) -> Option<applier::Job<CallId>> {
        self.jobs.try_recv().ok()
    }

    /// The results of the commands that the handle has applied inline.
    pub fn replies(&mut self) -> ReplyBatch<CallId> {
        self.replies.try_recv().unwrap_or_default()
    }
}

fn lock<T>(part: &Mutex<T>) -> MutexGuard<'_, T> {
    part.lock().expect("the lock is not poisoned")
}
