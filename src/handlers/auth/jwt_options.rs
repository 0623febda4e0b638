//! The settings for JSON Web Tokens, and their validation errors.

use std::time::Duration;

use crate::net::tls::KeyError;

/// The configuration of JSON Web Tokens. Keys are the contents of files: PEM, or for HMAC the
/// secret itself.
#[derive(Clone, Default)]
pub struct JwtOptions {
    /// The name of the algorithm in RFC 7518.
    pub method: String,
    /// The key that verifies tokens.
    pub public_key: Option<Vec<u8>>,
    /// The key that signs tokens, or the HMAC secret. Without it this member issues no tokens.
    pub private_key: Option<Vec<u8>>,
    /// The time after which a token expires.
    pub ttl: Duration,
}

/// Why [`JwtOptions`] are invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JwtError {
    /// The algorithm is unknown.
    #[error("unknown sign-method; use EdDSA, or RS, PS, ES or HS followed by 256, 384 or 512")]
    Method,
    /// A key is missing.
    #[error("a key is missing or empty: HS methods need priv-key; others need pub-key or priv-key")]
    NoKey,
    /// A key does not fit the algorithm.
    #[error("{0} has the wrong key type or curve for this sign-method")]
    Key(&'static str),
    /// The file given for the named option contains no usable key.
    #[error("{0} {1}")]
    Unusable(&'static str, KeyError),
    /// The two keys are not a pair.
    #[error("pub-key and priv-key are not a matching key pair")]
    Pair,
}
