//! The fence: a small text file that keeps a member from serving its data directory, at this start
//! and at every later one. It is removed when the cluster rebuilds the member, or when the operator
//! deletes it.

use std::fmt::Write;

use crate::raft::types::NodeId;
use crate::storage::disk::Disk;
use crate::storage::error::Error;
use crate::storage::reserve::with_reserve;

use super::small_file;

pub(crate) const FILE: &str = "fence";
/// The file that stores the [`Reporter`]. It is separate, so that earlier releases can still parse
/// the fence file.
pub(crate) const REPORTER_FILE: &str = "witness";
/// The fence file's size limit, which leaves room for the peer addresses of the largest cluster.
const FILE_BYTES_MAX: usize = 64 << 10;

/// Why a data directory must not be served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FenceReason {
    /// The member lost its previous data directory, and this new directory holds no client data.
    Emptied,
    /// The directory lacks entries that its member acknowledged.
    RolledBack,
    /// The peers have a history that conflicts with this directory's, and they have recorded a
    /// different directory id for this member.
    Superseded,
    /// A leader's log contradicts the directory's committed entries.
    Contradicted,
    /// The data directory is a copy, and another process is serving the original.
    Cloned,
    /// A member of the directory's cluster has forced a new cluster.
    ClusterLeft,
    /// The directory's cluster was replaced by a cluster restored from a backup.
    Replaced,
    /// The fence file cannot be parsed.
    Unknown,
    /// The corruption check found that the member's data differs from the majority's.
    Diverged,
}

impl FenceReason {
    const NAMES: [(Self, &str); 9] = [
        (Self::Emptied, "emptied"),
        (Self::RolledBack, "rolled-back"),
        (Self::Superseded, "superseded"),
        (Self::Contradicted, "contradicted"),
        (Self::Cloned, "cloned"),
        (Self::ClusterLeft, "cluster-left"),
        (Self::Replaced, "replaced"),
        (Self::Unknown, "unknown"),
        (Self::Diverged, "diverged"),
    ];

    /// The reason's name in the fence file and in log messages.
    pub fn as_str(self) -> &'static str {
        Self::NAMES.iter().find(|(reason, _)| *reason == self).expect("each has a name").1
    }

    /// Whether a directory fenced for this reason may be erased and rebuilt from the cluster. That
    /// is allowed only if the other members have all of its data.
    pub fn is_rebuilt(self) -> bool {
        matches!(self, Self::Emptied | Self::RolledBack)
    }
}

/// Which side has the newer data: this fenced directory, or the peer whose report caused the fence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Newer {
    /// The fenced directory.
    Here,
    /// The reporting member.
    There,
    /// It is unknown whether this directory or the reporting peer has the newer data.
    Unknown,
}

impl Newer {
    const NAMES: [(Self, &str); 3] =
        [(Self::Here, "here"), (Self::There, "there"), (Self::Unknown, "unknown")];
}

/// The peer whose report caused this data directory to be fenced (barred from serving).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reporter {
    /// The reporting member's id.
    pub id: NodeId,
    /// The reporting member's peer address.
    pub address: String,
    /// Which side has the newer data.
    pub newer: Newer,
}

impl Reporter {
    /// Reads the reporter file. Returns `None` if it is missing or damaged.
    fn read<D: Disk>(disk: &D) -> Option<Self> {
        let bytes = small_file::read(disk, REPORTER_FILE, FILE_BYTES_MAX).ok()??;
        let text = String::from_utf8_lossy(&bytes);
        let words: Vec<_> = text.lines().next()?.split(' ').collect();
        let [id, address, newer] = words.try_into().ok()?;
        let (newer, _) = Newer::NAMES.into_iter().find(|(_, name)| *name == newer)?;
        let found = Self { id: NodeId::new(id.parse().ok()?)?, address: address.to_owned(), newer };
        (text == found.render()).then_some(found)
    }

