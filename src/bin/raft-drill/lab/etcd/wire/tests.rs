//! Tests that `Tap` parses a connection however its bytes are split, and forwards them unchanged.

use super::Tap;
use crate::lab::faults::Kind;
use crate::lab::history::{Call, Ending, Fault, Instance, InstanceId, Method, Process};
use crate::lab::run::Stage;
use crate::shared::grpc::{self, encode_frame};
use raft_node::proto::etcdserverpb::{
    LeaseKeepAliveRequest, PutRequest, PutResponse, RangeRequest,
};
use std::sync::Arc;

fn tap(fault: Option<Kind>) -> (Arc<Stage>, Tap) {
    let stage = Arc::new(Stage::new(3, 0, true));
    stage
        .active
        .send_replace(fault.map(|kind| Fault::sample(kind, None, 0, 1)).into_iter().collect());
    let (name, connections) = ("sh 7".to_owned(), vec![0; 3]);
    stage.history().etcd.processes.push(Process { name, connections, ..Process::default() });
    (stage.clone(), Tap::new(stage, Some(0), 0))
}

fn post(path: &str, json: &str) -> Vec<u8> {
    let head =
        format!("POST {path} HTTP/1.1\r\nUser-Agent: app lib/1\r\nContent-Length: {}", json.len());
    format!("{head}\r\n\r\n{json}").into_bytes()
}

fn ok(json: &str) -> Vec<u8> {
    format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{json}", json.len()).into_bytes()
}

fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    [&[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, stream][..], payload].concat()
}

/// Encodes a literal `:path` header as a padded `HEADERS` frame and a `CONTINUATION` frame.
fn headers(stream: u8, path: &str) -> Vec<u8> {
    let first = frame(1, 0x8, stream, &[2, 0x04, path.len() as u8, 0, 0]);
    [first, frame(9, 0x4, stream, path.as_bytes())].concat()
}

fn endings(stage: &Stage) -> Vec<(Method, Ending)> {
    stage.history().etcd.calls.iter().map(|call| (call.method, call.ending)).collect()
}

#[test]
fn json_watch_is_recorded_when_it_arrives_one_byte_at_a_time() {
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
    assert!(responses.concat().as_bytes().chunks(1).all(|byte| tap.response(byte).is_none()));
    let history = stage.history();
    let watch = &history.etcd.watches[0];
    assert_eq!((&*watch.client, watch.first, watch.ending), ("app (sh 7)", 8, Ending::Failed));
    assert_eq!((watch.delivered.len(), watch.position()), (1, 10));
    assert_eq!(history.blind_spot, None);
}

