//! Token expiry. A token expires `RAFT_AUTH_TOKEN_TTL_MS` after the login, or after its last use on
//! this member. Each use is recorded here as a renewal.
//!
//! The number of tokens is bounded. Expired ones are evicted through an index by time, so no call
//! searches all tokens.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use super::claims::Signature;

/// Maximum number of renewed tokens. Further tokens keep the expiry time they were issued with.
const TOKENS_MAX: usize = 16 * 1024;

/// The format version, which is the first byte of the saved token renewals. The signature and
/// expiry time of each token follow it.
const FORMAT: u8 = 1;

/// The times of expiry of renewed tokens.
#[derive(Debug, Default)]
pub(super) struct Renewals {
    until_ms: BTreeMap<Signature, u64>,
    /// The tokens of `until_ms`, ordered by expiry time.
    by_time: BTreeSet<(u64, Signature)>,
}

impl Renewals {
    /// Extends a token's life to at least `ttl_ms` from now, unless the table has no room for the
    /// token. `until_ms` is the expiry time that it was issued with. Returns false if the token has
    /// already expired.
    pub(super) fn renew(
        &mut self,
        token: Signature,
        until_ms: u64,
        now_ms: u64,
        ttl_ms: u64,
    ) -> bool {
        self.forget_expired(now_ms);
        let known_ms = self.until_ms.get(&token).copied();
        if now_ms >= known_ms.unwrap_or(0).max(until_ms) {
            return false;
        }
        // Never set the expiry earlier than the one that the token was issued with.
        let renewed_ms = now_ms.saturating_add(ttl_ms).max(until_ms);
        if known_ms == Some(renewed_ms) {
            // The expiry is unchanged. This is common: a busy client uses its token many times per
            // millisecond.
            return true;
        }
        if let Some(known_ms) = known_ms {
            self.by_time.remove(&(known_ms, token));
        } else if self.until_ms.len() >= TOKENS_MAX {
            return true;
        }
        self.until_ms.insert(token, renewed_ms);
        self.by_time.insert((renewed_ms, token));
        true
    }

    /// The renewed expiry time of `token`, or 0.
    pub(super) fn until_ms(&self, token: &Signature) -> u64 {
        self.until_ms.get(token).copied().unwrap_or(0)
    }

    pub(super) fn save(&self) -> Vec<u8> {
        let mut saved = Vec::new();
        for (token, until_ms) in &self.until_ms {
            saved.extend_from_slice(token);
            saved.extend_from_slice(&until_ms.to_be_bytes());
        }
        if saved.is_empty() { saved } else { [&[FORMAT], &saved[..]].concat() }
    }

    /// Loads `saved` renewals. Expiry times are capped at `latest_ms`, in case the data is damaged.
    pub(super) fn load(&mut self, saved: &[u8], latest_ms: u64) {
        let [FORMAT, rest @ ..] = saved else { return };
        let mut rest = rest;
        while self.until_ms.len() < TOKENS_MAX
            && let Some((token, behind)) = rest.split_first_chunk()
            && let Some((until_ms, behind)) = behind.split_first_chunk()
        {
            let until_ms = u64::from_be_bytes(*until_ms).min(latest_ms);
            if let Entry::Vacant(place) = self.until_ms.entry(*token) {
                place.insert(until_ms);
                self.by_time.insert((until_ms, *token));
            }
            rest = behind;
        }
    }

    fn forget_expired(&mut self, now_ms: u64) {
        while let Some(&(until_ms, token)) = self.by_time.first()
            && until_ms <= now_ms
        {
            self.by_time.pop_first();
            self.until_ms.remove(&token);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL_MS: u64 = 300;

    fn token(number: usize) -> Signature {
        let mut token = Signature::default();
        token[..8].copy_from_slice(&number.to_be_bytes());
        token
    }

    #[test]
    fn full_token_renewal_table_accepts_a_new_token_only_after_one_expires() {
        let mut renewals = Renewals::default();
        let mut renew = |number, now_ms| renewals.renew(token(number), TTL_MS, now_ms, TTL_MS);
        for number in 0..=TOKENS_MAX {
            // Token 0 is renewed first, so it expires first.
            assert!(renew(number, if number == 0 { 1 } else { 2 }));
        }
        assert!(renew(1, TTL_MS), "token 1 was renewed");
        assert!(!renew(TOKENS_MAX, TTL_MS), "the table was full, so the original expiry applies");
        assert!(!renew(0, TTL_MS + 1), "token 0 has expired");
        assert!(renewals.renew(token(TOKENS_MAX), 2 * TTL_MS, TTL_MS + 1, TTL_MS));
        assert_eq!(renewals.until_ms.len(), TOKENS_MAX, "the new token replaces token 0");
        assert_eq!(renewals.by_time.len(), TOKENS_MAX);
    }

    #[test]
    fn using_a_token_never_shortens_its_lifetime() {
        let mut renewals = Renewals::default();
        let far_ms = 10 * TTL_MS;
        assert!(renewals.renew(token(1), far_ms, 1, TTL_MS), "the issuer's clock is ahead");
        assert!(renewals.renew(token(1), far_ms, far_ms - 1, TTL_MS));
        assert!(!renewals.renew(token(1), far_ms, far_ms - 1 + TTL_MS, TTL_MS));
    }
}
