//! Private and public keys from PEM files, for TLS and for JSON Web Tokens.

use std::sync::Arc;

use p521::pkcs8::EncodePrivateKey;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::pem::{PemObject, SectionKind};
use rustls::pki_types::{PrivateKeyDer, SubjectPublicKeyInfoDer, alg_id};
use rustls::sign::{Signer, SigningKey, public_key_to_spki};
use rustls::{SignatureAlgorithm, SignatureScheme};
use webpki::RawPublicKeyEntity;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

use super::algorithms::{self, Algorithm, SIGNATURES};
use super::verify::der;

const RSA_BITS_MIN: usize = 2048;

/// Why a key cannot be used. Each message is printed after the name of the key file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// There is no private key in the file.
    #[error(
        "holds no private key in PEM: convert DER with `openssl pkey -inform DER`, and a key store \
         with `openssl pkcs12 -nodes`"
    )]
    NoPrivateKey,
    /// There is no public key in the file.
    #[error("holds no public key or certificate in PEM: write one with `openssl pkey -pubout`")]
    NoPublicKey,
    /// The key needs a password.
    #[error("holds an encrypted key: decrypt it with `openssl pkey -in FILE -out NEW_FILE`")]
    Encrypted,
    /// The RSA key is too short. The value is its size in bits.
    #[error(
        "has an RSA key of {0} bits, which is too weak: issue one of 2048 bits, or ECDSA P-256"
    )]
    Weak(usize),
    /// The key's algorithm or size is not supported.
    #[error(
        "has a kind of key that is not supported: issue RSA of 2048, 3072 or 4096 bits, ECDSA with \
         the named curve P-256, P-384 or P-521, or Ed25519"
    )]
    Unsupported,
}

/// Parses the first private key in `pem`. As in Go, the format is detected from the content, not
/// from the PEM label.
pub(crate) fn private_key(pem: &[u8]) -> Result<Arc<dyn SigningKey>, KeyError> {
    let Ok(key) = PrivateKeyDer::from_pem_slice(pem) else {
        let is_encrypted = String::from_utf8_lossy(pem).contains("ENCRYPTED");
        return Err(if is_encrypted { KeyError::Encrypted } else { KeyError::NoPrivateKey });
    };
    let key = key.secret_der();
    if let Ok(key) = p521::SecretKey::from_der(key) {
        return Ok(Arc::new(P521(key.into())));
    }
    // Re-encode an EC key so that it includes its public key. `ring` requires the public key, and
    // Java omits it.
    let p256 = || p256::SecretKey::from_der(key).ok()?.to_pkcs8_der().ok();
    let p384 = || p384::SecretKey::from_der(key).ok()?.to_pkcs8_der().ok();
    let completed = p256().or_else(p384);
    let key = completed.as_ref().map_or(key, |completed| completed.as_bytes());
    any_supported_type(&PrivateKeyDer::Pkcs8(key.into()))
        .or_else(|_| any_supported_type(&PrivateKeyDer::Pkcs1(key.into())))
        .map_err(|_| private_rsa_bits(key).and_then(weak).unwrap_or(KeyError::Unsupported))
}

/// The size of an RSA key in PKCS#1 or PKCS#8.
fn private_rsa_bits(key: &[u8]) -> Option<usize> {
    let rsa = match der::fields(key)?[..] {
        [_, kind, inner, ..] if *kind.content == *alg_id::RSA_ENCRYPTION => inner.content,
        _ => key,
    };
    let [_, modulus, _, _, _, _, _, _, _] = der::fields(rsa)?[..] else { return None };
    Some(8 * der::magnitude(modulus.content).len())
}

fn weak(bits: usize) -> Option<KeyError> {
    (bits < RSA_BITS_MIN).then_some(KeyError::Weak(bits))
}

/// A key that verifies signatures.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PublicKey(SubjectPublicKeyInfoDer<'static>);

impl PublicKey {
    pub(super) fn new(info: &[u8]) -> Self {
        Self(info.to_vec().into())
    }

    /// The public half of `key`.
    pub(crate) fn of(key: &dyn SigningKey) -> Self {
        Self::new(&key.public_key().expect("every supported key type exposes its public key"))
    }

