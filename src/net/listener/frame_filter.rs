//! Inspects the HTTP/2 frames of a client before h2, hyper's implementation, reads them.
//!
//! The filter rewrites frames that Go's gRPC server accepts and h2 does not. DATA payloads do not
//! change, so flow control is not affected.
//!
//! - An invalid `:authority` is removed from header blocks (see `authority`).
//! - DATA frames of a stream that arrive together are merged. Clients send one frame per message,
//!   and h2 closes a connection that has too many small unread frames.
//! - Empty DATA frames are dropped, because h2 closes a connection at the 101st such frame.
//!
//! The filter also limits frames that are cheap to send, such as pings and resets. Each such frame
//! costs *credit*, and each response byte earns one unit back. An ordinary client never runs out.
//! `flood_control` throttles a client that does.

use std::io;
use std::mem;

use super::authority::AuthorityFilter;

/// The first bytes of a connection with HTTP/2.
pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
pub(super) const FRAME_HEAD_BYTES: usize = 9;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const CONTINUATION: u8 = 9;

/// The maximum credit of a connection: its allowance for sending frames without being throttled. It
/// covers 500 pings or 60 cancelled requests.
const CREDIT: i64 = 16 << 10;

/// The maximum size of request trailers. Longer trailers close the connection. Trailers grow up to
/// 72 times when decoded, and h2 buffers them outside any budget until the request body is read. No
/// etcd client sends trailers.
const TRAILER_BYTES_MAX: usize = 64;

/// The frame size that every HTTP/2 endpoint must accept.
const FRAME_BYTES_MAX: usize = 16 << 10;

/// The maximum size of a header block. A longer block closes the connection.
const BLOCK_BYTES_MAX: usize = 1 << 20;

const END_STREAM: u8 = 0x1;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;

/// The head of a frame.
#[derive(Clone, Copy, Debug)]
pub(super) struct Head {
    pub(super) length: usize,
    pub(super) kind: u8,
    flags: u8,
    stream: [u8; 4],
}

impl Head {
    pub(super) fn decode(
        [high, middle, low, kind, flags, stream @ ..]: [u8; FRAME_HEAD_BYTES],
    ) -> Self {
        Self { length: u32::from_be_bytes([0, high, middle, low]) as usize, kind, flags, stream }
    }

    fn encode(self) -> [u8; FRAME_HEAD_BYTES] {
        let [_, high, middle, low] = (self.length as u32).to_be_bytes();
        let [s0, s1, s2, s3] = self.stream;
        [high, middle, low, self.kind, self.flags, s0, s1, s2, s3]
    }

    fn stream_id(self) -> u32 {
        u32::from_be_bytes(self.stream) & (u32::MAX >> 1)
    }

    /// Returns the cost of this frame, which is deducted from the client's allowance of frames.
    /// `requests` is the number of requests in progress. For scale, each response adds at least 60
    /// to the allowance.
    fn price(self, request_price: i64, requests: usize) -> i64 {
        match self.kind {
            DATA if self.length > 0 || self.flags != 0 => 0,
            HEADERS => request_price,
            // Charge much for a non-final CONTINUATION frame, because only headers above 32 KiB
            // need such a frame.
            CONTINUATION if self.flags & END_HEADERS == 0 => CREDIT / 2,
            RESET => (4 * request_price).max(256),
            // SETTINGS cost more with more open streams, because h2 adjusts each stream's window.
            SETTINGS => 1024 + 16 * requests.cast_signed() as i64,
            // A ping's net cost is 16, because the 17 bytes of its acknowledgement are refunded.
            PING => 33,
            _ => 16,
        }
    }
}

/// Filters what the client of one connection sends.
#[derive(Debug)]
pub(super) struct FrameFilter {
    /// The bytes received so far of the next frame head.
    head: Vec<u8>,
    /// The number of payload bytes that remain before the next frame head.
    payload_bytes: usize,
    /// The heads of the first and the latest frame of the unfinished header block, if there is one.
    headers: Option<(Head, Head)>,
    block: Vec<u8>,
    authority: AuthorityFilter,
    pub(super) newest_stream: u32,
    request_price: i64,
    credit: i64,
    /// The length of all DATA frames so far.
    pub(super) data_bytes: u64,
}

