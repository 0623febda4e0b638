//! Reads a member from its data directory: the newest snapshot, and the log after it.
//!
//! The log is read as a stream. Committed entries are applied on the way, and only as much log is
//! kept as the core keeps in memory anyway, so a start needs no more memory than normal operation.
//! Replaying stops before a command that this version does not understand, and keeps the remaining
//! entries: the applier gets that entry next, and reports it.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::kv::{Machine, SnapshotCursor, SnapshotError};
use crate::raft::{
    Configuration, Entry, EntryId, HardState, Index, Payload, Restored, SnapshotMeta, Term,
};
use crate::storage::{
    self, DataDir, Disk, Identity, Options, Record, SnapshotReader, SnapshotStore, Wal,
};
use crate::testpoints::mutate;

use super::workers::committed::{command_of, position_of};
use super::workers::snapshot_stream::{self, Loader};
use super::workers::throttle::SYNC_BYTES_MAX;

mod alone;
mod feed;
#[cfg(test)]
mod tests;

const CHUNK_BYTES: usize = 64 << 10;

/// A member as read from its data directory.
pub struct Replayed<D: Disk> {
    /// The state machine.
    pub machine: Machine,
    /// The last entry applied to `machine`.
    pub applied: EntryId,
    /// The membership as of `applied`.
    pub config: Configuration,
    /// The state from which the Raft core starts.
    pub restored: Restored,
    /// The log, ready for appends.
    pub wal: Wal<D>,
    /// The snapshots.
    pub snapshots: SnapshotStore<D>,
    /// The last index of the newest snapshot.
    pub latest_snapshot: Index,
    /// The size of the log since the newest snapshot, in bytes.
    pub log_bytes: u64,
    /// The restart counter of the directory.
    pub restarts: u64,
    /// The store's revisions during the replay. The first element is the revision before the
    /// entries in `restored`. One more element follows for each applied entry.
    pub revisions: Vec<i64>,
}

/// Why a member cannot be read from its directory.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The disk failed, or the directory is damaged or belongs to another member.
    #[error(transparent)]
    Storage(#[from] storage::Error),
    /// The snapshot's checksum is right, but its content is invalid.
    #[error("snapshot {id} cannot be loaded: {source}")]
    Snapshot {
        /// The snapshot's last entry.
        id: EntryId,
        /// The reason.
        source: SnapshotError,
    },
}

impl<D: Disk> Replayed<D> {
    /// Whether the member is new: it has no vote, no term and no entry.
    pub(crate) fn is_blank(&self) -> bool {
        let Restored { hard_state, base, entries, .. } = &self.restored;
        *hard_state == HardState::default() && base.last == EntryId::default() && entries.is_empty()
    }

    /// Takes the state machine, with all entries of the log applied, committed or not.
    pub(crate) fn take_machine_at_end(&mut self) -> Result<Machine, storage::Error> {
        let mut machine = std::mem::take(&mut self.machine);
        let entries = self.restored.entries.iter();
        for entry in entries.filter(|entry| entry.id.index > self.applied.index) {
            if let Some(command) = command_of(entry).map_err(|_| self.wal.of_later_release())? {
                // Ignore the result: a command that the store rejects still counts as applied.
                let _ = machine.apply(position_of(entry.id), command);
            }
        }
        Ok(machine)
    }

    /// Gives a new member a snapshot to start with, in place of the first entry of its log.
    /// `produce` passes the chunks of the snapshot to its callback. The caller must replay the
    /// directory again afterwards.
    ///
    /// # Errors
    ///
    /// Fails if `produce` or the disk fails. The member then stays blank.
    pub(crate) fn begin_with<E: From<storage::Error>>(
        &mut self,
        produce: impl FnOnce(&mut dyn FnMut(&Bytes) -> Result<(), storage::Error>) -> Result<(), E>,
    ) -> Result<(), E> {
        assert!(self.is_blank(), "existing data is never replaced");
        self.restart_at(EntryId { term: Term(1), index: Index(1) }, produce)
    }

    /// Replaces the log by a snapshot of `machine`. The snapshot ends at `last`, which must lie
    /// beyond the end of the log.
    pub(crate) fn restart_with(
        &mut self,
        last: EntryId,
        machine: &Machine,
    ) -> Result<(), storage::Error> {
        let store = machine.store();
        let mut cursor = SnapshotCursor::new(store);
        self.restart_at(last, |write| {
            while let Some(chunk) =
                cursor.next_chunk(store, CHUNK_BYTES).expect("a borrowed store cannot change")
            {
                write(&chunk)?;
            }
            Ok(())
        })
    }

    fn restart_at<E: From<storage::Error>>(
        &mut self,
        last: EntryId,
        produce: impl FnOnce(&mut dyn FnMut(&Bytes) -> Result<(), storage::Error>) -> Result<(), E>,
    ) -> Result<(), E> {
        let meta = SnapshotMeta { last, config: self.config.clone() };
        let mut writer = self.snapshots.create(&meta)?;
        writer.set_sync_interval(SYNC_BYTES_MAX);
        produce(&mut |chunk| {
            writer.write(&snapshot_stream::head(chunk))?;
            writer.write(chunk)
        })?;
        let info = writer.finish()?;
        let hard_state = HardState { term: last.term, vote: None, commit: last.index };
        self.wal.append(hard_state, Some(&meta), &[])?;
        self.wal.sync()?;
        Ok(self.snapshots.adopt(info)?)
    }
}

