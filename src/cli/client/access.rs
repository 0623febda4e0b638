//! etcdctl's flags and variables: which members a command calls, and as whom.

use std::path::PathBuf;
use std::time::Duration;

use crate::config::{NodeConfig, parse_duration};
use crate::net::address::HostPort;
use crate::net::dial::Dialer;
use crate::net::tls::{Dialling, client_config, unverified_config};

const DEFAULT_ENDPOINT: &str = "127.0.0.1:2379";
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Longer than a member waits for the outcome of a request, so that the member's error is shown.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);

/// etcdctl's flags for a connection.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Connection (etcdctl's ETCDCTL_* variables work too)")]
#[command(about = None, long_about = None)]
pub struct Connection {
    /// The members to call
    #[arg(long, value_name = "HOST:PORT,...")]
    pub(crate) endpoints: Vec<String>,
    /// Log in as this user
    #[arg(long, value_name = "NAME[:PASSWORD]", allow_hyphen_values = true)]
    user: Option<String>,
    /// The user's password
    #[arg(long, allow_hyphen_values = true)]
    password: Option<String>,
    /// Timeout of a connection attempt [default: 5s]
    #[arg(long, value_name = "DURATION")]
    dial_timeout: Option<String>,
    /// Timeout of each call [default: 30s]
    #[arg(long, value_name = "DURATION")]
    command_timeout: Option<String>,
    #[command(flatten)]
    tls: TlsFlags,
}

/// etcdctl's flags for TLS.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(about = None, long_about = None)]
pub struct TlsFlags {
    /// Use TLS, and verify members with the CAs in this file
    #[arg(long, global = true, value_name = "FILE")]
    pub cacert: Option<PathBuf>,
    /// The client certificate
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) cert: Option<PathBuf>,
    /// The certificate's key
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) key: Option<PathBuf>,
    /// Use TLS, and accept any member's certificate
    #[arg(long, global = true, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true")]
    pub(crate) insecure_skip_tls_verify: Option<bool>,
}

/// The value of `ETCDCTL_{name}`.
pub fn variable(name: &str) -> Option<String> {
    std::env::var(format!("ETCDCTL_{name}")).ok().filter(|value| !value.is_empty())
}

impl TlsFlags {
    /// Completes the flags from etcdctl's variables.
    #[must_use]
    pub fn or_variables(self) -> Self {
        let file = |flag: Option<PathBuf>, name| {
            flag.or_else(|| variable(name).map(PathBuf::from)).filter(|path| *path != *"")
        };
        let skips = || crate::config::switch(&variable("INSECURE_SKIP_TLS_VERIFY")?).ok();
        Self {
            cacert: file(self.cacert, "CACERT"),
            cert: file(self.cert, "CERT"),
            key: file(self.key, "KEY"),
            insecure_skip_tls_verify: self.insecure_skip_tls_verify.or_else(skips),
        }
    }

    /// None for plain text. `is_https` is what the endpoints' schemes say.
    pub fn dialling(&self, is_https: Option<bool>) -> Result<Option<Dialling>, String> {
        if self.cert.is_some() != self.key.is_some() {
            return Err("--cert and --key belong together".to_owned());
        }
        let pair = self.cert.as_deref().zip(self.key.as_deref());
        let is_unverified = self.insecure_skip_tls_verify == Some(true);
        if !is_https.unwrap_or(is_unverified || self.cacert.is_some() || pair.is_some()) {
            return Ok(None);
        }
        let config = match &self.cacert {
            _ if is_unverified => unverified_config(pair)?,
            Some(cacert) => client_config(cacert, pair)?,
            None => return Err("the cluster uses TLS: name its CA with --cacert".to_owned()),
        };
        Ok(Some(Dialling::Fixed(config)))
    }
}

