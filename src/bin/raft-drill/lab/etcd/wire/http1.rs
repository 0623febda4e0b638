//! Reads one direction of an HTTP/1 connection.

use super::piece::{Headers, Part, Piece, Unreadable, header};
use bytes::BytesMut;
use httparse::Status;

const HEAD_BYTES_MAX: usize = 1 << 20;
/// As many header fields as a member accepts.
const FIELDS_MAX: usize = 100;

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

/// What the next bytes of a connection are.
struct Step {
    length: usize,
    part: Part,
    /// `None` if these bytes end their message.
    next: Option<State>,
}

impl Reader {
    /// Takes the next piece of an HTTP/1 message out of `buffer`. Returns `None` if more bytes are
    /// needed.
    pub fn next(&mut self, buffer: &mut BytesMut) -> Result<Option<Piece>, Unreadable> {
        let Some(Step { length, part, next }) = self.step(buffer)? else {
            return if buffer.len() > HEAD_BYTES_MAX { Err(Unreadable) } else { Ok(None) };
        };
        let raw = buffer.split_to(length).freeze();
        let is_body = matches!(self.state, State::Body(_) | State::Chunk(_));
        let part = if is_body { Part::Body(raw.clone()) } else { part };
        let piece = Piece { stream: self.message, raw, part, is_last: next.is_none() };
        self.message = self.message.wrapping_add(piece.is_last.into());
        self.state = next.unwrap_or_default();
        Ok(Some(piece))
    }

    fn step(&self, bytes: &[u8]) -> Result<Option<Step>, Unreadable> {
        let framing = |length, next| Step { length, part: Part::Framing, next };
        let line = || bytes.iter().position(|byte| *byte == b'\n').map(|at| &bytes[..=at]);
        Ok(match self.state {
            _ if bytes.is_empty() => None,
            State::Head => match head(bytes)? {
                Status::Partial => None,
                // An interim response, such as `100 Continue`, precedes the real one.
                Status::Complete((length, headers))
                    if header(&headers, ":status").is_some_and(|code| code.starts_with('1')) =>
                {
                    Some(framing(length, Some(State::Head)))
                }
                Status::Complete((length, headers)) => {
                    Some(Step { length, next: self.body_of(&headers)?, part: Part::Head(headers) })
                }
            },
            State::Body(left) if left <= bytes.len() => Some(framing(left, None)),
            State::Body(left) => Some(framing(bytes.len(), Some(State::Body(left - bytes.len())))),
            State::ChunkSize => match httparse::parse_chunk_size(bytes).map_err(|_| Unreadable)? {
                Status::Partial => None,
                Status::Complete((length, 0)) => Some(framing(length, Some(State::Trailers))),
                Status::Complete((length, size)) => {
                    Some(framing(length, Some(State::Chunk(size as usize))))
                }
            },
            State::Chunk(left) if left <= bytes.len() => Some(framing(left, Some(State::ChunkEnd))),
            State::Chunk(left) => {
                Some(framing(bytes.len(), Some(State::Chunk(left - bytes.len()))))
            }
            State::ChunkEnd => line().map(|line| framing(line.len(), Some(State::ChunkSize))),
            State::Trailers => line().map(|line| {
                framing(line.len(), (!line.trim_ascii().is_empty()).then_some(State::Trailers))
            }),
        })
    }

    /// The state in which the body begins, or `None` if the message has no body.
    fn body_of(&self, headers: &Headers) -> Result<Option<State>, Unreadable> {
        let status = header(headers, ":status");
        if self.bodiless == Some(self.message) || matches!(status, Some("204" | "304")) {
            return Ok(None);
        }
        if header(headers, "transfer-encoding").is_some() {
            return Ok(Some(State::ChunkSize));
        }
        Ok(match header(headers, "content-length").map(str::parse) {
            Some(Ok(0)) => None,
            Some(Ok(length)) => Some(State::Body(length)),
            Some(Err(_)) => return Err(Unreadable),
            // A response without a length lasts until the connection closes.
            None => status.map(|_| State::Body(usize::MAX)),
        })
    }
}

/// The length and the headers of the request's or response's head at the start of `bytes`.
fn head(bytes: &[u8]) -> Result<Status<(usize, Headers)>, Unreadable> {
    let mut fields = [httparse::EMPTY_HEADER; FIELDS_MAX];
    let owned = |name: &str, value: Option<&str>| (name.into(), value.unwrap_or_default().into());
    let (parsed, mut headers): (_, Headers) = if bytes.starts_with(b"HTTP/") {
        let mut response = httparse::Response::new(&mut fields);
        let parsed = response.parse(bytes);
        (parsed, vec![owned(":status", response.code.map(|code| code.to_string()).as_deref())])
    } else {
        let mut request = httparse::Request::new(&mut fields);
        let parsed = request.parse(bytes);
        (parsed, vec![owned(":method", request.method), owned(":path", request.path)])
    };
    let Status::Complete(length) = parsed.map_err(|_| Unreadable)? else {
        return Ok(Status::Partial);
    };
    headers.extend(fields.iter().take_while(|field| !field.name.is_empty()).map(|field| {
        (field.name.to_ascii_lowercase(), String::from_utf8_lossy(field.value).into_owned())
    }));
    Ok(Status::Complete((length, headers)))
}
