//! Tests the gRPC health and reflection services on the client port and the peer port.

use std::collections::BTreeSet;

use harness::{Cluster, Options, TIMEOUT};
use tokio_stream::StreamExt;
use tonic::transport::Channel;
use tonic::{Code, Streaming};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;
use tonic_reflection::pb::v1::{ServerReflectionRequest, ServerReflectionResponse};

fn question(service: &str) -> HealthCheckRequest {
    HealthCheckRequest { service: service.to_owned() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_and_peer_ports_both_answer_grpc_health_checks() {
    let cluster = Cluster::start(Options::single()).await;
    let client = cluster.client(1);
    let ports: [(HealthClient<Channel>, &str); 2] =
        [(client.health(), "etcdserverpb.KV"), (client.peer_health(), "proto.NodeRegistration")];
    for (mut health, port_service) in ports {
        for service in ["", "ready", "leader", port_service, "grpc.health.v1.Health"] {
            let answer = client.timely(health.clone().check(question(service))).await;
            let answer = answer.unwrap_or_else(|status| panic!("{service}: {status}"));
            assert_eq!(answer.status(), ServingStatus::Serving, "{service}");
        }
        let unknown = health.check(question("nonsense")).await.expect_err("unknown");
        assert_eq!(unknown.code(), Code::NotFound);
    }
}

/// The next status of a health watch.
async fn next(watch: &mut Streaming<HealthCheckResponse>) -> Option<ServingStatus> {
    let verdict = tokio::time::timeout(TIMEOUT, watch.next()).await.expect("a verdict in time");
    verdict.and_then(Result::ok).map(|verdict| verdict.status())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grpc_health_watch_reports_every_change_of_the_serving_status() {
    let mut cluster = Cluster::start(Options::default()).await;
    let lead = cluster.settled().await;
    let others = cluster.others(lead.id);
    let follower = cluster.client(others[0]).clone();
    let mut health = follower.health();
    let mut ready = health.watch(question("ready")).await.expect("a watch").into_inner();
    let mut leads = health.watch(question("leader")).await.expect("a watch").into_inner();
    assert_eq!(next(&mut ready).await, Some(ServingStatus::Serving));
    assert_eq!(next(&mut leads).await, Some(ServingStatus::NotServing));
    cluster.kill(others[1]);
    cluster.kill(lead.id);
    assert_eq!(next(&mut ready).await, Some(ServingStatus::NotServing), "no majority");
    cluster.restart(lead.id);
    assert_eq!(next(&mut ready).await, Some(ServingStatus::Serving));
    cluster.settled().await;
    // The watch reports the shutdown, and does not keep the member from stopping cleanly.
    let (last, ()) = tokio::join!(last_verdict(&mut ready), cluster.stop(others[0]));
    assert_eq!(last, Some(ServingStatus::NotServing));
}

/// The last status before the watch ends.
async fn last_verdict(watch: &mut Streaming<HealthCheckResponse>) -> Option<ServingStatus> {
    let mut last = None;
    while let Some(verdict) = next(watch).await {
        last = Some(verdict);
    }
    last
}

async fn reflected(channel: Channel, request: MessageRequest) -> ServerReflectionResponse {
    let request = ServerReflectionRequest { host: String::new(), message_request: Some(request) };
    let requests = tokio_stream::once(request);
    let mut client = ServerReflectionClient::new(channel);
    let mut answers =
        client.server_reflection_info(requests).await.expect("reflection").into_inner();
    answers.next().await.expect("an answer").expect("no error")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grpc_reflection_lists_the_available_services() {
    let cluster = Cluster::start(Options::single()).await;
    let client = cluster.client(1);
    let ports = [
        (
            client.channel(),
            &["etcdserverpb.KV", "etcdserverpb.Maintenance", "etcdserverpb.Cluster"][..],
            "etcdserverpb.KV.Txn",
        ),
        (
            client.peer_channel(),
            &["raft.v1.Raft", "proto.NodeRegistration"][..],
            "proto.NodeRegistration.RequestVote",
        ),
    ];
    for (channel, services, symbol) in ports {
        let list = MessageRequest::ListServices(String::new());
        let answer = reflected(channel.clone(), list).await.message_response;
        let Some(MessageResponse::ListServicesResponse(list)) = answer else {
            panic!("{answer:?}");
        };
        let listed: BTreeSet<String> =
            list.service.into_iter().map(|service| service.name).collect();
        for service in services.iter().chain(&["grpc.health.v1.Health"]) {
            assert!(listed.contains(*service), "{service} is not in {listed:?}");
        }
        let symbol = MessageRequest::FileContainingSymbol(symbol.to_owned());
        let answer = reflected(channel, symbol).await.message_response;
        assert!(
            matches!(&answer, Some(MessageResponse::FileDescriptorResponse(files))
                if !files.file_descriptor_proto.is_empty()),
            "{answer:?}"
        );
    }
}
