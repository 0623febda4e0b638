//! Loads the TLS files and the peer secret at startup, and reloads certificates when they change.
//! In a pod, also watches the root password, from which the peer secret is derived.

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use tracing::{info, warn};

use crate::config::{Config, Endpoint, ROOT_PASSWORD, ROOT_PASSWORD_FILE, RootPassword};
use crate::net::dial::Dialer;
use crate::net::tls::{self, Dialling, PeerIdentity, Role, Watcher};
use crate::os::sync::MutexExt;
use crate::os::threads::start_thread;
use crate::transport::{self, PeerClient, PeerSecret};

use super::error::StartError;
use super::identity::lacks_address;
use super::pod;

/// How often the TLS files and the root password are polled for changes. A changed TLS file takes
/// effect at the second poll that sees it.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum password length that bcrypt supports.
const PASSWORD_BYTES_MAX: usize = 72;

/// How both ports and all outgoing connections are secured. Clones share the certificates.
#[derive(Clone, Debug)]
pub(crate) struct Security {
    /// TLS on the client port.
    pub(crate) clients: Option<tls::Port>,
    /// TLS on the peer port.
    pub(crate) peers: Option<tls::Port>,
    /// The client for all calls to other members, with a shared address cache. Its secret also
    /// authenticates callers of the peer port, with or without TLS.
    pub(crate) client: PeerClient,
    pub(crate) shared_password: SharedPassword,
}

/// Root's password, while all members are known to be configured with it. Clones share the value.
#[derive(Clone, Default)]
pub(crate) struct SharedPassword(Arc<Mutex<Option<String>>>);

impl SharedPassword {
    pub(crate) fn set(&self, password: Option<String>) {
        *self.0.locked() = password;
    }
}

impl fmt::Debug for SharedPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SharedPassword")
    }
}

impl Security {
    /// Loads the files that `config` names, and reloads them as long as a port uses them. The
    /// error also lists `other_faults`, so that the operator learns of all files at once.
    pub(crate) fn load(config: &Config, other_faults: Vec<String>) -> Result<Self, StartError> {
        let mut faults = Vec::new();
        let mut watchers = Vec::new();
        let hosts = own_hosts(config);
        let mut open = |settings: Option<&tls::Settings>, options, role| match tls::Port::open_with(
            settings?, options, role, &hosts,
        ) {
            Ok((port, watcher)) => {
                if let Some(why) = port.not_valid_yet() {
                    warn!(%why, "serving the certificate before its start date; clients and peers \
                                 refuse it until it is valid by their clocks");
                }
                warn_of_files(&watcher);
                watchers.push(watcher);
                Some(port)
            }
            Err(fault) => {
                faults.push(fault.to_string());
                None
            }
        };
        let client_tls =
            config.client_tls.as_ref().or(config.client_tls_options.elsewhere.as_ref());
        let clients = open(client_tls, &config.client_tls_options, Role::Clients);
        let peers = open(config.peer_tls.as_ref(), &config.peer_tls_options, Role::Peers);
        if let (Some(port), Some(settings)) = (&peers, &config.peer_tls)
            && settings.identity == PeerIdentity::Host
            && !config.peer_tls_options.is_self_signed
            && !lacks_address(config)
            && !port.is_valid_for(config.peer_advertise.host())
        {
            let why = format!(
                "the certificate is not valid for {}, the host in RAFT_PEER_ADVERTISE: correct \
                 the certificate or the address",
                config.peer_advertise.host()
            );
            let fault = tls::Faults::of("RAFT_PEER_TLS_CERT_FILE", &settings.cert_file, why);
            faults.push(fault.to_string());
        }
        faults.extend(peers.as_ref().and_then(|port| client_certificate_fault(config, port)));
        let secret = match config.peer_secret_file.as_deref().map(read_secret).transpose() {
            Ok(secret) => secret,
            Err(fault) => {
                faults.push(fault.to_string());
                None
            }
        };
        faults.extend(other_faults);
        if !faults.is_empty() {
            return Err(StartError::Security(faults.join("\n")));
        }
        if !watchers.is_empty() {
            start_thread("certificates", move || follow(watchers))?;
        }
        let shared_password = SharedPassword::default();
        if let Some(secret) = secret.clone().filter(|_| pod::derives_secret(config)) {
            secret.follow(&secret.clone());
            let (config, shared) = (config.clone(), shared_password.clone());
            start_thread("peer-secret", move || follow_password(&config, &secret, &shared))?;
        }
        let dialer = match &peers {
            Some(port) => Dialer::secured(Dialling::Members(port.clone())),
            None => Dialer::plain(),
        };
        Ok(Self { clients, peers, client: PeerClient { dialer, secret }, shared_password })
    }

