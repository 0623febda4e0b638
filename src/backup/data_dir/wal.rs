//! Reads etcd's write-ahead log.
//!
//! A segment is named `SEQUENCE-INDEX.wal`, after the index that followed the log when it was
//! begun. It holds frames, and then zeros. A frame is a little-endian word, a [`Record`], and
//! padding to a multiple of eight bytes. An entry replaces all earlier ones from its index on.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message;

use super::messages::{ConfChange, Entry, HardState, Owner, Payload, Record, SnapshotMark};
use super::{Error, Position, file_names};

/// The kinds of records.
const OWNER: i64 = 1;
const ENTRY: i64 = 2;
const HARD_STATE: i64 = 3;
const CRC_SEED: i64 = 4;
const SNAPSHOT: i64 = 5;

const WORD_BYTES: usize = 8;
/// The unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;

/// The part of the log beyond the database.
#[derive(Debug, Default)]
pub(super) struct Log {
    pub(super) owner: Owner,
    pub(super) state: HardState,
    /// The last entry or snapshot.
    pub(super) last: Position,
    /// The entries that the database lacks, committed or not.
    pub(super) tail: Vec<Entry>,
    /// The members added by the entries that were read.
    pub(super) added: BTreeSet<u64>,
}

/// The segments of a log, oldest first. There is at least one.
#[derive(Debug)]
pub(super) struct Segments(Vec<Segment>);

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Segment {
    sequence: u64,
    first_index: u64,
    path: PathBuf,
}

impl Segments {
    pub(super) fn list(directory: &Path) -> Result<Self, Error> {
        let segment = |name: &String| {
            let (sequence, index) = name.strip_suffix(".wal")?.split_once('-')?;
            let number = |hex| u64::from_str_radix(hex, 16).ok();
            let path = directory.join(name);
            Some(Segment { sequence: number(sequence)?, first_index: number(index)?, path })
        };
        let mut segments: Vec<_> = file_names(directory)?.iter().filter_map(segment).collect();
        if segments.is_empty() {
            return Err(Error::NoLog(directory.to_owned()));
        }
        segments.sort();
        Ok(Self(segments))
    }

    /// The segment that etcd appends to.
    pub(super) fn newest(&self) -> &Path {
        &self.0.last().expect("there is at least one").path
    }

    /// The last entry. Usually reads the newest segment only.
    pub(super) fn last_entry(&self) -> Result<Position, Error> {
        for from in (0..self.0.len()).rev() {
            let mut last = None;
            read_records(&self.0[from..], |record| {
                if record.kind == ENTRY {
                    last = Some(position(&decode(record)?));
                }
                Ok(())
            })?;
            if let Some(last) = last {
                return Ok(last);
            }
        }
        Ok(Position::default())
    }

    /// Reads the log from index `from` on, for a database that has the entries up to `applied`.
    pub(super) fn read(&self, from: u64, applied: u64) -> Result<Log, Error> {
        const GAP: &str = "entries are missing between the database and the end of the log";
        let first = self.0.iter().rposition(|segment| segment.first_index <= from).unwrap_or(0);
        let mut log = Log::default();
        read_records(&self.0[first..], |record| {
            match record.kind {
                OWNER => log.owner = decode(record)?,
                HARD_STATE => log.state = decode(record)?,
                SNAPSHOT => {
                    let SnapshotMark { index, term } = decode(record)?;
                    log.last = log.last.max(Position { term, index });
                }
                ENTRY => {
                    let entry: Entry = decode(record)?;
                    log.last = position(&entry);
                    log.added.extend(added_by(&entry));
                    let kept = entry.index.saturating_sub(applied).saturating_sub(1);
                    if kept > log.tail.len() as u64 {
                        return Err(GAP);
                    }
                    log.tail.truncate(kept as usize);
                    if entry.index > applied {
                        log.tail.push(entry);
                    }
                }
                _ => return Err("a record is of an unknown kind"),
            }
            Ok(())
        })?;
        let damaged = |what| Err(Error::Damaged { path: self.newest().to_owned(), what });
        if log.owner.member_id == 0 || log.owner.cluster_id == 0 {
            return damaged("it names no member");
        }
        let reached = applied.saturating_add(log.tail.len() as u64);
        if reached < log.last.index.max(log.state.commit) { damaged(GAP) } else { Ok(log) }
    }
}