impl FrameFilter {
    /// Creates a filter, which must see the connection from its first byte.
    pub(super) fn new(request_price: i64) -> Self {
        Self {
            head: Vec::with_capacity(FRAME_HEAD_BYTES),
            payload_bytes: PREFACE.len(),
            headers: None,
            block: Vec::new(),
            authority: AuthorityFilter::default(),
            newest_stream: 0,
            request_price,
            credit: CREDIT,
            data_bytes: 0,
        }
    }

    /// Adds the `bytes` written to the client to its credit: its allowance for sending frames
    /// without being throttled.
    pub(super) fn on_write(&mut self, bytes: usize) {
        self.credit = (self.credit + bytes.cast_signed() as i64).min(CREDIT);
    }

    /// If the client has overdrawn its credit (its allowance of frames), refills the credit and
    /// returns the amount added. The caller charges that amount to the port's rate limit.
    pub(super) fn take_debt(&mut self) -> Option<u32> {
        let debt = (self.credit < 0).then(|| CREDIT - mem::replace(&mut self.credit, CREDIT))?;
        Some(debt.try_into().unwrap_or(u32::MAX))
    }

    /// The stream whose header block has begun and not ended.
    pub(super) fn unfinished_stream(&self) -> Option<u32> {
        self.headers.map(|(first, _)| first.stream_id())
    }

    /// Skips the next `bytes` and returns true, if they all lie within one frame payload that needs
    /// no rewriting. The caller can then pass them on without a copy.
    pub(super) fn skip(&mut self, bytes: usize) -> bool {
        let skips = self.headers.is_none() && bytes <= self.payload_bytes;
        if skips {
            self.payload_bytes -= bytes;
        }
        skips
    }

    /// Filters `bytes`, and returns the output for h2. Stops early if the client has used up its
    /// credit (its allowance of frames). An error means that the connection must close.
    pub(super) fn filter(&mut self, bytes: &mut &[u8], requests: usize) -> io::Result<Vec<u8>> {
        let mut out = Vec::with_capacity(bytes.len());
        // The last frame in `out` and its position, if more data may be added to it.
        let mut open = None;
        loop {
            let payload = take(bytes, self.payload_bytes);
            self.payload_bytes -= payload.len();
            if let Some((first, latest)) = self.headers {
                self.block.extend_from_slice(payload);
                if self.payload_bytes == 0 && self.head.is_empty() {
                    self.end_headers_frame(first, latest, &mut out)?;
                }
            } else {
                out.extend_from_slice(payload);
            }
            if self.credit < 0 {
                return Ok(out);
            }
            self.head.extend_from_slice(take(bytes, FRAME_HEAD_BYTES - self.head.len()));
            let Some(head) = self.head.first_chunk().copied().map(Head::decode) else {
                return Ok(out);
            };
            self.head.clear();
            self.payload_bytes = head.length;
            self.data_bytes += if head.kind == DATA { head.length as u64 } else { 0 };
            self.credit -= head.price(self.request_price, requests);
            open = self.begin_frame(head, open, &mut out)?;
        }
    }

    /// Handles the header of an HTTP/2 frame. Returns the DATA frame in `out` that the next frame
    /// may be merged into, if any, with its position.
    fn begin_frame(
        &mut self,
        head: Head,
        open: Option<(usize, Head)>,
        out: &mut Vec<u8>,
    ) -> io::Result<Option<(usize, Head)>> {
        let first = match self.headers {
            Some((first, _)) if (head.kind, head.stream) == (CONTINUATION, first.stream) => first,
            Some(_) => return Err(invalid("another frame interrupts a header block")),
            None if head.kind == HEADERS => {
                let is_short = head.flags & END_HEADERS != 0 && head.length <= TRAILER_BYTES_MAX;
                if head.stream_id() <= self.newest_stream && !is_short {
                    return Err(invalid("the trailers of a request are too long"));
                }
                self.newest_stream = self.newest_stream.max(head.stream_id());
                head
            }
            None => return Ok(pass_head(head, open, out)),
        };
        if self.block.len() + head.length > BLOCK_BYTES_MAX {
            return Err(invalid("a header block is too long"));
        }
        self.headers = Some((first, head));
        Ok(None)
    }

