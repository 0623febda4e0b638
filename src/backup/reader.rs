//! Reads a bbolt file. Every offset and length is checked before it is used.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;
use sha2::{Digest, Sha256};

use super::page::{
    self, BRANCH, BRANCH_ELEMENT_BYTES, BUCKET_ELEMENT, HEADER_BYTES, LEAF, LEAF_ELEMENT_BYTES,
    META_PAGE_BYTES, Meta,
};

/// The length of the hash at the end of the file.
pub(super) const HASH_BYTES: u64 = 32;
/// A database's length is a multiple of this size, so the remainder shows whether a hash follows.
const BLOCK_BYTES: u64 = 512;

/// The maximum depth of a tree. No valid file is large enough to exceed it.
const DEPTH_MAX: usize = 32;
/// The maximum length of a page including its overflow pages. It exceeds any value that etcd
/// stores.
const PAGE_BYTES_MAX: u64 = 1 << 30;

/// The offsets and magic numbers of common archive and compression formats.
const PACKED: [(usize, &[u8], &str); 7] = [
    (0, b"\x1f\x8b", "the file is compressed with gzip; unpack it first"),
    (0, b"\x28\xb5\x2f\xfd", "the file is compressed with zstd; unpack it first"),
    (0, b"\xfd7zXZ\0", "the file is compressed with xz; unpack it first"),
    (0, b"BZh", "the file is compressed with bzip2; unpack it first"),
    (0, b"\x04\x22\x4d\x18", "the file is compressed with lz4; unpack it first"),
    (0, b"PK\x03\x04", "the file is a compressed zip archive; unpack it first"),
    (257, b"ustar", "the file is a tar archive; unpack it first"),
];

/// The bytes of a file.
pub trait Source {
    /// The length of the file.
    fn len_bytes(&self) -> u64;

    /// Reads bytes from `offset_bytes` on, and fills `buffer`.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, or if the file ends before `buffer` is full.
    fn read_at(&self, buffer: &mut [u8], offset_bytes: u64) -> io::Result<()>;
}

impl Source for [u8] {
    fn len_bytes(&self) -> u64 {
        self.len() as u64
    }

    fn read_at(&self, buffer: &mut [u8], offset_bytes: u64) -> io::Result<()> {
        let from = usize::try_from(offset_bytes).unwrap_or(usize::MAX);
        let bytes = self.get(from..).and_then(|rest| rest.get(..buffer.len()));
        buffer.copy_from_slice(bytes.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }
}

/// A file on the disk.
pub(crate) struct OnDisk {
    pub(crate) file: File,
    len_bytes: u64,
}

impl OnDisk {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let len_bytes = file.metadata()?.len();
        Ok(Self { file, len_bytes })
    }
}

impl Source for OnDisk {
    fn len_bytes(&self) -> u64 {
        self.len_bytes
    }

    fn read_at(&self, buffer: &mut [u8], offset_bytes: u64) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset_bytes)
    }
}

/// Why a file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file cannot be read.
    #[error("the file cannot be read: {0}")]
    Io(#[from] io::Error),
    /// The file's length is not valid for a database, with or without a hash.
    #[error(
        "the file has {bytes} bytes and no SHA-256 at its end. It is truncated, or it is neither \
         a file from `etcdctl snapshot save` nor etcd's member/snap/db"
    )]
    NoHash {
        /// The length of the file.
        bytes: u64,
    },
    /// The file is a database without a hash.
    #[error(
        "the file has no SHA-256, so damage to its values cannot be detected, and it may lack the \
         last writes of an etcd that did not stop cleanly. Use a file from `etcdctl snapshot \
         save`. To restore this file all the same, set RAFT_RESTORE_SKIP_HASH_CHECK=true"
    )]
    Unverifiable,
    /// The hash does not match the content.
    #[error("the file is damaged: its trailing SHA-256 does not match its content")]
    HashDiffers,
    /// The pages do not form a valid database.
    #[error("page {page} is damaged: {what}")]
    Damaged {
        /// The number of the damaged page.
        page: u64,
        /// A description of the damage.
        what: &'static str,
    },
    /// The file's content is not that of a valid etcd database.
    #[error("the file is not an etcd database: {0}")]
    Content(&'static str),
    /// The file has an unknown schema version.
    #[error(
        "the database has storage version {0:?}, but this release reads only versions up to 3.7. \
         Use a later raft-node, or convert the data with `etcdutl migrate --target-version 3.7`"
    )]
    Version(String),
}

