//! The state machine's thread: it applies committed entries in order and replies to their callers.
//!
//! [`Applier`] has one method for each step; [`run`] is the thread that calls them in the real
//! node, and the simulator calls them in simulated time. [`ApplierHandle`] is the driver's side:
//! while the thread is idle, the driver applies a few small commands itself, since handing them
//! over takes longer than applying them.
//!
//! A command that this version does not understand halts the applier before that entry. If it
//! skipped the command, the state would differ from the other members'; if it ended the process,
//! every start would end in the same way. It continues when a snapshot replaces the entry, or after
//! an upgrade.
//!
//! Readers share the store's lock. So a batch is applied in slices, and compaction runs in short
//! steps between them. One command may still take long, so the thread closes the [`StoreGate`].

use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, MutexGuard, RwLock, RwLockWriteGuard, TryLockError};
use std::time::{Duration, Instant};
use std::vec;

use tokio::sync::mpsc::{self, UnboundedSender};
use tokio::sync::watch;
use tracing::{error, info, warn};

use crate::archive::feed::Feed;
use crate::kv::{self, DecodeError, Envelope, LeaseChange, Machine, SnapshotCursor};
use crate::node::client::reply::{Applied, ProposalReply, Replies, ReplyChannels};
use crate::node::client::reply_batcher::ReplyBatch;
use crate::node::client::store_gate::StoreGate;
use crate::node::error::RequestError;
use crate::node::event::Event;
use crate::node::replay::{self, Error};
use crate::os::sync::{MutexExt, RwLockExt};
use crate::raft::{Configuration, Entry, EntryId, Index, Payload, SnapshotMeta};
use crate::storage::{Disk, SnapshotReader, SnapshotStore};
use crate::telemetry::metrics::Metrics;
use crate::testpoints::{Mark, mark, mutate};

use super::committed::{command_of, encoded_command, point_of, position_of};
use super::snapshotter;
use super::staging::Staging;
use super::throttle::{Demand, pause_after};

#[cfg(test)]
mod tests;

/// Maximum number of entries applied under one hold of the store's lock.
const SLICE_MAX: usize = 64;

/// Maximum bytes applied under one hold of the store's lock. The limit applies to the size of the
/// entries, and to the growth of the store.
const SLICE_BYTES: usize = 1 << 20;

/// The retry interval of a compaction while a reader blocks it.
const HELD_PAUSE: Duration = Duration::from_millis(100);

/// Changes examined by one step of compaction while the thread is idle.
const COMPACT_CHANGES: usize = 1000;

/// The minimum and maximum number of changes that compaction examines after a slice is applied. The
/// target is twice what the slice added, so that compaction keeps up while a member catches up.
const COMPACT_WITH_SLICE_MIN: usize = 2 * SLICE_MAX;
const COMPACT_WITH_SLICE_MAX: usize = 16 << 10;

/// Maximum number and bytes of entries that are applied inline: a fraction of a millisecond.
const AT_ONCE_MAX: usize = SLICE_MAX;
const AT_ONCE_BYTES_MAX: usize = 32 << 10;

/// Committed entries, each with the caller that waits for it.
pub type Entries<T> = Vec<(Entry, Option<T>)>;

/// Work for the owner of the state machine.
#[derive(Debug)]
pub enum Job<T> {
    /// Apply these entries in order, and reply to their callers.
    Apply(Entries<T>),
    /// Replace the state by this snapshot, which is on disk.
    Restore(Box<SnapshotMeta>),
    /// Start a snapshot of the current state.
    SaveSnapshot,
}

