//! Tests of the JSON conversion, and of the gateway in front of scripted gRPC services.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::{Request, StatusCode, header};
use http_body::Frame;
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, SerializeOptions};
use tonic::Status;
use tower::ServiceExt;

use super::json::Writer;
use super::request::{self, Objects};
use super::router;
use super::routes::Routes;
use crate::proto::{CLIENT_DESCRIPTORS, etcdserverpb as pb, mvccpb};

const BYTES_MAX: usize = 1 << 20;

#[test]
fn gateway_has_a_route_for_every_json_path_of_etcd() {
    let listed = include_str!("paths.txt");
    let listed: BTreeSet<&str> = listed.split_whitespace().collect();
    let routes = Routes::from_descriptors();
    let found: BTreeSet<&str> = routes.paths().collect();
    assert_eq!(found, listed);
}

fn framed(message: &impl Message) -> Vec<u8> {
    let bytes = message.encode_to_vec();
    let length = u32::try_from(bytes.len()).expect("short");
    [&[0][..], &length.to_be_bytes(), &bytes].concat()
}

fn key_value(value: &str) -> mvccpb::KeyValue {
    mvccpb::KeyValue {
        key: "k\u{0}".into(),
        value: value.to_owned().into(),
        create_revision: 7,
        mod_revision: i64::MAX,
        version: 3,
        lease: -5,
    }
}

/// Converts `message` to JSON piece by piece, and asserts that the piece size has no effect.
fn written(name: &str, message: &impl Message, lines: bool) -> String {
    let pool = DescriptorPool::decode(CLIENT_DESCRIPTORS).expect("compiled in");
    let descriptor = pool.get_message_by_name(name).expect("a message");
    let bytes = framed(message);
    let mut texts = BTreeSet::new();
    for piece in 1..=bytes.len() {
        let mut writer = Writer::new(descriptor.clone(), lines);
        let mut json = Vec::new();
        for piece in bytes.chunks(piece) {
            writer.write(piece, &mut json).expect("well-formed");
        }
        // The writer must finish the last message without waiting for further bytes.
        assert!(writer.is_between_messages(), "in pieces of {piece}");
        texts.insert(String::from_utf8(json).expect("text"));
    }
    assert_eq!(texts.len(), 1, "{texts:?}");
    texts.pop_first().expect("one")
}

/// `message` as `prost_reflect` serializes it.
fn by_library(name: &str, message: &impl Message) -> serde_json::Value {
    let pool = DescriptorPool::decode(CLIENT_DESCRIPTORS).expect("compiled in");
    let descriptor = pool.get_message_by_name(name).expect("a message");
    let bytes = message.encode_to_vec();
    let message = DynamicMessage::decode(descriptor, &bytes[..]).expect("well-formed");
    let options = SerializeOptions::new().use_proto_field_name(true);
    let serializer = serde_json::value::Serializer;
    message.serialize_with_options(serializer, &options).expect("JSON")
}

fn assert_same(name: &str, message: &impl Message) {
    let text = written(name, message, false);
    let value: serde_json::Value = serde_json::from_str(&text).expect("JSON");
    assert_eq!(value, by_library(name, message), "{text}");
}

#[test]
fn responses_follow_the_protobuf_json_mapping() {
    let header = Some(pb::ResponseHeader { cluster_id: u64::MAX, revision: 9, ..header_of(2) });
    let kvs = vec![key_value("a"), key_value(""), mvccpb::KeyValue::default()];
    let range = pb::RangeResponse { header, kvs, more: true, count: 3 };
    assert_same("etcdserverpb.RangeResponse", &range);
    assert_same("etcdserverpb.RangeResponse", &pb::RangeResponse::default());
    let nested = pb::ResponseOp { response: Some(pb::response_op::Response::ResponseRange(range)) };
    let empty = pb::ResponseOp {
        response: Some(pb::response_op::Response::ResponseTxn(pb::TxnResponse::default())),
    };
    let txn = pb::TxnResponse { header, succeeded: true, responses: vec![nested, empty] };
    assert_same("etcdserverpb.TxnResponse", &txn);
    let member = pb::Member {
        id: 5,
        name: "\"<é\n".to_owned(),
        peer_ur_ls: vec!["http://a".to_owned(), String::new()],
        client_ur_ls: vec!["http://b".to_owned()],
        is_learner: true,
    };
    let members = vec![member, pb::Member::default()];
    assert_same("etcdserverpb.MemberListResponse", &pb::MemberListResponse { header, members });
    let alarm = |alarm| pb::AlarmMember { member_id: 1, alarm };
    let alarms = vec![alarm(1), alarm(0), alarm(77)];
    assert_same("etcdserverpb.AlarmResponse", &pb::AlarmResponse { header, alarms });
    // Test packed numbers with a request type, because no response has a list of numbers.
    let create = pb::WatchCreateRequest { filters: vec![0, 1, 0], ..Default::default() };
    assert_same("etcdserverpb.WatchCreateRequest", &create);
}

