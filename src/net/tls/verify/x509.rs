//! The fields of a certificate, and the checks that need no other certificate.

use rustls::pki_types::CertificateDer;
use x509_parser::asn1_rs::Tag;
pub(crate) use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{ParsedExtension, X509Extension};
use x509_parser::prelude::{FromDer, X509Version};

use crate::net::tls::algorithms;
use crate::net::tls::keys::PublicKey;
use crate::net::tls::refusal::Flaw;

/// Whether a certificate is used to authenticate a client or a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Usage {
    Client,
    Server,
}

/// The extensions that are parsed by hand. Each value is the `x` of the extension's OID `2.5.29.x`.
#[derive(Clone, Copy, Debug)]
pub(super) enum Extension {
    AlternativeNames = 17,
    BasicConstraints = 19,
    NameConstraints = 30,
    Policies = 32,
    PolicyMappings = 33,
    PolicyConstraints = 36,
    InhibitAnyPolicy = 54,
}

impl Extension {
    pub(super) fn has_oid(self, oid: &[u8]) -> bool {
        oid == [0x55, 0x1d, self as u8]
    }
}

/// Parses a certificate from untrusted bytes.
pub(crate) fn parse(der: &[u8]) -> Result<X509Certificate<'_>, Flaw> {
    match X509Certificate::from_der(der) {
        Ok(([], certificate)) => Ok(certificate),
        _ => Err(Flaw::Malformed),
    }
}

/// Parses all well-formed certificates.
pub(super) fn parse_all<'a>(
    all: &'a [CertificateDer<'a>],
) -> impl Iterator<Item = X509Certificate<'a>> {
    all.iter().filter_map(|der| parse(der).ok())
}

/// The subject's common name; the last, if it has several.
pub(crate) fn common_name(certificate: &X509Certificate<'_>) -> Option<String> {
    let name = certificate.subject().iter_common_name().last()?;
    let bytes = name.as_slice();
    let name = match name.attr_value().tag() {
        Tag::T61String => bytes.iter().copied().map(char::from).collect(),
        Tag::BmpString => {
            let (units, []) = bytes.as_chunks() else { return None };
            let units = units.iter().copied().map(u16::from_be_bytes);
            char::decode_utf16(units).collect::<Result<_, _>>().ok()?
        }
        _ => name.as_str().ok()?.to_owned(),
    };
    Some(name).filter(|name| !name.is_empty())
}

/// The certificate's validity period, as inclusive Unix times in seconds.
pub(crate) fn validity(certificate: &X509Certificate<'_>) -> (i64, i64) {
    let validity = certificate.validity();
    (validity.not_before.timestamp(), validity.not_after.timestamp())
}

pub(crate) fn key(certificate: &X509Certificate<'_>) -> PublicKey {
    PublicKey::new(certificate.public_key().raw)
}

/// The certificate's extensions of one kind. A well-formed certificate has at most one.
pub(super) fn extensions<'c, 'a>(
    certificate: &'c X509Certificate<'a>,
    kind: Extension,
) -> impl Iterator<Item = &'c X509Extension<'a>> {
    certificate
        .tbs_certificate
        .extensions()
        .iter()
        .filter(move |extension| kind.has_oid(extension.oid.as_bytes()))
}

/// Whether the certificate may sign other certificates. Old roots use X.509 version 1, which has no
/// CA flag. As in OpenSSL, a version 1 certificate is a CA only if it is its own issuer.
pub(super) fn is_ca(certificate: &X509Certificate<'_>) -> bool {
    if certificate.version() == X509Version::V1 {
        return certificate.subject() == certificate.issuer();
    }
    let usage = certificate.key_usage();
    certificate.is_ca() && usage.is_ok_and(|usage| usage.is_none_or(|u| u.value.key_cert_sign()))
}

pub(super) fn check_dates(certificate: &X509Certificate<'_>, now_s: i64) -> Result<(), Flaw> {
    match validity(certificate) {
        (from_s, _) if now_s < from_s => Err(Flaw::NotValidYet),
        (_, until_s) if now_s > until_s => Err(Flaw::Expired),
        _ => Ok(()),
    }
}

/// Checks the certificate's signature algorithm.
pub(crate) fn check_algorithm(certificate: &X509Certificate<'_>) -> Result<(), Flaw> {
    if algorithms::of_signed(certificate.as_raw()).is_empty() {
        Err(Flaw::Signature)
    } else {
        Ok(())
    }
}

/// Runs the checks that apply to every certificate of a chain, including the trust anchor.
pub(crate) fn check(
    certificate: &X509Certificate<'_>,
    usage: Usage,
    now_s: i64,
) -> Result<(), Flaw> {
    check_dates(certificate, now_s)?;
    key(certificate).check().map_err(Flaw::Key)?;
    if certificate.extensions().iter().any(|extension| {
        let parsed = extension.parsed_extension();
        extension.critical && matches!(parsed, ParsedExtension::UnsupportedExtension { .. })
    }) {
        return Err(Flaw::CriticalExtension);
    }
    let usages = certificate.extended_key_usage().map_err(|_| Flaw::Malformed)?;
    match (usages.map(|usages| usages.value), usage) {
        (Some(has), Usage::Client) if !has.any && !has.client_auth => {
            Err(Flaw::Usage("clientAuth"))
        }
        (Some(has), Usage::Server) if !has.any && !has.server_auth => {
            Err(Flaw::Usage("serverAuth"))
        }
        _ => Ok(()),
    }
}

/// Checks that `certificate` may act as an issuer. `below` is the number of CAs between it and the
/// leaf.
pub(super) fn check_issuer(
    certificate: &X509Certificate<'_>,
    below: usize,
    usage: Usage,
    now_s: i64,
) -> Result<(), Flaw> {
    if !is_ca(certificate) {
        return Err(Flaw::NoCa);
    }
    let constraints = certificate.basic_constraints().map_err(|_| Flaw::Malformed)?;
    let below_max = constraints.and_then(|constraints| constraints.value.path_len_constraint);
    if below_max.is_some_and(|below_max| below > below_max as usize) {
        return Err(Flaw::PathTooLong);
    }
    check(certificate, usage, now_s)
}
