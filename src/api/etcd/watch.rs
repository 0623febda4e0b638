//! `etcdserverpb.Watch`: one stream with any number of watches.
//!
//! Polling the response stream also reads the requests, so no separate task is needed. If a client
//! does not read the responses, its requests wait. As in etcd, the response stream stays open after
//! the client has closed the request stream.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::poll_immediate;
use futures_util::{StreamExt, stream};
use http_body::Frame;
use http_body_util::StreamBody;
use tonic::body::Body;
use tonic::{Status, Streaming};

use crate::api::pipeline::response_body::trailers;
use crate::handlers::{Caller, Error, Kinds, NO_WATCH, WatchRequest, WatchResponse, WatchStream};
use crate::kv::KeySet;
use crate::net::listener::Traffic;
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::watch_create_request::FilterType;
use crate::proto::etcdserverpb::watch_request::RequestUnion;

use super::context::{Call, Context};
use super::error::to_status;
use super::watch_response::{Events, FRAME_BYTES, Writer, event_len};

#[allow(clippy::unused_async, reason = "all handlers share one async signature")]
pub(crate) async fn watch(call: Call, body: Body) -> Result<Body, Status> {
    // Box the state, because `unfold` moves it for every frame.
    let conversation = Box::new(Conversation {
        watches: call.context.server.watch(call.requires_leader).map_err(to_status)?,
        requests: Some(call.receive_stream(body)),
        caller: call.caller,
        context: call.context,
        traffic: call.traffic,
        writer: Writer::default(),
        fragments: VecDeque::new(),
        within_message: false,
        handled: 0,
        is_busy: false,
        failure: None,
    });
    let frames = stream::unfold(Some(conversation), |conversation| async {
        let mut conversation = conversation?;
        Some(match conversation.frame().await {
            Ok(data) => (Ok(Frame::data(data)), Some(conversation)),
            Err(status) => (trailers(&status), None),
        })
    });
    Ok(Body::new(StreamBody::new(frames.fuse())))
}

/// Maximum number of responses and requests handled between two calls of `wait`. The limit keeps
/// responses from starving requests, and vice versa.
const HANDLED_MAX: usize = 64;

struct Conversation {
    caller: Caller,
    context: Arc<Context>,
    traffic: Traffic,
    /// The incoming requests. `None` after the client's last request.
    requests: Option<Streaming<pb::WatchRequest>>,
    watches: WatchStream,
    writer: Writer,
    /// The fragments of the current response that still have to be written.
    fragments: VecDeque<(pb::WatchResponse, Events)>,
    /// Whether the next `WatchResponse` adds events to a gRPC message that has already begun.
    within_message: bool,
    /// The number of responses and requests handled since the last call of `wait`.
    handled: usize,
    /// Whether to yield to other tasks before building the next frame. True if the previous frame
    /// was full, or contained events from history.
    is_busy: bool,
    /// An error from the request stream. It ends the call after the current frame has been sent.
    failure: Option<Status>,
}

impl Conversation {
    /// Builds the next frame from all ready messages, or from a part of a large message. Any error
    /// ends the call, including an error from the request stream.
    async fn frame(&mut self) -> Result<Bytes, Status> {
        if let Some(status) = self.failure.take() {
            return Err(status);
        }
        if self.is_busy {
            // Let other tasks run: hyper keeps polling while the flow-control window is open.
            tokio::task::yield_now().await;
        }
        let bytes_max = self.watches.bytes_max(FRAME_BYTES);
        let (mut frame, mut got_request) = (Vec::new(), false);
        while self.writer.fill(&mut frame, bytes_max) {
            if let Some((head, events)) = self.fragments.pop_front() {
                self.writer.begin(&head, events.encoded_len(), &mut frame)?;
                self.writer.add(events);
            } else if self.handled < HANDLED_MAX
                && let Some(response) = self.watches.ready()
            {
                self.handled += 1;
                self.write(response, &mut frame).await?;
            } else if frame.is_empty() {
                self.handled = 0;
                got_request = self.wait(&mut frame).await?;
            } else if !(got_request && self.handle_buffered_request().await) {
                break;
            }
        }
        self.is_busy = frame.len() >= bytes_max || self.watches.reads_history();
        Ok(self.watches.counted(frame))
    }

    /// Waits for a client request or a watch response, and handles whichever comes first. Returns
    /// true for a request.
    async fn wait(&mut self, frame: &mut Vec<u8>) -> Result<bool, Status> {
        let accepts_requests = self.requests.is_some() && self.watches.takes_requests();
        tokio::select! {
            request = next_request(&mut self.requests), if accepts_requests => {
                self.take(request?).await;
                Ok(true)
            }
            response = self.watches.next() => {
                self.write(response.map_err(|why| self.end(why))?, frame).await?;
                Ok(false)
            }
        }
    }

    /// Handles a request that has already arrived, so that a burst of requests is answered in one
    /// frame. Returns whether it handled a request.
    async fn handle_buffered_request(&mut self) -> bool {
        let accepts_requests = self.requests.is_some() && self.watches.takes_requests();
        if !accepts_requests || self.handled >= HANDLED_MAX {
            return false;
        }
        self.handled += 1;
        match poll_immediate(next_request(&mut self.requests)).await {
            Some(Ok(request)) => {
                self.take(request).await;
                true
            }
            Some(Err(status)) => {
                self.failure = Some(status);
                false
            }
            None => false,
        }
    }