fn header_of(raft_term: u64) -> pb::ResponseHeader {
    pb::ResponseHeader { raft_term, ..Default::default() }
}

#[test]
fn each_streamed_message_becomes_one_json_line() {
    let response = pb::LeaseKeepAliveResponse { id: 7, ttl: 60, header: None };
    let text = written("etcdserverpb.LeaseKeepAliveResponse", &response, true);
    assert_eq!(text, "{\"result\":{\"ID\":\"7\",\"TTL\":\"60\"}}\n");
    let nothing = pb::LeaseKeepAliveResponse::default();
    let text = written("etcdserverpb.LeaseKeepAliveResponse", &nothing, true);
    assert_eq!(text, "{\"result\":{}}\n");
}

#[test]
fn large_value_is_converted_to_json_incrementally() {
    let pool = DescriptorPool::decode(CLIENT_DESCRIPTORS).expect("compiled in");
    let descriptor = pool.get_message_by_name("etcdserverpb.RangeResponse").expect("a message");
    let kvs = vec![key_value(&"v".repeat(100_000))];
    let mut writer = Writer::new(descriptor, false);
    for piece in framed(&pb::RangeResponse { kvs, ..Default::default() }).chunks(10_000) {
        let mut json = Vec::new();
        writer.write(piece, &mut json).expect("well-formed");
        assert!(json.len() > piece.len(), "{} bytes of {}", json.len(), piece.len());
    }
}

#[test]
fn json_conversion_fails_for_a_malformed_protobuf_response() {
    let pool = DescriptorPool::decode(CLIENT_DESCRIPTORS).expect("compiled in");
    let descriptor = pool.get_message_by_name("etcdserverpb.RangeResponse").expect("a message");
    for bytes in [
        // A compressed message.
        &[1, 0, 0, 0, 0][..],
        // A `header` field that is longer than its message.
        &[0, 0, 0, 0, 2, 0x0a, 9],
        // A protobuf group.
        &[0, 0, 0, 0, 1, 0x0b],
        // A varint of more than ten bytes.
        &[0, 0, 0, 0, 20, 0x20, 255, 255, 255, 255, 255, 255, 255, 255, 255, 255, 255],
    ] {
        let mut writer = Writer::new(descriptor.clone(), false);
        writer.write(bytes, &mut Vec::new()).expect_err("malformed");
    }
}

fn parsed<M: Message + Default>(name: &str, json: &str) -> Result<M, Status> {
    let pool = DescriptorPool::decode(CLIENT_DESCRIPTORS).expect("compiled in");
    let descriptor = pool.get_message_by_name(name).expect("a message");
    let framed = request::message(&descriptor, json.as_bytes())?;
    Ok(M::decode(&framed[5..]).expect("a message"))
}

