//! Removes any `:authority` field that h2 would reject from HPACK header blocks (RFC 7541).
//!
//! gRPC clients put their target there: `http://a:2379`, `a:2379,b:2379`, `#initially=[a:2379]`.
//! Go's server accepts any text. h2 resets such a stream, but serves a stream that has no
//! `:authority` at all.
//!
//! The client may have added the field to its dynamic table. h2's table then lacks that entry, so
//! references to the entry are removed too, and the indexes of older entries are lowered. h2's
//! table is emptier and so evicts later than the client's. It therefore still holds every other
//! entry that the client can refer to.

use http::uri::Authority;

const NAME: &[u8] = b":authority";

/// The index of `:authority` in HPACK's static table.
const STATIC_INDEX: usize = 1;

/// The index of the newest entry of the dynamic table.
const NEWEST_INDEX: usize = 62;

/// The symbols with the shortest Huffman codes. Row `n` lists the symbols whose codes have `5 + n`
/// bits. The codes are consecutive numbers, so the order of the symbols determines them. Host names
/// use no other symbols.
const SYMBOLS: [&[u8]; 9] = [
    b"012aceiost",
    b" %-./3456789=A_bdfghlmnpru",
    b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz",
    b"&*,;XZ",
    b"",
    b"!\"()?",
    b"'+|",
    b"#>",
    b"\0$@[]~",
];
const CODE_BITS_MIN: usize = 5;

/// Filters the header blocks of one connection.
///
/// Both fields are bit sets over the client's dynamic table, with bit 0 for the newest entry. 128
/// bits suffice: the table has 4096 bytes, and an entry takes at least 32.
#[derive(Debug, Default)]
pub(super) struct AuthorityFilter {
    /// A bit set of the entries in the client's HPACK dynamic table whose name is `:authority`.
    authorities: u128,
    /// A bit set of the entries in the client's HPACK dynamic table that were filtered out, and so
    /// are missing from h2's table.
    removed: u128,
}

impl AuthorityFilter {
    /// Appends the filtered `block` to `out`, which grows by no more than the length of `block`.
    /// Invalid HPACK is left for h2 to reject.
    pub(super) fn filter(&mut self, mut block: &[u8], out: &mut Vec<u8>) {
        while let Some(rest) = self.filter_field(block, out) {
            block = rest;
        }
        out.extend_from_slice(block);
    }

    /// Filters the first field of `block` and returns the rest. `None` if the field is incomplete.
    fn filter_field<'b>(&mut self, block: &'b [u8], out: &mut Vec<u8>) -> Option<&'b [u8]> {
        let first = *block.first()?;
        let mask = match first {
            0x80.. => 0x7f,
            0x40.. => 0x3f,
            0x20.. => 0x1f,
            _ => 0x0f,
        };
        let (index, strings) = read_integer(block, mask)?;
        let (is_indexed, is_size_update) = (mask == 0x7f, mask == 0x1f);
        if is_size_update {
            out.extend_from_slice(&block[..block.len() - strings.len()]);
            return Some(strings);
        }
        if is_indexed {
            if self.removed & bit(index) == 0 {
                write_integer(first, mask, self.library_index(index), out);
            }
            return Some(strings);
        }
        let (is_authority, value) = if index == 0 {
            let (name, value) = Literal::read(strings)?;
            (name.is(|name| name == NAME), value)
        } else {
            (index == STATIC_INDEX || self.authorities & bit(index) != 0, strings)
        };
        let (value, rest) = Literal::read(value)?;
        let is_removed = is_authority && !value.is(|value| Authority::try_from(value).is_ok());
        if !is_removed {
            let is_name_removed = self.removed & bit(index) != 0;
            let index = if is_name_removed { STATIC_INDEX } else { self.library_index(index) };
            write_integer(first, mask, index, out);
            out.extend_from_slice(&strings[..strings.len() - rest.len()]);
        }
        let enters_table = mask == 0x3f;
        if enters_table {
            self.authorities = self.authorities << 1 | u128::from(is_authority);
            self.removed = self.removed << 1 | u128::from(is_removed);
        }
        Some(rest)
    }

    /// Converts an index in the client's HPACK table to the index in h2's table, which lacks the
    /// removed entries.
    fn library_index(&self, index: usize) -> usize {
        let newer = bit(index).saturating_sub(1);
        index - (self.removed & newer).count_ones() as usize
    }
}

/// The mask for the HPACK table entry `index` in the bit sets of `AuthorityFilter`. Zero if `index`
/// is outside the dynamic table.
fn bit(index: usize) -> u128 {
    let age = index.checked_sub(NEWEST_INDEX).and_then(|age| u32::try_from(age).ok());
    age.and_then(|age| 1_u128.checked_shl(age)).unwrap_or(0)
}

/// An HPACK string literal, still encoded.
struct Literal<'b> {
    bytes: &'b [u8],
    is_huffman: bool,
}

impl<'b> Literal<'b> {
    /// The string at the start of `block`, and what follows it.
    fn read(block: &'b [u8]) -> Option<(Self, &'b [u8])> {
        let (length, rest) = read_integer(block, 0x7f)?;
        let (bytes, rest) = rest.split_at_checked(length)?;
        Some((Self { bytes, is_huffman: block[0] & 0x80 != 0 }, rest))
    }

    /// Whether the decoded text passes `test`. False if the literal is Huffman-coded and has a
    /// symbol that is not in [`SYMBOLS`].
    fn is(&self, test: impl FnOnce(&[u8]) -> bool) -> bool {
        if self.is_huffman {
            decode_huffman(self.bytes).is_some_and(|text| test(&text))
        } else {
            test(self.bytes)
        }
    }
}

