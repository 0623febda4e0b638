//! A small text file that records a cluster's predecessors, and the backup from which it was
//! restored (ADR 56). Every member keeps a copy, so that the record survives the loss of any one
//! directory.
//!
//! The file contains its cluster's id, and is ignored in any other cluster. So a stale file is
//! harmless. A rebuild or an older release can leave one behind.

use std::fmt::Write;

use crate::raft::types::{EntryId, Index, NodeId, Term};
use crate::storage::disk::Disk;
use crate::storage::error::Error;
use crate::storage::reserve::with_reserve;

use super::new_cluster::NewCluster;
use super::small_file;

const FILE: &str = "ancestry";
const TITLE: &str = "ancestry 1";
const FILE_BYTES_MAX: usize = 8 << 10;

/// The restore and the uses of `RAFT_FORCE_NEW_CLUSTER` that led to a cluster. A cluster's ancestry
/// never changes, because each such event creates a new cluster id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ancestry {
    /// The restore from backup that created this cluster. It is recorded only if the revision bump
    /// was `auto`. With any other bump, the cluster id is enough to detect a repeated restore.
    pub restore: Option<RestorePoint>,
    /// The uses of `RAFT_FORCE_NEW_CLUSTER`, oldest first.
    pub(crate) forces: Vec<Force>,
}

/// The state with which a restored cluster begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestorePoint {
    /// The first eight bytes of the backup file's hash.
    pub hash: u64,
    /// The revision after the bump.
    pub revision: i64,
}

/// One use of `RAFT_FORCE_NEW_CLUSTER`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Force {
    /// The id of the old cluster, which the member left.
    pub(crate) left: u64,
    /// The member that continued alone.
    pub(crate) by: NodeId,
    /// The first log entry of the new cluster, or `EntryId::default()` if that entry is unknown.
    pub(crate) first: EntryId,
    /// When the cluster was forced, in milliseconds since 1970. Zero for releases before 0.5.0,
    /// which recorded no time.
    pub(crate) at_ms: u64,
}

impl Ancestry {
    /// The maximum number of recorded uses of `RAFT_FORCE_NEW_CLUSTER`. Only the latest are kept,
    /// because the list must fit into the headers of a report to a peer.
    pub(crate) const FORCES_MAX: usize = 32;

    /// The use of `RAFT_FORCE_NEW_CLUSTER` that replaced cluster `cluster_id`. `None` if that
    /// cluster is not a predecessor of this cluster.
    pub(crate) fn force_from(&self, cluster_id: u64) -> Option<&Force> {
        self.forces.iter().find(|force| force.left == cluster_id)
    }

    /// Reads the ancestry of cluster `cluster_id`. A damaged file reads as empty, because the peers
    /// supply the ancestry again.
    pub(crate) fn read<D: Disk>(disk: &D, cluster_id: u64) -> Result<Self, Error> {
        let bytes = small_file::read(disk, FILE, FILE_BYTES_MAX)?.unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        Ok(Self::parse(&text).filter(|found| text == found.render(cluster_id)).unwrap_or_default())
    }

    /// Returns the ancestry of the cluster `new`, which member `by` created with
    /// `RAFT_FORCE_NEW_CLUSTER`. If this directory does not record that ancestry yet, extends the
    /// previous cluster's ancestry.
    pub(crate) fn of_forced<D: Disk>(
        disk: &D,
        new: &NewCluster,
        by: NodeId,
        at_ms: u64,
    ) -> Result<Self, Error> {
        let mut ancestry = Self::read(disk, new.cluster_id)?;
        if !ancestry.forces.is_empty() {
            return Ok(ancestry);
        }
        if let Some(left) = new.left.last() {
            ancestry = Self::read(disk, *left)?;
        }
        for &left in &new.left {
            if ancestry.force_from(left).is_none() {
                ancestry.forces.push(Force { left, by, first: new.first, at_ms });
            }
        }
        ancestry.forces.drain(..ancestry.forces.len().saturating_sub(Self::FORCES_MAX));
        Ok(ancestry)
    }

