//! The write-ahead log: term, vote, entries and configurations, in the order in which they changed.
//!
//! One [`append`](Wal::append) is one group of records and one write; [`sync`](Wal::sync) makes all
//! appends before it durable (group commit). Segments are preallocated, zeroed files. When one is
//! full the next is begun, and those that a snapshot covers are recycled
//! ([`release`](Wal::release)). `docs/internals/wal.md` describes the format and its guarantees.
//!
//! On a full disk the log continues in the *reserve*, a file preallocated for this case, so that
//! votes and requests that free space still work. When the reserve is full too, an append fails
//! with [`Error::NoRoom`] before anything is written, and may be retried.
//!
//! No other error is retried. After a failed write or sync the content of the disk is unknown, so
//! the log is *poisoned* and the process must end.
//!
//! [`Wal`] cannot read. [`WalReader`](super::WalReader) reads the log once at startup, and the Raft
//! core keeps the entries that it needs in memory.

pub(crate) mod frame;
pub(crate) mod options;
pub(crate) mod reader;
pub(crate) mod record;
pub(crate) mod segment;
pub(crate) mod spare;
pub(crate) mod state;

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;

use crate::raft::types::{Entry, EntryId, HardState, Index, SnapshotMeta};
use crate::testpoints::{Mark, mark, mutate};

use super::disk::{Disk, DiskFile};
use super::error::{Context, Error};
use super::identity::Identity;

use frame::{HEADER_BYTES, Place, SECTOR_BYTES};
use options::Options;
use record::{LogRecord, Start};
use segment::{SEAL_BYTES, Unsealed};
use spare::{RecentSyncs, SpareJob, SpareSegment};
use state::{LogState, Volume};

/// The size of a durability marker: a small write, with only a hard state, that records the last
/// successful sync.
const MARKER_BYTES: u64 = 128;

/// The log, open for appending. It shares the directory's lock with the snapshot store.
pub struct Wal<D: Disk> {
    pub(super) disk: D,
    pub(super) options: Options,
    pub(super) identity: Identity,
    pub(super) _lock: Arc<D::Lock>,
    pub(super) state: LogState,
    pub(super) volume: Volume,
    pub(super) active: Active<D>,
    /// Full segments, oldest first.
    pub(super) sealed: VecDeque<Sealed>,
    pub(super) spares: SpareSegments<D>,
    /// The group being built.
    pub(super) buffer: Vec<u8>,
    pub(super) poisoned: bool,
}

/// The segment that is written to.
pub(super) struct Active<D: Disk> {
    pub(crate) file: D::File,
    pub(crate) file_bytes: u64,
    /// Where the next group goes.
    pub(crate) place: Place,
    /// The offset up to which the segment has been synced.
    pub(crate) durable_bytes: u64,
    /// The highest synced offset that has been recorded on disk, in the header of a record group.
    pub(crate) marked_bytes: u64,
    /// The offset at which the records end, not counting later markers that only record a sync.
    pub(crate) content_bytes: u64,
    /// The previous segment, which is sealed (marked as having a successor) after the first sync of
    /// this segment.
    pub(crate) predecessor: Option<Unsealed<D>>,
}

impl<D: Disk> Active<D> {
    /// The bytes left for groups.
    fn room_bytes(&self) -> u64 {
        self.file_bytes.saturating_sub(self.place.offset_bytes + SEAL_BYTES)
    }
}

/// A segment that is not written to any more.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sealed {
    pub(crate) number: u64,
    /// The log's last index at the time when the segment became full.
    pub(crate) last: Index,
    pub(crate) file_bytes: u64,
}

