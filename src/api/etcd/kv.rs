//! `etcdserverpb.KV`: reads and writes of keys.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tonic::body::Body;
use tonic::server::NamedService;
use tonic::{Request, Response, Status};
use tower::Service;

use crate::api::ANSWER_BYTES_MAX;
use crate::api::pipeline::methods::Method;
use crate::api::pipeline::response_body::Handover;
use crate::api::pipeline::unary;
use crate::kv;
use crate::net::listener::client_connection::ClientConnection;
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::kv_server::{Kv, KvServer};
use crate::server::{Caller, Consistency, Outcome};

use super::context::Context;
use super::encode::Parts;
use super::error::to_status;
use super::identity::{caller, caller_of};
use super::range_stream::Chunks;
use super::{convert, txn_ops};

/// Answers the calls of the service. Clones share everything.
#[derive(Clone)]
pub(crate) struct KvCalls {
    service: Arc<KvService>,
    message_bytes_max: usize,
}

impl KvCalls {
    pub(crate) const NAME: &str = KvServer::<KvService>::NAME;

    pub(crate) fn new(context: Context) -> Self {
        let message_bytes_max = context.decode_bytes_max();
        Self { service: Arc::new(KvService { context }), message_bytes_max }
    }

    /// Answers a call of `method` that came in on `connection`. Frequent ones do not pass through
    /// tonic.
    pub(crate) fn answer(
        &self,
        method: &Method,
        request: http::Request<Body>,
        connection: Option<&ClientConnection>,
    ) -> BoxFuture<'static, http::Response<Body>> {
        let (service, max) = (Arc::clone(&self.service), self.message_bytes_max);
        let caller = caller_of(request.headers(), connection);
        let (head, body) = request.into_parts();
        match method.name {
            "Put" => Box::pin(async move {
                unary::serve(body, max, |_| Ok(()), |put| service.put_for(&caller, put)).await
            }),
            "Range" => Box::pin(async move {
                unary::serve(body, max, |_| Ok(()), |range| service.range_for(&caller, range)).await
            }),
            "DeleteRange" => Box::pin(async move {
                let delete = |deletion| service.delete_range_for(&caller, deletion);
                unary::serve(body, max, |_| Ok(()), delete).await
            }),
            "Txn" => Box::pin(async move {
                unary::serve(body, max, txn_ops::check, |txn| service.txn_for(&caller, txn)).await
            }),
            _ => {
                let mut request = http::Request::from_parts(head, body);
                if let Some(connection) = connection {
                    connection.attach_to(&mut request);
                }
                self.answer_by_tonic(request)
            }
        }
    }

    fn answer_by_tonic(
        &self,
        request: http::Request<Body>,
    ) -> BoxFuture<'static, http::Response<Body>> {
        let mut server = KvServer::from_arc(Arc::clone(&self.service))
            .max_decoding_message_size(self.message_bytes_max)
            .max_encoding_message_size(ANSWER_BYTES_MAX);
        let answer = server.call(request);
        Box::pin(async move {
            match answer.await {
                Ok(answer) => answer,
                Err(never) => match never {},
            }
        })
    }
}

/// The implementation of the service.
struct KvService {
    context: Context,
}

fn consistency(serializable: bool) -> Consistency {
    if serializable { Consistency::Serializable } else { Consistency::Linearizable }
}

/// The frequent calls. These take no request of tonic, so that nothing is put into its extensions.
impl KvService {
    async fn range_for(
        &self,
        caller: &Caller,
        request: pb::RangeRequest,
    ) -> Result<Response<pb::RangeResponse>, Status> {
        let consistency = consistency(request.serializable);
        let request = convert::range(request)?;
        let outcome = self.context.server.range(caller, request, consistency).await;
        let Outcome { response, term, reservation } = outcome.map_err(to_status)?;
        let header = self.context.header(response.revision, term);
        match reservation {
            None => Ok(Response::new(convert::range_response(header, response.listed()))),
            Some(reservation) => {
                let parts = Parts::range(header, response).await;
                Handover::response(self.context.server.response_memory(), reservation, parts)
            }
        }
    }

