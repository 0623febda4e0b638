//! Messages for the operator that explain a refused certificate or a failed handshake.

use std::io;
use std::sync::Arc;

use rustls::{
    AlertDescription as Alert, CertificateError, Error, InvalidMessage, OtherError, PeerMisbehaved,
};

use super::keys::KeyError;

/// Why a certificate is not accepted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    /// A flaw of the certificate itself.
    #[error("the certificate {0}")]
    Leaf(Flaw),
    /// A flaw of an issuer in the chain. The string is the issuer's subject.
    #[error("the certificate's issuer {0:?} {1}")]
    Issuer(String, Flaw),
    /// The allow list in the setting `variable` excludes the certificate with the common name
    /// `name`.
    #[error("the certificate of {name} is excluded by {variable}")]
    Excluded { name: String, variable: String },
}

/// The reason for which one certificate is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Flaw {
    #[error("is not well-formed X.509: issue it again")]
    Malformed,
    #[error("has expired: renew it")]
    Expired,
    #[error("is not valid yet by the clock of this host")]
    NotValidYet,
    #[error("is revoked")]
    Revoked,
    #[error("is not signed by a CA in the CA file, or an intermediate certificate is missing")]
    UnknownIssuer,
    #[error("is not a CA: only a certificate with CA:TRUE and keyCertSign may sign others")]
    NoCa,
    #[error("has a path length limit (pathlen) that the certificate chain exceeds")]
    PathTooLong,
    #[error("has a name that the name constraints of its CA exclude")]
    NameConstraint,
    #[error("lacks a certificate policy, which its CA requires")]
    Policy,
    #[error("lacks the extended key usage {0}: reissue it with that usage")]
    Usage(&'static str),
    #[error("has a critical extension that is not known here: reissue it without the extension")]
    CriticalExtension,
    #[error(
        "is signed with SHA-1 or another algorithm that is not accepted: sign it with SHA-256, \
         SHA-384 or SHA-512"
    )]
    Signature,
    #[error("{0}")]
    Key(KeyError),
}

impl From<Flaw> for Refusal {
    fn from(flaw: Flaw) -> Self {
        Self::Leaf(flaw)
    }
}

impl From<webpki::Error> for Flaw {
    fn from(error: webpki::Error) -> Self {
        use webpki::Error as Pki;
        match error {
            Pki::CertExpired { .. } => Self::Expired,
            Pki::CertNotValidYet { .. } => Self::NotValidYet,
            Pki::EndEntityUsedAsCa => Self::NoCa,
            Pki::PathLenConstraintViolated => Self::PathTooLong,
            Pki::UnsupportedCriticalExtension => Self::CriticalExtension,
            Pki::BadDer | Pki::BadDerTime | Pki::TrailingData(_) | Pki::ExtensionValueInvalid => {
                Self::Malformed
            }
            _ => Self::UnknownIssuer,
        }
    }
}

/// Maps a refusal to the matching `rustls` error, if there is one, so that the TLS alert gives the
/// peer the reason.
impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        Self::InvalidCertificate(match refusal {
            Refusal::Leaf(Flaw::Expired) => CertificateError::Expired,
            Refusal::Leaf(Flaw::Revoked) => CertificateError::Revoked,
            Refusal::Leaf(Flaw::UnknownIssuer) => CertificateError::UnknownIssuer,
            other => CertificateError::Other(OtherError(Arc::new(other))),
        })
    }
}

/// Explains to the operator why a handshake failed.
pub fn explain(error: &io::Error) -> String {
    let Some(tls) = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) else {
        return error.to_string();
    };
    match tls {
        Error::InvalidCertificate(error) => match error {
            CertificateError::Other(OtherError(why)) => why.to_string(),
            CertificateError::Expired => Refusal::Leaf(Flaw::Expired).to_string(),
            CertificateError::Revoked => Refusal::Leaf(Flaw::Revoked).to_string(),
            CertificateError::UnknownIssuer => Refusal::Leaf(Flaw::UnknownIssuer).to_string(),
            CertificateError::NotValidForNameContext { expected, .. } => format!(
                "the certificate is not valid for {}: add that name to its subject alternative \
                 names",
                expected.to_str()
            ),
            _ => "the handshake signature does not match the certificate's key".to_owned(),
        },
        Error::NoCertificatesPresented => {
            "the other side sent no certificate, but one is required".to_owned()
        }
        Error::AlertReceived(alert) => of_alert(*alert),
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "the other side does not use TLS".to_owned()
        }
        Error::PeerIncompatible(_) => {
            "the other side has no TLS version, cipher or signature scheme in common with this \
             member: allow TLS 1.3, or 1.2 with ECDHE and GCM"
                .to_owned()
        }
        Error::PeerMisbehaved(PeerMisbehaved::ServerNameMustContainOneHostName) => {
            "the server name (SNI) is invalid: make the client send a DNS name, or none".to_owned()
        }
        other => other.to_string(),
    }
}

/// A failed outgoing handshake. It is displayed as its explanation for the operator.
#[derive(Debug, thiserror::Error)]
#[error("{}", explain(.0))]
pub(crate) struct HandshakeError(pub(crate) io::Error);

impl HandshakeError {
    /// The error of the TLS protocol, or `None` if the connection itself failed.
    pub(crate) fn tls_error(&self) -> Option<&Error> {
        self.0.get_ref()?.downcast_ref()
    }

    /// Whether either side rejected the TLS handshake, for example because of a missing
    /// certificate. False if the server does not use TLS at all.
    pub(crate) fn is_rejection(&self) -> bool {
        matches!(self.tls_error(), Some(Error::InvalidCertificate(_) | Error::AlertReceived(_)))
    }
}

fn of_alert(alert: Alert) -> String {
    let why = match alert {
        Alert::UnknownCA => "the issuing CA is not trusted",
        Alert::CertificateExpired => "the certificate has expired, or is not valid yet",
        Alert::CertificateRevoked => "the certificate is revoked",
        Alert::CertificateRequired => "a certificate is required, but none was sent",
        Alert::BadCertificate
        | Alert::CertificateUnknown
        | Alert::UnsupportedCertificate
        | Alert::DecryptError => "see its log for the reason",
        other => {
            return format!(
                "the other side ended the handshake with TLS alert {}",
                u8::from(other)
            );
        }
    };
    format!("the other side refuses the certificate: {why}")
}
