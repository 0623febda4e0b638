//! The settings that [`Config`] does not hold: users construct that struct, so it cannot grow.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::ops::Deref;
use std::path::PathBuf;

use super::addresses::{self, Endpoint, Sockets};
use super::archive::{ArchiveAccess, Archiving};
use super::pod::Pod;
use super::role::Role;
use super::{Config, Faults, Reader, VARIABLES, auth, value};

const NOT_CARRIED: &str = "`Config` cannot hold this value, so no node starts from this `Config`. \
                           Start the node with `raft_node::embed`, or run `raft-node`";

/// Everything that the variables set.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FullConfig {
    pub(crate) config: Config,
    pub(crate) client_port: ClientPort,
    /// The addresses after the first in `RAFT_PEER_LISTEN`.
    pub(crate) more_peer_listen: Vec<SocketAddr>,
    pub(crate) log_outputs: Vec<LogOutput>,
    pub(crate) archiving: Option<Archiving>,
    pub(crate) archive_access: ArchiveAccess,
    pub(crate) pod: Option<Pod>,
    /// `RAFT_BOOTSTRAP_SHARED`.
    pub(crate) is_bootstrap_shared: bool,
    pub(crate) role: Role,
}

impl FullConfig {
    /// As [`Config::from_env`].
    pub fn from_env() -> Result<Self, Faults> {
        Self::for_this_process(std::env::vars_os())
    }

    /// The configuration for a command that uses only the variables that begin with one of `used`.
    /// A fault in another variable does not stop the command, but an unknown name does.
    pub(crate) fn for_command(
        pairs: &[(OsString, OsString)],
        used: &[&str],
    ) -> Result<Self, Faults> {
        let is_unused = |name: &OsString| {
            let known = VARIABLES.iter().find(|variable| name == variable.name);
            known.is_some_and(|known| !used.iter().any(|start| known.name.starts_with(start)))
        };
        let needed = pairs.iter().filter(|(name, _)| !is_unused(name)).cloned();
        Self::for_this_process(pairs.iter().cloned()).or_else(|_| Self::for_this_process(needed))
    }

    pub(crate) fn from_pairs(
        pairs: impl IntoIterator<Item = (impl Into<OsString>, impl Into<OsString>)>,
    ) -> Result<Self, Faults> {
        Self::read(pairs.into_iter().map(|(name, value)| (name.into(), value.into())), None)
    }

    /// The view for callers of [`Config::from_env`]. Its warnings name each variable that it lacks.
    pub(super) fn into_view(self) -> Config {
        let defaults = Self::from(self.config.clone());
        let (port, default_port) = (&self.client_port, &defaults.client_port);
        let (access, default_access) = (&self.archive_access, &defaults.archive_access);
        let differences = [
            ("RAFT_CLIENT_LISTEN or RAFT_CLIENT_ADVERTISE", port.sockets != default_port.sockets),
            ("RAFT_GATEWAY", port.has_gateway != default_port.has_gateway),
            ("RAFT_AUTH_TOKEN", port.has_tokens != default_port.has_tokens),
            ("RAFT_ALLOWED_ORIGINS", port.allowed_origins.is_some()),
            ("RAFT_PLAIN_HTTP_HOSTS", port.plain_http_hosts.is_some()),
            ("RAFT_PEER_LISTEN", !self.more_peer_listen.is_empty()),
            ("RAFT_ARCHIVE_URL", self.archiving.is_some()),
            ("RAFT_ARCHIVE_KEY_FILE", access.key_file.is_some()),
            (
                "RAFT_ARCHIVE_METADATA_CREDENTIALS",
                access.uses_metadata != default_access.uses_metadata,
            ),
            ("RAFT_ROLE", self.role.joins_as_replica),
            ("RAFT_REPLICA_MAX_LAG", self.role.lag_max.is_some()),
            ("RAFT_LEADER_PRIORITY", self.role.priority != defaults.role.priority),
            ("RAFT_POD_VOLUME", self.pod.is_some()),
            ("RAFT_BOOTSTRAP_SHARED", self.is_bootstrap_shared),
        ];
        let mut lacking: Vec<_> = differences.iter().filter(|one| one.1).map(|one| one.0).collect();
        // The caller sets up the log. Any other difference counts, also without a name above.
        if lacking.is_empty()
            && self != (Self { log_outputs: self.log_outputs.clone(), ..defaults })
        {
            lacking.push("a variable");
        }
        let mut config = self.config;
        config.warnings.extend(lacking.iter().map(|name| format!("{name}: {NOT_CARRIED}")));
        config
    }

