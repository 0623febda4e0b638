//! The log writer: it makes batches durable and reports the last one. All batches that wait share
//! one `fdatasync` (group commit).
//!
//! [`Persister`] has one method for each step. [`run`] is the thread that calls them in the real
//! node, and the simulator calls them in simulated time. [`WalHandle`] is the driver's side: on a
//! follower with nothing else to write, the driver syncs a small batch itself while the disk is
//! fast, since the leader waits for that.
//!
//! If the disk has no space for a batch, the batch waits, and all later ones wait behind it. No
//! part of them is written or acknowledged until then. Any other error ends the log writer, and
//! with it the process: after a failed write or sync, the content of the disk is unknown, and a
//! successful retry proves nothing.

use std::collections::VecDeque;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use tracing::warn;

use crate::node::client::reply::ReplyChannels;
use crate::node::event::Event;
use crate::os::sync::MutexExt;
use crate::raft::{Entry, EntryId, Persist, PersistSeq, SnapshotMeta};
use crate::storage::{self, Disk, SnapshotInfo, SnapshotStore, SpareJob, SpareSegment, Wal};
use crate::telemetry::metrics::Metrics;
use crate::testpoints::{Mark, mark, mutate};

use super::disk_space::DiskSpace;

mod handle;
#[cfg(test)]
mod tests;

pub use handle::{InlineWrite, WalHandle};

/// Work for the log writer.
pub enum Job<D: Disk> {
    /// Append and sync this batch.
    Write(Persist),
    /// Record in the log that this snapshot is durable, and recycle the log below it.
    Release(SnapshotMeta),
    /// The core has ignored a received snapshot up to this entry: remove its file.
    RemoveReceived(EntryId),
    /// A preallocated segment, or the error from preallocating it.
    Spare(Result<SpareSegment<D>, storage::Error>),
    /// Wakes the thread to write the durability marker. The driver sends this after its inline
    /// writes have stopped, because the thread does not see those writes.
    LogIdle,
    /// Disk space is short: delete the files that are kept for reuse, and retry the log writes that
    /// wait for space.
    DiskSpaceShort,
    /// Ends the log writer's thread. A closed channel cannot signal this, because that thread and
    /// the preallocation thread keep each other's channels open.
    End,
}

/// Maximum number of batches in one sync. Bounds how long the first of them waits for the last.
pub(crate) const GROUP_MAX: usize = 256;

/// No batch is added to a sync beyond this size: a sync of tens of megabytes would delay the next
/// batch, perhaps a vote, for as long as an election takes.
pub(crate) const GROUP_BYTES_MAX: usize = 4 << 20;

/// The retry delay after a failed segment preallocation.
const SPARE_RETRY: Duration = Duration::from_secs(2);

/// How often the free space on the disk is checked.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The durability marker is written after the log was idle for this long. Under steady writes it
/// would only cost time, because each group commit marks the previous one as durable.
const MARK_AFTER: Duration = Duration::from_millis(2);

/// The log, and the jobs since its last sync.
///
/// In one round, its owner calls:
/// 1. [`take`](Self::take) for each job that waits, until the group [is full](Self::is_full), then
///    [`take_held`](Self::take_held);
/// 2. [`sync`](Self::sync), and reports what that returns;
/// 3. [`release`](Self::release), until that returns nothing;
/// 4. [`write_durability_marker`](Self::write_durability_marker), if no job waits by then.
pub struct Persister<D: Disk> {
    wal: Wal<D>,
    snapshots: SnapshotStore<D>,
    group: Group,
    /// Batches that wait for free space, in order.
    held: VecDeque<Persist>,
    /// Whether to retry the `held` batches, because space may have been freed.
    retry_held: bool,
    disk_space: DiskSpace,
    preallocation: Preallocation,
    /// How long the last sync took.
    last_sync: Duration,
    /// The error of a failed inline write by the driver. The log writer's thread reports it later.
    failed: Option<storage::Error>,
}

/// The state of segment preallocation.
#[derive(Default)]
struct Preallocation {
    /// Whether the log still lacks its next segment or its space reserve because the disk was full.
    lacks_segment: bool,
    /// Whether the last attempt to preallocate a segment has just failed.
    failed: bool,
    /// Whether a failed preallocation was logged, and none has succeeded since.
    failure_logged: bool,
    /// The earliest time of the next attempt to preallocate a segment.
    due: Duration,
}

/// The jobs since the last sync.
#[derive(Default)]
struct Group {
    written: Option<PersistSeq>,
    jobs: usize,
    bytes: usize,
    /// Snapshots received from a leader. Each replaces the log.
    received: Vec<SnapshotInfo>,
    /// Finished local snapshots, up to which the log can be discarded.
    released: VecDeque<SnapshotMeta>,
    ended: bool,
}

impl Group {
    fn is_full(&self) -> bool {
        self.jobs >= GROUP_MAX || self.bytes >= GROUP_BYTES_MAX
    }
}

