//! Replaces known secrets, and the password of any URL, in a text.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD_NO_PAD;
use std::collections::{HashMap, HashSet};
use std::ops::Range;

const REDACTED: &str = "[redacted]";
/// A shorter secret is not searched for, because it would match all over a report.
pub const BYTES_MIN: usize = 4;
/// A shorter secret counts only as a whole word. A shorter number is not searched for, because
/// ports and figures look alike.
const DISTINCT_BYTES: usize = 6;
/// A longer secret is no ordinary word or number, even if it has only letters or only digits.
const WORD_BYTES_MAX: usize = 15;
/// The values of switches, such as `USE_TOKEN`.
const SWITCHES: [&str; 6] = ["true", "false", "none", "null", "enabled", "disabled"];
/// The beginning of a secret counts if such a mark follows, because the text was cut there.
const CUT_MARKS: [&str; 2] = ["...", "…"];

/// Reads one escape sequence at the start of a text. Returns its bytes, and its length.
type Unescape = fn(&[u8]) -> Option<(Vec<u8>, usize)>;

#[derive(Default)]
pub struct Redactor {
    /// The secrets by their first bytes, so that a line is not compared with thousands of tokens.
    secrets: HashMap<[u8; BYTES_MIN], HashSet<Box<[u8]>>>,
}

impl Redactor {
    pub fn add(&mut self, secret: &str) {
        let secret = secret.trim();
        let is_figure = secret.len() < DISTINCT_BYTES && secret.parse::<f64>().is_ok();
        if is_figure || SWITCHES.iter().any(|switch| secret.eq_ignore_ascii_case(switch)) {
            return;
        }
        let base64 = Some(secret).filter(|secret| secret.len() >= DISTINCT_BYTES);
        let base64 = base64.map(|secret| BASE64_STANDARD_NO_PAD.encode(secret));
        for form in [secret.to_owned(), secret.replace(' ', "+")].into_iter().chain(base64) {
            if let Some(start) = form.as_bytes().first_chunk() {
                self.secrets.entry(*start).or_default().insert(form.as_bytes().into());
            }
        }
    }

    pub fn redact(&self, text: &str) -> String {
        let mut spans: Vec<_> = url_passwords(text).chain(self.find(text.as_bytes())).collect();
        for (mark, unescape) in [('%', percent as Unescape), ('\\', backslash)] {
            if text.contains(mark) {
                let (plain, origins) = decode(text.as_bytes(), unescape);
                spans.extend(self.find(&plain).map(|at| origins[at.start]..origins[at.end]));
            }
        }
        spans.sort_by_key(|span| span.start);
        let (mut redacted, mut done) = (Vec::with_capacity(text.len()), 0);
        for span in spans {
            if span.start >= done {
                redacted.extend([&text.as_bytes()[done..span.start], REDACTED.as_bytes()].concat());
            }
            done = done.max(span.end);
        }
        redacted.extend(&text.as_bytes()[done..]);
        String::from_utf8_lossy(&redacted).into_owned()
    }

    fn find<'a>(&'a self, text: &'a [u8]) -> impl Iterator<Item = Range<usize>> + 'a {
        text.windows(BYTES_MIN).enumerate().filter_map(move |(at, start)| {
            let ends = self.secrets.get(start)?.iter().filter_map(|it| end_of(it, text, at));
            Some(at..ends.max()?)
        })
    }
}

/// Where `secret` ends, if `text` shows it from `start` on.
fn end_of(secret: &[u8], text: &[u8], start: usize) -> Option<usize> {
    let common = secret.iter().zip(&text[start..]).take_while(|(a, b)| a == b).count();
    let end = start + common;
    let is_cut = CUT_MARKS.iter().any(|mark| text[end..].starts_with(mark.as_bytes()));
    let is_plain =
        secret.iter().all(u8::is_ascii_alphabetic) || secret.iter().all(u8::is_ascii_digit);
    let is_word = secret.len() < DISTINCT_BYTES || is_plain && secret.len() <= WORD_BYTES_MAX;
    let neighbours = [text[..start].last(), text.get(end)];
    // A hyphen joins a word, so that the options in a report's commands stay usable.
    let joins = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'-';
    let is_inside_word = neighbours.into_iter().flatten().any(joins);
    ((common == secret.len() || is_cut) && !(is_word && is_inside_word)).then_some(end)
}

/// The places of the passwords in the URLs of `text`.
pub fn url_passwords(text: &str) -> impl Iterator<Item = Range<usize>> {
    text.match_indices("://").filter_map(|(at, separator)| {
        let start = at + separator.len();
        let ends_authority = |c: char| c.is_whitespace() || "/?#\"".contains(c);
        let authority = text[start..].split(ends_authority).next()?;
        let (login, _) = authority.rsplit_once('@')?;
        let password = start + login.find(':')? + 1..start + login.len();
        (!password.is_empty()).then_some(password)
    })
}