    /// The ports with TLS, each with its name in metrics and advice.
    pub(crate) fn ports(&self) -> impl Iterator<Item = (&'static str, &tls::Port)> {
        let ports = [("client", &self.clients), ("peer", &self.peers)];
        ports.into_iter().filter_map(|(name, port)| Some((name, port.as_ref()?)))
    }

    /// Adds the certificates and the secret to the settings of the transport.
    pub(crate) fn apply(&self, settings: &mut transport::Config) {
        settings.dialer = self.client.dialer.clone();
        settings.secret.clone_from(&self.client.secret);
    }
}

/// Returns an error text if this member's client certificate lacks the name that its peers require.
fn client_certificate_fault(config: &Config, port: &tls::Port) -> Option<String> {
    let (file, _) = config.peer_tls_options.client_files.as_ref()?;
    let (certificate, id) = (port.as_caller(), config.node_id.get());
    let host = match config.peer_tls.as_ref()?.identity {
        PeerIdentity::Id => format!("{id}.{}", tls::MEMBER_DOMAIN),
        PeerIdentity::Host if lacks_address(config) => return None,
        PeerIdentity::Host => config.peer_advertise.host().to_owned(),
    };
    let why = format!(
        "the certificate is not valid for {host}: add that name, or relax \
         RAFT_PEER_TLS_CALLER_NAMES on every member (etcd's flags: \
         --peer-skip-client-san-verification)"
    );
    let is_named = certificate.speaks_for(id) || certificate.is_valid_for(&host);
    (!is_named).then(|| tls::Faults::of("RAFT_PEER_TLS_CLIENT_CERT_FILE", file, why).to_string())
}

/// The hosts for a self-signed certificate.
fn own_hosts(config: &Config) -> Vec<String> {
    let more = config.more_client_advertise.iter().map(|endpoint| &endpoint.address);
    let advertised = more.chain([&config.client_advertise, &config.peer_advertise]);
    let hosts = advertised.map(|address| address.host().trim_matches(['[', ']', '.']));
    let hosts: BTreeSet<&str> = hosts.chain(["localhost", "127.0.0.1", "::1"]).collect();
    hosts.into_iter().map(str::to_owned).collect()
}

/// Reads the password in `RAFT_ROOT_PASSWORD` or its file.
pub(crate) fn root_password(config: &Config) -> Result<Option<String>, StartError> {
    let (variable, password) = match &config.root_password {
        None => return Ok(None),
        Some(RootPassword::Text(text)) => (ROOT_PASSWORD, text.clone()),
        Some(RootPassword::File(path)) => {
            let text = std::fs::read_to_string(path).map_err(|error| StartError::File {
                variable: ROOT_PASSWORD_FILE,
                why: format!("{} cannot be read: {error}", path.display()),
            })?;
            (ROOT_PASSWORD_FILE, text.trim_end_matches(['\r', '\n']).to_owned())
        }
    };
    if !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) {
        let why = format!("the password must have 1 to {PASSWORD_BYTES_MAX} bytes");
        return Err(StartError::File { variable, why });
    }
    Ok(Some(password))
}

