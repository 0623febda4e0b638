//! Queries the members for their leader and progress, and waits until they agree or one has caught
//! up.

use super::control::Cluster;
use crate::shared::grpc::{self, CallError, Link};
use raft_node::proto::etcdserverpb::{RangeRequest, RangeResponse, StatusRequest, StatusResponse};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

const REQUEST_DEADLINE: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const HEALTH_CHECK: &str = "/grpc.health.v1.Health/Check";
/// The gRPC code of a health check for an unknown service.
const NOT_FOUND: i32 = 5;
/// A health service that exists only on a preferred leader. It is SERVING once the member expects
/// no leadership transfer.
const PREFERRED_LEADER: &str = "preferred-leader";

/// The leader and term that the members agree on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Steady {
    /// The leader's index among the endpoints.
    pub leader: usize,
    /// The Raft term.
    pub term: u64,
}

impl Steady {
    /// Whether exactly one leadership transfer, to `member`, leads from this leader and term to
    /// those in `next`.
    pub fn is_one_transfer_to(self, member: usize, next: Self) -> bool {
        self.leader != member && next == Self { leader: member, term: self.term + 1 }
    }
}

/// The leader and term, if all `members` agree on them and the leader is one of `members`.
pub async fn steady(links: &[Arc<Link>], members: &[usize]) -> Option<Steady> {
    let mut agreed: Option<(u64, u64)> = None;
    let mut leader = None;
    for member in members {
        let status = status(&links[*member]).await?;
        let says = (status.leader, status.raft_term);
        if status.leader == 0 || agreed.is_some_and(|agreed| agreed != says) {
            return None;
        }
        agreed = Some(says);
        if status.header?.member_id == status.leader {
            leader = Some(*member);
        }
    }
    leader.zip(agreed).map(|(leader, (_, term))| Steady { leader, term })
}

/// Waits for [`steady`].
pub async fn until_steady(
    links: &[Arc<Link>],
    members: &[usize],
    within: Duration,
) -> Result<Steady, String> {
    let begun = Instant::now();
    loop {
        if let Some(steady) = steady(links, members).await {
            return Ok(steady);
        }
        if begun.elapsed() > within {
            return Err(format!(
                "the members did not agree on a leader within {} s",
                within.as_secs()
            ));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until `member` passes every health check, knows a leader, and has applied the log up to
/// the index that `leader` reported at the first query.
pub async fn until_back(
    cluster: &Arc<dyn Cluster>,
    links: &[Arc<Link>],
    member: usize,
    leader: usize,
    within: Duration,
) -> Result<(), String> {
    let begun = Instant::now();
    let mut goal = None;
    loop {
        if goal.is_none() {
            goal = status(&links[leader]).await.map(|status| status.raft_index);
        }
        let reason = match goal {
            Some(goal) => why_not_recovered(cluster, &links[member], member, goal).await?,
            None => Some("the leader does not answer"),
        };
        let Some(reason) = reason else {
            return Ok(());
        };
        if begun.elapsed() > within {
            let name = cluster.name(member);
            return Err(format!("{name} has not recovered after {} s: {reason}", within.as_secs()));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Why the member has not recovered yet, if it has not.
async fn why_not_recovered(
    cluster: &Arc<dyn Cluster>,
    link: &Link,
    member: usize,
    goal: u64,
) -> Result<Option<&'static str>, String> {
    let Some(status) = status(link).await else {
        return Ok(Some("the member does not answer"));
    };
    if status.leader == 0 {
        return Ok(Some("the member knows no leader"));
    }
    if status.raft_applied_index < goal {
        return Ok(Some("the member has not caught up"));
    }
    if !serves(link).await {
        return Ok(Some("the member's gRPC health is not SERVING"));
    }
    let read = RangeRequest { key: b"\0"[..].into(), ..Default::default() };
    if link.unary::<RangeResponse>(grpc::RANGE, &read, REQUEST_DEADLINE).await.is_err() {
        return Ok(Some("a linearizable read from the member failed"));
    }
    let cluster = cluster.clone();
    let healthy = tokio::task::spawn_blocking(move || cluster.is_healthy(member));
    let healthy = healthy.await.map_err(|stopped| stopped.to_string())??;
    Ok((!healthy).then_some("docker does not report the container as healthy"))
}

/// Checks gRPC health, using the strictest service that the server knows.
async fn serves(link: &Link) -> bool {
    for service in [PREFERRED_LEADER, "ready", ""] {
        match is_serving(link, service).await {
            Err(CallError::Status { code: NOT_FOUND, .. }) => {}
            answer => return answer.unwrap_or(false),
        }
    }
    false
}

/// Returns whether the member is configured as a preferred leader. For such a member, first waits
/// until no leadership transfer to it is pending.
pub async fn await_preference(link: &Link, within: Duration) -> Result<bool, String> {
    let begun = Instant::now();
    loop {
        match is_serving(link, PREFERRED_LEADER).await {
            Ok(true) => return Ok(true),
            Err(CallError::Status { code: NOT_FOUND, .. }) => return Ok(false),
            Ok(false) | Err(_) if begun.elapsed() > within => {
                return Err(format!(
                    "a member failed its preferred-leader check for {} s",
                    within.as_secs()
                ));
            }
            Ok(false) | Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Whether the member's gRPC health reports `service` as SERVING.
pub async fn is_serving(link: &Link, service: &str) -> Result<bool, CallError> {
    let request = HealthCheckRequest { service: service.to_owned() };
    let answer: HealthCheckResponse = link.unary(HEALTH_CHECK, &request, REQUEST_DEADLINE).await?;
    Ok(answer.status() == ServingStatus::Serving)
}

/// Calls `Maintenance.Status`. Returns `None` if the call fails.
pub async fn status(link: &Link) -> Option<StatusResponse> {
    link.unary(grpc::STATUS, &StatusRequest::default(), REQUEST_DEADLINE).await.ok()
}