    /// Parses the key in `pem`, which may hold a public key, a PKCS#1 RSA public key, or a
    /// certificate.
    pub(crate) fn from_pem(pem: &[u8]) -> Result<Self, KeyError> {
        let relabelled = String::from_utf8_lossy(pem).replace(" RSA PUBLIC KEY-", " PUBLIC KEY-");
        let mut sections = <(SectionKind, Vec<u8>)>::pem_slice_iter(relabelled.as_bytes());
        let key = sections.find_map(|section| match section.ok()? {
            (SectionKind::PublicKey, key) if der::fields(&key)?.first()?.has_tag(der::SEQUENCE) => {
                Some(Self::new(&key))
            }
            (SectionKind::PublicKey, key) => {
                Some(Self(public_key_to_spki(&alg_id::RSA_ENCRYPTION, key)))
            }
            (SectionKind::Certificate, certificate) => {
                let (rest, parsed) = X509Certificate::from_der(&certificate).ok()?;
                let key = Self::new(parsed.public_key().raw);
                rest.is_empty().then_some(key)
            }
            _ => None,
        });
        let key = key.ok_or(KeyError::NoPublicKey)?;
        key.check().map(|()| key)
    }

    /// Checks that the key's type and size are accepted.
    pub(super) fn check(&self) -> Result<(), KeyError> {
        let fields = der::fields(&self.0).unwrap_or_default();
        let [kind, bits] = fields[..] else { return Err(KeyError::Unsupported) };
        if *kind.content == *alg_id::RSA_ENCRYPTION {
            let numbers = bits.content.get(1..).and_then(der::fields).unwrap_or_default();
            let modulus = numbers.first().ok_or(KeyError::Unsupported)?;
            return weak(8 * der::magnitude(modulus.content).len()).map_or(Ok(()), Err);
        }
        let is_known = SIGNATURES.all.iter().any(|candidate| self.is_for(*candidate));
        if is_known { Ok(()) } else { Err(KeyError::Unsupported) }
    }

    /// Whether the key has the type that `scheme` needs.
    pub(crate) fn fits(&self, scheme: SignatureScheme) -> bool {
        algorithm(scheme).is_some_and(|algorithm| self.is_for(algorithm))
    }

    fn is_for(&self, algorithm: Algorithm) -> bool {
        let fields = der::fields(&self.0).unwrap_or_default();
        fields.first().is_some_and(|kind| *kind.content == *algorithm.public_key_alg_id())
    }

    /// Whether `signature` is a valid signature of `message` under this key.
    pub(crate) fn verifies(
        &self,
        scheme: SignatureScheme,
        message: &[u8],
        signature: &[u8],
    ) -> bool {
        algorithm(scheme).is_some_and(|algorithm| self.verifies_by(algorithm, message, signature))
    }

    /// Whether the certificate or revocation list `signed` has a valid signature under this key.
    pub(super) fn has_signed(&self, signed: &[u8]) -> bool {
        let fields = der::fields(signed).unwrap_or_default();
        let [message, _, bits] = fields[..] else { return false };
        let [0, signature @ ..] = bits.content else { return false };
        let algorithms = algorithms::of_signed(signed);
        algorithms
            .into_iter()
            .any(|candidate| self.verifies_by(candidate, message.whole, signature))
    }

    fn verifies_by(&self, algorithm: Algorithm, message: &[u8], signature: &[u8]) -> bool {
        let key = RawPublicKeyEntity::try_from(&self.0);
        key.is_ok_and(|key| key.verify_signature(algorithm, message, signature).is_ok())
    }
}

fn algorithm(scheme: SignatureScheme) -> Option<Algorithm> {
    let (_, algorithms) = SIGNATURES.mapping.iter().find(|(known, _)| *known == scheme)?;
    algorithms.first().copied()
}

/// A private key on the curve P-521, which `ring` does not support.
#[derive(Clone, Debug)]
struct P521(p521::ecdsa::SigningKey);

impl SigningKey for P521 {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&self.scheme()).then(|| Box::new(self.clone()) as _)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        let point = self.0.verifying_key().to_sec1_point(false);
        Some(public_key_to_spki(&alg_id::ECDSA_P521, point))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521 {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rustls::Error> {
        let signature: p521::ecdsa::Signature =
            p521::ecdsa::signature::Signer::try_sign(&self.0, message)
                .map_err(|error| rustls::Error::General(error.to_string()))?;
        Ok(signature.to_der().as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ECDSA_NISTP521_SHA512
    }
}