    /// Handles a watch request. `None` means that the client has closed its request stream.
    async fn take(&mut self, request: Option<pb::WatchRequest>) {
        let Some(request) = request else {
            self.requests = None;
            return;
        };
        match request.request_union {
            Some(RequestUnion::CreateRequest(request)) => {
                // Check the caller anew for each watch, as for a separate call.
                let (caller, request) = (self.caller.clone(), create(request));
                let watches = &mut self.watches;
                self.context.server.create_watch(&caller, watches, request).await;
            }
            Some(RequestUnion::CancelRequest(request)) => self.watches.cancel(request.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => {
                let gate = self.context.server.handle().store_gate();
                gate.when_open(|| self.watches.request_progress()).await;
            }
            // Ignore a request that is empty, or of a kind from a later protocol version.
            None => {}
        }
        // Yield to other tasks at intervals, since thousands of requests may be buffered.
        tokio::task::coop::consume_budget().await;
    }

    /// Begins to write a response.
    async fn write(&mut self, response: WatchResponse, frame: &mut Vec<u8>) -> Result<(), Status> {
        let WatchResponse::Events { id, revision, term, events, prev_kv, fragment, more } =
            response
        else {
            let head = self.head(&response);
            return self.writer.begin(&head, 0, frame);
        };
        let events = Events::new(events, prev_kv);
        if std::mem::replace(&mut self.within_message, more && !fragment) {
            self.writer.add(events);
            return Ok(());
        }
        let header = Some(self.context.header(revision, term));
        let head = pb::WatchResponse { header, watch_id: id, ..pb::WatchResponse::default() };
        if fragment {
            let part_bytes_max = self.context.server.handle().limits().request_bytes_max;
            let parts = events.split(part_bytes_max);
            let last = parts.len() - 1;
            self.fragments = parts
                .into_iter()
                .enumerate()
                .map(|(place, events)| {
                    let fragment = more || place < last;
                    (pb::WatchResponse { fragment, ..head.clone() }, events)
                })
                .collect();
            return Ok(());
        }
        let events_len = if more {
            self.watches.measure(event_len).await.map_err(|why| self.end(why))?
        } else {
            events.encoded_len()
        };
        self.writer.begin(&head, events_len, frame)?;
        self.writer.add(events);
        Ok(())
    }

    /// Converts the error that ends the stream to a status. `HistoryLost` is also counted and
    /// logged as a stalled call.
    fn end(&self, why: Error) -> Status {
        if why == Error::HistoryLost {
            self.traffic.report_stalled_call("history was compacted while a watch read it");
        }
        to_status(why)
    }

    /// Converts `response` to its protobuf message, leaving out the events.
    fn head(&self, response: &WatchResponse) -> pb::WatchResponse {
        let header = |revision| Some(self.context.header_now(revision));
        let blank = pb::WatchResponse::default();
        match *response {
            WatchResponse::Created { id, revision } => {
                pb::WatchResponse { header: header(revision), watch_id: id, created: true, ..blank }
            }
            WatchResponse::Rejected { revision, reason } => pb::WatchResponse {
                header: header(revision),
                watch_id: NO_WATCH,
                created: true,
                canceled: true,
                cancel_reason: reason.to_owned(),
                ..blank
            },
            WatchResponse::Denied { id, revision, why } => pb::WatchResponse {
                header: header(revision),
                watch_id: id.unwrap_or(NO_WATCH),
                created: id.is_none(),
                canceled: true,
                cancel_reason: reason(&to_status(why)),
                ..blank
            },
            WatchResponse::Canceled { id, revision, compact_revision } => pb::WatchResponse {
                header: header(revision),
                watch_id: id,
                canceled: true,
                compact_revision,
                ..blank
            },
            WatchResponse::Progress { id, revision }
            | WatchResponse::Events { id, revision, .. } => {
                pb::WatchResponse { header: header(revision), watch_id: id, ..blank }
            }
        }
    }
}

/// Formats a status as grpc-go does. Clients match this text to decide whether to log in again.
fn reason(status: &Status) -> String {
    format!("rpc error: code = {:?} desc = {}", status.code(), status.message())
}

async fn next_request(
    requests: &mut Option<Streaming<pb::WatchRequest>>,
) -> Result<Option<pb::WatchRequest>, Status> {
    match requests {
        Some(requests) => requests.message().await,
        None => std::future::pending().await,
    }
}

fn create(request: pb::WatchCreateRequest) -> WatchRequest {
    let wants = |filter: FilterType| !request.filters.contains(&(filter as i32));
    let kinds = Kinds { put: wants(FilterType::Noput), delete: wants(FilterType::Nodelete) };
    WatchRequest {
        keys: KeySet::new(request.key, request.range_end),
        start_revision: request.start_revision,
        id: (request.watch_id != 0).then_some(request.watch_id),
        prev_kv: request.prev_kv,
        kinds,
        progress_notify: request.progress_notify,
        fragment: request.fragment,
    }
}
