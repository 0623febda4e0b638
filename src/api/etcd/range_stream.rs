//! `RangeStream` (etcd 3.7): a range in chunks. Only the last chunk has a header and the totals.

use futures_util::future::BoxFuture;

use crate::proto::etcdserverpb as pb;
use crate::server::{RangeChunk, RangeStream};

use super::context::Context;
use super::encode::Parts;
use super::error::to_status;
use super::messages::{Collect, NextMessage};

/// The chunks of one range, as messages.
pub(crate) struct Chunks {
    context: Context,
    chunks: RangeStream,
}

impl Chunks {
    pub(crate) fn new(context: Context, chunks: RangeStream) -> Self {
        Self { context, chunks }
    }

    async fn read(&mut self) -> NextMessage {
        let chunk = self.chunks.next().await.map_err(to_status)?;
        let Some(RangeChunk { response, last, term, reservation }) = chunk else {
            return Ok(None);
        };
        let mut head = pb::RangeResponse::default();
        if last {
            head.header = Some(self.context.header(response.revision, term));
            (head.more, head.count) = (response.more, response.count);
        }
        let parts = Parts::range_chunk(&head, response.kvs).await;
        Ok(Some((parts, reservation)))
    }
}

impl Collect for Chunks {
    fn next(&mut self) -> BoxFuture<'_, NextMessage> {
        Box::pin(self.read())
    }
}
