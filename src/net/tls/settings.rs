//! The operator's settings for TLS on one port: names of files, and rules. No file is read here.

use std::path::PathBuf;

/// The lowest version of TLS that is accepted. Both sides use the highest version that they have in
/// common.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MinVersion {
    /// TLS 1.2.
    Tls12,
    /// TLS 1.3.
    Tls13,
}

/// Whether clients have to present a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAuth {
    /// Clients are not asked for a certificate.
    None,
    /// Clients may present a certificate. An invalid certificate is refused.
    Optional,
    /// Clients must present a certificate.
    Required,
}

/// The name for which a member's certificate must be valid.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PeerIdentity {
    /// `<id>.raft-node.internal`.
    #[default]
    Id,
    /// `<id>.raft-node.internal`, or the host of the member's peer address.
    Host,
}

/// Whether a caller's certificate must name the member that the caller claims to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallerNames {
    Required,
    /// A caller's certificate without host names is accepted. One with host names must name the
    /// calling member.
    Optional,
    Ignored,
}

/// The kind of a port: client or peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Clients, browsers and probes.
    Clients,
    /// The other members.
    Peers,
}

impl Role {
    /// The protocols of the port, as ALPN names them.
    pub(super) fn protocols(self) -> Vec<Vec<u8>> {
        match self {
            Self::Clients => vec![b"h2".to_vec(), b"http/1.1".to_vec()],
            Self::Peers => vec![b"h2".to_vec()],
        }
    }
}

/// TLS on one port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The prefix of the environment variables that these settings come from. Used in error
    /// messages.
    pub variables: &'static str,
    /// The certificate and its intermediate certificates, in PEM.
    pub cert_file: PathBuf,
    /// The private key of the certificate, in PEM.
    pub key_file: PathBuf,
    /// The trusted CA certificates, in PEM.
    pub ca_file: Option<PathBuf>,
    /// The list of revoked certificates, in PEM or DER.
    pub crl_file: Option<PathBuf>,
    /// Whether clients have to present a certificate.
    pub client_auth: ClientAuth,
    /// The common names that a client's certificate may have. An empty list allows any name.
    pub allowed_cn: Vec<String>,
    /// The allowed host names and IP addresses. A client's certificate must be valid for one of
    /// them, unless the list is empty.
    pub allowed_hostnames: Vec<String>,
    /// The id of the member that owns this port's certificate. Only used at the peer port.
    pub member: Option<u64>,
    /// How a certificate names a member, on the peer port.
    pub identity: PeerIdentity,
    /// The lowest version that is accepted.
    pub min_version: MinVersion,
}

/// The supported cipher suites of TLS 1.2, by IANA's names.
pub(crate) const CIPHER_SUITES: [&str; 6] = [
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
];

/// The rarely changed TLS settings of a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Options {
    /// The offered TLS 1.2 suites. As in Go, TLS 1.3 suites are not configurable.
    pub(crate) cipher_suites: Vec<&'static str>,
    pub(crate) offers_tls13: bool,
    /// Whether the port generates a self-signed certificate. If so, the peer port authenticates no
    /// caller by certificate.
    pub(crate) is_self_signed: bool,
    /// Whether the common name in a client's certificate is taken as the client's user name.
    pub(crate) names_users: bool,
    /// A separate certificate and key for outgoing connections. If `None`, they use the port's
    /// certificate and key.
    pub(crate) client_files: Option<(PathBuf, PathBuf)>,
    pub(crate) caller_names: CallerNames,
    /// The TLS settings for the metrics listener and Unix sockets. Set only if the client port
    /// itself uses plain text at all its TCP addresses.
    pub(crate) elsewhere: Option<Settings>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            cipher_suites: CIPHER_SUITES.to_vec(),
            offers_tls13: true,
            is_self_signed: false,
            names_users: true,
            client_files: None,
            caller_names: CallerNames::Required,
            elsewhere: None,
        }
    }
}
