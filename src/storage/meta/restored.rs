//! A small text file with the fingerprint of the backup from which the cluster was restored. The
//! fingerprint combines the first bytes of the backup's hash with the amount by which the restore
//! raised the revision.

use crate::storage::disk::Disk;
use crate::storage::error::Error;

use super::small_file;

pub(crate) const FILE: &str = "restored";
const TITLE: &str = "restored from sha256 ";
const FILE_BYTES_MAX: usize = 128;

/// The fingerprint of the backup; `None` if the cluster was not restored.
pub(crate) fn read<D: Disk>(disk: &D) -> Result<Option<u64>, Error> {
    let Some(bytes) = small_file::read(disk, FILE, FILE_BYTES_MAX)? else { return Ok(None) };
    let text = String::from_utf8_lossy(&bytes);
    let mut parts = text.strip_prefix(TITLE).unwrap_or_default().split_whitespace();
    let mut number = || parts.next().and_then(|part| u64::from_str_radix(part, 16).ok());
    match (number(), number()) {
        (Some(hash), Some(sum)) if sum == checksum(hash) => Ok(Some(hash)),
        _ => {
            let what = "the fingerprint of the backup is damaged";
            Err(Error::corrupt(disk.path(FILE), 0, what))
        }
    }
}

/// Records the fingerprint of the backup, durably.
pub(crate) fn write<D: Disk>(disk: &D, hash: u64) -> Result<(), Error> {
    let text = format!("{TITLE}{hash:016x} {:08x}\n", checksum(hash));
    small_file::replace(disk, FILE, &text)
}

fn checksum(hash: u64) -> u64 {
    u64::from(crc32c::crc32c(&hash.to_le_bytes()))
}
