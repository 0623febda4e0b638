//! The layers around the content of every object: DEFLATE, AES-256-GCM, and SHA-256 in the name.
//! Both the cipher and the checksum cover the path, so a renamed or moved object is refused.

use std::io::{Read, Write};

use bytes::Bytes;
use flate2::Compression;
use flate2::bufread::DeflateDecoder;
use flate2::write::DeflateEncoder;
use ring::aead::{Aad, NONCE_LEN, Nonce};
use ring::digest::{Context, SHA256};

use crate::archive::error::Error;

use super::keys::{Keys, NO_KEY};
use super::name::{History, Label, Name};

const MAGIC: &[u8; 7] = b"raftarc";
const VERSION: u8 = 1;

/// Maximum size of an object, and of its content: well above a full segment plus the largest
/// request.
pub(crate) const BYTES_MAX: u32 = 64 << 20;

/// Compresses `content`, and encrypts it if there is a key. Returns the object's name and bytes.
/// `nonce` must be random.
pub(crate) fn seal(
    history: History,
    label: Label,
    content: &[u8],
    keys: &Keys,
    nonce: [u8; NONCE_LEN],
) -> (Name, Bytes) {
    let (key_id, key) = keys.current();
    // Authenticate the path with a zero checksum, because the real checksum and size are known only
    // after encryption.
    let name = Name { label, key_id: *key_id, checksum: 0, size_bytes: 0 };
    let path = name.path(history);
    let mut object = [MAGIC.as_slice(), &[VERSION]].concat();
    if key.is_some() {
        object.extend(nonce);
    }
    let head_bytes = object.len();
    let mut encoder = DeflateEncoder::new(object, Compression::fast());
    let mut object = encoder
        .write_all(content)
        .and_then(|()| encoder.finish())
        .expect("writing to a Vec succeeds");
    if let Some(key) = key {
        let nonce = Nonce::assume_unique_for_key(nonce);
        let body = &mut object[head_bytes..];
        let tag = key.seal_in_place_separate_tag(nonce, Aad::from(&path), body);
        object.extend(tag.expect("an object is far below GCM's size limit").as_ref());
    }
    let (checksum, size_bytes) = (checksum(&path, &object), object.len() as u32);
    (Name { checksum, size_bytes, ..name }, object.into())
}

/// Verifies, decrypts and decompresses an object, and returns its content.
pub(crate) fn open(
    history: History,
    name: Name,
    object: Bytes,
    keys: &Keys,
) -> Result<Bytes, Error> {
    let damaged = |why| Error::Damaged(name.path(history), why);
    let path = Name { checksum: 0, ..name }.path(history);
    if checksum(&path, &object) != name.checksum {
        return Err(damaged("its checksum differs"));
    }
    let mut object = Vec::from(object);
    // The checksum has matched, so an unknown header means a later release, not damage.
    let body = match object.split_first_chunk_mut() {
        Some((magic, [VERSION, body @ ..])) if magic == MAGIC => body,
        _ => return Err(Error::LaterRelease(name.path(history))),
    };
    let compressed = match keys.find(name.key_id) {
        Some((_, Some(key))) => {
            let opened = body.split_first_chunk_mut().and_then(|(nonce, body)| {
                key.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::from(&path), body).ok()
            });
            opened.ok_or_else(|| damaged("decryption failed: wrong authentication tag"))?
        }
        Some((_, None)) => body,
        None if name.key_id == NO_KEY => return Err(Error::Unencrypted(name.path(history))),
        None => return Err(Error::UnknownKey(name.path(history), name.key_id)),
    };
    let mut content = Vec::new();
    match DeflateDecoder::new(&*compressed).take(BYTES_MAX.into()).read_to_end(&mut content) {
        Ok(length) if length < BYTES_MAX as usize => Ok(content.into()),
        _ => Err(damaged("the content cannot be decompressed")),
    }
}

fn checksum(path: &str, object: &[u8]) -> u64 {
    let mut hash = Context::new(&SHA256);
    hash.update(path.as_bytes());
    hash.update(object);
    u64::from_be_bytes(*hash.finish().as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
}

#[cfg(test)]
mod tests {
    use super::super::name::{Kind, Writer};
    use super::super::segment::Point;
    use super::*;

    const HISTORY: History = History { number: 1, cluster_id: 2, creator: Writer(3) };
    const LABEL: Label = Label {
        end: Point { index: 4, term: 5, revision: 6 },
        time_ms: 7,
        writer: Writer(3),
        count: 1,
        kind: Kind::Segment,
    };

    /// Builds a key file with one line per character: a digit stands for a key, and `-` for `none`.
    fn keys(lines: &str) -> Keys {
        let line = |symbol: char| {
            if symbol == '-' { "none".into() } else { symbol.to_string().repeat(64) }
        };
        Keys::parse(&lines.chars().map(line).collect::<Vec<_>>().join("\n")).expect("keys")
    }

    fn round_trip(sealing: &str, opening: &str) -> Result<Bytes, Error> {
        let (name, object) = seal(HISTORY, LABEL, b"secret", &keys(sealing), [9; NONCE_LEN]);
        open(HISTORY, name, object, &keys(opening))
    }

    #[test]
    fn encrypted_object_can_be_read_only_with_its_key() {
        for (sealing, opening) in [("-", "-"), ("1", "1"), ("1", "21"), ("21", "2"), ("-", "1-")] {
            assert_eq!(round_trip(sealing, opening), Ok("secret".into()), "{sealing} {opening}");
        }
        assert!(matches!(round_trip("1", "2"), Err(Error::UnknownKey(..))));
        assert!(matches!(round_trip("1", "-"), Err(Error::UnknownKey(..))));
        assert!(matches!(round_trip("-", "1"), Err(Error::Unencrypted(_))));
    }

    #[test]
    fn tampered_encrypted_object_is_refused_despite_a_matching_checksum() {
        let (name, object) = seal(HISTORY, LABEL, b"secret", &keys("1"), [9; NONCE_LEN]);
        let forged = |history, object: Vec<u8>| {
            let checksum = checksum(&Name { checksum: 0, ..name }.path(history), &object);
            open(history, Name { checksum, ..name }, object.into(), &keys("1"))
        };
        assert!(forged(HISTORY, object.to_vec()).is_ok());
        assert!(forged(History { number: 2, ..HISTORY }, object.to_vec()).is_err());
        for at in 0..object.len() {
            let mut flipped = object.to_vec();
            flipped[at] ^= 2;
            let error = forged(HISTORY, flipped).expect_err("a change");
            assert_eq!(matches!(error, Error::LaterRelease(_)), at <= MAGIC.len(), "{error}");
            assert!(forged(HISTORY, object[..at].to_vec()).is_err());
        }
    }
}
