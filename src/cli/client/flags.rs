//! etcdctl's flags for a connection, and their `ETCDCTL_*` variables.

use std::path::PathBuf;

use crate::cli::local_path;
use crate::config::{refuse_url, switch};
use crate::net::tls::{Dialling, client_config, system_config, unverified_config};
use crate::os::shell;

/// etcdctl's flags for a connection.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Connection (etcdctl's ETCDCTL_* variables work too)")]
#[command(about = None, long_about = None)]
pub(crate) struct Connection {
    /// The members to call
    #[arg(long, value_name = "HOST:PORT,...")]
    pub(crate) endpoints: Vec<String>,
    /// Log in as this user
    #[arg(long, value_name = "NAME[:PASSWORD]", allow_hyphen_values = true)]
    pub(super) user: Option<String>,
    /// The user's password
    #[arg(long, allow_hyphen_values = true)]
    pub(super) password: Option<String>,
    /// Send this token instead of logging in
    #[arg(long, value_name = "TOKEN")]
    pub(super) auth_jwt_token: Option<String>,
    /// Timeout of a connection attempt [default: 5s]
    #[arg(long, value_name = "DURATION")]
    pub(super) dial_timeout: Option<String>,
    /// Timeout of each call [default: 30s]
    #[arg(long, value_name = "DURATION")]
    pub(super) command_timeout: Option<String>,
    /// Ping a silent member after this time, at least 10s [default: never]
    #[arg(long, value_name = "DURATION")]
    pub(super) keepalive_time: Option<String>,
    /// Timeout of such a ping [default: 6s]
    #[arg(long, value_name = "DURATION")]
    pub(super) keepalive_timeout: Option<String>,
    /// Print the endpoints, the TLS and the user that are chosen
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = boolean)]
    pub(super) debug: Option<bool>,
    #[command(flatten)]
    pub(super) tls: TlsFlags,
    #[command(flatten)]
    pub(super) discovery: DiscoveryFlags,
    #[command(flatten)]
    size_limits: SizeLimitFlags,
}

/// etcdctl's flags for TLS.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(about = None, long_about = None)]
pub struct TlsFlags {
    /// Use TLS, and verify members with the CAs in this file [default: the system's CAs]
    #[arg(long, global = true, value_name = "FILE", value_parser = local_path())]
    pub cacert: Option<PathBuf>,
    /// The client certificate
    #[arg(long, global = true, value_name = "FILE", value_parser = local_path())]
    pub(crate) cert: Option<PathBuf>,
    /// The certificate's key
    #[arg(long, global = true, value_name = "FILE", value_parser = local_path())]
    pub(crate) key: Option<PathBuf>,
    /// With `=false`, use TLS even for endpoints without https://
    #[arg(long, global = true, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = boolean)]
    pub(crate) insecure_transport: Option<bool>,
    /// Use TLS, and accept any member's certificate
    #[arg(long, global = true, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = boolean)]
    pub(crate) insecure_skip_tls_verify: Option<bool>,
}

/// etcdctl's flags for DNS discovery, which is not supported. `--discovery-srv` is an error,
/// because ignoring it would connect to the wrong cluster. The other two flags have no effect
/// without it.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(about = None, long_about = None)]
pub(super) struct DiscoveryFlags {
    #[arg(short = 'd', long, hide = true)]
    discovery_srv: Option<String>,
    #[arg(long, hide = true)]
    discovery_srv_name: Option<String>,
    #[arg(long, hide = true, num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = boolean)]
    insecure_discovery: Option<bool>,
}

/// etcdctl's flags that raise its own limits. They have no effect, because these commands limit
/// neither requests nor responses.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(about = None, long_about = None)]
struct SizeLimitFlags {
    #[arg(long, hide = true)]
    max_request_bytes: Option<u64>,
    #[arg(long, hide = true)]
    max_recv_bytes: Option<u64>,
}