    /// Processes the `latest` frame of a header block once its payload is complete. Idempotent.
    fn end_headers_frame(
        &mut self,
        first: Head,
        latest: Head,
        out: &mut Vec<u8>,
    ) -> io::Result<()> {
        if first.flags & (PADDED | PRIORITY) != 0 {
            let fragment = fragment(&self.block, first.flags);
            self.block = fragment.ok_or_else(|| invalid("a HEADERS frame is too short"))?.to_vec();
            self.headers = Some((Head { flags: first.flags & END_STREAM, ..first }, latest));
        }
        if latest.flags & END_HEADERS == 0 {
            return Ok(());
        }
        self.headers = None;
        let mut block = Vec::with_capacity(self.block.len());
        self.authority.filter(&mem::take(&mut self.block), &mut block);
        let (mut rest, mut head) = (&block[..], Head { flags: first.flags & END_STREAM, ..first });
        loop {
            let fragment = take(&mut rest, FRAME_BYTES_MAX);
            let flags = head.flags | if rest.is_empty() { END_HEADERS } else { 0 };
            out.extend(Head { length: fragment.len(), flags, ..head }.encode());
            out.extend_from_slice(fragment);
            if rest.is_empty() {
                return Ok(());
            }
            head = Head { kind: CONTINUATION, flags: 0, ..head };
        }
    }
}

/// Appends the frame header `head` to `out`, or merges the frame into the preceding DATA frame
/// (`open`). Returns the position and header of the DATA frame that can still be extended, if any.
fn pass_head(head: Head, open: Option<(usize, Head)>, out: &mut Vec<u8>) -> Option<(usize, Head)> {
    let is_plain_data = head.kind == DATA && head.flags == 0 && head.stream != [0; 4];
    if is_plain_data && head.length == 0 {
        return open;
    }
    if let Some((at, last)) = open
        && is_plain_data
        && last.stream == head.stream
        && last.length + head.length <= FRAME_BYTES_MAX
    {
        let joined = Head { length: last.length + head.length, ..last };
        out[at..at + FRAME_HEAD_BYTES].copy_from_slice(&joined.encode());
        return Some((at, joined));
    }
    let at = out.len();
    out.extend(head.encode());
    is_plain_data.then_some((at, head))
}

/// The payload of a HEADERS frame without its padding, and without the priority, which h2 ignores.
fn fragment(mut payload: &[u8], flags: u8) -> Option<&[u8]> {
    let padding = if flags & PADDED == 0 { 0 } else { usize::from(*payload.split_off_first()?) };
    let start = if flags & PRIORITY == 0 { 0 } else { PRIORITY_BYTES };
    payload.get(start..payload.len().checked_sub(padding)?)
}

/// Removes and returns up to `count` bytes from the front of `bytes`.
fn take<'b>(bytes: &mut &'b [u8], count: usize) -> &'b [u8] {
    let (taken, rest) = bytes.split_at(count.min(bytes.len()));
    *bytes = rest;
    taken
}

