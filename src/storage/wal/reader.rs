//! Reading the log at start: finding its end, detecting damage, and returning its records.
//!
//! There are two passes. Opening reads the first group of each segment and all of the last segment,
//! to find the base snapshot, the hard state and the end of the log. [`WalReader::replay`] then
//! streams the needed segments in order through one buffer, and discards a torn write at the end.
//!
//! Only data that was never acknowledged is discarded. A write at the end of the last segment
//! counts as torn if one of its sectors is blank and no later group marks it as durable. Every
//! other defect is reported as damage (`docs/internals/wal.md` has the full reasoning).

use std::collections::VecDeque;
use std::sync::Arc;

use crate::raft::types::{Entry, EntryId, HardState, Index, SnapshotMeta};
use crate::storage::disk::{Access, Disk, DiskFile};
use crate::storage::error::{Context, Error};
use crate::storage::identity::Identity;
use crate::testpoints::{Mark, mark, mutate};

use super::frame::Place;
use super::options::Options;
use super::record::{LogRecord, Start};
use super::segment::{self, GroupReader, Next, SEAL_BYTES, Unsealed};
use super::spare::{self, RecentSyncs};
use super::state::{LogState, Volume};
use super::{Active, Sealed, SpareKind, SpareSegments, Wal};

/// A replayed log record. Entries that the base snapshot covers are omitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// An entry. It replaces all earlier replayed entries with the same or a higher index.
    Entry(Entry),
    /// A term, vote and commit index. The entries up to that commit index are final: no later
    /// record replaces them.
    HardState(HardState),
    /// All entries replayed so far must be discarded.
    Restart,
}

/// A reader for a write-ahead log that has been opened and validated, but not yet replayed.
pub(crate) struct WalReader<D: Disk> {
    disk: D,
    options: Options,
    identity: Identity,
    lock: Arc<D::Lock>,
    /// The state at the end of the log.
    state: LogState,
    /// The start records of all needed segments, including the active segment.
    starts: Vec<Start>,
    /// The end of the log.
    end: Place,
    /// Whether a torn, unacknowledged write follows `end`.
    torn: bool,
    marked_bytes: u64,
    content_bytes: u64,
    /// The numbers of unneeded segments, which a snapshot covers or which never got a start record.
    leftovers: Vec<u64>,
    spare_names: Vec<String>,
    reserve_exists: bool,
}

impl<D: Disk> WalReader<D> {
    /// Finds the log of `identity`; `None` if the directory holds no segment at all.
    pub(crate) fn open(
        disk: &D,
        options: Options,
        identity: Identity,
        lock: Arc<D::Lock>,
    ) -> Result<Option<Self>, Error> {
        options.check();
        let names = disk.list().context("list", || disk.path(""))?;
        let numbers = segment_numbers(&names);
        let Some(newest) = numbers.last().copied() else {
            return Ok(None);
        };

        let (active, mut leftovers) = find_active(disk, newest, &numbers)?;
        let ActiveScan { start, state, end, torn, marked_bytes, content_bytes } =
            scan_active(disk, active, identity)?;
        leftovers.extend(numbers.iter().filter(|number| **number < state.keep_from));
        let mut starts = Vec::new();
        for number in state.keep_from..active {
            starts.push(read_start(disk, number, identity)?);
        }
        starts.push(start);
        Ok(Some(Self {
            disk: disk.clone(),
            options,
            identity,
            lock,
            state,
            starts,
            end,
            torn,
            marked_bytes,
            content_bytes,
            leftovers,
            reserve_exists: names.iter().any(|name| name == segment::RESERVE),
            spare_names: names
                .into_iter()
                .filter(|name| segment::parse_spare_name(name).is_some())
                .collect(),
        }))
    }

    /// The term, vote and commit index at the end of the log.
    pub(crate) fn hard_state(&self) -> HardState {
        self.state.hard_state
    }

    /// The snapshot or first configuration after which the log begins.
    pub(crate) fn base(&self) -> &SnapshotMeta {
        &self.state.base
    }

    /// The last entry.
    pub(crate) fn last(&self) -> EntryId {
        self.state.last
    }

