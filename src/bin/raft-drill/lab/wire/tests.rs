//! The tap reads connections however their bytes are split, and changes none of them.

use super::Tap;
use crate::grpc::{self, encode_frame};
use crate::lab::fault::{Fault, Kind};
use crate::lab::record::{Ending, Method, Stage};
use raft_node::proto::etcdserverpb::{LeaseKeepAliveRequest, PutRequest};
use std::net::Ipv4Addr;
use std::sync::Arc;

fn tap(fault: Option<Kind>) -> (Arc<Stage>, Tap) {
    let stage = Arc::new(Stage::new(3, 0, true));
    stage
        .active
        .send_replace(fault.map(|kind| Fault::sample(kind, None, 0, 1)).into_iter().collect());
    (stage.clone(), Tap::new(stage, Ipv4Addr::LOCALHOST.into(), 0))
}

fn post(path: &str, json: &str) -> Vec<u8> {
    let head = format!("POST {path} HTTP/1.1\r\nUser-Agent: app\r\nContent-Length: {}", json.len());
    format!("{head}\r\n\r\n{json}").into_bytes()
}

fn ok(json: &str) -> Vec<u8> {
    format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{json}", json.len()).into_bytes()
}

fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    [&[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, stream][..], payload].concat()
}

/// `:path` as a literal, in a padded frame that a second one continues.
fn headers(stream: u8, path: &str) -> Vec<u8> {
    let first = frame(1, 0x8, stream, &[2, 0x04, path.len() as u8, 0, 0]);
    [first, frame(9, 0x4, stream, path.as_bytes())].concat()
}

fn endings(stage: &Stage) -> Vec<(Method, Ending)> {
    stage.record().calls.iter().map(|call| (call.method, call.ending)).collect()
}

