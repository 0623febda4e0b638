//! Lets `webpki` verify certificates that it would otherwise refuse only because of their format.
//!
//! Go accepts a leaf of X.509 version 1, and a leaf with `CA:TRUE`; `openssl` creates both by
//! default. Go also supports policies, and more kinds of name constraints. So `webpki` gets a
//! *stand-in* for each certificate: a copy that is re-encoded as version 3, without those
//! extensions. When `webpki` checks a stand-in's signature, the original signed bytes are used.

use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};

use crate::net::tls::algorithms::{Algorithm, SIGNATURES};
use crate::net::tls::refusal::Flaw;

use super::der::{self, Element, SEQUENCE};
use super::x509::Extension;

const VERSION: u8 = 0xa0;
const VERSION_3: &[u8] = &[VERSION, 3, 2, 1, 2];
const EXTENSIONS: u8 = 0xa3;

/// The number of mandatory fields: serial number, algorithm, issuer, validity, subject and key.
const REQUIRED_FIELDS: usize = 6;

/// The extensions that are removed from the certificate copies given to `webpki`. The modules
/// `name_constraints` and `policies` enforce them on the original certificates.
const CHECKED_ELSEWHERE: [Extension; 5] = [
    Extension::NameConstraints,
    Extension::Policies,
    Extension::PolicyMappings,
    Extension::PolicyConstraints,
    Extension::InhibitAnyPolicy,
];

/// A copy of a certificate, re-encoded so that `webpki` accepts its format.
#[derive(Debug)]
pub(crate) struct StandIn<'a> {
    pub(crate) der: CertificateDer<'static>,
    /// The re-encoded `tbsCertificate` in `der`. `webpki` assumes that the signature covers these
    /// bytes, but it really covers `signed`.
    seemingly_signed: Vec<u8>,
    signed: &'a [u8],
    original: &'a [u8],
}

impl<'a> StandIn<'a> {
    /// Creates the re-encoded copy of a leaf certificate. `basicConstraints` is removed, so the
    /// copy cannot act as an intermediate certificate.
    pub(crate) fn of_leaf(certificate: &'a [u8]) -> Result<Self, Flaw> {
        Self::new(certificate, &[Extension::BasicConstraints])
    }

    fn new(original: &'a [u8], left_out: &[Extension]) -> Result<Self, Flaw> {
        let fields = der::fields(original).unwrap_or_default();
        let [signed, algorithm, signature] = fields[..] else { return Err(Flaw::Malformed) };
        let seemingly_signed = as_version_3(signed.whole, left_out).ok_or(Flaw::Malformed)?;
        let der = der::join(SEQUENCE, &[&seemingly_signed, algorithm.whole, signature.whole]);
        Ok(Self { der: der.into(), seemingly_signed, signed: signed.whole, original })
    }
}

/// The re-encoded copies of the certificates that the other side has sent, leaf first.
#[derive(Debug)]
pub(super) struct StandIns<'a>(Vec<StandIn<'a>>);

impl<'a> StandIns<'a> {
    pub(super) fn new(
        leaf: &'a [u8],
        intermediates: &'a [CertificateDer<'_>],
    ) -> Result<Self, Flaw> {
        let mut all = vec![StandIn::of_leaf(leaf)?];
        for stand_in in intermediates.iter().filter_map(|sent| StandIn::new(sent, &[]).ok()) {
            // Skip a certificate whose re-encoded form equals that of an earlier one. Otherwise a
            // forgery with its constraints removed could pass with the signature of the original.
            if all.iter().all(|known| known.seemingly_signed != stand_in.seemingly_signed) {
                all.push(stand_in);
            }
        }
        Ok(Self(all))
    }

    pub(super) fn leaf(&self) -> &CertificateDer<'static> {
        &self.0[0].der
    }

    pub(super) fn intermediates(&self) -> Vec<CertificateDer<'_>> {
        self.0[1..].iter().map(|stand_in| CertificateDer::from(&*stand_in.der)).collect()
    }

    pub(super) fn original(&self, stand_in: &[u8]) -> Option<&'a [u8]> {
        self.0.iter().find(|known| *known.der == *stand_in).map(|known| known.original)
    }

    /// Returns signature algorithms for `webpki` that check each signature against the original
    /// certificate, instead of its re-encoded copy.
    pub(super) fn algorithms(&self) -> Vec<Restoring<'_>> {
        SIGNATURES.all.iter().map(|algorithm| Restoring(&self.0, *algorithm)).collect()
    }
}

