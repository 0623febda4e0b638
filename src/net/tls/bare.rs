//! Entry points that let the fuzzers call the TLS parsers and certificate checks without a
//! connection.

use std::time::Duration;

use rustls::pki_types::{CertificateDer, UnixTime};

use super::certificate::Certificate;
use super::keys::{self, PublicKey};
use super::verify::der;
use super::verify::x509::Usage;
use super::{files, server_name};

/// Whether a client that presents `chain` (concatenated DER certificates) is accepted at `now_s`.
/// `ca` and `lists` are the contents of the CA and CRL files.
pub fn accepts(ca: &[u8], lists: Option<&[u8]>, chain: &[u8], now_s: u64) -> Result<(), String> {
    let mut trust = files::trust(ca)?;
    if let Some(lists) = lists {
        trust.revoke(lists, &[]).map_err(|error| error.to_string())?;
    }
    let chain = der::split(chain).unwrap_or_default();
    let chain: Vec<CertificateDer<'_>> = chain.iter().map(|element| element.whole.into()).collect();
    let (leaf, intermediates) = chain.split_first().ok_or("no certificate")?;
    Certificate::new(leaf).speaks_for(1);
    let now = UnixTime::since_unix_epoch(Duration::from_secs(now_s));
    trust.verify(leaf, intermediates, Usage::Client, now).map_err(|refusal| refusal.to_string())
}

/// Returns two flags: whether `pem` holds a usable private key, and whether it holds a usable
/// public key.
pub fn keys(pem: &[u8]) -> (bool, bool) {
    let private = keys::private_key(pem).map(|key| PublicKey::of(&*key));
    (private.is_ok(), PublicKey::from_pem(pem).is_ok())
}

/// Hides and then restores the server name in a connection's first `record`. Returns the message as
/// the handshake transcript gets it, or `None` if it has no server name.
pub fn transcript(record: &[u8]) -> Option<Vec<u8>> {
    let sent = record.get(5..)?;
    let mut hello = sent.to_vec();
    server_name::hide(&mut hello);
    (hello != sent).then(|| server_name::restored(&hello).into_owned())
}