/// The files that will become segments.
pub(super) struct SpareSegments<D: Disk> {
    pub(crate) ready: Option<SpareSegment<D>>,
    /// The file that becomes the next segment if the disk has no room for another.
    pub(crate) reserve: Option<SpareSegment<D>>,
    /// Whether the reserve file, which is kept for a full disk, exists.
    pub(crate) reserve_exists: bool,
    /// Whether the reserve file, which is kept for a full disk, needs to grow. It stays usable
    /// until a job extends it.
    pub(crate) reserve_is_short: bool,
    /// The kind of file that the running [`SpareJob`] creates, if there is such a job.
    pub(crate) awaited: Option<SpareKind>,
    /// The file to create first if the next segment and the reserve file are both missing.
    pub(crate) preferred: SpareKind,
    /// The average size of recent syncs, which decides how the next segment is zeroed.
    pub(crate) recent_syncs: RecentSyncs,
    /// The names of old files that can be zeroed and reused as segments.
    pub(crate) recyclable: Vec<String>,
    /// A counter for file names.
    pub(crate) counter: u64,
}

/// The file that a [`SpareJob`] creates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SpareKind {
    /// The next segment.
    Next,
    /// The reserve.
    Reserve,
}

impl<D: Disk> SpareSegments<D> {
    pub(super) fn next_name(&mut self) -> String {
        self.counter += 1;
        segment::spare_name(self.counter)
    }
}

impl<D: Disk> Wal<D> {
    /// Term, vote and commit as last appended.
    pub fn hard_state(&self) -> HardState {
        self.state.hard_state
    }

    /// The start of the log: its snapshot, or the first configuration.
    pub(crate) fn base(&self) -> &SnapshotMeta {
        &self.state.base
    }

    /// Builds the error to report when the log contains a command from a newer release.
    pub(crate) fn of_later_release(&self) -> Error {
        Error::unknown_layout(self.disk.path(""), frame::VERSION)
    }

    /// The last entry.
    pub fn last(&self) -> EntryId {
        self.state.last
    }

    /// The size of the log after the base snapshot, accurate to about a megabyte.
    pub(crate) fn bytes_since_snapshot(&self) -> u64 {
        self.volume.held_bytes()
    }

    /// Writes one group, which is durable after the next [`sync`](Self::sync). It contains:
    /// - `snapshot`, if given, which replaces the log. Its file must already be durable.
    /// - `entries`, which overwrite the log from the index of the first entry on.
    /// - `hard_state`.
    ///
    /// A call that changes only the commit index writes nothing.
    pub fn append(
        &mut self,
        hard_state: HardState,
        snapshot: Option<&SnapshotMeta>,
        entries: &[Entry],
    ) -> Result<(), Error> {
        self.guarded(|wal| wal.append_group(hard_state, snapshot, entries))
    }

    /// Makes everything appended durable. Does nothing if it is durable already.
    pub fn sync(&mut self) -> Result<(), Error> {
        self.guarded(|wal| {
            wal.sync_active()?;
            wal.recycle()
        })
    }

    /// Whether entries of `payload_bytes` fit into the active segment, so that appending them
    /// creates no file.
    pub(crate) fn has_room_for(&self, payload_bytes: usize) -> bool {
        let room = self.active.room_bytes();
        frame::group_bytes(2 * payload_bytes + HEADER_BYTES) <= room && !self.poisoned
    }

    /// Whether some appended data has not been synced yet.
    pub fn is_dirty(&self) -> bool {
        self.active.place.offset_bytes > self.active.durable_bytes
    }

    /// Durably makes `base` the log's base snapshot, and recycles the segments that it covers. The
    /// snapshot's file must be durable, and its last entry must be in the log. Does nothing if the
    /// current base snapshot is at least as new.
    pub fn release(&mut self, base: &SnapshotMeta) -> Result<(), Error> {
        if base.last.index <= self.state.base.last.index {
            return Ok(());
        }
        assert!(base.last.index <= self.state.last.index, "a snapshot must end within the log");
        self.guarded(|wal| {
            let covered = wal.sealed.iter().filter(|sealed| sealed.last <= base.last.index);
            let keep_from = covered.map(|sealed| sealed.number + 1).max();
            mutate!(ReleaseTooMuch
                => let keep_from = wal.sealed.back().map(|sealed| sealed.number + 1));
            let keep_from = keep_from.unwrap_or(0).max(wal.state.keep_from);
            wal.begin_group();
            record::put_release(&mut wal.buffer, base, keep_from);
            record::put_hard_state(&mut wal.buffer, wal.state.hard_state);
            wal.write_group()?;
            wal.active.content_bytes = wal.active.place.offset_bytes;
            wal.apply_record(&LogRecord::Release { base: base.clone(), keep_from });
            wal.volume.release(base.last.index);
            wal.sync_active()?;
            wal.recycle()
        })
    }

