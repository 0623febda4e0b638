//! `grpc.health.v1.Health` on both ports.
//!
//! The result is computed from the status of the node at each request, so it is never out of date.
//! For an unknown service, `Check` fails with `NOT_FOUND` and `Watch` reports `SERVICE_UNKNOWN`. A
//! watch ends when the node shuts down, because the port waits for the end of all requests.

use std::pin::Pin;
use std::sync::Arc;

use futures_util::stream;
use tokio::sync::{Semaphore, watch};
use tokio_stream::Stream;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use crate::handlers::HealthMonitor;
use crate::node::{self, Handle, NoStore};
use crate::raft::NodeId;

/// Maximum number of health watches on the peer port. A limit is needed because they run on the
/// consensus thread, and any host may open them.
const PEER_WATCHES_MAX: usize = 256;

/// A health service name that exists only on a member with a raised leader priority. `Check`
/// returns `SERVING` once that member is ready and is no longer waiting to become the leader.
pub(super) const PREFERRED_LEADER: &str = "preferred-leader";

/// A health service name that exists only while this member forwards a request to transfer
/// leadership to `target`. The leader queries the name to verify that request.
pub(super) fn transfer_to(target: NodeId) -> String {
    format!("transfer-to-{target}")
}

/// The property that a health check tests. The request's service name selects it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Question {
    /// `""`: is the member alive?
    Alive,
    /// `ready`, or the name of a service of this port: does the member serve requests?
    Ready,
    /// `leader`: is the member the leader, confirmed by a quorum?
    Leader,
    /// Any other name.
    Unknown,
}

/// Implements `grpc.health.v1.Health` for one port. `services` lists that port's services.
pub(super) struct HealthService {
    handle: Handle<NoStore>,
    services: &'static [&'static str],
    /// The health monitor that all health watches share. `None` on the peer port, where each watch
    /// runs its own monitor.
    monitor: Option<HealthMonitor>,
    own_monitors: Arc<Semaphore>,
}

impl HealthService {
    pub(super) fn server(
        handle: Handle<NoStore>,
        services: &'static [&'static str],
        monitor: Option<HealthMonitor>,
    ) -> HealthServer<HealthService> {
        let own_monitors = Arc::new(Semaphore::new(PEER_WATCHES_MAX));
        HealthServer::new(Self { handle, services, monitor, own_monitors })
            .max_decoding_message_size(super::NAME_BYTES_MAX)
    }

    fn question(&self, service: &str) -> Question {
        match service {
            "" => Question::Alive,
            "ready" => Question::Ready,
            "leader" => Question::Leader,
            name if self.services.contains(&name) => Question::Ready,
            _ => Question::Unknown,
        }
    }
}

impl Question {
    fn answer(self, status: &node::Status) -> HealthCheckResponse {
        let serving = match self {
            Self::Alive => status.alive,
            Self::Ready => status.is_ready(),
            Self::Leader => status.leader_confirmed,
            Self::Unknown => {
                return HealthCheckResponse { status: ServingStatus::ServiceUnknown.into() };
            }
        };
        let verdict = if serving { ServingStatus::Serving } else { ServingStatus::NotServing };
        HealthCheckResponse { status: verdict.into() }
    }
}

#[tonic::async_trait]
impl Health for HealthService {
    type WatchStream = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        let service = &request.get_ref().service;
        let forwarded = self.handle.leadership().forwarded().map(transfer_to);
        let question = match self.handle.leadership().is_awaited() {
            _ if forwarded.as_ref() == Some(service) => Question::Alive,
            Some(true) if service == PREFERRED_LEADER => {
                let status = ServingStatus::NotServing.into();
                return Ok(Response::new(HealthCheckResponse { status }));
            }
            Some(false) if service == PREFERRED_LEADER => Question::Ready,
            Some(_) | None => self.question(service),
        };
        match question {
            Question::Unknown => Err(Status::not_found(format!("unknown service {service}"))),
            question => Ok(Response::new(question.answer(&self.handle.status()))),
        }
    }

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let question = self.question(&request.get_ref().service);
        if let Some(monitor) = &self.monitor {
            return Ok(Response::new(Box::pin(verdicts(question, monitor.changes()))));
        }
        let permit = Arc::clone(&self.own_monitors).try_acquire_owned();
        let permit = permit.map_err(|_| Status::resource_exhausted("too many health watches"))?;
        let monitor = HealthMonitor::new(self.handle.clone());
        let verdicts = verdicts(question, monitor.changes());
        let monitoring = async move {
            monitor.run().await;
            drop(permit);
        };
        Ok(Response::new(Box::pin(futures_util::StreamExt::take_until(verdicts, monitoring))))
    }
}

/// Yields the current health result, and then each change. When the node shuts down, the stream
/// reports any final change and ends.
fn verdicts(
    question: Question,
    health: watch::Receiver<Arc<node::Status>>,
) -> impl Stream<Item = Result<HealthCheckResponse, Status>> + Send {
    stream::unfold(Some((health, None)), move |watching| async move {
        let (mut health, reported) = watching?;
        let has_changed = |status: &node::Status| Some(question.answer(status).status) != reported;
        let next = health.wait_for(|status| status.shutting_down || has_changed(status));
        // `wait_for` fails only if the member has stopped. End the health watch in that case.
        let status = Arc::clone(&*next.await.ok()?);
        if !has_changed(&status) {
            return None;
        }
        let verdict = question.answer(&status);
        let watching = (!status.shutting_down).then_some((health, Some(verdict.status)));
        Some((Ok(verdict), watching))
    })
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio_stream::StreamExt;

    use super::*;

    const SERVING: i32 = ServingStatus::Serving as i32;
    const NOT_SERVING: i32 = ServingStatus::NotServing as i32;

    fn status(ready: bool, shutting_down: bool) -> Arc<node::Status> {
        let leading = node::Status::leading(NodeId::new(1).expect("positive"));
        Arc::new(node::Status {
            disk_hung: !ready,
            leader_confirmed: false,
            shutting_down,
            ..leading
        })
    }

    /// The results that a watch reports for this sequence of statuses, and whether it has ended.
    fn watched(question: Question, statuses: &[Arc<node::Status>]) -> (Vec<i32>, bool) {
        let (health, seen) = watch::channel(Arc::clone(&statuses[0]));
        let (mut verdicts, mut reported) = (Box::pin(verdicts(question, seen)), Vec::new());
        for status in statuses {
            health.send_replace(Arc::clone(status));
            while let Some(next) = verdicts.next().now_or_never() {
                let Some(verdict) = next else { return (reported, true) };
                reported.push(verdict.expect("never fails").status);
            }
        }
        (reported, false)
    }

    #[test]
    fn health_watch_does_not_repeat_an_unchanged_status() {
        let statuses = [false, false, true, true, false].map(|ready| status(ready, false));
        let expected = [NOT_SERVING, SERVING, NOT_SERVING].to_vec();
        assert_eq!(watched(Question::Ready, &statuses), (expected, false));
        assert_eq!(watched(Question::Alive, &statuses), (vec![SERVING], false));
        assert_eq!(watched(Question::Leader, &statuses), (vec![NOT_SERVING], false));
    }

    #[test]
    fn health_watch_ends_after_reporting_shutdown() {
        let statuses = [status(true, false), status(false, true)];
        assert_eq!(watched(Question::Ready, &statuses), (vec![SERVING, NOT_SERVING], true));
        assert_eq!(watched(Question::Alive, &statuses), (vec![SERVING], true));
    }
}