/// Opens the data directory and replays its log. An empty directory is initialised for `identity`,
/// with `first` as its members. About `cache_bytes_max` of the log stay in memory.
///
/// # Errors
///
/// [`Error`]. The disk still holds everything that a later start needs.
pub fn replay<D: Disk>(
    disk: &D,
    options: Options,
    identity: Identity,
    first: &Configuration,
    cache_bytes_max: usize,
) -> Result<Replayed<D>, Error> {
    let opening = storage::open(disk, options, identity, first)?;
    let restarts = opening.restarts();
    let mut hard_state = opening.hard_state();
    mutate!(VoteForgotten => hard_state.vote = None);
    let base = opening.base().clone();
    let machine = match opening.read_snapshot()? {
        Some(reader) => load(reader, || true)?.expect("this load is never cancelled"),
        None => Machine::new(),
    };
    let mut replay = Replay {
        revisions: VecDeque::from([machine.store().revision()]),
        machine,
        applied: base.last,
        config: base.config.clone(),
        latest_snapshot: base.last.index,
        base,
        entries: VecDeque::new(),
        entry_bytes: 0,
        commit: Index(0),
        cache_bytes_max,
    };
    let DataDir { wal, snapshots } = opening.replay(|record| {
        replay.take(record);
        Ok::<_, Error>(())
    })?;
    replay.commit(hard_state.commit);
    Ok(Replayed {
        log_bytes: wal.bytes_since_snapshot(),
        machine: replay.machine,
        applied: replay.applied,
        config: replay.config,
        latest_snapshot: replay.latest_snapshot,
        restored: Restored {
            hard_state,
            base: replay.base,
            entries: replay.entries.into(),
            applied: replay.applied.index,
            rejoined_in: None,
        },
        wal,
        snapshots,
        restarts,
        revisions: replay.revisions.into(),
    })
}

/// Loads the state machine from a snapshot. After each piece this calls `goes_on`, which may pause.
/// If that returns false, the result is `None`.
pub fn load<D: Disk>(
    mut reader: SnapshotReader<D>,
    mut goes_on: impl FnMut() -> bool,
) -> Result<Option<Machine>, Error> {
    let id = reader.info().meta.last;
    let unusable = |source| Error::Snapshot { id, source };
    let mut loader = Loader::default();
    while let Some(piece) = reader.next_chunk()? {
        loader.take(&piece).map_err(unusable)?;
        if !goes_on() {
            return Ok(None);
        }
    }
    loader.finish(id.index.0).map(Some).map_err(unusable)
}

/// Completes any pending compaction at once. Otherwise the replay would keep every key version in
/// the log in memory.
fn free_compacted(machine: &mut Machine) {
    const STEP_CHANGES: usize = 1000;
    while machine.store().compaction_pending() {
        let is_held = machine.compact_step(STEP_CHANGES) && machine.store().compaction_pending();
        // Only the scan of a hash check can block the compaction here, so drop that scan. This
        // member then reports no hash, just as if it had loaded a snapshot.
        if is_held && machine.take_hash_check().is_none() {
            return;
        }
    }
}

/// The state of reading the log.
struct Replay {
    machine: Machine,
    applied: EntryId,
    /// The membership as of `applied`.
    config: Configuration,
    latest_snapshot: Index,
    /// Where `entries` begin.
    base: SnapshotMeta,
    entries: VecDeque<Entry>,
    /// Becomes [`Replayed::revisions`].
    revisions: VecDeque<i64>,
    entry_bytes: usize,
    commit: Index,
    cache_bytes_max: usize,
}

impl Replay {
    fn take(&mut self, record: Record) {
        match record {
            Record::Entry(entry) => {
                self.cut(entry.id.index);
                self.entry_bytes += entry.size_bytes();
                self.entries.push_back(entry);
            }
            Record::HardState(hard_state) => self.commit(hard_state.commit),
            Record::Restart => {
                let (applied, base) = (self.applied, self.base.last);
                assert!(applied.index <= base.index, "a restart after {applied}, base {base}");
                self.cut(Index(0));
            }
        }
    }

    /// Discards the entries from `from` on: a later leader replaced them.
    fn cut(&mut self, from: Index) {
        while self.entries.back().is_some_and(|last| last.id.index >= from) {
            let entry = self.entries.pop_back().expect("the back was just seen");
            assert!(entry.id.index > self.applied.index, "a committed entry is never replaced");
            self.entry_bytes -= entry.size_bytes();
        }
    }

    /// Applies what is committed, and discards applied entries beyond the size of the cache.
    fn commit(&mut self, commit: Index) {
        self.commit = self.commit.max(commit);
        mutate!(RecoverBeyondCommit => if let Some(last) = self.entries.back() {
            self.commit = self.commit.max(last.id.index);
        });
        let done = self.applied.index.0.saturating_sub(self.base.last.index.0) as usize;
        for at in done..self.entries.len() {
            let entry = &self.entries[at];
            if entry.id.index > self.commit {
                break;
            }
            let Ok(command) = command_of(entry) else { break };
            if let Some(command) = command {
                // Ignore the result: a command that the store rejects still counts as applied.
                let _ = self.machine.apply(position_of(entry.id), command);
            }
            if let Payload::Config(config) = &entry.payload {
                self.config.clone_from(config);
            }
            self.applied = entry.id;
            self.revisions.push_back(self.machine.store().revision());
            free_compacted(&mut self.machine);
        }
        while self.entry_bytes > self.cache_bytes_max
            // Evict only applied entries. Compare indexes rather than entry ids, because an
            // unapplied entry can have an older term and so a lower id.
            && self.entries.front().is_some_and(|first| first.id.index <= self.applied.index)
        {
            let entry = self.entries.pop_front().expect("the front was just seen");
            self.entry_bytes -= entry.size_bytes();
            if let Payload::Config(config) = entry.payload {
                self.base.config = *config;
            }
            self.base.last = entry.id;
            self.revisions.pop_front();
        }
    }
}
