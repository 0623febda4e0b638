//! Tests the client port, with one or two calls to each service.

use harness::http::{get, post, request};
use harness::steps::gateway::{called, single, value};
use harness::steps::kv::{lone, put, range, refused, revision};
use harness::{Client, Cluster, Options};
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use raft_node::proto::etcdserverpb::request_op::Request;
use raft_node::proto::etcdserverpb::response_op::Response;
use raft_node::proto::node::NodeInfo;
use serde_json::json;
use tonic::{Code, Status};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_has_the_fields_that_etcdctl_shows() {
    let cluster = Cluster::start(Options::single().env("RAFT_QUOTA_BYTES", "64MiB")).await;
    let client = cluster.client(1);
    let before = client.status().await.expect("the status");
    client.put("k", vec![0; 100_000]).await.expect("a write");
    let status = client.status().await.expect("the status");
    assert_eq!((status.leader, status.is_learner, status.errors.len()), (1, false, 0));
    assert!(status.version.starts_with("3.6."), "{}", status.version);
    assert!(status.raft_term > 0 && status.raft_index >= status.raft_applied_index);
    assert!(status.raft_applied_index > before.raft_applied_index);
    assert!(status.db_size >= before.db_size + 100_000, "{} {}", before.db_size, status.db_size);
    assert!(status.db_size_in_use <= status.db_size);
    assert_eq!(status.db_size_quota, 64 << 20);
    let header = status.header.expect("a header");
    assert_eq!((header.member_id, header.revision), (1, 2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn move_leader_transfers_leadership() {
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    let lead = cluster.settled().await;
    let target = cluster.others(lead.id)[0];
    let request = |target_id| pb::MoveLeaderRequest { target_id };
    let follower = cluster.client(target).clone();
    let refused = follower.timely(follower.maintenance().move_leader(request(target))).await;
    assert_eq!(refused.expect_err("not the leader").message(), "etcdserver: not leader");
    let leader = cluster.client(lead.id).clone();
    let unknown = leader.timely(leader.maintenance().move_leader(request(9))).await;
    let unknown = unknown.expect_err("no such member");
    assert_eq!(unknown.message(), "etcdserver: bad leader transferee");
    leader.timely(leader.maintenance().move_leader(request(target))).await.expect("a transfer");
    let new = cluster.settled().await;
    assert_eq!((new.id, new.term), (target, lead.term + 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn register_node_rpc_refuses_invalid_ids_and_invalid_or_taken_addresses() {
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    for id in cluster.ids() {
        let client = cluster.client(id).clone();
        assert!(client.in_touch().await.expect("an answer"), "{id} is in touch with its leader");
        let known = NodeInfo { id: "2".to_owned(), addr: cluster.member(2).peer_addr.clone() };
        let known = client.timely(client.registration().register_node(known)).await;
        assert!(!known.expect("idempotent").message.is_empty());
        for (node, addr, code) in [
            ("x", "node7:5001", Code::InvalidArgument),
            ("0", "node7:5001", Code::InvalidArgument),
            ("7", "nowhere", Code::InvalidArgument),
            ("7", &cluster.member(2).peer_addr.clone(), Code::AlreadyExists),
        ] {
            let info = NodeInfo { id: node.to_owned(), addr: addr.to_owned() };
            let answer = client.timely(client.registration().register_node(info)).await;
            assert_eq!(answer.expect_err("refused").code(), code, "{node} at {addr}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_serves_health_version_status_and_metrics_over_http() {
    let mut cluster = Cluster::start(Options::single()).await;
    cluster.client(1).put("k", "v").await.expect("a write");
    let addr = cluster.member(1).client_addr.clone();
    let health = get(&addr, "/health").await;
    assert_eq!((health.status, health.body.as_str()), (200, r#"{"health":"true","reason":""}"#));
    for path in ["/livez", "/readyz", "/readyz/linearizable_read"] {
        let answer = get(&addr, path).await;
        assert_eq!((answer.status, answer.body.as_str()), (200, "ok\n"), "{path}");
    }
    let verbose = get(&addr, "/readyz?verbose").await;
    assert!(verbose.body.contains("[+]linearizable_read ok\n"), "{verbose:?}");
    let version = get(&addr, "/version").await;
    let version: serde_json::Value = serde_json::from_str(&version.body).expect("JSON");
    let number = version["etcdserver"].as_str().expect("a version");
    assert!(number.starts_with("3.6."), "{version}");
    assert_eq!(version["raft_node"], env!("CARGO_PKG_VERSION"), "{version}");
    let status = get(&addr, "/status").await;
    let status: serde_json::Value = serde_json::from_str(&status.body).expect("JSON");
    assert_eq!(status["node_version"], env!("CARGO_PKG_VERSION"), "{status}");
    let commit = Some(env!("BUILD_COMMIT")).filter(|commit| !commit.is_empty());
    assert_eq!(status.get("node_commit"), Some(&serde_json::json!(commit)), "{status}");
    assert_eq!(status["peers"], serde_json::json!([]), "{status}");
    let start_line = format!("starting version=\"{}\"", env!("CARGO_PKG_VERSION"));
    cluster.member(1).logged(&start_line).await;
    let metrics = get(&addr, "/metrics").await;
    assert_eq!(metrics.status, 200);
    assert!(metrics.body.contains("etcd_server_has_leader 1"), "{}", metrics.body);
    let page = get(&addr, "/").await;
    assert!(page.head.contains("content-type: text/html"), "{page:?}");
    assert!(page.body.contains("<html"), "{page:?}");
    let nothing = get(&addr, "/nothing").await;
    assert_eq!(nothing.status, 404, "{nothing:?}");
    let posted = request(&addr, "POST", "/health").await.expect("an answer");
    assert_eq!(posted.status, 405, "{posted:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn json_gateway_writes_and_reads_keys() {
    let (_cluster, addr) = single().await;
    let put = called(&addr, "/v3/kv/put", &json!({"key": "Zm9v", "value": "YmFy"})).await;
    let revision = put["header"]["revision"].as_str().expect("a string").to_owned();
    assert_eq!(put["header"]["member_id"], "1");
    let range = called(&addr, "/v3/kv/range", &json!({"key": "Zm9v"})).await;
    let kv = json!({
        "key": "Zm9v", "value": "YmFy", "version": "1",
        "create_revision": revision, "mod_revision": revision,
    });
    assert_eq!((&range["kvs"], &range["count"]), (&json!([kv]), &json!("1")));
    assert_eq!(range.get("more"), None, "false fields are omitted");
    for limit in [json!(1), json!("1")] {
        let all = json!({"key": "AA==", "rangeEnd": "AA==", "limit": limit});
        assert_eq!(called(&addr, "/v3/kv/range", &all).await["more"], true, "{limit}");
    }
    let txn = json!({
        "compare": [{"key": "Zm9v", "target": "CREATE", "createRevision": revision}],
        "success": [
            {"request_put": {"key": "Zm9v", "value": "YmF6"}},
            {"requestRange": {"key": "Zm9v"}},
        ],
    });
    let txn = called(&addr, "/v3/kv/txn", &txn).await;
    assert_eq!(txn["succeeded"], true);
    assert_eq!(txn["responses"][1]["response_range"]["kvs"][0]["value"], "YmF6");
    let delete = json!({"key": "Zm9v", "prev_kv": true});
    let deleted = called(&addr, "/v3/kv/deleterange", &delete).await;
    assert_eq!(
        (&deleted["deleted"], &deleted["prev_kvs"][0]["value"]),
        (&json!("1"), &json!("YmF6"))
    );
    let nothing = post(&addr, "/v3beta/kv/range", r#"{"key":"Zm9v"}"#).await;
    assert_eq!(value(&nothing).as_object().map(serde_json::Map::len), Some(1), "{nothing:?}");
}

fn put_op(key: &str, value: &str) -> pb::RequestOp {
    pb::RequestOp { request: Some(Request::RequestPut(put(key, value))) }
}

fn get_op(key: &str) -> pb::RequestOp {
    pb::RequestOp { request: Some(Request::RequestRange(range(key, ""))) }
}

async fn txn(client: &Client, txn: pb::TxnRequest) -> Result<pb::TxnResponse, Status> {
    client.timely(client.kv().txn(txn)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn put_honours_the_prev_kv_and_ignore_value_options() {
    let cluster = lone().await;
    let client = cluster.client(1);
    let asks = pb::PutRequest { prev_kv: true, ..put("k", "1") };
    let first = client.timely(client.kv().put(asks.clone())).await.expect("a write");
    assert_eq!(first.prev_kv, None);
    let second = client.timely(client.kv().put(asks)).await.expect("a write");
    assert_eq!(&second.prev_kv.expect("the previous value").value[..], b"1");
    let keeps = pb::PutRequest { ignore_value: true, ..put("k", "") };
    client.timely(client.kv().put(keeps)).await.expect("a write");
    let kept = client.get("k").await.expect("a read");
    assert_eq!((&kept.kvs[0].value[..], kept.kvs[0].version), (&b"1"[..], 3));
}

fn if_value(key: &str, result: CompareResult, value: &str) -> pb::Compare {
    pb::Compare {
        result: result.into(),
        target: CompareTarget::Value.into(),
        key: key.to_owned().into(),
        target_union: Some(TargetUnion::Value(value.to_owned().into())),
        ..pb::Compare::default()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transaction_runs_the_branch_that_its_comparisons_select() {
    let cluster = lone().await;
    let client = cluster.client(1);
    client.put("k", "1").await.expect("a write");
    let request = |expected: &str| pb::TxnRequest {
        compare: vec![if_value("k", CompareResult::Equal, expected)],
        success: vec![put_op("k", "2"), put_op("l", "2"), get_op("k")],
        failure: vec![get_op("k")],
    };
    let done = txn(client, request("1")).await.expect("a transaction");
    assert!(done.succeeded);
    assert_eq!(revision(done.header.as_ref()), 3, "all writes share one revision");
    let Some(Response::ResponseRange(read)) = &done.responses[2].response else {
        panic!("{done:?}");
    };
    assert_eq!(&read.kvs[0].value[..], b"2", "later operations see earlier ones");
    let not_done = txn(client, request("1")).await.expect("a transaction");
    assert!(!not_done.succeeded);
    assert_eq!(revision(not_done.header.as_ref()), 3);
    let Some(Response::ResponseRange(read)) = &not_done.responses[0].response else {
        panic!("{not_done:?}");
    };
    assert_eq!(&read.kvs[0].value[..], b"2");
    let twice = pb::TxnRequest {
        success: vec![put_op("k", "3"), put_op("k", "4")],
        ..pb::TxnRequest::default()
    };
    let text = "etcdserver: duplicate key given in txn request";
    refused(txn(client, twice).await, Code::InvalidArgument, text);
    let many: Vec<pb::RequestOp> = (0..129).map(|n| put_op(&format!("m{n}"), "")).collect();
    let many = pb::TxnRequest { success: many, ..pb::TxnRequest::default() };
    let text = "etcdserver: too many operations in txn request";
    refused(txn(client, many).await, Code::InvalidArgument, text);
    let inner = pb::TxnRequest { success: vec![put_op("n", "in")], ..pb::TxnRequest::default() };
    let outer = pb::TxnRequest {
        success: vec![pb::RequestOp { request: Some(Request::RequestTxn(inner)) }],
        ..pb::TxnRequest::default()
    };
    assert!(txn(client, outer).await.expect("a transaction").succeeded);
    assert_eq!(client.value("n").await.expect("a read"), Some(b"in".to_vec()));
}
