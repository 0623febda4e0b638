//! Names the log's segment files, and reads a segment group by group.
//!
//! A [`GroupReader`] verifies everything that it returns, and holds one block of the file at a
//! time. After the last group it distinguishes unwritten space from a torn write. Any defect that a
//! crash cannot explain is reported as damage. `WalReader`, which sees all segments, decides
//! whether the log may end in this segment.
//!
//! A full segment ends with a *seal*, which is written once the next segment is durable. So a log
//! whose newest segment is sealed has lost a file (`docs/adr/0030-sealed-segments.md`).

use std::path::PathBuf;

use crate::storage::disk::{Access, Disk, DiskFile};
use crate::storage::error::{Context, Error};
use crate::testpoints::mutate;

use super::frame::{self, ALIGN_BYTES, Body, HEADER_BYTES, Header, HeaderBytes, Place, VERSION};
use super::record::{self, LogRecord};

const NAME_PREFIX: &str = "wal-";
const SPARE_PREFIX: &str = "spare-";
/// The file that becomes a segment when the disk has no space for another.
pub(crate) const RESERVE: &str = "reserve";
/// The size of one read. A replay needs no more memory, unless a record group is larger.
const BLOCK_BYTES: usize = 256 << 10;

/// The number of bytes at the end of a segment that are reserved for its seal, the trailer which
/// records that a next segment exists.
pub(crate) const SEAL_BYTES: u64 = 64;
const SEAL_MAGIC: [u8; 8] = *b"RWALSEAL";

fn seal_of(number: u64) -> [u8; SEAL_BYTES as usize] {
    let mut seal = [0; SEAL_BYTES as usize];
    seal[..8].copy_from_slice(&SEAL_MAGIC);
    seal[8..16].copy_from_slice(&number.to_le_bytes());
    seal
}

/// A full segment that still lacks its seal, the trailer which records that a next segment exists.
pub(crate) struct Unsealed<D: Disk> {
    pub(crate) number: u64,
    pub(crate) file: D::File,
    pub(crate) file_bytes: u64,
}

impl<D: Disk> Unsealed<D> {
    /// Durably writes the seal, the trailer which records that a next segment exists. The start of
    /// that next segment must already be durable.
    pub(crate) fn seal(self, disk: &D) -> Result<(), Error> {
        let written = self.file.write_at(&seal_of(self.number), self.file_bytes - SEAL_BYTES);
        let synced = written.and_then(|()| self.file.sync_data());
        synced.context("seal", || disk.path(&name(self.number)))
    }
}

/// The error for a missing newest segment. The last segment found, `number`, has a seal, which is
/// written only after a next segment exists.
pub(crate) fn successor_lost<D: Disk>(disk: &D, number: u64) -> Error {
    let what = "the segment is missing or blank, but the previous segment records that it existed";
    Error::corrupt(disk.path(&name(number.saturating_add(1))), 0, what)
}

/// The name of segment `number`.
pub(crate) fn name(number: u64) -> String {
    format!("{NAME_PREFIX}{number:010}")
}

/// The number in a segment's name.
pub(crate) fn parse_name(name: &str) -> Option<u64> {
    parse(name, NAME_PREFIX)
}

/// The name of a file that will become a segment.
pub(crate) fn spare_name(number: u64) -> String {
    format!("{SPARE_PREFIX}{number:010}")
}

/// The number in a spare's name.
pub(crate) fn parse_spare_name(name: &str) -> Option<u64> {
    parse(name, SPARE_PREFIX)
}

fn parse(name: &str, prefix: &str) -> Option<u64> {
    let digits = name.strip_prefix(prefix)?;
    if digits.len() < 10 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    digits.parse().ok()
}

/// A group that passed every check.
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) header: Header,
    pub(crate) records: Vec<LogRecord>,
}

/// The content of a segment at an offset.
#[derive(Debug)]
pub(crate) enum Next {
    Group(Group),
    /// No record group: nothing was written here, or the write is incomplete.
    End,
}

/// Reads a segment's record groups in order.
pub(crate) struct GroupReader<D: Disk> {
    disk: D,
    name: String,
    file: D::File,
    file_bytes: u64,
    is_sealed: bool,
    place: Place,
    /// The highest synced offset recorded in any record group that has been read so far.
    durable_bytes: u64,
    block: Vec<u8>,
    block_at_bytes: u64,
}

impl<D: Disk> GroupReader<D> {
    /// Opens segment `number`, at its first record group. Does not check that the segment continues
    /// the previous segment's checksum chain.
    pub(crate) fn open(disk: &D, number: u64) -> Result<Self, Error> {
        let name = name(number);
        let path = || disk.path(&name);
        let file = disk.open(&name, Access::Read).context("open", path)?;
        let file_bytes = file.len_bytes().context("read", path)?;
        let mut end = [0; SEAL_BYTES as usize];
        file.read_at(&mut end, file_bytes.saturating_sub(SEAL_BYTES)).context("read", path)?;
        Ok(Self {
            disk: disk.clone(),
            file,
            file_bytes,
            is_sealed: file_bytes >= SEAL_BYTES && end == seal_of(number),
            name,
            place: Place { segment: number, offset_bytes: 0, previous: 0 },
            durable_bytes: 0,
            block: Vec::new(),
            block_at_bytes: 0,
        })
    }

    /// Where the next record group is expected.
    pub(crate) fn place(&self) -> Place {
        self.place
    }

    /// The highest synced offset recorded in any record group that has been read so far.
    pub(crate) fn durable_bytes(&self) -> u64 {
        self.durable_bytes
    }

    pub(crate) fn file_bytes(&self) -> u64 {
        self.file_bytes
    }

