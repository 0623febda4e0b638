//! The settings of `rustls` that all outgoing connections share.

use std::sync::Arc;

use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use super::server::versions;
use super::settings::MinVersion;
use super::verify::verifier::Servers;

/// The settings of `rustls` for HTTP/2 to `servers`, with the certificate in `pair`.
pub(super) fn config(
    provider: Arc<CryptoProvider>,
    min_version: MinVersion,
    servers: Servers,
    pair: Option<Arc<CertifiedKey>>,
) -> ClientConfig {
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(versions(min_version))
        .expect("the configuration leaves a suite for one of the versions")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(servers));
    let mut config = match pair {
        Some(pair) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair))),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    config.resumption = Resumption::disabled();
    config
}