    fn render(&self) -> String {
        let (_, newer) = Newer::NAMES
            .iter()
            .find(|(side, _)| *side == self.newer)
            .expect("each side has a name");
        small_file::with_checksum(&format!("{} {} {newer}\n", self.id, self.address))
    }
}

/// The content of the fence file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fence {
    /// Why the directory must not be served.
    pub reason: FenceReason,
    /// Peer addresses of the cluster that caused this directory to be fenced. They are stored
    /// because this member's configuration might not contain any of them.
    pub contacts: Vec<String>,
    /// The member whose report caused the fence. Earlier releases did not record it.
    pub reporter: Option<Reporter>,
}

impl Fence {
    /// The name of the file.
    pub const FILE: &str = FILE;

    /// Reads the directory's fence, if it has one. A damaged file counts as a fence with an unknown
    /// reason.
    pub fn read<D: Disk>(disk: &D) -> Result<Option<Self>, Error> {
        let Some(bytes) = small_file::read(disk, FILE, FILE_BYTES_MAX)? else { return Ok(None) };
        let text = String::from_utf8_lossy(&bytes);
        let found = Self::parse(&text).filter(|found| text == found.render());
        let unknown = Self { reason: FenceReason::Unknown, contacts: Vec::new(), reporter: None };
        Ok(Some(found.map_or(unknown, |found| Self { reporter: Reporter::read(disk), ..found })))
    }

    /// Fences a directory, durably.
    pub fn write<D: Disk>(&self, disk: &D) -> Result<(), Error> {
        with_reserve(disk, || {
            let reporter = self.reporter.as_ref().map_or_default(Reporter::render);
            small_file::replace(disk, REPORTER_FILE, &reporter)?;
            small_file::replace(disk, FILE, &self.render())
        })
    }

    fn render(&self) -> String {
        let mut body = format!("{}\n", self.reason.as_str());
        for contact in &self.contacts {
            writeln!(body, "contact {contact}").expect("writing to a string cannot fail");
        }
        small_file::with_checksum(&body)
    }

    fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines();
        let word = lines.next()?;
        let (reason, _) = FenceReason::NAMES.into_iter().find(|(_, name)| *name == word)?;
        let contacts = lines.filter_map(|line| line.strip_prefix("contact ")).map(str::to_owned);
        Some(Self { reason, contacts: contacts.collect(), reporter: None })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::testing::SimDisk;

    fn reporter() -> Option<Reporter> {
        let address = "node3:5001".to_owned();
        Some(Reporter { id: NodeId::new(3)?, address, newer: Newer::Here })
    }

    #[test]
    fn directory_stays_fenced_when_the_file_naming_the_reporting_peer_is_unreadable() {
        let disk = SimDisk::new(1);
        let reason = FenceReason::Superseded;
        let fence = Fence { reason, contacts: Vec::new(), reporter: reporter() };
        fence.write(&disk).expect("writes");
        disk.flip_bit(REPORTER_FILE, 20);
        let bare = Some(Fence { reporter: None, ..fence });
        assert_eq!(Fence::read(&disk).expect("reads"), bare);
        disk.remove(REPORTER_FILE).expect("removes");
        assert_eq!(Fence::read(&disk).expect("reads"), bare);
    }

    #[test]
    fn fence_file_round_trips_and_still_blocks_the_directory_when_damaged() {
        let disk = SimDisk::new(1);
        assert_eq!(Fence::read(&disk).expect("reads"), None);
        for (reason, _) in FenceReason::NAMES {
            let fence =
                Fence { reason, contacts: vec!["node2:5001".to_owned()], reporter: reporter() };
            fence.write(&disk).expect("writes");
            assert_eq!(Fence::read(&disk).expect("reads"), Some(fence));
            disk.flip_bit(FILE, 100);
            let damaged = Fence::read(&disk).expect("reads").expect("still a fence");
            assert_eq!(damaged.reason, FenceReason::Unknown);
        }
    }
}