/// Returns `text` without its escapes, and the place in `text` of each byte and of the end.
fn decode(text: &[u8], unescape: Unescape) -> (Vec<u8>, Vec<usize>) {
    let (mut plain, mut origins, mut at) = (Vec::new(), Vec::new(), 0);
    while at < text.len() {
        let length = if let Some((bytes, length)) = unescape(&text[at..]) {
            plain.extend(bytes);
            length
        } else {
            plain.push(text[at]);
            1
        };
        origins.resize(plain.len(), at);
        at += length;
    }
    origins.push(at);
    (plain, origins)
}

fn hexadecimal(digits: &[u8]) -> Option<u32> {
    digits.iter().try_fold(0, |sum, digit| Some(16 * sum + char::from(*digit).to_digit(16)?))
}

fn percent(text: &[u8]) -> Option<(Vec<u8>, usize)> {
    Some((vec![hexadecimal(text.strip_prefix(b"%")?.get(..2)?)? as u8], 3))
}

/// The escapes of JSON, of most languages' strings, and of a quote within a shell's quotes.
fn backslash(text: &[u8]) -> Option<(Vec<u8>, usize)> {
    match text {
        [b'\'', b'\\', b'\'', b'\'', ..] => Some((vec![b'\''], 4)),
        [b'\\', b'x', rest @ ..] => Some((vec![hexadecimal(rest.get(..2)?)? as u8], 4)),
        [b'\\', b'u', rest @ ..] => {
            Some((char::from_u32(hexadecimal(rest.get(..4)?)?)?.to_string().into(), 6))
        }
        [b'\\', b'n', ..] => Some((vec![b'\n'], 2)),
        [b'\\', b't', ..] => Some((vec![b'\t'], 2)),
        [b'\\', other, ..] if other.is_ascii_punctuation() => Some((vec![*other], 2)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each row has secrets, a text, and that text with `#` for what must be redacted.
    fn check(rows: &[(&[&str], &str, &str)]) {
        for (secrets, text, expected) in rows {
            let mut redactor = Redactor::default();
            for secret in *secrets {
                redactor.add(secret);
            }
            let redacted = redactor.redact(text);
            assert_eq!(redacted, expected.replace('#', REDACTED), "{text}");
            assert_eq!(redactor.redact(&redacted), redacted, "a second pass changes nothing");
        }
    }

    #[test]
    fn secret_is_redacted_in_each_of_its_spellings() {
        let odd: &[&str] = &["p@ß w/\"&'1"];
        check(&[
            (&["token.12", "token.123"], "ä=token.123,token.12. token.1", "ä=#,#. token.1"),
            (&["abcd-1234", "1234-wxyz"], "(abcd-1234-wxyz)", "(#)"),
            (&["hunter2\n"], "xhunter2x", "x#x"),
            (&["hunter2"], "aHVudGVyMg==", "#=="),
            (odd, "a=p%40%C3%9F%20w%2F%22%26%271&b", "a=#&b"),
            (odd, "a=p%40%c3%9f+w/%22%26'1&b", "a=#&b"),
            (odd, r#"{"a":"p@\u00df w\/\"\u0026'1"}"#, r##"{"a":"#"}"##),
            (odd, r#"b'p@\xc3\x9f w/\"&\'1'"#, "b'#'"),
            (odd, r#"'p@ß w/"&'\''1'"#, "'#'"),
            (&["0123456789abcdef"], "/a/0123456... 01234… 0123456", "/a/#... #… 0123456"),
        ]);
    }

    #[test]
    fn trivial_secret_leaves_the_rest_of_a_report_readable() {
        check(&[
            (&["", "1", "no", "2379", "True"], "1 node:2379 True", "1 node:2379 True"),
            (&["leader"], "two-leaders, password leader", "two-leaders, password #"),
            (&["compose"], "--compose a-compose.yml =compose", "--compose a-compose.yml =#"),
            (&["ab12"], "ab12 ffab12", "# ffab12"),
            (&["123456"], "123456 91234567", "# 91234567"),
        ]);
    }

    #[test]
    fn password_of_any_url_is_redacted() {
        check(&[
            (&[], "postgres://shop:x@db/shop", "postgres://shop:#@db/shop"),
            (&[], "redis://:a@b:c@db:1 amqp://u:p@q", "redis://:#@db:1 amqp://u:#@q"),
            (&[], "http://db:80/a@b ssh://git@db:22 ://", "http://db:80/a@b ssh://git@db:22 ://"),
        ]);
    }
}