/// Whether the file ends with a SHA-256. Files from `etcdctl snapshot save` do, and etcd's own
/// `member/snap/db` does not.
pub(crate) fn has_hash<S: Source + ?Sized>(source: &S) -> bool {
    source.len_bytes() % BLOCK_BYTES == HASH_BYTES
}

/// The first eight bytes of the database's SHA-256. A hash at the end of the file is not verified,
/// so that a large file need not be read.
pub(crate) fn hash<S: Source + ?Sized>(source: &S) -> Result<u64, Error> {
    let mut hash = [0; HASH_BYTES as usize];
    if has_hash(source) {
        source.read_at(&mut hash, database_bytes(source)?)?;
    } else {
        hash = verify(source)?;
    }
    Ok(u64::from_le_bytes(*hash.first_chunk().expect("a SHA-256 has 32 bytes")))
}

/// Computes the SHA-256 of the database. Fails if the file ends with a different hash.
pub(super) fn verify<S: Source + ?Sized>(source: &S) -> Result<[u8; HASH_BYTES as usize], Error> {
    let end = database_bytes(source)?;
    let mut sum = Sha256::new();
    let mut block = vec![0; 256 << 10];
    let mut at = 0;
    while at < end {
        let count = (end - at).min(block.len() as u64) as usize;
        source.read_at(&mut block[..count], at)?;
        sum.update(&block[..count]);
        at += count as u64;
    }
    let hash: [u8; HASH_BYTES as usize] = sum.finalize().into();
    if has_hash(source) {
        let mut stored = [0; HASH_BYTES as usize];
        source.read_at(&mut stored, end)?;
        if stored != hash {
            return Err(Error::HashDiffers);
        }
    }
    Ok(hash)
}

/// The length of the file without its hash.
fn database_bytes<S: Source + ?Sized>(source: &S) -> Result<u64, Error> {
    let bytes = source.len_bytes();
    let mut head = vec![0; bytes.min(BLOCK_BYTES) as usize];
    source.read_at(&mut head, 0)?;
    for (at, magic, what) in PACKED {
        if head.get(at..).is_some_and(|rest| rest.starts_with(magic)) {
            return Err(Error::Content(what));
        }
    }
    match bytes % BLOCK_BYTES {
        rest @ (0 | HASH_BYTES) => Ok(bytes - rest),
        _ => Err(Error::NoHash { bytes }),
    }
}

/// Reads the trees of a file and checks their structure. Only [`verify`] detects damage within keys
/// and values.
pub(crate) struct Reader<'s, S: Source + ?Sized> {
    source: &'s S,
    meta: Meta,
    /// How many more pages may be read. A valid file references each page only once, so this limit
    /// bounds the work that a damaged file can cause.
    pages_left: Cell<u64>,
}

impl<'s, S: Source + ?Sized> Reader<'s, S> {
    /// Opens the file by reading its current meta page.
    pub(crate) fn open(source: &'s S) -> Result<Self, Error> {
        let meta = find_meta(source, database_bytes(source)?)?;
        Ok(Self { source, meta, pages_left: Cell::new(meta.end) })
    }