    /// Writes a 128-byte marker that records the last successful sync, unless a later write has
    /// recorded that sync already. With the marker, damage to the last acknowledged record group is
    /// not mistaken for a torn write (`docs/internals/wal.md`). Does not sync. Call this when no
    /// append is waiting.
    pub fn write_durability_marker(&mut self) -> Result<(), Error> {
        let active = &self.active;
        let marked = active.marked_bytes >= active.content_bytes;
        // A full segment needs no durability marker: the next segment's existence shows that this
        // segment was synced.
        let room = MARKER_BYTES <= active.room_bytes();
        if marked || !room || active.durable_bytes < active.content_bytes {
            return Ok(());
        }
        self.guarded(|wal| {
            wal.begin_group();
            record::put_hard_state(&mut wal.buffer, wal.state.hard_state);
            wal.write_group().map(drop)
        })
    }

    /// Returns a job that creates the next segment or the reserve, if either is needed and no job
    /// is running. Run it on another thread, and then call [`add_spare`](Self::add_spare) or
    /// [`spare_failed`](Self::spare_failed). If no preallocated segment is ready in time, an append
    /// creates a small segment itself.
    pub fn spare_job(&mut self) -> Option<SpareJob<D>> {
        let spares = &self.spares;
        if spares.awaited.is_some() || self.poisoned {
            return None;
        }
        let lacks_reserve = spares.reserve.is_none() || spares.reserve_is_short;
        let wanted = match (spares.ready.is_none(), lacks_reserve) {
            (false, false) => return None,
            (true, true) => spares.preferred,
            (true, false) => SpareKind::Next,
            (false, true) => SpareKind::Reserve,
        };
        self.spares.awaited = Some(wanted);
        if wanted == SpareKind::Reserve {
            self.spares.reserve = None;
            self.spares.reserve_is_short = false;
            let job = SpareJob::new(&self.disk, segment::RESERVE.into(), self.reserve_bytes());
            return Some(SpareJob { reuse: self.spares.reserve_exists, ..job });
        }
        let recycled = self.spares.recyclable.pop();
        let reuse = recycled.is_some();
        if reuse {
            mark(Mark::SpareRecycled);
        }
        let name = recycled.unwrap_or_else(|| self.spares.next_name());
        Some(SpareJob {
            disk: self.disk.clone(),
            name,
            reuse,
            bytes: self.options.spare_bytes(self.active.place.segment),
            zeros: self.spares.recent_syncs.zeros(&self.options),
            left_bytes: self.options.reserve_bytes(),
            sealed: self.sealed.back().map(|sealed| segment::name(sealed.number)),
        })
    }

    /// Adds the preallocated file that a [`SpareJob`] has created, for use as a later segment.
    pub fn add_spare(&mut self, spare: SpareSegment<D>) {
        let reserve = spare.name == segment::RESERVE;
        self.spares.reserve_exists |= reserve;
        let place = if reserve { &mut self.spares.reserve } else { &mut self.spares.ready };
        assert!(place.is_none(), "only one spare of each kind may be requested");
        *place = Some(spare);
        self.spares.awaited = None;
        self.spares.preferred = SpareKind::Next;
    }

    /// Records that a [`SpareJob`] failed, so that [`spare_job`](Self::spare_job) can retry it.
    pub(crate) fn spare_failed(&mut self) {
        // Switch between creating the next segment and creating the reserve file, since the other
        // file may still fit on the disk.
        self.spares.preferred = match self.spares.awaited.take() {
            Some(SpareKind::Next) => SpareKind::Reserve,
            Some(SpareKind::Reserve) => {
                // The job has removed the file.
                self.spares.reserve_exists = false;
                SpareKind::Next
            }
            None => self.spares.preferred,
        };
    }