#[test]
fn request_after_a_chunked_one_with_an_extension_and_a_trailer_is_recorded() {
    let (stage, mut tap) = tap(None);
    let chunked = "POST /v3/kv/put HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n\
                   7;a=b\r\n{\"key\":\r\n7\r\n\"YQ==\"}\r\n0\r\nA: b\r\n\r\n";
    for request in [chunked.into(), post("/v3/kv/range", r#"{"key":"YQ=="}"#)] {
        assert_eq!(tap.request(&request), request);
        tap.response(&ok(r#"{"header":{"revision":"2"}}"#));
    }
    let answered = [(Method::Put, Ending::Answered), (Method::Range, Ending::Answered)];
    assert_eq!(endings(&stage), answered);
}

#[test]
fn proxy_drops_only_the_first_response_to_each_write_during_a_lose_reply_fault() {
    let (stage, mut tap) = tap(Some(Kind::LoseReply));
    let mut passes = |path: &str, request: &str| {
        tap.request(&post(path, request));
        let cut = tap.response(&ok(r#"{"header":{"revision":"2"}}"#));
        assert_eq!(cut.unwrap_or(0), 0, "not even the head of a lost reply passes");
        cut.is_none()
    };
    assert!(passes("/v3/kv/range", r#"{"key":"YQ=="}"#));
    assert!(passes("/v3/kv/txn", r#"{"compare":[{"key":"YQ=="}]}"#));
    assert!(!passes("/v3/kv/put", r#"{"key":"YQ=="}"#));
    assert!(passes("/v3/kv/put", r#"{ "key": "YQ==" }"#));
    let puts = [(Method::Put, Ending::ReplyLost), (Method::Put, Ending::Answered)];
    assert_eq!(endings(&stage)[2..], puts);
}

#[test]
fn proxy_drops_only_the_first_attempt_of_each_write_during_a_lose_request_fault() {
    let (stage, _) = tap(None);
    let [caller, other] = [0, 1].map(|index| Some(InstanceId::from_index(index)));
    stage.history().instances = vec![Instance::default(); 2];
    stage.history().etcd.processes[0].instance = caller;
    for (case, instance, ended, path, is_lost) in [
        ("a read", caller, false, "/v3/kv/range", false),
        ("another instance's fault", other, false, "/v3/kv/put", false),
        ("a fault that has ended", caller, true, "/v3/kv/put", false),
        ("a write", caller, false, "/v3/kv/put", true),
        ("the retry", caller, false, "/v3/kv/put", false),
        ("another write", caller, false, "/v3/kv/deleterange", true),
    ] {
        let fault = Fault {
            instances: Vec::from_iter(instance),
            ended,
            ..Fault::sample(Kind::LoseRequest, None, 0, 1)
        };
        stage.history().faults = vec![fault];
        let mut tap = Tap::new(stage.clone(), Some(0), 0);
        tap.request(&post(path, r#"{"key":"YQ=="}"#));
        assert_eq!(tap.has_lost_request(), is_lost, "{case}");
    }
}

#[test]
fn proxy_delivers_earlier_responses_when_it_drops_the_response_to_a_write() {
    let (stage, mut tap) = tap(Some(Kind::LoseReply));
    let read = [headers(1, grpc::RANGE), frame(0, 1, 1, &encode_frame(&RangeRequest::default()))];
    let put = [headers(3, grpc::PUT), frame(0, 1, 3, &encode_frame(&PutRequest::default()))];
    tap.request(&[super::http2::PREFACE, &read.concat(), &put.concat()].concat());
    let [first, second] = [1, 3].map(|to| frame(0, 0, to, &encode_frame(&PutResponse::default())));
    assert_eq!(tap.response(&first[..4]), None);
    assert_eq!(tap.response(&[&first[4..], &second].concat()), Some(first.len() - 4));
    let expected = [(Method::Range, Ending::Answered), (Method::Put, Ending::ReplyLost)];
    assert_eq!(endings(&stage), expected);
}

#[test]
fn proxy_records_a_call_as_denied_when_the_member_rejects_its_auth_token() {
    let (stage, mut tap) = tap(None);
    tap.request(&post("/v3/auth/authenticate", r#"{"name":"app","password":"x"}"#));
    tap.response(&ok(r#"{"token":"abcdefgh.7"}"#));
    tap.request(&post("/v3/kv/range", r#"{"key":"YQ=="}"#));
    tap.response(b"HTTP/1.1 401 Unauthorized\r\ncontent-length: 0\r\n\r\n");
    for reason in ["etcdserver: invalid auth token", "the range is empty"] {
        tap.request(&post("/v3/watch", r#"{"create_request":{"key":"YQ=="}}"#));
        let result = format!(r#"{{"created":true,"canceled":true,"cancel_reason":"{reason}"}}"#);
        tap.response(&ok(&format!(r#"{{"result":{result}}}"#)));
    }
    assert_eq!(endings(&stage)[1], (Method::Range, Ending::Denied));
    let history = stage.history();
    assert_eq!(crate::lab::secrets::redact("abcdefgh.7"), "[redacted]");
    let endings: Vec<_> = history.etcd.watches.iter().map(|watch| watch.ending).collect();
    assert_eq!(endings, [Ending::Denied, Ending::Refused]);
}

#[test]
fn proxy_holds_back_only_the_keep_alive_until_the_withholding_fault_ends() {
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
fn proxy_marks_its_recording_incomplete_when_it_forwards_bytes_that_it_cannot_parse() {
    let preface = super::http2::PREFACE;
    for bytes in [
        vec![0x16, 3, 1, 0, 0],
        [preface, &frame(1, 0x4, 1, &[0xff, 0xff])].concat(),
        [preface, &frame(0, 0x8, 1, &[])].concat(),
        b"POST / HTTP/1.1\r\ncontent-length: x\r\n\r\n".to_vec(),
        b"POST / HTTP/1.1\r\ntransfer-encoding: chunked\r\n\r\nx\r\n".to_vec(),
        b"SSH-2.0-OpenSSH_9.2\r\n".to_vec(),
    ] {
        let (stage, mut tap) = tap(None);
        assert_eq!(tap.request(&bytes), bytes);
        assert_eq!(tap.request(b"more"), b"more");
        assert!(stage.history().blind_spot.is_some());
    }
}

#[test]
fn proxy_reads_a_request_with_up_to_100_header_fields() {
    for (fields, is_read) in [(100, true), (101, false)] {
        let (stage, mut tap) = tap(None);
        let others = "a: b\r\n".repeat(fields - 1);
        let request =
            format!("POST /v3/kv/range HTTP/1.1\r\n{others}content-length: 2\r\n\r\n{{}}");
        assert_eq!(tap.request(request.as_bytes()), request.as_bytes());
        tap.response(&ok(r#"{"header":{"revision":"2"}}"#));
        assert_eq!(stage.history().blind_spot.is_none(), is_read, "{fields} fields");
        assert_eq!(endings(&stage).len(), usize::from(is_read), "{fields} fields");
    }
}

#[test]
fn proxy_only_warns_about_an_unexpected_tls_handshake_once_it_has_recorded_a_call() {
    let (stage, mut tap) = tap(None);
    stage.history().etcd.calls.push(Call::default());
    tap.request(&[0x16, 3, 1, 0, 0]);
    assert_eq!(tap.response(&[0x15, 3, 3]), None);
    let history = stage.history();
    assert_eq!((history.blind_spot, history.course.notes.len()), (None, 1));
}

#[test]
fn read_is_recorded_with_the_range_and_revision_that_it_returned() {
    let (stage, mut tap) = tap(None);
    let mut read = |path: &str, request: &str, response: &str| {
        tap.request(&post(path, request));
        tap.response(&ok(&format!(r#"{{"header":{{"revision":"9"}}{response}}}"#)));
        let call = stage.history().calls().pop().unwrap();
        (call.reads.iter().map(|keys| keys.end.clone()).collect::<Vec<_>>(), call.revision)
    };
    let range = |more: &str| format!(r#"{{"key":"YQ==","range_end":"Yg=="{more}}}"#);
    let (path, whole) = ("/v3/kv/range", vec![b"b".to_vec()]);
    assert_eq!(read(path, &range(""), ""), (whole.clone(), 9));
    assert_eq!(read(path, &range(r#","revision":4"#), ""), (whole.clone(), 4));
    assert_eq!(read(path, &range(r#","count_only":true"#), ""), (whole.clone(), 9));
    let page = r#","more":true,"kvs":[{"key":"YQ=="}]"#;
    assert_eq!(read(path, &range(r#","limit":1"#), page), (vec![b"a\0".to_vec()], 9));
    let txn = format!(r#"{{"failure":[{{"request_range":{}}}]}}"#, range(""));
    assert_eq!(read("/v3/kv/txn", &txn, r#","succeeded":true"#), (vec![], 9));
    assert_eq!(read("/v3/kv/txn", &txn, r#","responses":[{"response_range":{}}]"#), (whole, 9));
}

#[test]
fn proxy_recognises_lock_requests_and_the_request_that_enables_authentication() {
    let (stage, mut tap) = tap(None);
    tap.request(&post("/v3/lock/lock", r#"{"name":"YQ==","lease":5}"#));
    tap.request(&post("/v3/kv/range", r#"{"key":"Yi8=","range_end":"YjA=","sort_target":2}"#));
    tap.request(&post("/v3/kv/range", r#"{"key":"Yy8=","range_end":"YzA="}"#));
    tap.request(&post("/v3/auth/status", "{}"));
    assert_eq!(stage.history().etcd.queues, [b"a/".to_vec(), b"b/".to_vec()].into());
    let waiting = stage.history().etcd.open_calls.values().next().cloned().unwrap();
    assert_eq!((waiting.method, &waiting.key[..], waiting.lease), (Method::Lock, &b"a/5"[..], 5));
    assert_eq!(stage.history().blind_spot, None);
    tap.request(&post("/v3/auth/enable", "{}"));
    assert_eq!(stage.history().blind_spot, Some(super::LOGIN));
}