fn position(entry: &Entry) -> Position {
    Position { term: entry.term, index: entry.index }
}

fn added_by(entry: &Entry) -> Option<u64> {
    // Ordinary entries are many, and are not decoded.
    let Payload::Change(change) = (entry.kind != 0).then(|| entry.payload())?? else { return None };
    matches!(change.kind, ConfChange::ADD | ConfChange::ADD_LEARNER).then_some(change.member_id)
}

fn decode<M: Message + Default>(record: Record) -> Result<M, &'static str> {
    M::decode(record.data).map_err(|_| "a record cannot be decoded")
}

/// Calls `visit` with the records of `segments`, the last of which is the newest of the log.
fn read_records(
    segments: &[Segment],
    mut visit: impl FnMut(Record) -> Result<(), &'static str>,
) -> Result<(), Error> {
    // Each segment begins with the checksum of the one before, so a missing segment is detected.
    let mut crc = None;
    for (number, Segment { path, .. }) in segments.iter().enumerate() {
        let damaged = |what| Error::Damaged { path: path.clone(), what };
        let bytes = Bytes::from(fs::read(path).map_err(Error::io(path))?);
        let mut offset = 0;
        while let Some(frame) = Frame::at(&bytes, offset) {
            let Some(record) = frame.record(crc) else {
                if number + 1 == segments.len() && frame.is_torn() {
                    return Ok(());
                }
                return Err(damaged("a record has a wrong checksum"));
            };
            (crc, offset) = (Some(record.crc), frame.end);
            if record.kind != CRC_SEED {
                visit(record).map_err(damaged)?;
            }
        }
    }
    Ok(())
}

/// The place of a record in its segment. It may exceed the segment.
struct Frame<'a> {
    segment: &'a Bytes,
    begin: usize,
    record_end: usize,
    end: usize,
}

impl<'a> Frame<'a> {
    /// None at the end of the records.
    fn at(segment: &'a Bytes, offset: usize) -> Option<Self> {
        let word = u64::from_le_bytes(*segment.get(offset..)?.first_chunk()?);
        // The highest byte has a flag and the length of the padding.
        let (length, padding) = (word & (u64::MAX >> 8), (word >> 56) & 0x7);
        let begin = offset + WORD_BYTES;
        let record_end = begin.saturating_add(usize::try_from(length).unwrap_or(usize::MAX));
        let end = record_end.saturating_add(padding as usize);
        (word != 0).then_some(Self { segment, begin, record_end, end })
    }

    /// The record, if it continues the checksum `crc`.
    fn record(&self, crc: Option<u32>) -> Option<Record> {
        self.segment.get(..self.end)?;
        let record = Record::decode(self.segment.slice(self.begin..self.record_end)).ok()?;
        let expected = match (record.kind, crc) {
            (CRC_SEED, None) => record.crc,
            (0, _) | (_, None) => return None,
            (_, Some(crc)) => crc32c::crc32c_append(crc, &record.data),
        };
        (record.crc == expected).then_some(record)
    }

    /// Whether a part of it was never written: the file ends before it, or its share of a sector
    /// is zeros. Such a record was not synced, so no acknowledged write depends on it.
    fn is_torn(&self) -> bool {
        // No request is that large, so a longer frame has a damaged length.
        const RECORD_BYTES_MAX: usize = 1 << 30;
        let Some(bytes) = self.segment.get(self.begin..self.end) else {
            return self.end - self.begin <= RECORD_BYTES_MAX;
        };
        let to_border = SECTOR_BYTES - self.begin % SECTOR_BYTES;
        let (first, rest) = bytes.split_at(to_border.min(bytes.len()));
        let mut shares = std::iter::once(first).chain(rest.chunks(SECTOR_BYTES));
        shares.any(|share| share.iter().all(|byte| *byte == 0))
    }
}
