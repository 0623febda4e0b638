//! Tests of the admin routes, called as probes, scrapers and browsers call them.

use std::sync::{Arc, RwLock};

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::{Method, Request, StatusCode, header};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use tower::ServiceExt;

use crate::handlers::{Overview, PeerContact, PeerReports, ResponseMemory, Server};
use crate::kv;
use crate::node::{
    self, CallSample, Event, Handle, Limits, LoadHistory, LoadSample, Member, MemberReport,
    RequestError,
};
use crate::raft::{Index, NodeId};

use super::{Versions, query_values, router};

const BODY_BYTES_MAX: usize = 1 << 20;

/// Builds the routes of a fake leader, after `change` has edited its status. Read barriers succeed
/// if the status still names a leader.
fn routes(change: impl FnOnce(&mut node::Status)) -> Router {
    routes_over(Arc::new(RwLock::new(kv::Machine::new())), change)
}

/// Like `routes`, but backed by the store `machine`.
fn routes_over(
    machine: Arc<RwLock<kv::Machine>>,
    change: impl FnOnce(&mut node::Status),
) -> Router {
    let id = NodeId::new(1).expect("positive");
    let mut status = node::Status {
        name: "<b>node1".into(),
        commit: Index(9),
        applied: Index(8),
        last_index: Index(9),
        log_bytes: 4096,
        match_indexes: Arc::new([(NodeId::new(2).expect("positive"), Index(7))].into()),
        ..node::Status::leading(id)
    };
    change(&mut status);
    let has_leader = status.leader.is_some();
    let members = vec![Member {
        id,
        name: "<b>node1".to_owned(),
        peer_addr: "node1:5001".to_owned(),
        client_addrs: vec![],
        learner: false,
        replica: false,
    }];
    let (handle, mut ends) = Handle::for_tests(machine, members);
    ends.status.send_replace(Arc::new(status));
    tokio::spawn(async move {
        while let Some(event) = ends.requests.recv().await {
            match event {
                Event::Read { reply } => {
                    let _ =
                        reply.send(if has_leader { Ok(()) } else { Err(RequestError::NoLeader) });
                }
                other => panic!("unexpected event: {other:?}"),
            }
        }
    });
    let syncs = CallSample { calls: 1, p50_us: 300, p99_us: 300 };
    handle.load().add([LoadSample { at_ms: 5000, watches: 3, syncs, ..LoadSample::default() }]);
    let versions = Versions { server: "3.6.1", cluster: "3.6.0", storage: "3.6.0", node: "0.9.0" };
    let (work, _) = std::sync::mpsc::sync_channel(1);
    let overview = Overview::new(handle.clone(), Arc::new(Alone));
    tokio::spawn(overview.clone().run());
    let server = Server::new(handle, ResponseMemory::new(1 << 20, work));
    router(server, overview, versions, |format| format!("{format:?} 1\n"))
}

/// The peers of a single-member cluster: there are none, so a request for a report panics.
struct Alone;

impl PeerReports for Alone {
    fn report(
        &self,
        member: NodeId,
        _: LoadHistory,
    ) -> BoxFuture<'static, Result<MemberReport, String>> {
        panic!("there is no member {member}")
    }

    fn contacts(&self) -> Vec<PeerContact> {
        Vec::new()
    }
}

async fn ask(routes: &Router, method: Method, path: &str) -> (StatusCode, String) {
    let request = Request::builder().method(method).uri(path).body(Body::empty());
    let request = request.expect("a valid request");
    let response = routes.clone().oneshot(request).await.expect("infallible");
    let status = response.status();
    let body = to_bytes(response.into_body(), BODY_BYTES_MAX).await.expect("a small body");
    (status, String::from_utf8(body.to_vec()).expect("text"))
}

async fn get(routes: &Router, path: &str) -> (StatusCode, String) {
    ask(routes, Method::GET, path).await
}

fn ok(body: &str) -> (StatusCode, String) {
    (StatusCode::OK, body.to_owned())
}

fn unavailable(body: &str) -> (StatusCode, String) {
    (StatusCode::SERVICE_UNAVAILABLE, body.to_owned())
}