fn as_version_3(signed: &[u8], left_out: &[Extension]) -> Option<Vec<u8>> {
    let fields = der::fields(signed)?;
    let fields = &fields[usize::from(fields.first()?.has_tag(VERSION))..];
    let (required, optional) = fields.split_at_checked(REQUIRED_FIELDS)?;
    let mut kept = Vec::new();
    for list in optional.iter().filter(|field| field.has_tag(EXTENSIONS)) {
        for extension in der::fields(list.content)? {
            let oid = der::fields(extension.whole)?.first()?.content;
            if !left_out.iter().chain(&CHECKED_ELSEWHERE).any(|kind| kind.has_oid(oid)) {
                kept.push(extension.whole);
            }
        }
    }
    let required: Vec<&[u8]> = required.iter().map(|Element { whole, .. }| *whole).collect();
    let extensions = der::join(EXTENSIONS, &[&der::join(SEQUENCE, &kept)]);
    Some(der::join(SEQUENCE, &[VERSION_3, &required.concat(), &extensions]))
}

/// Wraps an algorithm so that it verifies the original certificate's bytes instead of the
/// stand-in's.
#[derive(Debug)]
pub(super) struct Restoring<'a>(&'a [StandIn<'a>], Algorithm);

impl SignatureVerificationAlgorithm for Restoring<'_> {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let Self(stand_ins, algorithm) = self;
        let stand_in = stand_ins.iter().find(|known| known.seemingly_signed == message);
        algorithm.verify_signature(public_key, stand_in.ok_or(InvalidSignature)?.signed, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.1.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.1.signature_alg_id()
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, CertifiedIssuer, DnType, GeneralSubtree, IsCa,
        KeyPair, NameConstraints,
    };
    use rustls::pki_types::UnixTime;

    use super::super::trust::Trust;
    use super::super::x509::Usage;
    use super::*;

    fn ca(name: &str) -> CertificateParams {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params
    }

    #[test]
    fn name_constraints_of_a_ca_apply_even_if_the_chain_includes_a_copy_without_them() {
        let key = || KeyPair::generate().expect("a key");
        let root = CertifiedIssuer::self_signed(ca("root"), key()).expect("a root");
        let (mut params, middle_key) = (ca("middle"), key());
        params.name_constraints = Some(NameConstraints {
            permitted_subtrees: vec![GeneralSubtree::DnsName("a.test".to_owned())],
            excluded_subtrees: Vec::new(),
        });
        // `twin` has the same fields as `middle` and another valid signature. With ECDSA, anybody
        // can derive such a signature.
        let twin = params.signed_by(&middle_key, &root).expect("a certificate");
        let copy = StandIn::new(twin.der(), &[]).expect("well-formed").der;
        let middle = CertifiedIssuer::signed_by(params, middle_key, &root).expect("a certificate");
        let trust = Trust::new(vec![root.der().clone()]).expect("well-formed");
        let is_accepted = |host: &str, sent: [&CertificateDer<'static>; 2]| {
            let leaf = CertificateParams::new([host.to_owned()]).expect("a name");
            let leaf = leaf.signed_by(&key(), &middle).expect("a certificate");
            trust
                .verify(leaf.der(), &sent.map(Clone::clone), Usage::Client, UnixTime::now())
                .is_ok()
        };
        assert!(is_accepted("a.test", [middle.der(), &copy]));
        assert!(!is_accepted("b.test", [middle.der(), &copy]));
        assert!(!is_accepted("b.test", [&copy, middle.der()]));
    }
}
