//! Tests of request bodies: their timeout, their memory, and the assembly of their messages.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::iter;
use std::task::Waker;

use tokio::time::Sleep;

use super::*;
use crate::api::pipeline::compression::testing::{compressed, plain};
use crate::net::budget::FairBudget;

const MESSAGE_BYTES_MAX: usize = 2 << 20;

/// A body that pauses before each of its pieces.
struct Slow {
    pieces: usize,
    pause: Pin<Box<Sleep>>,
}

impl Slow {
    fn body(pieces: usize, pause: Duration) -> Body {
        Body::new(Self { pieces, pause: Box::pin(tokio::time::sleep(pause)) })
    }
}

impl HttpBody for Slow {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        ready!(self.pause.as_mut().poll(cx));
        if self.pieces == 0 {
            return Poll::Ready(None);
        }
        self.pieces -= 1;
        let next = tokio::time::Instant::now() + Duration::from_millis(5);
        self.pause.as_mut().reset(next);
        Poll::Ready(Some(Ok(Frame::data(Bytes::from_static(b"x")))))
    }
}

/// A body that sends these pieces and never ends.
struct Endless(VecDeque<Bytes>);

impl HttpBody for Endless {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        match self.0.pop_front() {
            Some(piece) => Poll::Ready(Some(Ok(Frame::data(piece)))),
            None => Poll::Pending,
        }
    }
}

/// A memory budget that builds requests and reports how much they have reserved.
struct Counted(Arc<FairBudget>);

impl Counted {
    fn new() -> Self {
        Self(Arc::new(FairBudget::new(1 << 30, 0)))
    }

    fn bytes(&self) -> usize {
        self.0.used_bytes()
    }

    /// A gRPC request of this kind.
    fn request(
        &self,
        body: Body,
        kind: RequestKind,
        encoding: Encoding,
        until_answered: Option<UntilAnswered>,
    ) -> Arriving {
        let held = Held::empty(&self.0, &Arc::default());
        let memory = Memory::new(held, MESSAGE_BYTES_MAX, until_answered);
        let delivery = BodyDelivery::grpc(kind, encoding, MESSAGE_BYTES_MAX);
        Arriving::new(body, kind, delivery, Some(memory))
    }

    /// A stream of requests in JSON.
    fn json_stream(&self, body: Body) -> Arriving {
        let kind = RequestKind::Stream;
        let held = Held::empty(&self.0, &Arc::default());
        let memory = Memory::new(held, MESSAGE_BYTES_MAX, None);
        let delivery = BodyDelivery::http(kind);
        Arriving::new(body, kind, delivery, Some(memory))
    }
}

fn endless(pieces: impl IntoIterator<Item = Bytes>) -> Body {
    Body::new(Endless(pieces.into_iter().collect()))
}

fn poll(body: &mut Arriving) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
    Pin::new(body).poll_frame(&mut Context::from_waker(Waker::noop()))
}

fn data(polled: Poll<Option<Result<Frame<Bytes>, Status>>>) -> Bytes {
    match polled {
        Poll::Ready(Some(Ok(frame))) => frame.into_data().expect("data"),
        other => panic!("{other:?}"),
    }
}

async fn next(body: &mut Arriving) -> Option<Result<Frame<Bytes>, Status>> {
    poll_fn(|cx| Pin::new(&mut *body).poll_frame(cx)).await
}

#[tokio::test]
async fn slowly_arriving_request_body_is_received_completely() {
    let slow = Slow::body(3, Duration::from_millis(5));
    let mut body = Arriving::new(slow, RequestKind::Single, BodyDelivery::Collected(0), None);
    for _ in 0..3 {
        assert!(next(&mut body).await.is_some_and(|frame| frame.is_ok()));
    }
    assert!(next(&mut body).await.is_none());
}

#[tokio::test]
async fn stalled_request_times_out() {
    let stuck = Slow::body(1, Duration::from_hours(1));
    let mut body = Arriving::new(stuck, RequestKind::Single, BodyDelivery::Collected(0), None);
    body.silence_max = Some(Duration::from_millis(5));
    let refused = next(&mut body).await.expect("an answer").expect_err("nothing came");
    assert_eq!(refused.code(), tonic::Code::DeadlineExceeded);
}

