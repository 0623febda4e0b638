//! Converts a request in JSON to the messages of a call.

use std::future::{Future, pending};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use bytes::{Bytes, BytesMut};
use futures_util::stream;
use http_body::{Body as HttpBody, Frame};
use http_body_util::StreamBody;
use prost_reflect::{DeserializeOptions, DynamicMessage, Kind, MessageDescriptor};
use serde_json::Value;
use tokio::sync::oneshot;
use tonic::Status;

use crate::proto::frame;
use crate::proto::json_nesting::Nesting;
use crate::proto::timeout::{TIMEOUT_HEADER, parse_timeout};

/// Headers with this prefix become metadata, with the prefix removed. [`UNPREFIXED`] headers are
/// passed unchanged.
const METADATA_PREFIX: &str = "grpc-metadata-";

/// Headers that become metadata without needing the prefix: the credentials and the trace context.
const UNPREFIXED: [&str; 2] = ["authorization", "traceparent"];

/// The gateway times out this much before the client's `grpc-timeout`, so that the error is JSON.
/// Otherwise the router would time out first, and respond in gRPC.
const TIMEOUT_MARGIN: Duration = Duration::from_millis(5);

/// An oversized body is drained up to this size before it is refused, because most clients read the
/// response only after they have sent the whole body.
const DROPPED_BYTES_MAX: u64 = 32 << 20;

/// Maximum number of object fields and array elements in a request. This bounds memory: an empty
/// object is two bytes of JSON, but almost two hundred once parsed.
const ELEMENTS_MAX: usize = 64 << 10;

/// Parser errors are truncated to this length, because they may quote a large request.
const ERROR_CHARS_MAX: usize = 256;

/// A future that ends a call early, with the status that it yields.
pub(super) type Fault = Pin<Box<dyn Future<Output = Status> + Send>>;

/// A fault that never fires.
pub(super) fn no_fault() -> Fault {
    Box::pin(pending())
}

/// Adds a timeout to `fault`, the future that ends a call early. When `timeout` expires, the result
/// yields `DEADLINE_EXCEEDED`.
pub(super) fn or_timeout(fault: Fault, timeout: Option<Duration>) -> Fault {
    let Some(timeout) = timeout else { return fault };
    let limit = tokio::time::sleep(timeout.saturating_sub(TIMEOUT_MARGIN));
    Box::pin(async move {
        tokio::select! {
            status = fault => status,
            () = limit => Status::deadline_exceeded("context deadline exceeded"),
        }
    })
}

/// The time limit that the client sets for the call, if any.
pub(super) fn timeout(headers: &HeaderMap) -> Result<Option<Duration>, Status> {
    let Some(value) = headers.get(TIMEOUT_HEADER) else { return Ok(None) };
    let text = String::from_utf8_lossy(value.as_bytes());
    let timeout = parse_timeout(&text);
    timeout.map(Some).ok_or_else(|| invalid(&format!("invalid grpc-timeout: {text}")))
}

/// The metadata of a call: [`UNPREFIXED`], the headers that begin with `grpc-metadata-`, and the
/// headers that gRPC requires, which clients cannot override.
pub(super) fn metadata(headers: &HeaderMap) -> HeaderMap {
    let mut metadata = HeaderMap::new();
    for (name, value) in headers {
        if UNPREFIXED.contains(&name.as_str()) {
            metadata.append(name.clone(), value.clone());
        }
        let Some(name) = name.as_str().strip_prefix(METADATA_PREFIX) else { continue };
        let reserved = name.starts_with("grpc-") || ["content-type", "te"].contains(&name);
        if let (false, Ok(name)) = (reserved, HeaderName::try_from(name)) {
            metadata.append(name, value.clone());
        }
    }
    metadata.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    metadata.insert(header::TE, HeaderValue::from_static("trailers"));
    metadata
}

