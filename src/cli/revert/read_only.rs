//! A disk that discards all writes. Opening a data directory normally increments the start counter
//! and truncates a torn log tail, but a refused revert must change nothing.

use std::io;
use std::path::PathBuf;

use crate::storage::disk::{Access, RealFile};
use crate::storage::{Disk, DiskFile, RealDisk};

#[derive(Clone, Debug)]
pub(super) struct ReadOnly(pub(super) RealDisk);

/// A file that ignores writes. Holds `None`, and reads as empty, if it was opened for creation.
pub(super) struct ReadOnlyFile(Option<RealFile>);

impl Disk for ReadOnly {
    type File = ReadOnlyFile;
    /// Locking does nothing, because the caller holds the directory's lock.
    type Lock = ();

    fn open(&self, name: &str, access: Access) -> io::Result<ReadOnlyFile> {
        let file = (access != Access::Create).then(|| self.0.open(name, Access::Read));
        file.transpose().map(ReadOnlyFile)
    }

    fn rename(&self, _: &str, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn remove(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.0.list()
    }

    fn sync_dir(&self) -> io::Result<()> {
        Ok(())
    }

    fn lock(&self, _: &str) -> io::Result<Option<()>> {
        Ok(Some(()))
    }

    fn free_bytes(&self) -> io::Result<u64> {
        Ok(u64::MAX)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path(name)
    }
}

impl DiskFile for ReadOnlyFile {
    fn read_at(&self, buffer: &mut [u8], offset_bytes: u64) -> io::Result<usize> {
        self.0.as_ref().map_or(Ok(0), |file| file.read_at(buffer, offset_bytes))
    }

    fn write_at(&self, _: &[u8], _: u64) -> io::Result<()> {
        Ok(())
    }

    fn allocate_zeros(&self, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn len_bytes(&self) -> io::Result<u64> {
        self.0.as_ref().map_or(Ok(0), RealFile::len_bytes)
    }
}
