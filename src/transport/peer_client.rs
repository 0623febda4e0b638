//! Makes one-off gRPC calls to the peer port at a given address. These calls bypass the transport's
//! streams, so the called node need not be a member yet.

use std::time::Duration;

use tonic::Status;
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;

use crate::net::address::HostPort;
use crate::net::dial::Dialer;

use super::secret::PeerSecret;
use super::{DIAL_TIMEOUT, scaled_timeout};

#[derive(Clone, Copy, Debug)]
pub(crate) struct CallTimeouts {
    /// The timeout that applies separately to the DNS lookup and to the connection.
    pub(crate) dial: Duration,
    pub(crate) response: Duration,
}

impl CallTimeouts {
    /// The timeouts of a survey, given the longest `election_timeout`.
    pub(crate) fn of_survey(election_timeout: Duration) -> Self {
        let timeout = DIAL_TIMEOUT.max(scaled_timeout(election_timeout));
        Self { dial: timeout, response: timeout }
    }

    /// The longest time that a call on a [`Callee::Channel`] takes.
    pub(crate) fn total(self) -> Duration {
        self.dial + self.response
    }
}

/// A client for peer ports. It holds the credentials that they require: this member's certificate,
/// and the cluster's secret.
#[derive(Clone, Debug, Default)]
pub(crate) struct PeerClient {
    pub(crate) dialer: Dialer,
    pub(crate) secret: Option<PeerSecret>,
}

/// Where a call goes.
pub(crate) enum Callee<'a> {
    /// An address, which is dialled for this call.
    Address(&'a HostPort),
    /// An existing channel from [`PeerClient::channel`].
    Channel(Channel),
}

impl PeerClient {
    /// Runs `call` with a channel to `callee`, and the metadata for its request. A failed dial is
    /// `UNAVAILABLE`.
    pub(crate) async fn call_peer<T, F: Future<Output = Result<T, Status>>>(
        &self,
        callee: Callee<'_>,
        timeouts: CallTimeouts,
        call: impl FnOnce(Channel, MetadataMap) -> F,
    ) -> Result<T, Status> {
        match callee {
            Callee::Address(addr) => {
                let endpoint = self.dialer.endpoint(addr, timeouts.dial).timeout(timeouts.response);
                let connected = self.dialer.connect(&endpoint, timeouts.dial).await;
                let channel = connected.map_err(|error| Status::unavailable(error.to_string()))?;
                call(channel, self.metadata()).await
            }
            Callee::Channel(channel) => {
                let response = call(channel, self.metadata());
                let answer = tokio::time::timeout(timeouts.total(), response).await;
                answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("no response")))
            }
        }
    }

    /// Creates a channel for repeated calls, which connects on demand. The caller must drop it
    /// after a failure, because a connection to a host that has lost power never closes by itself.
    pub(crate) fn channel(&self, addr: &HostPort, dial: Duration) -> Channel {
        self.dialer.connect_lazily(&self.dialer.endpoint(addr, dial))
    }

    /// The metadata that carries this member's credentials.
    pub(crate) fn metadata(&self) -> MetadataMap {
        let mut metadata = MetadataMap::new();
        if let Some(secret) = &self.secret {
            secret.sign(&mut metadata);
        }
        metadata
    }
}