    /// Passes every record to `visit`, in order. Then prepares the log for appending: discards a
    /// torn write at the end, and makes all replayed data durable.
    pub(crate) fn replay<E: From<Error>>(
        self,
        visit: impl FnMut(Record) -> Result<(), E>,
    ) -> Result<Wal<D>, E> {
        let mut replay = Replay {
            base: self.state.base.last.index,
            handed_out: self.state.base.last.index,
            state: LogState::of_start(&self.starts[0]),
            volume: Volume::default(),
            visit,
        };
        let mut sealed = VecDeque::new();
        let mut unsealed = Vec::new();
        let mut previous: Option<Place> = None;
        for (at, start) in self.starts.iter().enumerate() {
            let number = self.state.keep_from + at as u64;
            let mut reader = GroupReader::open(&self.disk, number)?;
            let expected_end_bytes = match self.starts.get(at + 1) {
                Some(next) => next.previous_end_bytes,
                None => self.end.offset_bytes,
            };
            replay.segment(&mut reader, start, previous, expected_end_bytes)?;
            previous = Some(reader.place());
            if number < self.end.segment {
                let file_bytes = start.segment_bytes;
                let full = Sealed { number, last: replay.state.last.index, file_bytes };
                sealed.push_back(full);
                // Remember to add a missing seal (the segment's trailer). A crash or an older
                // release can leave a full segment without one.
                if !reader.is_sealed() && expected_end_bytes + SEAL_BYTES <= file_bytes {
                    unsealed.push(full);
                }
            }
        }
        let handed_out = replay.handed_out == self.state.last.index;
        if replay.state != self.state || previous != Some(self.end) || !handed_out {
            let path = self.disk.path(&segment::name(self.end.segment));
            let what = "the log changed between two reads";
            return Err(Error::corrupt(path, self.end.offset_bytes, what).into());
        }
        let Replay { mut volume, .. } = replay;
        volume.release(self.state.base.last.index);
        let wal = self.finish(sealed, volume)?;
        // Write the missing seals. A seal records that the next segment exists, so this had to wait
        // until the start of the newest segment was durable.
        for Sealed { number, file_bytes, .. } in unsealed {
            let name = segment::name(number);
            let file =
                wal.disk.open(&name, Access::Write).context("open", || wal.disk.path(&name))?;
            Unsealed { number, file, file_bytes }.seal(&wal.disk)?;
        }
        Ok(wal)
    }

    /// Makes the log ready for appending.
    fn finish(self, sealed: VecDeque<Sealed>, volume: Volume) -> Result<Wal<D>, Error> {
        let name = segment::name(self.end.segment);
        let path = || self.disk.path(&name);
        let file_bytes = self.starts[self.starts.len() - 1].segment_bytes;
        let file = self.disk.open(&name, Access::Write).context("open", path)?;
        let end_bytes = self.end.offset_bytes;
        let torn = self.torn;
        if torn {
            mark(Mark::TornTailCut);
        }
        mutate!(TailNotBlanked => let torn = false);
        if torn {
            // Zero the rest of the segment, so that no stale record group is read after new groups.
            spare::blank(&file, end_bytes, file_bytes).context("zero", path)?;
        }
        let unsynced_from = self.marked_bytes;
        mutate!(FoundNotRewritten => let unsynced_from = end_bytes);
        rewrite(&file, unsynced_from, end_bytes).context("rewrite", path)?;
        file.sync_data().context("sync", path)?;

        let mut spares = SpareSegments {
            ready: None,
            reserve: None,
            reserve_exists: self.reserve_exists,
            reserve_is_short: false,
            awaited: None,
            preferred: SpareKind::Next,
            recent_syncs: RecentSyncs::default(),
            recyclable: Vec::new(),
            counter: self
                .spare_names
                .iter()
                .filter_map(|name| segment::parse_spare_name(name))
                .max()
                .unwrap_or(0),
        };
        let leftovers = self.leftovers.iter().map(|number| segment::name(*number));
        let mut files = Vec::new();
        for name in self.spare_names.iter().cloned().chain(leftovers) {
            let path = || self.disk.path(&name);
            let file = self.disk.open(&name, Access::Read).context("open", path)?;
            let file_bytes = file.len_bytes().context("read", path)?;
            files.push((name, file_bytes));
        }
        super::recycle_files(&self.disk, &self.options, self.end.segment, &mut spares, files)?;

        let mut wal = Wal {
            active: Active {
                file,
                file_bytes,
                place: self.end,
                durable_bytes: end_bytes,
                marked_bytes: self.marked_bytes,
                content_bytes: self.content_bytes,
                predecessor: None,
            },
            disk: self.disk,
            options: self.options,
            identity: self.identity,
            _lock: self.lock,
            state: self.state,
            volume,
            sealed,
            spares,
            buffer: Vec::new(),
            poisoned: false,
        };
        wal.write_durability_marker()?;
        Ok(wal)
    }
}

