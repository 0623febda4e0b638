//! A small text file that records how up to date a replica is. The log has no timestamps, so after
//! the loss of the voters only this file shows which writes may be missing.

use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use crate::raft::Index;
use crate::storage::disk::Disk;
use crate::storage::error::Error;

use super::small_file;

pub(crate) const FILE: &str = "replica-progress";
const FILE_BYTES_MAX: usize = 256;
/// The end of the year 9999, beyond which a time cannot be printed.
const TIME_MS_MAX: u64 = 253_402_300_799_999;

/// A lower bound on a replica's progress. Its log may contain later writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReplicaProgress {
    /// The replica has every write that was acknowledged before this time, in milliseconds since
    /// 1970.
    pub(crate) current_at_ms: u64,
    pub(crate) revision: i64,
    /// The index of the entry that produced `revision`, or of a later entry.
    pub(crate) index: Index,
}

impl ReplicaProgress {
    /// Reads the replica's progress record. Returns `None` if it is unreadable, or ahead of the
    /// log's `last` index. A power failure can leave the record ahead, because entries are applied
    /// before they are durable locally.
    pub(crate) fn read<D: Disk>(disk: &D, last: Index) -> Option<Self> {
        let text = String::from_utf8(small_file::read(disk, FILE, FILE_BYTES_MAX).ok()??).ok()?;
        let mut words = text.split_whitespace();
        let progress = Self {
            current_at_ms: words.next()?.parse().ok().filter(|ms| *ms <= TIME_MS_MAX)?,
            revision: words.next()?.parse().ok()?,
            index: Index(words.next()?.parse().ok()?),
        };
        (text == progress.render() && progress.index <= last).then_some(progress)
    }

    pub(crate) fn write<D: Disk>(self, disk: &D) -> Result<(), Error> {
        small_file::replace(disk, FILE, &self.render())
    }

    /// Removes the replica's progress record, and ignores errors: a leftover record is unneeded but
    /// still correct.
    pub(crate) fn remove<D: Disk>(disk: &D) {
        drop(disk.remove(FILE));
    }

    /// Formats `current_at_ms` as RFC 3339 in UTC.
    pub(crate) fn current_at(self) -> String {
        let time = UNIX_EPOCH + Duration::from_millis(self.current_at_ms);
        humantime::format_rfc3339_millis(time).to_string()
    }

    fn render(self) -> String {
        let Self { current_at_ms, revision, index } = self;
        small_file::with_checksum(&format!("{current_at_ms} {revision} {index}\n"))
    }
}

impl fmt::Display for ReplicaProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (revision, time) = (self.revision, self.current_at());
        write!(f, "revision {revision} or later, with every write up to {time}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::testing::SimDisk;

    #[test]
    fn replica_progress_file_is_ignored_if_damaged_or_ahead_of_the_log() {
        let disk = SimDisk::new(1);
        let progress = ReplicaProgress { current_at_ms: 1500, revision: 7, index: Index(9) };
        assert_eq!(ReplicaProgress::read(&disk, Index(9)), None);
        progress.write(&disk).expect("writes");
        assert_eq!(ReplicaProgress::read(&disk, Index(9)), Some(progress));
        assert_eq!(ReplicaProgress::read(&disk, Index(8)), None);
        disk.flip_bit(FILE, 0);
        assert_eq!(ReplicaProgress::read(&disk, Index(9)), None);
    }
}
