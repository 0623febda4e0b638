//! A certificate that a port makes for itself. It exists only in memory, so the key is never on a
//! disk and no file can expire.

use std::time::Duration;

use rcgen::{CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, KeyPair};
use time::OffsetDateTime;

/// How far the certificate is backdated, for clients whose clocks are behind.
const BACKDATED: Duration = Duration::from_hours(24);
const VALIDITY: Duration = Duration::from_hours(10 * 365 * 24);

/// A certificate and its key, in PEM.
pub(super) struct SelfSigned {
    pub(super) cert: String,
    pub(super) key: String,
}

impl SelfSigned {
    /// Generates a certificate for `hosts`, which are DNS names or IP addresses.
    pub(super) fn generate(hosts: &[String], now_s: i64) -> Result<Self, rcgen::Error> {
        let now = OffsetDateTime::from_unix_timestamp(now_s).map_err(|_| rcgen::Error::Time)?;
        let mut params = CertificateParams::new(hosts)?;
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, "raft-node");
        params.not_before = now - BACKDATED;
        params.not_after = now + VALIDITY;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let key = KeyPair::generate()?;
        Ok(Self { cert: params.self_signed(&key)?.pem(), key: key.serialize_pem() })
    }
}