/// The state machine and its position in the log.
pub struct Applier<D: Disk> {
    /// The state machine.
    pub machine: Arc<RwLock<Machine>>,
    /// Keeps tasks away from the lock of `machine` during a long write.
    pub gate: StoreGate,
    /// The last entry applied.
    pub applied: EntryId,
    /// The membership as of `applied`.
    pub config: Configuration,
    /// The store of received snapshots.
    pub snapshots: SnapshotStore<D>,
    /// Records the apply duration.
    pub metrics: Arc<Metrics>,
    /// Announces each new revision of the store.
    pub revisions: watch::Sender<i64>,
    /// Set if the applier has halted because this version does not understand the next entry.
    pub halted: Option<UnknownCommand>,
    /// Changes of leases since the last [`report`](Self::report).
    pub leases: Vec<LeaseChange>,
    /// The queue that passes each applied entry to the archive. `None` if archiving is off.
    pub feed: Option<Arc<Feed>>,
    /// The state of the last received snapshot, if it is decoded already.
    pub staging: Staging,
}

/// A committed entry whose command this version does not understand.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("entry {id} holds a command that this version does not understand: {source}")]
pub struct UnknownCommand {
    /// The entry.
    pub id: EntryId,
    /// The decoding error.
    pub source: DecodeError,
}

/// Entries that are being applied.
pub type Batch<T> = vec::IntoIter<(Entry, Option<T>)>;

/// The result of applying a slice of entries.
#[derive(Debug)]
pub struct Slice<T> {
    /// The callers whose commands were applied, and their answers.
    pub answers: Vec<(T, Applied)>,
    /// The callers whose entries were not applied here, so that the outcome is unknown.
    pub unanswered: Vec<T>,
    /// The unknown command that halted the applier, if this slice of entries contained one.
    pub halted: Option<UnknownCommand>,
}

impl<D: Disk> Applier<D> {
    /// Applies the next slice of `batch`, and leaves the rest. After a halt, nothing is applied.
    pub fn apply_slice<T>(&mut self, batch: &mut Batch<T>) -> Slice<T> {
        // Drop any staged snapshot. Entries are being applied to the old state, so the core has
        // probably ignored that snapshot.
        self.staging.clear();
        let halted_before = self.halted;
        let (mut answers, mut unanswered) = (Vec::new(), Vec::new());
        let mut machine = self.machine.write_locked();
        let mut feed = self.feed.as_deref().map(Feed::appender);
        let mut entries = batch.take(SLICE_MAX);
        let mut bytes = 0;
        let size_before = machine.store().size_bytes();
        let changes_before = machine.store().change_count();
        while bytes < SLICE_BYTES
            && machine.store().size_bytes() < size_before + SLICE_BYTES as u64
            && let Some((entry, reply)) = entries.next()
        {
            bytes += entry.size_bytes();
            if self.halted.is_some() {
                unanswered.extend(reply);
                continue;
            }
            assert!(entry.id.index == self.applied.index.next(), "entries are applied in order");
            let command = match command_of(&entry) {
                Ok(command) => command,
                Err(source) => {
                    self.halted = Some(UnknownCommand { id: entry.id, source });
                    unanswered.extend(reply);
                    continue;
                }
            };
            if let Some(command) = command {
                let at = position_of(entry.id);
                let changes = LeaseChange::of(&command.command);
                let refusal = match reply {
                    Some(reply) => {
                        let answer = machine.apply_and_answer(at, command);
                        let refusal = answer.as_ref().err().copied();
                        let EntryId { index, term } = entry.id;
                        answers.push((reply, Applied { answer, index, term, batch_began: None }));
                        refusal
                    }
                    None => machine.apply(at, command).err(),
                };
                note_leases(changes, refusal, &mut self.leases, &self.metrics);
            } else {
                unanswered.extend(reply);
            }
            if let Payload::Config(config) = &entry.payload {
                self.config.clone_from(config);
            }
            if let Some(feed) = &mut feed {
                feed.push(point_of(entry.id, machine.store().revision()), encoded_command(&entry));
            }
            self.applied = entry.id;
        }
        drop(feed);
        // Compact after each slice, so that compaction progresses even if the thread is never idle.
        let changes = machine.store().change_count().saturating_sub(changes_before);
        machine.compact_step((2 * changes).clamp(COMPACT_WITH_SLICE_MIN, COMPACT_WITH_SLICE_MAX));
        let revision = machine.store().revision();
        drop(machine);
        self.announce(revision);
        let halted = self.halted.filter(|_| halted_before.is_none());
        Slice { answers, unanswered, halted }
    }