/// The value of `ETCDCTL_{name}`.
pub fn variable(name: &str) -> Option<String> {
    std::env::var(format!("ETCDCTL_{name}")).ok().filter(|value| !value.is_empty())
}

/// The flag, or else the variable `ETCDCTL_{name}`.
pub(super) fn setting(flag: Option<&String>, name: &str) -> Option<String> {
    flag.cloned().or_else(|| variable(name)).filter(|value| !value.is_empty())
}

/// Like [`setting`], but parses the value as a boolean.
pub(super) fn boolean_setting(flag: Option<bool>, name: &str) -> Result<Option<bool>, String> {
    let parse = |raw: String| boolean(&raw).map_err(|why| format!("ETCDCTL_{name}={raw:?}: {why}"));
    if flag.is_some() { Ok(flag) } else { variable(name).map(parse).transpose() }
}

/// Parses a boolean, including Go's one-letter forms `t` and `f`.
fn boolean(raw: &str) -> Result<bool, String> {
    match raw.trim() {
        "t" | "T" => Ok(true),
        "f" | "F" => Ok(false),
        word => switch(word).map_err(|expected| format!("expected {expected}")),
    }
}

impl DiscoveryFlags {
    pub(super) fn domain(&self) -> Option<String> {
        setting(self.discovery_srv.as_ref(), "DISCOVERY_SRV")
    }
}

impl Connection {
    /// Whether the flags or variables ask for TLS or DNS discovery. Invalid TLS variables count
    /// too.
    pub(crate) fn has_tls_or_discovery(&self) -> bool {
        let tls = self.tls.clone().or_variables();
        self.discovery.domain().is_some() || !tls.is_ok_and(|tls| !tls.asks_for_tls())
    }

    /// Renders the connection flags for a suggested command, shell-quoted and each with a leading
    /// space. Omits the password and the token.
    pub(crate) fn flags(&self) -> String {
        let endpoints = (!self.endpoints.is_empty()).then(|| self.endpoints.join(","));
        let user = self.user.as_ref().map(|user| match user.split_once(':') {
            Some((name, _)) if self.password.is_none() => name.to_owned(),
            _ => user.clone(),
        });
        let file = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
        let TlsFlags { cacert, cert, key, insecure_transport, insecure_skip_tls_verify } =
            &self.tls;
        let given = [
            ("endpoints", endpoints),
            ("user", user),
            ("dial-timeout", self.dial_timeout.clone()),
            ("command-timeout", self.command_timeout.clone()),
            ("cacert", file(cacert)),
            ("cert", file(cert)),
            ("key", file(key)),
            ("insecure-transport", insecure_transport.map(|is_on| is_on.to_string())),
            ("insecure-skip-tls-verify", insecure_skip_tls_verify.map(|is_on| is_on.to_string())),
        ];
        let flag = |(name, value): (&str, Option<String>)| {
            Some(format!(" --{name}={}", shell::word(&value?)))
        };
        given.into_iter().filter_map(flag).collect()
    }

    /// Whether a flag holds a password or a token, which [`Self::flags`] leaves out.
    pub(crate) fn has_secret_flag(&self) -> bool {
        let has_inline_password = self.user.as_ref().is_some_and(|user| user.contains(':'));
        has_inline_password || self.password.is_some() || self.auth_jwt_token.is_some()
    }
}

impl TlsFlags {
    /// Completes the flags from etcdctl's variables.
    pub fn or_variables(self) -> Result<Self, String> {
        let file = |flag: Option<PathBuf>, name| {
            let path = flag.or_else(|| variable(name).map(PathBuf::from));
            let checked = path.as_deref().map_or(Ok(()), refuse_url);
            checked
                .map(|()| path)
                .map_err(|expected| format!("ETCDCTL_{name}: expected {expected}"))
        };
        let skips_verification = self.insecure_skip_tls_verify;
        Ok(Self {
            cacert: file(self.cacert, "CACERT")?,
            cert: file(self.cert, "CERT")?,
            key: file(self.key, "KEY")?,
            insecure_transport: boolean_setting(self.insecure_transport, "INSECURE_TRANSPORT")?,
            insecure_skip_tls_verify: boolean_setting(
                skips_verification,
                "INSECURE_SKIP_TLS_VERIFY",
            )?,
        })
    }

