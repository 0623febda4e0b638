//! Makes a client stop using a connection, with an HTTP/2 `GOAWAY` (RFC 9113, §6.8).
//!
//! The frame names the last stream that may have had an effect, and gRPC's libraries send all
//! later calls again on another connection. hyper can only name the last stream that has arrived,
//! so the [`Connection`](super::Connection) writes this frame itself.
//!
//! Every call must pass [`GoAway::accept`] before it has an effect. Otherwise the client could
//! retry a write that has already been executed.
//!
//! hyper does not know of this frame, and sends its own `GOAWAY`s when the member stops. These must
//! not name a later stream, so they pass through a [`LastStreamCap`].

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::task::Context;

use bytes::BufMut;
use futures_util::task::AtomicWaker;
use tokio::sync::watch;

use super::frame_filter::{FRAME_HEAD_BYTES, Head};

const FRAME_TYPE: u8 = 7;
const NO_ERROR: u32 = 0;

/// The bit that freezes `last_accepted`. Stream ids have 31 bits, so once this bit is set,
/// `fetch_max` cannot change the value.
const FINAL: u32 = 1 << 31;

/// The connection's newest HTTP/2 stream id when a call arrived. It is an upper bound for the
/// call's own stream id, which hyper does not reveal.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Arrival(u32);

/// The state of a connection's `GOAWAY` frame, shared between the connection and its calls.
#[derive(Debug, Default)]
pub(crate) struct GoAway {
    newest_stream: AtomicU32,
    last_accepted: AtomicU32,
    is_needed: AtomicBool,
    frame: OnceLock<Frame>,
    writer: AtomicWaker,
}

#[derive(Debug)]
struct Frame {
    bytes: Vec<u8>,
    written_bytes: watch::Sender<usize>,
}

impl GoAway {
    /// Records the id of the newest stream. Must be called before hyper reads the stream's headers.
    pub(super) fn set_newest_stream(&self, id: u32) {
        self.newest_stream.store(id, Ordering::Release);
    }

    /// Returns an upper bound on the stream ids of all calls that have arrived so far.
    pub(crate) fn arrival(&self) -> Arrival {
        Arrival(self.newest_stream.load(Ordering::Acquire))
    }

    /// Whether the call may run. False if a `GOAWAY` may have declared its stream unprocessed: the
    /// client would retry the call, so it could run twice.
    pub(crate) fn accept(&self, Arrival(stream): Arrival) -> bool {
        let last = self.last_accepted.fetch_max(stream, Ordering::AcqRel);
        last < FINAL || stream <= last - FINAL
    }

    /// Records that from now on, only a `GOAWAY` surely moves the connection's streams elsewhere.
    pub(crate) fn set_needed(&self) {
        self.is_needed.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_needed(&self) -> bool {
        self.is_needed.load(Ordering::Relaxed)
    }

    /// Sends the `GOAWAY`, at most once per connection, and waits until it is written. The frame
    /// must precede the call's status, or the client will not retry the call.
    pub(crate) async fn send(&self, reason: &str) {
        let last_stream = self.last_accepted.fetch_or(FINAL, Ordering::AcqRel) & !FINAL;
        let frame = self.frame.get_or_init(|| Frame {
            bytes: encode(last_stream, reason),
            written_bytes: watch::Sender::new(0),
        });
        self.writer.wake();
        let mut written = frame.written_bytes.subscribe();
        drop(written.wait_for(|bytes| *bytes == frame.bytes.len()).await);
    }

    /// Registers the task of `cx` to be woken when a `GOAWAY` frame must be written.
    pub(super) fn register_writer(&self, cx: &Context<'_>) {
        self.writer.register(cx.waker());
    }

    /// The bytes of the `GOAWAY` that remain to be written, if any.
    pub(super) fn unwritten(&self) -> Option<&[u8]> {
        let frame = self.frame.get()?;
        Some(&frame.bytes[*frame.written_bytes.borrow()..]).filter(|rest| !rest.is_empty())
    }

    pub(super) fn advance(&self, bytes: usize) {
        if let Some(frame) = self.frame.get() {
            frame.written_bytes.send_modify(|written| *written += bytes);
        }
    }

    /// The cap for the frames that follow this `GOAWAY`.
    pub(super) fn cap(&self) -> LastStreamCap {
        LastStreamCap::new(self.last_accepted.load(Ordering::Acquire) & !FINAL)
    }
}

/// Follows the outgoing frames from a frame boundary on, and makes each `GOAWAY` among them repeat
/// the last stream of the first. gRPC for Go closes a connection, with its open calls, if that id
/// grows.
#[derive(Clone, Copy, Debug)]
pub(super) struct LastStreamCap {
    last_stream: [u8; 4],
    head: [u8; FRAME_HEAD_BYTES],
    /// How many bytes of the current frame have passed, including its head.
    passed_bytes: usize,
}

impl LastStreamCap {
    fn new(last_stream: u32) -> Self {
        let head = [0; FRAME_HEAD_BYTES];
        Self { last_stream: last_stream.to_be_bytes(), head, passed_bytes: 0 }
    }

