//! The client of the health service, for `raft-node health`. The image contains only this program,
//! so this is also the health check of the container.

use std::time::Duration;

use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use crate::net::address::HostPort;
use crate::net::dial::{DialError, Dialer};

use super::peer::vacancy;

/// Longer than a healthy node takes, and shorter than the usual time limits of probes.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// Why the health of a node is not known.
#[derive(Debug, thiserror::Error)]
pub enum HealthCheckError {
    /// There is no server, or it does not speak this protocol.
    #[error("{addr} does not answer: {source}")]
    Unreachable {
        /// The address that was checked.
        addr: HostPort,
        /// The reason.
        source: DialError,
    },
    /// The node answered with an error.
    #[error("{addr} refuses to say: {}", .status.message())]
    Refused {
        /// The address that was checked.
        addr: HostPort,
        /// The error.
        status: Box<tonic::Status>,
    },
}

/// Whether the node at `addr` says that `service` is healthy.
pub async fn health(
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

/// Whether there is a member at the peer address `addr`, healthy or not. This waits for a slow name
/// server, since a member that exists must not count as absent.
pub async fn answers(dialer: &Dialer, addr: &HostPort) -> bool {
    dialer.look_up(addr).await;
    match health(dialer, addr, "").await {
        Ok(_) => true,
        Err(HealthCheckError::Refused { status, .. }) => vacancy::address_in(&status).is_none(),
        Err(HealthCheckError::Unreachable { .. }) => false,
    }
}