#[tokio::test]
async fn all_probes_pass_on_a_healthy_member() {
    let routes = routes(|_| {});
    assert_eq!(get(&routes, "/health").await, ok(r#"{"health":"true","reason":""}"#));
    assert_eq!(get(&routes, "/livez").await, ok("ok\n"));
    assert_eq!(get(&routes, "/readyz").await, ok("ok\n"));
    let verbose = "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n\
                   [+]apply ok\n[+]non_learner ok\n[+]started ok\nok\n";
    assert_eq!(get(&routes, "/readyz?verbose").await, ok(verbose));
    assert_eq!(get(&routes, "/metrics").await, ok("Prometheus 1\n"));
    let version = concat!(
        r#"{"etcdserver":"3.6.1","etcdcluster":"3.6.0","storage":"3.6.0","#,
        r#""raft_node":"0.9.0"}"#
    );
    assert_eq!(get(&routes, "/version").await, ok(version));
}

#[tokio::test]
async fn every_obstacle_fails_readiness_and_only_a_stalled_loop_fails_liveness() {
    for obstacle in node::Obstacle::ALL {
        let routes = routes(|status| *status = node::Status::with(obstacle));
        let passes = async |path| get(&routes, path).await.0 == StatusCode::OK;
        assert!(!passes("/readyz").await, "{obstacle:?}");
        assert_eq!(passes("/livez").await, obstacle != node::Obstacle::Frozen, "{obstacle:?}");
        // `/health` judges alarms by the store, which has none here.
        let is_healthy = matches!(obstacle, node::Obstacle::Learner | node::Obstacle::Corrupt);
        assert_eq!(passes("/health").await, is_healthy, "{obstacle:?}");
    }
}

#[tokio::test]
async fn v2_request_gets_404_with_a_hint_to_use_v3() {
    let (status, body) = get(&routes(|_| {}), "/v2/keys/greeting").await;
    assert!(status == 404 && body.contains("use v3"), "{status} {body}");
}

#[tokio::test]
async fn without_a_leader_a_member_is_alive_and_not_ready() {
    let routes = routes(|status| status.leader = None);
    let no_leader = "{\"health\":\"false\",\"reason\":\"RAFT NO LEADER\"}\n";
    assert_eq!(get(&routes, "/health").await, unavailable(no_leader));
    let alone = ok(r#"{"health":"true","reason":""}"#);
    assert_eq!(get(&routes, "/health?serializable=true").await, alone);
    assert_eq!(get(&routes, "/livez").await, ok("ok\n"));
    let failed = "[-]linearizable_read failed: etcdserver: no leader\n\n";
    assert_eq!(get(&routes, "/readyz/linearizable_read").await, unavailable(failed));
    assert_eq!(get(&routes, "/readyz?exclude=linearizable_read").await, ok("ok\n"));
    let (status, body) = get(&routes, "/readyz").await;
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
    assert!(body.contains("[+]non_learner ok\n"), "a failure must list all checks: {body}");
}

#[tokio::test]
async fn member_halted_by_an_unsupported_log_entry_is_alive_but_not_ready() {
    let routes = routes(|status| status.halted_before = Some(Index(7)));
    assert_eq!(get(&routes, "/livez").await, ok("ok\n"), "a restart would not help");
    let failed =
        "[-]apply failed: log entry 7 is not understood by this release: upgrade this member\n\n";
    assert_eq!(get(&routes, "/readyz/apply").await, unavailable(failed));
    let (status, body) = get(&routes, "/health?serializable=true").await;
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
    assert!(body.contains("apply halted"), "a halted member must refuse stale reads: {body}");
}

#[tokio::test]
async fn alarm_fails_the_health_check_unless_it_is_excluded() {
    let machine = Arc::new(RwLock::new(kv::Machine::new()));
    let routes = routes_over(Arc::clone(&machine), |_| {});
    let raise = |index, kind| {
        let alarm = kv::Alarm { member: 1, kind };
        let request = kv::AlarmRequest { action: kv::AlarmAction::Raise, alarm, automatic: false };
        let mut machine = machine.write().expect("no panic");
        let at = kv::LogPosition { term: 1, index };
        machine.apply(at, kv::Command::Alarm(request)).expect("raised");
        machine.compact_step(0);
    };
    raise(1, kv::AlarmKind::NoSpace);
    let alarm =
        |name| unavailable(&format!("{{\"health\":\"false\",\"reason\":\"ALARM {name}\"}}\n"));
    assert_eq!(get(&routes, "/health").await, alarm("NOSPACE"));
    assert_eq!(get(&routes, "/health?serializable=true").await, alarm("NOSPACE"));
    let healthy = ok(r#"{"health":"true","reason":""}"#);
    assert_eq!(get(&routes, "/health?exclude=NOSPACE").await, healthy);
    assert_eq!(get(&routes, "/readyz").await, ok("ok\n"), "reads are served");
    raise(2, kv::AlarmKind::Corrupt);
    assert_eq!(get(&routes, "/health?exclude=NOSPACE").await, alarm("CORRUPT"));
    assert_eq!(get(&routes, "/health?exclude=NOSPACE&exclude=CORRUPT").await, healthy);
    let failed = "[-]data_corruption failed: alarm activated: CORRUPT\n\n";
    assert_eq!(get(&routes, "/readyz/data_corruption").await, unavailable(failed));
    let (_, status) = get(&routes, "/status").await;
    assert!(status.contains(r#""alarms":[{"member":1,"alarm":"NOSPACE"},"#), "{status}");
}

#[tokio::test]
async fn member_without_data_passes_livez_and_fails_readyz() {
    let routes = routes(|status| status.lacks_data = true);
    assert_eq!(get(&routes, "/livez/serializable_read").await, ok("ok\n"));
    let failed =
        "[-]serializable_read failed: this member has not received the cluster's data yet\n\n";
    assert_eq!(get(&routes, "/readyz/serializable_read").await, unavailable(failed));
}

#[tokio::test]
async fn stopping_member_is_live_and_not_ready() {
    let routes = routes(|status| status.shutting_down = true);
    assert_eq!(get(&routes, "/livez").await, ok("ok\n"));
    let failed = "[-]started failed: this member is shutting down\n\n";
    assert_eq!(get(&routes, "/readyz/started").await, unavailable(failed));
}

#[tokio::test]
async fn stalled_event_loop_fails_livez() {
    let routes = routes(|status| status.alive = false);
    let (status, body) = get(&routes, "/livez").await;
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
    assert!(body.starts_with("[-]event_loop failed: "), "{body}");
}

#[tokio::test]
async fn request_for_an_unknown_health_check_returns_404() {
    let routes = routes(|_| {});
    assert_eq!(get(&routes, "/readyz/nonsense").await.0, StatusCode::NOT_FOUND);
    assert_eq!(get(&routes, "/livez/linearizable_read").await.0, StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn admin_routes_accept_only_the_http_methods_get_head_and_options() {
    let routes = routes(|_| {});
    let paths = [
        "/",
        "/console/app.js",
        "/status",
        "/health",
        "/livez",
        "/livez/serializable_read",
        "/readyz",
        "/readyz/started",
        "/version",
        "/metrics",
    ];
    for path in paths {
        assert_eq!(get(&routes, path).await.0, StatusCode::OK, "GET {path}");
        assert_eq!(ask(&routes, Method::HEAD, path).await, ok(""), "HEAD {path}");
        assert_eq!(ask(&routes, Method::OPTIONS, path).await.0, StatusCode::OK, "OPTIONS {path}");
        for method in [Method::POST, Method::DELETE] {
            let answer = ask(&routes, method.clone(), path).await;
            assert_eq!(answer.0, StatusCode::METHOD_NOT_ALLOWED, "{method} {path}");
        }
    }
}

#[tokio::test]
async fn failing_health_probe_also_fails_for_http_head_and_options_requests() {
    let routes = routes(|status| status.halted_before = Some(Index(7)));
    for method in [Method::HEAD, Method::OPTIONS] {
        for path in ["/health?serializable=true", "/readyz/apply"] {
            let status = ask(&routes, method.clone(), path).await.0;
            assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE, "{method} {path}");
        }
        assert_eq!(ask(&routes, method, "/cluster").await.0, StatusCode::METHOD_NOT_ALLOWED);
    }
}

#[tokio::test]
async fn status_route_returns_the_member_state_as_json() {
    let routes = routes(|_| {});
    let (status, body) = get(&routes, "/status").await;
    assert_eq!(status, StatusCode::OK);
    let view: serde_json::Value = serde_json::from_str(&body).expect("JSON");
    assert_eq!(view["name"], "<b>node1");
    assert_eq!((&view["term"], &view["leader"]), (&5.into(), &1.into()));
    assert_eq!(view["cluster_id"], "c1");
    assert_eq!((&view["commit_index"], &view["applied_index"]), (&9.into(), &8.into()));
    assert_eq!((&view["revision"], &view["compact_revision"]), (&1.into(), &(-1).into()));
    assert_eq!(view["members"][0]["this"], true);
    assert_eq!(view["peers"], serde_json::json!([]), "a single member has no peers");
}

#[tokio::test]
async fn console_content_security_policy_forbids_foreign_origins() {
    let routes = routes(|_| {});
    let request = Request::builder().uri("/").body(Body::empty()).expect("a valid request");
    let response = routes.oneshot(request).await.expect("infallible");
    let policy = response.headers()[header::CONTENT_SECURITY_POLICY].to_str().expect("text");
    assert!(policy.contains("default-src 'none'") && policy.contains("connect-src 'self'"));
    assert!(!policy.contains("unsafe"), "{policy}");
}

#[tokio::test]
async fn console_serves_only_its_embedded_files() {
    let routes = routes(|_| {});
    assert_eq!(get(&routes, "/console/lib/dom.js").await.0, StatusCode::OK);
    for path in ["/console/mod.rs", "/console/../status", "/console/lib"] {
        assert_eq!(get(&routes, path).await.0, StatusCode::NOT_FOUND, "{path}");
    }
}

#[test]
fn url_query_parser_returns_every_value_of_a_parameter() {
    let query = Some("verbose&exclude=NOSPACE&exclude=&serializable=true");
    assert_eq!(query_values(query, "verbose"), [""]);
    assert_eq!(query_values(query, "exclude"), ["NOSPACE", ""]);
    assert_eq!(query_values(query, "serializable"), ["true"]);
    assert!(query_values(query, "verb").is_empty());
    assert!(query_values(None, "verbose").is_empty());
}

#[tokio::test]
async fn console_event_stream_sends_each_load_sample_only_once() {
    let request = Request::builder().uri("/cluster").body(Body::empty()).expect("a valid request");
    let response = routes(|_| {}).oneshot(request).await.expect("infallible");
    assert_eq!(response.headers()[header::CONTENT_TYPE], "text/event-stream");
    let mut events = response.into_body().into_data_stream();
    let mut next = async || {
        let event = events.next().await.expect("the stream stays open").expect("no stream error");
        let json = event.strip_prefix(b"data: ").expect("an event");
        serde_json::from_slice::<serde_json::Value>(json).expect("JSON")
    };
    let cluster = next().await;
    let member = &cluster["members"][0];
    assert_eq!((&cluster["by"], &member["silent_ms"]), (&"1".into(), &serde_json::Value::Null));
    assert_eq!(member["report"]["role"], "leader");
    assert_eq!(member["report"]["quota_bytes"], Limits::for_tests().quota_bytes);
    assert_eq!(member["report"]["log_bytes"], 4096);
    assert_eq!(member["report"]["match_indexes"], serde_json::json!({"2": 7}));
    assert!(member["report"]["uptime_ms"].is_u64(), "{member}");
    assert_eq!(member["samples"][0]["watches"], 3);
    assert_eq!(member["samples"][0]["syncs"]["p99_us"], 300);
    let later = next().await;
    assert_eq!(later["members"][0]["samples"], serde_json::json!([]), "samples are sent only once");
}