    /// Passes the next outgoing `bytes`, and overwrites the last stream ids in them.
    pub(super) fn apply(&mut self, mut bytes: &mut [u8]) {
        while let Some(byte) = bytes.first_mut() {
            let mut step = 1;
            if let Some(at) = self.passed_bytes.checked_sub(FRAME_HEAD_BYTES) {
                let Head { kind, length, .. } = Head::decode(self.head);
                match self.last_stream.get(at).filter(|_| kind == FRAME_TYPE) {
                    Some(capped) => *byte = *capped,
                    None => step = bytes.len().min(length - at),
                }
            } else {
                self.head[self.passed_bytes] = *byte;
            }
            bytes = &mut bytes[step..];
            self.passed_bytes += step;
            if self.passed_bytes == FRAME_HEAD_BYTES + Head::decode(self.head).length {
                self.passed_bytes = 0;
            }
        }
    }
}

fn encode(last_stream: u32, reason: &str) -> Vec<u8> {
    let payload = [&last_stream.to_be_bytes(), &NO_ERROR.to_be_bytes(), reason.as_bytes()].concat();
    let (flags, stream) = (0, 0);
    let mut frame = Vec::new();
    frame.put_uint(payload.len() as u64, 3);
    frame.put_slice(&[FRAME_TYPE, flags]);
    frame.put_u32(stream);
    frame.put_slice(&payload);
    frame
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn calls_on_newer_streams_are_refused_once_a_goaway_is_being_sent() {
        let goaway = GoAway::default();
        assert!(goaway.accept(Arrival(5)));
        let mut sending = pin!(goaway.send("why"));
        assert_eq!(sending.as_mut().now_or_never(), None);
        assert!(goaway.accept(Arrival(3)) && goaway.accept(Arrival(5)));
        assert!(!goaway.accept(Arrival(7)) && !goaway.accept(Arrival(7)));
        assert_eq!(goaway.unwritten().unwrap(), b"\0\0\x0b\x07\0\0\0\0\0\0\0\0\x05\0\0\0\0why");
        goaway.advance(19);
        assert_eq!(sending.as_mut().now_or_never(), None);
        goaway.advance(1);
        assert_eq!((sending.now_or_never(), goaway.unwritten()), (Some(()), None));
    }

    #[test]
    fn later_goaways_repeat_the_last_stream_and_other_frames_pass_unchanged() {
        let empty_settings = vec![0, 0, 0, 4, 1, 0, 0, 0, 0];
        let lookalike = encode(9, "");
        let data = [&[0, 0, lookalike.len() as u8, 0, 0, 0, 0, 0, 1], &lookalike[..]].concat();
        let frames = |[first, second]: [u32; 2]| {
            [data.clone(), encode(first, ""), empty_settings.clone(), encode(second, "why")]
                .concat()
        };
        let written = frames([u32::MAX >> 1, 7]);
        for piece_bytes in 1..=written.len() {
            let (mut cap, mut bytes) = (LastStreamCap::new(5), written.clone());
            bytes.chunks_mut(piece_bytes).for_each(|piece| cap.apply(piece));
            assert_eq!(bytes, frames([5, 5]), "in pieces of {piece_bytes}");
        }
    }
}
