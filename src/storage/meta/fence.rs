//! The fence: a small text file that keeps a member from serving its data directory, at this start
//! and at every later one. It is removed when the cluster rebuilds the member, or when the operator
//! deletes it.

use std::fmt::Write;

use crate::storage::disk::Disk;
use crate::storage::error::Error;

use super::small_file;

pub(crate) const FILE: &str = "fence";
/// Enough for the addresses of the largest cluster.
const FILE_BYTES_MAX: usize = 64 << 10;

/// Why a data directory must not be served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FenceReason {
    /// It replaced a lost directory, and holds no client data.
    Emptied,
    /// It lacks entries that its member acknowledged.
    RolledBack,
    /// Another history has the same member with another directory.
    Superseded,
    /// A leader's log contradicts its committed entries.
    Contradicted,
    /// It is a copy of a directory that another process serves.
    Cloned,
    /// A member of its cluster has forced a new cluster.
    ClusterLeft,
    /// The file cannot be understood.
    Unknown,
}

impl FenceReason {
    const NAMES: [(Self, &str); 7] = [
        (Self::Emptied, "emptied"),
        (Self::RolledBack, "rolled-back"),
        (Self::Superseded, "superseded"),
        (Self::Contradicted, "contradicted"),
        (Self::Cloned, "cloned"),
        (Self::ClusterLeft, "cluster-left"),
        (Self::Unknown, "unknown"),
    ];

    /// Its name in the file and in the log.
    pub fn as_str(self) -> &'static str {
        Self::NAMES.iter().find(|(reason, _)| *reason == self).expect("each has a name").1
    }

    /// Whether the cluster may replace the directory: it holds nothing that the others lack.
    pub fn is_rebuilt(self) -> bool {
        matches!(self, Self::Emptied | Self::RolledBack)
    }
}

/// The content of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fence {
    /// Why the directory must not be served.
    pub reason: FenceReason,
    /// Peer addresses of the cluster that revealed the fault. The configuration may name none of
    /// them.
    pub contacts: Vec<String>,
}

impl Fence {
    /// The name of the file.
    pub const FILE: &str = FILE;

    /// The fence of a directory, if it has one. A damaged file is a fence too.
    pub fn read<D: Disk>(disk: &D) -> Result<Option<Self>, Error> {
        let Some(bytes) = small_file::read(disk, FILE, FILE_BYTES_MAX)? else { return Ok(None) };
        let text = String::from_utf8_lossy(&bytes);
        let found = Self::parse(&text).filter(|found| text == found.render());
        Ok(Some(found.unwrap_or(Self { reason: FenceReason::Unknown, contacts: Vec::new() })))
    }

    /// Fences a directory, durably.
    pub fn write<D: Disk>(&self, disk: &D) -> Result<(), Error> {
        crate::storage::data_dir::with_reserve(disk, || {
            small_file::replace(disk, FILE, &self.render())
        })
    }

    fn render(&self) -> String {
        let mut body = format!("{}\n", self.reason.as_str());
        for contact in &self.contacts {
            writeln!(body, "contact {contact}").expect("a string takes everything");
        }
        small_file::with_checksum(&body)
    }

    fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines();
        let word = lines.next()?;
        let (reason, _) = FenceReason::NAMES.into_iter().find(|(_, name)| *name == word)?;
        let contacts = lines.filter_map(|line| line.strip_prefix("contact ")).map(str::to_owned);
        Some(Self { reason, contacts: contacts.collect() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::testing::SimDisk;

    #[test]
    fn fence_round_trips_and_holds_when_damaged() {
        let disk = SimDisk::new(1);
        assert_eq!(Fence::read(&disk).expect("reads"), None);
        for (reason, _) in FenceReason::NAMES {
            let fence = Fence { reason, contacts: vec!["node2:5001".to_owned()] };
            fence.write(&disk).expect("writes");
            assert_eq!(Fence::read(&disk).expect("reads"), Some(fence));
            disk.flip_bit(FILE, 100);
            let damaged = Fence::read(&disk).expect("reads").expect("still a fence");
            assert_eq!(damaged.reason, FenceReason::Unknown);
        }
    }
}
