//! Variables for authentication: password hashing, tokens, and the audit log.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use super::{Reader, value};

pub(crate) const ROOT_PASSWORD: &str = "RAFT_ROOT_PASSWORD";
pub(crate) const ROOT_PASSWORD_FILE: &str = "RAFT_ROOT_PASSWORD_FILE";

const BCRYPT_COST_MIN: u64 = 4;
const BCRYPT_COST_MAX: u64 = 31;
const TOKEN_TTL_MS_MIN: u64 = 1000;
const TOKEN_TTL_MS_MAX: u64 = 365 * 24 * 60 * 60 * 1000;
const JWT_TTL: Duration = Duration::from_mins(5);

const NO_TOKENS: &str = "none";

/// The value of `RAFT_AUDIT_LOG` that selects the standard output.
const STANDARD_OUTPUT: &str = "-";

/// The settings for logins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Authentication {
    /// The bcrypt cost. Each step doubles the time to hash a password (`RAFT_BCRYPT_COST`).
    pub(crate) bcrypt_cost: u32,
    /// How long a token is valid after its last use, in milliseconds (`RAFT_AUTH_TOKEN_TTL_MS`).
    pub(crate) token_ttl_ms: u64,
    /// The kind of tokens (`RAFT_AUTH_TOKEN`).
    pub(crate) token: TokenKind,
    /// The destination of the audit log, which has a line for each administrative call
    /// (`RAFT_AUDIT_LOG`).
    pub(crate) audit_log: Option<AuditLog>,
}

/// The kind of token that a login returns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TokenKind {
    /// A token that the cluster signs with its own key.
    Simple,
    /// A JSON Web Token.
    Jwt {
        /// The algorithm, by its name in RFC 7518.
        sign_method: String,
        /// The file with the public key that verifies tokens.
        public_key: Option<PathBuf>,
        /// The file with the private key or shared secret that signs tokens.
        private_key: Option<PathBuf>,
        /// How long a token is valid.
        ttl: Duration,
    },
}

/// Where the audit log goes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AuditLog {
    /// To the standard output.
    StandardOutput,
    /// To the end of a file.
    File(PathBuf),
}

/// The password with which a new cluster turns authentication on. `Debug` does not show it.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum RootPassword {
    /// `RAFT_ROOT_PASSWORD`.
    Text(String),
    /// `RAFT_ROOT_PASSWORD_FILE`.
    File(PathBuf),
}

impl fmt::Debug for RootPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(_) => f.write_str("Text"),
            Self::File(path) => f.debug_tuple("File").field(path).finish(),
        }
    }
}

pub(super) fn root_password(reader: &mut Reader) -> Option<RootPassword> {
    let text = reader.raw(ROOT_PASSWORD).map(RootPassword::Text);
    let file = reader.raw(ROOT_PASSWORD_FILE).map(|path| RootPassword::File(path.into()));
    if text.is_some() && file.is_some() {
        reader.fault(ROOT_PASSWORD_FILE, format!("this variable or {ROOT_PASSWORD}, but not both"));
    }
    text.or(file)
}

pub(super) fn read(reader: &mut Reader) -> Option<Authentication> {
    let bcrypt_cost = reader.get("RAFT_BCRYPT_COST", |raw| {
        value::integer(BCRYPT_COST_MIN..=BCRYPT_COST_MAX, "steps", raw)
    });
    let token_ttl_ms = reader.get("RAFT_AUTH_TOKEN_TTL_MS", |raw| {
        value::milliseconds(TOKEN_TTL_MS_MIN..=TOKEN_TTL_MS_MAX, raw)
    });
    let token = reader.get("RAFT_AUTH_TOKEN", token_kind);
    let audit_log = reader.raw("RAFT_AUDIT_LOG").map(|raw| match &raw[..] {
        STANDARD_OUTPUT => AuditLog::StandardOutput,
        path => AuditLog::File(path.into()),
    });
    Some(Authentication {
        bcrypt_cost: u32::try_from(bcrypt_cost?).expect("bounded by 31"),
        token_ttl_ms: token_ttl_ms?,
        token: token?,
        audit_log,
    })
}

