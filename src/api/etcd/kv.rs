//! `etcdserverpb.KV`: reads and writes of keys.

use futures_util::stream;
use tonic::Status;
use tonic::body::Body;

use crate::api::pipeline::response_body::{large, small, streamed};
use crate::handlers::{Consistency, Outcome, RangeChunk};
use crate::kv;
use crate::proto::etcdserverpb as pb;

use super::context::{Call, decode};
use super::encode::Parts;
use super::error::to_status;
use super::{convert, txn_ops};

fn consistency(serializable: bool) -> Consistency {
    if serializable { Consistency::Serializable } else { Consistency::Linearizable }
}

pub(crate) async fn range(call: Call, body: Body) -> Result<Body, Status> {
    let request: pb::RangeRequest = call.receive(body).await?;
    let (server, consistency) = (&call.context.server, consistency(request.serializable));
    let outcome = server.range(&call.caller, convert::range(request)?, consistency).await;
    let Outcome { response, term, reservation } = outcome.map_err(to_status)?;
    let header = call.context.header(response.revision, term);
    match reservation {
        None => Ok(small(&convert::range_response(header, response.listed()))),
        Some(held) => large(call.recipient(), held, Parts::range(header, response).await),
    }
}

pub(crate) async fn put(call: Call, body: Body) -> Result<Body, Status> {
    let server = &call.context.server;
    let request = convert::put(call.receive(body).await?);
    let outcome = server.put(&call.caller, request).await;
    let Outcome { response, term, reservation } = outcome.map_err(to_status)?;
    let header = call.context.header(response.revision, term);
    match reservation {
        None => Ok(small(&convert::put_response(header, response))),
        Some(held) => large(call.recipient(), held, Parts::put(header, response)),
    }
}

pub(crate) async fn delete_range(call: Call, body: Body) -> Result<Body, Status> {
    let request = convert::delete_range(call.receive(body).await?);
    let server = &call.context.server;
    let outcome = server.delete_range(&call.caller, request).await;
    let Outcome { response, term, reservation } = outcome.map_err(to_status)?;
    let header = call.context.header(response.revision, term);
    match reservation {
        None => Ok(small(&convert::delete_range_response(header, response.listed()))),
        Some(held) => large(call.recipient(), held, Parts::delete_range(header, response).await),
    }
}

pub(crate) async fn txn(call: Call, body: Body) -> Result<Body, Status> {
    let bytes = call.receive_bytes(body).await?;
    txn_ops::check(&bytes)?;
    let server = &call.context.server;
    let request = decode(bytes)?;
    let consistency = consistency(convert::is_serializable(&request));
    let outcome = server.txn(&call.caller, convert::txn(request)?, consistency).await;
    let Outcome { response, term, reservation } = outcome.map_err(to_status)?;
    let header = call.context.header(response.revision, term);
    match reservation {
        None => Ok(small(&convert::txn_response(header, response.listed()))),
        Some(held) => large(call.recipient(), held, Parts::txn(header, response).await),
    }
}

pub(crate) async fn compact(call: Call, body: Body) -> Result<Body, Status> {
    let pb::CompactionRequest { revision, physical } = call.receive(body).await?;
    let request = kv::CompactionRequest { revision };
    let outcome = call.context.server.compact(&call.caller, request, physical).await;
    let Outcome { response, term, .. } = outcome.map_err(to_status)?;
    let header = Some(call.context.header(response.revision, term));
    Ok(small(&pb::CompactionResponse { header }))
}

/// Streams a range in chunks, as etcd 3.7 does. Only the last chunk has a header and the totals.
pub(crate) async fn range_stream(call: Call, body: Body) -> Result<Body, Status> {
    let request: pb::RangeRequest = call.receive(body).await?;
    let (server, consistency) = (&call.context.server, consistency(request.serializable));
    let chunks = server.range_stream(&call.caller, convert::range(request)?, consistency).await;
    let state = (chunks.map_err(to_status)?, call.context.clone());
    let messages = stream::try_unfold(state, |(mut chunks, context)| async move {
        let chunk = chunks.next().await.map_err(to_status)?;
        let Some(RangeChunk { response, last, term, reservation }) = chunk else { return Ok(None) };
        let mut head = pb::RangeResponse::default();
        if last {
            head.header = Some(context.header(response.revision, term));
            head.more = response.more;
            head.count = response.count;
        }
        let parts = Parts::range_chunk(&head, response.kvs).await;
        Ok(Some(((parts, reservation), (chunks, context))))
    });
    Ok(streamed(call.recipient(), messages))
}
