//! Tokens, which a client sends instead of its password: the cluster's own, or JSON Web Tokens.

use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;

use super::super::Error;
use super::claims::{Claims, TokenSubject};
use super::jwt::Jwt;
use super::jwt_options::{JwtError, JwtOptions};
use super::signed_tokens::{self, SignedTokens};

/// Issues and verifies tokens.
#[derive(Debug)]
pub enum Tokens {
    /// Tokens that are signed with the cluster's secret.
    Signed(SignedTokens),
    /// JSON Web Tokens, signed with the operator's keys.
    Jwt(Box<Jwt>),
    /// No login succeeds and no token is valid, so only certificates identify users.
    None,
}

impl Tokens {
    /// Tokens signed with the cluster's secret, which expire `ttl` after their last use.
    pub(crate) fn signed(ttl: Duration) -> Self {
        Self::Signed(SignedTokens::new(ttl))
    }

    /// JSON Web Tokens, configured by `options`.
    pub fn jwt(options: &JwtOptions) -> Result<Self, JwtError> {
        Jwt::new(options).map(|jwt| Self::Jwt(Box::new(jwt)))
    }

    /// Sets the `clock` that timestamps the cluster's own tokens. It is called with the peer
    /// addresses of the other members. JSON Web Tokens always use this host's time, because other
    /// services read them too.
    pub(crate) fn dated_by(
        mut self,
        clock: impl Fn(Vec<String>) -> BoxFuture<'static, SystemTime> + Send + Sync + 'static,
    ) -> Self {
        if let Self::Signed(tokens) = &mut self {
            tokens.clock = Some(Box::new(clock));
        }
        self
    }

    /// The timestamp for a new token. `others` are the peer addresses of the other members.
    pub(super) async fn now(&self, others: Vec<String>) -> SystemTime {
        match self {
            Self::Signed(SignedTokens { clock: Some(clock), .. }) => clock(others).await,
            Self::Signed(_) | Self::Jwt(_) | Self::None => SystemTime::now(),
        }
    }

    /// Restores the extended token expiry times that an earlier process has `saved`.
    ///
    /// Returns a function that serializes the current expiry times, as long as `self` exists.
    /// Returns `None` unless the tokens are [`Self::Signed`], since only those are extended.
    pub(crate) fn resume(&self, saved: &[u8]) -> Option<impl Fn() -> Option<Vec<u8>> + use<>> {
        let Self::Signed(tokens) = self else { return None };
        Some(tokens.resume(saved, SystemTime::now()))
    }

    /// A new token for `subject`.
    pub(super) fn issue(
        &self,
        subject: &TokenSubject<'_>,
        now: SystemTime,
    ) -> Result<String, Error> {
        match self {
            Self::Signed(tokens) => Ok(tokens.issue(subject, now)),
            Self::Jwt(jwt) => jwt.issue(subject.user, subject.auth_revision, now),
            Self::None => Err(Error::LoginFailed),
        }
    }

    /// Parses the claims of a token. None if it is malformed, or is an invalid JSON Web Token.
    pub(super) fn read(&self, token: &str) -> Option<Claims> {
        match self {
            Self::Signed(_) => signed_tokens::read(token),
            Self::Jwt(jwt) => jwt.read(token, SystemTime::now()),
            Self::None => None,
        }
    }

    /// Counts a forwarded call as a use of its `token`, so that the token is still valid when this
    /// member serves the client itself.
    pub(super) fn renew_forwarded(&self, token: &str, now: SystemTime) {
        if let Self::Signed(tokens) = self
            && let Some(token) = signed_tokens::read(token).and_then(|claims| claims.unverified)
        {
            tokens.renew_forwarded(&token, now);
        }
    }

    /// The user named in a token, for the fuzzers. Only JSON Web Tokens are verified here.
    #[cfg(feature = "sim")]
    pub fn user_in(&self, token: &str) -> Option<String> {
        self.read(token).map(|claims| claims.user.as_ref().to_owned())
    }

