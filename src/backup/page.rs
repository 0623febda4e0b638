//! The binary layout of the pages of a bbolt file. All numbers are little-endian.
//!
//! A page has a header of 16 bytes: its number (u64), flags (u16), the count of its elements
//! (u16), and how many further pages it covers (u32). Elements follow, then their keys and values.

/// The page size of exported files. etcd uses the same size on almost all machines.
pub(super) const PAGE_BYTES: usize = 4096;

pub(super) const HEADER_BYTES: usize = 16;
/// An element of a leaf: flags, offset, length of key, length of value (u32 each).
pub(super) const LEAF_ELEMENT_BYTES: usize = 16;
/// An element of a branch: offset, length of key (u32 each), number of the child (u64).
pub(super) const BRANCH_ELEMENT_BYTES: usize = 16;

pub(super) const BRANCH: u16 = 0x01;
pub(super) const LEAF: u16 = 0x02;
pub(crate) const META: u16 = 0x04;
pub(super) const FREELIST: u16 = 0x10;

/// The flag that marks a leaf element whose value is a bucket.
pub(super) const BUCKET_ELEMENT: u32 = 1;

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
/// The length of the content of a meta page, between the header and the checksum.
const META_BYTES: usize = 56;
/// The length of a meta page without the zeros at its end.
pub(super) const META_PAGE_BYTES: usize = HEADER_BYTES + META_BYTES + 8;
/// The page sizes that are accepted when a file is read.
const PAGE_SIZES: std::ops::RangeInclusive<u32> = 1 << 10..=1 << 16;

/// The content of a meta page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Meta {
    pub(super) page_bytes: u32,
    /// The root page of the bucket that contains all buckets.
    pub(super) root: u64,
    pub(super) freelist: u64,
    /// The number of pages.
    pub(super) end: u64,
    /// The number of the transaction that wrote this page. The meta page with the higher number is
    /// the current one.
    pub(super) transaction: u64,
}

/// Writes the header of a page.
pub(super) fn header(out: &mut Vec<u8>, number: u64, flags: u16, count: u16, further: u32) {
    out.extend_from_slice(&number.to_le_bytes());
    out.extend_from_slice(&flags.to_le_bytes());
    out.extend_from_slice(&count.to_le_bytes());
    out.extend_from_slice(&further.to_le_bytes());
}

/// Writes zeros to the end of the page that begins at `from`.
pub(super) fn fill(out: &mut Vec<u8>, from: usize) {
    let bytes = (out.len() - from).next_multiple_of(PAGE_BYTES);
    out.resize(from + bytes, 0);
}

/// Writes the meta page `number`.
pub(crate) fn meta(out: &mut Vec<u8>, number: u64, meta: &Meta) {
    let from = out.len();
    header(out, number, META, 0, 0);
    let begin = out.len();
    for word in [MAGIC, VERSION, meta.page_bytes, 0] {
        out.extend_from_slice(&word.to_le_bytes());
    }
    // The zero is the root bucket's sequence number, which is unused.
    for word in [meta.root, 0, meta.freelist, meta.end, meta.transaction] {
        out.extend_from_slice(&word.to_le_bytes());
    }
    let sum = fnv1a(&out[begin..]);
    assert_eq!(out.len() - begin, META_BYTES, "the checksum must cover all meta fields");
    out.extend_from_slice(&sum.to_le_bytes());
    fill(out, from);
}

/// Decodes a meta page. None if it is damaged.
pub(super) fn read_meta(bytes: &[u8; META_PAGE_BYTES]) -> Option<Meta> {
    let word = |at: usize| {
        let bytes = bytes[HEADER_BYTES + at..].first_chunk().expect("within a meta page");
        u32::from_le_bytes(*bytes)
    };
    let long = |at: usize| u64::from(word(at)) | u64::from(word(at + 4)) << 32;
    let page_bytes = word(8);
    let has_valid_checksum =
        fnv1a(&bytes[HEADER_BYTES..HEADER_BYTES + META_BYTES]) == long(META_BYTES);
    let is_known_format = word(0) == MAGIC && word(4) == VERSION;
    let has_valid_page_size = page_bytes.is_power_of_two() && PAGE_SIZES.contains(&page_bytes);
    (has_valid_checksum && is_known_format && has_valid_page_size).then(|| Meta {
        page_bytes,
        root: long(16),
        freelist: long(32),
        end: long(40),
        transaction: long(48),
    })
}

/// The 64-bit hash FNV-1a.
fn fnv1a(bytes: &[u8]) -> u64 {
    const BASIS: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0000_0100_0000_01b3;
    bytes.iter().fold(BASIS, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(PRIME))
}
