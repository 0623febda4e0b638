//! Resolves flags and variables into a command's endpoints, TLS settings, credentials and timeouts.

use std::io;
use std::time::Duration;

use tonic::metadata::{Ascii, MetadataValue};

use crate::config::{Config, go_duration, parse_duration};
use crate::net::address::HostPort;
use crate::net::dial::Dialer;
use crate::output::log;

use super::endpoints::parse_endpoints;
use super::flags::{Connection, TlsFlags, boolean_setting, setting};

const DEFAULT_ENDPOINT: &str = "127.0.0.1:2379";
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// The default timeout of a call. It exceeds a member's own request timeout, so that the user sees
/// the member's error.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// The minimum keepalive interval, as in Go's gRPC. A server closes a connection that pings too
/// often.
const KEEPALIVE_INTERVAL_MIN: Duration = Duration::from_secs(10);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(6);

/// The resolved connection settings of a command.
pub(crate) struct Access {
    pub(crate) addresses: Vec<HostPort>,
    pub(crate) dialer: Dialer,
    pub(super) security: Security,
    /// The user name, and the password if one was given.
    pub(crate) login: Option<(String, Option<String>)>,
    /// The token to send without a login.
    pub(super) token: Option<MetadataValue<Ascii>>,
    pub(super) dial_timeout: Duration,
    pub(crate) command_timeout: Duration,
    pub(super) keepalive: Option<Keepalive>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Security {
    Plain,
    Tls,
    MutualTls,
}

/// Settings for HTTP/2 keepalive pings, which are sent while a request is in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Keepalive {
    pub(super) interval: Duration,
    pub(super) timeout: Duration,
}

impl Connection {
    /// Resolves the connection settings. Flags take precedence over etcdctl's variables, and those
    /// over the settings of the local `member`. The member's certificate is never used as a client
    /// certificate.
    pub(crate) fn access(&self, member: Option<&Config>) -> Result<Access, String> {
        if let Some(domain) = self.discovery.domain() {
            return Err(format!(
                "--discovery-srv and ETCDCTL_DISCOVERY_SRV are not supported: list the members of \
                 {domain:?} in --endpoints instead"
            ));
        }
        let flagged = (!self.endpoints.is_empty()).then(|| self.endpoints.join(","));
        let fallback = member
            .map_or(DEFAULT_ENDPOINT.to_owned(), |member| member.client_loopback().to_string());
        let (addresses, is_https) =
            parse_endpoints(&setting(flagged.as_ref(), "ENDPOINTS").unwrap_or(fallback))?;
        let mut tls = self.tls.clone().or_variables()?;
        let of_member = member.and_then(|member| member.client_tls.as_ref());
        tls.cacert = tls.cacert.or_else(|| of_member?.ca_file.clone());
        let mut access = Access::new(addresses, &tls, is_https.or(of_member.map(|_| true)))?;
        self.add_identity(&mut access)?;
        self.add_timeouts(&mut access)?;
        if boolean_setting(self.debug, "DEBUG")? == Some(true) {
            log::print(&mut io::stderr(), &access.describe(&tls));
        }
        Ok(access)
    }

    fn add_identity(&self, access: &mut Access) -> Result<(), String> {
        let password = setting(self.password.as_ref(), "PASSWORD");
        access.login = setting(self.user.as_ref(), "USER").map(|user| match user.split_once(':') {
            Some((name, rest)) if password.is_none() => (name.to_owned(), Some(rest.to_owned())),
            _ => (user, password),
        });
        let token = setting(self.auth_jwt_token.as_ref(), "AUTH_JWT_TOKEN");
        let token = token.map(|token| token.trim().parse()).transpose();
        access.token = token.map_err(|_| "--auth-jwt-token must be one line of ASCII text")?;
        Ok(())
    }

