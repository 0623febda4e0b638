//! The header of a snapshot file, with the writer's identity and the snapshot's metadata.

use std::path::Path;

use bytes::Bytes;

use crate::raft::types::{NodeId, SnapshotMeta};
use crate::storage::disk::DiskFile;
use crate::storage::error::{Context, Error};
use crate::storage::identity::Identity;
use crate::storage::wal::record;

const MAGIC: [u8; 4] = *b"RSNP";
const VERSION: u16 = 1;
/// The size of the fields that every format version begins with: checksum, magic, version, length.
const PREFIX_BYTES: usize = 16;
/// The length of the fixed part of the header, before the snapshot's metadata.
const FIXED_BYTES: usize = 32;
const HEADER_BYTES_MAX: usize = 1 << 20;

pub(super) fn encode(identity: Identity, meta: &SnapshotMeta) -> Vec<u8> {
    let mut header = vec![0; 4];
    header.extend_from_slice(&MAGIC);
    header.extend_from_slice(&VERSION.to_le_bytes());
    header.extend_from_slice(&[0; 2]);
    header.extend_from_slice(&[0; 4]);
    header.extend_from_slice(&identity.cluster_id.to_le_bytes());
    header.extend_from_slice(&identity.node_id.get().to_le_bytes());
    record::put_meta(&mut header, meta);
    let bytes = u32::try_from(header.len()).expect("a configuration is small");
    header[12..16].copy_from_slice(&bytes.to_le_bytes());
    let crc = crc32c::crc32c(&header[4..]);
    header[..4].copy_from_slice(&crc.to_le_bytes());
    header
}

pub(super) fn read(
    file: &impl DiskFile,
    file_bytes: u64,
    path: &Path,
) -> Result<(SnapshotMeta, Identity, Vec<u8>), Error> {
    let damaged = |what| Error::corrupt(path.to_path_buf(), 0, what);
    let mut header = vec![0; PREFIX_BYTES];
    let count = file.read_at(&mut header, 0).context("read", || path.to_path_buf())?;
    let bytes = u32::from_le_bytes(header[12..16].try_into().expect("four bytes")) as usize;
    let plausible = (FIXED_BYTES..=HEADER_BYTES_MAX).contains(&bytes) && bytes as u64 <= file_bytes;
    if count < PREFIX_BYTES || header[4..8] != MAGIC || !plausible {
        return Err(damaged("the file has no valid snapshot header"));
    }
    header.resize(bytes, 0);
    let count = file.read_at(&mut header, 0).context("read", || path.to_path_buf())?;
    if count < bytes || header[..4] != crc32c::crc32c(&header[4..]).to_le_bytes() {
        return Err(damaged("the header's checksum is wrong"));
    }
    let version = u16::from_le_bytes([header[8], header[9]]);
    if version != VERSION {
        let (found, supported) = (version.into(), VERSION.into());
        return Err(Error::Version { path: path.to_path_buf(), found, supported });
    }
    let cluster_id = u64::from_le_bytes(header[16..24].try_into().expect("eight bytes"));
    let node_id = u64::from_le_bytes(header[24..32].try_into().expect("eight bytes"));
    let node_id = NodeId::new(node_id);
    let node_id = node_id.ok_or_else(|| damaged("the snapshot header has no node id"))?;
    let meta = record::decode_meta(&Bytes::copy_from_slice(&header[FIXED_BYTES..]));
    let meta = meta.ok_or_else(|| Error::unknown_layout(path.to_path_buf(), VERSION))?;
    Ok((meta, Identity { cluster_id, node_id }, header))
}