    /// Whether `claims` are valid now. `secret` is that of the cluster, and `credential` the
    /// revision of the user's password. A success renews the token.
    pub(super) fn verify(
        &self,
        claims: &Claims,
        secret: &[u8],
        credential: u64,
        now: SystemTime,
    ) -> bool {
        match (self, &claims.unverified) {
            (Self::Signed(tokens), Some(token)) => tokens.verify(token, secret, credential, now),
            (Self::None, _) => false,
            (Self::Jwt(_), _) | (_, None) => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_mins(5);

    fn at(seconds: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000 + seconds)
    }

    fn subject<'a>(user: &'a str, secret: &'a [u8]) -> TokenSubject<'a> {
        TokenSubject { user, credential: 7, auth_revision: 9, secret }
    }

    fn is_valid(tokens: &Tokens, token: &str, secret: &[u8], credential: u64, now: u64) -> bool {
        let claims = tokens.read(token);
        claims.is_some_and(|claims| tokens.verify(&claims, secret, credential, at(now)))
    }

    #[test]
    fn token_is_valid_on_every_member_until_it_expires() {
        let [issuer, other] = [TTL; 2].map(Tokens::signed);
        let token = issuer.issue(&subject("ann", b"secret"), at(0)).expect("signed");
        assert_eq!(&*other.read(&token).expect("a token").user, "ann");
        assert!(is_valid(&other, &token, b"secret", 7, 299));
        assert!(!is_valid(&issuer, &token, b"secret", 7, 300), "renewals are local to a member");
        assert!(is_valid(&other, &token, b"secret", 7, 598), "each use renews it");
        assert!(!is_valid(&other, &token, b"secret", 7, 598 + 300));
    }

    #[test]
    fn forwarded_use_renews_a_token_but_revives_none() {
        let tokens = Tokens::signed(TTL);
        let issue = |user, now| tokens.issue(&subject(user, b"secret"), at(now)).expect("signed");
        let (used, expired) = (issue("ann", 0), issue("bob", 0));
        let later = issue("bob", 1000);
        let part = |token: &str, at| token.split('.').nth(at).expect("two parts").to_owned();
        let forged = format!("{}.{}", part(&later, 0), part(&expired, 1));
        tokens.renew_forwarded(&used, at(299));
        for token in [&used, &expired, &forged] {
            tokens.renew_forwarded(token, at(500));
        }
        let valid =
            [used, expired, forged].map(|token| is_valid(&tokens, &token, b"secret", 7, 700));
        assert_eq!(valid, [true, false, false]);
    }

    #[test]
    fn token_expiry_times_are_preserved_across_a_restart() {
        let [before, after] = [TTL; 2].map(Tokens::signed);
        let issue = |user| before.issue(&subject(user, b"secret"), at(0)).expect("signed");
        let (used, idle) = (issue("ann"), issue("bob"));
        assert!(is_valid(&before, &idle, b"secret", 7, 1));
        assert!(is_valid(&before, &used, b"secret", 7, 299));
        let save = before.resume(&[]).expect("the cluster's own tokens");
        let Tokens::Signed(restarted) = &after else { panic!("expected signed tokens") };
        drop(restarted.resume(&save().expect("the tokens are alive"), at(400)));
        assert!(is_valid(&after, &used, b"secret", 7, 400));
        assert!(!is_valid(&after, &idle, b"secret", 7, 400));
        drop(before);
        assert_eq!(save(), None);
    }

    #[test]
    fn token_becomes_invalid_when_the_password_or_the_signing_secret_changes() {
        let tokens = Tokens::signed(TTL);
        let token = tokens.issue(&subject("ann", b"secret"), at(0)).expect("signed");
        assert!(!is_valid(&tokens, &token, b"secret", 8, 1), "another password");
        assert!(!is_valid(&tokens, &token, b"another", 7, 1), "authentication was off meanwhile");
        assert!(!is_valid(&tokens, &token, b"", 7, 1), "this member has no secret yet");
        assert!(is_valid(&tokens, &token, b"secret", 7, 1));
    }

    #[test]
    fn token_signed_with_an_empty_secret_is_invalid() {
        let tokens = Tokens::signed(TTL);
        let token = tokens.issue(&subject("root", b""), at(0)).expect("signed");
        assert!(!is_valid(&tokens, &token, b"", 7, 1));
    }

    #[test]
    fn tampered_token_is_rejected() {
        let tokens = Tokens::signed(TTL);
        let token = tokens.issue(&subject("ann", b"secret"), at(0)).expect("signed");
        for at in 0..token.len() {
            let mut changed = token.clone().into_bytes();
            changed[at] = if changed[at] == b'A' { b'B' } else { b'A' };
            let changed = String::from_utf8(changed).expect("letters");
            assert!(!is_valid(&tokens, &changed, b"secret", 7, 1), "{at}: {changed}");
        }
        for other in ["", ".", "a.b", &token[1..], &token[..token.len() - 1]] {
            assert!(!is_valid(&tokens, other, b"secret", 7, 1), "{other}");
        }
    }
}