fn invalid(why: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
        let head = Head { length: payload.len(), kind, flags, stream: stream.to_be_bytes() };
        [&head.encode(), payload].concat()
    }

    /// The output for h2 when `frames` arrive in pieces of this size.
    fn filtered(frames: &[Vec<u8>], piece: usize) -> io::Result<Vec<u8>> {
        let (mut filter, mut out) = (FrameFilter::new(0), Vec::new());
        for piece in [PREFACE, &frames.concat()].concat().chunks(piece) {
            out.extend(if filter.skip(piece.len()) {
                piece.to_vec()
            } else {
                unlimited(&mut filter, piece)?
            });
        }
        Ok(out.split_off(PREFACE.len()))
    }

    #[test]
    fn header_block_is_filtered_regardless_of_how_it_is_split() {
        let others = [frame(PING, 0, 0, &[7; 8]), frame(DATA, END_STREAM, 1, b"")].concat();
        let sent = [
            frame(HEADERS, END_STREAM | PADDED | PRIORITY, 3, b"\x02prior\x83\x41\x07a:1,\0\0"),
            frame(CONTINUATION, 0, 3, b""),
            frame(CONTINUATION, END_HEADERS, 3, b"b:2\x86"),
            others.clone(),
        ];
        let read = [frame(HEADERS, END_STREAM | END_HEADERS, 3, b"\x83\x86"), others].concat();
        for piece in 1..120 {
            assert_eq!(filtered(&sent, piece).expect("valid"), read, "in pieces of {piece}");
        }
    }

    #[test]
    fn frame_filter_leaves_a_header_block_larger_than_one_frame_unchanged() {
        let full = vec![0x83; FRAME_BYTES_MAX];
        let sent = [frame(HEADERS, 0, 1, &full), frame(CONTINUATION, END_HEADERS, 1, b"\x86")];
        assert_eq!(filtered(&sent, 1000).expect("valid"), sent.concat());
    }

    #[test]
    fn invalid_header_block_closes_the_connection() {
        let begun = frame(HEADERS, 0, 1, b"\x83");
        let endless = frame(CONTINUATION, 0, 1, &vec![0x83; FRAME_BYTES_MAX]).repeat(64);
        for next in [frame(DATA, 0, 1, b"a"), frame(CONTINUATION, END_HEADERS, 3, b""), endless] {
            filtered(&[begun.clone(), next], 1000).expect_err("invalid");
        }
        filtered(&[frame(HEADERS, PADDED, 1, b"\x09")], 1000).expect_err("too much padding");
    }

    #[test]
    fn frame_filter_merges_consecutive_data_frames_of_the_same_stream() {
        let data = |stream, payload: &[u8]| frame(DATA, 0, stream, payload);
        let rest = [
            data(3, b"c"),
            frame(DATA, PADDED, 3, b"\0d"),
            data(3, b"e"),
            data(3, &vec![7; FRAME_BYTES_MAX]),
            frame(DATA, END_STREAM, 3, b""),
        ];
        let sent = [data(1, b"a"), data(5, b""), data(1, b"b"), rest.concat()];
        let read = [data(1, b"ab"), rest.concat()].concat();
        assert_eq!(filtered(&sent, usize::MAX).expect("valid"), read);
    }

    proptest! {
        #[test]
        fn http2_frame_filter_never_panics(frames: Vec<(u8, u8, Vec<u8>)>, piece in 1..100_usize) {
            let frames = frames.iter().map(|(kind, flags, data)| frame(kind % 10, *flags, 1, data));
            let _ = filtered(&frames.collect::<Vec<_>>(), piece);
        }
    }

    /// Filters all of `bytes`, ignoring the flood limit.
    fn unlimited(filter: &mut FrameFilter, mut bytes: &[u8]) -> io::Result<Vec<u8>> {
        let mut out = Vec::new();
        while !bytes.is_empty() {
            filter.take_debt();
            out.extend(filter.filter(&mut bytes, 0)?);
        }
        Ok(out)
    }

    fn after_preface() -> FrameFilter {
        let mut filter = FrameFilter::new(16);
        assert!(filter.skip(PREFACE.len()));
        filter
    }

    #[test]
    fn ping_flood_is_throttled_but_ordinary_calls_are_not() {
        let mut filter = after_preface();
        let ping = frame(PING, 0, 0, &[0; 8]);
        // Go's gRPC sends a ping for each response, to measure the round trip.
        let call = [frame(HEADERS, END_HEADERS, 1, &[0x83]), frame(DATA, 1, 1, b"x"), ping.clone()];
        for _ in 0..10_000 {
            filter.filter(&mut &call.concat()[..], 0).expect("a call");
            assert_eq!(filter.take_debt(), None);
            filter.on_write(60 + 17);
        }
        let in_debt = (0..2000).any(|_| {
            filter.filter(&mut &ping[..], 0).expect("a ping");
            filter.on_write(17);
            filter.take_debt().is_some()
        });
        assert!(in_debt);
    }

    #[test]
    fn frame_filter_passes_only_the_first_few_frames_of_an_http2_settings_flood() {
        let settings = frame(SETTINGS, 0, 0, &[0; 6]);
        let taken = |requests| {
            let out = after_preface().filter(&mut &settings.repeat(1000)[..], requests);
            out.expect("settings").len() / settings.len()
        };
        assert_eq!([taken(0), taken(100), taken(10_000)], [17, 7, 1]);
    }

    #[test]
    fn oversized_http2_request_trailers_close_the_connection() {
        let headers = |flags, stream, bytes| frame(HEADERS, flags, stream, &vec![0x83; bytes]);
        let with = |trailers| {
            let frames = [headers(END_HEADERS, 1, 16_000), headers(END_HEADERS, 3, 300), trailers];
            unlimited(&mut after_preface(), &frames.concat()).map(drop)
        };
        with(headers(END_HEADERS, 1, TRAILER_BYTES_MAX)).expect("short trailers");
        with(headers(END_HEADERS, 1, TRAILER_BYTES_MAX + 1)).expect_err("long trailers");
        with(headers(0, 3, 1)).expect_err("unfinished trailers may become long");
    }
}
