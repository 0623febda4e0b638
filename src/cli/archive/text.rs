//! The output of the commands. Keys, values and names come from clients, so they are escaped.

use std::fmt::Write;
use std::io;

use crate::archive::{Error, RestoreFailure};
use crate::cli::client;
use crate::cli::outcome::deliver;
use crate::output::{exit, log};

/// Why an archive command failed: the exit code, and the error message.
#[derive(Debug)]
pub(super) struct Refusal(pub(super) u8, pub(super) String);

impl Refusal {
    pub(super) fn wrong(why: impl Into<String>) -> Self {
        Self(exit::CONFIGURATION, why.into())
    }

    pub(super) fn needs_attention(why: impl Into<String>) -> Self {
        Self(exit::NEEDS_ATTENTION, why.into())
    }
}

impl From<RestoreFailure> for Refusal {
    fn from(failure: RestoreFailure) -> Self {
        let why = failure.to_string();
        match failure.error {
            Error::Outside(_)
            | Error::InexactTime(..)
            | Error::ClockRanBackwards(..)
            | Error::Ambiguous(..)
            | Error::Empty => Self::needs_attention(why),
            Error::UnknownKey(..) | Error::Unencrypted(_) | Error::TooLarge(_) => Self::wrong(why),
            Error::Unavailable(_) => {
                Self(exit::DISK, format!("{why}. Check the storage, and repeat the command"))
            }
            _ => Self(exit::DISK, why),
        }
    }
}

impl From<client::StepFailure> for Refusal {
    fn from(failure: client::StepFailure) -> Self {
        Self::needs_attention(failure.why)
    }
}

pub(super) fn print(line: &str) -> Result<(), Refusal> {
    deliver(line).map_err(|why| Refusal(exit::DISK, why))
}

/// Prints the result of completed work. Falls back to standard error instead of failing, so that
/// the exit code still reflects the work.
pub(super) fn report(line: &str) {
    if print(line).is_err() {
        remark(line);
    }
}

pub(super) fn remark(line: &str) {
    log::print(&mut io::stderr(), line);
}

/// Escapes bytes as the console does: `\xff` for a byte that is not printable UTF-8, and `\\` for a
/// backslash.
pub(super) fn escaped(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    let hex = |text: &mut String, bytes: &[u8]| {
        for byte in bytes {
            write!(text, "\\x{byte:02x}").expect("writing to a string cannot fail");
        }
    };
    for chunk in bytes.utf8_chunks() {
        for char in chunk.valid().chars() {
            match char {
                '\\' => text.push_str(r"\\"),
                _ if "'\"".contains(char) || char.escape_debug().len() == 1 => text.push(char),
                _ => hex(&mut text, char.encode_utf8(&mut [0; 4]).as_bytes()),
            }
        }
        hex(&mut text, chunk.invalid());
    }
    text
}

/// Like [`escaped`], but also escapes spaces, so that a key or name cannot be mistaken for other
/// fields of its line.
pub(super) fn word(bytes: &[u8]) -> String {
    escaped(bytes).replace(' ', r"\x20")
}

/// Quotes a [`word`] for a shell. A single quote becomes `\x27`, which the commands decode, so it
/// cannot end the quoting.
pub(super) fn argument(word: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-:".contains(&byte);
    if !word.is_empty() && word.bytes().all(is_plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"\x27"))
}

/// The inverse of [`escaped`] and [`word`]. Any other backslash stands for itself.
pub(super) fn unescaped(text: &str) -> Vec<u8> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    let (mut rest, mut bytes) = (text.as_bytes(), Vec::new());
    while let [first, after @ ..] = rest {
        let escape = match (first, after) {
            (b'\\', [b'\\', after @ ..]) => Some((b'\\', after)),
            (b'\\', [b'x', high, low, after @ ..]) => {
                digit(high).zip(digit(low)).map(|(high, low)| ((high * 16 + low) as u8, after))
            }
            _ => None,
        };
        let (byte, after) = escape.unwrap_or((*first, after));
        bytes.push(byte);
        rest = after;
    }
    bytes
}

/// Formats a number of keys, such as `1 key` or `5,210 keys`.
pub(super) fn keys(count: usize) -> String {
    format!("{} key{}", grouped(count), if count == 1 { "" } else { "s" })
}

/// Formats a number with thousands separators, such as `5,210`.
pub(super) fn grouped(count: usize) -> String {
    let mut digits = count.to_string();
    for at in (1..digits.len()).rev().skip(2).step_by(3) {
        digits.insert(at, ',');
    }
    digits
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaping_turns_a_key_into_one_printable_word_that_unescapes_to_the_same_key() {
        for (key, shown) in [
            ("/größe/'a\"".as_bytes(), "/größe/'a\""),
            (b"a b\n\x1b[2J", r"a\x20b\x0a\x1b[2J"),
            (b"\xff\\x41", r"\xff\\x41"),
            ("\u{202e}\u{9b}".as_bytes(), r"\xe2\x80\xae\xc2\x9b"),
        ] {
            assert_eq!((word(key).as_str(), &unescaped(shown)[..]), (shown, key));
        }
        assert_eq!(unescaped(r"a\b\x4\"), br"a\b\x4\");
    }

    #[test]
    fn counts_have_thousands_separators() {
        let counts = [1, 999, 5210, 1_234_567].map(keys);
        assert_eq!(counts, ["1 key", "999 keys", "5,210 keys", "1,234,567 keys"]);
    }
}
