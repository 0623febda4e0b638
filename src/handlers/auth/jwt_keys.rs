//! The signing methods of JSON Web Tokens (RFC 7518), implemented with the TLS library's
//! algorithms.

use std::sync::Arc;

use ring::hmac;
use rustls::SignatureScheme as Scheme;
use rustls::sign::SigningKey;

use crate::net::tls::{PublicKey, private_key};

use super::jwt_options::{JwtError, JwtOptions};

/// The keys that sign and verify tokens.
pub(super) enum Keys {
    Secret(hmac::Key),
    Pair { scheme: Scheme, public: PublicKey, private: Option<Arc<dyn SigningKey>> },
}

impl Keys {
    pub(super) fn new(options: &JwtOptions) -> Result<Self, JwtError> {
        let secret = |hash| match options.private_key.as_deref() {
            None | Some([]) => Err(JwtError::NoKey),
            Some(secret) => Ok(Self::Secret(hmac::Key::new(hash, secret))),
        };
        match options.method.as_str() {
            "HS256" => secret(hmac::HMAC_SHA256),
            "HS384" => secret(hmac::HMAC_SHA384),
            "HS512" => secret(hmac::HMAC_SHA512),
            "RS256" => Self::pair(Scheme::RSA_PKCS1_SHA256, options),
            "RS384" => Self::pair(Scheme::RSA_PKCS1_SHA384, options),
            "RS512" => Self::pair(Scheme::RSA_PKCS1_SHA512, options),
            "PS256" => Self::pair(Scheme::RSA_PSS_SHA256, options),
            "PS384" => Self::pair(Scheme::RSA_PSS_SHA384, options),
            "PS512" => Self::pair(Scheme::RSA_PSS_SHA512, options),
            "ES256" => Self::pair(Scheme::ECDSA_NISTP256_SHA256, options),
            "ES384" => Self::pair(Scheme::ECDSA_NISTP384_SHA384, options),
            "ES512" => Self::pair(Scheme::ECDSA_NISTP521_SHA512, options),
            "EdDSA" => Self::pair(Scheme::ED25519, options),
            _ => Err(JwtError::Method),
        }
    }

    fn pair(scheme: Scheme, options: &JwtOptions) -> Result<Self, JwtError> {
        let private = options.private_key.as_deref().map(private_key).transpose();
        let private = private.map_err(|why| JwtError::Unusable("priv-key", why))?;
        let given = options.public_key.as_deref().map(PublicKey::from_pem).transpose();
        let given = given.map_err(|why| JwtError::Unusable("pub-key", why))?;
        let derived = private.as_deref().map(PublicKey::of);
        for (option, key) in [("priv-key", &derived), ("pub-key", &given)] {
            if key.as_ref().is_some_and(|key| !key.fits(scheme)) {
                return Err(JwtError::Key(option));
            }
        }
        match (derived, given) {
            (Some(derived), Some(given)) if derived != given => Err(JwtError::Pair),
            (Some(public), _) | (None, Some(public)) => Ok(Self::Pair { scheme, public, private }),
            (None, None) => Err(JwtError::NoKey),
        }
    }

    /// Signs `message`. Returns None without a private key.
    pub(super) fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        match self {
            Self::Secret(key) => Some(hmac::sign(key, message).as_ref().to_vec()),
            Self::Pair { scheme, private, .. } => {
                let signature = private.as_ref()?.choose_scheme(&[*scheme])?.sign(message).ok()?;
                convert(*scheme, &signature, Form::Token)
            }
        }
    }

    pub(super) fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        match self {
            Self::Secret(key) => hmac::verify(key, message, signature).is_ok(),
            Self::Pair { scheme, public, .. } => convert(*scheme, signature, Form::Tls)
                .is_some_and(|signature| public.verifies(*scheme, message, &signature)),
        }
    }
}

/// The encoding of the two numbers of an ECDSA signature.
#[derive(Clone, Copy)]
enum Form {
    /// DER, as TLS uses it.
    Tls,
    /// The signature encoding that JWTs use: the two ECDSA numbers concatenated, each of fixed
    /// length.
    Token,
}

fn convert(scheme: Scheme, signature: &[u8], to: Form) -> Option<Vec<u8>> {
    macro_rules! convert {
        ($curve:ident) => {{
            use $curve::ecdsa::Signature;
            match to {
                Form::Tls => Signature::from_slice(signature).ok()?.to_der().as_bytes().to_vec(),
                Form::Token => Signature::from_der(signature).ok()?.to_bytes().to_vec(),
            }
        }};
    }
    Some(match scheme {
        Scheme::ECDSA_NISTP256_SHA256 => convert!(p256),
        Scheme::ECDSA_NISTP384_SHA384 => convert!(p384),
        Scheme::ECDSA_NISTP521_SHA512 => convert!(p521),
        _ => signature.to_vec(),
    })
}
