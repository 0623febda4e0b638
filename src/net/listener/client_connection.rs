//! The state of a client's connection that request handlers can access.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde::{Deserialize, Serialize};

use crate::net::budget::Share;
use crate::net::tls::PresentedCertificate;

use super::goaway::GoAway;
use super::traffic::Traffic;

/// How much a client may send on one stream before its handler reads it.
pub(crate) const STREAM_WINDOW_BYTES: u32 = 256 << 10;

/// The HTTP/2 connection window. It is large so that a stalled stream does not block other streams.
///
/// h2 counts 256 bytes for each unread frame, and closes the connection if the sum exceeds half of
/// this window. The assertion below checks that a stream's window runs out first, even if each
/// frame is an empty message of 5 bytes.
pub(crate) const CONNECTION_WINDOW_BYTES: u32 = 32 << 20;
const _: () = assert!(STREAM_WINDOW_BYTES / 5 * 256 < CONNECTION_WINDOW_BYTES / 2);

/// A connection to the client port. Clones share its counts.
#[derive(Clone, Debug)]
pub struct ClientConnection {
    requests: Arc<AtomicUsize>,
    requests_max: u32,
    /// This connection's shares of the memory budgets for unary calls and for streams.
    pub(crate) calls: Arc<Share>,
    pub(crate) streams: Arc<Share>,
    pub(crate) traffic: Traffic,
    certificate: Option<PresentedCertificate>,
    address: Option<SocketAddr>,
    pub(crate) goaway: Arc<GoAway>,
    /// The original client, if another member has forwarded the call.
    forwarded: Option<Arc<ForwardedClient>>,
}

/// What a member that forwards a call knows about the call's client.
#[derive(Debug, Default, Deserialize, Serialize)]
pub(crate) struct ForwardedClient {
    pub(crate) address: Option<SocketAddr>,
    /// The [`ClientConnection::id`] at the forwarding member.
    #[serde(default)]
    pub(crate) connection: usize,
    /// See [`ClientConnection::certificate_name`].
    pub(crate) certificate_name: Option<String>,
    pub(crate) uses_json: bool,
    /// Whether the forwarding member serves clients only while authentication is on.
    #[serde(default)]
    pub(crate) requires_authentication: bool,
}

impl Default for ClientConnection {
    fn default() -> Self {
        Self::new(u32::MAX)
    }
}

impl ClientConnection {
    /// A connection that may have `requests_max` requests in progress.
    pub fn new(requests_max: u32) -> Self {
        Self {
            requests: Arc::default(),
            requests_max,
            calls: Arc::default(),
            streams: Arc::default(),
            traffic: Traffic::default(),
            certificate: None,
            address: None,
            goaway: Arc::default(),
            forwarded: None,
        }
    }

    /// Adds the client's address.
    #[must_use]
    pub(crate) fn with_address(self, address: Option<SocketAddr>) -> Self {
        Self { address, ..self }
    }

    /// Adds the client's certificate; none on a connection without TLS.
    #[must_use]
    pub(crate) fn with_certificate(self, certificate: Option<PresentedCertificate>) -> Self {
        Self { certificate, ..self }
    }

    /// Makes this connection report the address and identity of the forwarded `client`.
    pub(crate) fn on_behalf_of(self, client: ForwardedClient) -> Self {
        Self { address: client.address, forwarded: Some(Arc::new(client)), ..self }
    }

    pub(crate) fn forwarded(&self) -> Option<&ForwardedClient> {
        self.forwarded.as_deref()
    }

    /// Removes the certificate and the forwarded client, so that the connection identifies no user.
    pub(crate) fn anonymous(self) -> Self {
        Self { certificate: None, forwarded: None, ..self }
    }

    /// The client's address, if it is known.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// The common name in the client's verified certificate, if it has presented one. Empty if the
    /// certificate has none.
    pub(crate) fn certificate_name(&self) -> Option<Arc<str>> {
        if let Some(client) = &self.forwarded {
            return client.certificate_name.as_deref().map(Arc::from);
        }
        let certificate = self.certificate.as_ref()?.get()?;
        Some(certificate.common_name().cloned().unwrap_or_default())
    }

    pub(crate) fn has_tls(&self) -> bool {
        self.certificate.as_ref().is_some_and(|presented| !presented.is_plain())
    }

    /// Whether the client is `raft-node health`, which is admitted without a certificate.
    pub(crate) fn is_probe(&self) -> bool {
        self.certificate.as_ref().is_some_and(PresentedCertificate::is_probe)
    }

    /// An id that is unique among the open connections.
    pub(crate) fn id(&self) -> usize {
        Arc::as_ptr(&self.requests).addr()
    }

    /// How many requests are in progress.
    pub fn requests(&self) -> usize {
        self.requests.load(Ordering::Relaxed)
    }

    /// The memory held by this connection's requests, including unread request bodies.
    pub(super) fn held_bytes(&self) -> u64 {
        let windows_bytes = self.requests() as u64 * u64::from(STREAM_WINDOW_BYTES);
        let unread_bytes_max = windows_bytes.min(CONNECTION_WINDOW_BYTES.into());
        self.calls.bytes() + self.streams.bytes() + self.traffic.unread_bytes(unread_bytes_max)
    }

    /// Whether this connection may open another watch stream. That is allowed while at most three
    /// quarters of its request limit are in use, so that long-lived watches cannot block the
    /// client's other calls.
    pub(crate) fn has_room_for_watches(&self) -> bool {
        self.requests() <= self.requests_max as usize / 4 * 3
    }

    /// Counts a request as in progress until the returned guard is dropped.
    pub(crate) fn begin_request(&self) -> RequestGuard {
        self.requests.fetch_add(1, Ordering::Relaxed);
        RequestGuard(Arc::clone(&self.requests))
    }
}

/// A guard that counts one request as in progress on its connection, until the guard is dropped.
#[derive(Debug)]
pub(crate) struct RequestGuard(Arc<AtomicUsize>);

impl Drop for RequestGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watch_streams_cannot_starve_calls() {
        let connection = ClientConnection::new(100);
        let streams: Vec<RequestGuard> = (0..75).map(|_| connection.begin_request()).collect();
        assert!(connection.has_room_for_watches(), "the count includes the newest request");
        let one_more = connection.begin_request();
        assert!(!connection.has_room_for_watches());
        drop((streams, one_more));
        assert!(connection.has_room_for_watches());
    }

    #[test]
    fn client_connection_reports_the_common_name_of_the_clients_certificate() {
        let plain = ClientConnection::default();
        assert_eq!(plain.certificate_name(), None);
        let silent = plain.clone().with_certificate(Some(PresentedCertificate::default()));
        assert_eq!(silent.certificate_name(), None);
        let alice = plain.with_certificate(Some(PresentedCertificate::of("alice")));
        assert_eq!(alice.certificate_name().as_deref(), Some("alice"));
    }
}
