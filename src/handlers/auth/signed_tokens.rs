//! The cluster's own tokens.
//!
//! etcd's simple tokens are random names that each member keeps in memory. Here a token is signed.
//! It contains the user, the time of expiry and the revision of the password, and every member can
//! verify it with a secret in the replicated state. So a token is valid on all members and after a
//! restart. It becomes invalid when the user is deleted, when the password changes, and when
//! authentication is turned off.

use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures_util::future::BoxFuture;
use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};

use crate::os::sync::MutexExt;

use super::claims::{Claims, Signature, TokenSubject, UnverifiedSignature};
use super::token_lifetime::Renewals;

/// The format version, which is the first byte of a token's signed part.
const VERSION: u8 = 1;

/// The length of a token's fixed fields: format version, expiry time and password revision. The
/// user's name follows them.
const HEAD_BYTES: usize = 17;

/// The maximum length of a valid token. Real user names need far less.
const TOKEN_BYTES_MAX: usize = 16 * 1024;

type Clock = Box<dyn Fn(Vec<String>) -> BoxFuture<'static, SystemTime> + Send + Sync>;

/// Issues and verifies the tokens.
pub struct SignedTokens {
    ttl_ms: u64,
    renewals: Arc<Mutex<Renewals>>,
    /// The renewals by calls that this member has forwarded, by [`digest`]. Their tokens are not
    /// verified, so they must take no room from `renewals`.
    forwarded: Mutex<Renewals>,
    /// The source of token timestamps. See [`Tokens::dated_by`](super::Tokens::dated_by).
    pub(super) clock: Option<Clock>,
}

impl std::fmt::Debug for SignedTokens {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SignedTokens").field("ttl_ms", &self.ttl_ms).finish_non_exhaustive()
    }
}

impl SignedTokens {
    /// Tokens that expire `ttl` after their last use.
    pub(super) fn new(ttl: Duration) -> Self {
        Self {
            ttl_ms: millis(ttl),
            renewals: Arc::default(),
            forwarded: Mutex::default(),
            clock: None,
        }
    }

    /// Restores `saved` renewals. See [`Tokens::resume`](super::Tokens::resume).
    pub(super) fn resume(
        &self,
        saved: &[u8],
        now: SystemTime,
    ) -> impl Fn() -> Option<Vec<u8>> + use<> {
        let latest_ms = since_epoch_ms(now).saturating_add(self.ttl_ms);
        self.renewals.locked().load(saved, latest_ms);
        let renewals = Arc::downgrade(&self.renewals);
        move || Some(renewals.upgrade()?.locked().save())
    }

    pub(super) fn issue(&self, subject: &TokenSubject<'_>, now: SystemTime) -> String {
        let until_ms = since_epoch_ms(now).saturating_add(self.ttl_ms);
        let mut signed = vec![VERSION];
        signed.extend(until_ms.to_be_bytes());
        signed.extend(subject.credential.to_be_bytes());
        signed.extend(subject.user.as_bytes());
        let mut mac = signature(subject.secret);
        mac.update(&signed);
        let signature = mac.finalize().into_bytes();
        format!("{}.{}", URL_SAFE_NO_PAD.encode(signed), URL_SAFE_NO_PAD.encode(signature))
    }

    /// Checks a token's signature, its expiry, and that `credential`, the revision of the user's
    /// password, is unchanged. A successful check renews the token.
    pub(super) fn verify(
        &self,
        token: &UnverifiedSignature,
        secret: &[u8],
        credential: u64,
        now: SystemTime,
    ) -> bool {
        let mut mac = signature(secret);
        mac.update(&token.signed);
        !secret.is_empty()
            && mac.verify_slice(&token.signature).is_ok()
            && token.credential == credential
            && self.renew(token, since_epoch_ms(now))
    }

    fn renew(&self, token: &UnverifiedSignature, now_ms: u64) -> bool {
        let renew =
            |until_ms| self.renewals.locked().renew(token.signature, until_ms, now_ms, self.ttl_ms);
        renew(token.until_ms) || {
            let forwarded_ms = self.forwarded.locked().until_ms(&digest(token));
            renew(forwarded_ms)
        }
    }

    /// Renews a token that this member cannot verify, unless the token has expired.
    pub(super) fn renew_forwarded(&self, token: &UnverifiedSignature, now: SystemTime) {
        let now_ms = since_epoch_ms(now);
        let until_ms = self.renewals.locked().until_ms(&token.signature).max(token.until_ms);
        // A forged expiry time must not hold its entry for longer than a real one.
        let until_ms = until_ms.min(now_ms.saturating_add(self.ttl_ms));
        self.forwarded.locked().renew(digest(token), until_ms, now_ms, self.ttl_ms);
    }
}

/// The id of an unverified token. The signature alone would let a copy with a later expiry time
/// revive an expired token.
fn digest(token: &UnverifiedSignature) -> Signature {
    Sha256::new().chain_update(&token.signed).chain_update(token.signature).finalize().into()
}

/// The claims of a token. None if it is malformed.
pub(super) fn read(token: &str) -> Option<Claims> {
    let (signed, signature) = token.split_once('.').filter(|_| token.len() <= TOKEN_BYTES_MAX)?;
    let signed = URL_SAFE_NO_PAD.decode(signed).ok()?;
    let signature = URL_SAFE_NO_PAD.decode(signature).ok()?.try_into().ok()?;
    let (head, user) = signed.split_at_checked(HEAD_BYTES)?;
    let number = |at: usize| head[at..].first_chunk().map(|bytes| u64::from_be_bytes(*bytes));
    let (until_ms, credential) = (number(1)?, number(9)?);
    let user = std::str::from_utf8(user).ok().filter(|_| head[0] == VERSION)?.into();
    let unverified = Some(UnverifiedSignature { signed, signature, credential, until_ms });
    Some(Claims { user, revision: None, unverified })
}

fn signature(secret: &[u8]) -> Hmac<Sha256> {
    Hmac::new_from_slice(secret).expect("HMAC accepts a key of any length")
}

fn since_epoch_ms(now: SystemTime) -> u64 {
    now.duration_since(SystemTime::UNIX_EPOCH).map_or(0, millis)
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