    /// Replaces the state by the received snapshot `meta`. The log already refers to this snapshot,
    /// or to a newer one that will be restored next.
    ///
    /// While the file is loaded beside the old state, this calls `goes_on` after each piece. If
    /// that returns false, the state stays as it was, and nothing more can be applied to it.
    ///
    /// # Errors
    ///
    /// If the snapshot cannot be read or decoded. With a limit on [`Staging`], the store may then
    /// stay locked, and the process must end.
    pub fn restore(
        &mut self,
        meta: &SnapshotMeta,
        goes_on: impl FnMut() -> bool,
    ) -> Result<(), Error> {
        let reader = self.snapshots.take_received();
        let reader = reader.expect("the log writer adopts a snapshot before it is restored");
        assert!(reader.info().meta == *meta, "snapshots are restored as they were received");
        mutate!(RestoreSkipped => {
            self.applied = meta.last;
            self.config = meta.config.clone();
            return Ok(());
        });
        let closed;
        let (restored, mut machine) = if let Some(staged) = self.staging.take(meta.last) {
            mark(Mark::StagedStateInstalled);
            closed = self.gate.close();
            (staged, self.lock())
        } else if self.staging.is_unlimited() {
            let Some(loaded) = replay::load(reader, goes_on)? else { return Ok(()) };
            closed = self.gate.close();
            (loaded, self.lock())
        } else {
            closed = self.gate.close();
            self.free_and_load(reader)?
        };
        let replaced = machine.replace(restored);
        let revision = machine.store().revision();
        let leases = machine.store().leases().collect();
        if let Some(feed) = &self.feed {
            feed.reset(point_of(meta.last, revision));
        }
        drop((machine, closed));
        self.leases.push(LeaseChange::Replaced(leases));
        self.revisions.send_replace(revision);
        // Free the old state after releasing the lock, because millions of keys take a while.
        drop(replaced);
        self.applied = meta.last;
        self.config = meta.config.clone();
        if let Some(unknown) = self.halted.take() {
            info!(
                index = unknown.id.index.0,
                "apply resumed: a snapshot replaced the entry that this version does not understand"
            );
        }
        Ok(())
    }

    /// Frees the old state, and then loads the new one. Readers wait for the returned lock, so none
    /// sees the empty store in between.
    fn free_and_load(
        &self,
        reader: SnapshotReader<D>,
    ) -> Result<(Machine, RwLockWriteGuard<'_, Machine>), Error> {
        mark(Mark::StateFreedBeforeLoad);
        info!("loading the snapshot in place of the old data; clients wait until it is loaded");
        let mut machine = self.lock();
        machine.free_store();
        match replay::load(reader, || true) {
            Ok(loaded) => Ok((loaded.expect("this load is never cancelled"), machine)),
            Err(error) => {
                std::mem::forget(machine);
                Err(error)
            }
        }
    }

    fn announce(&self, revision: i64) {
        self.revisions
            .send_if_modified(|announced| std::mem::replace(announced, revision) != revision);
    }

    /// Pins the current state, and returns the job that writes it as a snapshot.
    pub fn snapshot(&self) -> snapshotter::Job {
        let mut meta = SnapshotMeta { last: self.applied, config: self.config.clone() };
        mutate!(SnapshotMislabelled => meta.last.index = meta.last.index.prev().max(Index(1)));
        let _closed = self.gate.close();
        snapshotter::Job { meta, cursor: SnapshotCursor::new(self.lock().store()) }
    }

