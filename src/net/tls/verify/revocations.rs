//! Certificate revocation lists (CRLs). A list is matched to its CA by signature, not by issuer
//! name: tools encode one name in different ways, and a new CA often has the name of the old one.

use std::collections::HashSet;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::prelude::{CertificateRevocationList, FromDer};

use crate::net::tls::algorithms;
use crate::net::tls::keys::PublicKey;
use crate::net::tls::refusal::Flaw;

use super::der;
use super::x509::{self, X509Certificate};

/// Why a file of revocation lists cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ListError {
    #[error("holds no revocation list in PEM, DER or base64, or a damaged one")]
    Malformed,
    #[error("the revocation list of {0:?} {flaw}", flaw = Flaw::Signature)]
    Signature(String),
    #[error(
        "the revocation list issued by {0:?} is not signed by any CA in the CA file: add its CA \
         to that file, even if it is an intermediate CA, or remove the list"
    )]
    UnknownIssuer(String),
}

/// The revocation lists of one file.
#[derive(Debug, Default)]
pub(crate) struct Revocations(Vec<List>);

#[derive(Debug)]
struct List {
    issuer: PublicKey,
    /// The serial numbers of the revoked certificates.
    serials: HashSet<Vec<u8>>,
    /// The time of the list's `nextUpdate`, in seconds since 1970.
    expires_s: Option<i64>,
}

impl Revocations {
    /// Parses the lists in `file`. Each must be signed by one of `issuers`. An expired list still
    /// applies.
    pub(crate) fn parse(file: &[u8], issuers: &[PublicKey]) -> Result<Self, ListError> {
        let lists = lists(file).filter(|lists| !lists.is_empty()).ok_or(ListError::Malformed)?;
        let read = |der: &Vec<u8>| {
            let (_, list) =
                CertificateRevocationList::from_der(der).map_err(|_| ListError::Malformed)?;
            if algorithms::of_signed(der).is_empty() {
                return Err(ListError::Signature(list.issuer().to_string()));
            }
            let issuer = issuers.iter().find(|issuer| issuer.has_signed(der));
            let issuer =
                issuer.ok_or_else(|| ListError::UnknownIssuer(list.issuer().to_string()))?;
            let serials = list.iter_revoked_certificates();
            let serials = serials.map(|revoked| der::magnitude(revoked.raw_serial()).to_vec());
            let expires_s = list.next_update().map(|time| time.timestamp());
            Ok(List { issuer: issuer.clone(), serials: serials.collect(), expires_s })
        };
        lists.iter().map(read).collect::<Result<_, _>>().map(Self)
    }

    /// When the first CA is left without a current list. A file may keep a CA's old lists beside
    /// its newest one.
    pub(super) fn expire_s(&self) -> Option<i64> {
        let newest = |List { issuer, .. }: &List| {
            self.0.iter().filter(|list| list.issuer == *issuer).map(|list| list.expires_s).max()?
        };
        self.0.iter().filter_map(newest).min()
    }

    /// Whether the CA that has signed `certificate` has revoked it.
    pub(super) fn contain(&self, certificate: &X509Certificate<'_>) -> bool {
        let serial = der::magnitude(certificate.raw_serial());
        self.0.iter().any(|List { issuer, serials, .. }| {
            // A list never revokes its own CA, because a root may have the same serial number as a
            // certificate that it has issued.
            serials.contains(serial)
                && *issuer != x509::key(certificate)
                && issuer.has_signed(certificate.as_raw())
        })
    }
}

/// The lists in a file: in DER, in PEM, or in bare base64 as `cfssl gencrl` prints them.
fn lists(file: &[u8]) -> Option<Vec<Vec<u8>>> {
    let of_der =
        |der: &[u8]| Some(der::split(der)?.iter().map(|list| list.whole.to_vec()).collect());
    let Ok(text) = std::str::from_utf8(file) else { return of_der(file) };
    if text.contains("-----BEGIN") {
        let lists = CertificateRevocationListDer::pem_slice_iter(file);
        return lists.map(|list| Some(list.ok()?.to_vec())).collect();
    }
    of_der(&STANDARD.decode(text.split_whitespace().collect::<String>()).ok()?)
}
