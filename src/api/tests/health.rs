//! Tests what the health service reports while a member changes its state, and when it shuts down.

use tonic_health::pb::health_check_response::ServingStatus;

use super::*;
use crate::proto::etcdserverpb::lease_client::LeaseClient;

fn ask(service: &str) -> HealthCheckRequest {
    HealthCheckRequest { service: service.to_owned() }
}

#[tokio::test]
async fn health_is_answered_on_both_ports() {
    let node = member(true).await;
    for (channel, served) in
        [(node.client, "etcdserverpb.KV"), (node.peer, "proto.NodeRegistration")]
    {
        let mut health = HealthClient::new(channel);
        for service in ["", "ready", "leader", served] {
            let answer = health.check(ask(service)).await.expect("known").into_inner();
            assert_eq!(answer.status(), ServingStatus::Serving, "{service}");
        }
        for service in ["nonsense", "etcdserverpb.Nothing"] {
            let status = health.check(ask(service)).await.expect_err("unknown");
            assert_eq!(status.code(), Code::NotFound);
        }
    }
}

#[tokio::test]
async fn health_watch_reports_changes_until_shutdown_on_the_client_and_peer_ports() {
    for on_peer_port in [false, true] {
        let node = member(true).await;
        let mut health = HealthClient::new(if on_peer_port { node.peer } else { node.client });
        let mut verdicts = health.watch(ask("ready")).await.expect("known").into_inner();
        let mut unknown = health.watch(ask("nonsense")).await.expect("watched").into_inner();
        let first = verdicts.next().await.expect("goes on").expect("no error");
        assert_eq!(first.status(), ServingStatus::Serving);
        let first = unknown.next().await.expect("goes on").expect("no error");
        assert_eq!(first.status(), ServingStatus::ServiceUnknown);
        node.status.send_modify(|status| Arc::make_mut(status).disk_hung = true);
        let second = verdicts.next().await.expect("goes on").expect("no error");
        assert_eq!(second.status(), ServingStatus::NotServing);
        assert!(futures_util::FutureExt::now_or_never(unknown.next()).is_none(), "it stays open");
        node.status.send_modify(|status| Arc::make_mut(status).shutting_down = true);
        for mut watch in [verdicts, unknown] {
            let end = tokio::time::timeout(Duration::from_secs(20), watch.next()).await;
            assert!(end.expect("it ends").is_none(), "a watch must not outlive the node");
        }
    }
}

#[tokio::test]
async fn peer_port_limits_the_number_of_health_watches() {
    let node = member(true).await;
    let mut watches = Vec::new();
    let refused = loop {
        match HealthClient::new(node.peer.clone()).watch(ask("")).await {
            Ok(watch) => watches.push(watch),
            Err(status) => break status,
        }
        assert!(watches.len() < 1000, "the watch limit was not enforced");
    };
    assert_eq!((watches.len(), refused.code()), (256, Code::ResourceExhausted));
}

#[tokio::test]
async fn idle_lease_keep_alive_stream_ends_when_the_member_stops() {
    let node = member(true).await;
    let nothing = tokio_stream::pending::<pb::LeaseKeepAliveRequest>();
    let opened = LeaseClient::new(node.client).lease_keep_alive(nothing).await;
    let mut answers = opened.expect("it is served").into_inner();
    node.server.end_streams();
    let end = tokio::time::timeout(Duration::from_secs(20), answers.next()).await;
    end.expect("it ends").expect("a reason").expect_err("the member stops");
}