    /// The settings of a node that a program starts with the view. A node never runs without a
    /// guard or an archive that its variables ask for.
    pub(crate) fn of_view(config: &Config) -> Result<Self, String> {
        let lacking = config.warnings.iter().filter(|warning| warning.ends_with(NOT_CARRIED));
        let lacking: Vec<&str> = lacking.map(String::as_str).collect();
        if lacking.is_empty() { Ok(config.clone().into()) } else { Err(lacking.join("\n")) }
    }

    /// All advertised client addresses, in the form in which the log has them. `bound_port` takes
    /// the place of a port 0.
    pub(crate) fn published_client_addrs(&self, bound_port: u16) -> String {
        let Sockets { advertised, is_tcp_advertised, .. } = &self.client_port.sockets;
        let first = match self.client_advertise.port() {
            0 => self.client_advertise.with_port(bound_port),
            _ => self.client_advertise.clone(),
        };
        let has_tls = self.client_tls.is_some();
        let tcp = is_tcp_advertised
            .then(|| addresses::published(&first, &self.more_client_advertise, has_tls));
        tcp.into_iter().chain(advertised.iter().map(Endpoint::url)).collect::<Vec<_>>().join(",")
    }
}

impl Deref for FullConfig {
    type Target = Config;

    fn deref(&self) -> &Config {
        &self.config
    }
}

/// With the defaults for the rest.
impl From<Config> for FullConfig {
    fn from(config: Config) -> Self {
        let client_port = ClientPort {
            sockets: Sockets::NONE,
            has_gateway: true,
            has_tokens: true,
            allowed_origins: None,
            plain_http_hosts: None,
        };
        Self {
            role: Role::voter(config.preferred_leader),
            config,
            client_port,
            more_peer_listen: Vec::new(),
            log_outputs: vec![LogOutput::StandardError],
            archiving: None,
            archive_access: ArchiveAccess::default(),
            pod: None,
            is_bootstrap_shared: false,
        }
    }
}

/// What the client port serves, and to whom.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClientPort {
    pub(crate) sockets: Sockets,
    /// Whether calls in JSON are served (`RAFT_GATEWAY`).
    pub(crate) has_gateway: bool,
    /// False with `RAFT_AUTH_TOKEN=none`.
    pub(crate) has_tokens: bool,
    /// `RAFT_ALLOWED_ORIGINS`.
    pub(crate) allowed_origins: Option<Vec<String>>,
    /// `RAFT_PLAIN_HTTP_HOSTS`.
    pub(crate) plain_http_hosts: Option<Vec<String>>,
}

/// Where the log goes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LogOutput {
    StandardError,
    StandardOutput,
    File(PathBuf),
}

/// `sockets` is `None` if the addresses have a fault.
pub(super) fn client_port(reader: &mut Reader, sockets: Option<Sockets>) -> Option<ClientPort> {
    let has_gateway = reader.get("RAFT_GATEWAY", value::switch);
    let allowed_origins = reader.get("RAFT_ALLOWED_ORIGINS", value::origins);
    let plain_http_hosts = reader.get("RAFT_PLAIN_HTTP_HOSTS", value::hosts);
    Some(ClientPort {
        sockets: sockets?,
        has_gateway: has_gateway?,
        has_tokens: auth::has_tokens(reader),
        allowed_origins,
        plain_http_hosts,
    })
}

pub(super) fn log_outputs(reader: &mut Reader) -> Option<Vec<LogOutput>> {
    let output = |item: &str| match item {
        "stderr" => Ok(LogOutput::StandardError),
        "stdout" => Ok(LogOutput::StandardOutput),
        path if path.is_empty() || path.starts_with('~') || path.contains("://") => {
            Err("stderr, stdout or paths of files, separated by commas".to_owned())
        }
        path => Ok(LogOutput::File(path.into())),
    };
    let mut outputs: Vec<_> =
        reader.get("RAFT_LOG_OUTPUTS", |raw| value::items(raw).map(output).collect())?;
    outputs.sort();
    outputs.dedup();
    Some(outputs)
}

#[cfg(test)]
mod tests {
    use super::super::tests::fault;
    use super::*;

    const LISTEN: &str = "RAFT_CLIENT_LISTEN";
    const ADVERTISE: &str = "RAFT_CLIENT_ADVERTISE";
    const TLS: (&str, &str) = ("RAFT_TLS_SELF_SIGNED", "true");

    fn full(pairs: &[(&str, &str)]) -> FullConfig {
        FullConfig::from_pairs(pairs.iter().copied()).unwrap_or_else(|faults| panic!("{faults}"))
    }