    async fn put_for(
        &self,
        caller: &Caller,
        request: pb::PutRequest,
    ) -> Result<Response<pb::PutResponse>, Status> {
        let request = convert::put(request);
        let outcome = self.context.server.put(caller, request).await;
        let Outcome { response, term, reservation } = outcome.map_err(to_status)?;
        let header = self.context.header(response.revision, term);
        match reservation {
            None => Ok(Response::new(convert::put_response(header, response))),
            Some(reservation) => {
                let parts = Parts::put(header, response);
                Handover::response(self.context.server.response_memory(), reservation, parts)
            }
        }
    }

    async fn delete_range_for(
        &self,
        caller: &Caller,
        request: pb::DeleteRangeRequest,
    ) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        let request = convert::delete_range(request);
        let outcome = self.context.server.delete_range(caller, request).await;
        let Outcome { response, term, reservation } = outcome.map_err(to_status)?;
        let header = self.context.header(response.revision, term);
        match reservation {
            None => Ok(Response::new(convert::delete_range_response(header, response.listed()))),
            Some(reservation) => {
                let parts = Parts::delete_range(header, response).await;
                Handover::response(self.context.server.response_memory(), reservation, parts)
            }
        }
    }

    async fn txn_for(
        &self,
        caller: &Caller,
        request: pb::TxnRequest,
    ) -> Result<Response<pb::TxnResponse>, Status> {
        let consistency = consistency(convert::is_serializable(&request));
        let request = convert::txn(request)?;
        let outcome = self.context.server.txn(caller, request, consistency).await;
        let Outcome { response, term, reservation } = outcome.map_err(to_status)?;
        let header = self.context.header(response.revision, term);
        match reservation {
            None => Ok(Response::new(convert::txn_response(header, response.listed()))),
            Some(reservation) => {
                let parts = Parts::txn(header, response).await;
                Handover::response(self.context.server.response_memory(), reservation, parts)
            }
        }
    }
}

#[tonic::async_trait]
impl Kv for KvService {
    /// Always empty: `multiplex` replaces the body of the response by one with the messages.
    type RangeStreamStream = tokio_stream::Empty<Result<pb::RangeStreamResponse, Status>>;

    async fn range(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<pb::RangeResponse>, Status> {
        self.range_for(&caller(&request), request.into_inner()).await
    }

    async fn put(
        &self,
        request: Request<pb::PutRequest>,
    ) -> Result<Response<pb::PutResponse>, Status> {
        self.put_for(&caller(&request), request.into_inner()).await
    }

    async fn delete_range(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        self.delete_range_for(&caller(&request), request.into_inner()).await
    }

    async fn txn(
        &self,
        request: Request<pb::TxnRequest>,
    ) -> Result<Response<pb::TxnResponse>, Status> {
        self.txn_for(&caller(&request), request.into_inner()).await
    }

    async fn compact(
        &self,
        request: Request<pb::CompactionRequest>,
    ) -> Result<Response<pb::CompactionResponse>, Status> {
        let caller = caller(&request);
        let pb::CompactionRequest { revision, physical } = request.into_inner();
        let request = kv::CompactionRequest { revision };
        let outcome = self.context.server.compact(&caller, request, physical).await;
        let Outcome { response, term, .. } = outcome.map_err(to_status)?;
        let header = Some(self.context.header(response.revision, term));
        Ok(Response::new(pb::CompactionResponse { header }))
    }

    async fn range_stream(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        let caller = caller(&request);
        let request = request.into_inner();
        let consistency = consistency(request.serializable);
        let request = convert::range(request)?;
        let chunks = self.context.server.range_stream(&caller, request, consistency).await;
        let chunks = chunks.map_err(to_status)?;
        let (memory, context) = (self.context.server.response_memory(), self.context.clone());
        let messages = Box::new(Chunks::new(context, chunks));
        Ok(Handover::streaming(memory, messages, tokio_stream::empty()))
    }
}