    pub(crate) fn is_sealed(&self) -> bool {
        self.is_sealed
    }

    /// Where the space for groups ends.
    fn limit_bytes(&self) -> u64 {
        if self.is_sealed { self.file_bytes - SEAL_BYTES } else { self.file_bytes }
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.disk.path(&self.name)
    }

    /// Returns the next record group, and advances past it. At the end it does not advance.
    pub(crate) fn next(&mut self) -> Result<Next, Error> {
        let at = self.place.offset_bytes;
        if at + HEADER_BYTES as u64 > self.limit_bytes() {
            return Ok(Next::End);
        }
        let header = match self.header_at(at)? {
            HeaderBytes::Blank => return Ok(Next::End),
            HeaderBytes::Valid(header) => header,
            HeaderBytes::Future(version) => return Err(self.future(version)),
            HeaderBytes::Damaged => return Err(self.corrupt(at, "a header's checksum is wrong")),
        };
        let mut expected = self.place;
        // Accept any previous checksum in the segment's first record group. The caller verifies it,
        // because only the caller knows the previous segment.
        if at == 0 {
            expected.previous = header.place.previous;
        }
        mutate!(ChainUnchecked => expected.previous = header.place.previous);
        if header.place != expected {
            return Err(self.corrupt(at, displaced(header.place, expected)));
        }
        if header.durable_bytes > at || header.end_bytes() > self.file_bytes {
            return Err(
                self.corrupt(at, "a record group's header has an impossible length or offset")
            );
        }
        let stored_bytes = header.stored_bytes() as usize;
        match frame::open_body(&header, self.bytes_at(at + HEADER_BYTES as u64, stored_bytes)?) {
            Body::Valid(body) => {
                let records = record::decode(&body);
                let records = records.ok_or_else(|| Error::unknown_layout(self.path(), VERSION))?;
                self.durable_bytes = self.durable_bytes.max(header.durable_bytes);
                self.place.previous = header.link;
                self.place.offset_bytes = header.end_bytes();
                Ok(Next::Group(Group { header, records }))
            }
            Body::Torn => Ok(Next::End),
            Body::Damaged => Err(self.corrupt(at, "a record group's checksum is wrong")),
        }
    }

    /// Checks the rest of the segment after the last record group. Returns `false` if it is blank,
    /// and `true` if it holds remains of unacknowledged writes. Fails if a header there records a
    /// durable offset past the last group, because acknowledged data is then lost.
    pub(crate) fn examine_rest(&mut self) -> Result<bool, Error> {
        let end = self.place.offset_bytes;
        let mut at = end;
        let mut remains = false;
        while at < self.limit_bytes() {
            let bytes = (self.limit_bytes() - at).min(BLOCK_BYTES as u64) as usize;
            if frame::is_blank(self.bytes_at(at, bytes)?) {
                at += bytes as u64;
                continue;
            }
            remains = true;
            let block_end = at + bytes as u64;
            while at + HEADER_BYTES as u64 <= block_end {
                let proves_more = match self.header_at(at)? {
                    HeaderBytes::Valid(header) => {
                        header.place.segment == self.place.segment
                            && header.place.offset_bytes == at
                            && header.durable_bytes > end
                    }
                    HeaderBytes::Blank | HeaderBytes::Future(_) | HeaderBytes::Damaged => false,
                };
                mutate!(MarkerIgnored => let proves_more = false);
                if proves_more {
                    let what = format!(
                        "synced data is lost: the record at byte {at} shows that the log had been \
                         synced beyond the damaged position"
                    );
                    return Err(self.corrupt(end, what));
                }
                at += ALIGN_BYTES as u64;
            }
            at = block_end;
        }
        Ok(remains)
    }

    pub(crate) fn corrupt(&self, at_bytes: u64, what: impl Into<String>) -> Error {
        Error::corrupt(self.path(), at_bytes, what)
    }

    fn future(&self, version: u16) -> Error {
        Error::Version { path: self.path(), found: version.into(), supported: VERSION.into() }
    }

    fn header_at(&mut self, at_bytes: u64) -> Result<HeaderBytes, Error> {
        let bytes = self.bytes_at(at_bytes, HEADER_BYTES)?;
        Ok(Header::decode(bytes.try_into().expect("a header's length was asked for")))
    }

    /// Reads exactly `bytes` bytes of the file, through the block buffer.
    fn bytes_at(&mut self, at_bytes: u64, bytes: usize) -> Result<&[u8], Error> {
        let held = self.block_at_bytes..self.block_at_bytes + self.block.len() as u64;
        if at_bytes < held.start || at_bytes + bytes as u64 > held.end {
            let wanted = (self.file_bytes - at_bytes).min(BLOCK_BYTES.max(bytes) as u64) as usize;
            self.block.resize(wanted, 0);
            self.block_at_bytes = at_bytes;
            let count = self
                .file
                .read_at(&mut self.block, at_bytes)
                .context("read", || self.disk.path(&self.name))?;
            self.block.truncate(count);
        }
        let from = (at_bytes - self.block_at_bytes) as usize;
        match self.block.get(from..from + bytes) {
            Some(found) => Ok(found),
            None => Err(Error::corrupt(self.disk.path(&self.name), at_bytes, "the file shrank")),
        }
    }
}

fn displaced(found: Place, expected: Place) -> String {
    if (found.segment, found.offset_bytes) == (expected.segment, expected.offset_bytes) {
        return "a record group does not continue the previous group".to_owned();
    }
    format!(
        "found a misplaced record group, which belongs in segment {} at byte {}",
        found.segment, found.offset_bytes
    )
}
