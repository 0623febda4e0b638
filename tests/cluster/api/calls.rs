//! Tests of unusual calls of other clients: cancelled, limited in time, compressed, with much
//! metadata, or with an authority that HTTP/2 does not allow.

use bytes::Bytes;
use h2::client::{ResponseFuture, SendRequest};
use h2::{Reason, SendStream};
use harness::{Client, Cluster, Options, TIMEOUT};
use http::{HeaderMap, HeaderValue, Request};
use prost::Message;
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::v3lockpb::LockRequest;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::codec::CompressionEncoding;
use tonic::{Code, Status};

/// Encodes a message with its gRPC frame header.
pub fn framed(request: &impl Message) -> Bytes {
    let message = request.encode_to_vec();
    let len = u32::try_from(message.len()).expect("short");
    [&[0], &len.to_be_bytes()[..], &message].concat().into()
}

fn put(key: &str) -> Bytes {
    framed(&pb::PutRequest { key: key.to_owned().into(), ..pb::PutRequest::default() })
}

/// A raw HTTP/2 connection to a member.
pub struct Connection(SendRequest<Bytes>);

impl Connection {
    pub async fn open(addr: &str) -> Self {
        let stream = TcpStream::connect(addr).await.expect("connect");
        stream.set_nodelay(true).expect("a socket");
        // Lift the h2 client's limits, so that only the member can close the connection. By
        // default, h2 closes it after a thousand responses to cancelled calls.
        let mut builder = h2::client::Builder::new();
        builder.initial_connection_window_size(1 << 30);
        builder.data_frame_budget(usize::MAX >> 1).max_local_error_reset_streams(None);
        let (requests, connection) = builder.handshake(stream).await.expect("HTTP/2");
        tokio::spawn(connection);
        Self(requests)
    }

