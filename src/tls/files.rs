//! Reads the files for TLS, checks them, and detects changes.

use std::fmt;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use rustls::{Error, RootCertStore};

use super::certificate::{Certificate, MEMBER_DOMAIN};
use super::provider;
use super::settings::Settings;
use super::x509::Facts;

/// A fault in one file, described for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    variable: String,
    file: String,
    what: String,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={:?}: {}", self.variable, self.file, self.what)
    }
}

/// All faults in the files of a port. There is at least one, and each is printed on a line of its
/// own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Faults(Vec<Fault>);

impl Faults {
    /// A single fault `what` in `file`, which `variable` names.
    pub fn of(variable: impl Into<String>, file: &Path, what: impl fmt::Display) -> Self {
        let file = file.display().to_string();
        Self(vec![Fault { variable: variable.into(), file, what: what.to_string() }])
    }
}

impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines: Vec<String> = self.0.iter().map(ToString::to_string).collect();
        f.write_str(&lines.join("\n"))
    }
}

impl std::error::Error for Faults {}

/// The bytes of a port's files.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Contents {
    cert: Vec<u8>,
    key: Vec<u8>,
    ca: Option<Vec<u8>>,
    crl: Option<Vec<u8>>,
}

/// The parsed content of a port's files.
pub(super) struct Material {
    pub(super) pair: Arc<CertifiedKey>,
    pub(super) roots: Option<Arc<RootCertStore>>,
    pub(super) revoked: Vec<CertificateRevocationListDer<'static>>,
}

/// Reads and parses files. It collects all faults, so that the operator can correct them at once.
struct Reader<'a> {
    settings: &'a Settings,
    faults: Vec<Fault>,
}

impl Reader<'_> {
    fn fault(&mut self, variable: &str, file: &Path, what: impl fmt::Display) {
        let Faults(mut faults) =
            Faults::of(format!("{}{variable}", self.settings.variables), file, what);
        self.faults.append(&mut faults);
    }

    fn bytes(&mut self, variable: &str, file: &Path) -> Option<Vec<u8>> {
        let read = fs::read(file);
        read.inspect_err(|error| self.fault(variable, file, format!("cannot be read: {error}")))
            .ok()
    }

    /// The certificates in `pem`, at least one.
    fn certificates(
        &mut self,
        variable: &str,
        file: &Path,
        pem: &[u8],
    ) -> Option<Vec<CertificateDer<'static>>> {
        match CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>() {
            Ok(found) if !found.is_empty() => return Some(found),
            Ok(_) => self.fault(variable, file, "holds no certificate in PEM"),
            Err(error) => self.fault(variable, file, format!("is not PEM: {error}")),
        }
        None
    }

    fn pair(&mut self, contents: &Contents, now_s: i64) -> Option<Arc<CertifiedKey>> {
        let Settings { cert_file, key_file, variables, .. } = self.settings;
        let chain = self.certificates("CERT_FILE", cert_file, &contents.cert);
        let key = PrivateKeyDer::from_pem_slice(&contents.key)
            .inspect_err(|_| self.fault("KEY_FILE", key_file, "holds no private key in PEM"))
            .ok();
        let (chain, key) = (chain?, key?);
        if let Some(why) = expired(&chain[0], now_s) {
            self.fault("CERT_FILE", cert_file, why);
        }
        if let Some(id) = self.settings.member
            && !Certificate::new(&chain[0]).speaks_for(id)
        {
            let why = format!(
                "the certificate is not valid for {id}.{MEMBER_DOMAIN}, by which others know node \
                 {id} (docs/security.md)"
            );
            self.fault("CERT_FILE", cert_file, why);
        }
        match CertifiedKey::from_der(chain, key, &provider()) {
            Ok(pair) => return Some(Arc::new(pair)),
            Err(Error::InconsistentKeys(_)) => {
                let why = format!("is not the key of the certificate in {variables}CERT_FILE");
                self.fault("KEY_FILE", key_file, why);
            }
            Err(error) => self.fault("KEY_FILE", key_file, format!("cannot be used: {error}")),
        }
        None
    }

    fn roots(&mut self, contents: &Contents) -> Option<Arc<RootCertStore>> {
        let (file, pem) = (self.settings.ca_file.as_ref()?, contents.ca.as_ref()?);
        let mut roots = RootCertStore::empty();
        for authority in self.certificates("CA_FILE", file, pem)? {
            if let Err(error) = roots.add(authority) {
                self.fault("CA_FILE", file, format!("holds no authority: {error}"));
                return None;
            }
        }
        Some(Arc::new(roots))
    }

    fn revoked(&mut self, contents: &Contents) -> Vec<CertificateRevocationListDer<'static>> {
        let (Some(file), Some(bytes)) = (&self.settings.crl_file, &contents.crl) else {
            return Vec::new();
        };
        if !bytes.trim_ascii_start().starts_with(b"-----") {
            return vec![CertificateRevocationListDer::from(bytes.clone())];
        }
        match CertificateRevocationListDer::pem_slice_iter(bytes).collect::<Result<Vec<_>, _>>() {
            Ok(lists) if !lists.is_empty() => return lists,
            Ok(_) => self.fault("CRL_FILE", file, "holds no revocation list"),
            Err(error) => self.fault("CRL_FILE", file, format!("is not PEM: {error}")),
        }
        Vec::new()
    }
}

/// Seconds since 1970, by the clock of this host.
pub(super) fn now_s() -> i64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    i64::try_from(now).unwrap_or(i64::MAX)
}

/// Says when a certificate has expired, if it has. A certificate that is not valid yet is not a
/// fault: it becomes valid, or the clock of this host is wrong.
fn expired(certificate: &CertificateDer<'_>, now_s: i64) -> Option<String> {
    let (_, until_s) = Facts::of(certificate).validity?;
    let days = now_s.saturating_sub(until_s) / (24 * 60 * 60);
    (now_s > until_s).then(|| match days {
        0 | 1 => "the certificate has expired within the last two days".to_owned(),
        _ => format!("the certificate expired {days} days ago"),
    })
}

/// The fault of a certificate that is not valid yet.
pub(super) fn not_valid_yet(settings: &Settings) -> Faults {
    let why = "the certificate is not valid yet by the clock of this host";
    Faults::of(format!("{}CERT_FILE", settings.variables), &settings.cert_file, why)
}

/// Reads the files of `settings`.
pub(super) fn read(settings: &Settings) -> Result<Contents, Faults> {
    let mut reader = Reader { settings, faults: Vec::new() };
    let cert = reader.bytes("CERT_FILE", &settings.cert_file);
    let key = reader.bytes("KEY_FILE", &settings.key_file);
    let ca = settings.ca_file.as_ref().and_then(|file| reader.bytes("CA_FILE", file));
    let crl = settings.crl_file.as_ref().and_then(|file| reader.bytes("CRL_FILE", file));
    match (cert, key) {
        (Some(cert), Some(key)) if reader.faults.is_empty() => Ok(Contents { cert, key, ca, crl }),
        _ => Err(Faults(reader.faults)),
    }
}

/// Parses `contents`, and checks them as of `now_s`.
pub(super) fn parse(
    settings: &Settings,
    contents: &Contents,
    now_s: i64,
) -> Result<Material, Faults> {
    let mut reader = Reader { settings, faults: Vec::new() };
    let pair = reader.pair(contents, now_s);
    let roots = reader.roots(contents);
    let revoked = reader.revoked(contents);
    match pair {
        Some(pair) if reader.faults.is_empty() => Ok(Material { pair, roots, revoked }),
        _ => Err(Faults(reader.faults)),
    }
}
