//! Blank segments, preallocated on a separate thread so that appends do not wait.
//!
//! With a zeroed file, `fdatasync` writes the data only: no block is allocated, no length changes.
//! The zeros also have a meaning: a blank sector inside a group proves that a write was torn (see
//! `frame`). So a recycled file is zeroed completely and synced before it is used again.
//!
//! If the log's syncs are large, the zeros are only allocated and not written ([`Zeros`]), because
//! updating the file's block map is then cheaper than writing every byte twice.

use crate::storage::disk::{Access, Disk, DiskFile};
use crate::storage::error::{Context, Error, is_full};
use crate::testpoints::{Mark, mark, mutate};

use super::frame::SECTOR_BYTES;
use super::options::Options;

/// The size of one write of zeros. Linux caches a file in pieces as large as the writes that
/// created them. A later write or sync processes the whole piece that it touches, so small pieces
/// are faster.
const STEP_BYTES: u64 = 32 << 10;
/// How many zero bytes are written between two syncs. This limits how long zeroing can delay a sync
/// of the log.
const SYNC_BYTES: u64 = 512 << 10;
static ZEROS: [u8; STEP_BYTES as usize] = [0; STEP_BYTES as usize];

/// A zeroed and synced file that is ready to become a segment.
pub struct SpareSegment<D: Disk> {
    pub(crate) name: String,
    pub(crate) file: D::File,
    pub(crate) bytes: u64,
}

/// How a file is zeroed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Zeros {
    /// The zeros are written, so that later syncs of the log need no metadata updates.
    Written,
    /// The file system marks the blocks as blank, if it can. Each sync of the log must then update
    /// that metadata.
    Allocated,
}

/// A moving average of the size of the log's syncs.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RecentSyncs {
    average_bytes: u64,
}

impl RecentSyncs {
    const WINDOW: u64 = 4;

    /// Adds a sync of `bytes` to the average. The size is capped at twice `large_sync_bytes`, so
    /// that one outlier cannot switch the next segment to [`Zeros::Allocated`], which makes small
    /// syncs slower.
    pub(super) fn add(&mut self, bytes: u64, options: &Options) {
        let bytes = bytes.min(options.large_sync_bytes.saturating_mul(2));
        self.average_bytes = (self.average_bytes * (Self::WINDOW - 1) + bytes) / Self::WINDOW;
    }

    pub(super) fn zeros(self, options: &Options) -> Zeros {
        if self.average_bytes >= options.large_sync_bytes {
            Zeros::Allocated
        } else {
            Zeros::Written
        }
    }
}

/// A job that creates a blank segment. It can run on any thread, and takes as long as writing a
/// segment.
#[derive(Debug)]
pub struct SpareJob<D: Disk> {
    pub(crate) disk: D,
    pub(crate) name: String,
    /// Whether to overwrite an existing file. Such a file never shrinks, and keeps its length if
    /// there is no space to extend it to `bytes`.
    pub(crate) reuse: bool,
    pub(crate) bytes: u64,
    pub(crate) zeros: Zeros,
    /// Free space that must remain.
    pub(crate) left_bytes: u64,
    /// The name of the last full segment, which the job evicts from the page cache. Segments are
    /// read only at startup, and the cache would otherwise grow with the log.
    pub(crate) sealed: Option<String>,
}

impl<D: Disk> SpareJob<D> {
    /// A job that creates a new file and writes zeros to it. The job runs even if the file takes
    /// all the remaining disk space.
    pub(crate) fn new(disk: &D, name: String, bytes: u64) -> Self {
        let (disk, zeros) = (disk.clone(), Zeros::Written);
        Self { disk, name, reuse: false, bytes, zeros, left_bytes: 0, sealed: None }
    }

    /// Creates the spare file. A failure does not affect the log.
    ///
    /// # Errors
    ///
    /// Returns [`Error::NoRoom`] without writing if too little space is free. Even a failed attempt
    /// would temporarily take the space that appends and snapshots need.
    pub fn run(self) -> Result<SpareSegment<D>, Error> {
        let path = self.disk.path(&self.name);
        self.make().map_err(|error| match error {
            Error::Io { source, .. } if is_full(&source) => Error::NoRoom { path, source },
            other => other,
        })
    }

    fn make(self) -> Result<SpareSegment<D>, Error> {
        let Self { disk, name, reuse, bytes, zeros, left_bytes, sealed } = self;
        if let Some(sealed) = sealed {
            disk.forget_cached(&sealed);
        }
        let path = || disk.path(&name);
        let has_room = |more_bytes: u64| {
            let free_bytes = disk.free_bytes().context("get the free space for", path)?;
            Ok::<_, Error>(free_bytes >= more_bytes + left_bytes)
        };
        if !reuse && !has_room(bytes)? {
            let source = std::io::ErrorKind::StorageFull.into();
            return Err(Error::Io { path: path(), op: "make", source });
        }
        let access = if reuse { Access::Write } else { Access::Create };
        let file = disk.open(&name, access).context("open", path)?;
        // Round the length up to whole sectors, since a crash may have left any length.
        let held_bytes = file.len_bytes().context("read", path)?;
        let held_bytes = held_bytes.next_multiple_of(SECTOR_BYTES as u64);
        let grows = held_bytes == 0 || (held_bytes < bytes && has_room(bytes - held_bytes)?);
        let bytes = if grows { bytes } else { held_bytes };
        mutate!(SpareNotZeroed if reuse => return Ok(SpareSegment { name, file, bytes }));
        let zeroed = match zeros {
            Zeros::Written => blank(&file, 0, bytes),
            Zeros::Allocated => allocate(&file, bytes),
        };
        if let Err(error) = zeroed.context("zero", path) {
            // Remove the file to free its space. Report the original error even if the removal
            // fails.
            disk.remove(&name).ok();
            return Err(error);
        }
        Ok(SpareSegment { name, file, bytes })
    }
}

/// Makes the first `bytes` of `file` zero, durably. Writes zeros only if the file system cannot
/// allocate them.
fn allocate(file: &impl DiskFile, bytes: u64) -> std::io::Result<()> {
    mark(Mark::SpareAllocated);
    match file.allocate_zeros(bytes) {
        Ok(()) => file.sync_data(),
        Err(error) if error.kind() == std::io::ErrorKind::Unsupported => blank(file, 0, bytes),
        Err(error) => Err(error),
    }
}

/// Makes the bytes `from..to` of `file` zero, durably.
pub(crate) fn blank(file: &impl DiskFile, from: u64, to: u64) -> std::io::Result<()> {
    let mut at = from;
    while at < to {
        let step = (to - at).min(STEP_BYTES);
        file.write_at(&ZEROS[..step as usize], at)?;
        at += step;
        if (at - from).is_multiple_of(SYNC_BYTES) {
            file.sync_data()?;
        }
    }
    file.sync_data()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wal_preallocation_skips_writing_zeros_only_while_most_syncs_are_large() {
        let (options, mut recent) = (Options::default(), RecentSyncs::default());
        for (count, bytes, expected) in [
            (1000, 500, Zeros::Written),
            (1, 4 << 20, Zeros::Written),
            (10, 100_000, Zeros::Allocated),
            (1, 500, Zeros::Allocated),
            (10, 500, Zeros::Written),
        ] {
            (0..count).for_each(|_| recent.add(bytes, &options));
            assert_eq!(recent.zeros(&options), expected, "after {count} syncs of {bytes} bytes");
        }
    }
}