impl<D: Disk> Persister<D> {
    /// Creates the log writer for `wal`. The writer also records finished files of `snapshots` in
    /// the log.
    pub fn new(wal: Wal<D>, snapshots: SnapshotStore<D>) -> Self {
        Self {
            wal,
            snapshots,
            group: Group::default(),
            held: VecDeque::new(),
            retry_held: false,
            disk_space: DiskSpace::default(),
            preallocation: Preallocation::default(),
            last_sync: Duration::MAX,
            failed: None,
        }
    }

    /// Reports to `disk_space` whether the log lacks space.
    #[must_use]
    pub(crate) fn with_disk_space(self, disk_space: DiskSpace) -> Self {
        Self { disk_space, ..self }
    }

    /// The log.
    pub fn wal(&self) -> &Wal<D> {
        &self.wal
    }

    /// Records the duration of the last sync. The driver writes nothing inline while the disk is
    /// slow.
    pub fn synced_in(&mut self, took: Duration) {
        self.last_sync = took;
    }

    /// Whether no more jobs should be added before the next sync.
    pub fn is_full(&self) -> bool {
        self.group.is_full()
    }

    /// Returns a job that preallocates a log segment, if one is needed. `now` is the time since any
    /// fixed instant.
    pub fn spare_job(&mut self, now: Duration) -> Option<SpareJob<D>> {
        if std::mem::take(&mut self.preallocation.failed) {
            self.preallocation.due = now + SPARE_RETRY;
        }
        if now < self.preallocation.due { None } else { self.wal.spare_job() }
    }

    /// Executes a job. Its writes are durable after the next [`sync`](Self::sync).
    ///
    /// # Errors
    ///
    /// Returns the first disk error, after which the persister must not be used. A full disk is not
    /// an error: the batch waits for space.
    pub fn take(&mut self, job: Job<D>) -> Result<(), storage::Error> {
        if let Some(error) = self.failed.take() {
            return Err(error);
        }
        self.group.jobs += 1;
        match job {
            Job::Write(persist) if self.is_waiting() => self.held.push_back(persist),
            Job::Write(persist) => self.write_or_hold(persist)?,
            Job::Release(meta) => self.group.released.push_back(meta),
            Job::RemoveReceived(last) => {
                self.snapshots.remove_received(last)?;
                self.retry_held = true;
            }
            Job::LogIdle | Job::DiskSpaceShort => {
                self.retry_held = true;
                if self.disk_space.is_low() && self.wal.has_spare() {
                    self.wal.remove_recyclable()?;
                }
            }
            Job::End => self.group.ended = true,
            Job::Spare(Ok(spare)) => {
                self.wal.add_spare(spare);
                self.retry_held = true;
                self.preallocation.failure_logged = false;
            }
            Job::Spare(Err(error)) => {
                if !std::mem::replace(&mut self.preallocation.failure_logged, true) {
                    warn!(%error, "cannot preallocate a log segment; will retry");
                }
                self.preallocation.lacks_segment |= error.is_full();
                self.wal.spare_failed();
                self.preallocation.failed = true;
            }
        }
        Ok(())
    }

    /// Retries the batches that wait for disk space, if space may have been freed. Call this after
    /// [`take`](Self::take).
    pub fn take_held(&mut self) -> Result<(), storage::Error> {
        if std::mem::take(&mut self.retry_held) {
            while let Some(next) = self.held.pop_front() {
                let behind = self.held.len();
                self.write_or_hold(next)?;
                if self.held.len() > behind {
                    break;
                }
            }
        }
        self.preallocation.lacks_segment &= !(self.wal.has_spare() && self.wal.has_reserve());
        self.disk_space.set_log_state(self.preallocation.lacks_segment, self.is_waiting());
        Ok(())
    }

    /// Whether batches wait for free space.
    pub fn is_waiting(&self) -> bool {
        !self.held.is_empty()
    }

    fn write_or_hold(&mut self, persist: Persist) -> Result<(), storage::Error> {
        match self.write(&persist) {
            Err(error) if error.may_be_tried_again() => {
                mark(Mark::WriteHeld);
                mutate!(HeldWriteCounted => self.group.written = Some(persist.seq));
                self.held.push_front(persist);
                Ok(())
            }
            done => done,
        }
    }

    fn write(&mut self, persist: &Persist) -> Result<(), storage::Error> {
        let Persist { seq, hard_state, snapshot, entries, messages_after: _ } = persist;
        let received = match snapshot {
            Some(meta) => Some(self.snapshots.claim(meta)?),
            None => None,
        };
        mutate!(AdoptEarly => if let Some(early) = &received {
            self.snapshots.adopt(early.clone())?;
        });
        self.wal.append(*hard_state, snapshot.as_ref(), entries)?;
        self.group.bytes += entries.iter().map(Entry::size_bytes).sum::<usize>();
        self.group.received.extend(received);
        if self.group.written.replace(*seq).is_some() {
            mark(Mark::GroupOfBatches);
        }
        Ok(())
    }