/// Reads a whole body.
pub(super) async fn collect(mut body: Body, bytes_max: usize) -> Result<Bytes, Status> {
    let declared = body.size_hint().lower();
    let mut all = BytesMut::new();
    let mut bytes = 0;
    while bytes.max(declared) <= DROPPED_BYTES_MAX
        && let Some(data) = next(&mut body).await?
    {
        bytes += data.len() as u64;
        if bytes <= bytes_max as u64 {
            all.extend_from_slice(&data);
        } else {
            all = BytesMut::new();
        }
    }
    let bytes = bytes.max(declared);
    if bytes > bytes_max as u64 { Err(too_large(bytes, bytes_max)) } else { Ok(all.freeze()) }
}

async fn next(body: &mut Body) -> Result<Option<Bytes>, Status> {
    loop {
        let frame = std::future::poll_fn(|cx| Pin::new(&mut *body).poll_frame(cx)).await;
        let Some(frame) = frame else { return Ok(None) };
        let frame = frame.map_err(|error| Status::from_error(error.into_inner()))?;
        // Return data frames, and skip trailers.
        if let Ok(data) = frame.into_data() {
            return Ok(Some(data));
        }
    }
}

fn append(buffer: &mut BytesMut, data: &[u8], bytes_max: usize) -> Result<(), Status> {
    let bytes = buffer.len() + data.len();
    if bytes > bytes_max {
        return Err(too_large(bytes as u64, bytes_max));
    }
    buffer.extend_from_slice(data);
    Ok(())
}

fn too_large(bytes: u64, bytes_max: usize) -> Status {
    let message = format!("grpc: received message larger than max ({bytes} vs. {bytes_max})");
    Status::resource_exhausted(message)
}

/// Converts `json` to a protobuf message with a gRPC frame header. Empty JSON gives a message with
/// default values. Anything after the JSON object is ignored.
pub(super) fn message(descriptor: &MessageDescriptor, json: &[u8]) -> Result<Bytes, Status> {
    // Estimate the element count from delimiters. Those inside strings count too, but are rare.
    let elements = json.iter().filter(|byte| matches!(byte, b',' | b'{' | b'[')).count();
    if elements > ELEMENTS_MAX {
        let why = format!("the JSON has {elements} elements, but the limit is {ELEMENTS_MAX}");
        return Err(Status::resource_exhausted(why));
    }
    let mut message = DynamicMessage::new(descriptor.clone());
    if !json.trim_ascii().is_empty() {
        let unwrapped = without_line_breaks(descriptor, json);
        let mut json = serde_json::Deserializer::from_slice(unwrapped.as_deref().unwrap_or(json));
        let lenient = DeserializeOptions::new().deny_unknown_fields(false);
        let read =
            DynamicMessage::deserialize_with_options(descriptor.clone(), &mut json, &lenient);
        message = read.map_err(|error| invalid(&error.to_string()))?;
    }
    Ok(frame::encode(&message))
}

/// Removes line breaks from the base64 values in `json`. Returns `None` if `json` has no escapes,
/// or is invalid. Tools such as `base64` wrap long lines, and etcd's Go decoder accepts that.
fn without_line_breaks(descriptor: &MessageDescriptor, json: &[u8]) -> Option<Vec<u8>> {
    fn remove(kind: &Kind, value: &mut Value) {
        match (kind, value) {
            (_, Value::Array(values)) => values.iter_mut().for_each(|value| remove(kind, value)),
            (Kind::Bytes, Value::String(text)) => text.retain(|char| !matches!(char, '\r' | '\n')),
            (Kind::Message(message), Value::Object(fields)) => {
                for (name, value) in fields {
                    let by_json_name = || message.get_field_by_json_name(name);
                    if let Some(field) = message.get_field_by_name(name).or_else(by_json_name) {
                        remove(&field.kind(), value);
                    }
                }
            }
            _ => {}
        }
    }
    if !json.contains(&b'\\') {
        return None;
    }
    let mut value = serde_json::Deserializer::from_slice(json).into_iter().next()?.ok()?;
    remove(&Kind::Message(descriptor.clone()), &mut value);
    serde_json::to_vec(&value).ok()
}