    /// The buckets, by name.
    pub(crate) fn buckets(&self) -> Result<BTreeMap<Vec<u8>, Bucket>, Error> {
        let mut buckets = BTreeMap::new();
        self.walk_page(self.meta.root, DEPTH_MAX, &mut |flags, key, value| {
            let root = value.first_chunk().map(|root| u64::from_le_bytes(*root));
            let (true, Some(root)) = (flags & BUCKET_ELEMENT != 0, root) else {
                return Err(Error::Content("a top-level entry is not a bucket"));
            };
            let inline = value.slice(value.len().min(HEADER_BYTES)..);
            buckets.insert(
                key.to_vec(),
                if root == 0 { Bucket::Inline(inline) } else { Bucket::At(root) },
            );
            Ok(())
        })?;
        Ok(buckets)
    }

    /// Calls `visit` with the entries of a bucket, in order.
    pub(crate) fn walk(
        &self,
        bucket: &Bucket,
        visit: &mut impl FnMut(&[u8], Bytes) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut last: Option<Bytes> = None;
        let mut checked = |flags: u32, key: Bytes, value: Bytes| {
            if flags != 0 || last.as_ref().is_some_and(|last| *last >= key) {
                return Err(Error::Content("the keys of a bucket are out of order"));
            }
            visit(&key, value)?;
            last = Some(key);
            Ok(())
        };
        match bucket {
            Bucket::At(root) => self.walk_page(*root, DEPTH_MAX, &mut |f, k, v| checked(f, k, v)),
            Bucket::Inline(page) => leaf(0, page, &mut checked),
        }
    }

    /// Reads the pages from the root of a bucket to its last entry.
    pub(super) fn read_last_path(&self, bucket: &Bucket) -> Result<(), Error> {
        let Bucket::At(mut number) = *bucket else { return Ok(()) };
        loop {
            let page = self.page(number)?;
            let end = HEADER_BYTES + count(&page) * BRANCH_ELEMENT_BYTES;
            match page.get(..end).and_then(<[u8]>::last_chunk) {
                Some(child) if flags(&page) == BRANCH => number = u64::from_le_bytes(*child),
                _ => return Ok(()),
            }
        }
    }

    fn walk_page(
        &self,
        number: u64,
        depth_left: usize,
        visit: &mut dyn FnMut(u32, Bytes, Bytes) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let damaged = |what| Error::Damaged { page: number, what };
        if depth_left == 0 {
            return Err(damaged("the B+ tree exceeds the maximum depth"));
        }
        let page = self.page(number)?;
        match flags(&page) {
            LEAF => leaf(number, &page, visit),
            BRANCH if count(&page) == 0 || !is_packed(&page, BRANCH_ELEMENT_BYTES, 0) => {
                Err(damaged("the page's element count is wrong"))
            }
            BRANCH => {
                for at in 0..count(&page) {
                    let element = HEADER_BYTES + at * BRANCH_ELEMENT_BYTES;
                    let child = page.get(element + 8..element + BRANCH_ELEMENT_BYTES);
                    let child = child.and_then(|bytes| bytes.first_chunk());
                    let child =
                        child.ok_or_else(|| damaged("the page's elements overrun its end"))?;
                    self.walk_page(u64::from_le_bytes(*child), depth_left - 1, visit)?;
                }
                Ok(())
            }
            _ => Err(damaged("the page is neither a branch nor a leaf")),
        }
    }

    /// Reads a page together with its overflow pages.
    fn page(&self, number: u64) -> Result<Bytes, Error> {
        let damaged = |what| Error::Damaged { page: number, what };
        if number < 2 || number >= self.meta.end {
            return Err(damaged("the page is outside of the file"));
        }
        let page_bytes = u64::from(self.meta.page_bytes);
        let offset_bytes = number * page_bytes;
        let mut page = vec![0; page_bytes as usize];
        self.source.read_at(&mut page, offset_bytes)?;
        let further = u64::from(word(&page, 12));
        if number_of(&page) != number {
            return Err(damaged("the page's header has the wrong page number"));
        }
        let bytes = (1 + further) * page_bytes;
        if number + further >= self.meta.end || bytes > PAGE_BYTES_MAX {
            return Err(damaged("the page extends past the end of the file"));
        }
        let left = self.pages_left.get().checked_sub(1 + further);
        self.pages_left.set(left.ok_or_else(|| damaged("a page is referenced twice"))?);
        if further > 0 {
            page = vec![0; bytes as usize];
            self.source.read_at(&mut page, offset_bytes)?;
        }
        Ok(page.into())
    }
}

