//! The output types that the HTTP/1 and HTTP/2 readers share.

use bytes::Bytes;

/// The bytes violate the protocol.
#[derive(Debug, PartialEq, Eq)]
pub struct Unreadable;

/// HTTP headers with lower-case names, including `:method`, `:path` and `:status` as in HTTP/2.
pub type Headers = Vec<(String, String)>;

pub fn header<'h>(headers: &'h [(String, String)], name: &str) -> Option<&'h str> {
    headers.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
}

/// A parsed segment of a connection. Concatenating `raw` of all pieces yields the original bytes.
#[derive(Debug)]
pub struct Piece {
    /// The stream of HTTP/2, or the number of the message in HTTP/1.
    pub stream: u32,
    pub raw: Bytes,
    pub part: Part,
    /// Whether this is the last piece of its request or response.
    pub is_last: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Part {
    Head(Headers),
    Body(Bytes),
    Reset,
    Ping,
    Framing,
}
