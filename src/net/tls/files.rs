//! Reads the files for TLS, checks them, and detects changes.

use std::fmt;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::sign::{CertifiedKey, SigningKey};

use super::algorithms::provider_with;
use super::certificate::{Certificate, MEMBER_DOMAIN};
use super::keys::{self, PublicKey};
use super::self_signed::SelfSigned;
use super::settings::{ClientAuth, Options, PeerIdentity, Settings};
use super::verify::expiry::Expiry;
use super::verify::trust::Trust;
use super::verify::x509;

/// A fault in one file, described for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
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
    /// Creates a single fault: `what` is wrong with `file`, the value of the setting `variable`.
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
    /// The certificate and the key for outgoing connections.
    client: Option<(Vec<u8>, Vec<u8>)>,
    ca: Option<Vec<u8>>,
    crl: Option<Vec<u8>>,
}

/// The parsed content of a port's files.
pub(super) struct Material {
    pub(super) pair: Arc<CertifiedKey>,
    /// The certificate and key for outgoing connections.
    pub(super) client_pair: Arc<CertifiedKey>,
    /// The crypto provider, limited to the port's cipher suites.
    pub(super) provider: Arc<CryptoProvider>,
    pub(super) trust: Option<Arc<Trust>>,
    /// The period in which the certificates for incoming and for outgoing connections are both
    /// valid, as inclusive Unix times in seconds.
    pub(super) validity: (i64, i64),
    /// The first expiry that the files alone show to make new connections fail.
    expiry: Option<Expiry>,
    /// Warnings: faults that lock out some clients, but leave the port serving.
    pub(super) warnings: Vec<Fault>,
}

impl Material {
    /// The first expiry that makes new connections fail, which may be a CA's. A CA that signs only
    /// the other side's certificates counts from its first use, since it may as well be retired.
    pub(super) fn expiry(&self) -> Option<Expiry> {
        let in_use = self.trust.as_ref().and_then(|trust| trust.expiry_in_use());
        self.expiry.clone().into_iter().chain(in_use).min()
    }
}

/// Reads and parses files. It collects all faults, so that the operator can correct them at once.
struct Reader<'a> {
    settings: &'a Settings,
    faults: Vec<Fault>,
    warnings: Vec<Fault>,
}

impl<'a> Reader<'a> {
    fn new(settings: &'a Settings) -> Self {
        Self { settings, faults: Vec::new(), warnings: Vec::new() }
    }

    fn describe(&self, variable: &str, file: &Path, what: impl fmt::Display) -> Fault {
        let variable = format!("{}{variable}", self.settings.variables);
        Fault { variable, file: file.display().to_string(), what: what.to_string() }
    }

    fn fault(&mut self, variable: &str, file: &Path, what: impl fmt::Display) {
        self.faults.push(self.describe(variable, file, what));
    }

    /// Returns the value in `result`. On an error, records it against `file` and returns `None`.
    fn take<T>(
        &mut self,
        variable: &str,
        file: &Path,
        result: Result<T, impl fmt::Display>,
    ) -> Option<T> {
        result.map_err(|what| self.fault(variable, file, what)).ok()
    }

    fn bytes(&mut self, variable: &str, file: &Path) -> Option<Vec<u8>> {
        self.take(variable, file, fs::read(file).map_err(|why| format!("cannot be read: {why}")))
    }

    /// Parses one of the port's own certificate chains. Also returns the leaf's validity period.
    fn chain(
        &mut self,
        variable: &str,
        (file, pem): PemFile<'_>,
        now_s: i64,
    ) -> (Chain, (i64, i64)) {
        let chain = self.take(variable, file, certificates(pem)).unwrap_or_default();
        let Some(Ok(leaf)) = chain.first().map(|der| x509::parse(der)) else {
            return Default::default();
        };
        let validity = x509::validity(&leaf);
        if let Some(why) = expired(validity.1, now_s) {
            self.fault(variable, file, why);
        }
        if let Err(flaw) = x509::check_algorithm(&leaf)
            && leaf.subject() != leaf.issuer()
        {
            let why = format!("members and most clients refuse the certificate, which {flaw}");
            self.warnings.push(self.describe(variable, file, why));
        }
        (chain, validity)
    }

    fn check_member_name(&mut self, chain: &Chain) {
        let Settings { cert_file, member, identity, variables, .. } = self.settings;
        if let (Some(id), PeerIdentity::Id, Some(leaf)) = (member, identity, chain.first())
            && !Certificate::new(leaf).speaks_for(*id)
        {
            let why = format!(
                "the certificate is not valid for {id}.{MEMBER_DOMAIN}, which identifies node \
                 {id}. If it is this member's certificate, add that name, or set \
                 {variables}IDENTITY=host on every member (docs/security.md)"
            );
            self.fault("CERT_FILE", cert_file, why);
        }
    }

    /// Pairs the certificate `chain` with its private key. Error messages name the settings as
    /// `<prefix>KEY_FILE` and `<prefix>CERT_FILE`.
    fn pair(
        &mut self,
        prefix: &str,
        chain: Chain,
        (file, pem): PemFile<'_>,
    ) -> Option<Arc<CertifiedKey>> {
        let (variable, variables) = (format!("{prefix}KEY_FILE"), self.settings.variables);
        let key =
            self.take(&variable, file, keys::private_key(pem)).filter(|_| !chain.is_empty())?;
        let other = format!("is not the key of the certificate in {variables}{prefix}CERT_FILE");
        self.take(&variable, file, pair(chain, key).ok_or(other))
    }