#[tokio::test]
async fn unary_request_is_held_back_until_the_client_has_ended_its_body() {
    let counted = Counted::new();
    let message = plain(&[7; 10_000]);
    for encoding in [Encoding::Identity, Encoding::Gzip] {
        let body = endless([message.clone()]);
        let mut open = counted.request(body, RequestKind::Single, encoding, None);
        assert!(poll(&mut open).is_pending(), "the request has not ended yet");
        assert!(counted.bytes() >= 10_000, "the buffered message must be reserved");
        drop(open);
        assert_eq!(counted.bytes(), 0);
        let body = Body::new(axum::body::Body::from(message.clone()));
        let mut ended = counted.request(body, RequestKind::Single, encoding, None);
        assert_eq!(data(poll(&mut ended)), message);
        assert!(matches!(poll(&mut ended), Poll::Ready(None)));
    }
}

#[tokio::test]
async fn memory_of_a_decompressed_request_stays_reserved_until_it_is_answered() {
    let counted = Counted::new();
    let value = vec![0; MESSAGE_BYTES_MAX / 2];
    let body = Body::new(axum::body::Body::from(compressed(&value)));
    let until_answered = UntilAnswered::default();
    let kept = Some(Arc::clone(&until_answered));
    let mut request = counted.request(body, RequestKind::Single, Encoding::Gzip, kept);
    assert_eq!(data(poll(&mut request)), plain(&value));
    drop(request);
    assert!(counted.bytes() > value.len(), "the reservation must outlive the request body");
    drop(until_answered);
    assert_eq!(counted.bytes(), 0);
}

#[tokio::test]
async fn grpc_stream_keeps_memory_reserved_for_its_largest_message_until_it_closes() {
    let counted = Counted::new();
    let value = vec![0; MESSAGE_BYTES_MAX / 2];
    for (encoding, large) in
        [(Encoding::Identity, plain(&value)), (Encoding::Gzip, compressed(&value))]
    {
        let body = endless([large, plain(b"small")]);
        let mut stream = counted.request(body, RequestKind::Stream, encoding, None);
        assert_eq!(data(poll(&mut stream)), plain(&value));
        assert_eq!(data(poll(&mut stream)), plain(b"small"));
        assert!(poll(&mut stream).is_pending());
        assert!(counted.bytes() >= value.len(), "the service keeps a buffer");
        drop(stream);
        assert_eq!(counted.bytes(), 0);
    }
}

