//! The body of a request while it arrives: it has a time limit, so that an incomplete request does
//! not block its handler, and its memory is counted.
//!
//! A gRPC request with one message is passed on only when it is complete. The client decides how
//! long that takes, and a decoded message may take many times the memory of its bytes.
//!
//! The time limit applies only to single requests. A stream may be silent.

use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body as HttpBody, Frame, SizeHint};
use tokio::time::Sleep;
use tonic::Status;
use tonic::body::Body;
use tower::BoxError;

use crate::proto::json_nesting::Nesting;
use crate::telemetry::metrics::ClientTraffic;
use crate::telemetry::stages;

use super::assembly::Assembly;
use super::compression::Encoding;
use super::metrics::Messages;
use super::origin::Protocol;
use super::request_memory::{Held, RequestKind};

/// A single request is refused when nothing of it has arrived for so long.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// A message of this size is covered by what every request reserves.
const SMALL_BYTES: usize = 4 << 10;

/// Keeps the memory of a message until its request is answered.
pub(crate) type UntilAnswered = Arc<OnceLock<Held>>;

/// Counts the memory of the messages of a request.
#[derive(Debug)]
pub(crate) struct Memory {
    held: Held,
    message_bytes_max: usize,
    until_answered: Option<UntilAnswered>,
}

impl Memory {
    /// `held` must be empty. A message larger than `message_bytes_max` is refused, so it takes no
    /// more than that. If `until_answered` is given, that keeps the memory after the end of the
    /// body.
    pub(crate) fn new(
        held: Held,
        message_bytes_max: usize,
        until_answered: Option<UntilAnswered>,
    ) -> Self {
        Self { held, message_bytes_max, until_answered }
    }

    fn hold(&mut self, bytes: usize) -> Result<(), Status> {
        let kept = i64::try_from(bytes.min(self.message_bytes_max)).unwrap_or(i64::MAX);
        let held = self.held.hold(kept);
        held.map_err(|exhausted| Status::resource_exhausted(exhausted.to_string()))
    }
}

/// How the data of a request is passed on to its service.
#[derive(Debug)]
pub(crate) enum BodyDelivery {
    /// As it arrives. The service collects it; so many bytes so far.
    Collected(usize),
    /// As it arrives: the messages of a stream.
    Streamed(Messages),
    /// The same in JSON.
    StreamedJson(JsonObjects),
    /// By whole messages.
    Assembled(Assembly),
}

impl BodyDelivery {
    /// That of a request with these properties. No message may be longer than `message_bytes_max`.
    pub(crate) fn new(
        protocol: Protocol,
        kind: RequestKind,
        encoding: Encoding,
        message_bytes_max: usize,
    ) -> Self {
        match (protocol, kind, encoding) {
            (Protocol::Http, RequestKind::Single, _) => Self::Collected(0),
            (Protocol::Http, RequestKind::Stream, _) => Self::StreamedJson(JsonObjects::default()),
            (Protocol::Grpc, RequestKind::Stream, Encoding::Identity) => {
                Self::Streamed(Messages::default())
            }
            (Protocol::Grpc, _, _) => {
                Self::Assembled(Assembly::new(kind, encoding, message_bytes_max))
            }
        }
    }

    /// The memory that the request takes, here or in its service. A gRPC message counts with its
    /// full length as soon as its head is there.
    fn kept_bytes(&self) -> usize {
        match self {
            Self::Collected(bytes) => *bytes,
            // tonic keeps a buffer of that size for as long as the stream lasts.
            Self::Streamed(messages) => messages.largest_bytes(),
            Self::StreamedJson(objects) => objects.most_bytes,
            Self::Assembled(assembly) => assembly.kept_bytes(),
        }
    }
}

/// Measures what the gateway keeps of a stream of JSON objects. It takes one after the other from a
/// buffer, which grows until the first one there is complete.
#[derive(Debug, Default)]
pub(crate) struct JsonObjects {
    /// The part of the present object that has arrived.
    bytes: usize,
    nesting: Nesting,
    /// The most that was in the buffer. It may keep that size.
    most_bytes: usize,
}

impl JsonObjects {
    /// Takes the next data.
    fn take(&mut self, data: &[u8]) {
        self.most_bytes = self.most_bytes.max(self.bytes + data.len());
        for byte in data {
            self.bytes += 1;
            self.nesting.follow(*byte);
            if self.nesting.is_outside() {
                self.bytes = 0;
            }
        }
    }
}

