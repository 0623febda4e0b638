//! The context of a handler: the store's operations, the caller, and the request's messages.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderValue};
use http_body_util::BodyExt;
use prost::Message;
use tonic::body::Body;
use tonic::codec::BufferSettings;
use tonic::{Request, Status, Streaming};
use tonic_prost::ProstCodec;

use crate::api::pipeline::response_body::Recipient;
use crate::handlers::{Caller, ConnectionId, Credentials, Server};
use crate::kv::Access;
use crate::net::listener::{ClientConnection, Traffic};
use crate::proto::etcdserverpb::ResponseHeader;
use crate::proto::frame;
use crate::raft::Term;
use crate::telemetry::stages::{self, Stage};

use super::error::to_status;

/// The initial size of a stream's buffer. There may be many thousand streams, and most are idle.
const BUFFER_BYTES: usize = 256;

/// The extra bytes that an encoded request may have beyond `request_bytes_max`.
const ENVELOPE_BYTES_MAX: usize = 512 << 10;

/// Takes a request body and returns the response body.
pub(crate) type Handler = fn(Call, Body) -> BoxFuture<'static, Result<Body, Status>>;

/// Passes the user name of a login from the handler to the audit log. The name is in the request
/// message, which only the handler decodes.
#[derive(Clone, Default)]
pub(crate) struct Login(Arc<OnceLock<String>>);

impl Login {
    pub(super) fn note(&self, name: &str) {
        self.0.get_or_init(|| name.to_owned());
    }

    pub(crate) fn name(&self) -> Option<&str> {
        self.0.get().map(String::as_str)
    }
}

/// One call of a [`Handler`].
pub(crate) struct Call {
    pub(super) context: Arc<Context>,
    pub(super) caller: Caller,
    /// Whether the client asked for its stream to end when the member has no leader.
    pub(super) requires_leader: bool,
    pub(super) traffic: Traffic,
    pub(super) client: Option<IpAddr>,
    /// The slot in which a login handler stores the user name. `None` unless the call is audited.
    pub(super) login: Option<Login>,
}

impl Call {
    pub(crate) fn new(
        context: Arc<Context>,
        request: &http::Request<Body>,
        connection: Option<&ClientConnection>,
        requires_leader: bool,
    ) -> Self {
        Self {
            context,
            caller: caller_of(request.headers(), connection),
            requires_leader,
            traffic: traffic_of(connection),
            client: connection.and_then(ClientConnection::address).map(|address| address.ip()),
            login: request.extensions().get().cloned(),
        }
    }

    pub(super) fn recipient(&self) -> Recipient<'_> {
        Recipient { memory: self.context.server.response_memory(), traffic: &self.traffic }
    }

    /// Returns the encoded message of a unary request. Reading one frame is enough, because
    /// `request_body` and the gateway deliver the whole message at once.
    pub(super) async fn receive_bytes(&self, mut body: Body) -> Result<Bytes, Status> {
        let data = body.frame().await.transpose()?.and_then(|frame| frame.into_data().ok());
        frame::payload(data.unwrap_or_default(), self.context.decode_bytes_max)
    }

    pub(super) async fn receive<M: Message + Default>(&self, body: Body) -> Result<M, Status> {
        decode(self.receive_bytes(body).await?)
    }

    pub(super) fn receive_stream<M: Message + Default + 'static>(
        &self,
        body: Body,
    ) -> Streaming<M> {
        let decoder = ProstCodec::<(), M>::raw_decoder(BufferSettings::new(BUFFER_BYTES, 0));
        Streaming::new_request(decoder, body, None, Some(self.context.decode_bytes_max))
    }
}

pub(crate) fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    let message = M::decode(bytes).map_err(|error| Status::internal(error.to_string()))?;
    stages::enter(Stage::Other);
    Ok(message)
}

/// Gives handlers access to the node.
#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) server: Server,
    cluster_id: u64,
    member_id: u64,
    decode_bytes_max: usize,
}

impl Context {
    pub(crate) fn new(server: Server) -> Self {
        let status = server.handle().status();
        let (cluster_id, member_id) = (status.cluster_id, status.node_id.get());
        let decode_bytes_max = server.handle().limits().request_bytes_max + ENVELOPE_BYTES_MAX;
        Self { server, cluster_id, member_id, decode_bytes_max }
    }

    /// Maximum size of a request that is decoded. It exceeds the request limit, so that a slightly
    /// oversized request gets etcd's "request is too large" instead of gRPC's size error.
    pub(crate) fn decode_bytes_max(&self) -> usize {
        self.decode_bytes_max
    }

    /// Refuses a call if its user does not have the permission for it.
    pub(crate) async fn authorize<T>(
        &self,
        request: &Request<T>,
        access: Access<'_>,
    ) -> Result<(), Status> {
        // Extract the caller before the `await`, since the request may not be `Sync`.
        let caller = caller(request);
        self.server.authorize(&caller, access).await.map(drop).map_err(to_status)
    }

    /// The header of a response at `revision`, in `term`.
    pub(crate) fn header(&self, revision: i64, term: Term) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.cluster_id,
            member_id: self.member_id,
            revision,
            raft_term: term.0,
        }
    }

    /// The header of a response at `revision`, in the present term.
    pub(super) fn header_now(&self, revision: i64) -> ResponseHeader {
        self.header(revision, self.server.handle().status().term)
    }
}

pub(crate) fn traffic_of(connection: Option<&ClientConnection>) -> Traffic {
    connection.map_or_default(|known| known.traffic.clone())
}

/// Identifies the caller of a request that one of tonic's generated servers has decoded.
pub(super) fn caller<T>(request: &Request<T>) -> Caller {
    caller_of(request.metadata().as_ref(), request.extensions().get())
}

pub(crate) fn token_of(metadata: &HeaderMap) -> Option<&HeaderValue> {
    metadata.get("token").or_else(|| metadata.get("authorization"))
}

/// Identifies the caller by its token or, without a token, by its verified certificate. As in etcd,
/// even an invalid token takes precedence over the certificate.
pub(crate) fn caller_of(metadata: &HeaderMap, connection: Option<&ClientConnection>) -> Caller {
    let certificate = connection.and_then(ClientConnection::certificate_name);
    let credentials = match (token_of(metadata), certificate) {
        (Some(token), _) => {
            // A value that is not text becomes an empty token, which is refused.
            let token = token.to_str().unwrap_or_default();
            Credentials::Token(token.strip_prefix("Bearer ").unwrap_or(token).into())
        }
        (None, Some(name)) => Credentials::Certificate(name),
        (None, None) => Credentials::None,
    };
    Caller::new(connection.map(|known| ConnectionId(known.id())), credentials)
}
