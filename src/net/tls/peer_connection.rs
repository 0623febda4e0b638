//! The state of a connection to the peer port, and the check that a caller's certificate is valid
//! for the member id that the caller claims.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use crate::net::dial::Gauge;

use super::certificate::{Certificate, MEMBER_DOMAIN};
use super::settings::PeerIdentity;

/// The certificate that the other side of a connection has presented. It is empty until the
/// handshake is over, and stays empty if there is none. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct PresentedCertificate(Arc<Presented>);

#[derive(Debug, Default)]
struct Presented {
    certificate: OnceLock<Certificate>,
    is_probe: AtomicBool,
    /// Whether the certificate is ignored, because the port does not identify callers by it.
    is_anonymous: AtomicBool,
    /// Whether the client chose plain text at an address that serves both TLS and plain text.
    is_plain: AtomicBool,
}

impl PresentedCertificate {
    /// The certificate, if one was presented.
    pub fn get(&self) -> Option<&Certificate> {
        self.0.certificate.get().filter(|_| !self.is_anonymous())
    }

    fn is_anonymous(&self) -> bool {
        self.0.is_anonymous.load(Ordering::Acquire)
    }

    pub(super) fn set_anonymous(&self) {
        self.0.is_anonymous.store(true, Ordering::Release);
    }

    /// Whether the other side is `raft-node health` on this host, which was not asked for a
    /// certificate. It must be served nothing but the health check.
    pub(crate) fn is_probe(&self) -> bool {
        self.0.is_probe.load(Ordering::Acquire)
    }

    pub(super) fn set_probe(&self) {
        self.0.is_probe.store(true, Ordering::Release);
    }

    pub(crate) fn is_plain(&self) -> bool {
        self.0.is_plain.load(Ordering::Acquire)
    }

    pub(crate) fn set_plain(&self) {
        self.0.is_plain.store(true, Ordering::Release);
    }

    /// A certificate with this common name.
    #[cfg(test)]
    pub fn of(name: &str) -> Self {
        let presented = Self::default();
        presented.set(super::tests::certificate(name, &[]));
        presented
    }

    pub(super) fn set(&self, certificate: Certificate) {
        // Ignore the result: the certificate is set only once, at the end of the handshake.
        let _ = self.0.certificate.set(certificate);
    }
}

/// A connection to the peer port.
#[derive(Clone, Debug, Default)]
pub(crate) struct PeerConnection {
    /// The address of the other side, if it is known.
    pub(crate) address: Option<SocketAddr>,
    /// The certificate of the other side; none on a port without TLS.
    pub(crate) certificate: Option<PresentedCertificate>,
    /// Whether this call contains a secret that only members have.
    pub(crate) has_secret: bool,
    /// The streams that members have opened on this connection.
    pub(crate) member_streams: MemberStreams,
    pub(crate) gauge: Gauge,
}

/// Counts the streams that members have open on a connection. While there is one, the connection is
/// not evicted. Clones share the count.
#[derive(Clone, Debug, Default)]
pub(crate) struct MemberStreams(Arc<AtomicUsize>);

impl MemberStreams {
    /// The number of open streams.
    pub(crate) fn count(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    /// Registers an open stream from a member. The stream counts as open until the returned guard
    /// is dropped.
    pub(crate) fn begin(&self) -> MemberStream {
        self.0.fetch_add(1, Ordering::Relaxed);
        MemberStream(self.clone())
    }
}

/// A guard that counts one stream from a member as open, until the guard is dropped.
#[derive(Debug)]
pub(crate) struct MemberStream(MemberStreams);

impl Drop for MemberStream {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The caller's certificate is not valid for the member id that it claims.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the caller's certificate does not identify node {member}: it is not valid for \
     {member}.{MEMBER_DOMAIN} (RAFT_PEER_TLS_IDENTITY=host also accepts that node's host name)"
)]
pub struct Impostor {
    /// The claimed member id.
    pub member: u64,
}

impl PeerConnection {
    /// Whether the caller has authenticated itself with a certificate or with the cluster's shared
    /// secret.
    pub(crate) fn is_authenticated(&self) -> bool {
        self.demanded_certificate().is_some() || self.has_secret
    }

    /// The caller's certificate, or `None` if this port does not require one. A port without TLS
    /// requires none, and neither does a port whose own certificate is self-signed.
    fn demanded_certificate(&self) -> Option<&PresentedCertificate> {
        self.certificate.as_ref().filter(|presented| !presented.is_anonymous())
    }

    /// Checks that the certificate is valid for the member `id`. Every id is accepted at a port
    /// that demands no certificates.
    ///
    /// # Errors
    ///
    /// [`Impostor`] if there is no certificate, or it is not valid for `id`.
    pub(crate) fn check_member(&self, id: u64) -> Result<(), Impostor> {
        let Some(presented) = self.demanded_certificate() else { return Ok(()) };
        let is_valid = presented.get().is_some_and(|certificate| certificate.speaks_for(id));
        if is_valid { Ok(()) } else { Err(Impostor { member: id }) }
    }

    /// Like `check_member`, but with [`PeerIdentity::Host`] also accepts a certificate for the host
    /// in the member's peer `address`.
    ///
    /// If the address is unknown, a certificate for any host is accepted. A member that was down
    /// must be able to follow a leader that has joined since, whose address it does not know.
    pub(crate) fn check_member_at(
        &self,
        id: u64,
        address: impl FnOnce() -> Option<String>,
    ) -> Result<(), Impostor> {
        let certificate = self.certificate.as_ref().and_then(PresentedCertificate::get);
        let by_host = certificate.filter(|presented| presented.identity() == PeerIdentity::Host);
        let is_valid = by_host.is_some_and(|certificate| match address() {
            Some(address) => {
                address.rsplit_once(':').is_some_and(|(host, _)| certificate.is_valid_for(host))
            }
            None => certificate.names_a_host(),
        });
        if is_valid { Ok(()) } else { self.check_member(id) }
    }
}
