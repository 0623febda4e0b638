//! Sends each message of a JSON stream as exactly one HTTP/1.1 chunk, because clients of etcd's
//! gateway parse each chunk as one object.
//!
//! The gateway writes a long line in pieces, so this module buffers them. The buffer is charged to
//! the client's stream memory budget until the line is sent.

use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::stream;
use http_body::{Body as HttpBody, Frame};
use http_body_util::StreamBody;
use tonic::Status;
use tonic::body::Body;

use crate::net::budget::Held;

/// The prefix of the error line that ends a failed stream. No regular message contains it.
const ERROR_START: &[u8] = br#"{"error":{"#;

/// The last line of a stream that runs out of memory: `RESOURCE_EXHAUSTED`.
const NO_MEMORY: &str = concat!(
    r#"{"error":{"code":8,"message":"no memory for a message (RAFT_REQUEST_MEMORY_BYTES)"}}"#,
    "\n"
);

struct Lines {
    /// The gateway's response body. `None` once it has ended.
    pieces: Option<Body>,
    /// The part of the gateway's latest data frame that has not been split into lines yet.
    piece: Bytes,
    /// The incomplete line collected from earlier data frames.
    begun: Vec<u8>,
    memory: Held,
}

/// A complete line, which holds its memory reservation until it is dropped.
struct Line {
    bytes: Vec<u8>,
    _memory: Held,
}

impl AsRef<[u8]> for Line {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Regroups the response body `pieces` so that each frame is one line of JSON. `memory` must be an
/// empty reservation; it grows with the buffered line.
pub(crate) fn whole_lines(pieces: Body, memory: Held) -> Body {
    let mut lines = Lines { pieces: Some(pieces), piece: Bytes::new(), begun: Vec::new(), memory };
    Body::new(StreamBody::new(stream::poll_fn(move |cx| lines.poll_line(cx))))
}

impl Lines {
    /// The next complete line. `None` if the latest data frame contains no further line end.
    fn next_line(&mut self) -> Option<Bytes> {
        if self.piece.starts_with(ERROR_START) {
            // The call has failed: discard any partial line, so that the error line is valid JSON.
            self.begun.clear();
        }
        let end = self.piece.iter().position(|byte| *byte == b'\n');
        let part = self.piece.split_to(end.map_or(self.piece.len(), |end| end + 1));
        if self.begun.is_empty() && end.is_some() {
            return Some(part);
        }
        if self.memory.resize(self.begun.len() + part.len()).is_err() {
            drop(self.memory.split_off());
            self.pieces = None;
            self.piece = Bytes::new();
            self.begun = Vec::new();
            return Some(Bytes::from_static(NO_MEMORY.as_bytes()));
        }
        self.begun.extend_from_slice(&part);
        end.map(|_| {
            let bytes = mem::take(&mut self.begun);
            Bytes::from_owner(Line { bytes, _memory: self.memory.split_off() })
        })
    }

    fn poll_line(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        loop {
            if let Some(line) = self.next_line() {
                return Poll::Ready(Some(Ok(Frame::data(line))));
            }
            let Some(pieces) = &mut self.pieces else { return Poll::Ready(None) };
            match ready!(Pin::new(pieces).poll_frame(cx)).transpose()? {
                Some(frame) => self.piece = frame.into_data().unwrap_or_default(),
                None => self.pieces = None,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::future::poll_fn;
    use std::sync::Arc;

    use super::*;
    use crate::net::budget::FairBudget;

    /// Re-frames `pieces` with a 10-byte budget. Returns the frames, and the bytes still reserved.
    async fn frames(pieces: &'static [&'static str]) -> (Vec<Bytes>, usize) {
        let budget = Arc::new(FairBudget::new(10, 0));
        let memory = Held::empty(&budget, &Arc::default());
        let pieces = tokio_stream::iter(pieces.iter().copied().map(Ok::<_, Infallible>));
        let mut lines = whole_lines(Body::new(axum::body::Body::from_stream(pieces)), memory);
        let mut frames = Vec::new();
        while let Some(frame) = poll_fn(|cx| Pin::new(&mut lines).poll_frame(cx)).await {
            frames.push(frame.expect("no error").into_data().expect("data"));
        }
        drop(lines);
        (frames, budget.used_bytes())
    }

    #[tokio::test]
    async fn json_stream_sends_each_line_as_exactly_one_body_frame() {
        let (frames, held_bytes) = frames(&["a\nb\nc", "", "d", "e\nf\n"]).await;
        assert_eq!(frames, ["a\n", "b\n", "cde\n", "f\n"]);
        assert_eq!(held_bytes, 4, "a buffered line keeps its reservation until it is dropped");
    }

    #[tokio::test]
    async fn failed_json_stream_discards_its_incomplete_line_before_sending_the_error() {
        const ERROR: &str = "{\"error\":{\"code\":14}}\n";
        assert_eq!(frames(&["a\nb", ERROR]).await.0, ["a\n", ERROR]);
    }

    #[tokio::test]
    async fn json_stream_ends_with_an_error_when_a_line_exceeds_the_memory_budget() {
        let (frames, held_bytes) = frames(&["a\n123456", "123456\nb\n", "c\n"]).await;
        assert_eq!(frames, ["a\n", NO_MEMORY]);
        assert_eq!(held_bytes, 0);
    }
}
