//! Reads one direction of an HTTP/1 connection.

use super::piece::{Headers, Part, Piece, Unreadable, header};
use bytes::BytesMut;

const HEAD_BYTES_MAX: usize = 1 << 20;

#[derive(Default)]
pub struct Reader {
    message: u32,
    state: State,
    /// The sequence number of the response to a `HEAD` request. That response has no body,
    /// regardless of its headers.
    pub bodiless: Option<u32>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum State {
    #[default]
    Head,
    Body(usize),
    ChunkSize,
    Chunk(usize),
    ChunkEnd,
    Trailers,
}

impl Reader {
    /// Takes the next piece of an HTTP/1 message out of `buffer`. Returns `None` if more bytes are
    /// needed.
    pub fn next(&mut self, buffer: &mut BytesMut) -> Result<Option<Piece>, Unreadable> {
        let length = match self.state {
            // Reject other protocols at the first byte, instead of waiting for headers that never
            // end.
            State::Head if buffer.first().is_some_and(|first| !first.is_ascii_alphabetic()) => {
                return Err(Unreadable);
            }
            State::Head => end_of(buffer, b"\n\r\n").or_else(|| end_of(buffer, b"\n\n")),
            State::Body(left) | State::Chunk(left) => Some(left.min(buffer.len())),
            State::ChunkSize | State::ChunkEnd | State::Trailers => end_of(buffer, b"\n"),
        };
        let Some(length) = length.filter(|length| *length > 0) else {
            return if buffer.len() > HEAD_BYTES_MAX { Err(Unreadable) } else { Ok(None) };
        };
        let text = || String::from_utf8_lossy(&buffer[..length]);
        let mut part = Part::Framing;
        let next = match self.state {
            State::Head => {
                let headers = parse(&text()).ok_or(Unreadable)?;
                // An interim response, such as `100 Continue`, precedes the real one.
                if header(&headers, ":status").is_some_and(|status| status.starts_with('1')) {
                    let raw = buffer.split_to(length).freeze();
                    return Ok(Some(Piece { stream: self.message, raw, part, is_last: false }));
                }
                let next = self.body_of(&headers)?;
                part = Part::Head(headers);
                next
            }
            State::Body(left) if left == length => State::Head,
            State::Body(left) => State::Body(left - length),
            State::ChunkSize => {
                let size = text().split(';').next().map(|n| usize::from_str_radix(n.trim(), 16));
                match size.and_then(Result::ok).ok_or(Unreadable)? {
                    0 => State::Trailers,
                    size => State::Chunk(size),
                }
            }
            State::Chunk(left) if left == length => State::ChunkEnd,
            State::Chunk(left) => State::Chunk(left - length),
            State::ChunkEnd => State::ChunkSize,
            State::Trailers if text().trim().is_empty() => State::Head,
            State::Trailers => State::Trailers,
        };
        let raw = buffer.split_to(length).freeze();
        if matches!(self.state, State::Body(_) | State::Chunk(_)) {
            part = Part::Body(raw.clone());
        }
        let piece = Piece { stream: self.message, raw, part, is_last: next == State::Head };
        self.message = self.message.wrapping_add(piece.is_last.into());
        self.state = next;
        Ok(Some(piece))
    }

    fn body_of(&self, headers: &Headers) -> Result<State, Unreadable> {
        let status = header(headers, ":status");
        if self.bodiless == Some(self.message) || matches!(status, Some("204" | "304")) {
            return Ok(State::Head);
        }
        if header(headers, "transfer-encoding").is_some() {
            return Ok(State::ChunkSize);
        }
        Ok(match header(headers, "content-length").map(str::parse) {
            Some(Ok(0)) => State::Head,
            Some(Ok(length)) => State::Body(length),
            Some(Err(_)) => return Err(Unreadable),
            // A response without a length lasts until the connection closes.
            None if status.is_some() => State::Body(usize::MAX),
            None => State::Head,
        })
    }
}

fn end_of(bytes: &[u8], mark: &[u8]) -> Option<usize> {
    bytes.windows(mark.len()).position(|window| window == mark).map(|at| at + mark.len())
}

fn parse(head: &str) -> Option<Headers> {
    let mut lines = head.lines();
    let mut words = lines.next()?.split(' ');
    let (first, second) = (words.next()?, words.next()?);
    let mut fields = if first.starts_with("HTTP/") {
        vec![(":status", second)]
    } else {
        vec![(":method", first), (":path", second)]
    };
    fields.extend(lines.filter_map(|line| line.split_once(':')));
    let owned = |(name, value): (&str, &str)| (name.to_ascii_lowercase(), value.trim().to_owned());
    Some(fields.into_iter().map(owned).collect())
}