    /// The progress report for the engine.
    pub fn report<T: Replies>(&mut self) -> Event<T> {
        let leases = std::mem::take(&mut self.leases);
        Event::Applied { index: self.applied.index, data_bytes: self.data_bytes(), leases }
    }

    /// The size of the data. Takes only the read lock, because the driver must not wait for
    /// readers.
    pub fn data_bytes(&self) -> u64 {
        let machine = self.machine.read_locked();
        machine.store().size_bytes()
    }

    /// Runs one step of physical compaction, while the thread is idle. Returns true if the
    /// compaction is complete, or blocked by a reader.
    pub fn compact_step(&self) -> bool {
        self.lock().compact_step(COMPACT_CHANGES)
    }

    /// Whether compacted history still occupies memory.
    fn is_compacting(&self) -> bool {
        self.machine.read_locked().store().compaction_pending()
    }

    /// Whether the store is being read right now.
    fn is_read(&self) -> bool {
        matches!(self.machine.try_write(), Err(TryLockError::WouldBlock))
    }

    fn lock(&self) -> RwLockWriteGuard<'_, Machine> {
        self.machine.write_locked()
    }
}

/// Records a command's lease `changes` for [`Applier::report`] and the metrics. `refusal` is the
/// state machine's error, if it refused the command.
fn note_leases(
    changes: Vec<LeaseChange>,
    refusal: Option<kv::Error>,
    noted: &mut Vec<LeaseChange>,
    metrics: &Metrics,
) {
    match refusal {
        None => {
            count(metrics, &changes);
            noted.extend(changes);
        }
        Some(kv::Error::Corrupt) => {
            noted.extend(changes.into_iter().filter_map(LeaseChange::forbidden));
        }
        Some(_) => {}
    }
}

/// Counts leases that were granted and revoked.
fn count(metrics: &Metrics, changes: &[LeaseChange]) {
    for change in changes {
        match change {
            LeaseChange::Granted(_) => {
                metrics.leases.granted.inc();
            }
            LeaseChange::Revoked(_) => {
                metrics.leases.revoked.inc();
            }
            LeaseChange::Checkpointed(_)
            | LeaseChange::NotRevoked(_)
            | LeaseChange::Replaced(_) => {}
        }
    }
}

/// The driver's handle to the applier. The simulator uses it too, with its own reply channels.
pub struct ApplierHandle<D: Disk, T: Replies = ReplyChannels> {
    applier: Arc<Mutex<Applier<D>>>,
    jobs: Sender<Job<T::Proposal>>,
    replies: UnboundedSender<ReplyBatch<T::Proposal>>,
    /// Jobs that the thread has not completed. To keep the order, entries are applied inline only
    /// when this is 0.
    unreported: usize,
}

impl<D: Disk, T: Replies> ApplierHandle<D, T> {
    /// Creates a handle to the applier's thread, which must [`run`] with the same `applier` and
    /// receive from `jobs`. Replies go to the
    /// [`reply_batcher`](crate::node::client::reply_batcher).
    pub fn new(
        applier: Arc<Mutex<Applier<D>>>,
        jobs: Sender<Job<T::Proposal>>,
        replies: UnboundedSender<ReplyBatch<T::Proposal>>,
    ) -> Self {
        Self { applier, jobs, replies, unreported: 0 }
    }

    /// A shared reference to the applier, for threads that can afford to block on its lock.
    pub(crate) fn shared(&self) -> Arc<Mutex<Applier<D>>> {
        Arc::clone(&self.applier)
    }

    /// Executes `job`. A quick job runs inline, and its completion event is returned. Any other job
    /// goes to the applier's thread, which sends that event to the driver.
    pub fn submit(&mut self, job: Job<T::Proposal>) -> Option<Event<T>> {
        let job = match job {
            Job::Apply(entries) => match self.apply_at_once(entries) {
                Ok(applied) => return Some(applied),
                Err(entries) => Job::Apply(entries),
            },
            Job::Restore(_) | Job::SaveSnapshot => job,
        };
        match &job {
            Job::Apply(_) | Job::Restore(_) => self.unreported += 1,
            Job::SaveSnapshot => {}
        }
        // The send fails only if the thread has exited, so the process is ending anyway.
        if self.jobs.send(job).is_err() {
            warn!("cannot pass work to the state machine, because its thread has stopped");
        }
        None
    }