fn read_secret(file: &Path) -> Result<PeerSecret, tls::Faults> {
    let fault = |what: String| tls::Faults::of("RAFT_PEER_SECRET_FILE", file, what);
    let text = std::fs::read(file).map_err(|error| fault(format!("cannot be read: {error}")))?;
    PeerSecret::parse(&text).map_err(fault)
}

fn warn_of_files(watcher: &Watcher) {
    for warning in watcher.warnings() {
        warn!("{warning}");
    }
}

/// Polls the certificates of all ports, and reloads changed ones. Returns once all ports are
/// closed.
fn follow(mut watchers: Vec<Watcher>) {
    while !watchers.is_empty() {
        thread::sleep(POLL_INTERVAL);
        watchers.retain_mut(|watcher| {
            match watcher.look() {
                Some(Ok(())) => {
                    let cert_file = watcher.cert_file();
                    info!(cert_file, "new TLS files are in use for new connections");
                    warn_of_files(watcher);
                }
                Some(Err(faults)) => {
                    let why = faults.to_string().replace('\n', "; ");
                    warn!(
                        why,
                        "new TLS files are not used: they failed to load, so the old ones stay \
                         in use"
                    );
                }
                None => {}
            }
            watcher.is_needed()
        });
    }
}

/// Polls the root password. When it changes, derives the new peer secret, and accepts that secret
/// too without a restart. Once all members have the new password, drops the earlier secrets.
///
/// Example: the password changes, and then pod 3 loses its volume. Pod 3 can derive only the new
/// secret, so the running pods 1 and 2 must accept it.
fn follow_password(config: &Config, secret: &PeerSecret, shared: &SharedPassword) {
    while !secret.is_unused() {
        thread::sleep(POLL_INTERVAL);
        let shared = shared.0.locked().clone();
        // Ignore read errors: the kubelet may be replacing the file, and the next poll retries.
        let has_changed = pod::derive_secret(config, shared.as_deref()).unwrap_or(false);
        // Follow an unchanged file too, because that drops the secrets adopted from other pods.
        if (has_changed || shared.is_some())
            && let Some(Ok(newer)) = config.peer_secret_file.as_deref().map(read_secret)
        {
            secret.follow(&newer);
        }
        if has_changed {
            info!("the peer secrets have been updated after a change of root's password");
        }
    }
}

/// Warns the operator if a port is not protected. The warning does not say who can connect, because
/// a container's engine or a firewall decides that.
pub(crate) fn warn_of_open_ports(config: &Config) {
    let place = |address: &SocketAddr| {
        if address.ip().is_unspecified() {
            format!("port {}", address.port())
        } else {
            address.to_string()
        }
    };
    let mut open = Vec::new();
    let first = Endpoint { address: config.client_listen, tls: config.client_tls.is_some() };
    for Endpoint { address, tls } in [&first].into_iter().chain(&config.more_client_listen) {
        if !tls && !address.ip().is_loopback() {
            let risk = "can read and write all data while authentication is off";
            open.push(format!("whoever can connect to {} {risk}", place(address)));
        }
    }
    let verifies_peers = config.peer_tls.is_some() && !config.peer_tls_options.is_self_signed;
    let is_guarded = verifies_peers || config.peer_secret_file.is_some();
    for address in [&config.peer_listen].into_iter().chain(&config.more_peer_listen) {
        if !is_guarded && !address.ip().is_loopback() {
            let risk = "can disturb the cluster, and join it while clients need no credentials";
            open.push(format!("whoever can connect to {} {risk}", place(address)));
        }
    }
    if !open.is_empty() {
        let risks = open.join(", and ");
        let lack =
            if config.peer_tls_options.is_self_signed { "no verified TLS" } else { "no TLS" };
        warn!("{lack}: {risks} (docs/security.md)");
    }
}
