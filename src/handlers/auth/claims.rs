//! The content of a token: its user, and the data that limits its validity.

use std::sync::Arc;

/// The user for whom a token is issued, and the state on which its validity depends.
#[derive(Clone, Copy, Debug)]
pub(super) struct TokenSubject<'a> {
    pub(super) user: &'a str,
    pub(super) credential: u64,
    pub(super) auth_revision: u64,
    pub(super) secret: &'a [u8],
}

/// The claims of a token or a certificate about its owner.
#[derive(Clone, Debug)]
pub(super) struct Claims {
    pub(super) user: Arc<str>,
    /// If set, the claims grant access to keys only while the store is at this auth revision.
    pub(super) revision: Option<u64>,
    /// The signature that [`Tokens::verify`](super::Tokens::verify) has yet to check. None if the
    /// claims are verified.
    pub(super) unverified: Option<UnverifiedSignature>,
}

impl Claims {
    /// The claims of a verified certificate.
    pub(super) fn certified(name: &Arc<str>) -> Self {
        Self { user: Arc::clone(name), revision: None, unverified: None }
    }
}

/// The signature of a token. It also serves as the token's id.
pub(super) type Signature = [u8; 32];

/// The signed part of a token and its signature, which have yet to be verified.
#[derive(Clone, Debug)]
pub(super) struct UnverifiedSignature {
    pub(super) signed: Vec<u8>,
    pub(super) signature: Signature,
    pub(super) credential: u64,
    /// The token's original expiry time. Using the token can extend its life beyond this time.
    pub(super) until_ms: u64,
}