    /// Whether a preallocated file is ready to become the next segment.
    pub(crate) fn has_spare(&self) -> bool {
        self.spares.ready.is_some()
    }

    /// Whether a preallocated file is ready in which the log can continue when the disk is full.
    pub(crate) fn has_reserve(&self) -> bool {
        self.spares.reserve.is_some()
    }

    /// Removes the files that were kept for reuse.
    pub(crate) fn remove_recyclable(&mut self) -> Result<(), Error> {
        if self.spares.recyclable.is_empty() {
            return Ok(());
        }
        self.guarded(|wal| {
            for name in std::mem::take(&mut wal.spares.recyclable) {
                wal.disk.remove(&name).context("remove", || wal.disk.path(&name))?;
            }
            wal.disk.sync_dir().context("sync the directory", || wal.disk.path(""))
        })
    }

    /// Runs `work` unless the log is poisoned. Any failure poisons it, except one that occurs
    /// before anything is written.
    pub(super) fn guarded<T>(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<T, Error>,
    ) -> Result<T, Error> {
        if self.poisoned {
            return Err(Error::Poisoned { path: self.path() });
        }
        let result = work(self);
        self.poisoned = result.as_ref().is_err_and(|error| !error.may_be_tried_again());
        result
    }

    fn append_group(
        &mut self,
        hard_state: HardState,
        snapshot: Option<&SnapshotMeta>,
        entries: &[Entry],
    ) -> Result<(), Error> {
        let hard_state = self.checked_hard_state(hard_state);
        self.check_entries(snapshot, entries);
        let before = self.state.hard_state;
        let term_or_vote_changed = (hard_state.term, hard_state.vote) != (before.term, before.vote);
        if snapshot.is_none() && entries.is_empty() && !term_or_vote_changed {
            self.state.hard_state = hard_state;
            return Ok(());
        }
        self.begin_group();
        if let Some(base) = snapshot {
            record::put_snapshot(&mut self.buffer, base);
        }
        for entry in entries {
            record::put_entry(&mut self.buffer, entry);
        }
        record::put_hard_state(&mut self.buffer, hard_state);
        let group_bytes = self.write_group()?;
        self.active.content_bytes = self.active.place.offset_bytes;

        if let Some(base) = snapshot {
            self.apply_record(&LogRecord::Snapshot(base.clone()));
            self.volume.restart();
            self.renew_short_spares();
        }
        if let (Some(first), Some(last)) = (entries.first(), entries.last()) {
            self.state.last = last.id;
            self.volume.add(Some(first.id.index), group_bytes);
        }
        self.apply_record(&LogRecord::HardState(hard_state));
        Ok(())
    }

    /// Asserts Raft's rules for term and vote (§5.1), and keeps the commit index from decreasing.
    fn checked_hard_state(&self, next: HardState) -> HardState {
        let before = self.state.hard_state;
        assert!(next.term >= before.term, "the term must not decrease");
        let same_vote = before.vote.is_none() || before.vote == next.vote;
        assert!(next.term > before.term || same_vote, "a member has only one vote in a term");
        HardState { commit: next.commit.max(before.commit), ..next }
    }

    fn check_entries(&self, snapshot: Option<&SnapshotMeta>, entries: &[Entry]) {
        let (base, last) = match snapshot {
            Some(base) => (base.last.index, base.last.index),
            None => (self.state.base.last.index, self.state.last.index),
        };
        assert!(base >= self.state.base.last.index, "the base snapshot's index must not decrease");
        let Some(first) = entries.first() else { return };
        let fits = first.id.index > base && first.id.index <= last.next();
        assert!(fits, "entries continue the log, or replace its end");
        let consecutive =
            entries.windows(2).all(|pair| pair[1].id.index == pair[0].id.index.next());
        assert!(consecutive, "the entries of a batch must have consecutive indexes");
    }

    fn apply_record(&mut self, record: &LogRecord) {
        self.state
            .apply(record, self.active.place.segment)
            .expect("the record was validated before it was written");
    }

