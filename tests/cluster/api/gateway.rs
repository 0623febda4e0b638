//! Tests of the JSON gateway, as `curl` and the like use it.

use harness::http::{Exchange, gauge, get, post, request};
use harness::steps::gateway::{called, single, value};
use harness::{Cluster, Options, TIMEOUT, eventually};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::pages::without_leader;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn json_gateway_errors_carry_grpc_code_and_matching_http_status() {
    let (_cluster, addr) = single().await;
    let large =
        |bytes: usize| json!({"key": "Zm9v", "value": "QUJD".repeat(bytes / 3)}).to_string();
    for (path, body, status, code, message) in [
        ("/v3/kv/put", "", 400, 3, "etcdserver: key is not provided"),
        (
            "/v3/kv/range",
            r#"{"key":"Zm9v","revision":9999}"#,
            400,
            11,
            "etcdserver: mvcc: required revision is a future revision",
        ),
        ("/v3/kv/put", &large(1_600_000), 400, 3, "etcdserver: request is too large"),
        (
            "/v3/kv/put",
            &large(2_200_002),
            429,
            8,
            "grpc: received message larger than max (2200012 vs. 2097152)",
        ),
        ("/v3/kv/nothing", "{}", 404, 5, "Not Found"),
        ("/v3/cluster/member/remove", r#"{"ID":"77"}"#, 404, 5, "etcdserver: member not found"),
    ] {
        let answer = post(&addr, path, body).await;
        let expected = json!({"code": code, "message": message});
        assert_eq!((answer.status, value(&answer)), (status, expected), "{path}");
    }
    for body in ["{", "[]", r#"{"key":"!"}"#, r#"{"key":7}"#] {
        let answer = post(&addr, "/v3/kv/put", body).await;
        assert_eq!((answer.status, &value(&answer)["code"]), (400, &json!(3)), "{body}");
    }
    let read = request(&addr, "GET", "/v3/kv/range").await.expect("an answer");
    assert_eq!((read.status, &value(&read)["code"]), (501, &json!(12)));
    let larger = post(&addr, "/v3/kv/put", &large(9 << 20)).await;
    assert_eq!(larger.status, 429, "{larger:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn json_gateway_watch_continues_after_request_body_ends() {
    let (cluster, addr) = single().await;
    let body = r#"{"create_request":{"key":"aw=="}}"#;
    let mut watch = Exchange::begin(&addr, "/v3/watch", "", Some(body)).await;
    watch.until("\"created\":true}}\n").await;
    let client = cluster.client(1);
    for value in ["one", "two"] {
        client.put("k", value).await.expect("a write");
    }
    watch.until("\"value\":\"b25l\"}}]}}\n").await;
    watch.until("\"value\":\"dHdv\"}}]}}\n").await;
    assert_eq!(gauge(&addr, "etcd_debugging_mvcc_watcher_total").await, 1);
    drop(watch);
    eventually("the watch to end with its connection", async || {
        let watches = gauge(&addr, "etcd_debugging_mvcc_watcher_total").await;
        if watches == 0 { Ok(()) } else { Err(format!("{watches} watches")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn json_gateway_watch_stream_is_full_duplex() {
    let (_cluster, addr) = single().await;
    let mut watch = Exchange::begin(&addr, "/v3/watch", "", None).await;
    watch.send(r#"{"create_request":{"key":"aw==","#).await;
    watch.send(r#""watch_id":5}}{"create_request":{"key":"bA==","watch_id":"6"}}"#).await;
    watch.until("\"watch_id\":\"5\",\"created\":true").await;
    watch.until("\"watch_id\":\"6\",\"created\":true").await;
    watch.send(r#" {"cancel_request":{"watch_id":6}} "#).await;
    watch.until("\"watch_id\":\"6\",\"canceled\":true").await;
    watch.send("{\"create_request\":7}").await;
    watch.until("{\"error\":{\"code\":3,").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn json_gateway_returns_a_large_response_untruncated() {
    let (cluster, addr) = single().await;
    let client = cluster.client(1);
    let text = "v".repeat(300_000);
    for key in 0..10 {
        client.put(&format!("large/{key}"), text.clone()).await.expect("a write");
    }
    let all = called(&addr, "/v3/kv/range", &json!({"key": "AA==", "range_end": "AA=="})).await;
    let kvs = all["kvs"].as_array().expect("a list");
    let long = kvs.iter().filter(|kv| kv["value"].as_str().is_some_and(|v| v.len() == 400_000));
    assert_eq!(long.count(), 10);
    assert_eq!(all["count"], "11");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gateway_calls_count_in_grpc_metrics() {
    let (_cluster, addr) = single().await;
    let answer = post(&addr, "/v3/cluster/member/promote", r#"{"ID":"77"}"#).await;
    assert_eq!(answer.status, 404, "{answer:?}");
    let metrics = get(&addr, "/metrics").await.body;
    let line = "grpc_server_handled_total{grpc_code=\"NotFound\",grpc_method=\"MemberPromote\",\
                grpc_service=\"etcdserverpb.Cluster\",grpc_type=\"unary\"} 1";
    let counted = metrics.lines().any(|found| found == line);
    assert!(counted, "{metrics}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gateway_request_that_requires_a_leader_fails_without_one() {
    let (_cluster, addr) = without_leader().await;
    let wants = "Grpc-Metadata-hasleader: true\r\n";
    let answer = Exchange::begin(&addr, "/v3/watch", wants, Some("{}")).await.whole().await;
    // Expect "not ready" rather than "no leader", because a starting member cannot know whether
    // there is a leader (ADR 51).
    let expected = json!({"code": 14, "message": "etcdserver: member is not ready"});
    assert_eq!((answer.status, value(&answer)), (503, expected));
}

/// Clients of the gateway parse each chunk as one object.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn json_gateway_sends_each_stream_message_as_one_http_chunk() {
    let (_cluster, addr) = single().await;
    let values = [3, 40_000, 1_200_000, 3, 3].map(|bytes| "QUJD".repeat(bytes / 3));
    for value in &values {
        called(&addr, "/v3/kv/put", &json!({"key": "aw==", "value": value})).await;
    }
    let create = json!({"create_request": {"key": "aw==", "start_revision": 1}}).to_string();
    let mut socket = BufReader::new(TcpStream::connect(&addr).await.expect("connect"));
    let length = create.len();
    let request = format!("POST /v3/watch HTTP/1.1\r\nContent-Length: {length}\r\n\r\n{create}");
    socket.write_all(request.as_bytes()).await.expect("send");
    let mut lines = socket.lines();
    let mut line = async || {
        let line = tokio::time::timeout(TIMEOUT, lines.next_line()).await.expect("in time");
        line.expect("text").expect("the watch goes on")
    };
    while !line().await.is_empty() {}
    let mut seen = Vec::new();
    while seen.len() < values.len() {
        let (length, object, end) = (line().await, line().await, line().await);
        assert_eq!((usize::from_str_radix(&length, 16), end.len()), (Ok(object.len() + 1), 0));
        let object: Value = serde_json::from_str(&object).expect("one object");
        let events = object["result"]["events"].as_array().into_iter().flatten();
        seen.extend(events.map(|event| event["kv"]["value"].clone()));
    }
    assert_eq!(seen, values);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gateway_returns_a_hash_for_an_empty_store() {
    let mut cluster = Cluster::start(Options::single()).await;
    for path in ["/v3/maintenance/hash", "/v3/maintenance/hashkv"] {
        let answer = called(&cluster.member(1).client_addr, path, &json!({})).await;
        assert!(answer["hash"].is_number(), "{answer}");
    }
}
