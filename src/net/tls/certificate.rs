//! The names in a verified certificate.

use std::sync::Arc;

use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;

use super::settings::PeerIdentity;
use super::verify::leaf::Leaf;
use super::verify::x509;

/// The certificate of a member has the DNS name `<id>.raft-node.internal`. Such a name is never
/// looked up: `internal` is reserved for private networks.
pub const MEMBER_DOMAIN: &str = "raft-node.internal";

/// A verified certificate: the other side of the connection has its private key.
#[derive(Clone, Debug)]
pub struct Certificate {
    /// Its [stand-in](Leaf), which has the same names.
    der: CertificateDer<'static>,
    common_name: Option<Arc<str>>,
    identity: PeerIdentity,
}

impl Certificate {
    pub(super) fn new(der: &CertificateDer<'_>) -> Self {
        let common_name = x509::parse(der).ok().and_then(|fields| x509::common_name(&fields));
        let der = Leaf::new(der).map_or_else(|_| Vec::new().into(), |leaf| leaf.stand_in);
        Self { der, common_name: common_name.map(Arc::from), identity: PeerIdentity::Id }
    }

    pub(super) fn with_identity(self, identity: PeerIdentity) -> Self {
        Self { identity, ..self }
    }

    pub(super) fn identity(&self) -> PeerIdentity {
        self.identity
    }

    /// Whether it names at least one host. Client certificates usually do not.
    pub(super) fn names_a_host(&self) -> bool {
        x509::parse(&self.der).is_ok_and(|fields| x509::names_a_host(&fields))
    }

    /// The subject's common name.
    pub fn common_name(&self) -> Option<&Arc<str>> {
        self.common_name.as_ref()
    }

    /// Whether it is valid for this host name or IP address.
    pub fn is_valid_for(&self, host: &str) -> bool {
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let Ok(name) = ServerName::try_from(host) else { return false };
        let parsed = ParsedCertificate::try_from(&self.der);
        parsed.is_ok_and(|parsed| verify_server_name(&parsed, &name).is_ok())
    }

    /// Whether it identifies the member `id`: it is valid for `<id>.raft-node.internal`. The
    /// wildcard `*.raft-node.internal` matches all members.
    pub fn speaks_for(&self, id: u64) -> bool {
        self.is_valid_for(&format!("{id}.{MEMBER_DOMAIN}"))
    }
}
