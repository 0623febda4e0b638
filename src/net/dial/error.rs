//! The errors of outgoing connections: a line of text for people, and a kind for callers.

use std::error::Error;
use std::io;

use rustls::{CertificateError, InvalidMessage};

use crate::net::tls::HandshakeError;
use crate::telemetry::causes::describe;

/// Why a connection failed, such as an unknown host name, a timeout, or a protocol mismatch.
#[derive(Debug, thiserror::Error)]
#[error("{}", describe(.0))]
pub struct DialError(pub(super) tonic::transport::Error);

/// Classifies a connection failure, so that callers can give the operator specific advice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailureKind {
    /// Nothing listens on the port.
    Refused,
    /// A call got no response in time.
    Timeout,
    /// The server replied to a TLS handshake in plain text.
    NoTls,
    /// The server's certificate does not name the dialled host.
    WrongName,
    /// No trusted CA has signed the server's certificate.
    UnknownCa,
    Other,
}

impl FailureKind {
    /// Classifies `error` by the first of its causes that has a known type.
    fn of(error: &(dyn Error + 'static)) -> Self {
        if let Some(failure) = error.downcast_ref::<ConnectionFailure>() {
            return failure.kind;
        }
        if let Some(handshake) = error.downcast_ref::<HandshakeError>() {
            return handshake.tls_error().map_or(Self::Other, Self::of_handshake);
        }
        if error.is::<tonic::TimeoutExpired>() || error.is::<tokio::time::error::Elapsed>() {
            return Self::Timeout;
        }
        match error.downcast_ref::<io::Error>() {
            Some(error) if error.kind() == io::ErrorKind::ConnectionRefused => Self::Refused,
            // Use `get_ref`, because the `source` of an I/O error skips the error that it wraps.
            Some(error) => error.get_ref().map_or(Self::Other, |wrapped| Self::of(wrapped)),
            None => error.source().map_or(Self::Other, Self::of),
        }
    }

    fn of_handshake(error: &rustls::Error) -> Self {
        use rustls::Error::InvalidCertificate;
        match error {
            rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => Self::NoTls,
            InvalidCertificate(CertificateError::NotValidForNameContext { .. }) => Self::WrongName,
            InvalidCertificate(CertificateError::UnknownIssuer) => Self::UnknownCa,
            _ => Self::Other,
        }
    }
}

/// A connection that could not be opened, or that broke.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub(crate) struct ConnectionFailure {
    pub(crate) kind: FailureKind,
    pub(crate) text: String,
}

impl ConnectionFailure {
    pub(crate) fn new(error: &(dyn Error + 'static)) -> Self {
        Self { kind: FailureKind::of(error), text: describe(error) }
    }
}

impl From<DialError> for ConnectionFailure {
    fn from(error: DialError) -> Self {
        Self::new(&error.0)
    }
}

impl From<String> for ConnectionFailure {
    fn from(text: String) -> Self {
        Self { kind: FailureKind::Other, text }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn handshake(error: impl Into<rustls::Error>) -> io::Error {
        io::Error::other(HandshakeError(io::Error::other(error.into())))
    }

    #[test]
    fn dial_failure_is_classified_by_error_type_rather_than_by_message_text() {
        let expected = "host".try_into().unwrap();
        let wrong_name = CertificateError::NotValidForNameContext { expected, presented: vec![] };
        for (cause, kind) in [
            (io::ErrorKind::ConnectionRefused.into(), FailureKind::Refused),
            (io::Error::other("Connection refused"), FailureKind::Other),
            (io::Error::other(tonic::TimeoutExpired(())), FailureKind::Timeout),
            (handshake(InvalidMessage::InvalidContentType), FailureKind::NoTls),
            (handshake(wrong_name), FailureKind::WrongName),
            (handshake(CertificateError::UnknownIssuer), FailureKind::UnknownCa),
            (handshake(CertificateError::Expired), FailureKind::Other),
        ] {
            let failure = ConnectionFailure::new(&tonic::ConnectError(cause.into()));
            assert_eq!(failure.kind, kind, "{failure}");
            assert_eq!(FailureKind::of(&io::Error::other(failure)), kind);
        }
    }
}