#[test]
fn json_watch_is_followed_byte_by_byte() {
    let (stage, mut tap) = tap(None);
    let watch = post("/v3/watch", r#"{"create_request":{"key":"YQ=="}}"#);
    let requests = [&b"HEAD /health HTTP/1.1\r\n\r\n"[..], &watch].concat();
    let passed: Vec<u8> = requests.chunks(1).flat_map(|byte| tap.request(byte)).collect();
    assert_eq!(passed, requests);
    let chunk = |json: &str| format!("{:x}\r\n{json}\n\r\n", json.len() + 1);
    let responses = [
        "HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nHTTP/1.1 100 Continue\r\n\r\n".to_owned(),
        "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n".to_owned(),
        chunk(r#"{"result":{"header":{"revision":"7"},"created":true}}"#),
        chunk(r#"{"result":{"events":[{"kv":{"key":"YQ==","mod_revision":"9"}}]}}"#),
        chunk(r#"{"error":{"code":14,"message":"no leader"}}"#),
    ];
    assert!(responses.concat().as_bytes().chunks(1).all(|byte| tap.response(byte)));
    let record = stage.record();
    let watch = &record.watches[0];
    assert_eq!((&*watch.client, watch.first, watch.ending), ("app", 8, Ending::Failed));
    assert_eq!((watch.delivered.len(), watch.position()), (1, 10));
    assert_eq!(record.blind_spot, None);
}

#[test]
fn only_the_first_reply_to_an_applied_write_is_lost() {
    let (stage, mut tap) = tap(Some(Kind::LoseReply));
    let mut passes = |path: &str, request: &str| {
        tap.request(&post(path, request));
        tap.response(&ok(r#"{"header":{"revision":"2"}}"#))
    };
    assert!(passes("/v3/kv/range", r#"{"key":"YQ=="}"#));
    assert!(passes("/v3/kv/txn", r#"{"compare":[{"key":"YQ=="}]}"#));
    assert!(!passes("/v3/kv/put", r#"{"key":"YQ=="}"#));
    assert!(passes("/v3/kv/put", r#"{ "key": "YQ==" }"#));
    let puts = [(Method::Put, Ending::ReplyLost), (Method::Put, Ending::Answered)];
    assert_eq!(endings(&stage)[2..], puts);
}

#[test]
fn withheld_keep_alive_is_overtaken_and_then_released() {
    let (stage, mut tap) = tap(Some(Kind::WithholdKeepAlives));
    let opening = [super::http2::PREFACE, &headers(1, grpc::KEEP_ALIVE)].concat();
    let keep_alive = frame(0, 0, 1, &encode_frame(&LeaseKeepAliveRequest { id: 5 }));
    let put =
        [headers(3, grpc::PUT), frame(0, 1, 3, &encode_frame(&PutRequest::default()))].concat();
    let all = [&opening[..], &keep_alive, &put].concat();
    let passed: Vec<u8> = all.chunks(7).flat_map(|bytes| tap.request(bytes)).collect();
    assert_eq!(passed, [opening, put].concat());
    stage.active.send_replace(Vec::new());
    assert_eq!(tap.request(&[]), keep_alive);
    tap.request(&frame(3, 0, 3, &[0, 0, 0, 8]));
    drop(tap);
    assert_eq!(
        endings(&stage),
        [(Method::Put, Ending::Cancelled), (Method::KeepAlive, Ending::Failed)]
    );
}

#[test]
fn unreadable_bytes_pass_and_void_the_record() {
    let preface = super::http2::PREFACE;
    for bytes in [
        vec![0x16, 3, 1, 0, 0],
        [preface, &frame(1, 0x4, 1, &[0xff, 0xff])].concat(),
        [preface, &frame(0, 0x8, 1, &[])].concat(),
        b"POST / HTTP/1.1\r\ncontent-length: x\r\n\r\n".to_vec(),
    ] {
        let (stage, mut tap) = tap(None);
        assert_eq!(tap.request(&bytes), bytes);
        assert_eq!(tap.request(b"more"), b"more");
        assert!(stage.record().blind_spot.is_some());
    }
}

#[test]
fn read_covers_what_its_response_tells() {
    let (stage, mut tap) = tap(None);
    let mut read = |path: &str, request: &str, response: &str| {
        tap.request(&post(path, request));
        tap.response(&ok(&format!(r#"{{"header":{{"revision":"9"}}{response}}}"#)));
        let call = stage.record().calls.pop().unwrap();
        (call.reads.iter().map(|keys| keys.end.clone()).collect::<Vec<_>>(), call.revision)
    };
    let range = |more: &str| format!(r#"{{"key":"YQ==","range_end":"Yg=="{more}}}"#);
    let (path, whole) = ("/v3/kv/range", vec![b"b".to_vec()]);
    assert_eq!(read(path, &range(""), ""), (whole.clone(), 9));
    assert_eq!(read(path, &range(r#","revision":4"#), ""), (whole.clone(), 4));
    assert_eq!(read(path, &range(r#","count_only":true"#), ""), (vec![], 9));
    let page = r#","more":true,"kvs":[{"key":"YQ=="}]"#;
    assert_eq!(read(path, &range(r#","limit":1"#), page), (vec![b"a\0".to_vec()], 9));
    let txn = format!(r#"{{"failure":[{{"request_range":{}}}]}}"#, range(""));
    assert_eq!(read("/v3/kv/txn", &txn, r#","succeeded":true"#), (vec![], 9));
    assert_eq!(read("/v3/kv/txn", &txn, r#","responses":[{"response_range":{}}]"#), (whole, 9));
}

#[test]
fn queues_and_a_login_are_noticed() {
    let (stage, mut tap) = tap(None);
    tap.request(&post("/v3/lock/lock", r#"{"name":"YQ==","lease":5}"#));
    tap.request(&post("/v3/kv/range", r#"{"key":"Yi8=","range_end":"YjA=","sort_target":2}"#));
    tap.request(&post("/v3/kv/range", r#"{"key":"Yy8=","range_end":"YzA="}"#));
    tap.request(&post("/v3/auth/status", "{}"));
    assert_eq!(stage.record().queues, [b"a/".to_vec(), b"b/".to_vec()].into());
    assert_eq!(stage.record().blind_spot, None);
    tap.request(&post("/v3/auth/enable", "{}"));
    assert_eq!(stage.record().blind_spot, Some(super::LOGIN));
}
