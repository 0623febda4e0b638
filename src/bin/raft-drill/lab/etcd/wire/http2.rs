//! Reads one direction of an HTTP/2 connection (RFC 9113).

use super::piece::{Part, Piece, Unreadable};
use bytes::BytesMut;
use loona_hpack::Decoder;

pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const HEAD_BYTES: usize = 9;
const BLOCK_BYTES_MAX: usize = 1 << 20;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const PING: u8 = 6;
const CONTINUATION: u8 = 9;

const END_STREAM: u8 = 0x1;
const ACK: u8 = 0x1;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;

pub struct Reader {
    awaits_preface: bool,
    /// The HPACK decoder. It must see every header block of its direction, even of ignored calls,
    /// because all streams share its table.
    decoder: Box<Decoder<'static>>,
    /// The incomplete header block, which `CONTINUATION` frames extend.
    block: Vec<u8>,
    /// Whether the header block ends its stream.
    block_is_last: bool,
}

impl Reader {
    pub fn new(awaits_preface: bool) -> Self {
        let mut decoder = Box::new(Decoder::new());
        decoder.set_max_allowed_table_size(BLOCK_BYTES_MAX);
        Self { awaits_preface, decoder, block: Vec::new(), block_is_last: false }
    }

    /// Takes the next frame out of `buffer`, if it is whole.
    pub fn next(&mut self, buffer: &mut BytesMut) -> Result<Option<Piece>, Unreadable> {
        if self.awaits_preface {
            self.awaits_preface = buffer.len() < PREFACE.len();
            let raw = (!self.awaits_preface).then(|| buffer.split_to(PREFACE.len()).freeze());
            return Ok(raw.map(|raw| Piece {
                stream: 0,
                raw,
                part: Part::Framing,
                is_last: false,
            }));
        }
        let Some(&[l0, l1, l2, kind, flags, s0, s1, s2, s3]) = buffer.first_chunk::<HEAD_BYTES>()
        else {
            return Ok(None);
        };
        let length = HEAD_BYTES + u32::from_be_bytes([0, l0, l1, l2]) as usize;
        let Some(payload) = buffer.get(HEAD_BYTES..length) else { return Ok(None) };
        let has = |flag: u8| flags & flag != 0;
        let (mut start, mut end) = (0, payload.len());
        if matches!(kind, DATA | HEADERS) && has(PADDED) {
            start = 1;
            end = end.saturating_sub(payload.first().copied().unwrap_or_default().into());
        }
        if kind == HEADERS && has(PRIORITY) {
            start += 5;
        }
        let content = payload.get(start..end).ok_or(Unreadable)?;
        let (mut part, mut is_last) = (Part::Framing, false);
        if matches!(kind, HEADERS | CONTINUATION) {
            self.block_is_last |= kind == HEADERS && has(END_STREAM);
            self.block.extend_from_slice(content);
            if has(END_HEADERS) {
                part = self.decode()?;
                is_last = std::mem::take(&mut self.block_is_last);
            } else if self.block.len() > BLOCK_BYTES_MAX {
                return Err(Unreadable);
            }
        }
        let raw = buffer.split_to(length).freeze();
        if kind == DATA {
            part = Part::Body(raw.slice(HEAD_BYTES + start..HEAD_BYTES + end));
            is_last = has(END_STREAM);
        } else if kind == RST_STREAM {
            part = Part::Reset;
        } else if kind == PING && !has(ACK) {
            part = Part::Ping;
        }
        let stream = u32::from_be_bytes([s0 & 0x7f, s1, s2, s3]);
        Ok(Some(Piece { stream, raw, part, is_last }))
    }

    fn decode(&mut self) -> Result<Part, Unreadable> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let fields = self.decoder.decode(&std::mem::take(&mut self.block));
        let fields = fields.map_err(|_| Unreadable)?;
        Ok(Part::Head(fields.iter().map(|(name, value)| (text(name), text(value))).collect()))
    }
}
