//! A minimal client for unary and streaming gRPC calls over HTTP/2.
//!
//! The load generator shares the machine with the servers, so its own cost per request limits what
//! it can measure. Compared with tonic's client, this one saves a queue, a task switch and a header
//! map per call: the head of the request is cloned, and the body is one prepared frame. It also
//! tests the protocol independently of tonic.
//!
//! The client deliberately does not support compression.

use bytes::{BufMut as _, Bytes, BytesMut};
use h2::client::SendRequest;
use h2::{RecvStream, SendStream};
use prost::Message;
use raft_node::net::address::HostPort;
use raft_node::net::tls::Dialling;
use std::fmt;
use std::pin::Pin;
use std::str::FromStr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;

/// `KV.Put`.
pub const PUT: &str = "/etcdserverpb.KV/Put";
/// `KV.Range`.
pub const RANGE: &str = "/etcdserverpb.KV/Range";
/// `KV.RangeStream`.
pub const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";
/// `KV.Txn`.
pub const TXN: &str = "/etcdserverpb.KV/Txn";
/// `KV.DeleteRange`.
pub const DELETE_RANGE: &str = "/etcdserverpb.KV/DeleteRange";
/// `Watch.Watch`.
pub const WATCH: &str = "/etcdserverpb.Watch/Watch";
/// `Lease.LeaseGrant`.
pub const LEASE_GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
/// `Lease.LeaseLeases`.
pub const LEASE_LEASES: &str = "/etcdserverpb.Lease/LeaseLeases";
/// `Lease.LeaseKeepAlive`.
pub const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
/// `Maintenance.Status`.
pub const STATUS: &str = "/etcdserverpb.Maintenance/Status";
/// `Maintenance.HashKV`.
pub const HASH_KV: &str = "/etcdserverpb.Maintenance/HashKV";

/// `Cluster.MemberList`.
pub const MEMBER_LIST: &str = "/etcdserverpb.Cluster/MemberList";
/// `Cluster.MemberAdd`.
pub const MEMBER_ADD: &str = "/etcdserverpb.Cluster/MemberAdd";
/// `Cluster.MemberRemove`.
pub const MEMBER_REMOVE: &str = "/etcdserverpb.Cluster/MemberRemove";

/// Timeout of one TCP connection attempt.
const DIAL_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between connection attempts: short, since a failover is measured in milliseconds.
const REDIAL_PAUSE: Duration = Duration::from_millis(10);
/// Flow-control windows large enough that the generator never blocks a server.
const WINDOW_BYTES: u32 = 8 << 20;
/// The gRPC frame head: one byte of flags, four of length.
const FRAME_HEAD_BYTES: usize = 5;

/// The client address of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint(HostPort);

/// The default client address of a single node, and of the first node of the compose file.
pub const ENDPOINT: &str = "127.0.0.1:2379";

/// The default of `--endpoints`.
pub fn default_endpoints() -> &'static str {
    static LIST: OnceLock<Option<String>> = OnceLock::new();
    LIST.get_or_init(|| raft_node::cli::client::variable("ENDPOINTS"))
        .as_deref()
        .unwrap_or(ENDPOINT)
}