#[tokio::test]
async fn json_stream_reserves_memory_for_its_largest_request_object() {
    let counted = Counted::new();
    let object = Bytes::from_static(br#"{"a": ["}\"{"]}"#);
    let begun = Bytes::from_static(br#"{"a": ""#);
    let more = Bytes::from(vec![b'}'; 1000]);
    let unfinished = iter::once(begun.clone()).chain(iter::repeat_n(more, 10));
    let body = endless(iter::repeat_n(object.clone(), 1000).chain(unfinished));
    let mut stream = counted.json_stream(body);
    for _ in 0..1000 {
        assert_eq!(data(poll(&mut stream)), object);
    }
    assert_eq!(counted.bytes(), object.len());
    for _ in 0..11 {
        assert!(!data(poll(&mut stream)).is_empty());
    }
    assert!(poll(&mut stream).is_pending(), "the object is unfinished");
    assert_eq!(counted.bytes(), begun.len() + 10_000);
}

mod assembly {
    use super::*;

    const MESSAGE_BYTES_MAX: usize = 1 << 20;

    /// The messages that a service receives when `bytes` arrive in pieces of this size.
    fn assembled(
        kind: RequestKind,
        encoding: Encoding,
        bytes: &[u8],
        piece: usize,
    ) -> Result<Vec<Bytes>, Status> {
        let mut assembly = Assembly::new(kind, encoding, MESSAGE_BYTES_MAX);
        let mut messages = Vec::new();
        for piece in bytes.chunks(piece) {
            assembly.put(Bytes::copy_from_slice(piece));
            while let Some(message) = assembly.next(false)? {
                messages.push(message);
            }
            assert!(messages.is_empty() || kind == RequestKind::Stream, "unary message came early");
        }
        while let Some(message) = assembly.next(true)? {
            messages.push(message);
        }
        assert!(assembly.is_empty());
        Ok(messages)
    }

    #[test]
    fn grpc_messages_are_reassembled_from_chunks_of_any_size() {
        let messages = [plain(b"one"), plain(b""), plain(b"three")];
        let packed = [compressed(b"one"), plain(b""), compressed(b"three")];
        for (encoding, bytes) in
            [(Encoding::Identity, messages.concat()), (Encoding::Gzip, packed.concat())]
        {
            for piece in 1..=bytes.len() {
                let stream = assembled(RequestKind::Stream, encoding, &bytes, piece);
                assert_eq!(stream.expect("three"), messages, "in pieces of {piece}");
                let single = assembled(RequestKind::Single, encoding, &bytes, piece);
                assert_eq!(single.expect("the first"), messages[..1], "in pieces of {piece}");
            }
        }
    }

    #[test]
    fn buffer_for_a_fragmented_request_message_stays_close_to_the_message_size() {
        let whole = plain(&vec![7; 100_000]);
        for first in [1, 1000] {
            let mut assembly =
                Assembly::new(RequestKind::Single, Encoding::Identity, MESSAGE_BYTES_MAX);
            assembly.put(whole.slice(..first));
            for piece in whole[first..].chunks(16 << 10) {
                assembly.put(Bytes::copy_from_slice(piece));
            }
            assert_eq!(assembly.pieces, whole);
            assert!(assembly.pieces.capacity() < whole.len() * 5 / 4, "after a piece of {first}");
        }
    }

    #[test]
    fn truncated_request_message_is_passed_to_the_grpc_service_unchanged() {
        let whole = compressed(b"cut short");
        for bytes in 1..whole.len() {
            let part = assembled(RequestKind::Single, Encoding::Gzip, &whole[..bytes], 7);
            assert_eq!(part.expect("a part"), [whole.slice(..bytes)]);
        }
        let nothing = assembled(RequestKind::Single, Encoding::Identity, &[], 1);
        assert!(nothing.expect("nothing").is_empty());
    }

    #[test]
    fn oversized_message_is_refused_as_soon_as_its_length_is_known() {
        let length = u32::try_from(MESSAGE_BYTES_MAX + 1).expect("short").to_be_bytes();
        let head = [&[0], &length[..]].concat();
        let refused = assembled(RequestKind::Single, Encoding::Identity, &head, 5);
        assert_eq!(refused.expect_err("too large").code(), tonic::Code::ResourceExhausted);
    }

    #[test]
    fn counted_memory_of_a_request_stream_does_not_shrink_after_a_small_message() {
        let mut assembly = Assembly::new(RequestKind::Stream, Encoding::Gzip, MESSAGE_BYTES_MAX);
        let large = compressed(&vec![0; MESSAGE_BYTES_MAX / 2]);
        assert!(large.len() < 2000, "the message must compress well");
        for message in [large, compressed(b"small")] {
            assembly.put(message);
            assembly.next(false).expect("it fits").expect("it is whole");
            assert!(assembly.kept_bytes() > MESSAGE_BYTES_MAX / 2);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn request_does_not_time_out_while_its_connection_receives_bytes() {
    let counts = crate::telemetry::metrics::PortMetrics::default();
    let traffic = Traffic::for_tests(&counts);
    let endless = tokio_stream::pending::<Result<Bytes, Status>>();
    let body = Body::new(axum::body::Body::from_stream(endless));
    let kind = RequestKind::Single;
    let mut body = Arriving::new(body, kind, BodyDelivery::http(kind), None).over(traffic.clone());
    let mut next = std::future::poll_fn(|cx| Pin::new(&mut body).poll_frame(cx));
    for _ in 0..10 {
        traffic.pretend(Direction::FromClient, 1000);
        tokio::time::timeout(SILENCE_MAX / 2, &mut next).await.expect_err("the body stays pending");
    }
    let status = next.await.expect("an end").expect_err("nothing arrives");
    assert_eq!((status.code(), counts.calls_timed_out.get()), (tonic::Code::DeadlineExceeded, 1));
}