    fn trust(&mut self, contents: &Contents, chain: &Chain, now_s: i64) -> Option<Arc<Trust>> {
        let (file, pem) = (self.settings.ca_file.as_ref()?, contents.ca.as_ref()?);
        let mut trust = self.take("CA_FILE", file, trust(pem))?;
        for why in trust.unusable(now_s) {
            let why = format!("{why}; this certificate is currently not trusted");
            self.warnings.push(self.describe("CA_FILE", file, why));
        }
        if let (Some(file), Some(lists)) = (&self.settings.crl_file, &contents.crl) {
            self.take("CRL_FILE", file, trust.revoke(lists, chain.get(1..).unwrap_or_default()))?;
        }
        Some(Arc::new(trust))
    }
}

/// A certificate's or a key's file, and its content.
type PemFile<'a> = (&'a Path, &'a [u8]);

type Chain = Vec<CertificateDer<'static>>;

/// The certificates in `pem`, at least one.
pub(super) fn certificates(pem: &[u8]) -> Result<Chain, String> {
    let found: Result<Chain, _> = CertificateDer::pem_slice_iter(pem).collect();
    let found = found.map_err(|_| "holds damaged PEM, or an encrypted key: recreate the file")?;
    if found.is_empty() {
        return Err(
            "holds no certificate in PEM: convert DER with `openssl x509 -inform DER`".into()
        );
    }
    for (number, certificate) in (1..).zip(&found) {
        x509::parse(certificate)
            .map_err(|flaw| format!("certificate {number} in the file {flaw}"))?;
    }
    Ok(found)
}

/// Trusts the certificates in `pem`.
pub(super) fn trust(pem: &[u8]) -> Result<Trust, String> {
    Trust::new(certificates(pem)?).map_err(|flaw| format!("a certificate in the file {flaw}"))
}

/// Pairs `chain` with `key`. None if the key does not match the first certificate.
pub(super) fn pair(chain: Chain, key: Arc<dyn SigningKey>) -> Option<Arc<CertifiedKey>> {
    let fits = x509::key(&x509::parse(chain.first()?).ok()?) == PublicKey::of(&*key);
    fits.then(|| Arc::new(CertifiedKey::new(chain, key)))
}

/// Seconds since 1970, by the clock of this host.
pub(super) fn now_s() -> i64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    i64::try_from(now).unwrap_or(i64::MAX)
}

/// Returns an error text if the certificate has expired. A certificate that is not valid yet is not
/// a fault: either it will become valid, or this host's clock is wrong.
fn expired(until_s: i64, now_s: i64) -> Option<String> {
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

/// Reads the files of `settings`. If `self_signed` is given, it replaces the certificate and key
/// files.
pub(super) fn read(
    settings: &Settings,
    options: &Options,
    self_signed: Option<&SelfSigned>,
) -> Result<Contents, Faults> {
    let mut reader = Reader::new(settings);
    let (cert, key) = match self_signed {
        Some(SelfSigned { cert, key }) => (Some(cert.clone().into()), Some(key.clone().into())),
        None => (
            reader.bytes("CERT_FILE", &settings.cert_file),
            reader.bytes("KEY_FILE", &settings.key_file),
        ),
    };
    let client = options.client_files.as_ref().and_then(|(cert, key)| {
        reader.bytes("CLIENT_CERT_FILE", cert).zip(reader.bytes("CLIENT_KEY_FILE", key))
    });
    let ca = settings.ca_file.as_ref().and_then(|file| reader.bytes("CA_FILE", file));
    let crl = settings.crl_file.as_ref().and_then(|file| reader.bytes("CRL_FILE", file));
    match (cert, key) {
        (Some(cert), Some(key)) if reader.faults.is_empty() => {
            Ok(Contents { cert, key, client, ca, crl })
        }
        _ => Err(Faults(reader.faults)),
    }
}

/// Parses `contents`, and checks them as of `now_s`.
pub(super) fn parse(
    settings: &Settings,
    options: &Options,
    contents: &Contents,
    now_s: i64,
) -> Result<Material, Faults> {
    let mut reader = Reader::new(settings);
    let Settings { cert_file, key_file, .. } = settings;
    let (chain, mut validity) = reader.chain("CERT_FILE", (cert_file, &contents.cert), now_s);
    reader.check_member_name(&chain);
    let pair = reader.pair("", chain.clone(), (key_file, &contents.key));
    let client_pair = match (&options.client_files, &contents.client) {
        (Some((cert_file, key_file)), Some((cert, key))) => {
            let (chain, (from, until)) = reader.chain("CLIENT_CERT_FILE", (cert_file, cert), now_s);
            validity = (validity.0.max(from), validity.1.min(until));
            reader.pair("CLIENT_", chain, (key_file, key))
        }
        _ => pair.clone(),
    };
    let trust = reader.trust(contents, &chain, now_s);
    let Reader { faults, warnings, .. } = reader;
    match pair.zip(client_pair) {
        Some((pair, client_pair)) if faults.is_empty() => {
            let provider = provider_with(options);
            let trusted = trust.as_deref().map_or(&[][..], Trust::certificates);
            let chains = [&pair, &client_pair].map(|own| Expiry::of_chain(&own.cert, trusted));
            let verifies_callers = settings.client_auth != ClientAuth::None;
            let callers = Expiry::of_ca_file(trusted).filter(|_| verifies_callers);
            let expiry = chains.into_iter().chain([callers]).flatten().min();
            Ok(Material { pair, client_pair, provider, trust, validity, expiry, warnings })
        }
        _ => Err(Faults(faults)),
    }
}
