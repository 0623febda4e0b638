//! `watchers`: opens watches as background load, while `load` measures the latency of other
//! clients.
//!
//! Events are not decoded, so that this takes little CPU time from the members.

use crate::shared::grpc::{self, CallError, Endpoint, Link};
use crate::shared::output;
use crate::shared::runtime;
use bytes::Bytes;
use clap::Args;
use futures_util::future::try_join_all;
use raft_node::proto::etcdserverpb::watch_request::RequestUnion;
use raft_node::proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use std::cell::Cell;
use std::time::Duration;

/// `watchers`' arguments.
#[derive(Args)]
pub struct WatchersArgs {
    /// Client endpoints of the members
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT,…")]
    #[arg(default_value = crate::shared::grpc::default_endpoints())]
    endpoints: Vec<Endpoint>,
    /// How many streams, with one watch each
    #[arg(long, default_value_t = 1)]
    streams: usize,
    /// Prefix of the watched keys
    #[arg(long, default_value = "load/")]
    prefix: String,
    /// The first revision; 0: the next one
    #[arg(long, default_value_t = 0)]
    revision: i64,
    /// Never read the events
    #[arg(long)]
    unread: bool,
    /// How long to watch
    #[arg(long, default_value_t = 10)]
    duration_s: u64,
}

/// `raft-drill watchers`.
pub fn run(args: &WatchersArgs) -> Result<(), String> {
    runtime::runtime().block_on(async {
        let links = runtime::connect(&args.endpoints, args.endpoints.len()).await?;
        let read_bytes = Cell::new(0);
        let links = links.iter().cycle().take(args.streams);
        let watches = try_join_all(links.map(|link| watch(args, link, &read_bytes)));
        if let Ok(ended) = tokio::time::timeout(Duration::from_secs(args.duration_s), watches).await
        {
            ended.map_err(|failure| failure.to_string())?;
        }
        output::line(&format!("{} bytes of events read", read_bytes.get()));
        Ok(())
    })
}

async fn watch(
    args: &WatchersArgs,
    link: &Link,
    read_bytes: &Cell<usize>,
) -> Result<(), CallError> {
    let create = WatchCreateRequest {
        key: Bytes::from(args.prefix.clone()),
        range_end: [args.prefix.as_bytes(), &[u8::MAX]].concat().into(),
        start_revision: args.revision,
        ..Default::default()
    };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut stream = link.open_stream(grpc::WATCH, grpc::encode_frame(&request)).await?;
    if args.unread {
        return std::future::pending().await;
    }
    while let Some(response) = stream.next().await? {
        read_bytes.set(read_bytes.get() + response.len());
    }
    Err(CallError::Malformed("the member has ended the watch"))
}
