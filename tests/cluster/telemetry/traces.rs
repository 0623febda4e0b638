//! Tests of traces of requests, as an OpenTelemetry collector receives them.

use std::collections::BTreeSet;

use harness::{Client, Cluster, Options, TIMEOUT, eventually};
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::otlp::any_value::Value;
use raft_node::proto::otlp::trace_service_server::{TraceService, TraceServiceServer};
use raft_node::proto::otlp::{
    ExportTraceServiceRequest, ExportTraceServiceResponse, ResourceSpans, Span,
};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};

/// The id of the caller's span.
const CALLER: u64 = 0xca11;

/// The id of a trace that the caller does not sample.
const UNSAMPLED: u128 = 1 << 100;

/// The id of a trace that is sent to a member without `RAFT_TRACING_ADDRESS`.
const UNWANTED: u128 = 2 << 100;

/// Forwards the spans that members export.
struct Receiver(mpsc::UnboundedSender<ExportTraceServiceRequest>);

#[tonic::async_trait]
impl TraceService for Receiver {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        // Ignore a closed channel: the test may have ended.
        let _ = self.0.send(request.into_inner());
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

/// The spans that a collector has received.
struct Collector {
    addr: String,
    exports: mpsc::UnboundedReceiver<ExportTraceServiceRequest>,
    /// The ids of all traces received so far.
    seen: BTreeSet<Vec<u8>>,
}

impl Collector {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let addr = listener.local_addr().expect("bound").to_string();
        let (sender, exports) = mpsc::unbounded_channel();
        let server = Server::builder().add_service(TraceServiceServer::new(Receiver(sender)));
        tokio::spawn(server.serve_with_incoming(TcpIncoming::from(listener)));
        Self { addr, exports, seen: BTreeSet::new() }
    }

    /// Waits for a trace, and returns its spans with the names of their members.
    async fn trace(&mut self, id: u128) -> Vec<(String, Span)> {
        loop {
            let export = tokio::time::timeout(TIMEOUT, self.exports.recv()).await;
            let export = export.expect("an export").expect("the collector runs");
            let mut spans: Vec<_> = export.resource_spans.into_iter().flat_map(of_member).collect();
            self.seen.extend(spans.iter().map(|(_, span)| span.trace_id.to_vec()));
            spans.retain(|(_, span)| span.trace_id[..] == id.to_be_bytes());
            if !spans.is_empty() {
                return spans;
            }
        }
    }
}

fn of_member(resource: ResourceSpans) -> Vec<(String, Span)> {
    let attributes = resource.resource.expect("its origin").attributes;
    let name = attributes.into_iter().find(|attribute| attribute.key == "service.instance.id");
    let Some(Value::StringValue(name)) = name.and_then(|attribute| attribute.value?.value) else {
        panic!("the spans have no service.instance.id");
    };
    let spans = resource.scope_spans.into_iter().flat_map(|scope| scope.spans);
    spans.map(|span| (name.clone(), span)).collect()
}

/// Puts a key as part of the caller's trace, sampled or not.
async fn put(client: &Client, trace: u128, is_sampled: bool) -> Result<(), String> {
    let message = pb::PutRequest { key: "k".into(), value: "v".into(), ..Default::default() };
    let mut request = Request::new(message);
    let parent = format!("00-{trace:032x}-{CALLER:016x}-{:02x}", u8::from(is_sampled));
    request.metadata_mut().insert("traceparent", parent.parse().expect("ASCII"));
    let answer = client.timely(client.kv().put(request)).await;
    answer.map(drop).map_err(|status| status.to_string())
}

/// The members that have a span called `name`.
fn members<'a>(spans: &'a [(String, Span)], name: &str) -> BTreeSet<&'a str> {
    let named = spans.iter().filter(|(_, span)| span.name == name);
    named.map(|(member, _)| member.as_str()).collect()
}

fn span<'a>(spans: &'a [(String, Span)], name: &str) -> &'a (String, Span) {
    let found = spans.iter().find(|(_, span)| span.name == name);
    found.unwrap_or_else(|| panic!("no {name}: {spans:#?}"))
}

async fn surely_put(client: &Client, trace: u128) {
    eventually("a write", async || put(client, trace, true).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn trace_of_write_has_spans_of_every_member() {
    let mut collector = Collector::start().await;
    let options = Options::default().env("RAFT_TRACING_ADDRESS", collector.addr.clone());
    let mut cluster = Cluster::start(options).await;
    let lead = cluster.settled().await;
    let follower = cluster.others(lead.id)[0];
    let client = cluster.client(follower).clone();
    let all = BTreeSet::from(["node1", "node2", "node3"]);
    let mut trace = 0;
    let spans = eventually("spans from every member", async || {
        trace += 1;
        put(&client, UNSAMPLED, false).await?;
        put(&client, trace, true).await?;
        // Retry with a new trace if a member applied the entry too late to appear in this trace.
        let spans = collector.trace(trace).await;
        let is_whole = members(&spans, "apply entry") == all;
        if is_whole { Ok(spans) } else { Err(format!("{spans:#?}")) }
    })
    .await;

    let (member, call) = span(&spans, "etcdserverpb.KV/Put");
    assert_eq!(member, &format!("node{follower}"));
    assert_eq!(call.parent_span_id[..], CALLER.to_be_bytes());
    let (_, commit) = span(&spans, "commit");
    assert_eq!(commit.parent_span_id, call.span_id);
    assert!(call.start_time_unix_nano <= commit.start_time_unix_nano, "{spans:#?}");
    assert!(commit.end_time_unix_nano <= call.end_time_unix_nano, "{spans:#?}");
    assert_eq!(members(&spans, "write entry"), all);
    for (_, part) in spans.iter().filter(|(_, span)| span.name.ends_with(" entry")) {
        assert_eq!(part.parent_span_id, commit.span_id, "{spans:#?}");
    }

    // Spans that ended just before a stop are exported as well.
    let last = trace + 1;
    surely_put(&client, last).await;
    cluster.stop(follower).await;
    collector.trace(last).await;

    cluster.member(follower).unset("RAFT_TRACING_ADDRESS");
    cluster.restart(follower);
    cluster.settled().await;
    surely_put(&client, UNWANTED).await;
    surely_put(cluster.client(lead.id), last + 1).await;
    collector.trace(last + 1).await;
    for id in [UNSAMPLED, UNWANTED] {
        assert!(!collector.seen.contains(&id.to_be_bytes()[..]), "trace {id:x} was exported");
    }
}
