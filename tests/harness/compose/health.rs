//! Every probe of every member, compared with the actual state.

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
    /// It can be sent requests.
    pub ready: bool,
    /// It leads, and a quorum hears it.
    pub leads: bool,
}

/// Which probes are asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Probes {
    /// All of them.
    All,
    /// All but `raft-node health` by hand, which starts a process in the container each time.
    /// Docker's own probe is that very command, and is asked.
    Light,
}

/// Timeout for a change to show in every probe, even on a busy machine. Docker may need two probes
/// before it changes its verdict.
const SOON: Duration = Duration::from_secs(30);

pub async fn all_probes_agree(containers: &Containers) {
    containers.settled().await;
    lead_is_told(containers, &containers.ids(), Probes::All).await;
}

/// Waits until the light probes of these members report that they are ready, and which one leads.
pub async fn tell_the_lead(containers: &Containers, ids: &[u64]) {
    lead_is_told(containers, ids, Probes::Light).await;
}

async fn lead_is_told(containers: &Containers, ids: &[u64], probes: Probes) {
    within(SOON, &format!("{ids:?} to tell who leads"), async || {
        let lead = containers.led(ids).await;
        let mut all = Vec::new();
        for id in ids {
            let truth = Truth { ready: true, leads: *id == lead.id };
            let lies = lies(containers, *id, truth, probes).await;
            all.extend(lies.into_iter().map(|lie| format!("{id}: {lie}")));
        }
        if all.is_empty() { Ok(()) } else { Err(format!("under {lead:?}, {}", all.join(", "))) }
    })
    .await;
}

/// Waits until every probe of a running member reports exactly `truth`.
pub async fn tells(containers: &Containers, id: u64, truth: Truth) {
    within(SOON, &format!("member {id} to tell that {truth:?}"), async || {
        let lies = lies(containers, id, truth, Probes::All).await;
        if lies.is_empty() { Ok(()) } else { Err(lies.join(", ")) }
    })
    .await;
}

async fn lies(containers: &Containers, id: u64, truth: Truth, probes: Probes) -> Vec<String> {
    let client = containers.client(id);
    let mut lies = Vec::new();
    let mut hold = |probe: String, found: bool, wanted: bool| {
        if found != wanted {
            lies.push(format!("{probe} says {found}"));
        }
    };
    for (service, wanted) in [("", true), ("ready", truth.ready), ("leader", truth.leads)] {
        for (port, health) in [("client", client.health()), ("peer", client.peer_health())] {
            let serves = serves(health, service).await;
            hold(format!("{service:?} on the {port} port"), serves, wanted);
        }
        if probes == Probes::All {
            let exec = docker(&["exec", &name(id), "/raft-node", "health", service]);
            hold(format!("`raft-node health {service}`"), exec.is_ok(), wanted);
        }
    }
    let kv = serves(client.health(), "etcdserverpb.KV").await;
    hold("etcdserverpb.KV".to_owned(), kv, truth.ready);
    let registration = serves(client.peer_health(), "proto.NodeRegistration").await;
    hold("proto.NodeRegistration".to_owned(), registration, truth.ready);
    let addr = containers.client_addr(id);
    for (path, wanted) in [("/livez", true), ("/readyz", truth.ready), ("/health", truth.ready)] {
        let answer = http::request(&addr, "GET", path).await;
        hold(format!("GET {path}"), answer.is_ok_and(|answer| answer.status == 200), wanted);
    }
    let docker_says = containers.docker_health(id) == "healthy";
    hold("docker".to_owned(), docker_says, truth.ready);
    lies
}

async fn serves(mut health: HealthClient<Channel>, service: &str) -> bool {
    let request = HealthCheckRequest { service: service.to_owned() };
    let check = tokio::time::timeout(Duration::from_secs(2), health.check(request)).await;
    check.is_ok_and(|answer| {
        answer.is_ok_and(|answer| answer.get_ref().status() == ServingStatus::Serving)
    })
}

/// A member that is down or frozen answers nobody.
pub async fn is_silent(containers: &Containers, id: u64) {
    let client = containers.client(id).with_deadline(Duration::from_millis(500));
    let (alive, read, write) =
        tokio::join!(client.serves(""), client.get("any"), client.put("any", "value"));
    assert!(!alive, "member {id} calls itself alive");
    assert!(read.is_err(), "member {id} answers a read");
    assert!(write.is_err(), "member {id} answers a write");
}
