//! Converts messages to JSON while their bytes arrive.
//!
//! A response may be hundreds of MiB, so it is converted while the client reads it. Even a single
//! large value is converted in pieces; otherwise a call with a slow client would appear stalled
//! until the whole value was sent. Fields are written in the order in which they arrive, so the
//! elements of a repeated field must be adjacent. Every protobuf encoder writes them that way.
//!
//! Maps and groups are not supported, because etcd's protos contain none.

use std::fmt::Display;
use std::io::Write as _;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};

use crate::proto::frame::{HEAD_BYTES, Head};

/// The length of the longest varint.
const VARINT_BYTES_MAX: usize = 10;

/// The bytes are not messages of the expected type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the response does not match its protobuf descriptor")]
pub(super) struct Malformed;

/// Writes a sequence of framed messages as JSON.
#[derive(Debug)]
pub(super) struct Writer {
    descriptor: MessageDescriptor,
    /// Whether each message is a line `{"result":...}`.
    lines: bool,
    /// Protobuf bytes that have arrived, but could not be converted to JSON yet.
    bytes: Vec<u8>,
    /// The stack of unfinished nested messages, with the innermost last.
    open: Vec<Open>,
    /// The remaining length of the `bytes` field being written, if any.
    value_left: Option<usize>,
}

/// A message that is being written.
#[derive(Debug)]
struct Open {
    descriptor: MessageDescriptor,
    bytes_left: usize,
    /// The field number of the list that is being written, if any.
    list: Option<u32>,
    is_empty: bool,
}

/// A field's value in its wire format.
enum Encoded<'b> {
    Number(u64),
    Bytes(&'b [u8]),
}

impl Writer {
    /// Creates a writer for messages of the type `descriptor`. Set `lines` for a streaming
    /// response.
    pub(super) fn new(descriptor: MessageDescriptor, lines: bool) -> Self {
        Self { descriptor, lines, bytes: Vec::new(), open: Vec::new(), value_left: None }
    }

