//! Small writes that must succeed on a full disk.

use super::disk::Disk;
use super::error::Error;
use super::wal::segment;

/// Runs the small `write`. If the disk is full, deletes the reserve file to free space, and retries
/// once.
pub(super) fn with_reserve<D: Disk, T>(
    disk: &D,
    write: impl Fn() -> Result<T, Error>,
) -> Result<T, Error> {
    write().or_else(|error| {
        let freed = || disk.remove(segment::RESERVE).and_then(|()| disk.sync_dir());
        if error.is_full() && freed().is_ok() { write() } else { Err(error) }
    })
}
