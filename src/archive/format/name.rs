//! The names of histories and objects. A name contains all metadata needed to plan a restore, so
//! the archive has no index object that could be lost or outdated.

use std::fmt;

use crate::archive::time::Moment;

use super::segment::Point;

/// The subfolder of a history that holds the segments.
pub(crate) const LOG: &str = "log";
/// The subfolder of a history that holds the base snapshots and the store hashes.
pub(crate) const STATE: &str = "state";
/// The subfolder of a history that records which other histories were written at the same time.
pub(crate) const OVERLAPS: &str = "overlaps";

/// The id of an archive writer, derived from the uploading member's data directory. A member knows
/// only the writer ids of its own cluster, so it can recognise uploads from another cluster with
/// the same cluster id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Writer(pub u32);

/// A history: the archive folder that holds one sequence of log entries. A cluster begins a new
/// history when it is restored, emptied or rolled back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct History {
    /// The sequence number of the history within the archive, starting at 1.
    pub(crate) number: u32,
    pub(crate) cluster_id: u64,
    /// The writer that began this history.
    pub(crate) creator: Writer,
}

impl History {
    pub(crate) fn parse(folder: &str) -> Option<Self> {
        let mut fields = folder.split('-');
        let history = Self {
            number: fields.next()?.parse().ok()?,
            cluster_id: u64::from_str_radix(fields.next()?, 16).ok()?,
            creator: Writer(u32::from_str_radix(fields.next()?, 16).ok()?),
        };
        (history.to_string() == folder).then_some(history)
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:016x}-{:08x}", self.number, self.cluster_id, self.creator.0)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Segment,
    /// A part of a base snapshot, other than the last.
    Part,
    /// The last part of a base snapshot, which marks the snapshot as complete.
    Base,
    /// The hash of the leader's store.
    Hash,
}

impl Kind {
    const ALL: [Self; 4] = [Self::Segment, Self::Part, Self::Base, Self::Hash];

    fn extension(self) -> &'static str {
        match self {
            Self::Segment => "segment",
            Self::Part => "part",
            Self::Base => "base",
            Self::Hash => "hash",
        }
    }
}

/// Describes the content of an object. Labels sort by log position, and the parts of one base
/// snapshot are adjacent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Label {
    /// The last entry that the object covers.
    pub(crate) end: Point,
    /// A lower bound for the commit time of all entries after `end`.
    pub(crate) time_ms: u64,
    pub(crate) writer: Writer,
    /// For a segment, the number of entries. For a part of a base snapshot, its position, from 0.
    pub(crate) count: u32,
    pub(crate) kind: Kind,
}

impl Label {
    /// The index before the first entry of a segment.
    pub(crate) fn previous_index(&self) -> u64 {
        self.end.index.saturating_sub(self.count.into())
    }

    /// The offset that makes a listing of `folder` start at this object.
    pub(crate) fn offset(&self, history: History, folder: &str) -> String {
        let Point { index, term, revision } = self.end;
        format!("{history}/{folder}/{index:020}-{term}-{revision}-{}", self.time_ms)
    }

    pub(crate) fn moment(&self) -> Moment {
        Moment { revision: self.end.revision, time_ms: self.time_ms }
    }
}

/// The name of an object within its history, and the size that the listing gives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Name {
    pub(crate) label: Label,
    /// The id of the encryption key, or 0 for an unencrypted object.
    pub(crate) key_id: u32,
    pub(crate) checksum: u64,
    pub(crate) size_bytes: u32,
}

impl Name {
    pub(crate) fn path(&self, history: History) -> String {
        let Label { end: Point { index, term, revision }, time_ms, writer, count, kind } =
            self.label;
        let folder = if kind == Kind::Segment { LOG } else { STATE };
        let (writer, key, checksum) = (writer.0, self.key_id, self.checksum);
        format!(
            "{history}/{folder}/{index:020}-{term}-{revision}-{time_ms}-{count}-{writer:08x}-\
             {key:08x}-{checksum:016x}.{}",
            kind.extension()
        )
    }

    /// Parses an object's path. Returns `None` for a file that the archive did not write.
    pub(crate) fn parse(history: History, path: &str, size_bytes: u64) -> Option<Self> {
        let (stem, extension) = path.rsplit_once('/')?.1.split_once('.')?;
        let mut fields = stem.split('-');
        let mut next = |radix| u64::from_str_radix(fields.next()?, radix).ok();
        let label = Label {
            end: Point { index: next(10)?, term: next(10)?, revision: next(10)?.try_into().ok()? },
            time_ms: next(10)?,
            count: next(10)?.try_into().ok()?,
            writer: Writer(next(16)?.try_into().ok()?),
            kind: Kind::ALL.into_iter().find(|kind| kind.extension() == extension)?,
        };
        let key_id = next(16)?.try_into().ok()?;
        let checksum = next(16)?;
        let size_bytes = size_bytes.try_into().unwrap_or(u32::MAX);
        let name = Self { label, key_id, checksum, size_bytes };
        (name.path(history) == path).then_some(name)
    }
}
