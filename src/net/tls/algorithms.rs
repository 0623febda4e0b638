//! The algorithms of TLS, certificates and JSON Web Tokens. `ring` computes them, except for the
//! forms of ECDSA that it lacks: the curve P-521, and SHA-512 on any curve.

use std::sync::{Arc, LazyLock};

use p521::ecdsa::signature::hazmat::PrehashVerifier;
use ring::digest::{self, SHA256, SHA384, SHA512};
use rustls::crypto::ring::kx_group;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm, alg_id,
};
use rustls::{SignatureScheme as Scheme, SupportedCipherSuite};
use webpki::ring as of_ring;

use super::server_name;
use super::settings::Options;
use super::verify::der;

pub(super) type Algorithm = &'static dyn SignatureVerificationAlgorithm;

static P256_SHA512: Ecdsa = Ecdsa(Curve::P256, &SHA512, alg_id::ECDSA_SHA512);
static P384_SHA512: Ecdsa = Ecdsa(Curve::P384, &SHA512, alg_id::ECDSA_SHA512);
static P521_SHA256: Ecdsa = Ecdsa(Curve::P521, &SHA256, alg_id::ECDSA_SHA256);
static P521_SHA384: Ecdsa = Ecdsa(Curve::P521, &SHA384, alg_id::ECDSA_SHA384);
static P521_SHA512: Ecdsa = Ecdsa(Curve::P521, &SHA512, alg_id::ECDSA_SHA512);

/// The accepted signature algorithms. In TLS 1.2, an ECDSA scheme determines only the hash, so
/// `mapping` lists an algorithm for each curve. In TLS 1.3 and in JSON Web Tokens, the scheme also
/// determines the curve, so only the first listed algorithm is used.
pub(super) static SIGNATURES: WebPkiSupportedAlgorithms = WebPkiSupportedAlgorithms {
    all: &[
        of_ring::ECDSA_P256_SHA256,
        of_ring::ECDSA_P256_SHA384,
        &P256_SHA512,
        of_ring::ECDSA_P384_SHA256,
        of_ring::ECDSA_P384_SHA384,
        &P384_SHA512,
        &P521_SHA256,
        &P521_SHA384,
        &P521_SHA512,
        of_ring::ED25519,
        of_ring::RSA_PSS_2048_8192_SHA256_LEGACY_KEY,
        of_ring::RSA_PSS_2048_8192_SHA384_LEGACY_KEY,
        of_ring::RSA_PSS_2048_8192_SHA512_LEGACY_KEY,
        of_ring::RSA_PKCS1_2048_8192_SHA256,
        of_ring::RSA_PKCS1_2048_8192_SHA384,
        of_ring::RSA_PKCS1_2048_8192_SHA512,
        of_ring::RSA_PKCS1_2048_8192_SHA256_ABSENT_PARAMS,
        of_ring::RSA_PKCS1_2048_8192_SHA384_ABSENT_PARAMS,
        of_ring::RSA_PKCS1_2048_8192_SHA512_ABSENT_PARAMS,
    ],
    mapping: &[
        (
            Scheme::ECDSA_NISTP256_SHA256,
            &[of_ring::ECDSA_P256_SHA256, of_ring::ECDSA_P384_SHA256, &P521_SHA256],
        ),
        (
            Scheme::ECDSA_NISTP384_SHA384,
            &[of_ring::ECDSA_P384_SHA384, of_ring::ECDSA_P256_SHA384, &P521_SHA384],
        ),
        (Scheme::ECDSA_NISTP521_SHA512, &[&P521_SHA512, &P256_SHA512, &P384_SHA512]),
        (Scheme::ED25519, &[of_ring::ED25519]),
        (Scheme::RSA_PSS_SHA512, &[of_ring::RSA_PSS_2048_8192_SHA512_LEGACY_KEY]),
        (Scheme::RSA_PSS_SHA384, &[of_ring::RSA_PSS_2048_8192_SHA384_LEGACY_KEY]),
        (Scheme::RSA_PSS_SHA256, &[of_ring::RSA_PSS_2048_8192_SHA256_LEGACY_KEY]),
        (Scheme::RSA_PKCS1_SHA512, &[of_ring::RSA_PKCS1_2048_8192_SHA512]),
        (Scheme::RSA_PKCS1_SHA384, &[of_ring::RSA_PKCS1_2048_8192_SHA384]),
        (Scheme::RSA_PKCS1_SHA256, &[of_ring::RSA_PKCS1_2048_8192_SHA256]),
    ],
};

#[expect(deprecated, reason = "the other provider is a second library in C to build and to trust")]
pub(super) fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
        let ring = rustls::crypto::ring::default_provider();
        Arc::new(CryptoProvider {
            cipher_suites: ring
                .cipher_suites
                .iter()
                .map(|suite| server_name::suite(*suite))
                .collect(),
            // Put P-384 last. The default order would prefer it, and it is by far the slowest.
            kx_groups: vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1],
            signature_verification_algorithms: SIGNATURES,
            ..ring
        })
    });
    Arc::clone(&PROVIDER)
}

/// Returns a provider with only the cipher suites in `options`. Removing all suites of a TLS
/// version disables that version.
pub(super) fn provider_with(options: &Options) -> Arc<CryptoProvider> {
    let mut provider = CryptoProvider::clone(&provider());
    provider.cipher_suites.retain(|suite| match suite {
        SupportedCipherSuite::Tls13(_) => options.offers_tls13,
        SupportedCipherSuite::Tls12(_) => {
            suite.suite().as_str().is_some_and(|name| options.cipher_suites.contains(&name))
        }
    });
    Arc::new(provider)
}

/// Returns the algorithms that match the signature type of a certificate or revocation list. Empty
/// if that type is not accepted.
pub(super) fn of_signed(signed: &[u8]) -> Vec<Algorithm> {
    let fields = der::fields(signed).unwrap_or_default();
    let [_, algorithm, _] = fields[..] else { return Vec::new() };
    let all = SIGNATURES.all.iter().copied();
    all.filter(|known| *known.signature_alg_id() == *algorithm.content).collect()
}

#[derive(Debug)]
enum Curve {
    P256,
    P384,
    P521,
}

/// An ECDSA algorithm: its curve, its hash, and its signature algorithm identifier.
#[derive(Debug)]
struct Ecdsa(Curve, &'static digest::Algorithm, AlgorithmIdentifier);

impl SignatureVerificationAlgorithm for Ecdsa {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        // Pad the hash with leading zeros, which keep its value. `ecdsa` refuses a hash that is
        // much shorter than the curve's size.
        let hash = digest::digest(self.1, message);
        let mut padded = [0; 64];
        padded[64 - hash.as_ref().len()..].copy_from_slice(hash.as_ref());
        macro_rules! verify {
            ($curve:ident) => {
                $curve::ecdsa::VerifyingKey::from_sec1_bytes(public_key).and_then(|key| {
                    key.verify_prehash(&padded, &$curve::ecdsa::Signature::from_der(signature)?)
                })
            };
        }
        let verified = match self.0 {
            Curve::P256 => verify!(p256),
            Curve::P384 => verify!(p384),
            Curve::P521 => verify!(p521),
        };
        verified.map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        match self.0 {
            Curve::P256 => alg_id::ECDSA_P256,
            Curve::P384 => alg_id::ECDSA_P384,
            Curve::P521 => alg_id::ECDSA_P521,
        }
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.2
    }
}
