//! Small text files with one number each, which are used for decisions at startup. They hold no
//! client data, so damage does not cause a rebuild: a damaged file reads as a conservative default.

use crate::storage::disk::Disk;
use crate::storage::error::Error;

use super::small_file;

const FILE_BYTES_MAX: usize = 256;

/// A file with one number. A missing file reads as zero.
#[derive(Clone, Copy, Debug)]
pub struct NumberFile {
    pub(crate) name: &'static str,
    if_damaged: u64,
}

/// The founding time of the history in this directory, in milliseconds since 1970. A missing or
/// damaged file reads as zero, which counts as the earliest time.
pub const FOUNDED: NumberFile = NumberFile { name: "origin", if_damaged: 0 };

/// The cluster family: the cluster id that the initial settings produce, ignoring any restore from
/// a backup. Zero means unknown.
pub(crate) const FAMILY: NumberFile = NumberFile { name: "family", if_damaged: 0 };

/// How many confirmed `RAFT_FORCE_NEW_CLUSTER` attempts were refused since the last successful one.
pub(crate) const FORCE_REFUSALS: NumberFile = NumberFile { name: "force-refusals", if_damaged: 1 };

/// When the confirmation code for `RAFT_FORCE_NEW_CLUSTER` was printed, in milliseconds since 1970.
/// This time is an input to the confirmation code, which makes that code invalid for earlier copies
/// of the directory.
pub(crate) const FORCE_NONCE: NumberFile = NumberFile { name: "force-nonce", if_damaged: 0 };

/// How often this preferred leader has lost leadership through a fault. The stored count is one too
/// high on purpose, so that a crash of the current process is already counted.
pub(crate) const LEADER_FAULTS: NumberFile = NumberFile { name: "leader-faults", if_damaged: 0 };

/// The member's id, written when the member learns that it was removed. Used only in a pod.
pub(crate) const REMOVED: NumberFile = NumberFile { name: "removed", if_damaged: 0 };

/// A hash of the UID of the last Kubernetes pod in which this member knew a leader. Unused outside
/// Kubernetes.
pub(crate) const SERVED_IN: NumberFile = NumberFile { name: "served-in", if_damaged: 0 };

impl NumberFile {
    /// Reads the number. A missing file gives zero, and a damaged file its conservative default.
    pub fn read<D: Disk>(self, disk: &D) -> Result<u64, Error> {
        let Some(bytes) = small_file::read(disk, self.name, FILE_BYTES_MAX)? else { return Ok(0) };
        let text = String::from_utf8_lossy(&bytes);
        let number = text.lines().next().and_then(|line| line.parse().ok());
        Ok(number.filter(|number| text == render(*number)).unwrap_or(self.if_damaged))
    }

    /// Replaces the number, durably.
    pub fn write<D: Disk>(self, disk: &D, number: u64) -> Result<(), Error> {
        small_file::replace(disk, self.name, &render(number))
    }
}

fn render(number: u64) -> String {
    small_file::with_checksum(&format!("{number}\n"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::testing::SimDisk;

    #[test]
    fn damaged_numeric_metadata_file_reads_as_its_safe_default() {
        let disk = SimDisk::new(1);
        for (file, cautious) in [(FOUNDED, 0), (FORCE_REFUSALS, 1)] {
            assert_eq!(file.read(&disk).expect("reads"), 0);
            file.write(&disk, 42).expect("writes");
            assert_eq!(file.read(&disk).expect("reads"), 42);
            disk.flip_bit(file.name, 0);
            assert_eq!(file.read(&disk).expect("reads"), cautious);
        }
    }
}
