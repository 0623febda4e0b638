//! JSON Web Tokens (RFC 7519), with etcd's claims: `username`, `revision` and `exp`.
//!
//! The operator gives the signing keys to each member, so other services can issue and verify these
//! tokens too. Unlike the cluster's own tokens, a JWT grants access to data only at the auth
//! revision at which it was issued. After any change of users or roles, a client has to log in
//! again.

use std::time::{Duration, SystemTime};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Map, Value, json};

use super::super::Error;
use super::claims::Claims;
use super::jwt_keys::Keys;
use super::jwt_options::{JwtError, JwtOptions};

/// Issues and verifies JSON Web Tokens.
pub struct Jwt {
    keys: Keys,
    method: String,
    ttl: Duration,
}

impl std::fmt::Debug for Jwt {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Jwt").field("method", &self.method).finish_non_exhaustive()
    }
}

impl Jwt {
    pub(super) fn new(options: &JwtOptions) -> Result<Self, JwtError> {
        Ok(Self { keys: Keys::new(options)?, method: options.method.clone(), ttl: options.ttl })
    }

    pub(super) fn issue(
        &self,
        user: &str,
        revision: u64,
        now: SystemTime,
    ) -> Result<String, Error> {
        let until = since_epoch(now).saturating_add(self.ttl);
        let header = json!({ "alg": self.method, "typ": "JWT" });
        let claims = json!({ "username": user, "revision": revision, "exp": until.as_secs() });
        let signed =
            [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        let signature = self.keys.sign(signed.as_bytes()).ok_or(Error::VerifyOnly)?;
        Ok(format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature)))
    }

    /// The claims of a token that is valid `now`. Nothing in it is parsed before its signature is
    /// verified, and its header never chooses the algorithm.
    pub(super) fn read(&self, token: &str, now: SystemTime) -> Option<Claims> {
        let (signed, signature) = token.rsplit_once('.')?;
        if !self.keys.verify(signed.as_bytes(), &URL_SAFE_NO_PAD.decode(signature).ok()?) {
            return None;
        }
        let (header, claims) = signed.split_once('.')?;
        let (header, claims) = (object(header)?, object(claims)?);
        let now_s = since_epoch(now).as_secs_f64();
        // As in etcd, `exp`, `nbf` and `iat` are optional, and are checked without leeway.
        let holds = |name, rule: fn(&f64, &f64) -> bool| {
            claims.get(name).is_none_or(|time| time.as_f64().is_some_and(|at| rule(&now_s, &at)))
        };
        let is_valid = *header.get("alg")? == *self.method
            && !header.contains_key("crit")
            && holds("exp", f64::lt)
            && holds("nbf", f64::ge)
            && holds("iat", f64::ge);
        let (user, revision) = (claims.get("username")?.as_str()?, claims.get("revision")?);
        // Accept `7.0` for `7`: some libraries write every number with a fraction.
        let revision = revision.to_string().trim_end_matches(".0").parse().ok()?;
        is_valid.then(|| Claims { user: user.into(), revision: Some(revision), unverified: None })
    }
}

fn object(part: &str) -> Option<Map<String, Value>> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}