    /// Records this as the ancestry of the cluster `cluster_id`, durably.
    pub(crate) fn write<D: Disk>(&self, disk: &D, cluster_id: u64) -> Result<(), Error> {
        if *self == Self::read(disk, cluster_id)? {
            return Ok(());
        }
        with_reserve(disk, || small_file::replace(disk, FILE, &self.render(cluster_id)))
    }

    fn render(&self, cluster_id: u64) -> String {
        let mut body = format!("{TITLE}\ncluster {cluster_id:016x}\n");
        if let Some(RestorePoint { hash, revision }) = self.restore {
            writeln!(body, "restored {hash:016x} {revision}")
                .expect("writing to a string cannot fail");
        }
        for Force { left, by, first: EntryId { term, index }, at_ms } in &self.forces {
            writeln!(body, "left {left:016x} {by} {index} {term} {at_ms}")
                .expect("writing to a string cannot fail");
        }
        small_file::with_checksum(&body)
    }

    fn parse(text: &str) -> Option<Self> {
        let hex = |word| u64::from_str_radix(word, 16).ok();
        let number = |word: &str| word.parse::<u64>().ok();
        let mut ancestry = Self::default();
        for line in text.lines() {
            match line.split(' ').collect::<Vec<_>>()[..] {
                ["restored", hash, revision] => {
                    let revision = revision.parse().ok()?;
                    ancestry.restore = Some(RestorePoint { hash: hex(hash)?, revision });
                }
                ["left", left, by, index, term, at_ms] => ancestry.forces.push(Force {
                    left: hex(left)?,
                    by: NodeId::new(number(by)?)?,
                    first: EntryId { term: Term(number(term)?), index: Index(number(index)?) },
                    at_ms: number(at_ms)?,
                }),
                _ => {}
            }
        }
        Some(ancestry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::testing::SimDisk;

    const VERSION_1: &str = include_str!("../../../tests/fixtures/ancestry-1");

    fn recorded() -> Ancestry {
        let first = EntryId { term: Term(3), index: Index(12) };
        let force = Force { left: 7, by: NodeId::new(2).unwrap(), first, at_ms: 1_798_000_000_000 };
        Ancestry { restore: Some(RestorePoint { hash: 0xab, revision: 500 }), forces: vec![force] }
    }

    #[test]
    fn ancestry_file_is_ignored_if_damaged_or_from_another_cluster() {
        let disk = SimDisk::new(1);
        recorded().write(&disk, 8).unwrap();
        assert_eq!(disk.content(FILE).unwrap(), VERSION_1.as_bytes());
        assert_eq!(Ancestry::read(&disk, 8).unwrap(), recorded());
        assert_eq!(Ancestry::read(&disk, 9).unwrap(), Ancestry::default());
        for bit in 0..8 * VERSION_1.len() {
            disk.flip_bit(FILE, bit);
            assert_eq!(Ancestry::read(&disk, 8).unwrap(), Ancestry::default(), "bit {bit}");
            disk.flip_bit(FILE, bit);
        }
    }

    #[test]
    fn forced_new_cluster_inherits_and_extends_the_list_of_predecessor_clusters() {
        let (disk, by) = (SimDisk::new(1), NodeId::new(4).unwrap());
        let new = NewCluster::after(None, 8, 9, EntryId::default());
        let predecessors = || {
            let forces = Ancestry::of_forced(&disk, &new, by, 0).unwrap().forces;
            forces.iter().map(|force| (force.left, force.by.get())).collect::<Vec<_>>()
        };
        assert_eq!(predecessors(), [(8, 4)], "without an ancestry file, as in release 0.4.0");
        recorded().write(&disk, 8).unwrap();
        assert_eq!(predecessors(), [(7, 2), (8, 4)]);
    }
}