/// Where to connect, and as whom.
pub struct Access {
    pub(crate) addresses: Vec<HostPort>,
    pub(crate) dialer: Dialer,
    pub(super) security: Security,
    /// The user, and the password unless it is missing.
    pub(crate) login: Option<(String, Option<String>)>,
    pub(super) dial_timeout: Duration,
    pub(crate) command_timeout: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Security {
    Plain,
    Tls,
    MutualTls,
}

impl Connection {
    /// A flag wins over etcdctl's variable, which wins over the settings of the `member` on this
    /// machine. The member's own certificate is never used as the client's.
    pub fn access(&self, member: Option<&NodeConfig>) -> Result<Access, String> {
        let setting = |flag: &Option<String>, name| {
            flag.clone().or_else(|| variable(name)).filter(|value| !value.is_empty())
        };
        let flagged = (!self.endpoints.is_empty()).then(|| self.endpoints.join(","));
        let own =
            member.map_or(DEFAULT_ENDPOINT.to_owned(), |one| one.client_loopback().to_string());
        let (addresses, is_https) =
            parse_endpoints(&setting(&flagged, "ENDPOINTS").unwrap_or(own))?;
        let mut tls = self.tls.clone().or_variables();
        let of_member = member.and_then(|member| member.client_tls.as_ref());
        tls.cacert = tls.cacert.or_else(|| of_member?.ca_file.clone());
        let mut access = Access::new(addresses, &tls, is_https.or(of_member.map(|_| true)))?;
        let password = setting(&self.password, "PASSWORD");
        access.login = setting(&self.user, "USER").map(|user| match user.split_once(':') {
            Some((name, rest)) if password.is_none() => (name.to_owned(), Some(rest.to_owned())),
            _ => (user, password),
        });
        for (flag, name, timeout) in [
            (&self.dial_timeout, "DIAL_TIMEOUT", &mut access.dial_timeout),
            (&self.command_timeout, "COMMAND_TIMEOUT", &mut access.command_timeout),
        ] {
            if let Some(raw) = setting(flag, name) {
                let flag = name.to_ascii_lowercase().replace('_', "-");
                *timeout =
                    parse_duration(&raw).map_err(|why| format!("--{flag} {raw:?}: {why}"))?;
            }
        }
        Ok(access)
    }
}

impl Access {
    /// Without a login, and whatever etcdctl's variables say.
    pub(crate) fn new(
        addresses: Vec<HostPort>,
        tls: &TlsFlags,
        is_https: Option<bool>,
    ) -> Result<Self, String> {
        let (dialer, security) = match tls.dialling(is_https)? {
            None => (Dialer::plain(), Security::Plain),
            Some(dialling) if tls.cert.is_none() => (Dialer::secured(dialling), Security::Tls),
            Some(dialling) => (Dialer::secured(dialling), Security::MutualTls),
        };
        let (dial_timeout, command_timeout) = (DIAL_TIMEOUT, COMMAND_TIMEOUT);
        Ok(Self { addresses, dialer, security, login: None, dial_timeout, command_timeout })
    }
}

/// The addresses, and whether their schemes ask for TLS.
pub fn parse_endpoints(list: &str) -> Result<(Vec<HostPort>, Option<bool>), String> {
    let wrong = || {
        format!("{list:?}: --endpoints and ETCDCTL_ENDPOINTS take HOST:PORT or URLs, with commas")
    };
    let (mut addresses, mut is_https) = (Vec::new(), None);
    for endpoint in list.split(',').map(str::trim).filter(|one| !one.is_empty()) {
        let (scheme, address) = endpoint.split_once("://").unwrap_or(("", endpoint));
        match scheme {
            "" => {}
            "http" | "https" => is_https = is_https.max(Some(scheme == "https")),
            _ => return Err(wrong()),
        }
        addresses.push(address.trim_end_matches('/').parse().map_err(|_| wrong())?);
    }
    if addresses.is_empty() { Err(wrong()) } else { Ok((addresses, is_https)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_https_endpoint_turns_tls_on() {
        for (list, expected) in [
            ("a:1", Some((1, None))),
            ("http://a:1/, b:2,", Some((2, Some(false)))),
            ("https://a:1,http://b:2", Some((2, Some(true)))),
            ("unix://a:1", None),
            ("a", None),
            (",", None),
        ] {
            let parsed = parse_endpoints(list).ok();
            assert_eq!(parsed.map(|(all, is_https)| (all.len(), is_https)), expected, "{list}");
        }
    }

    #[test]
    fn missing_tls_option_is_named() {
        let file = || Some(PathBuf::from("file"));
        let unverified = TlsFlags { insecure_skip_tls_verify: Some(true), ..<_>::default() };
        for (flags, is_https, expected) in [
            (TlsFlags::default(), None, Ok(false)),
            (TlsFlags { cacert: file(), ..<_>::default() }, Some(false), Ok(false)),
            (unverified, None, Ok(true)),
            (TlsFlags::default(), Some(true), Err("--cacert")),
            (TlsFlags { cert: file(), key: file(), ..<_>::default() }, None, Err("--cacert")),
            (TlsFlags { cacert: file(), key: file(), ..<_>::default() }, None, Err("--cert")),
        ] {
            match (flags.dialling(is_https), expected) {
                (Ok(tls), Ok(expected)) => assert_eq!(tls.is_some(), expected, "{flags:?}"),
                (Err(why), Err(option)) => assert!(why.contains(option), "{why}"),
                (found, _) => panic!("{flags:?}: {found:?}"),
            }
        }
    }
}
