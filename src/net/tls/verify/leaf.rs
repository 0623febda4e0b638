//! Lets `webpki` verify the leaves that it would refuse for their form alone.
//!
//! Go accepts a leaf of X.509 version 1, and one with `CA:TRUE`; `openssl` makes both unless it is
//! told otherwise. So `webpki` gets a stand-in: the same fields as version 3, without the
//! extensions that mean nothing in a leaf. Where it checks the signature of the stand-in, the bytes
//! that the CA has signed are put back. It builds the chain and checks names and signatures itself.

use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};

use crate::net::tls::algorithms::{Algorithm, SIGNATURES};
use crate::net::tls::refusal::Flaw;

use super::der::{self, Element, SEQUENCE};

const VERSION: u8 = 0xa0;
const VERSION_3: &[u8] = &[VERSION, 3, 2, 1, 2];
const EXTENSIONS: u8 = 0xa3;

/// Serial number, algorithm, issuer, validity, subject and key.
const REQUIRED_FIELDS: usize = 6;

/// The OIDs of `basicConstraints` and `certificatePolicies`. Without the first, a stand-in is not a
/// CA, so it cannot act as an intermediate certificate.
const LEFT_OUT: [&[u8]; 2] = [&[0x55, 0x1d, 19], &[0x55, 0x1d, 32]];

/// The certificate of a client or a server.
#[derive(Debug)]
pub(crate) struct Leaf<'a> {
    pub(crate) stand_in: CertificateDer<'static>,
    /// The part of the stand-in that seems to be signed.
    seemingly_signed: Vec<u8>,
    signed: &'a [u8],
}

impl<'a> Leaf<'a> {
    pub(crate) fn new(certificate: &'a [u8]) -> Result<Self, Flaw> {
        let fields = der::fields(certificate).unwrap_or_default();
        let [signed, algorithm, signature] = fields[..] else { return Err(Flaw::Malformed) };
        let seemingly_signed = as_version_3(signed.whole).ok_or(Flaw::Malformed)?;
        let stand_in = der::join(SEQUENCE, &[&seemingly_signed, algorithm.whole, signature.whole]);
        Ok(Self { stand_in: stand_in.into(), seemingly_signed, signed: signed.whole })
    }

    /// The algorithms with which to verify the chain of the stand-in.
    pub(crate) fn algorithms(&self) -> Vec<Restoring<'_>> {
        SIGNATURES.all.iter().map(|algorithm| Restoring(self, *algorithm)).collect()
    }
}

fn as_version_3(signed: &[u8]) -> Option<Vec<u8>> {
    let fields = der::fields(signed)?;
    let fields = &fields[usize::from(fields.first()?.has_tag(VERSION))..];
    let (required, optional) = fields.split_at_checked(REQUIRED_FIELDS)?;
    let mut kept = Vec::new();
    for list in optional.iter().filter(|field| field.has_tag(EXTENSIONS)) {
        for extension in der::fields(list.content)? {
            if !LEFT_OUT.contains(&der::fields(extension.whole)?.first()?.content) {
                kept.push(extension.whole);
            }
        }
    }
    let required: Vec<&[u8]> = required.iter().map(|Element { whole, .. }| *whole).collect();
    let extensions = der::join(EXTENSIONS, &[&der::join(SEQUENCE, &kept)]);
    Some(der::join(SEQUENCE, &[VERSION_3, &required.concat(), &extensions]))
}

/// An algorithm that verifies the signature of a leaf in place of that of its stand-in.
#[derive(Debug)]
pub(crate) struct Restoring<'a>(&'a Leaf<'a>, Algorithm);

impl SignatureVerificationAlgorithm for Restoring<'_> {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let Self(leaf, algorithm) = self;
        let message = if message == leaf.seemingly_signed { leaf.signed } else { message };
        algorithm.verify_signature(public_key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.1.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.1.signature_alg_id()
    }
}
