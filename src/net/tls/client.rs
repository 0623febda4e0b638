//! TLS for outgoing connections.

use std::io;
use std::path::Path;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::algorithms::provider;
use super::certificate::{Certificate, MEMBER_DOMAIN};
use super::outgoing::config;
use super::port::Port;
use super::refusal::HandshakeError;
use super::server::PROBE;
use super::settings::{MinVersion, PeerIdentity, Settings};
use super::verify::trust::Trust;
use super::verify::verifier::Servers;
use super::{files, keys};

/// How outgoing connections are secured.
#[derive(Clone, Debug)]
pub enum Dialling {
    /// Connections to other members, which use the peer port's current certificate, key and CAs.
    Members(Port),
    /// Connections to other servers, which use fixed settings.
    Fixed(Arc<ClientConfig>),
}

impl Dialling {
    /// TLS settings for `raft-node health`, which calls the node on this machine.
    ///
    /// No file is read, since the files on disk may differ from those that the node has loaded. Any
    /// server certificate is accepted, since the node's certificate may not name a local address,
    /// and the call contains no secret.
    pub fn itself(settings: &Settings) -> Self {
        let mut config = config(provider(), settings.min_version, Servers::Any, None);
        config.alpn_protocols.push(PROBE.to_vec());
        Self::Fixed(Arc::new(config))
    }

    /// TLS settings for probing an HTTP server. Like a kubelet's probe, they accept any
    /// certificate, so the request must contain no secret.
    pub fn unverified() -> Self {
        let mut config = config(provider(), MinVersion::Tls12, Servers::Any, None);
        config.alpn_protocols.clear();
        Self::Fixed(Arc::new(config))
    }

    /// Makes a handshake on `stream`, a connection to `host`. If `member` is given, the certificate
    /// must be valid for it.
    ///
    /// # Errors
    ///
    /// The other side does not speak TLS, or its certificate is not valid for the host or for the
    /// member.
    pub async fn secure(
        &self,
        host: &str,
        member: Option<u64>,
        stream: TcpStream,
    ) -> io::Result<TlsStream<TcpStream>> {
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        let name = ServerName::try_from(host).map_err(io::Error::other)?;
        let config = match self {
            Self::Members(port) => port.dialling(),
            Self::Fixed(config) => Arc::clone(config),
        };
        let connecting = TlsConnector::from(config).connect(name, stream);
        let secured = connecting.await.map_err(|error| io::Error::other(HandshakeError(error)))?;
        // If members are identified by host, skip the id check: the handshake has already verified
        // the host.
        let by_host = matches!(self, Self::Members(port) if port.identity() == PeerIdentity::Host);
        if let Some(member) = member.filter(|_| !by_host) {
            let (_, session) = secured.get_ref();
            let shown = session.peer_certificates().and_then(<[_]>::first).map(Certificate::new);
            if !shown.is_some_and(|certificate| certificate.speaks_for(member)) {
                let why =
                    format!("the peer's certificate is not valid for {member}.{MEMBER_DOMAIN}");
                return Err(io::Error::other(why));
            }
        }
        Ok(secured)
    }
}

/// Settings for tools. Servers are verified with the CAs in `ca_file`. `pair` holds the paths of
/// the client's certificate and key.
pub fn client_config(
    ca_file: &Path,
    pair: Option<(&Path, &Path)>,
) -> Result<Arc<ClientConfig>, String> {
    tool_config(Servers::Trusted(Arc::new(load(ca_file, files::trust)?)), pair)
}

/// Like [`client_config`], with the CAs that this system trusts. As in Go, `SSL_CERT_FILE` and
/// `SSL_CERT_DIR` name other CAs, and a certificate that cannot be parsed is left out.
pub(crate) fn system_config(pair: Option<(&Path, &Path)>) -> Result<Arc<ClientConfig>, String> {
    let mut certificates = rustls_native_certs::load_native_certs().certs;
    certificates.retain(|certificate| Trust::new(vec![certificate.clone()]).is_ok());
    if certificates.is_empty() {
        return Err(
            "the system's trust store has no usable CA certificate: pass the members' CA file \
             with --cacert"
                .to_owned(),
        );
    }
    let trust = Trust::new(certificates).expect("each certificate was accepted alone");
    tool_config(Servers::Trusted(Arc::new(trust)), pair)
}

/// Like [`client_config`], but accepts any server certificate.
pub(crate) fn unverified_config(pair: Option<(&Path, &Path)>) -> Result<Arc<ClientConfig>, String> {
    tool_config(Servers::Any, pair)
}

fn tool_config(
    servers: Servers,
    pair: Option<(&Path, &Path)>,
) -> Result<Arc<ClientConfig>, String> {
    let pair = match pair {
        None => None,
        Some((cert_file, key_file)) => {
            let chain = load(cert_file, files::certificates)?;
            let pair = load(key_file, |pem| {
                let key = keys::private_key(pem).map_err(|error| error.to_string())?;
                let other = || format!("is not the key of {}", cert_file.display());
                files::pair(chain, key).ok_or_else(other)
            })?;
            Some(pair)
        }
    };
    Ok(Arc::new(config(provider(), MinVersion::Tls12, servers, pair)))
}

fn load<T>(file: &Path, parse: impl FnOnce(&[u8]) -> Result<T, String>) -> Result<T, String> {
    let bytes = std::fs::read(file).map_err(|error| error.to_string());
    bytes.and_then(|bytes| parse(&bytes)).map_err(|why| format!("{}: {why}", file.display()))
}
