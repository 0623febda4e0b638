//! The content of a segment: consecutive committed entries, and a link to the entry before them.

use bytes::Bytes;
use prost::Message;

/// Maximum entries per segment. It bounds the memory of the parser.
pub(crate) const RECORDS_MAX: usize = 1 << 17;

/// A commit time counts as exact if its lower and upper bounds differ by at most this. The real
/// error is then a few milliseconds, unless the member stalled.
pub(crate) const EXACT_MS: u64 = 1000;

/// A position in the log, and the revision of the store after that entry.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct Point {
    /// The entry's index.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// The entry's term.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// The revision.
    #[prost(int64, tag = "3")]
    pub revision: i64,
}

/// An archived log entry. Its index is not stored, but follows from its position in the segment.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct ArchivedEntry {
    #[prost(uint64, tag = "1")]
    pub(crate) term: u64,
    #[prost(int64, tag = "2")]
    pub(crate) revision: i64,
    /// When the uploading member applied the entry.
    #[prost(uint64, tag = "3")]
    pub(crate) applied_ms: u64,
    /// How long before `applied_ms` the entry may have been committed. 0 if the commit time is
    /// known exactly.
    #[prost(uint64, tag = "4")]
    pub(crate) uncertainty_ms: u64,
    /// The encoded command. Empty for an entry that only concerns Raft.
    #[prost(bytes = "bytes", tag = "5")]
    pub(crate) command: Bytes,
}

impl ArchivedEntry {
    pub(crate) fn earliest_ms(&self) -> u64 {
        self.applied_ms.saturating_sub(self.uncertainty_ms)
    }

    pub(crate) fn point(&self, index: u64) -> Point {
        Point { index, term: self.term, revision: self.revision }
    }

    pub(crate) fn link(&self, index: u64) -> Link {
        Link { point: self.point(index), checksum: Some(crc32c::crc32c(&self.command)) }
    }
}

/// Identifies a log entry by its position and checksum. It has no timestamps, so it is equal on all
/// members.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Link {
    #[prost(message, required, tag = "1")]
    pub(crate) point: Point,
    /// The checksum of the entry's command. `None` for the last entry of a snapshot, whose command
    /// is not known.
    #[prost(fixed32, optional, tag = "2")]
    pub(crate) checksum: Option<u32>,
}

impl Link {
    pub(crate) fn of_snapshot(point: Point) -> Self {
        Self { point, checksum: None }
    }

    pub(crate) fn matches(self, other: Self) -> bool {
        let checksums = self.checksum.zip(other.checksum);
        self.point == other.point && checksums.is_none_or(|(left, right)| left == right)
    }
}

/// Consecutive log entries, and a link to the entry before them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Segment {
    pub(crate) previous: Link,
    pub(crate) records: Vec<ArchivedEntry>,
}

impl Segment {
    /// Encodes the reference to the preceding entry and then each record, as length-delimited
    /// protobuf messages.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = self.previous.encode_length_delimited_to_vec();
        for record in &self.records {
            record.encode_length_delimited(&mut out).expect("writing to a Vec succeeds");
        }
        out
    }

    /// The inverse of [`encode`](Self::encode). The commands are slices of `bytes`, not copies.
    pub fn decode(mut bytes: Bytes) -> Option<Self> {
        let previous = Link::decode_length_delimited(&mut bytes).ok()?;
        previous.point.index.checked_add(RECORDS_MAX as u64 + 1)?;
        let mut records = Vec::new();
        while !bytes.is_empty() && records.len() < RECORDS_MAX {
            records.push(ArchivedEntry::decode_length_delimited(&mut bytes).ok()?);
        }
        bytes.is_empty().then_some(Self { previous, records })
    }

    /// The position of the last entry. For an empty segment, that of the entry before the segment.
    pub fn end(&self) -> Point {
        let index = self.previous.point.index + self.records.len() as u64;
        self.records.last().map_or(self.previous.point, |last| last.point(index))
    }

    /// The position and checksum of the entry `index`, if that entry is in the segment or directly
    /// before it.
    pub(crate) fn link(&self, index: u64) -> Option<Link> {
        match index.checked_sub(self.previous.point.index)? {
            0 => Some(self.previous),
            number => Some(self.records.get(number as usize - 1)?.link(index)),
        }
    }
}
