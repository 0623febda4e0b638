//! What both versions of HTTP are read into.

use bytes::Bytes;

/// The bytes violate the protocol.
#[derive(Debug, PartialEq, Eq)]
pub struct Unreadable;

/// Names in lower case, with `:method`, `:path` and `:status` as in HTTP/2.
pub type Headers = Vec<(String, String)>;

pub fn header<'h>(headers: &'h [(String, String)], name: &str) -> Option<&'h str> {
    headers.iter().find(|(own, _)| own == name).map(|(_, value)| value.as_str())
}

/// Some bytes of a connection. All pieces in their order are the connection's bytes.
#[derive(Debug)]
pub struct Piece {
    /// The stream of HTTP/2, or the number of the message in HTTP/1.
    pub stream: u32,
    pub raw: Bytes,
    pub part: Part,
    /// The sender's message ends here.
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