/// The body of a request. `B` is what the HTTP library gives.
#[derive(Debug)]
pub(crate) struct Arriving<B = Body> {
    body: B,
    has_ended: bool,
    delivery: BodyDelivery,
    memory: Option<Memory>,
    silence_max: Option<Duration>,
    /// The time limit for the present silence.
    limit: Option<Pin<Box<Sleep>>>,
    traffic: Option<Arc<ClientTraffic>>,
}

impl<B: HttpBody<Data = Bytes, Error: Into<BoxError>> + Unpin> Arriving<B> {
    pub(crate) fn new(
        body: B,
        kind: RequestKind,
        delivery: BodyDelivery,
        memory: Option<Memory>,
    ) -> Self {
        let silence_max = match kind {
            RequestKind::Single => Some(SILENCE_MAX),
            RequestKind::Stream => None,
        };
        Self { body, has_ended: false, delivery, memory, silence_max, limit: None, traffic: None }
    }

    /// Counts the bytes that arrive in `traffic`, if that is given.
    pub(super) fn counted_in(self, traffic: Option<Arc<ClientTraffic>>) -> Self {
        Self { traffic, ..self }
    }

    /// Waits for the next data; `None` at the end. While it waits, all memory counts.
    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        while let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) {
            self.limit = None;
            let frame = frame.transpose().map_err(|error| Status::from_error(error.into()))?;
            let Some(frame) = frame else { return Poll::Ready(Ok(None)) };
            // Any other frame has trailers. In requests they have no meaning.
            if let Ok(data) = frame.into_data() {
                stages::received(data.len());
                if let Some(traffic) = &self.traffic {
                    traffic.received_bytes.inc_by(data.len() as u64);
                }
                return Poll::Ready(Ok(Some(data)));
            }
        }
        self.hold_memory()?;
        let Some(silence_max) = self.silence_max else { return Poll::Pending };
        let limit = self.limit.get_or_insert_with(|| Box::pin(tokio::time::sleep(silence_max)));
        ready!(limit.as_mut().poll(cx));
        Poll::Ready(Err(Status::deadline_exceeded("the request did not arrive in time")))
    }

    /// The next message, if messages are passed on whole and there is one.
    fn next_message(&mut self) -> Result<Option<Bytes>, Status> {
        let BodyDelivery::Assembled(assembly) = &mut self.delivery else { return Ok(None) };
        let Some(message) = assembly.next(self.has_ended)? else { return Ok(None) };
        if message.len() > SMALL_BYTES {
            self.hold_memory()?;
        }
        Ok(Some(message))
    }

    /// Leaves the memory to the request, if it is to be kept until that is answered.
    fn leave_memory(&mut self) {
        let kept = self.memory.take_if(|memory| memory.until_answered.is_some());
        if let Some(Memory { held, until_answered: Some(until_answered), .. }) = kept {
            // Nothing else sets it.
            let _ = until_answered.set(held);
        }
    }

    fn hold_memory(&mut self) -> Result<(), Status> {
        match &mut self.memory {
            Some(memory) => memory.hold(self.delivery.kept_bytes()),
            None => Ok(()),
        }
    }
}

