//! Converts the response of a call to an HTTP response with JSON.
//!
//! The response headers contain the HTTP status, so they are sent only after the first message, or
//! at the end of the call. In a stream, a later error is written as the last line. In a unary
//! response, a later error aborts the connection, so that the client notices the truncation.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use axum::response::Response;
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use http_body::{Body as HttpBody, Frame};
use tonic::{Code, Status};

use super::error;
use super::json::Writer;
use super::request::Fault;
use super::routes::Call;

/// JSON up to this size is sent with a `content-length`. A longer message is streamed, with at most
/// this much buffered.
const HELD_BYTES_MAX: usize = 64 << 10;

/// Waits for the gRPC response, and converts it to JSON. The call ends early if `fault` resolves.
pub(super) async fn answer(
    in_flight: impl Future<Output = Result<http::Response<tonic::body::Body>, Infallible>>,
    call: &Call,
    mut fault: Fault,
) -> Result<Response, Status> {
    let answer = tokio::select! {
        biased;
        status = &mut fault => return Err(status),
        answer = in_flight => answer.unwrap_or_else(|never| match never {}),
    };
    let (head, body) = answer.into_parts();
    if let Some(status) = Status::from_header_map(&head.headers)
        && status.code() != Code::Ok
    {
        return Err(status);
    }
    let is_stream = call.server_streaming;
    let writer = Writer::new(call.response.clone(), is_stream);
    let mut messages = Messages { body, writer, fault, ended: false };
    let held_bytes_max = if is_stream { 0 } else { HELD_BYTES_MAX };
    let mut json = Vec::new();
    while !messages.ended && json.len() <= held_bytes_max {
        if let Some(more) = poll_fn(|cx| messages.poll(cx)).await {
            json.extend(more?);
        }
    }
    if json.is_empty() && !is_stream {
        return Err(Status::internal("the call ended without a response"));
    }
    let body = if messages.ended {
        Body::from(json)
    } else {
        Body::from_stream(stream::iter([Ok(json.into())]).chain(rest(messages, is_stream)))
    };
    let mut response = Response::new(body);
    *response.headers_mut() = headers(&head.headers);
    Ok(response)
}

/// Converts the metadata of a response to headers.
fn headers(metadata: &HeaderMap) -> HeaderMap {
    let mut headers = HeaderMap::new();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    for (name, value) in metadata {
        // Skip gRPC's own protocol headers, such as the status and the encodings.
        if name.as_str().starts_with("grpc-") {
            continue;
        }
        if let Ok(name) = HeaderName::try_from(format!("grpc-metadata-{name}")) {
            headers.append(name, value.clone());
        }
    }
    headers
}

/// Converts the messages of a response to JSON.
struct Messages {
    body: tonic::body::Body,
    writer: Writer,
    fault: Fault,
    ended: bool,
}

impl Messages {
    /// The next piece of JSON. It may contain several messages, or a part of one. `None` at the end
    /// of a successful call.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Vec<u8>, Status>>> {
        while !self.ended {
            if let Poll::Ready(status) = self.fault.as_mut().poll(cx) {
                self.ended = true;
                return Poll::Ready(Some(Err(status)));
            }
            let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
            match self.take(frame) {
                Ok(json) if json.is_empty() => {}
                result => {
                    self.ended |= result.is_err();
                    return Poll::Ready(Some(result));
                }
            }
        }
        Poll::Ready(None)
    }

    fn take(&mut self, frame: Option<Result<Frame<Bytes>, Status>>) -> Result<Vec<u8>, Status> {
        const NO_STATUS: &str = "the call ended without a status";
        let frame = frame.unwrap_or_else(|| Err(Status::unknown(NO_STATUS)))?;
        let mut json = Vec::new();
        if let Some(data) = frame.data_ref() {
            let written = self.writer.write(data, &mut json);
            written.map_err(|error| Status::internal(error.to_string()))?;
        } else if let Some(trailers) = frame.trailers_ref() {
            self.ended = true;
            let status = Status::from_header_map(trailers);
            let status = status.unwrap_or_else(|| Status::unknown(NO_STATUS));
            if status.code() != Code::Ok {
                return Err(status);
            }
            if !self.writer.is_between_messages() {
                return Err(Status::internal("the call ended in the middle of a response message"));
            }
        }
        Ok(json)
    }
}

/// Streams the remaining JSON after the response headers have been sent.
fn rest(mut messages: Messages, is_stream: bool) -> impl Stream<Item = Result<Bytes, Status>> {
    stream::poll_fn(move |cx| messages.poll(cx)).map(move |piece| match piece {
        Err(status) if is_stream => Ok(last_line(&status)),
        piece => piece.map(Bytes::from),
    })
}

/// The last line of a stream that failed.
fn last_line(status: &Status) -> Bytes {
    [b"{\"error\":", &error::body(status)[..], b"}\n"].concat().into()
}
