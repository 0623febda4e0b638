//! The verifiers by which `rustls` checks the certificate of the other side.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use crate::net::tls::algorithms::SIGNATURES;
use crate::net::tls::certificate::Certificate;
use crate::net::tls::refusal::Refusal;
use crate::net::tls::settings::{ClientAuth, Settings};
use crate::net::tls::{files, server_name};

use super::stand_in::StandIn;
use super::trust::Trust;
use super::x509::{self, Usage};

/// Verifies client certificates: they must be trusted, and pass the configured allow lists.
#[derive(Debug)]
pub(crate) struct Clients {
    trust: Arc<Trust>,
    issuers: Vec<DistinguishedName>,
    settings: Settings,
    /// The member's own certificate; set only at the client port. It is accepted even if it is not
    /// valid for clients, because whoever has its key can already do more harm than any client.
    own: Option<CertificateDer<'static>>,
}

impl Clients {
    pub(crate) fn new(
        trust: Arc<Trust>,
        settings: &Settings,
        own: Option<CertificateDer<'static>>,
    ) -> Self {
        Self { issuers: trust.issuers(), trust, settings: settings.clone(), own }
    }

    /// Whether the common name of an accepted chain identifies a user. The member's own certificate
    /// identifies a user only if it also passes the checks for ordinary clients.
    pub(crate) fn names_a_user(&self, chain: &[CertificateDer<'_>]) -> bool {
        let [leaf, intermediates @ ..] = chain else { return false };
        !self.is_own(leaf) || self.verify(leaf, intermediates, UnixTime::now()).is_ok()
    }

    fn is_own(&self, leaf: &CertificateDer<'_>) -> bool {
        self.own.as_ref().is_some_and(|own| own == leaf)
    }

    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Refusal> {
        self.trust.verify(leaf, intermediates, Usage::Client, now)?;
        check_allowed(&self.settings, leaf)
    }
}

/// Checks `leaf` against the common names and the hosts that the operator allows.
fn check_allowed(settings: &Settings, leaf: &CertificateDer<'_>) -> Result<(), Refusal> {
    let Settings { allowed_cn: names, allowed_hostnames: hosts, variables, .. } = settings;
    let certificate = Certificate::new(leaf);
    let name = certificate.common_name().map(ToString::to_string);
    let excluded = |rule| Refusal::Excluded {
        name: name.as_ref().map_or_else(|| "nobody".to_owned(), |name| format!("{name:?}")),
        variable: format!("{variables}{rule}"),
    };
    if !names.is_empty() && !name.as_ref().is_some_and(|name| names.contains(name)) {
        return Err(excluded("ALLOWED_CN"));
    }
    let is_valid = hosts.is_empty() || hosts.iter().any(|host| certificate.is_valid_for(host));
    if is_valid { Ok(()) } else { Err(excluded("ALLOWED_HOSTNAMES")) }
}

/// Defines the methods that check handshake signatures, which prove possession of the certificate's
/// key. The client and the server verifier share them.
macro_rules! handshake_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            leaf: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let message = server_name::restored(message);
            verify_tls12_signature(&message, &stand_in(leaf)?, signature, &SIGNATURES)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            leaf: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature(message, &stand_in(leaf)?, signature, &SIGNATURES)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            SIGNATURES.supported_schemes()
        }
    };
}

fn stand_in(leaf: &[u8]) -> Result<CertificateDer<'static>, Refusal> {
    Ok(StandIn::of_leaf(leaf)?.der)
}

impl ClientCertVerifier for Clients {
    fn client_auth_mandatory(&self) -> bool {
        self.settings.client_auth == ClientAuth::Required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.issuers
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let is_in_force =
            |own| x509::check_dates(&own, files::now_s()).is_ok() && !self.trust.is_revoked(&own);
        if !(self.is_own(leaf) && x509::parse(leaf).is_ok_and(is_in_force)) {
            self.verify(leaf, intermediates, now)?;
        }
        Ok(ClientCertVerified::assertion())
    }

    handshake_signatures!();
}

/// The servers that an outgoing connection accepts.
#[derive(Debug)]
pub(crate) enum Servers {
    /// Servers with a trusted certificate for the dialled name.
    Trusted(Arc<Trust>),
    /// Trusted servers that also pass the peer port's allow lists. Checking only incoming
    /// connections would not suffice, because a member sends its log to the server that it dials.
    Members(Arc<Trust>, Box<Settings>),
    /// Any server that holds the key of its certificate.
    Any,
}

impl ServerCertVerifier for Servers {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Self::Trusted(trust) | Self::Members(trust, _) = self {
            trust.verify(leaf, intermediates, Usage::Server, now)?;
            if !Certificate::new(leaf).is_valid_for(&name.to_str()) {
                let (expected, presented) = (name.to_owned(), Vec::new());
                return Err(CertificateError::NotValidForNameContext { expected, presented }.into());
            }
        }
        if let Self::Members(_, settings) = self {
            check_allowed(settings, leaf)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    handshake_signatures!();
}
