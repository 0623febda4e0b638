//! A small text file that records a forced new cluster, in which this member continued alone after
//! the loss of a majority. It contains the id of the new cluster, the ids of the clusters that the
//! member left, and the new cluster's first log entry.
//!
//! The other files of the directory keep the old cluster id. Only the cluster id in messages and
//! the membership in the log change. This file is written before the log entry. After a crash
//! between the two writes, the next start appends the entry.

use std::fmt::Write;

use crate::raft::types::{EntryId, Index, Term};
use crate::storage::disk::Disk;
use crate::storage::error::Error;

use super::small_file;

pub(crate) const FILE: &str = "new-cluster";
const FILE_BYTES_MAX: usize = 4096;
/// Maximum number of former clusters that are remembered.
const LEFT_MAX: usize = 64;

/// A cluster that one member formed with the data of another cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewCluster {
    /// The id of the new cluster.
    pub cluster_id: u64,
    /// The ids of the replaced clusters, oldest first. Their members are refused.
    pub left: Vec<u64>,
    /// The new cluster's first entry: a configuration with only this member.
    pub first: EntryId,
}

impl NewCluster {
    /// Creates the record for a member that leaves cluster `left` and forces a new cluster.
    /// `previous` is the member's earlier record, if it has forced a cluster before.
    #[must_use]
    pub fn after(previous: Option<&Self>, left: u64, cluster_id: u64, first: EntryId) -> Self {
        let earlier = previous.map_or_default(|previous| previous.left.as_slice());
        let mut left_now = [earlier, &[left]].concat();
        left_now.drain(..left_now.len().saturating_sub(LEFT_MAX));
        Self { cluster_id, left: left_now, first }
    }
}

/// Reads the record of the cluster that this directory's member has forced, if any.
pub fn read<D: Disk>(disk: &D) -> Result<Option<NewCluster>, Error> {
    let Some(bytes) = small_file::read(disk, FILE, FILE_BYTES_MAX)? else { return Ok(None) };
    let text = String::from_utf8_lossy(&bytes);
    parse(&text).filter(|found| text == render(found)).map(Some).ok_or_else(|| {
        small_file::unreadable(disk, FILE, &text, "the record of the forced new cluster is damaged")
    })
}

/// Records `new`, durably.
pub(crate) fn write<D: Disk>(disk: &D, new: &NewCluster) -> Result<(), Error> {
    small_file::replace(disk, FILE, &render(new))
}

fn render(new: &NewCluster) -> String {
    let NewCluster { cluster_id, left, first } = new;
    let mut body = format!("cluster {cluster_id:016x}\n");
    for left in left {
        writeln!(body, "left {left:016x}").expect("writing to a string cannot fail");
    }
    writeln!(body, "first {} {}", first.index, first.term)
        .expect("writing to a string cannot fail");
    small_file::with_checksum(&body)
}

fn parse(text: &str) -> Option<NewCluster> {
    let id = |raw: &str| u64::from_str_radix(raw, 16).ok();
    let mut lines = text.lines();
    let cluster_id = id(lines.next()?.strip_prefix("cluster ")?)?;
    let mut left = Vec::new();
    for line in lines {
        if let Some(raw) = line.strip_prefix("left ") {
            left.push(id(raw)?);
            continue;
        }
        let (index, term) = line.strip_prefix("first ")?.split_once(' ')?;
        let (index, term) = (Index(index.parse().ok()?), Term(term.parse().ok()?));
        return Some(NewCluster { cluster_id, left, first: EntryId { term, index } });
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::RealDisk;

    #[test]
    fn record_of_a_forced_new_cluster_round_trips_and_its_damage_is_detected() {
        let directory = tempfile::tempdir().expect("a directory");
        let disk = RealDisk::open(directory.path()).expect("a disk");
        assert_eq!(read(&disk).expect("reads"), None);
        let at = |index, term| EntryId { index: Index(index), term: Term(term) };
        let first = NewCluster::after(None, 7, u64::MAX, at(12, 3));
        write(&disk, &first).expect("writes");
        assert_eq!(read(&disk).expect("reads"), Some(first.clone()));
        let mut latest = NewCluster::after(Some(&first), first.cluster_id, 8, at(20, 5));
        assert_eq!(latest.left, [7, u64::MAX]);
        for id in 100..200 {
            latest = NewCluster::after(Some(&latest), latest.cluster_id, id, at(id, id));
        }
        write(&disk, &latest).expect("writes");
        assert_eq!(read(&disk).expect("the file stays within its size limit"), Some(latest));

        let path = directory.path().join(FILE);
        let whole = std::fs::read(&path).expect("reads");
        for at in 0..whole.len() {
            let mut damaged = whole.clone();
            damaged[at] ^= 1;
            std::fs::write(&path, damaged).expect("writes");
            let error = read(&disk).expect_err("damaged");
            assert!(matches!(error, Error::Corrupt { .. }), "byte {at}: {error}");
        }
    }
}
