//! Watch streams.

use std::time::Duration;

use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::watch_client::WatchClient;
use raft_node::proto::etcdserverpb::watch_request::RequestUnion;
use tonic::{Status, Streaming};

use crate::Client;

/// A generous timeout: the awaited events take far less.
pub const TIMEOUT: Duration = Duration::from_mins(1);

/// Opens a stream with one watch.
pub async fn open(
    client: &Client,
    create: pb::WatchCreateRequest,
) -> Result<Streaming<pb::WatchResponse>, Status> {
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    // The request stream ends after this request, but the response stream stays open.
    let requests = tokio_stream::iter([request]);
    let stream = WatchClient::new(client.channel()).watch(requests).await?;
    Ok(stream.into_inner())
}

/// A request to watch all keys from `start_revision` on.
pub fn everything(start_revision: i64) -> pb::WatchCreateRequest {
    let (key, range_end) = (vec![0].into(), vec![0].into());
    pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() }
}

/// The status with which the member ends the stream.
pub async fn end(mut stream: Streaming<pb::WatchResponse>) -> Status {
    loop {
        let next = tokio::time::timeout(TIMEOUT, stream.message()).await;
        match next.expect("the member ends the stream") {
            Ok(Some(_)) => {}
            Ok(None) => panic!("the stream ended without an error status"),
            Err(status) => return status,
        }
    }
}