    /// Records that the applier's thread has finished a job.
    pub fn job_done(&mut self) {
        assert!(self.unreported > 0, "the applier reports only what it was given");
        self.unreported -= 1;
    }

    /// Applies `entries` inline and replies to their callers. Returns the entries instead if they
    /// are slow to apply, or if that would wait for a reader or the applier's thread.
    fn apply_at_once(
        &mut self,
        entries: Entries<T::Proposal>,
    ) -> Result<Event<T>, Entries<T::Proposal>> {
        if self.unreported > 0 || !is_quick(&entries) {
            return Err(entries);
        }
        let mut applier = match self.applier.try_lock() {
            Ok(applier) => applier,
            Err(TryLockError::Poisoned(poisoned)) => poisoned.into_inner(),
            Err(TryLockError::WouldBlock) => return Err(entries),
        };
        // Do not apply inline if a reader holds the lock, or if a decoded snapshot must be freed,
        // which is slow. A reader that arrives after this check holds the lock for only one chunk.
        if applier.is_read() || applier.staging.is_occupied() {
            return Err(entries);
        }
        let began = Instant::now();
        let halted = apply(&mut applier, entries.into_iter(), began, &self.replies, None);
        assert!(halted.is_none(), "every command was just decoded");
        applier.metrics.observe_apply(began.elapsed());
        Ok(applier.report())
    }
}

/// Whether applying `entries` inline takes no longer than passing them to the thread.
fn is_quick<T>(entries: &[(Entry, Option<T>)]) -> bool {
    let bytes: usize = entries.iter().map(|(entry, _)| entry.size_bytes()).sum();
    entries.len() <= AT_ONCE_MAX
        && bytes <= AT_ONCE_BYTES_MAX
        && entries.iter().all(|(entry, _)| match &entry.payload {
            Payload::Noop | Payload::Config(_) => true,
            Payload::Command(proposal) => {
                Envelope::decode(&proposal.data).is_ok_and(|Envelope { command, .. }| {
                    command.names_its_keys() && !command.keeps_values()
                })
            }
        })
}

/// The channels of the thread.
pub(crate) struct Channels {
    /// The jobs for the applier's thread.
    pub(crate) jobs: Receiver<Job<ProposalReply>>,
    /// The snapshot writer.
    pub(crate) snapshotter: Sender<snapshotter::Job>,
    /// The channel for events to the driver.
    pub(crate) done: mpsc::Sender<Event<ReplyChannels>>,
    /// The queue to the [`reply_batcher`](crate::node::client::reply_batcher). It needs no bound,
    /// because it holds at most one reply for each pending proposal.
    pub(crate) replies: UnboundedSender<ReplyBatch>,
    /// Throttles the thread while an urgent snapshot is written.
    pub(crate) demand: Demand,
}

