//! The frame around a group of records. Its 64-byte header holds the group's position, the previous
//! group's checksum, and the offset up to which the log was already durable.
//!
//! Three properties distinguish a write that a crash interrupted from damage:
//!
//! - Groups start at multiples of 64 bytes, so a header is in one sector. A sector is written
//!   atomically, so a header that is neither blank nor valid is damaged.
//! - Segments are zeroed before use, and a stored group leaves no sector blank (see [`unblank`]). A
//!   body with a wrong checksum was torn if one of its sectors is blank, and is damaged if none is.
//! - Each header contains the offset up to which a sync had succeeded. Damage below an offset that
//!   a later group marks as durable is damage to acknowledged data.
//!
//! Each checksum covers the previous one, the segment and the offset, so a group from another
//! position, or an old group at the same position, is never valid here.

use bytes::Bytes;

use crate::testpoints::{Mark, mark, mutate};

/// The unit that the disk writes atomically.
pub(crate) const SECTOR_BYTES: usize = 512;
/// The alignment of record groups. The sector size is a multiple of it, and it equals the size of a
/// header.
pub(crate) const ALIGN_BYTES: usize = 64;
/// The size of a group's header.
pub(crate) const HEADER_BYTES: usize = 64;
/// The log format version that this release reads and writes.
pub(crate) const VERSION: u16 = 1;
/// The maximum size of a record group's body that may be written. It is far above any real batch.
pub(super) const BODY_BYTES_MAX: usize = 1 << 30;

const MAGIC: [u8; 4] = *b"RWAL";
/// The minimum number of set bits in a stored sector. With fewer, a few bit flips could make the
/// sector look blank.
const SECTOR_BITS_MIN: u32 = 8;

const _: () = assert!(SECTOR_BYTES.is_multiple_of(ALIGN_BYTES) && ALIGN_BYTES == HEADER_BYTES);

/// The position of the next record group, and its link to the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    /// The number of the segment.
    pub(crate) segment: u64,
    /// The offset within the segment.
    pub(crate) offset_bytes: u64,
    /// The checksum of the previous record group's header.
    pub(crate) previous: u32,
}

/// The header of a group, decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    /// The checksum of this header. The next record group stores it as `place.previous`.
    pub(crate) link: u32,
    pub(crate) place: Place,
    /// The offset up to which the segment was durable when this record group was written. All
    /// earlier segments were durable too.
    pub(crate) durable_bytes: u64,
    pub(crate) body_bytes: u32,
    pub(crate) body_crc: u32,
    pub(crate) mask: u32,
}

/// The result of decoding 64 bytes as a record group header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HeaderBytes {
    /// Nothing was written, or the write is incomplete.
    Blank,
    /// A valid header in the supported format version.
    Valid(Header),
    /// A header with a valid checksum, but in a newer format version than this release supports.
    Future(u16),
    /// Neither blank nor valid.
    Damaged,
}

impl Header {
    pub(crate) fn decode(bytes: &[u8; HEADER_BYTES]) -> HeaderBytes {
        if is_blank(bytes) {
            return HeaderBytes::Blank;
        }
        let link = u32_at(bytes, 0);
        if bytes[4..8] != MAGIC || link != crc32c::crc32c(&bytes[4..]) {
            return HeaderBytes::Damaged;
        }
        let version = u16::from_le_bytes([bytes[8], bytes[9]]);
        if version != VERSION {
            return HeaderBytes::Future(version);
        }
        HeaderBytes::Valid(Self {
            link,
            mask: u32_at(bytes, 12),
            place: Place {
                segment: u64_at(bytes, 16),
                offset_bytes: u64_at(bytes, 24),
                previous: u32_at(bytes, 40),
            },
            durable_bytes: u64_at(bytes, 48),
            body_bytes: u32_at(bytes, 32),
            body_crc: u32_at(bytes, 36),
        })
    }

    fn encode(&mut self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        put(&mut bytes, 4, MAGIC);
        put(&mut bytes, 8, VERSION.to_le_bytes());
        put(&mut bytes, 12, self.mask.to_le_bytes());
        put(&mut bytes, 16, self.place.segment.to_le_bytes());
        put(&mut bytes, 24, self.place.offset_bytes.to_le_bytes());
        put(&mut bytes, 32, self.body_bytes.to_le_bytes());
        put(&mut bytes, 36, self.body_crc.to_le_bytes());
        put(&mut bytes, 40, self.place.previous.to_le_bytes());
        put(&mut bytes, 48, self.durable_bytes.to_le_bytes());
        self.link = crc32c::crc32c(&bytes[4..]);
        put(&mut bytes, 0, self.link.to_le_bytes());
        bytes
    }

    /// The length of the body on disk, with its padding.
    pub(super) fn stored_bytes(&self) -> u64 {
        (self.body_bytes as usize).next_multiple_of(ALIGN_BYTES) as u64
    }

    /// Where the record group ends and the next one starts.
    pub(crate) fn end_bytes(&self) -> u64 {
        self.place.offset_bytes + HEADER_BYTES as u64 + self.stored_bytes()
    }
}