    fn begin_group(&mut self) {
        self.buffer.clear();
        self.buffer.resize(HEADER_BYTES, 0);
    }

    /// Writes the record group in the buffer, in a new segment if this one is too full.
    fn write_group(&mut self) -> Result<u64, Error> {
        let group_bytes = frame::group_bytes(self.buffer.len() - HEADER_BYTES);
        if group_bytes > self.active.room_bytes() {
            self.roll(group_bytes)?;
        }
        let active = &mut self.active;
        let link = frame::seal(&mut self.buffer, active.place, active.durable_bytes);
        active
            .file
            .write_at(&self.buffer, active.place.offset_bytes)
            .context("write", || self.disk.path(&segment::name(active.place.segment)))?;
        active.marked_bytes = active.durable_bytes;
        active.place.offset_bytes += group_bytes;
        active.place.previous = link;
        Ok(group_bytes)
    }

    /// Makes the active segment durable, and begins the next.
    fn roll(&mut self, group_bytes: u64) -> Result<(), Error> {
        let start = self.state.start(self.identity, self.active.place.offset_bytes);
        let start_bytes = frame::group_bytes(start_group(&start).len() - HEADER_BYTES);
        let room_bytes = start_bytes + group_bytes + SEAL_BYTES;
        // Get the next segment's file first, so that a failure leaves nothing written.
        let blank = self.next_segment(room_bytes)?;
        mark(Mark::SegmentRolled);
        self.sync_active()?;
        self.sealed.push_back(Sealed {
            number: self.active.place.segment,
            last: self.state.last.index,
            file_bytes: self.active.file_bytes,
        });
        let place = Place {
            segment: self.active.place.segment + 1,
            offset_bytes: 0,
            previous: self.active.place.previous,
        };
        let next = begin_segment(&self.disk, blank, place, start)?;
        let Active { file, file_bytes, place, .. } = std::mem::replace(&mut self.active, next);
        self.active.predecessor = Some(Unsealed { number: place.segment, file, file_bytes });
        self.renew_short_spares();
        Ok(())
    }

    fn reserve_bytes(&self) -> u64 {
        let has_snapshot = self.state.base.last.index > Index(0);
        self.options.reserve_bytes_at(self.active.place.segment, has_snapshot)
    }

    /// Schedules the preallocated files (the next segment and the reserve) to be extended if they
    /// are now too short. Otherwise a file that is too short for typical appends would never be
    /// used or replaced.
    fn renew_short_spares(&mut self) {
        let spare_bytes = self.options.spare_bytes(self.active.place.segment);
        let short = self.spares.ready.take_if(|spare| spare.bytes < spare_bytes);
        self.spares.recyclable.extend(short.map(|spare| spare.name));
        self.spares.reserve_is_short =
            self.spares.reserve.as_ref().is_none_or(|reserve| reserve.bytes < self.reserve_bytes());
    }

    fn next_segment(&mut self, room_bytes: u64) -> Result<SpareSegment<D>, Error> {
        let fits = |spare: &mut SpareSegment<D>| spare.bytes >= room_bytes;
        if let Some(spare) = self.spares.ready.take_if(fits) {
            return Ok(spare);
        }
        match self.urgent_spare(room_bytes) {
            Err(error @ Error::NoRoom { .. }) => {
                let reserve = self.spares.reserve.take_if(fits).ok_or(error)?;
                mark(Mark::ReserveUsed);
                self.spares.reserve_exists = false;
                Ok(reserve)
            }
            made => made,
        }
    }

    fn urgent_spare(&mut self, room_bytes: u64) -> Result<SpareSegment<D>, Error> {
        mark(Mark::UrgentSegment);
        let bytes = room_bytes.next_multiple_of(SECTOR_BYTES as u64);
        let bytes = bytes.max(self.options.urgent_segment_bytes);
        let zeros = self.spares.recent_syncs.zeros(&self.options);
        SpareJob { zeros, ..SpareJob::new(&self.disk, self.spares.next_name(), bytes) }.run()
    }