    #[test]
    fn config_alone_gets_the_documented_defaults() {
        assert_eq!(FullConfig::from(full(&[]).config), full(&[]));
    }

    #[test]
    fn no_node_starts_from_a_config_that_lacks_a_setting() {
        let started = |pair| FullConfig::of_view(&Config::from_pairs([pair]).unwrap());
        for (name, value) in [
            ("RAFT_ALLOWED_ORIGINS", "https://app.test"),
            ("RAFT_GATEWAY", "off"),
            ("RAFT_AUTH_TOKEN", "none"),
            ("RAFT_ARCHIVE_URL", "/archive"),
            ("RAFT_PLAIN_HTTP_HOSTS", "a.test"),
            (LISTEN, "unix:///run/a.sock"),
        ] {
            let why = started((name, value)).unwrap_err();
            assert!(why.starts_with(name), "{why}");
        }
        for pair in [("RAFT_GATEWAY", "on"), ("RAFT_LOG_OUTPUTS", "stdout"), (LISTEN, ":1,:2")] {
            started(pair).unwrap();
        }
    }

    #[test]
    fn command_needs_only_the_variables_that_it_uses() {
        let read = |pairs: &[(&str, &str)]| {
            let pairs: Vec<_> = pairs.iter().map(|(name, raw)| (name.into(), raw.into())).collect();
            FullConfig::for_command(&pairs, &[LISTEN]).map(|config| config.client_listen.port())
        };
        assert_eq!(read(&[(LISTEN, ":7"), ("RAFT_JOIN", "a:1"), ("RAFT_QUOTA_BYTES", "x")]), Ok(7));
        read(&[(LISTEN, "x")]).unwrap_err();
        read(&[("RAFT_CLIENTLISTEN", ":7")]).unwrap_err();
    }

    #[test]
    fn published_addresses_are_those_that_clients_reach() {
        for (pairs, published) in [
            (&[(LISTEN, "127.0.0.1:0")][..], "127.0.0.1:7"),
            (&[(LISTEN, ":0"), (ADVERTISE, "a:1")], "a:1"),
            (&[(LISTEN, "unix:///run/a.sock")], "unix:///run/a.sock"),
            (&[(LISTEN, "unix://a:0,127.0.0.1:1")], "127.0.0.1:1"),
            (&[(LISTEN, "unix://a,127.0.0.1:1"), (ADVERTISE, "unix://b")], "unix://b"),
            (&[(LISTEN, "unix://a"), (ADVERTISE, "unix://a,b:1")], "b:1,unix://a"),
            (&[TLS, (LISTEN, "unixs://a")], "unixs://a"),
            (&[TLS, (LISTEN, "http://:1,:1"), (ADVERTISE, "http://a:1,b:1")], "b:1,http://a:1"),
            (&[(LISTEN, "[127.0.0.1]:1"), (ADVERTISE, "http://[10.0.0.1]:1")], "10.0.0.1:1"),
        ] {
            assert_eq!(full(pairs).published_client_addrs(7), published, "{pairs:?}");
        }
    }

    #[test]
    fn certificate_may_serve_only_the_metrics() {
        let (plain, metrics) = ((LISTEN, "http://:1"), ("RAFT_METRICS_LISTEN", "https://:2"));
        let config = full(&[TLS, plain, metrics]);
        assert!(config.client_tls.is_none() && config.client_tls_options.elsewhere.is_some());
        fault(&[TLS, plain, ("RAFT_METRICS_LISTEN", ":2")], LISTEN);
        fault(&[TLS, plain, metrics, (ADVERTISE, "https://a:1")], ADVERTISE);
    }

    #[test]
    fn wrong_addresses_and_lists_are_faults() {
        for (name, value) in [
            (LISTEN, "unix://"),
            (LISTEN, "unixs:///a"),
            (LISTEN, ":1,:1"),
            (ADVERTISE, "a:0"),
            ("RAFT_METRICS_LISTEN", "unix:///a"),
            ("RAFT_PEER_LISTEN", "unix:///a"),
            ("RAFT_ALLOWED_ORIGINS", "app.test"),
            ("RAFT_ALLOWED_ORIGINS", "https://app.test/page"),
            ("RAFT_LOG_OUTPUTS", "stderr,,stdout"),
            ("RAFT_GATEWAY", "closed"),
        ] {
            fault(&[(name, value)], name);
        }
        fault(&[TLS, (LISTEN, "http://:1,:1,http://:1")], LISTEN);
        fault(&[TLS, (LISTEN, "http://127.0.0.1:1,:1")], LISTEN);
    }
}