    fn asks_for_tls(&self) -> bool {
        self.cacert.is_some()
            || self.cert.is_some()
            || self.insecure_transport == Some(false)
            || self.insecure_skip_tls_verify == Some(true)
    }

    /// Returns the TLS configuration, or `None` for plain text. The endpoints' scheme (`is_https`)
    /// takes precedence over the flags, as in etcdctl.
    pub fn dialling(&self, is_https: Option<bool>) -> Result<Option<Dialling>, String> {
        if self.cert.is_some() != self.key.is_some() {
            return Err("only one of --cert and --key is given; give both, or neither".to_owned());
        }
        if !is_https.unwrap_or(self.asks_for_tls()) {
            return Ok(None);
        }
        let pair = self.cert.as_deref().zip(self.key.as_deref());
        let config = match &self.cacert {
            _ if self.insecure_skip_tls_verify == Some(true) => unverified_config(pair)?,
            Some(cacert) => client_config(cacert, pair)?,
            None => system_config(pair)?,
        };
        Ok(Some(Dialling::Fixed(config)))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use clap::{Args, FromArgMatches};

    use super::*;

    pub(in crate::cli::client) fn parsed(line: &str) -> Connection {
        let command = Connection::augment_args(clap::Command::new("c").no_binary_name(true));
        let matches = command.try_get_matches_from(line.split_whitespace());
        let connection = matches.and_then(|matches| Connection::from_arg_matches(&matches));
        connection.unwrap_or_else(|error| panic!("{line}: {error}"))
    }

    #[test]
    fn tls_is_enabled_by_the_same_flags_as_in_etcdctl() {
        for (line, expected) in [
            ("", false),
            ("--insecure-transport", false),
            ("--insecure-transport=false", true),
            ("--insecure-transport=F", true),
            ("--insecure-transport=1 --cacert=file", true),
            ("--cert=file --key=file", true),
            ("--insecure-skip-tls-verify", true),
            ("--insecure-skip-tls-verify=0", false),
            ("--debug --keepalive-time 5s --max-request-bytes=9 --insecure-discovery=false", false),
        ] {
            assert_eq!(parsed(line).tls.asks_for_tls(), expected, "{line}");
        }
    }

    #[test]
    fn http_endpoint_disables_tls_even_when_tls_flags_are_given() {
        let unpaired = "only one of --cert and --key is given; give both, or neither";
        for (line, is_https, expected) in [
            ("--cacert=file --insecure-transport=false", Some(false), Ok(false)),
            ("--insecure-skip-tls-verify", None, Ok(true)),
            ("--cacert=file --key=file", None, Err(unpaired.to_owned())),
        ] {
            assert_eq!(parsed(line).tls.dialling(is_https).map(|tls| tls.is_some()), expected);
        }
    }

    #[test]
    fn connection_flags_in_a_suggested_command_are_shell_quoted_and_omit_secrets() {
        for (line, expected, has_secret) in [
            ("", "", false),
            (
                "--endpoints a:1 --endpoints b:2 --user ann",
                " --endpoints=a:1,b:2 --user=ann",
                false,
            ),
            ("--user ann:hunter2", " --user=ann", true),
            ("--user a:nn --password hunter2", " --user=a:nn", true),
            ("--auth-jwt-token hunter2", "", true),
            ("--cacert $(x)'.pem", r" --cacert='$(x)'\''.pem'", false),
        ] {
            let connection = parsed(line);
            assert_eq!(connection.flags(), expected);
            assert_eq!(connection.has_secret_flag(), has_secret, "{line}");
        }
    }
}
