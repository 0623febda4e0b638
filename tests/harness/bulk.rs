//! Writes many keys quickly, and receives large responses without decoding them, which would take
//! CPU time from the members.

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::request_op::Request;
use tokio::net::TcpStream;

use super::Client;

/// The number of keys in one transaction: the most that etcd permits.
const KEYS_PER_TXN: usize = 128;

/// The size of a value of [`fill_large`].
const LARGE_BYTES: usize = 1 << 20;

/// A read of all keys.
pub fn everything() -> pb::RangeRequest {
    let (key, range_end) = ("\0".into(), "\0".into());
    pb::RangeRequest { key, range_end, ..pb::RangeRequest::default() }
}

/// Wraps `request` as an operation of a transaction.
pub fn op(request: Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

/// A transaction operation that writes one key.
pub fn put(key: String, value: Vec<u8>) -> pb::RequestOp {
    op(Request::RequestPut(pb::PutRequest {
        key: key.into(),
        value: value.into(),
        ..pb::PutRequest::default()
    }))
}

/// Writes `count` small keys, many at a time.
pub async fn fill(client: &Client, count: usize) {
    let keys: Vec<usize> = (0..count).collect();
    for keys in keys.chunks(KEYS_PER_TXN) {
        let puts = keys.iter().map(|number| put(format!("key{number:07}"), b"value".to_vec()));
        let txn = pb::TxnRequest { success: puts.collect(), ..pb::TxnRequest::default() };
        client.timely(client.kv().txn(txn)).await.expect("a write");
    }
}

/// Writes `count` keys of 1 MiB each.
pub async fn fill_large(client: &Client, count: usize) {
    for number in 0..count {
        client.put(&format!("large{number}"), vec![b'v'; LARGE_BYTES]).await.expect("a write");
    }
}

/// Reads the whole response to `request`, and returns its size in bytes.
pub async fn read_whole(addr: &str, request: &pb::RangeRequest) -> usize {
    let mut body = ask(addr, request).await;
    let mut received = 0;
    while let Some(data) = body.data().await {
        let data = data.expect("a part of the response");
        received += data.len();
        body.flow_control().release_capacity(data.len()).expect("only received bytes are released");
    }
    received
}

/// Sends `request`, and returns the unread response body.
pub async fn ask(addr: &str, request: &pb::RangeRequest) -> h2::RecvStream {
    let stream = TcpStream::connect(addr).await.expect("the member listens");
    let (mut client, connection) = h2::client::Builder::new()
        .initial_window_size(4 << 20)
        .initial_connection_window_size(4 << 20)
        .handshake::<_, Bytes>(stream)
        .await
        .expect("the HTTP/2 handshake succeeds");
    tokio::spawn(async move { drop(connection.await) });
    let head = ::http::Request::post(format!("http://{addr}/etcdserverpb.KV/Range"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(())
        .expect("a request");
    let (response, mut body) = client.send_request(head, false).expect("a stream");
    let mut framed = BytesMut::new();
    framed.put_u8(0);
    framed.put_u32(u32::try_from(request.encoded_len()).expect("the request is below 4 GiB"));
    request.encode(&mut framed).expect("the buffer grows");
    body.send_data(framed.freeze(), true).expect("the request is sent");
    response.await.expect("an answer").into_body()
}
