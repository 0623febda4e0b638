//! Checks that every health probe of a member reports the member's actual state.

use std::time::Duration;

use tonic::transport::Channel;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use super::containers::{Containers, name};
use super::docker::docker;
use crate::{http, within};

/// The actual state of a running member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Truth {
    /// Whether the member can serve requests.
    pub ready: bool,
    /// Whether the member leads and is in contact with a quorum.
    pub leads: bool,
}

/// Which probes to check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Probes {
    /// Every probe.
    All,
    /// Every probe except `raft-node health` through `docker exec`, which starts a process each
    /// time. Docker's health status, which runs the same command, is still checked.
    Light,
}

/// Timeout for a change to show in every probe, even on a busy machine. Docker may need two probes
/// before it changes its verdict.
const PROBE_TIMEOUT: Duration = Duration::from_secs(30);

pub async fn all_probes_agree(containers: &Containers) {
    containers.settled().await;
    wait_for_correct_probes(containers, &containers.ids(), Probes::All).await;
}

/// Waits until the health probes of the members `ids` report readiness and the correct leader.
/// Skips the probe that needs `docker exec`.
pub async fn probes_report_leader(containers: &Containers, ids: &[u64]) {
    wait_for_correct_probes(containers, ids, Probes::Light).await;
}

async fn wait_for_correct_probes(containers: &Containers, ids: &[u64], probes: Probes) {
    within(PROBE_TIMEOUT, &format!("{ids:?} to report the leader"), async || {
        let lead = containers.led(ids).await;
        let mut all = Vec::new();
        for id in ids {
            let truth = Truth { ready: true, leads: *id == lead.id };
            let mismatches = mismatches(containers, *id, truth, probes).await;
            all.extend(mismatches.into_iter().map(|mismatch| format!("{id}: {mismatch}")));
        }
        if all.is_empty() { Ok(()) } else { Err(format!("under {lead:?}, {}", all.join(", "))) }
    })
    .await;
}

/// Waits until every health probe of the running member `id` reports the expected state, `truth`.
pub async fn tells(containers: &Containers, id: u64, truth: Truth) {
    within(PROBE_TIMEOUT, &format!("member {id} to report {truth:?}"), async || {
        let mismatches = mismatches(containers, id, truth, Probes::All).await;
        if mismatches.is_empty() { Ok(()) } else { Err(mismatches.join(", ")) }
    })
    .await;
}

async fn mismatches(containers: &Containers, id: u64, truth: Truth, probes: Probes) -> Vec<String> {
    let client = containers.client(id);
    let mut mismatches = Vec::new();
    let mut compare = |probe: String, found: bool, wanted: bool| {
        if found != wanted {
            mismatches.push(format!("{probe} says {found}"));
        }
    };
    for (service, wanted) in [("", true), ("ready", truth.ready), ("leader", truth.leads)] {
        for (port, health) in [("client", client.health()), ("peer", client.peer_health())] {
            let serves = serves(health, service).await;
            compare(format!("{service:?} on the {port} port"), serves, wanted);
        }
        if probes == Probes::All {
            let exec = docker(&["exec", &name(id), "/raft-node", "health", service]);
            compare(format!("`raft-node health {service}`"), exec.is_ok(), wanted);
        }
    }
    let kv = serves(client.health(), "etcdserverpb.KV").await;
    compare("etcdserverpb.KV".to_owned(), kv, truth.ready);
    let registration = serves(client.peer_health(), "proto.NodeRegistration").await;
    compare("proto.NodeRegistration".to_owned(), registration, truth.ready);
    let addr = containers.client_addr(id);
    for (path, wanted) in [("/livez", true), ("/readyz", truth.ready), ("/health", truth.ready)] {
        let answer = http::request(&addr, "GET", path).await;
        compare(format!("GET {path}"), answer.is_ok_and(|answer| answer.status == 200), wanted);
    }
    let docker_says = containers.docker_health(id) == "healthy";
    compare("docker".to_owned(), docker_says, truth.ready);
    mismatches
}

async fn serves(mut health: HealthClient<Channel>, service: &str) -> bool {
    let request = HealthCheckRequest { service: service.to_owned() };
    let check = tokio::time::timeout(Duration::from_secs(2), health.check(request)).await;
    check.is_ok_and(|answer| {
        answer.is_ok_and(|answer| answer.get_ref().status() == ServingStatus::Serving)
    })
}

/// Asserts that a member, which is down or frozen, answers no health check, read or write.
pub async fn is_silent(containers: &Containers, id: u64) {
    let client = containers.client(id).with_deadline(Duration::from_millis(500));
    let (alive, read, write) =
        tokio::join!(client.serves(""), client.get("any"), client.put("any", "value"));
    assert!(!alive, "member {id} answers a health check");
    assert!(read.is_err(), "member {id} answers a read");
    assert!(write.is_err(), "member {id} answers a write");
}