/// The location of a bucket's entries.
pub(crate) enum Bucket {
    At(u64),
    /// A small bucket, whose only leaf is stored inside the bucket's own entry.
    Inline(Bytes),
}

fn leaf(
    number: u64,
    page: &Bytes,
    visit: &mut dyn FnMut(u32, Bytes, Bytes) -> Result<(), Error>,
) -> Result<(), Error> {
    let damaged = |what| Error::Damaged { page: number, what };
    if page.len() < HEADER_BYTES || flags(page) != LEAF {
        return Err(damaged("the page is not a leaf"));
    }
    if count(page) > 0 && !is_packed(page, LEAF_ELEMENT_BYTES, 4) {
        return Err(damaged("the page's element count is wrong"));
    }
    for at in 0..count(page) {
        let from = HEADER_BYTES + at * LEAF_ELEMENT_BYTES;
        if from + LEAF_ELEMENT_BYTES > page.len() {
            return Err(damaged("the page's elements overrun its end"));
        }
        let [flags, offset, key_bytes, value_bytes] =
            [0, 4, 8, 12].map(|place| word(page, from + place));
        let key_from = from + offset as usize;
        let value_from = key_from + key_bytes as usize;
        let end = value_from + value_bytes as usize;
        if key_bytes == 0 || end > page.len() {
            return Err(damaged("an element has an empty key or extends past the end of the page"));
        }
        visit(flags, page.slice(key_from..value_from), page.slice(value_from..end))?;
    }
    Ok(())
}

/// Whether the first key directly follows the last element, as in every page that bbolt writes.
/// `offset_at` is the position of the key offset field within an element.
fn is_packed(page: &[u8], element_bytes: usize, offset_at: usize) -> bool {
    page.len() >= HEADER_BYTES + element_bytes
        && word(page, HEADER_BYTES + offset_at) as usize == count(page) * element_bytes
}

/// Finds the current meta page: the undamaged one with the highest transaction number.
fn find_meta<S: Source + ?Sized>(source: &S, end_bytes: u64) -> Result<Meta, Error> {
    let mut found: Option<Meta> = None;
    let mut offsets = vec![0];
    // Try every possible offset of the second meta page. Its offset is the page size, which is
    // unknown if the first meta page is damaged.
    offsets.extend((10..=16).map(|shift| 1_u64 << shift));
    for offset_bytes in offsets {
        let mut bytes = [0; META_PAGE_BYTES];
        if offset_bytes + META_PAGE_BYTES as u64 > end_bytes {
            break;
        }
        source.read_at(&mut bytes, offset_bytes)?;
        let Some(meta) = page::read_meta(&bytes) else { continue };
        let placed = offset_bytes == 0 || offset_bytes == u64::from(meta.page_bytes);
        if placed && found.is_none_or(|found| found.transaction < meta.transaction) {
            found = Some(meta);
        }
    }
    let meta = found.ok_or(Error::Damaged { page: 0, what: "neither meta page is valid" })?;
    let pages = end_bytes / u64::from(meta.page_bytes);
    if meta.end > pages {
        return Err(Error::Damaged { page: pages, what: "the file is cut off before this page" });
    }
    Ok(meta)
}

fn number_of(page: &[u8]) -> u64 {
    u64::from_le_bytes(*page.first_chunk().expect("a page has at least 8 bytes"))
}

fn flags(page: &[u8]) -> u16 {
    u16::from_le_bytes([page[8], page[9]])
}

fn count(page: &[u8]) -> usize {
    usize::from(u16::from_le_bytes([page[10], page[11]]))
}

/// The four bytes at `at`, which must exist.
fn word(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}
