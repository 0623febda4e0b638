//! The key file: one AES-256 key on each line. The first key encrypts, and all keys decrypt.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::aead::{AES_256_GCM, LessSafeKey, UnboundKey};
use ring::digest::{SHA256, digest};

/// The key id of an unencrypted object.
pub(crate) const NO_KEY: u32 = 0;

const KEY_HINT: &str = "`openssl rand -hex 32` prints a key";

/// Keys with their ids. An entry without a key stands for unencrypted objects. Never empty.
#[derive(Debug)]
pub struct Keys(Vec<(u32, Option<LessSafeKey>)>);

/// The default is no encryption.
impl Default for Keys {
    fn default() -> Self {
        Self(vec![(NO_KEY, None)])
    }
}

impl Keys {
    /// Reads the text of a key file. An error never quotes the file.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut keys = Vec::new();
        for (number, line) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
            match line.split('#').next().unwrap_or_default().trim() {
                "" => {}
                "none" => keys.push((NO_KEY, None)),
                line => {
                    let (id, key) = parse_key(line).ok_or_else(|| {
                        format!(
                            "line {number} is not a key of 32 bytes in hex or base64; {KEY_HINT}"
                        )
                    })?;
                    keys.push((id, Some(key)));
                }
            }
        }
        if keys.is_empty() {
            Err(format!("the file has no key; {KEY_HINT}"))
        } else {
            Ok(Self(keys))
        }
    }

    /// The key for new objects, and its id.
    pub(crate) fn current(&self) -> &(u32, Option<LessSafeKey>) {
        &self.0[0]
    }

    pub(crate) fn find(&self, id: u32) -> Option<&(u32, Option<LessSafeKey>)> {
        self.0.iter().find(|(known, _)| *known == id)
    }
}

fn parse_key(line: &str) -> Option<(u32, LessSafeKey)> {
    let bytes = if line.len() == 64 && line.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        let byte = |at: usize| u8::from_str_radix(&line[at..at + 2], 16).ok();
        (0..64).step_by(2).map(byte).collect::<Option<_>>()?
    } else {
        STANDARD.decode(line).ok()?
    };
    let key = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &bytes).ok()?);
    let id = u32::from_be_bytes(*digest(&SHA256, &bytes).as_ref().first_chunk()?);
    Some((id.max(NO_KEY + 1), key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encryption_key_has_the_same_id_whether_written_in_hex_or_base64() {
        let (hex, base64) = ("ab".repeat(32), STANDARD.encode([0xab; 32]));
        let id = |text: &str| Keys::parse(text).expect("a key").current().0;
        for text in [
            hex.to_uppercase(),
            format!("{base64}\n"),
            format!("\u{feff}# since May\r\n\r\n {hex} # new\r\nnone\r\n"),
        ] {
            assert_eq!(id(&text), id(&hex), "{text:?}");
        }
        assert_ne!(id(&"ac".repeat(32)), id(&hex));
    }

    #[test]
    fn invalid_encryption_key_file_is_refused_without_revealing_its_content() {
        for text in ["", "# nothing\n", "abab", &"ab".repeat(31), &"é".repeat(32)] {
            let why = Keys::parse(text).expect_err(text);
            assert!(why.contains("openssl rand") && !why.contains("abab"), "{why}");
        }
    }
}
