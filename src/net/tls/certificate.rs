//! The names in a verified certificate.

use std::sync::Arc;

use rustls::pki_types::CertificateDer;

use super::settings::{CallerNames, PeerIdentity};
use super::verify::{names, x509};

/// The certificate of a member has the DNS name `<id>.raft-node.internal`. Such a name is never
/// looked up: `internal` is reserved for private networks.
pub(crate) const MEMBER_DOMAIN: &str = "raft-node.internal";

/// A verified certificate: the other side of the connection has its private key.
#[derive(Clone, Debug)]
pub struct Certificate {
    der: CertificateDer<'static>,
    common_name: Option<Arc<str>>,
    identity: PeerIdentity,
    speaks_for_all: bool,
}

impl Certificate {
    pub(super) fn new(der: &CertificateDer<'_>) -> Self {
        let common_name = x509::parse(der).ok().and_then(|fields| x509::common_name(&fields));
        Self {
            der: der.clone().into_owned(),
            common_name: common_name.map(Arc::from),
            identity: PeerIdentity::Id,
            speaks_for_all: false,
        }
    }

    /// Wraps a caller's certificate. `identity` and `names` are the port's rules for matching
    /// certificates to members.
    pub(super) fn of_caller(
        der: &CertificateDer<'_>,
        identity: PeerIdentity,
        names: CallerNames,
    ) -> Self {
        let certificate = Self::new(der);
        let speaks_for_all = match names {
            CallerNames::Required => false,
            CallerNames::Optional => !certificate.names_a_host(),
            CallerNames::Ignored => true,
        };
        Self { identity, speaks_for_all, ..certificate }
    }

    pub(super) fn identity(&self) -> PeerIdentity {
        self.identity
    }

    /// Whether the certificate names at least one host. Client certificates usually do not.
    pub(super) fn names_a_host(&self) -> bool {
        x509::parse(&self.der).is_ok_and(|fields| names::has_host(&fields))
    }

    /// The subject's common name.
    pub(crate) fn common_name(&self) -> Option<&Arc<str>> {
        self.common_name.as_ref()
    }

    /// Whether the certificate is valid for this host name or IP address.
    pub(crate) fn is_valid_for(&self, host: &str) -> bool {
        let host = host.trim_start_matches('[').trim_end_matches(']');
        x509::parse(&self.der).is_ok_and(|fields| names::is_valid_for(&fields, host))
    }

    /// Whether the certificate identifies the member `id`. It does if it is valid for
    /// `<id>.raft-node.internal`, or if the port requires no such name. The wildcard
    /// `*.raft-node.internal` matches all members.
    pub(crate) fn speaks_for(&self, id: u64) -> bool {
        self.speaks_for_all || self.is_valid_for(&format!("{id}.{MEMBER_DOMAIN}"))
    }
}
