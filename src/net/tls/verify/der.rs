//! Splits and joins DER elements, without interpreting them.

use x509_parser::asn1_rs::{Any, FromDer};

pub(crate) const SEQUENCE: u8 = 0x30;

/// A DER element, which consists of a tag, a length and the content.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Element<'a> {
    /// The whole encoding, including the tag and the length.
    pub(crate) whole: &'a [u8],
    pub(crate) content: &'a [u8],
}

impl Element<'_> {
    pub(crate) fn has_tag(&self, tag: u8) -> bool {
        self.whole.first() == Some(&tag)
    }
}

/// Splits `der` into consecutive elements. `None` if any part is malformed.
pub(crate) fn split(mut der: &[u8]) -> Option<Vec<Element<'_>>> {
    let mut elements = Vec::new();
    while !der.is_empty() {
        let (rest, any) = Any::from_der(der).ok()?;
        elements.push(Element { whole: &der[..der.len() - rest.len()], content: any.data });
        der = rest;
    }
    Some(elements)
}

/// Returns the elements inside a sequence. `None` unless `der` is exactly one sequence.
pub(crate) fn fields(der: &[u8]) -> Option<Vec<Element<'_>>> {
    match split(der)?[..] {
        [sequence] if sequence.has_tag(SEQUENCE) => split(sequence.content),
        _ => None,
    }
}

/// Encodes an element whose content is the concatenation of `parts`.
pub(crate) fn join(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let length = content.len().to_be_bytes();
    let length = &length[content.len().leading_zeros() as usize / 8..];
    match u8::try_from(content.len()) {
        Ok(short @ ..0x80) => [&[tag, short], &content[..]].concat(),
        _ => [&[tag, 0x80 | length.len() as u8], length, &content].concat(),
    }
}

/// Strips the leading zero bytes from an integer's content.
pub(crate) fn magnitude(integer: &[u8]) -> &[u8] {
    &integer[integer.iter().take_while(|byte| **byte == 0).count()..]
}