    fn head(path: &str) -> Request<()> {
        Request::post(format!("http://member{path}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())
            .expect("a request")
    }

    /// Sends a put over this connection, and returns its status code.
    pub async fn put(&self, key: &str) -> Result<Code, h2::Error> {
        let status = self.call(Self::head("/etcdserverpb.KV/Put"), put(key)).await?;
        Ok(grpc_status(&status))
    }

    /// Opens a stream of messages.
    pub async fn stream(&self, path: &str) -> (ResponseFuture, SendStream<Bytes>) {
        let mut requests = self.0.clone().ready().await.expect("the connection is open");
        requests.send_request(Self::head(path), false).expect("a stream")
    }

    /// Makes a call, and returns the headers that contain its status.
    async fn call(&self, head: Request<()>, message: Bytes) -> Result<HeaderMap, h2::Error> {
        let mut requests = self.0.clone().ready().await?;
        let (answer, mut body) = requests.send_request(head, false)?;
        // Ignore a send error, which occurs if the member has already responded.
        let _ = body.send_data(message, true);
        let answer = answer.await?;
        let head = answer.headers().clone();
        let mut answer = answer.into_body();
        while let Some(data) = answer.data().await {
            let bytes = data?.len();
            answer.flow_control().release_capacity(bytes)?;
        }
        Ok(answer.trailers().await?.unwrap_or(head))
    }

    /// Makes `count` calls and cancels each as soon as it is sent.
    async fn send_and_cancel(&self, count: usize) {
        /// The batch size, which is below the limit of concurrent streams per connection.
        const AT_ONCE: usize = 500;
        let mut left = count;
        while left > 0 {
            let mut calls = Vec::new();
            for _ in 0..left.min(AT_ONCE) {
                let mut requests = self.0.clone().ready().await.expect("the connection is open");
                let head = Self::head("/etcdserverpb.KV/Put");
                let (answer, mut body) = requests.send_request(head, false).expect("a call");
                body.send_data(put("given up"), true).expect("a body");
                calls.push((answer, body));
            }
            // Yield, so that the connection's task sends the calls before they are cancelled.
            for _ in 0..100 {
                tokio::task::yield_now().await;
            }
            left -= calls.len();
            for (_, body) in &mut calls {
                body.send_reset(Reason::CANCEL);
            }
        }
    }
}

fn grpc_status(headers: &HeaderMap) -> Code {
    headers.get("grpc-status").map_or(Code::Unknown, |status| Code::from_bytes(status.as_bytes()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancelled_calls_keep_the_connection_usable() {
    let mut cluster = Cluster::start(Options::single()).await;
    let addr = cluster.member(1).client_addr.clone();
    let connection = Connection::open(&addr).await;
    assert_eq!(connection.put("before").await.expect("an answer"), Code::Ok);
    for count in [300, 10_000] {
        // The calls queue up while the member is frozen, so it sees them and their resets at once.
        cluster.member(1).freeze();
        connection.send_and_cancel(300).await;
        cluster.member(1).thaw();
        connection.send_and_cancel(count).await;
        let after = tokio::time::timeout(TIMEOUT, connection.put("after")).await;
        assert_eq!(after.expect("an answer in time").expect("the same connection"), Code::Ok);
    }
    cluster.member(1).assert_runs();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_port_keeps_a_connection_open_after_many_cancelled_calls() {
    let mut cluster = Cluster::start(Options::single()).await;
    let connection = Connection::open(&cluster.member(1).peer_addr.clone()).await;
    connection.put("before").await.expect("an answer");
    cluster.member(1).freeze();
    connection.send_and_cancel(200).await;
    cluster.member(1).thaw();
    connection.put("after").await.expect("the same connection");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocked_grpc_call_fails_with_deadline_exceeded_at_the_clients_timeout() {
    let mut cluster = Cluster::start(Options::single()).await;
    let connection = Connection::open(&cluster.member(1).client_addr.clone()).await;
    let head = || Connection::head("/v3lockpb.Lock/Lock");
    let lock = || framed(&LockRequest { name: Bytes::from_static(b"m"), lease: 0 });
    let locked = connection.call(head(), lock()).await.expect("an answer");
    assert_eq!(grpc_status(&locked), Code::Ok);
    let mut limited = head();
    limited.headers_mut().insert("grpc-timeout", HeaderValue::from_static("100m"));
    let waited = tokio::time::timeout(TIMEOUT, connection.call(limited, lock())).await;
    let ended = waited.expect("an answer in time").expect("the connection is open");
    let status = Status::from_header_map(&ended).expect("a status");
    let expected = (Code::DeadlineExceeded, "context deadline exceeded");
    assert_eq!((status.code(), status.message()), expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compressed_requests_are_served_up_to_the_limit() {
    let cluster = Cluster::start(Options::single()).await;
    let client = cluster.client(1);
    let mut kv = client.kv().send_compressed(CompressionEncoding::Gzip);
    let put = |bytes: usize| pb::PutRequest {
        key: Bytes::from_static(b"k"),
        value: vec![b'v'; bytes].into(),
        ..pb::PutRequest::default()
    };
    client.timely(kv.put(put(1000))).await.expect("a write");
    assert_eq!(client.value("k").await.expect("a read"), Some(vec![b'v'; 1000]));
    // The limit applies after decompression: this request is small on the wire.
    let bomb = client.timely(kv.put(put(64 << 20))).await.expect_err("too large");
    assert_eq!(bomb.code(), Code::ResourceExhausted, "{bomb}");
    client.timely(kv.put(put(1000))).await.expect("a write");
}

fn with_metadata(bytes: usize) -> tonic::Request<pb::RangeRequest> {
    let request = pb::RangeRequest { key: Bytes::from_static(b"k"), ..pb::RangeRequest::default() };
    let mut request = tonic::Request::new(request);
    let value = "x".repeat(bytes).parse().expect("metadata");
    request.metadata_mut().insert("token", value);
    request
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_metadata_is_refused_with_resource_exhausted() {
    let cluster = Cluster::start(Options::single()).await;
    let client: &Client = cluster.client(1);
    let mut kv = client.kv();
    for bytes in [100, 16 << 10, 24 << 10] {
        client.timely(kv.range(with_metadata(bytes))).await.expect("a read");
    }
    for bytes in [40 << 10, 70 << 10, 500 << 10] {
        let refused = client.timely(kv.range(with_metadata(bytes))).await.expect_err("too much");
        assert_eq!(refused.code(), Code::ResourceExhausted, "{bytes}: {refused}");
    }
    client.timely(kv.range(with_metadata(100))).await.expect("a read");
}

const GOAWAY: u8 = 7;

/// Encodes an HTTP/2 frame.
fn frame(kind: u8, flags: u8, stream: u32, body: &[u8]) -> Vec<u8> {
    let len = u32::try_from(body.len()).expect("short").to_be_bytes();
    [&len[1..], &[kind, flags], &stream.to_be_bytes(), body].concat()
}

/// An HPACK field that is added to the dynamic table, with an indexed name and a literal value.
fn field(index: u8, value: &[u8]) -> Vec<u8> {
    [&[0x40 | index, u8::try_from(value.len()).expect("short")], value].concat()
}

/// The types of the frames received until stream `stream` ends.
async fn answered(connection: &mut TcpStream, stream: u32) -> Vec<u8> {
    let mut kinds = Vec::new();
    loop {
        let mut head = [0; 9];
        connection.read_exact(&mut head).await.expect("a frame");
        let len = usize::from(head[0]) << 16 | usize::from(head[1]) << 8 | usize::from(head[2]);
        connection.read_exact(&mut vec![0; len]).await.expect("its body");
        let [kind, flags] = [head[3], head[4]];
        let of = u32::from_be_bytes([head[5], head[6], head[7], head[8]]);
        if of != stream && kind != GOAWAY {
            continue;
        }
        kinds.push(kind);
        let is_end = kind <= 1 && flags & 1 == 1;
        if is_end || kind > 1 {
            return kinds;
        }
    }
}

/// An invalid `:authority` header must be accepted, because real clients send one: Go clients up to
/// 3.5.0, and gRPC's C core if it is given a list of addresses.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_and_peer_ports_accept_any_http2_authority_header() {
    const HEADERS: u8 = 1;
    const DATA: u8 = 0;
    let mut cluster = Cluster::start(Options::single()).await;
    let member = cluster.member(1);
    for addr in [&member.client_addr, &member.peer_addr] {
        let mut connection = TcpStream::connect(addr).await.expect("connect");
        connection.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.expect("send");
        connection.write_all(&frame(4, 0, 0, &[])).await.expect("send");
        let mut streams = (1..).step_by(2);
        for authority in ["a:1", "http://a:1", "a:1,b:2", "#initially=[a:1]", "", "é {}", "b:2"] {
            let fields = [
                vec![0x83, 0x86],
                field(4, b"/grpc.health.v1.Health/Check"),
                field(1, authority.as_bytes()),
                field(31, b"application/grpc"),
            ];
            // The second request refers to every header by its HPACK index.
            let again = vec![0x83, 0x86, 0xc0, 0xbf, 0xbe];
            for (block, stream) in [fields.concat(), again].into_iter().zip(&mut streams) {
                let frames = [
                    frame(HEADERS, 4, stream, &block),
                    // Send empty DATA frames too. The member must tolerate more than h2's default
                    // limit of 100 per connection.
                    frame(DATA, 0, stream, &[]).repeat(20),
                    frame(DATA, 1, stream, &framed(&())),
                ];
                connection.write_all(&frames.concat()).await.expect("send");
                let answer = tokio::time::timeout(TIMEOUT, answered(&mut connection, stream));
                let kinds = answer.await.expect("an answer in time");
                assert_eq!(kinds, [HEADERS, DATA, HEADERS], "{authority:?}, stream {stream}");
            }
        }
    }
}

/// The client reads no response, so the member stops reading its requests.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_applies_backpressure_to_unread_streams_without_closing_the_connection() {
    let mut cluster = Cluster::start(Options::single()).await;
    let connection = Connection::open(&cluster.member(1).client_addr.clone()).await;
    let mut streams = Vec::new();
    for _ in 0..2 {
        streams.push(connection.stream("/etcdserverpb.Lease/LeaseKeepAlive").await);
    }
    // The frames of the two streams alternate, so the member cannot coalesce them.
    let message = framed(&pb::LeaseKeepAliveRequest { id: i64::MAX });
    let count = (512 << 10) / message.len();
    for _ in 0..count {
        for (_, requests) in &mut streams {
            requests.send_data(message.clone(), false).expect("the stream is open");
        }
    }
    for _ in 0..100 {
        assert_eq!(connection.put("beside").await.expect("the same connection"), Code::Ok);
    }
    for (responses, mut requests) in streams {
        requests.send_data(Bytes::new(), true).expect("the stream is open");
        let mut responses = responses.await.expect("a response").into_body();
        assert_eq!(messages::<pb::LeaseKeepAliveResponse>(&mut responses).await.len(), count);
    }
}

/// All messages of a response, which must end successfully.
pub async fn messages<M: Message + Default>(body: &mut h2::RecvStream) -> Vec<M> {
    let mut bytes = Vec::new();
    while let Some(data) = tokio::time::timeout(TIMEOUT, body.data()).await.expect("in time") {
        let data = data.expect("the stream is open");
        body.flow_control().release_capacity(data.len()).expect("it was received");
        bytes.extend(data);
    }
    let trailers = body.trailers().await.expect("an end").expect("a status");
    assert_eq!(grpc_status(&trailers), Code::Ok, "{trailers:?}");
    let (mut rest, mut messages) = (&bytes[..], Vec::new());
    while let Some(([_, length @ ..], after)) = rest.split_first_chunk::<5>() {
        let (message, after) = after.split_at(u32::from_be_bytes(*length) as usize);
        messages.push(M::decode(message).expect("a message"));
        rest = after;
    }
    messages
}
