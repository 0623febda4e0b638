//! Reads and writes etcd's write-ahead log.
//!
//! A segment is named `SEQUENCE-INDEX.wal`, where `INDEX` was the next log index when the segment
//! was created. It holds frames, followed by zeros. A frame is a little-endian length word, an
//! [`EtcdRecord`], and padding to a multiple of eight bytes.

use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message;

use super::log::Log;
use super::messages::{Entry, EtcdRecord};
use super::{Error, Position, file_names};

const WORD_BYTES: usize = 8;
/// The unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;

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

    /// The position of the last entry in etcd's log. Finding it usually requires reading only the
    /// newest segment.
    pub(super) fn last_entry(&self) -> Result<Position, Error> {
        for from in (0..self.0.len()).rev() {
            let mut last = None;
            read_records(&self.0[from..], |record| {
                if record.kind == EtcdRecord::ENTRY {
                    last = Some(record.content::<Entry>()?.position());
                }
                Ok(())
            })?;
            if let Some(last) = last {
                return Ok(last);
            }
        }
        Ok(Position::default())
    }

    /// Reads the log after `snapshot`, for a database that has the entries up to `applied`.
    pub(super) fn read(&self, snapshot: Position, applied: u64) -> Result<Log, Error> {
        let mut log = Log::new(snapshot, applied);
        let first = self.0.iter().rposition(|segment| segment.first_index <= log.base());
        read_records(&self.0[first.unwrap_or(0)..], |record| log.push(record))?;
        Ok(log)
    }
}

/// Calls `visit` with each record of `segments`, which must end with the log's newest segment.
fn read_records(
    segments: &[Segment],
    mut visit: impl FnMut(EtcdRecord) -> Result<(), &'static str>,
) -> Result<(), Error> {
    // Each segment begins with the checksum of the one before, so a missing segment is detected.
    let mut crc = None;
    for (number, Segment { path, .. }) in segments.iter().enumerate() {
        let bytes = read_frames(path).map_err(Error::io(path))?;
        read_segment(&bytes, &mut crc, number + 1 == segments.len(), &mut visit)
            .map_err(|what| Error::Damaged { path: path.clone(), what })?;
    }
    Ok(())
}

/// Reads a segment up to the end of its frames. The rest of the 64 MB that etcd preallocates is
/// zeros, and is skipped.
fn read_frames(path: &Path) -> io::Result<Bytes> {
    let mut file = BufReader::with_capacity(1 << 20, File::open(path)?);
    let mut bytes = Vec::with_capacity(file.get_ref().metadata()?.len() as usize);
    loop {
        let begin = bytes.len();
        file.by_ref().take(WORD_BYTES as u64).read_to_end(&mut bytes)?;
        let Some((length, padding)) = lengths(&bytes[begin..]) else { return Ok(bytes.into()) };
        file.by_ref().take(length + padding).read_to_end(&mut bytes)?;
    }
}

/// Decodes the record length and the padding length of the frame at the start of `bytes`. Returns
/// `None` if there are no more frames.
fn lengths(bytes: &[u8]) -> Option<(u64, u64)> {
    let word = u64::from_le_bytes(*bytes.first_chunk()?);
    // The highest byte has a flag and the length of the padding.
    (word != 0).then_some((word & (u64::MAX >> 8), (word >> 56) & 0x7))
}

/// Calls `visit` with the records of one segment, which must continue the checksum `crc`.
pub(super) fn read_segment(
    bytes: &Bytes,
    crc: &mut Option<u32>,
    is_newest: bool,
    visit: &mut impl FnMut(EtcdRecord) -> Result<(), &'static str>,
) -> Result<(), &'static str> {
    for frame in Frame::all(bytes) {
        let Some(record) = frame.record().filter(|record| continues_checksum(record, *crc)) else {
            let is_end = is_newest && frame.is_torn();
            return if is_end { Ok(()) } else { Err("a record has a wrong checksum") };
        };
        *crc = Some(record.crc);
        if record.kind != EtcdRecord::CRC_SEED {
            visit(record)?;
        }
    }
    Ok(())
}

/// Writes the first segment of a log, from the kind and the data of each record.
pub(super) fn write_segment(
    out: &mut impl Write,
    records: impl Iterator<Item = (i64, Vec<u8>)>,
) -> io::Result<()> {
    const IS_PADDED: u64 = 0x80;
    let mut crc = 0;
    for (kind, data) in [(EtcdRecord::CRC_SEED, Vec::new())].into_iter().chain(records) {
        crc = crc32c::crc32c_append(crc, &data);
        let record = EtcdRecord { kind, crc, data: data.into() }.encode_to_vec();
        let padding = record.len().next_multiple_of(WORD_BYTES) - record.len();
        let highest = if padding == 0 { 0 } else { IS_PADDED | padding as u64 };
        out.write_all(&(highest << 56 | record.len() as u64).to_le_bytes())?;
        out.write_all(&record)?;
        out.write_all(&[0; WORD_BYTES][..padding])?;
    }
    Ok(())
}

/// Decodes the records of a segment without verifying their checksums.
#[cfg(feature = "sim")]
pub(super) fn unchecked_records(bytes: &Bytes) -> impl Iterator<Item = EtcdRecord> {
    let records = Frame::all(bytes).map_while(|frame| frame.record());
    records.filter(|record| record.kind != EtcdRecord::CRC_SEED)
}

/// The offsets at which the records of a segment end.
#[cfg(test)]
pub(super) fn record_ends(bytes: &Bytes) -> Vec<usize> {
    Frame::all(bytes).map(|frame| frame.end).collect()
}

fn continues_checksum(record: &EtcdRecord, crc: Option<u32>) -> bool {
    match (record.kind, crc) {
        (EtcdRecord::CRC_SEED, None) => true,
        (0, _) | (_, None) => false,
        (_, Some(crc)) => record.crc == crc32c::crc32c_append(crc, &record.data),
    }
}

/// The byte range of a record in its segment. The range may extend past the segment's end.
struct Frame<'a> {
    segment: &'a Bytes,
    begin: usize,
    record_end: usize,
    end: usize,
}

impl<'a> Frame<'a> {
    fn all(segment: &'a Bytes) -> impl Iterator<Item = Self> {
        std::iter::successors(Self::at(segment, 0), |frame| Self::at(frame.segment, frame.end))
    }

    /// The frame at `offset`, or `None` if there are no more frames.
    fn at(segment: &'a Bytes, offset: usize) -> Option<Self> {
        let (length, padding) = lengths(segment.get(offset..)?)?;
        let begin = offset + WORD_BYTES;
        let record_end = begin.saturating_add(usize::try_from(length).unwrap_or(usize::MAX));
        let end = record_end.saturating_add(padding as usize);
        Some(Self { segment, begin, record_end, end })
    }

    fn record(&self) -> Option<EtcdRecord> {
        self.segment.get(..self.end)?;
        EtcdRecord::decode(self.segment.slice(self.begin..self.record_end)).ok()
    }

    /// Whether the frame was only partly written: the file ends within it, or its bytes in some
    /// sector are all zero. Such a record was never synced, so no acknowledged write depends on it.
    fn is_torn(&self) -> bool {
        // No request exceeds this size. A frame that claims to be longer has a damaged length
        // field, and must not count as a torn write.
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