/// Whether logins issue tokens, which `RAFT_AUTH_TOKEN=none` turns off. This is a separate flag
/// because a new variant of the public [`TokenKind`] would be a breaking change.
pub(super) fn has_tokens(reader: &Reader) -> bool {
    !reader.raw("RAFT_AUTH_TOKEN").is_some_and(|raw| raw.eq_ignore_ascii_case(NO_TOKENS))
}

/// Parses `simple`, `none`, or the syntax of etcd's `--auth-token`.
fn token_kind(raw: &str) -> Result<TokenKind, String> {
    let expected = "simple, none, or jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE,ttl=5m";
    let mut parts = raw.strip_suffix(',').unwrap_or(raw).split(',').map(str::trim);
    match parts.next().map(str::to_ascii_lowercase).as_deref() {
        Some("simple") if parts.next().is_none() => return Ok(TokenKind::Simple),
        Some(NO_TOKENS) if !raw.contains(',') => return Ok(TokenKind::Simple),
        Some("jwt") => {}
        _ => return Err(expected.to_owned()),
    }
    let (mut sign_method, mut public_key, mut private_key, mut ttl) = (None, None, None, JWT_TTL);
    for part in parts {
        let fault = || format!("{expected}; {part:?} is not of that form");
        let (name, value) = part.split_once('=').ok_or_else(fault)?;
        let file = || super::refuse_url(value.as_ref()).map(|()| Some(value.into()));
        match name {
            "sign-method" => sign_method = Some(value.to_owned()),
            "pub-key" => public_key = file()?,
            "priv-key" => private_key = file()?,
            "ttl" => {
                let period = value::period(value).or_else(|| go_duration(value));
                let period = period.filter(|period| !period.is_zero());
                ttl = period.ok_or_else(fault)?;
            }
            _ => return Err(fault()),
        }
    }
    let sign_method = sign_method.ok_or_else(|| format!("{expected}; sign-method is missing"))?;
    Ok(TokenKind::Jwt { sign_method, public_key, private_key, ttl })
}

/// Parses a duration in Go's syntax: numbers with units, such as `1.5h` or `1m30s500ms`.
pub(crate) fn go_duration(raw: &str) -> Option<Duration> {
    if raw == "0" {
        return Some(Duration::ZERO);
    }
    let is_numeric = |letter: char| letter.is_ascii_digit() || letter == '.';
    let (mut rest, mut total_s) = (raw.strip_prefix('+').unwrap_or(raw), 0.0);
    while !rest.is_empty() {
        let (number, behind) = rest.split_at(rest.find(|letter| !is_numeric(letter))?);
        let (unit, behind) = behind.split_at(behind.find(is_numeric).unwrap_or(behind.len()));
        let unit_s = match unit {
            "h" => 3600.0,
            "m" => 60.0,
            "s" => 1.0,
            "ms" => 1e-3,
            "us" | "µs" | "μs" => 1e-6,
            "ns" => 1e-9,
            _ => return None,
        };
        total_s += number.parse::<f64>().ok()? * unit_s;
        rest = behind;
    }
    Duration::try_from_secs_f64(total_s).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn auth_token_variables_accept_mixed_case_a_trailing_comma_and_time_units() {
        let pairs = [("RAFT_AUTH_TOKEN", "Simple,"), ("RAFT_AUTH_TOKEN_TTL_MS", "1h")];
        let read = crate::config::Config::from_pairs(pairs).expect("valid").authentication;
        assert_eq!((read.token, read.token_ttl_ms), (TokenKind::Simple, 3_600_000));
    }

    #[test]
    fn jwt_ttl_takes_go_durations() {
        let ttl_ms = |ttl: &str| match token_kind(&format!("jwt,sign-method=HS256,ttl={ttl}")) {
            Ok(TokenKind::Jwt { ttl, .. }) => Some(ttl.as_millis()),
            _ => None,
        };
        for (ttl, ms) in [("1.5h", 5_400_000), ("30s1m", 90_000), ("2500ms", 2500), (".5m", 30_000)]
        {
            assert_eq!(ttl_ms(ttl), Some(ms), "{ttl}");
        }
        for wrong in ["", "0s", "-1h", "1.5", "h", "1..2s", "1e99h"] {
            assert_eq!(ttl_ms(wrong), None, "{wrong}");
        }
    }
}