    /// Accepts the next protobuf `bytes`, and appends as much JSON as possible to `out`.
    pub(super) fn write(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> Result<(), Malformed> {
        let mut all = std::mem::take(&mut self.bytes);
        all.extend_from_slice(bytes);
        let mut at = 0;
        while let Some(taken) = self.step(&all[at..], out)? {
            at += taken;
        }
        all.drain(..at);
        self.bytes = all;
        Ok(())
    }

    /// Whether all messages so far are complete.
    pub(super) fn is_between_messages(&self) -> bool {
        self.bytes.is_empty() && self.open.is_empty()
    }

    /// Converts the next piece of the protobuf `bytes` to JSON. Returns the number of bytes
    /// consumed, or `None` if more input is needed.
    fn step(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> Result<Option<usize>, Malformed> {
        if let Some(left) = self.value_left {
            return Ok(self.continue_value(left, bytes, out));
        }
        let Some(open) = self.open.last_mut() else { return self.begin(bytes, out) };
        if open.bytes_left == 0 {
            out.extend_from_slice(if open.list.is_some() { b"]}" } else { b"}" });
            self.open.pop();
            if self.open.is_empty() && self.lines {
                out.extend_from_slice(b"}\n");
            }
            return Ok(Some(0));
        }
        let Some((tag, tag_bytes)) = varint(bytes)? else { return Ok(None) };
        let number = u32::try_from(tag >> 3).map_err(|_| Malformed)?;
        let field = open.descriptor.get_field(number);
        let rest = &bytes[tag_bytes..];
        let (encoded, encoded_bytes) = match tag & 7 {
            0 => {
                let Some((value, bytes)) = varint(rest)? else { return Ok(None) };
                (Encoded::Number(value), bytes)
            }
            1 => {
                let Some(value) = rest.first_chunk() else { return Ok(None) };
                (Encoded::Number(u64::from_le_bytes(*value)), value.len())
            }
            5 => {
                let Some(value) = rest.first_chunk() else { return Ok(None) };
                (Encoded::Number(u64::from(u32::from_le_bytes(*value))), value.len())
            }
            2 => {
                let Some((length, length_bytes)) = varint(rest)? else { return Ok(None) };
                let length = usize::try_from(length).map_err(|_| Malformed)?;
                let head_bytes = tag_bytes + length_bytes;
                if let Some(field) = &field
                    && let kind @ (Kind::Message(_) | Kind::Bytes) = field.kind()
                {
                    open.take(head_bytes.checked_add(length).ok_or(Malformed)?)?;
                    open.begin_field(field, out);
                    if let Kind::Message(descriptor) = kind {
                        out.push(b'{');
                        self.open.push(Open::new(descriptor, length));
                    } else {
                        out.push(b'"');
                        self.value_left = Some(length);
                    }
                    return Ok(Some(head_bytes));
                }
                let value = rest[length_bytes..].get(..length);
                let Some(value) = value else { return Ok(None) };
                (Encoded::Bytes(value), length_bytes + length)
            }
            _ => return Err(Malformed),
        };
        open.take(tag_bytes + encoded_bytes)?;
        if let Some(field) = field {
            open.value(&field, &encoded, out)?;
        }
        Ok(Some(tag_bytes + encoded_bytes))
    }

    /// Writes the next part of a `bytes` field that has `left` bytes remaining. Returns the number
    /// of bytes consumed, or `None` if more are needed.
    fn continue_value(&mut self, left: usize, bytes: &[u8], out: &mut Vec<u8>) -> Option<usize> {
        let is_last = left <= bytes.len();
        // Encode a multiple of three bytes, so that base64 pads only the end of the value.
        let taken = if is_last { left } else { bytes.len() / 3 * 3 };
        if !is_last && taken == 0 {
            return None;
        }
        out.extend_from_slice(STANDARD.encode(&bytes[..taken]).as_bytes());
        self.value_left = (!is_last).then_some(left - taken);
        if is_last {
            out.push(b'"');
        }
        Some(taken)
    }

    fn begin(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> Result<Option<usize>, Malformed> {
        let Some(Head { is_compressed, length }) = Head::read(bytes) else { return Ok(None) };
        // A compressed response is an error, since the gateway's request accepts no compression.
        if is_compressed {
            return Err(Malformed);
        }
        out.extend_from_slice(if self.lines { b"{\"result\":{" } else { b"{" });
        self.open.push(Open::new(self.descriptor.clone(), length));
        Ok(Some(HEAD_BYTES))
    }
}

impl Open {
    fn new(descriptor: MessageDescriptor, bytes_left: usize) -> Self {
        Self { descriptor, bytes_left, list: None, is_empty: true }
    }

    fn take(&mut self, bytes: usize) -> Result<(), Malformed> {
        self.bytes_left = self.bytes_left.checked_sub(bytes).ok_or(Malformed)?;
        Ok(())
    }

    /// Writes what comes before a value of `field`: separators and the name.
    fn begin_field(&mut self, field: &FieldDescriptor, out: &mut Vec<u8>) {
        if self.list == Some(field.number()) {
            out.push(b',');
            return;
        }
        if self.list.take().is_some() {
            out.push(b']');
        }
        if !std::mem::replace(&mut self.is_empty, false) {
            out.push(b',');
        }
        print(out, format_args!("\"{}\":", field.name()));
        if field.is_list() {
            self.list = Some(field.number());
            out.push(b'[');
        }
    }

    fn value(
        &mut self,
        field: &FieldDescriptor,
        encoded: &Encoded<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Malformed> {
        let kind = field.kind();
        match (&kind, encoded) {
            (Kind::String, Encoded::Bytes(bytes)) => {
                self.begin_field(field, out);
                let text = String::from_utf8_lossy(bytes);
                serde_json::to_writer(out, &text).map_err(|_| Malformed)
            }
            (_, Encoded::Number(number)) => {
                self.begin_field(field, out);
                scalar(&kind, *number, out)
            }
            // A packed list of numbers.
            (_, Encoded::Bytes(packed)) if field.is_list() => {
                let mut packed = *packed;
                while !packed.is_empty() {
                    let (number, bytes) = number(&kind, packed)?;
                    self.begin_field(field, out);
                    scalar(&kind, number, out)?;
                    packed = &packed[bytes..];
                }
                Ok(())
            }
            (_, Encoded::Bytes(_)) => Err(Malformed),
        }
    }
}

/// Reads the first number of a packed list. Returns its value and its encoded length.
fn number(kind: &Kind, packed: &[u8]) -> Result<(u64, usize), Malformed> {
    match kind {
        Kind::Fixed64 | Kind::Sfixed64 | Kind::Double => {
            let bytes = packed.first_chunk().ok_or(Malformed)?;
            Ok((u64::from_le_bytes(*bytes), bytes.len()))
        }
        Kind::Fixed32 | Kind::Sfixed32 | Kind::Float => {
            let bytes = packed.first_chunk().ok_or(Malformed)?;
            Ok((u64::from(u32::from_le_bytes(*bytes)), bytes.len()))
        }
        _ => varint(packed)?.ok_or(Malformed),
    }
}

/// Writes a number. Numbers of 64 bits are written as strings, because many JSON readers round
/// large ones.
fn scalar(kind: &Kind, number: u64, out: &mut Vec<u8>) -> Result<(), Malformed> {
    let low = number as u32;
    match kind {
        Kind::Int32 | Kind::Sfixed32 => print(out, low.cast_signed()),
        Kind::Uint32 | Kind::Fixed32 => print(out, low),
        Kind::Sint32 => print(out, unzigzag(u64::from(low))),
        Kind::Int64 | Kind::Sfixed64 => print(out, format_args!("\"{}\"", number.cast_signed())),
        Kind::Uint64 | Kind::Fixed64 => print(out, format_args!("\"{number}\"")),
        Kind::Sint64 => print(out, format_args!("\"{}\"", unzigzag(number))),
        Kind::Bool => print(out, number != 0),
        Kind::Float => float(f64::from(f32::from_bits(low)), out),
        Kind::Double => float(f64::from_bits(number), out),
        Kind::Enum(descriptor) => match descriptor.get_value(low.cast_signed()) {
            Some(value) => print(out, format_args!("\"{}\"", value.name())),
            None => print(out, low.cast_signed()),
        },
        Kind::String | Kind::Bytes | Kind::Message(_) => return Err(Malformed),
    }
    Ok(())
}

fn float(value: f64, out: &mut Vec<u8>) {
    if value.is_nan() {
        print(out, "\"NaN\"");
    } else if value.is_infinite() {
        print(out, if value > 0.0 { "\"Infinity\"" } else { "\"-Infinity\"" });
    } else {
        print(out, value);
    }
}

fn unzigzag(number: u64) -> i64 {
    (number >> 1).cast_signed() ^ -(number & 1).cast_signed()
}

fn print(out: &mut Vec<u8>, value: impl Display) {
    write!(out, "{value}").expect("writing to a vector succeeds");
}

/// Reads a varint. Returns its value and its encoded length, or `None` if it is incomplete.
fn varint(bytes: &[u8]) -> Result<Option<(u64, usize)>, Malformed> {
    let mut value = 0;
    for (at, byte) in bytes.iter().take(VARINT_BYTES_MAX).enumerate() {
        value |= u64::from(byte & 0x7f) << (7 * at);
        if byte & 0x80 == 0 {
            return Ok(Some((value, at + 1)));
        }
    }
    if bytes.len() < VARINT_BYTES_MAX { Ok(None) } else { Err(Malformed) }
}