    fn add_timeouts(&self, access: &mut Access) -> Result<(), String> {
        access.dial_timeout =
            duration(self.dial_timeout.as_ref(), "DIAL_TIMEOUT")?.unwrap_or(DIAL_TIMEOUT);
        access.command_timeout =
            duration(self.command_timeout.as_ref(), "COMMAND_TIMEOUT")?.unwrap_or(COMMAND_TIMEOUT);
        let timeout = duration(self.keepalive_timeout.as_ref(), "KEEPALIVE_TIMEOUT")?;
        access.keepalive = duration(self.keepalive_time.as_ref(), "KEEPALIVE_TIME")?.map(|time| {
            let interval = time.max(KEEPALIVE_INTERVAL_MIN);
            Keepalive { interval, timeout: timeout.unwrap_or(KEEPALIVE_TIMEOUT) }
        });
        Ok(())
    }
}

/// The duration in a flag or in `ETCDCTL_{name}`. Zero counts as unset, as in etcd's client.
fn duration(flag: Option<&String>, name: &str) -> Result<Option<Duration>, String> {
    let Some(raw) = setting(flag, name) else { return Ok(None) };
    let duration = parse_duration(&raw).or_else(|why| {
        let flag = name.to_ascii_lowercase().replace('_', "-");
        go_duration(&raw).ok_or_else(|| format!("--{flag} {raw:?}: {why}"))
    })?;
    Ok((!duration.is_zero()).then_some(duration))
}

impl Access {
    /// Creates settings with default timeouts and no login. Ignores etcdctl's variables.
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
        Ok(Self {
            addresses,
            dialer,
            security,
            login: None,
            token: None,
            dial_timeout: DIAL_TIMEOUT,
            command_timeout: COMMAND_TIMEOUT,
            keepalive: None,
        })
    }

    /// Describes the settings for `--debug`, without any secret.
    fn describe(&self, tls: &TlsFlags) -> String {
        let endpoints: Vec<&str> = self.addresses.iter().map(HostPort::as_str).collect();
        let transport = match &tls.cacert {
            _ if self.security == Security::Plain => "plain text".to_owned(),
            _ if tls.insecure_skip_tls_verify == Some(true) => "unverified TLS".to_owned(),
            Some(file) => format!("TLS with the CAs in {}", file.display()),
            None => "TLS with the system's CAs".to_owned(),
        };
        let user = self.login.as_ref().map_or("none".to_owned(), |(name, _)| format!("{name:?}"));
        format!("debug: endpoints {}; {transport}; user {user}", endpoints.join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::super::flags::tests::parsed;
    use super::*;

    #[test]
    fn timeout_and_keepalive_flags_are_interpreted_as_in_etcdctl() {
        let pings = |interval_s, timeout_s| {
            let [interval, timeout] = [interval_s, timeout_s].map(Duration::from_secs);
            Some(Keepalive { interval, timeout })
        };
        for (line, dial_timeout_ms, keepalive) in [
            ("--keepalive-time=5s --dial-timeout=.5s", 500, pings(10, 6)),
            ("--keepalive-time=1m30s --keepalive-timeout=2s", 5000, pings(90, 2)),
            ("--keepalive-time=0 --dial-timeout=0s", 5000, None),
        ] {
            let access = parsed(line).access(None).expect(line);
            assert_eq!(access.dial_timeout.as_millis(), dial_timeout_ms, "{line}");
            assert_eq!(access.keepalive, keepalive, "{line}");
        }
    }

    #[test]
    fn error_for_an_unusable_flag_names_the_flag() {
        for (line, named, nearest_valid) in [
            ("-d example.com", "--discovery-srv", "--discovery-srv="),
            ("--keepalive-time=5", "--keepalive-time", "--keepalive-time=5s"),
            ("--auth-jwt-token=a\u{7}b", "--auth-jwt-token", "--auth-jwt-token=a.b"),
        ] {
            assert!(parsed(line).access(None).is_err_and(|why| why.contains(named)), "{line}");
            assert!(parsed(nearest_valid).access(None).is_ok(), "{nearest_valid}");
        }
    }
}