    fn sync_active(&mut self) -> Result<(), Error> {
        if !self.is_dirty() {
            return Ok(());
        }
        mutate!(WalSyncSkipped => {
            self.active.durable_bytes = self.active.place.offset_bytes;
            return Ok(());
        });
        let synced = self.active.file.sync_data();
        mutate!(SyncRetried if synced.is_err() => let synced = self.active.file.sync_data());
        synced.context("sync", || self.path())?;
        let sync_bytes = self.active.place.offset_bytes - self.active.durable_bytes;
        self.spares.recent_syncs.add(sync_bytes, &self.options);
        self.active.durable_bytes = self.active.place.offset_bytes;
        self.active.predecessor.take().map_or(Ok(()), |full| full.seal(&self.disk))
    }

    /// Removes or recycles segments that the durable log does not need.
    fn recycle(&mut self) -> Result<(), Error> {
        let needless = |sealed: &Sealed| sealed.number < self.state.keep_from;
        let count = self.sealed.iter().take_while(|sealed| needless(sealed)).count();
        if count == 0 {
            return Ok(());
        }
        assert!(!self.is_dirty(), "the log must be synced before segments are recycled");
        let files: Vec<_> = self
            .sealed
            .drain(..count)
            .map(|sealed| (segment::name(sealed.number), sealed.file_bytes))
            .collect();
        recycle_files(&self.disk, &self.options, self.active.place.segment, &mut self.spares, files)
    }

    fn path(&self) -> PathBuf {
        self.disk.path(&segment::name(self.active.place.segment))
    }
}

/// Keeps some of `files` for reuse as future segments and removes the others, durably.
pub(super) fn recycle_files<D: Disk>(
    disk: &D,
    options: &Options,
    active: u64,
    spares: &mut SpareSegments<D>,
    files: Vec<(String, u64)>,
) -> Result<(), Error> {
    for (name, file_bytes) in files {
        let fits = (options.spare_bytes(active)..=options.segment_bytes).contains(&file_bytes);
        if fits && spares.recyclable.len() < options.recycled_max {
            let spare = spares.next_name();
            disk.rename(&name, &spare).context("rename", || disk.path(&name))?;
            spares.recyclable.push(spare);
        } else {
            disk.remove(&name).context("remove", || disk.path(&name))?;
        }
    }
    // Make the rename of a recycled segment durable before the file is zeroed. Otherwise a crash
    // could leave a zeroed file under the old segment's name.
    disk.sync_dir().context("sync the directory", || disk.path(""))
}

/// Turns `spare` into the segment at `place`, and writes its first record group without syncing it.
pub(super) fn begin_segment<D: Disk>(
    disk: &D,
    spare: SpareSegment<D>,
    place: Place,
    start: Start,
) -> Result<Active<D>, Error> {
    assert_eq!(place.offset_bytes, 0, "a new segment must begin at offset 0");
    let name = segment::name(place.segment);
    rename_durably(disk, &spare.name, &name)?;
    let mut group = start_group(&Start { segment_bytes: spare.bytes, ..start });
    let link = frame::seal(&mut group, place, 0);
    assert!(group.len() as u64 <= spare.bytes, "the start record must fit into the segment");
    spare.file.write_at(&group, 0).context("write", || disk.path(&name))?;
    let end_bytes = group.len() as u64;
    Ok(Active {
        file: spare.file,
        file_bytes: spare.bytes,
        place: Place { offset_bytes: end_bytes, previous: link, ..place },
        durable_bytes: 0,
        marked_bytes: 0,
        content_bytes: end_bytes,
        predecessor: None,
    })
}

fn rename_durably<D: Disk>(disk: &D, from: &str, to: &str) -> Result<(), Error> {
    disk.rename(from, to).context("rename", || disk.path(from))?;
    mutate!(SegmentNameUnsynced => return Ok(()));
    disk.sync_dir().context("sync the directory", || disk.path(""))
}

/// Encodes the first record group of a segment, with a blank header for `frame::seal` to fill in.
fn start_group(start: &Start) -> Vec<u8> {
    let mut group = vec![0; HEADER_BYTES];
    record::put_start(&mut group, start);
    group
}
