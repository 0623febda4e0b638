//! TLS for incoming connections.

use std::io;
use std::sync::Arc;

use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoClientAuth, NoServerSessionStorage};
use rustls::sign::SingleCertAndKey;
use rustls::{ServerConfig, SupportedProtocolVersion};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::certificate::Certificate;
use super::files::Material;
use super::hello;
use super::peer_connection::PresentedCertificate;
use super::settings::{CallerNames, ClientAuth, MinVersion, PeerIdentity, Role, Settings};
use super::verify::verifier::Clients;

/// The ALPN protocol by which `raft-node health` is admitted without a certificate.
pub(super) const PROBE: &[u8] = b"raft-node-health";

const BOTH: &[&SupportedProtocolVersion] = &[&rustls::version::TLS13, &rustls::version::TLS12];
const NEWEST: &[&SupportedProtocolVersion] = &[&rustls::version::TLS13];

pub(super) fn versions(min: MinVersion) -> &'static [&'static SupportedProtocolVersion] {
    match min {
        MinVersion::Tls12 => BOTH,
        MinVersion::Tls13 => NEWEST,
    }
}

/// Performs a port's TLS handshakes. A new `Server` is built whenever the TLS files are reloaded.
pub(super) struct Server {
    config: Arc<ServerConfig>,
    /// The configuration for health probes, which requests no client certificate. `None` at the
    /// peer port.
    for_probes: Option<Arc<ServerConfig>>,
    verifier: Option<Arc<Clients>>,
    identity: PeerIdentity,
    caller_names: CallerNames,
}

impl Server {
    pub(super) fn new(
        settings: &Settings,
        caller_names: CallerNames,
        role: Role,
        material: &Material,
    ) -> Self {
        let config = |verifier: Arc<dyn ClientCertVerifier>| {
            let mut config = ServerConfig::builder_with_provider(Arc::clone(&material.provider))
                .with_protocol_versions(versions(settings.min_version))
                .expect("the provider has suites for both versions")
                .with_client_cert_verifier(verifier)
                .with_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&material.pair))));
            config.alpn_protocols = role.protocols();
            // Disable resumption: a resumed session would skip the check of the client's
            // certificate.
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
            Arc::new(config)
        };
        let own_certificate = material.pair.cert.first().filter(|_| role == Role::Clients).cloned();
        let trust = material.trust.clone().filter(|_| settings.client_auth != ClientAuth::None);
        let verifier = trust.map(|trust| Arc::new(Clients::new(trust, settings, own_certificate)));
        let open = config(Arc::new(NoClientAuth));
        Self {
            config: verifier.clone().map_or_else(|| Arc::clone(&open), |clients| config(clients)),
            for_probes: (role == Role::Clients).then_some(open),
            verifier,
            identity: settings.identity,
            caller_names,
        }
    }

    /// Performs a handshake, and stores the client's identity in `presented`.
    pub(super) async fn accept(
        &self,
        mut stream: TcpStream,
        presented: &PresentedCertificate,
    ) -> io::Result<TlsStream<TcpStream>> {
        let hello = hello::read(&mut stream).await?;
        let is_probe = hello.client_hello().alpn().is_some_and(|mut all| all.any(|p| p == PROBE));
        let config = match &self.for_probes {
            Some(config) if is_probe && is_local(&stream) => {
                presented.set_probe();
                config
            }
            _ => &self.config,
        };
        let begun = hello::answer(&mut stream, hello, Arc::clone(config)).await?;
        let acceptor = TlsAcceptor::from(Arc::clone(config));
        let stream = acceptor.accept_with(stream, |fresh| *fresh = begun).await?;
        if let (Some(verifier), Some(chain @ [leaf, ..])) =
            (&self.verifier, stream.get_ref().1.peer_certificates())
            && verifier.names_a_user(chain)
        {
            presented.set(Certificate::of_caller(leaf, self.identity, self.caller_names));
        }
        Ok(stream)
    }
}

/// Whether the client is on this host: its address is a loopback address, or equals the address
/// that it dialled.
fn is_local(stream: &TcpStream) -> bool {
    let (Ok(local), Ok(remote)) = (stream.local_addr(), stream.peer_addr()) else { return false };
    remote.ip() == local.ip() || remote.ip().to_canonical().is_loopback()
}
