//! A disk that discards all writes. Opening a directory counts the start and cuts a torn tail, but
//! a refusal must leave every byte as it was.

use std::io;
use std::path::PathBuf;

use crate::storage::disk::{Access, RealFile};
use crate::storage::{Disk, DiskFile, RealDisk};

#[derive(Clone, Debug)]
pub(super) struct ReadOnly(pub(super) RealDisk);

/// None for a file that was to be created.
pub(super) struct ReadOnlyFile(Option<RealFile>);

impl Disk for ReadOnly {
    type File = ReadOnlyFile;
    /// The caller holds the directory's lock.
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