#[test]
fn request_parser_accepts_json_variants_and_rejects_invalid_input() {
    let name = "etcdserverpb.RangeRequest";
    let range = |json: &str| parsed::<pb::RangeRequest>(name, json).expect("well-formed");
    let expected =
        pb::RangeRequest { key: "k?>".into(), limit: 5, sort_target: 3, ..Default::default() };
    for json in [
        r#"{"key":"az8+","limit":"5","sort_target":"MOD"}"#,
        r#"{"key":"az8-","limit":5,"sortTarget":3}"#,
        r#"{"key":"az8+","limit":5.0,"sort_target":"MOD","unknown":[{}]} and the rest"#,
        r#"{"key":"az8+","limit":"5","sort_target":"MOD","sort_order":"UPWARDS","range_end":null}"#,
    ] {
        assert_eq!(range(json), expected, "{json}");
    }
    for nothing in ["", " \n", "{}"] {
        assert_eq!(range(nothing), pb::RangeRequest::default(), "{nothing:?}");
    }
    assert_eq!(range(r#"{"key":"aw"}"#).key, "k", "without padding");
    for bad in [r#"{"key":"#, "[]", "7", "null", r#"{"key":"!"}"#, r#"{"limit":"x"}"#, "{]}"] {
        let refused = parsed::<pb::RangeRequest>(name, bad).expect_err(bad);
        assert_eq!(refused.code(), tonic::Code::InvalidArgument, "{bad}");
    }
    let long = format!(r#"{{"limit":"{}"}}"#, "x".repeat(10_000));
    let refused = parsed::<pb::RangeRequest>(name, &long).expect_err("no number");
    assert!(refused.message().len() < 1000, "the error must not quote the whole request");
    let many = format!(r#"{{"success":[{}{{}}]}}"#, "{},".repeat(100_000));
    let refused = parsed::<pb::TxnRequest>("etcdserverpb.TxnRequest", &many).expect_err("too many");
    assert_eq!(refused.code(), tonic::Code::ResourceExhausted);
}

/// The JSON parser allows 127 nested objects and arrays, and a level of a transaction uses three.
#[test]
fn json_txn_may_have_the_42_levels_that_the_manual_states() {
    let parse = |levels: usize| {
        let innermost = r#"{"success":[{"request_put":{"key":"aw=="}}]}"#.to_owned();
        let nest = |inner, _| format!(r#"{{"success":[{{"request_txn":{inner}}}]}}"#);
        parsed::<pb::TxnRequest>("etcdserverpb.TxnRequest", &(1..levels).fold(innermost, nest))
    };
    parse(42).expect("not too deep");
    let refused = parse(43).expect_err("too deep");
    assert!(refused.message().contains("recursion limit exceeded"), "{refused}");
}

#[test]
fn gateway_accepts_line_breaks_in_base64_values() {
    let json = r#"{"success": [{"requestPut": {"key": "Zm\r\n9v\n", "value": "Ym\u000aE=\n"}}]}"#;
    let txn: pb::TxnRequest = parsed("etcdserverpb.TxnRequest", json).expect("valid");
    let put = pb::PutRequest { key: "foo".into(), value: "ba".into(), ..Default::default() };
    assert_eq!(txn.success[0].request, Some(pb::request_op::Request::RequestPut(put)));
    let login: pb::AuthenticateRequest =
        parsed("etcdserverpb.AuthenticateRequest", r#"{"password": "a\nb"}"#).expect("valid");
    assert_eq!(login.password, "a\nb", "string fields keep their line breaks");
}

#[test]
fn json_stream_is_split_into_objects_for_any_chunk_size() {
    let text = r#" {"a":"}\"{"} {"b":[{},{"c":"\\"}]}{}  "#;
    for piece in 1..=text.len() {
        let mut objects = Objects::default();
        let mut found = Vec::new();
        for piece in text.as_bytes().chunks(piece) {
            objects.put(piece);
            while let Some(object) = objects.next().expect("objects") {
                found.push(String::from_utf8(object.to_vec()).expect("text"));
            }
        }
        objects.end().expect("nothing is cut off");
        assert_eq!(found, [r#"{"a":"}\"{"}"#, r#"{"b":[{},{"c":"\\"}]}"#, "{}"]);
    }
    for bad in ["7", "[{}]", "{}x", "]"] {
        let mut objects = Objects::default();
        objects.put(bad.as_bytes());
        let refused = (0..2).any(|_| objects.next().is_err());
        assert!(refused, "{bad}");
    }
    let mut objects = Objects::default();
    objects.put(b"{\"a\":");
    assert!(objects.next().expect("an incomplete object is not an error yet").is_none());
    objects.end().expect_err("cut off");
}

/// A fake gRPC service that responds to every call with fixed frames.
#[derive(Clone)]
struct Scripted {
    head: Status,
    frames: Vec<Result<Vec<u8>, Status>>,
    /// Whether the response stays open after the last frame.
    open: bool,
}

impl Scripted {
    fn of(frames: Vec<Result<Vec<u8>, Status>>) -> Self {
        Self { head: Status::ok(""), frames, open: false }
    }
}

struct ScriptedBody {
    frames: std::vec::IntoIter<Result<Vec<u8>, Status>>,
    open: bool,
    requests: Option<tonic::body::Body>,
}

impl http_body::Body for ScriptedBody {
    type Data = bytes::Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: std::pin::Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<bytes::Bytes>, Status>>> {
        while let Some(requests) = &mut self.requests
            && let Poll::Ready(request) = std::pin::Pin::new(requests).poll_frame(cx)
        {
            if request.is_none() {
                self.requests = None;
            }
        }
        match self.frames.next() {
            Some(Ok(bytes)) => Poll::Ready(Some(Ok(Frame::data(bytes.into())))),
            Some(Err(status)) => {
                let mut trailers = http::HeaderMap::new();
                status.add_header(&mut trailers).expect("a status");
                Poll::Ready(Some(Ok(Frame::trailers(trailers))))
            }
            None if self.open => Poll::Pending,
            None => Poll::Ready(None),
        }
    }
}

impl tower::Service<Request<tonic::body::Body>> for Scripted {
    type Response = http::Response<tonic::body::Body>;
    type Error = Infallible;
    type Future = std::future::Ready<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<tonic::body::Body>) -> Self::Future {
        let mut response = if self.head.code() == tonic::Code::Ok {
            http::Response::new(tonic::body::Body::empty())
        } else {
            self.head.clone().into_http()
        };
        let frames = self.frames.clone().into_iter();
        let requests = Some(request.into_body());
        let body = ScriptedBody { frames, open: self.open, requests };
        *response.body_mut() = tonic::body::Body::new(body);
        std::future::ready(Ok(response))
    }
}

fn put_response() -> Vec<u8> {
    framed(&pb::PutResponse { header: Some(header_of(4)), prev_kv: None })
}

fn keep_alive(id: i64) -> Vec<u8> {
    framed(&pb::LeaseKeepAliveResponse { id, ..Default::default() })
}

async fn posted(
    service: Scripted,
    path: &str,
    body: &str,
    headers: &[(&str, &str)],
) -> (StatusCode, Result<String, axum::Error>) {
    let mut request = Request::post(path);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let request = request.body(Body::from(body.to_owned())).expect("a request");
    let response = router(service, BYTES_MAX).oneshot(request).await.expect("infallible");
    let status = response.status();
    let json = response.headers().get(header::CONTENT_TYPE);
    assert_eq!(json.expect("a type"), "application/json");
    let body = to_bytes(response.into_body(), BYTES_MAX).await;
    (status, body.map(|body| String::from_utf8(body.to_vec()).expect("text")))
}

#[tokio::test]
async fn gateway_returns_an_http_error_status_for_a_failed_grpc_call() {
    for (code, status) in [
        (tonic::Code::InvalidArgument, 400),
        (tonic::Code::OutOfRange, 400),
        (tonic::Code::NotFound, 404),
        (tonic::Code::ResourceExhausted, 429),
        (tonic::Code::Unimplemented, 501),
        (tonic::Code::Unavailable, 503),
        (tonic::Code::Unauthenticated, 401),
    ] {
        let failure = Status::new(code, "a \"reason\"");
        let body = format!("{{\"code\":{},\"message\":\"a \\\"reason\\\"\"}}", code as i32);
        for service in [
            Scripted { head: failure.clone(), ..Scripted::of(vec![]) },
            Scripted::of(vec![Err(failure)]),
        ] {
            for path in ["/v3/kv/put", "/v3/lease/keepalive"] {
                let (found, text) = posted(service.clone(), path, "{}", &[]).await;
                assert_eq!((found.as_u16(), text.expect("whole")), (status, body.clone()));
            }
        }
    }
}

#[tokio::test]
async fn gateway_ends_a_failed_stream_with_a_json_error_line() {
    let frames = vec![Ok(keep_alive(1)), Ok(keep_alive(2)), Err(Status::unavailable("gone"))];
    let (status, text) = posted(Scripted::of(frames), "/v3/lease/keepalive", "{}", &[]).await;
    let lines = "{\"result\":{\"ID\":\"1\"}}\n{\"result\":{\"ID\":\"2\"}}\n\
                 {\"error\":{\"code\":14,\"message\":\"gone\"}}\n";
    assert_eq!((status, text.expect("whole")), (StatusCode::OK, lines.to_owned()));
}

#[tokio::test]
async fn gateway_aborts_a_unary_response_that_fails_after_its_headers_are_sent() {
    let value = "v".repeat(100_000);
    let kvs = vec![key_value(&value), key_value(&value)];
    let bytes = framed(&pb::RangeResponse { kvs, ..Default::default() });
    let (some, _) = bytes.split_at(150_000);
    let frames = vec![Ok(some.to_vec()), Err(Status::resource_exhausted("slow"))];
    let (status, text) = posted(Scripted::of(frames), "/v3/kv/range", "{}", &[]).await;
    assert_eq!(status, StatusCode::OK);
    text.expect_err("not a whole message");
    let frames = vec![Ok(bytes[..100].to_vec()), Err(Status::resource_exhausted("slow"))];
    let (status, _) = posted(Scripted::of(frames), "/v3/kv/range", "{}", &[]).await;
    assert_eq!(status, StatusCode::TOO_MANY_REQUESTS, "nothing was sent yet");
}

#[tokio::test]
async fn gateway_fails_a_unary_call_whose_response_is_truncated() {
    let frames = || vec![Ok(put_response()), Err(Status::ok(""))];
    let (status, text) = posted(Scripted::of(frames()), "/v3/kv/put", "{}", &[]).await;
    let json = r#"{"header":{"raft_term":"4"}}"#;
    assert_eq!((status, text.expect("whole")), (StatusCode::OK, json.to_owned()));
    let (status, text) = posted(Scripted::of(frames()), "/v3beta/kv/put", "{}", &[]).await;
    assert_eq!((status, text.expect("whole")), (StatusCode::OK, json.to_owned()));
    let cut = vec![Ok(put_response()[..6].to_vec()), Err(Status::ok(""))];
    let (status, _) = posted(Scripted::of(cut), "/v3/kv/put", "{}", &[]).await;
    assert_eq!(status, StatusCode::INTERNAL_SERVER_ERROR);
}

#[tokio::test]
async fn gateway_refuses_an_unknown_call_as_etcd_does() {
    let service = || Scripted::of(vec![]);
    for path in ["/v3/", "/v3/kv", "/v3/kv/putx", "/v3/kv/rangestream", "/v3/kv/put/"] {
        let (status, text) = posted(service(), path, "", &[]).await;
        let body = r#"{"code":5,"message":"Not Found"}"#;
        assert_eq!((status, text.expect("whole")), (StatusCode::NOT_FOUND, body.to_owned()));
    }
    let request = Request::get("/v3/kv/put").body(Body::empty()).expect("a request");
    let response = router(service(), BYTES_MAX).oneshot(request).await.expect("infallible");
    assert_eq!(response.status(), StatusCode::NOT_IMPLEMENTED);
    let large = "x".repeat(2 * BYTES_MAX + 1);
    for path in ["/v3/kv/put", "/v3/watch"] {
        let service = Scripted { open: true, ..service() };
        let large = format!("{{\"key\":\"{large}\"}}");
        let (status, text) = posted(service, path, &large, &[]).await;
        assert_eq!(status, StatusCode::TOO_MANY_REQUESTS, "{text:?}");
    }
}

#[tokio::test]
async fn gateway_ends_a_streaming_call_when_a_request_is_invalid() {
    let silent = || Scripted { open: true, ..Scripted::of(vec![]) };
    for bad in ["x", "{", r#"{"ID":7}]"#, r#"{"ID":"x"}"#] {
        let (status, _) = posted(silent(), "/v3/lease/keepalive", bad, &[]).await;
        assert_eq!(status, StatusCode::BAD_REQUEST, "{bad}");
    }
}

#[tokio::test]
async fn gateway_ends_a_call_when_the_clients_timeout_expires() {
    let silent = Scripted { open: true, ..Scripted::of(vec![]) };
    let limit = [("grpc-timeout", "20m")];
    for path in ["/v3/kv/put", "/v3/watch"] {
        let (status, text) = posted(silent.clone(), path, "{}", &limit).await;
        assert_eq!(status, StatusCode::GATEWAY_TIMEOUT, "{text:?}");
    }
}

#[test]
fn gateway_passes_timeouts_and_metadata_to_the_grpc_call() {
    let mut headers = http::HeaderMap::new();
    for (text, expected) in [
        ("5S", Duration::from_secs(5)),
        ("20m", Duration::from_millis(20)),
        ("2H", Duration::from_hours(2)),
    ] {
        headers.insert("grpc-timeout", text.parse().expect("a value"));
        let timeout = request::timeout(&headers).expect("well-formed");
        assert_eq!(timeout, Some(expected), "{text:?}");
    }
    for text in ["", "S", "5", "123456789S", "-1S", "5s"] {
        headers.insert("grpc-timeout", text.parse().expect("a value"));
        request::timeout(&headers).expect_err(text);
    }
    for (name, value) in [
        ("authorization", "t1"),
        ("traceparent", "p"),
        ("grpc-metadata-token", "t2"),
        ("grpc-metadata-grpc-encoding", "gzip"),
        ("grpc-metadata-content-type", "text/html"),
        ("token", "t3"),
        ("cookie", "c"),
    ] {
        headers.insert(name, value.parse().expect("a value"));
    }
    let metadata = request::metadata(&headers);
    let text = |value: &http::HeaderValue| value.to_str().expect("text").to_owned();
    let mut found: Vec<_> =
        metadata.iter().map(|(name, value)| (name.to_string(), text(value))).collect();
    found.sort();
    let expected = [
        ("authorization", "t1"),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
        ("token", "t2"),
        ("traceparent", "p"),
    ]
    .map(|(name, value)| (name.to_owned(), value.to_owned()));
    assert_eq!(found, expected);
}
