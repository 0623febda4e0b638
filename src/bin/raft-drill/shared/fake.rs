//! A fake member with a chosen defect, which the tool must detect. For tests only.
//!
//! It is an HTTP/2 server, so the tests include the client and a real socket.

use crate::shared::grpc::{self, Endpoint};
use bytes::Bytes;
use h2::RecvStream;
use h2::server::SendResponse;
use prost::Message as _;
use raft_node::proto::etcdserverpb::{
    HashKvResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, ResponseHeader,
};
use raft_node::proto::mvccpb::KeyValue;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tokio::net::{TcpListener, TcpStream};

/// The defect of a fake member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// No defect.
    None,
    /// Acknowledges every tenth write without storing it.
    Forgets,
    /// Serves reads from the state of five writes ago.
    ReadsThePast,
    /// Applies every tenth write twice.
    WritesTwice,
    /// Refuses every request with "no leader".
    Refuses,
    /// Closes each connection at its third request.
    HangsUp,
    /// Compacts its history only after the first hash request.
    CompactsLate,
    /// Never compacts its history.
    KeepsHistory,
}

/// The compaction revision of a correct member.
const COMPACTED: i64 = 5;

#[derive(Default)]
struct Store {
    revision: i64,
    kvs: BTreeMap<Bytes, KeyValue>,
    /// The number of hash requests so far.
    hashed: u32,
}

/// Starts a fake member, and returns its endpoint. It serves until the test's runtime ends.
pub async fn member(flaw: Flaw) -> Endpoint {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback has free ports");
    let addr = listener.local_addr().expect("it is bound");
    let store = Arc::new(Mutex::new(Store::default()));
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream, store.clone(), flaw));
        }
    });
    addr.to_string().parse().expect("an address is an endpoint")
}

async fn serve(stream: TcpStream, store: Arc<Mutex<Store>>, flaw: Flaw) {
    let Ok(mut connection) = h2::server::handshake(stream).await else { return };
    let mut requests = 0;
    while let Some(Ok((request, respond))) = connection.accept().await {
        requests += 1;
        if flaw == Flaw::HangsUp && requests == 3 {
            return;
        }
        let path = request.uri().path().to_owned();
        tokio::spawn(answer(path, request.into_body(), respond, store.clone(), flaw));
    }
}

async fn answer(
    path: String,
    mut body: RecvStream,
    mut respond: SendResponse<Bytes>,
    store: Arc<Mutex<Store>>,
    flaw: Flaw,
) {
    let mut frame = Vec::new();
    while let Some(Ok(chunk)) = body.data().await {
        frame.extend_from_slice(&chunk);
    }
    let mut head = http::Response::new(());
    let mut trailers = http::HeaderMap::new();
    if flaw == Flaw::Refuses {
        head.headers_mut().insert("grpc-status", http::HeaderValue::from_static("14"));
        let message = http::HeaderValue::from_static("etcdserver:%20no%20leader");
        head.headers_mut().insert("grpc-message", message);
        let _the_client_may_have_gone = respond.send_response(head, true);
        return;
    }
    let message = &frame[5..];
    let answer = {
        let mut store = store.lock().expect("the lock is not poisoned");
        match path.as_str() {
            grpc::PUT => store.put(PutRequest::decode(message).expect("a put"), flaw),
            grpc::RANGE => store.range(&RangeRequest::decode(message).expect("a range"), flaw),
            grpc::HASH_KV => store.hash(flaw),
            other => panic!("the fake member does not implement {other}"),
        }
    };
    trailers.insert("grpc-status", http::HeaderValue::from_static("0"));
    let Ok(mut stream) = respond.send_response(head, false) else { return };
    let _the_client_may_have_gone =
        stream.send_data(answer, false).and_then(|()| stream.send_trailers(trailers));
}

fn header(revision: i64) -> ResponseHeader {
    ResponseHeader { revision, ..Default::default() }
}

impl Store {
    fn put(&mut self, put: PutRequest, flaw: Flaw) -> Bytes {
        self.revision += 1;
        let tenth = self.revision % 10 == 0;
        if !(tenth && flaw == Flaw::Forgets) {
            let kv = KeyValue {
                key: put.key.clone(),
                value: put.value,
                create_revision: self.revision,
                mod_revision: self.revision,
                version: if tenth && flaw == Flaw::WritesTwice { 2 } else { 1 },
                lease: 0,
            };
            self.kvs.insert(put.key, kv);
        }
        grpc::encode_frame(&PutResponse { header: Some(header(self.revision)), prev_kv: None })
    }

    /// A stand-in for a hash: it depends on the keys and on the uncompacted history.
    fn hash(&mut self, flaw: Flaw) -> Bytes {
        self.hashed += 1;
        let is_late = flaw == Flaw::CompactsLate && self.hashed == 1;
        let has_all = is_late || flaw == Flaw::KeepsHistory;
        let compact_revision = if has_all { 0 } else { COMPACTED };
        let hash = self.kvs.len() as u32 + if has_all { 1000 } else { 0 };
        let header = Some(header(self.revision));
        grpc::encode_frame(&HashKvResponse { header, hash, compact_revision, ..Default::default() })
    }

    fn range(&self, range: &RangeRequest, flaw: Flaw) -> Bytes {
        let revision = self.revision - if flaw == Flaw::ReadsThePast { 5 } else { 0 };
        let end = match &range.range_end[..] {
            b"" => [&range.key[..], b"\0"].concat().into(),
            _ => range.range_end.clone(),
        };
        let limit = usize::try_from(range.limit).expect("no limit is negative");
        let limit = if limit == 0 { usize::MAX } else { limit };
        let visible = self.kvs.range(range.key.clone()..end).map(|(_, kv)| kv);
        let visible: Vec<KeyValue> =
            visible.filter(|kv| kv.mod_revision <= revision).cloned().collect();
        grpc::encode_frame(&RangeResponse {
            header: Some(header(revision)),
            more: visible.len() > limit,
            count: 0, // The tests do not read the count.
            kvs: visible.into_iter().take(limit).collect(),
        })
    }
}
