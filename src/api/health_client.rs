//! The client of the gRPC health service, for `raft-node health`. The container image runs that
//! command as its health check.

use std::time::Duration;

use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use crate::net::address::HostPort;
use crate::net::dial::{DialError, Dialer};

use super::peer::vacant;

/// Timeout of a health check: ample for a healthy node, and below the usual probe timeouts.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// Why the health of a node is not known.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HealthCheckError {
    /// There is no server, or it does not speak this protocol.
    #[error("{addr} does not answer: {source}")]
    Unreachable {
        /// The address that was checked.
        addr: HostPort,
        /// The reason.
        source: DialError,
    },
    /// The node answered with an error.
    #[error("the health check of {addr} failed: {}", .status.message())]
    Refused {
        /// The address that was checked.
        addr: HostPort,
        /// The error.
        status: Box<tonic::Status>,
    },
}

/// Whether the node at `addr` says that `service` is healthy.
pub(crate) async fn health(
    dialer: &Dialer,
    addr: &HostPort,
    service: &str,
) -> Result<bool, HealthCheckError> {
    let endpoint = dialer.endpoint(addr, ASK_TIMEOUT).timeout(ASK_TIMEOUT);
    let connected = dialer.connect(&endpoint, ASK_TIMEOUT).await;
    let channel =
        connected.map_err(|source| HealthCheckError::Unreachable { addr: addr.clone(), source })?;
    let request = HealthCheckRequest { service: service.to_owned() };
    let reply = HealthClient::new(channel).check(request).await.map_err(|status| {
        HealthCheckError::Refused { addr: addr.clone(), status: Box::new(status) }
    })?;
    Ok(reply.into_inner().status() == ServingStatus::Serving)
}

/// Whether a member, healthy or not, responds at the peer address `addr`. The name is resolved
/// before the timeout starts, so that slow DNS does not make a running member appear absent.
pub(crate) async fn answers(dialer: &Dialer, addr: &HostPort) -> bool {
    dialer.look_up(addr).await;
    match health(dialer, addr, "").await {
        Ok(_) => true,
        Err(HealthCheckError::Refused { status, .. }) => vacant::label_in(&status).is_none(),
        Err(HealthCheckError::Unreachable { .. }) => false,
    }
}