fn invalid(reason: &str) -> Status {
    let reason: String = reason.chars().take(ERROR_CHARS_MAX).collect();
    Status::invalid_argument(reason)
}

/// The body of a call with one request.
pub(super) fn unary(message: Bytes) -> tonic::body::Body {
    tonic::body::Body::new(Body::from(message))
}

/// Builds the body of a client-streaming call. Each request may have up to `bytes_max` bytes of
/// JSON. An invalid request ends the call through the returned `Fault`.
pub(super) fn stream(
    json: Body,
    descriptor: MessageDescriptor,
    bytes_max: usize,
) -> (tonic::body::Body, Fault) {
    let (fault, found) = oneshot::channel();
    let objects = Objects::default();
    let fault = Some(fault);
    let mut requests = Requests { json, objects, descriptor, bytes_max, fault };
    let fault = Box::pin(async {
        match found.await {
            Ok(status) => status,
            // The request stream was dropped without an error, so this future never resolves.
            Err(_) => pending().await,
        }
    });
    let frames = stream::poll_fn(move |cx| requests.poll_next(cx));
    (tonic::body::Body::new(StreamBody::new(frames)), fault)
}

/// The requests of a streaming call. They are parsed lazily, as the handler polls for them.
struct Requests {
    json: Body,
    objects: Objects,
    descriptor: MessageDescriptor,
    bytes_max: usize,
    /// The channel for the error of an invalid request. `None` once the request stream has ended.
    fault: Option<oneshot::Sender<Status>>,
}

impl Requests {
    fn poll_request(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        loop {
            if let Some(object) = self.objects.next()? {
                return Poll::Ready(message(&self.descriptor, &object).map(Some));
            }
            let Some(frame) = ready!(Pin::new(&mut self.json).poll_frame(cx)) else {
                return Poll::Ready(self.objects.end().map(|()| None));
            };
            let frame = frame.map_err(|error| Status::from_error(error.into_inner()))?;
            if let Ok(data) = frame.into_data() {
                append(&mut self.objects.bytes, &data, self.bytes_max)?;
            }
        }
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.fault.is_none() {
            return Poll::Ready(None);
        }
        match ready!(self.poll_request(cx)) {
            Ok(Some(request)) => return Poll::Ready(Some(Ok(Frame::data(request)))),
            Ok(None) => self.fault = None,
            Err(status) => {
                // Ignore a failed send: it means that the call has already ended.
                let _ = self.fault.take().expect("checked above to be present").send(status);
            }
        }
        Poll::Ready(None)
    }
}

/// Splits bytes into JSON objects.
#[derive(Debug, Default)]
pub(super) struct Objects {
    bytes: BytesMut,
    /// How many buffered bytes have been searched for the end of the current JSON object.
    seen: usize,
    nesting: Nesting,
}

impl Objects {
    /// Adds the next bytes.
    #[cfg(test)]
    pub(super) fn put(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// The next object, if it is complete.
    pub(super) fn next(&mut self) -> Result<Option<Bytes>, Status> {
        if self.nesting.is_outside() {
            let spaces = self.bytes.len() - self.bytes.trim_ascii_start().len();
            let _ = self.bytes.split_to(spaces);
            if self.bytes.first().is_some_and(|first| *first != b'{') {
                return Err(invalid("each request in a stream must be a JSON object"));
            }
        }
        while let Some(byte) = self.bytes.get(self.seen) {
            self.seen += 1;
            self.nesting.follow(*byte);
            if self.nesting.is_outside() {
                let end = std::mem::take(&mut self.seen);
                return Ok(Some(self.bytes.split_to(end).freeze()));
            }
        }
        Ok(None)
    }

    /// Checks that the last object was complete.
    pub(super) fn end(&self) -> Result<(), Status> {
        if self.bytes.is_empty() { Ok(()) } else { Err(invalid("unexpected end of JSON")) }
    }
}
