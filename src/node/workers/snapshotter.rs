//! The snapshot writer: writes the state as of one revision to disk while later writes continue.
//!
//! [`Saving`] writes one snapshot, chunk by chunk; [`Snapshotter::run`] is the thread that calls it
//! in the real node, and the simulator calls it in simulated time.
//!
//! The store is multi-version, so its state at a revision stays readable while that revision is
//! pinned: the export holds the store's lock for one chunk at a time, and no write waits for the
//! disk. The file takes effect once the log refers to it, so the log writer performs the last step.

use std::sync::mpsc::{Receiver, Sender};
use std::sync::{Arc, RwLock};
use std::thread;
use std::time::Instant;

use tokio::sync::mpsc;
use tracing::{info, warn};

use crate::kv::{self, Machine, SnapshotCursor};
use crate::node::client::reply::ReplyChannels;
use crate::node::event::Event;
use crate::raft::SnapshotMeta;
use crate::storage::{self, Disk, SnapshotStore, SnapshotWriter};
use crate::telemetry::condition_log::{ConditionLog, Line};
use crate::telemetry::metrics::Metrics;

use super::throttle::{Demand, STEP_BYTES, Throttle, Urgency};
use super::{persister, snapshot_stream};

/// One snapshot to write.
#[derive(Debug)]
pub struct Job {
    /// The snapshot's last entry and configuration.
    pub meta: SnapshotMeta,
    /// Reads the store as of the snapshot's last entry, and protects that state from compaction.
    pub cursor: SnapshotCursor,
}

/// A snapshot that is being written. If it is dropped before its end, its file is deleted.
pub struct Saving<D: Disk> {
    cursor: SnapshotCursor,
    writer: SnapshotWriter<D>,
}

impl<D: Disk> Saving<D> {
    /// Begins the file, after removing unneeded received snapshots to free space.
    ///
    /// # Errors
    ///
    /// When the disk fails or is full. Only this snapshot is affected.
    pub fn begin(job: Job, snapshots: &SnapshotStore<D>) -> Result<Self, Error> {
        snapshots.remove_ignored(job.meta.last.index)?;
        Ok(Self { writer: snapshots.create(&job.meta)?, cursor: job.cursor })
    }

    /// Writes the next chunk of the state of `machine`; false when there is none.
    ///
    /// # Errors
    ///
    /// Fails if the disk fails or is full, or if a received snapshot has replaced the state.
    pub fn write(&mut self, machine: &RwLock<Machine>) -> Result<bool, Error> {
        let Some(chunk) = snapshot_stream::next_chunk(machine, &mut self.cursor)? else {
            return Ok(false);
        };
        self.writer.write(&snapshot_stream::head(&chunk))?;
        self.writer.write(&chunk)?;
        Ok(true)
    }

    /// Completes the file and makes it durable, so that the log writer may refer to it. Returns its
    /// length.
    pub fn finish(self) -> Result<u64, Error> {
        // Unpin the history before the sync, which may take seconds.
        drop(self.cursor);
        Ok(self.writer.finish()?.bytes)
    }
}

/// The inputs of the snapshot writer.
pub(crate) struct Snapshotter<D: Disk> {
    /// The state machine.
    pub(crate) machine: Arc<RwLock<Machine>>,
    /// Where snapshots are kept.
    pub(crate) snapshots: SnapshotStore<D>,
    /// The log writer, which records a finished snapshot.
    pub(crate) persister: Sender<persister::Job<D>>,
    /// The channel for events to the driver.
    pub(crate) done: mpsc::Sender<Event<ReplyChannels>>,
    /// Records the count and the duration of snapshots.
    pub(crate) metrics: Arc<Metrics>,
    /// The client load, by which snapshot writing is throttled.
    pub(crate) demand: Demand,
}

impl<D: Disk> Snapshotter<D> {
    /// Runs until the senders of `jobs` are dropped. A failed snapshot is reported but is not
    /// fatal: the log still holds everything, and the disk may have free space again later.
    pub(crate) fn run(self, jobs: &Receiver<Job>) {
        let (mut is_urgent, mut failures) = (false, ConditionLog::default());
        while let Ok(job) = jobs.recv() {
            let (meta, began) = (job.meta.clone(), Instant::now());
            let written = self.write(job, is_urgent);
            // If this attempt was aborted for pinning too much history, the next one slows down the
            // writers. Some attempt must succeed, because only a snapshot lets the log shrink.
            is_urgent = matches!(written, Err(Error::Export(kv::SnapshotError::HistoryFreed)));
            let next = match written {
                Ok(bytes) => {
                    let took_ms = began.elapsed().as_millis() as u64;
                    info!(
                        last_index = meta.last.index.0,
                        last_term = meta.last.term.0,
                        bytes,
                        took_ms,
                        "snapshot written"
                    );
                    self.metrics.snapshots_saved.inc();
                    self.metrics.snapshot_save_seconds.observe(began.elapsed().as_secs_f64());
                    self.persister.send(persister::Job::Release(meta)).is_ok()
                }
                Err(error) => {
                    if failures.observe(true, Instant::now()) == Some(Line::Holds) {
                        let last_index = meta.last.index.0;
                        warn!(last_index, %error, "could not write a snapshot to disk; will retry");
                    }
                    self.done.blocking_send(Event::SnapshotFailed).is_ok()
                }
            };
            if !next {
                return;
            }
        }
    }

    fn write(&self, job: Job, is_urgent: bool) -> Result<u64, Error> {
        let urgency = is_urgent.then(|| Urgency::new(&self.demand));
        let mut saving = Saving::begin(job, &self.snapshots)?;
        let mut throttle = Throttle::new(&self.demand);
        while !self.done.is_closed() {
            let began = Instant::now();
            for _ in 0..STEP_BYTES / snapshot_stream::CHUNK_BYTES {
                if !saving.write(&self.machine)? {
                    drop(urgency);
                    return saving.finish();
                }
            }
            let pause = throttle.step(STEP_BYTES, began.elapsed());
            match &urgency {
                Some(urgency) => urgency.step(STEP_BYTES),
                None => thread::sleep(pause.unwrap_or_default()),
            }
            saving.writer.set_sync_interval(throttle.sync_interval_bytes());
        }
        Err(Error::Ending)
    }
}

/// Why a snapshot was not written.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The disk failed.
    #[error(transparent)]
    Storage(#[from] storage::Error),
    /// The node is stopping.
    #[error("the node is stopping")]
    Ending,
    /// The export of the state failed.
    #[error(transparent)]
    Export(#[from] kv::SnapshotError),
}