/// Runs until the senders of the jobs or the driver are gone. The next start completes any
/// unfinished work: the log and the snapshots on disk have everything.
///
/// # Errors
///
/// If the state machine cannot follow the log.
pub(crate) fn run<D: Disk>(applier: &Mutex<Applier<D>>, channels: &Channels) -> Result<(), Error> {
    let gate = lock(applier).gate.clone();
    let mut reported_bytes = lock(applier).data_bytes();
    while !channels.done.is_closed() {
        let next = channels.jobs.try_recv().or_else(|_| {
            let pause = compact_while_idle(applier, channels, &mut reported_bytes);
            channels.jobs.recv_timeout(pause)
        });
        let job = match next {
            Ok(job) => job,
            Err(RecvTimeoutError::Timeout) => continue,
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        };
        let mut applier = lock(applier);
        let (mut halted, mut grown_bytes) = (None, 0);
        match job {
            Job::Apply(entries) => {
                let began = Instant::now();
                let before_bytes = applier.data_bytes();
                let batch = entries.into_iter();
                halted = apply(&mut applier, batch, began, &channels.replies, Some(&gate));
                applier.metrics.observe_apply(began.elapsed());
                grown_bytes = applier.data_bytes().saturating_sub(before_bytes);
            }
            Job::Restore(meta) => applier.restore(&meta, || !channels.done.is_closed())?,
            Job::SaveSnapshot => {
                // Ignore a send error: it occurs only while the process is ending.
                let _ = channels.snapshotter.send(applier.snapshot());
                continue;
            }
        }
        let report = applier.report();
        reported_bytes = applier.data_bytes();
        drop(applier);
        channels.demand.wait_for_lead(grown_bytes);
        // Ignore send errors: the driver exits only when the process is ending.
        let _ = channels.done.blocking_send(report);
        if let Some(before) = halted {
            let _ = channels.done.blocking_send(Event::ApplyHalted { before });
        }
    }
    Ok(())
}

/// Runs one step of physical compaction, and returns the pause before the next. `reported_bytes` is
/// the size of the data that this thread last reported to the driver.
fn compact_while_idle<D: Disk>(
    applier: &Mutex<Applier<D>>,
    channels: &Channels,
    reported_bytes: &mut u64,
) -> Duration {
    let began = Instant::now();
    if !lock(applier).compact_step() {
        // The store's lock is not fair. Without a pause, the next step would take it before a
        // waiting reader has woken up, and the client port would starve until the last step.
        return pause_after(began.elapsed());
    }
    let data_bytes = lock(applier).data_bytes();
    if std::mem::replace(reported_bytes, data_bytes) != data_bytes {
        let _ = channels.done.blocking_send(Event::Shrunk { data_bytes });
    }
    // Poll if a reader blocks the rest of the compaction. No job signals when the reader is done,
    // and at the quota there may be no jobs at all.
    if lock(applier).is_compacting() { HELD_PAUSE } else { Duration::MAX }
}

fn lock<D: Disk>(applier: &Mutex<Applier<D>>) -> MutexGuard<'_, Applier<D>> {
    applier.locked()
}

/// Applies `batch` in slices, and closes `gate` during each slice to keep readers out. `gate` may
/// be `None` only for an inline batch. Returns the index of the entry that halted the applier, if
/// any.
fn apply<D: Disk, T>(
    applier: &mut Applier<D>,
    mut batch: Batch<T>,
    began: Instant,
    replies: &UnboundedSender<ReplyBatch<T>>,
    gate: Option<&StoreGate>,
) -> Option<Index> {
    let mut halted_before = None;
    loop {
        let closed = gate.map(StoreGate::close);
        let Slice { answers, unanswered, halted } = applier.apply_slice(&mut batch);
        drop(closed);
        let answered = answers
            .into_iter()
            .map(|(reply, applied)| (reply, Ok(Applied { batch_began: Some(began), ..applied })));
        let failed = unanswered.into_iter().map(|reply| (reply, Err(RequestError::ApplyHalted)));
        let outcomes: ReplyBatch<T> = answered.chain(failed).collect();
        if !outcomes.is_empty() {
            // Ignore a send error: the reply batcher exits only when the process is ending.
            let _ = replies.send(outcomes);
        }
        if let Some(UnknownCommand { id, source }) = halted {
            error!(
                index = id.index.0,
                term = id.term.0,
                reason = %source,
                "apply halted: a committed entry is not understood by this version. Start the \
                 release that wrote it, or a later one, on this member: it resumes at that entry. \
                 Until then it serves no clients, but still counts in quorums"
            );
            halted_before = Some(id.index);
        }
        if batch.as_slice().is_empty() {
            return halted_before;
        }
    }
}