fn since_epoch(now: SystemTime) -> Duration {
    now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use base64::engine::general_purpose::STANDARD;
    use ring::rand::SystemRandom;
    use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair};

    use super::*;

    fn pem(kind: &str, der: &[u8]) -> Vec<u8> {
        let text = STANDARD.encode(der);
        let lines: Vec<&str> =
            text.as_bytes().chunks(64).filter_map(|line| std::str::from_utf8(line).ok()).collect();
        format!("-----BEGIN {kind}-----\n{}\n-----END {kind}-----\n", lines.join("\n")).into()
    }

    /// A private key and its public key, both in PEM.
    fn ed25519() -> (Vec<u8>, Vec<u8>) {
        const INFO: [u8; 12] = [0x30, 0x2a, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 3, 0x21, 0];
        let pkcs8 = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).expect("random");
        let pair = Ed25519KeyPair::from_pkcs8(pkcs8.as_ref()).expect("a pair");
        let public = [&INFO, pair.public_key().as_ref()].concat();
        (pem("PRIVATE KEY", pkcs8.as_ref()), pem("PUBLIC KEY", &public))
    }

    fn options(method: &str, private: Option<&[u8]>, public: Option<&[u8]>) -> JwtOptions {
        JwtOptions {
            method: method.to_owned(),
            public_key: public.map(<[u8]>::to_vec),
            private_key: private.map(<[u8]>::to_vec),
            ttl: Duration::from_mins(5),
        }
    }

    fn user(jwt: &Jwt, token: &str) -> Option<(String, Option<u64>)> {
        jwt.read(token, SystemTime::now())
            .map(|claims| (claims.user.as_ref().to_owned(), claims.revision))
    }

    #[test]
    fn jwt_contains_the_user_name_and_the_auth_revision() {
        let rng = SystemRandom::new();
        let ec = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &rng);
        let ec = pem("PRIVATE KEY", ec.expect("random").as_ref());
        let (ed, ed_public) = ed25519();
        for options in [
            options("HS256", Some(b"a secret"), None),
            options("HS512", Some(b"a secret"), None),
            options("ES256", Some(&ec), None),
            options("EdDSA", Some(&ed), None),
            options("EdDSA", Some(&ed), Some(&ed_public)),
        ] {
            let jwt = Jwt::new(&options).expect(&options.method);
            let token = jwt.issue("ann", 7, SystemTime::now()).expect("signed");
            assert_eq!(user(&jwt, &token), Some(("ann".to_owned(), Some(7))), "{}", options.method);
            assert_eq!(user(&jwt, &token[..token.len() - 4]), None);
            let over = jwt.issue("ann", 7, SystemTime::now() - Duration::from_mins(6));
            assert_eq!(user(&jwt, &over.expect("signed")), None, "the token has expired");
        }
    }

    #[test]
    fn member_with_only_a_public_key_verifies_jwts_but_cannot_issue_them() {
        let (private, public) = ed25519();
        let signs = Jwt::new(&options("EdDSA", Some(&private), None)).expect("a key");
        let checks = Jwt::new(&options("EdDSA", None, Some(&public))).expect("a key");
        let token = signs.issue("ann", 7, SystemTime::now()).expect("signed");
        assert_eq!(user(&checks, &token), Some(("ann".to_owned(), Some(7))));
        assert_eq!(checks.issue("ann", 7, SystemTime::now()), Err(Error::VerifyOnly));
    }

    #[test]
    fn mismatched_public_and_private_jwt_keys_are_refused_at_startup() {
        let (private, _) = ed25519();
        let (_, other) = ed25519();
        let fault = |options| Jwt::new(&options).err();
        assert_eq!(fault(options("ES512", Some(&private), None)), Some(JwtError::Key("priv-key")));
        assert_eq!(fault(options("HS256", Some(b""), None)), Some(JwtError::NoKey));
        assert_eq!(fault(options("none", Some(&private), None)), Some(JwtError::Method));
        assert_eq!(fault(options("EdDSA", None, None)), Some(JwtError::NoKey));
        assert_eq!(fault(options("HS256", None, Some(b"x"))), Some(JwtError::NoKey));
        assert_eq!(fault(options("RS256", Some(&private), None)), Some(JwtError::Key("priv-key")));
        assert_eq!(fault(options("EdDSA", Some(&private), Some(&other))), Some(JwtError::Pair));
    }

    /// Builds a token as another program with the same secret would.
    fn signed(header: &str, claims: &str) -> String {
        let message = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");
        let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, b"a secret");
        let signature = ring::hmac::sign(&key, message.as_bytes());
        format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature))
    }

    #[test]
    fn jwt_with_a_wrong_algorithm_or_an_invalid_expiry_is_rejected() {
        let jwt = Jwt::new(&options("HS256", Some(b"a secret"), None)).expect("a key");
        let header = r#"{"alg":"HS256","typ":"JWT"}"#;
        let later =
            SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs() + 60;
        let claims = |exp: &str| format!(r#"{{"username":"ann","revision":7{exp}}}"#);
        let read = |header: &str, exp: &str| user(&jwt, &signed(header, &claims(exp))).is_some();
        assert!(read(header, ""), "as in etcd, a token without `exp` never expires");
        assert!(read(header, &format!(r#","exp":{later}"#)));
        assert!(!read(header, r#","exp":1"#));
        assert!(!read(header, r#","exp":"never""#));
        for start in ["nbf", "iat"] {
            assert!(read(header, &format!(r#","{start}":1.5"#)));
            assert!(!read(header, &format!(r#","{start}":{}"#, later + 3600)), "{start}");
            assert!(!read(header, &format!(r#","{start}":"now""#)), "{start}");
        }
        assert!(!read(r#"{"alg":"HS256","crit":["b64"]}"#, ""));
        assert!(!read(r#"{"alg":"none"}"#, ""));
        assert!(!read(r#"{"alg":"HS512"}"#, ""));
        let unsigned = signed(r#"{"alg":"none"}"#, &claims(""));
        let (message, _) = unsigned.rsplit_once('.').expect("three parts");
        assert_eq!(user(&jwt, &format!("{message}.")), None);
    }
}
