//! Certificate authorities and certificates for tests.

use std::fs;
use std::path::{Path, PathBuf};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose,
    RevokedCertParams, SerialNumber, date_time_ymd,
};

/// A certificate authority (CA).
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// The CA's certificate, in PEM.
    pub pem: String,
}

/// A certificate and its key, in PEM.
pub struct Pair {
    /// The certificate.
    pub cert: String,
    /// The key.
    pub key: String,
    serial: SerialNumber,
}

impl Authority {
    /// A CA with this name.
    pub fn new(name: &str) -> Self {
        Self::until(name, 4096)
    }

    /// A CA that is valid until the start of `year`.
    pub fn until(name: &str, year: i32) -> Self {
        let mut params = CertificateParams::default();
        params.not_after = date_time_ymd(year, 1, 1);
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate().expect("a key");
        let pem = params.self_signed(&key).expect("a certificate").pem();
        Self { issuer: Issuer::new(params, key), pem }
    }

    /// Issues a certificate with the common name `name`, valid for these host names and addresses.
    pub fn issue(&self, name: &str, hosts: &[&str]) -> Pair {
        self.issue_until(name, hosts, 2100)
    }

    /// Like `issue`, but valid until the start of `year`.
    pub fn issue_until(&self, name: &str, hosts: &[&str], year: i32) -> Pair {
        self.issue_between(name, hosts, 2000, year)
    }

    /// Issues a certificate for `name` and `hosts` that is valid from 1 January of the year `from`
    /// to 1 January of the year `until`.
    pub fn issue_between(&self, name: &str, hosts: &[&str], from: i32, until: i32) -> Pair {
        let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
        let mut params = CertificateParams::new(hosts).expect("host names");
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_before = date_time_ymd(from, 1, 1);
        params.not_after = date_time_ymd(until, 1, 1);
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate().expect("a key");
        let serial = SerialNumber::from_slice(&key.public_key_raw()[1..9]);
        params.serial_number = Some(serial.clone());
        let cert = params.signed_by(&key, &self.issuer).expect("a certificate").pem();
        Pair { cert, key: key.serialize_pem(), serial }
    }

    /// A CRL that revokes these certificates, in PEM.
    pub fn revoke(&self, pairs: &[&Pair]) -> String {
        self.revoke_until(pairs, 2100)
    }

    /// Like `revoke`, but the CRL expires at the start of `year`.
    pub fn revoke_until(&self, pairs: &[&Pair], year: i32) -> String {
        let revoked = pairs.iter().map(|pair| RevokedCertParams {
            serial_number: pair.serial.clone(),
            revocation_time: date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        });
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(year, 1, 1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&self.issuer).expect("a list").pem().expect("PEM")
    }
}

impl Pair {
    /// Writes the certificate and the key into `folder`, as `<name>.pem` and `<name>-key.pem`.
    /// Returns their paths.
    pub fn write(&self, folder: &Path, name: &str) -> (PathBuf, PathBuf) {
        let cert = write(folder, &format!("{name}.pem"), &self.cert);
        (cert, write(folder, &format!("{name}-key.pem"), &self.key))
    }
}

/// Writes `text` into a file of `folder`.
pub fn write(folder: &Path, name: &str, text: &str) -> PathBuf {
    let path = folder.join(name);
    fs::write(&path, text).expect("write a file");
    path
}