impl<B: HttpBody<Data = Bytes, Error: Into<BoxError>> + Unpin> HttpBody for Arriving<B> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        loop {
            let message = self.next_message()?;
            if self.has_ended {
                self.leave_memory();
            }
            if let Some(message) = message {
                return Poll::Ready(Some(Ok(Frame::data(message))));
            }
            if self.has_ended {
                return Poll::Ready(None);
            }
            let Some(data) = ready!(self.poll_data(cx))? else {
                self.has_ended = true;
                continue;
            };
            match &mut self.delivery {
                BodyDelivery::Assembled(assembly) => {
                    assembly.put(data);
                    continue;
                }
                BodyDelivery::Collected(bytes) => *bytes += data.len(),
                BodyDelivery::Streamed(messages) => {
                    messages.take(&data);
                }
                BodyDelivery::StreamedJson(objects) => objects.take(&data),
            }
            self.hold_memory()?;
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
    }

    fn is_end_stream(&self) -> bool {
        match &self.delivery {
            BodyDelivery::Assembled(assembly) if !assembly.is_empty() => false,
            _ => self.has_ended || self.body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self.delivery {
            // A message may be larger than it arrives.
            BodyDelivery::Assembled(_) => SizeHint::default(),
            BodyDelivery::Collected(_)
            | BodyDelivery::Streamed(_)
            | BodyDelivery::StreamedJson(_) => self.body.size_hint(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::future::poll_fn;
    use std::iter;
    use std::task::Waker;

    use super::*;
    use crate::api::pipeline::compression::testing::{compressed, plain};
    use crate::api::pipeline::request_memory::{ConnectionMemory, RequestMemory};
    use crate::telemetry::metrics::RequestMetrics;

    const MESSAGE_BYTES_MAX: usize = 2 << 20;

    /// Sends its pieces, each after a pause.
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

    /// Has sent these pieces, and does not end.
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

    /// The memory of the requests of one connection.
    struct Counted {
        memory: RequestMemory,
        connection: ConnectionMemory,
        metrics: RequestMetrics,
    }

    impl Counted {
        fn new() -> Self {
            let metrics = RequestMetrics::default();
            let memory = RequestMemory::new(1 << 30, metrics.clone(), metrics.clone());
            Self { memory, connection: ConnectionMemory::default(), metrics }
        }

        fn bytes(&self) -> usize {
            usize::try_from(self.metrics.memory_bytes.get()).expect("not negative")
        }

        /// A gRPC request of this kind.
        fn request(
            &self,
            body: Body,
            kind: RequestKind,
            encoding: Encoding,
            until_answered: Option<UntilAnswered>,
        ) -> Arriving {
            let held = self.memory.nothing(&self.connection, kind);
            let memory = Memory::new(held, MESSAGE_BYTES_MAX, until_answered);
            let delivery = BodyDelivery::new(Protocol::Grpc, kind, encoding, MESSAGE_BYTES_MAX);
            Arriving::new(body, kind, delivery, Some(memory))
        }

        /// A stream of requests in JSON.
        fn json_stream(&self, body: Body) -> Arriving {
            let kind = RequestKind::Stream;
            let held = self.memory.nothing(&self.connection, kind);
            let memory = Memory::new(held, MESSAGE_BYTES_MAX, None);
            let delivery =
                BodyDelivery::new(Protocol::Http, kind, Encoding::Identity, MESSAGE_BYTES_MAX);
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
    async fn slow_requests_arrive() {
        let slow = Slow::body(3, Duration::from_millis(5));
        let mut body = Arriving::new(slow, RequestKind::Single, BodyDelivery::Collected(0), None);
        for _ in 0..3 {
            assert!(next(&mut body).await.is_some_and(|frame| frame.is_ok()));
        }
        assert!(next(&mut body).await.is_none());
    }

    #[tokio::test]
    async fn requests_that_stop_coming_are_refused() {
        let stuck = Slow::body(1, Duration::from_hours(1));
        let mut body = Arriving::new(stuck, RequestKind::Single, BodyDelivery::Collected(0), None);
        body.silence_max = Some(Duration::from_millis(5));
        let refused = next(&mut body).await.expect("an answer").expect_err("nothing came");
        assert_eq!(refused.code(), tonic::Code::DeadlineExceeded);
    }

    #[tokio::test]
    async fn a_single_message_is_passed_on_when_the_request_has_ended() {
        let counted = Counted::new();
        let message = plain(&[7; 10_000]);
        for encoding in [Encoding::Identity, Encoding::Gzip] {
            let body = endless([message.clone()]);
            let mut open = counted.request(body, RequestKind::Single, encoding, None);
            assert!(poll(&mut open).is_pending(), "the request goes on");
            assert!(counted.bytes() >= 10_000, "the message counts meanwhile");
            drop(open);
            assert_eq!(counted.bytes(), 0);
            let body = Body::new(axum::body::Body::from(message.clone()));
            let mut ended = counted.request(body, RequestKind::Single, encoding, None);
            assert_eq!(data(poll(&mut ended)), message);
            assert!(matches!(poll(&mut ended), Poll::Ready(None)));
        }
    }

    #[tokio::test]
    async fn a_decompressed_message_counts_until_its_request_is_answered() {
        let counted = Counted::new();
        let value = vec![0; MESSAGE_BYTES_MAX / 2];
        let body = Body::new(axum::body::Body::from(compressed(&value)));
        let until_answered = UntilAnswered::default();
        let kept = Some(Arc::clone(&until_answered));
        let mut request = counted.request(body, RequestKind::Single, Encoding::Gzip, kept);
        assert_eq!(data(poll(&mut request)), plain(&value));
        drop(request);
        assert!(counted.bytes() > value.len(), "the handler has it");
        drop(until_answered);
        assert_eq!(counted.bytes(), 0);
    }

    #[tokio::test]
    async fn a_stream_counts_with_its_largest_message() {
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
    async fn a_stream_of_json_counts_with_its_largest_object() {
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
}