/// Rewrites the bytes `from..to`, so that the next sync flushes them. If a sync failed before the
/// restart, their pages may be cached and marked clean without being on the disk.
fn rewrite(file: &impl DiskFile, from: u64, to: u64) -> std::io::Result<()> {
    let mut block = vec![0; 256 << 10];
    let mut at = from;
    while at < to {
        let bytes = (to - at).min(block.len() as u64) as usize;
        if file.read_at(&mut block[..bytes], at)? < bytes {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        file.write_at(&block[..bytes], at)?;
        at += bytes as u64;
    }
    Ok(())
}

/// The last entry of the log of `identity`, found as [`WalReader::open`] finds it, but without the
/// directory's lock. `None` if the directory holds no segment at all.
pub(crate) fn last_entry<D: Disk>(disk: &D, identity: Identity) -> Result<Option<EntryId>, Error> {
    let numbers = segment_numbers(&disk.list().context("list", || disk.path(""))?);
    let Some(newest) = numbers.last() else { return Ok(None) };
    let (active, _) = find_active(disk, *newest, &numbers)?;
    Ok(Some(scan_active(disk, active, identity)?.state.last))
}

/// The numbers of the segments among `names`, in ascending order.
fn segment_numbers(names: &[String]) -> Vec<u64> {
    let mut numbers: Vec<u64> = names.iter().filter_map(|name| segment::parse_name(name)).collect();
    numbers.sort_unstable();
    numbers
}

/// Finds the active segment, which is the newest one with a start record. Also returns the numbers
/// of any later segments.
fn find_active<D: Disk>(disk: &D, newest: u64, numbers: &[u64]) -> Result<(u64, Vec<u64>), Error> {
    let mut reader = GroupReader::open(disk, newest)?;
    if let Next::Group(_) = reader.next()? {
        return Ok((newest, Vec::new()));
    }
    // The newest segment has no start record: a crash came between its rename and its first sync.
    // The log then ends with the previous segment, which is complete.
    reader.examine_rest()?;
    let before = newest.checked_sub(1).filter(|before| numbers.contains(before));
    match before {
        Some(before) => {
            mark(Mark::UnbegunSegment);
            Ok((before, vec![newest]))
        }
        None => {
            Err(reader
                .corrupt(0, "the newest segment is blank and the previous segment is missing"))
        }
    }
}

struct ActiveScan {
    start: Start,
    state: LogState,
    end: Place,
    torn: bool,
    marked_bytes: u64,
    content_bytes: u64,
}

fn scan_active<D: Disk>(disk: &D, number: u64, identity: Identity) -> Result<ActiveScan, Error> {
    let start = read_start(disk, number, identity)?;
    let mut reader = GroupReader::open(disk, number)?;
    if reader.is_sealed() {
        return Err(segment::successor_lost(disk, number));
    }
    let mut state = LogState::of_start(&start);
    let mut content_bytes = 0;
    while let Next::Group(group) = reader.next()? {
        let before = state.hard_state;
        let at = group.header.place.offset_bytes;
        // Skip the records of the first group, which `read_start` has already read.
        let mut content = at == 0;
        for record in if at == 0 { Vec::new() } else { group.records } {
            state.apply(&record, number).map_err(|what| reader.corrupt(at, what))?;
            content |= !matches!(record, LogRecord::HardState(_));
        }
        let after = state.hard_state;
        content |= (after.term, after.vote) != (before.term, before.vote);
        if content {
            content_bytes = reader.place().offset_bytes;
        }
    }
    let torn = reader.examine_rest()?;
    let (end, marked_bytes) = (reader.place(), reader.durable_bytes());
    Ok(ActiveScan { start, state, end, torn, marked_bytes, content_bytes })
}

/// Reads and validates the start record of segment `number`. A missing segment is damage.
fn read_start<D: Disk>(disk: &D, number: u64, identity: Identity) -> Result<Start, Error> {
    let mut reader = GroupReader::open(disk, number).map_err(|error| match error {
        Error::Io { path, source, .. } if source.kind() == std::io::ErrorKind::NotFound => {
            Error::corrupt(path, 0, "the segment is missing")
        }
        other => other,
    })?;
    let Next::Group(group) = reader.next()? else {
        return Err(reader.corrupt(0, "the segment has no start record"));
    };
    let Some(LogRecord::Start(start)) = group.records.into_iter().next() else {
        return Err(reader.corrupt(0, "the segment does not begin with a start record"));
    };
    identity.check(disk, &segment::name(number), start.identity)?;
    if start.keep_from > number {
        return Err(reader.corrupt(0, "the segment's start record marks this segment as obsolete"));
    }
    if start.segment_bytes != reader.file_bytes() {
        let what = format!(
            "the segment file's length has changed: it was {} bytes when the segment was started",
            start.segment_bytes
        );
        return Err(reader.corrupt(reader.file_bytes(), what));
    }
    Ok(start)
}

/// The state of a log replay, which passes the records of each segment to `visit`.
struct Replay<V> {
    base: Index,
    /// The index of the last entry that has been passed to `visit`.
    handed_out: Index,
    state: LogState,
    volume: Volume,
    visit: V,
}

impl<V> Replay<V> {
    /// Replays one segment. It must link to `previous`, the end of the preceding segment, and must
    /// end at `expected_end_bytes`.
    fn segment<D: Disk, E: From<Error>>(
        &mut self,
        reader: &mut GroupReader<D>,
        start: &Start,
        previous: Option<Place>,
        expected_end_bytes: u64,
    ) -> Result<(), E>
    where
        V: FnMut(Record) -> Result<(), E>,
    {
        let number = reader.place().segment;
        let Next::Group(first) = reader.next()? else {
            return Err(reader.corrupt(0, "the segment has no start record").into());
        };
        if previous.is_some_and(|previous| previous.previous != first.header.place.previous) {
            return Err(reader
                .corrupt(0, "the segment does not continue the previous segment")
                .into());
        }
        // A segment's start record may have a higher commit index than the previous segment ended
        // with. The reason is that a change of the commit index alone is not written to the log.
        let commit = start.hard_state.commit;
        let goes_back = commit < self.state.hard_state.commit;
        self.state.hard_state.commit = commit;
        if goes_back || self.state != LogState::of_start(start) {
            let what = "the start record does not match the end of the previous segment";
            return Err(reader.corrupt(0, what).into());
        }
        (self.visit)(Record::HardState(start.hard_state))?;

        while reader.place().offset_bytes < expected_end_bytes {
            let at = reader.place().offset_bytes;
            let Next::Group(group) = reader.next()? else {
                return Err(reader.corrupt(at, "a record group is missing").into());
            };
            let group_bytes = reader.place().offset_bytes - at;
            let mut first = None;
            for record in group.records {
                if let LogRecord::Entry(entry) = &record {
                    first.get_or_insert(entry.id.index);
                }
                self.state.apply(&record, number).map_err(|what| reader.corrupt(at, what))?;
                self.hand_out(record)?;
            }
            if first.is_some() {
                self.volume.add(first, group_bytes);
            }
        }
        if reader.place().offset_bytes != expected_end_bytes {
            let what = "a record group extends past the recorded end of the segment";
            return Err(reader.corrupt(expected_end_bytes, what).into());
        }
        Ok(())
    }

    fn hand_out<E>(&mut self, record: LogRecord) -> Result<(), E>
    where
        V: FnMut(Record) -> Result<(), E>,
    {
        match record {
            LogRecord::HardState(hard_state) => (self.visit)(Record::HardState(hard_state)),
            // Skip an entry that follows a gap in the indexes. Such a gap appears when a received
            // snapshot has caused a segment's removal. The replay reaches that snapshot later, and
            // then discards all earlier entries anyway.
            LogRecord::Entry(entry) if entry.id.index.prev() > self.handed_out => Ok(()),
            LogRecord::Entry(entry) if entry.id.index > self.base => {
                self.handed_out = entry.id.index;
                (self.visit)(Record::Entry(entry))
            }
            // This entry is not replayed, because the base snapshot covers it. But writing it
            // truncated the log at its index, so discard the entries replayed so far.
            LogRecord::Entry(_) => self.restart(),
            LogRecord::Snapshot(_) => {
                self.volume.restart();
                self.restart()
            }
            LogRecord::Start(_) | LogRecord::Release { .. } => Ok(()),
        }
    }

    fn restart<E>(&mut self) -> Result<(), E>
    where
        V: FnMut(Record) -> Result<(), E>,
    {
        if self.handed_out == self.base {
            return Ok(());
        }
        mark(Mark::LogRestarted);
        self.handed_out = self.base;
        (self.visit)(Record::Restart)
    }
}
