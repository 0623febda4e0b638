//! The driver's side of the log writer. It passes batches to the writer's thread, or lets the
//! driver's own thread write them.

use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tracing::warn;

use crate::os::sync::MutexExt;
use crate::raft::{Entry, EntryId, Persist, PersistSeq};
use crate::storage::Disk;
use crate::telemetry::metrics::Metrics;

use super::{Job, Persister};

/// Maximum number of entries, and of bytes, in a batch that is written inline.
pub(super) const INLINE_MAX: usize = 128;
const INLINE_BYTES_MAX: usize = 64 << 10;

/// Nothing is written inline if the last sync took longer than this.
pub(super) const QUICK: Duration = Duration::from_millis(3);

/// The driver's handle to the log writer. The simulator uses it too.
pub struct WalHandle<D: Disk> {
    writer: Arc<Writer<D>>,
    /// The last batch that was submitted, until it is durable.
    pending: Option<PersistSeq>,
    /// While an inline write is in progress: the later jobs, which must not overtake it.
    postponed: Option<Vec<Job<D>>>,
    /// Ticks since the last inline write. `None` once the log writer's thread has work.
    ticks_since_inline_write: Option<u32>,
}

struct Writer<D: Disk> {
    persister: Arc<Mutex<Persister<D>>>,
    jobs: Sender<Job<D>>,
    metrics: Arc<Metrics>,
}

/// A small batch that the driver's thread writes itself.
#[must_use]
pub struct InlineWrite<D: Disk> {
    writer: Arc<Writer<D>>,
    persist: Persist,
}

impl<D: Disk> WalHandle<D> {
    /// Creates a handle to the log writer's thread. That thread must [`run`](super::run) with the
    /// same `persister`, and receive from `jobs`.
    pub fn new(
        persister: Arc<Mutex<Persister<D>>>,
        jobs: Sender<Job<D>>,
        metrics: Arc<Metrics>,
    ) -> Self {
        let writer = Arc::new(Writer { persister, jobs, metrics });
        Self { writer, pending: None, postponed: None, ticks_since_inline_write: None }
    }

    /// Begins to make `persist` durable. If the caller `may_wait` and the disk is quick, the caller
    /// must run the returned write. Otherwise the log writer's thread writes, and reports to the
    /// driver.
    pub fn submit(&mut self, persist: Persist, may_wait: bool) -> Option<InlineWrite<D>> {
        let is_idle = self.pending.replace(persist.seq).is_none();
        if may_wait && is_idle && self.is_quick(&persist) {
            self.postponed = Some(Vec::new());
            self.ticks_since_inline_write = Some(0);
            return Some(InlineWrite { writer: Arc::clone(&self.writer), persist });
        }
        self.ticks_since_inline_write = None;
        self.send(Job::Write(persist));
        None
    }

    fn is_quick(&self, persist: &Persist) -> bool {
        let bytes = size_bytes(persist);
        let is_small = persist.entries.len() <= INLINE_MAX && bytes <= INLINE_BYTES_MAX;
        is_small
            && persist.snapshot.is_none()
            && self.writer.persister.try_lock().is_ok_and(|persister| {
                persister.last_sync <= QUICK && persister.wal.has_room_for(bytes)
            })
    }

    /// Removes the received snapshot that ends at `last`, which the core has ignored.
    pub fn remove_received(&mut self, last: EntryId) {
        self.send(Job::RemoveReceived(last));
    }

    /// Sends [`Job::LogIdle`] once a whole tick has passed since the last inline write.
    pub fn tick(&mut self) {
        match self.ticks_since_inline_write {
            None => {}
            Some(0) => self.ticks_since_inline_write = Some(1),
            Some(_) => {
                self.ticks_since_inline_write = None;
                self.send(Job::LogIdle);
            }
        }
    }

    fn send(&mut self, job: Job<D>) {
        match &mut self.postponed {
            Some(postponed) => postponed.push(job),
            None => self.writer.send(job),
        }
    }

    /// Records that every batch up to `seq` is durable, whichever thread has written it.
    pub fn done(&mut self, seq: PersistSeq) {
        self.pending = self.pending.filter(|pending| *pending > seq);
        for job in self.postponed.take().into_iter().flatten() {
            self.writer.send(job);
        }
    }
}

impl<D: Disk> Writer<D> {
    fn send(&self, job: Job<D>) {
        // The send fails only if the thread has exited, so the process is ending anyway.
        if self.jobs.send(job).is_err() {
            warn!("cannot pass work to the log writer, because its thread has stopped");
        }
    }
}

impl<D: Disk> InlineWrite<D> {
    /// Writes and syncs the batch, and returns its number. After an error, returns `None` and
    /// passes the batch to the log writer's thread, which reports the error.
    pub fn run(self) -> Option<PersistSeq> {
        let Self { writer, persist } = self;
        let mut persister = writer.persister.locked();
        // Check the room again, because the log writer's thread may have written since.
        if persister.wal.has_room_for(size_bytes(&persist)) {
            let (began, wal) = (Instant::now(), &mut persister.wal);
            match wal.append(persist.hard_state, None, &persist.entries).and_then(|()| wal.sync()) {
                Ok(()) => {
                    let took = began.elapsed();
                    persister.synced_in(took);
                    writer.metrics.observe_wal_fsync(took);
                    return Some(persist.seq);
                }
                Err(error) => persister.failed = Some(error),
            }
        }
        writer.send(Job::Write(persist));
        None
    }
}

fn size_bytes(persist: &Persist) -> usize {
    persist.entries.iter().map(Entry::size_bytes).sum()
}