fn decode_huffman(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut text = Vec::new();
    // `bits` counts the bits read of the current code. `offset` is their value minus the first code
    // of that length.
    let (mut offset, mut bits) = (0, 0_usize);
    for bit in bytes.iter().flat_map(|byte| (0..8).rev().map(move |at| byte >> at & 1)) {
        offset = offset << 1 | usize::from(bit);
        bits += 1;
        let Some(row) = bits.checked_sub(CODE_BITS_MIN) else { continue };
        let symbols = SYMBOLS.get(row)?;
        if let Some(symbol) = symbols.get(offset) {
            text.push(*symbol);
            offset = 0;
            bits = 0;
        } else {
            offset -= symbols.len();
        }
    }
    // At most 7 bits pad the last byte.
    (bits < 8).then_some(text)
}

/// Reads an HPACK integer, and returns it with the rest of `block`. `mask` selects the integer's
/// prefix bits in the first byte.
fn read_integer(block: &[u8], mask: u8) -> Option<(usize, &[u8])> {
    let (first, mut rest) = block.split_first()?;
    let mut value = usize::from(first & mask);
    if first & mask < mask {
        return Some((value, rest));
    }
    for shift in [0, 7, 14, 21] {
        let next = rest.split_off_first()?;
        value += usize::from(next & 0x7f) << shift;
        if next & 0x80 == 0 {
            return Some((value, rest));
        }
    }
    None
}

/// Writes an HPACK integer. `mask` selects its prefix bits in the first byte. The other bits of
/// that byte are copied from `first`.
fn write_integer(first: u8, mask: u8, value: usize, out: &mut Vec<u8>) {
    let Some(mut rest) = value.checked_sub(usize::from(mask)) else {
        return out.push(first & !mask | value as u8);
    };
    out.push(first | mask);
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// `www.example.com` in the Huffman code (RFC 7541, C.4.1).
    const EXAMPLE: &[u8] = b"\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff";

    /// `https://www.example.com` in the Huffman code (RFC 7541, C.6.1).
    const URL: &[u8] = b"\x9d\x29\xad\x17\x18\x63\xc7\x8f\x0b\x97\xc8\xe9\xae\x82\xae\x43\xd3";

    /// `:authority` in the Huffman code.
    const HUFFMAN_NAME: &[u8] = b"\xb8\x3b\x53\x39\xec\x32\x7d\x7f";

    fn plain(text: &[u8]) -> Vec<u8> {
        [&[text.len() as u8], text].concat()
    }

    fn huffman(code: &[u8]) -> Vec<u8> {
        [&[code.len() as u8 | 0x80], code].concat()
    }

    fn filtered(filter: &mut AuthorityFilter, block: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        filter.filter(block, &mut out);
        out
    }

    #[test]
    fn authority_filter_decodes_huffman_coded_hpack_strings() {
        assert_eq!(decode_huffman(EXAMPLE).expect("text"), b"www.example.com");
        assert_eq!(decode_huffman(URL).expect("text"), b"https://www.example.com");
        assert_eq!(decode_huffman(HUFFMAN_NAME).expect("text"), NAME);
        assert_eq!(decode_huffman(b"\xff\xdd\xcb\x81\xff\xe7").expect("text"), b"[::1]");
        assert_eq!(decode_huffman(b"\xff\xfd"), None, "a brace is not in SYMBOLS");
    }

    #[test]
    fn filter_removes_an_invalid_authority_header_in_every_hpack_encoding() {
        let valid = [plain(b"[::1]:2379"), huffman(EXAMPLE)];
        let invalid = [plain(b"a:1,b:2"), plain(b""), plain(b"\xff"), huffman(URL)];
        for first in [0x00, 0x10, 0x40] {
            let literal = |name: Vec<u8>| [vec![first], name].concat();
            for name in [vec![first | 1], literal(plain(NAME)), literal(huffman(HUFFMAN_NAME))] {
                let block = |value: &[u8]| [&[0x20, 0x83][..], &name, value, &[0x86]].concat();
                let filtered = |value| filtered(&mut AuthorityFilter::default(), &block(value));
                for value in &valid {
                    assert_eq!(filtered(value), block(value));
                }
                for value in &invalid {
                    assert_eq!(filtered(value), [0x20, 0x83, 0x86]);
                }
            }
        }
    }

    #[test]
    fn hpack_indexes_are_renumbered_after_a_header_is_removed() {
        let filter = &mut AuthorityFilter::default();
        let (path, kind) = (&b"\x44\x02/p"[..], &b"\x5f\x01t"[..]);
        assert_eq!(filtered(filter, &[path, b"\x41\x01#", kind].concat()), [path, kind].concat());
        assert_eq!(filtered(filter, b"\xc0\xbf\xbe"), b"\xbf\xbe", "indexed fields");
        assert_eq!(filtered(filter, b"\x0f\x31\x02/q"), b"\x0f\x30\x02/q", "indexed name");
        assert_eq!(filtered(filter, b"\x0f\x30\x01?"), b"", "removed entry's name, invalid host");
        assert_eq!(
            filtered(filter, b"\x7f\x00\x01h"),
            b"\x41\x01h",
            "removed entry's name, valid host"
        );
        assert_eq!(filtered(filter, b"\x7e\x01?"), b"", "kept entry's name, invalid host");
        assert_eq!(filtered(filter, b"\xc2\xc1\xc0\xbf\xbe"), b"\xc0\xbf\xbe");
    }

    proptest! {
        #[test]
        fn authority_filter_never_lengthens_an_http2_header_block(block: Vec<u8>, removed: u128) {
            let filter = &mut AuthorityFilter { authorities: removed, removed };
            prop_assert!(filtered(filter, &block).len() <= block.len());
        }
    }
}