    /// Makes all log writes since the previous sync durable. Returns the sequence number of the
    /// last batch, which the caller must report to the driver.
    pub fn sync(&mut self) -> Result<Option<PersistSeq>, storage::Error> {
        self.group.jobs = 0;
        self.group.bytes = 0;
        let Some(seq) = self.group.written.take() else { return Ok(None) };
        self.wal.sync()?;
        for received in self.group.received.drain(..) {
            self.snapshots.adopt_received(received)?;
        }
        Ok(Some(seq))
    }

    /// Discards the log up to the next finished snapshot. Returns that snapshot, for the caller to
    /// report.
    pub fn release(&mut self) -> Result<Option<SnapshotMeta>, storage::Error> {
        let Some(meta) = self.group.released.pop_front() else { return Ok(None) };
        let written = match self.snapshots.finished(&meta) {
            // Ignore the error if a newer snapshot was received meanwhile. Installing that snapshot
            // may have removed this snapshot's file.
            Err(_) if self.wal.base().last.index > meta.last.index => return Ok(Some(meta)),
            written => written?,
        };
        match self.wal.release(&meta) {
            Err(error) if error.may_be_tried_again() => {
                self.group.released.push_front(meta);
                return Ok(None);
            }
            done => done?,
        }
        self.snapshots.adopt(written)?;
        self.retry_held = true;
        Ok(Some(meta))
    }

    /// Marks the log as durable. Call this when no job is waiting.
    pub fn write_durability_marker(&mut self) -> Result<(), storage::Error> {
        self.wal.write_durability_marker()
    }
}

/// The channels of the thread.
pub(crate) struct Channels<D: Disk> {
    /// The jobs for the log writer's thread.
    pub(crate) jobs: Receiver<Job<D>>,
    /// The channel for events to the driver.
    pub(crate) done: mpsc::Sender<Event<ReplyChannels>>,
    /// The thread that preallocates segments. It replies with [`Job::Spare`].
    pub(crate) spares: Sender<SpareJob<D>>,
    /// Records the sync duration.
    pub(crate) metrics: Arc<Metrics>,
}

/// Runs until [`Job::End`], or until the driver is gone.
///
/// # Errors
///
/// Returns at the first disk error.
pub(crate) fn run<D: Disk>(
    persister: &Mutex<Persister<D>>,
    channels: &Channels<D>,
) -> Result<(), storage::Error> {
    let start = Instant::now();
    loop {
        if let Some(job) = lock(persister).spare_job(start.elapsed()) {
            // If the preallocation thread is gone, segments are created on demand instead.
            let _ = channels.spares.send(job);
        }
        let first = match channels.jobs.recv_timeout(MARK_AFTER) {
            Ok(job) => job,
            Err(RecvTimeoutError::Timeout) => {
                lock(persister).write_durability_marker()?;
                let Ok(job) = channels.jobs.recv() else { return Ok(()) };
                job
            }
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        };
        let mut persister = lock(persister);
        persister.take(first)?;
        while !persister.group.is_full()
            && let Ok(job) = channels.jobs.try_recv()
        {
            persister.take(job)?;
        }
        persister.take_held()?;
        let began = Instant::now();
        if let Some(seq) = persister.sync()? {
            let took = began.elapsed();
            persister.synced_in(took);
            channels.metrics.observe_wal_fsync(took);
            if channels.done.blocking_send(Event::Persisted { seq }).is_err() {
                return Ok(());
            }
        }
        while let Some(meta) = persister.release()? {
            if channels.done.blocking_send(Event::SnapshotSaved { meta }).is_err() {
                return Ok(());
            }
        }
        if persister.group.ended {
            return persister.write_durability_marker();
        }
    }
}

fn lock<D: Disk>(persister: &Mutex<Persister<D>>) -> MutexGuard<'_, Persister<D>> {
    persister.locked()
}

/// Preallocates segments on a dedicated thread, since zeroing one takes longer than an append may
/// wait. Also checks the free space on the disk, which may take a while. Runs until the log writer
/// has ended.
pub(crate) fn make_spares<D: Disk>(
    jobs: &Receiver<SpareJob<D>>,
    back: &Sender<Job<D>>,
    disk: &D,
    disk_space: &DiskSpace,
) {
    loop {
        if let Ok(free_bytes) = disk.free_bytes() {
            disk_space.record_free_bytes(free_bytes);
        }
        disk_space.log_changes();
        if disk_space.is_short() && back.send(Job::DiskSpaceShort).is_err() {
            return;
        }
        match jobs.recv_timeout(SPACE_CHECK_INTERVAL) {
            Ok(job) => {
                if back.send(Job::Spare(job.run())).is_err() {
                    return;
                }
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}
