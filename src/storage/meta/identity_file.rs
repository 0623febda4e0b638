//! The identity file, which records the cluster and the member that own a data directory. A start
//! checks it before any other file.
//!
//! The first start writes this file last, so its presence proves that a log existed. A directory
//! with an identity but no log has therefore lost its log, including its votes.

use crate::raft::types::NodeId;
use crate::storage::disk::Disk;
use crate::storage::error::Error;
use crate::storage::identity::Identity;

use super::small_file;

pub(crate) const FILE: &str = "identity";
const VERSION: u32 = 1;
const TITLE: &str = "raft-node data directory";
/// The maximum size of a valid identity file.
const FILE_BYTES_MAX: usize = 4096;

impl Identity {
    fn render(self) -> String {
        small_file::with_checksum(&format!(
            "{TITLE}\nversion {VERSION}\ncluster {:016x}\nnode {}\n",
            self.cluster_id, self.node_id
        ))
    }

    /// Fails if the identity `found` in `file` differs from this one.
    pub(crate) fn check<D: Disk>(self, disk: &D, file: &str, found: Self) -> Result<(), Error> {
        if found == self {
            return Ok(());
        }
        Err(Error::ForeignDirectory { path: disk.path(file), found, expected: self })
    }
}

/// Reads the directory's identity. Returns `None` if there is no identity file.
pub fn read<D: Disk>(disk: &D) -> Result<Option<Identity>, Error> {
    let Some(bytes) = small_file::read(disk, FILE, FILE_BYTES_MAX)? else { return Ok(None) };
    let damaged = |what| Error::corrupt(disk.path(FILE), 0, what);
    let text = std::str::from_utf8(&bytes).map_err(|_| damaged("the identity file is not text"))?;
    let body_bytes =
        text.rfind("crc32c ").ok_or_else(|| damaged("the identity file has no checksum"))?;
    let body = &text[..body_bytes];
    if text != small_file::with_checksum(body) {
        return Err(damaged("the identity file's checksum is wrong"));
    }
    let unknown = || Error::unknown_layout(disk.path(FILE), VERSION);
    let mut lines = body.lines();
    if lines.next() != Some(TITLE) {
        return Err(unknown());
    }
    let mut field = |name: &str| {
        lines.next().and_then(|line| line.strip_prefix(name)).and_then(|s| s.strip_prefix(' '))
    };
    let version: Option<u32> = field("version").and_then(|value| value.parse().ok());
    match version {
        Some(VERSION) => {}
        Some(found) => {
            return Err(Error::Version { path: disk.path(FILE), found, supported: VERSION });
        }
        None => return Err(unknown()),
    }
    let cluster = field("cluster").and_then(|value| u64::from_str_radix(value, 16).ok());
    let node = field("node").and_then(|value| value.parse().ok()).and_then(NodeId::new);
    match (cluster, node) {
        (Some(cluster_id), Some(node_id)) => Ok(Some(Identity { cluster_id, node_id })),
        _ => Err(unknown()),
    }
}

/// Writes `identity` into the directory, atomically.
pub(crate) fn write<D: Disk>(disk: &D, identity: Identity) -> Result<(), Error> {
    small_file::replace(disk, FILE, &identity.render())
}
