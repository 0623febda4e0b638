//! Reads a database while etcd appends to it.
//!
//! bbolt never modifies a page of its current tree, but it reuses a replaced page two commits
//! later. A write replaces only the pages of the small buckets and the path to the last key. So
//! this module reads those pages first and caches them. All other pages stay valid until the next
//! compaction.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;

use super::reader::{Error, Reader, Source};
use super::schema;

/// A database with an in-memory copy of the pages that a running etcd may overwrite.
pub(crate) struct Pinned<S> {
    source: S,
    /// The cached bytes of each recorded read, keyed by offset and length.
    reads: RefCell<BTreeMap<(u64, usize), Vec<u8>>>,
    is_recording: bool,
}

impl<S: Source> Pinned<S> {
    pub(crate) fn new(source: S) -> Self {
        let pinned = Self { source, reads: RefCell::default(), is_recording: true };
        // Ignore errors here: a later read of the damaged page fails again and reports the error.
        drop(pinned.read_changing_pages());
        Self { is_recording: false, ..pinned }
    }

    fn read_changing_pages(&self) -> Result<(), Error> {
        let reader = Reader::open(self)?;
        for (name, bucket) in reader.buckets()? {
            if name == schema::KEYS.as_bytes() {
                reader.read_last_path(&bucket)?;
            } else {
                reader.walk(&bucket, &mut |_, _| Ok(()))?;
            }
        }
        Ok(())
    }
}

impl<S: Source> Source for Pinned<S> {
    fn len_bytes(&self) -> u64 {
        self.source.len_bytes()
    }

    fn read_at(&self, buffer: &mut [u8], offset_bytes: u64) -> io::Result<()> {
        let read = (offset_bytes, buffer.len());
        if let Some(bytes) = self.reads.borrow().get(&read) {
            buffer.copy_from_slice(bytes);
            return Ok(());
        }
        self.source.read_at(buffer, offset_bytes)?;
        if self.is_recording {
            self.reads.borrow_mut().insert(read, buffer.to_vec());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Footprint, OnDisk};
    use super::*;

    #[test]
    fn reader_of_a_live_etcd_database_does_not_see_commits_made_after_it_opened() {
        let before: &[u8] = include_bytes!("../etcd/data_dir/testdata/before-users.db");
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, before).expect("writes");
        let pinned = Pinned::new(OnDisk::open(file.path()).expect("opens"));
        std::fs::write(&file, include_bytes!("../etcd/data_dir/testdata/with-users.db"))
            .expect("writes");
        let expected = Footprint::of(before, usize::MAX).expect("reads");
        assert_eq!(Footprint::of(&pinned, usize::MAX).expect("reads"), expected);
    }
}