impl FromStr for Endpoint {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        raft_node::cli::client::parse_endpoint(text).map(|endpoint| Self(endpoint.address))
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Why a call failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CallError {
    /// Nothing was sent.
    #[error("not connected")]
    NotConnected,
    /// The deadline passed: the outcome is unknown.
    #[error("no answer within {0} ms")]
    Deadline(u128),
    /// The connection broke during the call: the outcome is unknown.
    #[error("connection lost")]
    Broken,
    /// An error status from the server.
    #[error("{message} (code {code})")]
    Status {
        /// The gRPC code.
        code: i32,
        /// The server's text.
        message: String,
    },
    /// The response violates the protocol.
    #[error("malformed answer: {0}")]
    Malformed(&'static str),
}

/// A connection to a member that reconnects whenever it breaks. While it is down, calls fail at
/// once.
pub struct Link {
    endpoint: Endpoint,
    current: Arc<watch::Sender<Option<SendRequest<Bytes>>>>,
    redial: Arc<Notify>,
    task: JoinHandle<()>,
}

impl Link {
    /// Starts connecting.
    pub fn open(endpoint: Endpoint) -> Self {
        let tls = TLS.get().cloned();
        let current = Arc::new(watch::Sender::new(None));
        let redial = Arc::new(Notify::new());
        let task =
            tokio::spawn(keep_connected(endpoint.clone(), tls, current.clone(), redial.clone()));
        Self { endpoint, current, redial, task }
    }

    /// The member's address.
    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Waits until connected.
    pub async fn connected(&self, within: Duration) -> Result<(), CallError> {
        let mut watch = self.current.subscribe();
        match tokio::time::timeout(within, watch.wait_for(Option::is_some)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(CallError::NotConnected),
        }
    }

    /// Drops the connection and reconnects, for a member that no longer responds.
    pub fn give_up(&self) {
        self.redial.notify_one();
    }

    /// Sends one encoded request frame, and returns the response message without the frame header.
    pub async fn call(&self, path: &'static str, frame: Bytes) -> Result<Bytes, CallError> {
        let sender = self.current.borrow().clone().ok_or(CallError::NotConnected)?;
        exchange(sender, head(path), frame).await
    }

    /// Like [`Link::call`], but times out after `deadline`.
    pub async fn call_within(
        &self,
        path: &'static str,
        frame: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, CallError> {
        match tokio::time::timeout(deadline, self.call(path, frame)).await {
            Ok(outcome) => outcome,
            Err(_) => Err(CallError::Deadline(deadline.as_millis())),
        }
    }

    /// Opens a bidirectional stream, and sends `frames` first.
    pub async fn open_stream(
        &self,
        path: &'static str,
        frames: Bytes,
    ) -> Result<Stream, CallError> {
        self.begin_stream(path, frames, false).await
    }

    /// Makes a call that has one request and a stream of responses.
    pub async fn server_stream(
        &self,
        path: &'static str,
        request: &impl Message,
    ) -> Result<Stream, CallError> {
        self.begin_stream(path, encode_frame(request), true).await
    }

    async fn begin_stream(
        &self,
        path: &'static str,
        frames: Bytes,
        ends_requests: bool,
    ) -> Result<Stream, CallError> {
        let broken = |_: h2::Error| CallError::Broken;
        let sender = self.current.borrow().clone().ok_or(CallError::NotConnected)?;
        let mut sender = sender.ready().await.map_err(|_| CallError::NotConnected)?;
        let (answer, mut requests) = sender.send_request(head(path), false).map_err(broken)?;
        requests.send_data(frames, ends_requests).map_err(broken)?;
        let answers = answer.await.map_err(broken)?.into_body();
        Ok(Stream { requests, answers, buffer: BytesMut::new() })
    }

    /// Makes a unary call: encodes `request`, sends it, and decodes the response.
    pub async fn unary<A: Message + Default>(
        &self,
        path: &'static str,
        request: &impl Message,
        deadline: Duration,
    ) -> Result<A, CallError> {
        let answer = self.call_within(path, encode_frame(request), deadline).await?;
        A::decode(answer).map_err(|_| CallError::Malformed("cannot decode the message"))
    }
}

/// An open stream.
pub struct Stream {
    requests: SendStream<Bytes>,
    answers: RecvStream,
    buffer: BytesMut,
}

impl Stream {
    /// Sends more frames.
    pub fn send(&mut self, frames: Bytes) -> Result<(), CallError> {
        self.requests.send_data(frames, false).map_err(|_| CallError::Broken)
    }

    /// The next message; none if the server has ended the call.
    pub async fn next(&mut self) -> Result<Option<Bytes>, CallError> {
        loop {
            if let Some(head) = self.buffer.first_chunk::<FRAME_HEAD_BYTES>() {
                let length = u32::from_be_bytes([head[1], head[2], head[3], head[4]]) as usize;
                if self.buffer.len() >= FRAME_HEAD_BYTES + length {
                    let mut frame = self.buffer.split_to(FRAME_HEAD_BYTES + length);
                    return Ok(Some(frame.split_off(FRAME_HEAD_BYTES).freeze()));
                }
            }
            let Some(chunk) = self.answers.data().await else { return Ok(None) };
            let chunk = chunk.map_err(|_| CallError::Broken)?;
            let _ended_stream_needs_no_window =
                self.answers.flow_control().release_capacity(chunk.len());
            self.buffer.extend_from_slice(&chunk);
        }
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Encodes a message with its gRPC frame head.
pub fn encode_frame(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut frame = BytesMut::with_capacity(FRAME_HEAD_BYTES + length);
    frame.put_u8(0);
    frame.put_u32(u32::try_from(length).expect("requests are far below 4 GiB"));
    message.encode(&mut frame).expect("the buffer grows as needed");
    frame.freeze()
}

async fn keep_connected(
    endpoint: Endpoint,
    tls: Option<Dialling>,
    current: Arc<watch::Sender<Option<SendRequest<Bytes>>>>,
    redial: Arc<Notify>,
) {
    loop {
        let dialled = tokio::time::timeout(DIAL_TIMEOUT, dial(&endpoint, tls.as_ref())).await;
        if let Ok(Some((sender, connection))) = dialled {
            current.send_replace(Some(sender));
            tokio::select! {
                () = connection => {}
                () = redial.notified() => {}
            }
            current.send_replace(None);
        }
        tokio::time::sleep(REDIAL_PAUSE).await;
    }
}

/// The TLS settings for all connections; plain text if unset.
static TLS: OnceLock<Dialling> = OnceLock::new();

/// Enables TLS for all links that [`Link::open`] creates from now on.
pub fn secure(tls: Dialling) {
    assert!(TLS.set(tls).is_ok(), "TLS is configured only once");
}

/// The error of the first failed TLS handshake. It is saved because calls only report "not
/// connected".
static HANDSHAKE_ERROR: OnceLock<String> = OnceLock::new();

/// Returns advice on the TLS flags if TLS may have caused `failure`. A member closes the connection
/// of a client without TLS or without a certificate, which looks the same as a crash.
pub fn tls_advice(failure: &str) -> Option<String> {
    if let Some(error) = HANDSHAKE_ERROR.get() {
        return Some(format!("a TLS handshake failed: {error}; check --cacert, --cert and --key"));
    }
    let advice = match TLS.get() {
        None => "is the member running? If it has TLS, give --cacert, and perhaps --cert and --key",
        Some(_) => "is the member running? If it demands a certificate, check --cert and --key",
    };
    let signs = [CallError::Broken, CallError::NotConnected];
    signs.iter().any(|sign| failure.contains(&sign.to_string())).then(|| advice.to_owned())
}

fn record_handshake_error(error: &std::io::Error) {
    HANDSHAKE_ERROR.get_or_init(|| error.to_string());
}

/// Reads and writes an open connection until it ends.
type Connection = Pin<Box<dyn Future<Output = ()> + Send>>;

async fn dial(
    endpoint: &Endpoint,
    tls: Option<&Dialling>,
) -> Option<(SendRequest<Bytes>, Connection)> {
    let stream = TcpStream::connect(endpoint.0.as_str()).await.ok()?;
    stream.set_nodelay(true).ok()?;
    match tls {
        None => http2_handshake(stream).await,
        Some(tls) => {
            let secured = tls.secure(endpoint.0.host(), None, stream).await;
            http2_handshake(secured.inspect_err(record_handshake_error).ok()?).await
        }
    }
}

async fn http2_handshake(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> Option<(SendRequest<Bytes>, Connection)> {
    let (sender, connection) = h2::client::Builder::new()
        .initial_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .enable_push(false)
        .handshake(stream)
        .await
        .ok()?;
    Some((sender, Box::pin(async move { drop(connection.await) })))
}

async fn exchange(
    sender: SendRequest<Bytes>,
    head: http::Request<()>,
    frame: Bytes,
) -> Result<Bytes, CallError> {
    let broken = |_: h2::Error| CallError::Broken;
    let mut sender = sender.ready().await.map_err(|_| CallError::NotConnected)?;
    let (answer, mut body) = sender.send_request(head, false).map_err(broken)?;
    body.send_data(frame, true).map_err(broken)?;
    let (head, mut stream) = answer.await.map_err(broken)?.into_parts();
    let mut first = Bytes::new();
    let mut rest = BytesMut::new();
    while let Some(chunk) = stream.data().await {
        let chunk = chunk.map_err(broken)?;
        let _ended_stream_needs_no_window = stream.flow_control().release_capacity(chunk.len());
        if first.is_empty() {
            first = chunk;
        } else {
            rest.extend_from_slice(&chunk);
        }
    }
    if !head.status.is_success() {
        return Err(CallError::Malformed("the HTTP status is not 2xx"));
    }
    match stream.trailers().await.map_err(broken)? {
        Some(trailers) => status(&trailers)?,
        None => status(&head.headers)?, // trailers-only: a refusal without a body
    }
    if !rest.is_empty() {
        let mut whole = BytesMut::with_capacity(first.len() + rest.len());
        whole.extend_from_slice(&first);
        whole.extend_from_slice(&rest);
        first = whole.freeze();
    }
    unframe(first)
}

fn unframe(mut frame: Bytes) -> Result<Bytes, CallError> {
    let Some(head) = frame.first_chunk::<FRAME_HEAD_BYTES>().copied() else {
        return Err(CallError::Malformed("the response contains no gRPC message"));
    };
    let body = frame.split_off(FRAME_HEAD_BYTES);
    let length = u32::from_be_bytes([head[1], head[2], head[3], head[4]]) as usize;
    if head[0] != 0 || length != body.len() {
        return Err(CallError::Malformed("the gRPC frame is compressed or truncated"));
    }
    Ok(body)
}

/// Builds the HTTP request head for `path`. All names and values are static, so no text is copied.
fn head(path: &'static str) -> http::Request<()> {
    let mut request = http::Request::new(());
    *request.method_mut() = http::Method::POST;
    *request.version_mut() = http::Version::HTTP_2;
    let mut uri = http::uri::Parts::default();
    uri.scheme = Some(http::uri::Scheme::HTTP);
    uri.authority = Some(http::uri::Authority::from_static("member"));
    uri.path_and_query = Some(http::uri::PathAndQuery::from_static(path));
    *request.uri_mut() = http::Uri::from_parts(uri).expect("scheme, authority and path are given");
    let headers = request.headers_mut();
    let grpc = http::HeaderValue::from_static("application/grpc");
    headers.insert(http::header::CONTENT_TYPE, grpc);
    headers.insert(http::header::TE, http::HeaderValue::from_static("trailers"));
    request
}

fn status(headers: &http::HeaderMap) -> Result<(), CallError> {
    let code = headers.get("grpc-status").ok_or(CallError::Malformed("no grpc-status"))?;
    if code == "0" {
        return Ok(());
    }
    let code = code.to_str().ok().and_then(|text| text.parse().ok());
    let message = headers.get("grpc-message").map_or(&[][..], http::HeaderValue::as_bytes);
    Err(CallError::Status {
        code: code.ok_or(CallError::Malformed("grpc-status is not a number"))?,
        message: percent_encoding::percent_decode(message).decode_utf8_lossy().into_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_accepts_etcdctl_syntax() {
        let plain: Endpoint = "127.0.0.1:2379".parse().unwrap();
        let url: Endpoint = "http://127.0.0.1:2379/".parse().unwrap();
        assert_eq!(plain, url);
        assert_eq!(":2379".parse().as_ref(), Ok(&plain));
        assert_eq!("https://127.0.0.1:2379".parse(), Ok(plain));
        for wrong in ["", "node1", "node1:port", "http://node1/x:1"] {
            assert!(wrong.parse::<Endpoint>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn grpc_status_and_message_are_parsed_from_trailers() {
        let mut headers = http::HeaderMap::new();
        assert!(matches!(status(&headers), Err(CallError::Malformed(_))));
        headers.insert("grpc-status", http::HeaderValue::from_static("0"));
        assert!(status(&headers).is_ok());
        headers.insert("grpc-status", http::HeaderValue::from_static("14"));
        let message = http::HeaderValue::from_static("etcdserver:%20no%20leader 100%");
        headers.insert("grpc-message", message);
        let refusal = status(&headers).unwrap_err();
        assert_eq!(refusal.to_string(), "etcdserver: no leader 100% (code 14)");
    }

    #[test]
    fn grpc_client_rejects_a_truncated_or_empty_frame() {
        let frame = encode_frame(&"abc".to_owned());
        assert_eq!(unframe(frame.clone()).unwrap().len(), frame.len() - FRAME_HEAD_BYTES);
        assert!(unframe(frame.slice(..frame.len() - 1)).is_err());
        assert!(unframe(Bytes::new()).is_err());
    }
}
