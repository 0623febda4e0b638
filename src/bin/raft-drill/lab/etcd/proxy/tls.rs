//! `--tls`: a CA for one lab, and the certificates of the proxy and of the application.

use crate::shared::cluster::member::System;
use raft_node::net::tls::{Dialling, client_config};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use rustls::pki_types::PrivateKeyDer;
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio_rustls::TlsAcceptor;

const DAY: Duration = Duration::from_hours(24);

pub struct Tls {
    pub acceptor: TlsAcceptor,
    pub ca: PathBuf,
    /// The paths of the server's certificate and key. `client` has the same order.
    pub server: [PathBuf; 2],
    pub client: [PathBuf; 2],
}

fn params(name: &str, hosts: Vec<String>) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = (SystemTime::now() - DAY).into();
    params.not_after = (SystemTime::now() + 90 * DAY).into();
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

impl Tls {
    /// Writes the files into `dir`. The proxy's certificate is valid for the `hosts`.
    pub fn create(dir: &Path, hosts: Vec<String>, system: System) -> Result<Self, Box<dyn Error>> {
        let write = |name: String, pem: String| {
            std::fs::write(dir.join(&name), pem).map(|()| dir.join(name))
        };
        let (mut ca, ca_key) = (params("raft-drill lab CA", Vec::new())?, KeyPair::generate()?);
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        ca.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let ca_cert = ca.self_signed(&ca_key)?;
        let issuer = Issuer::new(ca, ca_key);
        let issue = |name: &str, hosts, purpose| -> Result<_, Box<dyn Error>> {
            let (mut params, key) = (params(name, hosts)?, KeyPair::generate()?);
            params.extended_key_usages = vec![purpose];
            let cert = params.signed_by(&key, &issuer)?;
            let files = [
                write(format!("{name}.pem"), cert.pem())?,
                write(format!("{name}-key.pem"), key.serialize_pem())?,
            ];
            Ok((files, cert, key))
        };
        let (client, ..) = issue("client", Vec::new(), ExtendedKeyUsagePurpose::ClientAuth)?;
        let (server, cert, key) = issue("server", hosts, ExtendedKeyUsagePurpose::ServerAuth)?;

        let mut roots = RootCertStore::empty();
        roots.add(ca_cert.der().clone())?;
        #[expect(deprecated, reason = "ring is the only provider")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let clients =
            WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone())
                .allow_unauthenticated();
        let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(clients.build()?)
            .with_single_cert(vec![cert.der().clone()], key)?;
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        // Prefer HTTP/1.1 for etcd, which treats all plain-text HTTP/2 as gRPC. A gRPC client
        // offers only HTTP/2, and so still gets it.
        if system == System::Etcd {
            config.alpn_protocols.reverse();
        }
        let ca = write("ca.pem".to_owned(), ca_cert.pem())?;
        Ok(Self { acceptor: Arc::new(config).into(), ca, server, client })
    }

    /// The TLS client settings for the lab's background load.
    pub fn dialling(&self) -> Result<Dialling, String> {
        client_config(&self.ca, None).map(Dialling::Fixed)
    }
}