/// The result of verifying a record group's body.
#[derive(Debug)]
pub(crate) enum Body {
    /// The checksum matches. Contains the unmasked body.
    Valid(Bytes),
    /// The checksum differs and a sector is blank, so the write was interrupted.
    Torn,
    /// The checksum differs although no sector is blank.
    Damaged,
}

/// Checks and unmasks the `stored` body of `header`.
pub(super) fn open_body(header: &Header, stored: &[u8]) -> Body {
    assert_eq!(stored.len() as u64, header.stored_bytes(), "the caller reads the whole body");
    if crc32c::crc32c(stored) == header.body_crc {
        let mut body = stored[..header.body_bytes as usize].to_vec();
        if header.mask != 0 {
            apply_mask(&mut body, header.mask);
        }
        return Body::Valid(Bytes::from(body));
    }
    // Check only the later sectors: the first was written atomically with the valid header.
    let torn = later_sectors(header.place.offset_bytes, stored).any(is_blank);
    mutate!(DamageTakenForTear => let torn = true);
    if torn { Body::Torn } else { Body::Damaged }
}

/// Completes the record group in `buffer`, which holds space for the header followed by the body.
/// Pads the body, masks it if a sector would be blank, and fills in the header. Returns the
/// header's checksum, to which the next group links.
pub(crate) fn seal(buffer: &mut Vec<u8>, place: Place, durable_bytes: u64) -> u32 {
    let body_bytes = buffer.len() - HEADER_BYTES;
    assert!(body_bytes <= BODY_BYTES_MAX, "batches are bounded far below a gigabyte");
    assert!(place.offset_bytes.is_multiple_of(ALIGN_BYTES as u64), "groups are aligned");
    assert!(durable_bytes <= place.offset_bytes, "nothing is durable before it is written");
    buffer.resize(buffer.len().next_multiple_of(ALIGN_BYTES), 0);
    let mask = unblank(place.offset_bytes, &mut buffer[HEADER_BYTES..]);
    let mut header = Header {
        link: 0,
        place,
        durable_bytes,
        body_bytes: body_bytes as u32,
        body_crc: crc32c::crc32c(&buffer[HEADER_BYTES..]),
        mask,
    };
    put(buffer, 0, header.encode());
    header.link
}

/// The size of a record group on disk, including its header and padding.
pub(super) fn group_bytes(body_bytes: usize) -> u64 {
    (HEADER_BYTES + body_bytes.next_multiple_of(ALIGN_BYTES)) as u64
}

pub(crate) fn is_blank(bytes: &[u8]) -> bool {
    bytes.iter().fold(0, |sum, byte| sum | byte) == 0
}

/// XORs the body with a pseudo-random mask if any of its sectors would be blank or nearly blank,
/// and so could be mistaken for a torn write. Returns the mask, or 0 if none was needed.
fn unblank(offset_bytes: u64, stored: &mut [u8]) -> u32 {
    if !later_sectors(offset_bytes, stored).any(is_nearly_blank) {
        return 0;
    }
    for mask in 1..=u32::MAX {
        apply_mask(stored, mask);
        if !later_sectors(offset_bytes, stored).any(is_nearly_blank) {
            mark(Mark::GroupMasked);
            return mask;
        }
        apply_mask(stored, mask);
    }
    unreachable!("no mask worked, although each fails with a probability of only 2^-400")
}

/// Splits a body into sectors, skipping the part that shares a sector with the header.
fn later_sectors(offset_bytes: u64, stored: &[u8]) -> std::slice::Chunks<'_, u8> {
    let beside_header_bytes =
        SECTOR_BYTES - (offset_bytes + HEADER_BYTES as u64 - 1) as usize % SECTOR_BYTES - 1;
    stored[beside_header_bytes.min(stored.len())..].chunks(SECTOR_BYTES)
}

fn is_nearly_blank(part: &[u8]) -> bool {
    let mut bits = 0;
    for byte in part {
        bits += byte.count_ones();
        if bits >= SECTOR_BITS_MIN {
            return false;
        }
    }
    true
}

/// XORs `bytes` with a pseudo-random stream (`SplitMix64`, seeded by `mask`). Applying the same
/// mask again restores the bytes.
fn apply_mask(bytes: &mut [u8], mask: u32) {
    let mut state = u64::from(mask);
    for chunk in bytes.chunks_mut(8) {
        for (byte, key) in chunk.iter_mut().zip(split_mix(&mut state).to_le_bytes()) {
            *byte ^= key;
        }
    }
}

/// The next `SplitMix64` number. It is implemented here because the file format depends on its
/// exact output.
pub(in crate::storage) fn split_mix(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut word = *state;
    word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}

/// Unlike `copy_from_slice`, this compiles to a plain store in every profile.
#[inline]
fn put<const N: usize>(bytes: &mut [u8], at: usize, field: [u8; N]) {
    *bytes[at..].first_chunk_mut().expect("the field lies within the header") = field;
}

fn u32_at(bytes: &[u8; HEADER_BYTES], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8; HEADER_BYTES], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}
