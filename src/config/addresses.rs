//! Variables for the addresses to listen at, and for those that are advertised to clients.
//!
//! An address without a scheme uses TLS if its port has a certificate. `https://` without a
//! certificate is an error, and so is a certificate that no address uses. Only the client port may
//! mix plain and TLS addresses.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use crate::net::address::HostPort;

use super::{Reader, reachable, security, value};

const PEER_LISTEN: &str = "RAFT_PEER_LISTEN";
const CLIENT_LISTEN: &str = "RAFT_CLIENT_LISTEN";
const CLIENT_ADVERTISE: &str = "RAFT_CLIENT_ADVERTISE";
const METRICS_LISTEN: &str = "RAFT_METRICS_LISTEN";

/// Maximum length of a member's client addresses in the log.
const PUBLISHED_BYTES_MAX: usize = 512;

/// An address, and how it is served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint<A> {
    /// The address.
    pub(crate) address: A,
    /// Whether the address is served with TLS, using the client port's certificate.
    pub(crate) tls: bool,
}

impl Endpoint<PathBuf> {
    pub(super) fn url(&self) -> String {
        format!("{}://{}", if self.tls { "unixs" } else { "unix" }, self.address.display())
    }
}

/// The Unix sockets of the client port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sockets {
    pub(crate) listen: Vec<Endpoint<PathBuf>>,
    pub(super) advertised: Vec<Endpoint<PathBuf>>,
    /// False if clients are served only on Unix sockets. `client_listen` is then an unused
    /// placeholder with port 0.
    pub(crate) is_tcp_served: bool,
    pub(super) is_tcp_advertised: bool,
}

pub(super) struct Listen {
    pub(super) peers: SocketAddr,
    pub(super) more_peers: Vec<SocketAddr>,
    pub(super) clients: SocketAddr,
    /// Whether `clients` uses TLS. If false, none of the TCP client addresses uses TLS.
    pub(super) has_tls: bool,
    pub(super) sockets: Sockets,
    pub(super) more_clients: Vec<Endpoint<SocketAddr>>,
    pub(super) metrics: Vec<Endpoint<SocketAddr>>,
}

pub(super) fn listen(reader: &mut Reader) -> Option<Listen> {
    check_peer_schemes(reader);
    let has_certificate = security::CLIENTS.is_on(reader);
    let peers: Option<Vec<SocketAddr>> =
        reader.get(PEER_LISTEN, |raw| value::items(raw).map(value::listen).collect());
    let metrics = endpoints(reader, METRICS_LISTEN, false, value::listen).unwrap_or_default();
    let mut more_clients = endpoints(reader, CLIENT_LISTEN, has_certificate, value::listen)?;
    let sockets = sockets(reader, !more_clients.is_empty())?;
    let has_tls = more_clients.iter().any(|endpoint| endpoint.tls);
    let others = metrics
        .iter()
        .map(|endpoint| endpoint.tls)
        .chain(sockets.listen.iter().map(|endpoint| endpoint.tls));
    if has_certificate && !others.chain([has_tls]).any(|tls| tls) {
        let cert = security::CLIENTS.cert;
        reader.fault(CLIENT_LISTEN, format!("https:// or no scheme: {cert} turns TLS on"));
        return None;
    }
    let clients = take_first(&mut more_clients, has_tls).unwrap_or((Ipv4Addr::LOCALHOST, 0).into());
    let mut more_peers = peers?;
    let peers = more_peers.remove(0);
    let listen = Listen { peers, more_peers, clients, has_tls, sockets, more_clients, metrics };
    check_overlaps(reader, &listen);
    Some(listen)
}

fn check_overlaps(reader: &mut Reader, listen: &Listen) {
    let mut all = vec![(PEER_LISTEN, listen.peers, None)];
    all.extend(listen.more_peers.iter().map(|address| (PEER_LISTEN, *address, None)));
    all.push((CLIENT_LISTEN, listen.clients, Some(listen.has_tls)));
    all.extend(
        listen
            .more_clients
            .iter()
            .map(|endpoint| (CLIENT_LISTEN, endpoint.address, Some(endpoint.tls))),
    );
    all.extend(listen.metrics.iter().map(|endpoint| (METRICS_LISTEN, endpoint.address, None)));
    for (position, (name, addr, tls)) in all.iter().enumerate() {
        let overlaps = |(_, other, other_tls): &&(&str, SocketAddr, Option<bool>)| {
            let is_any = addr.ip().is_unspecified() || other.ip().is_unspecified();
            // A client address may be listed both with and without TLS: one socket serves both.
            let is_shared = addr == other && tls.zip(*other_tls).is_some_and(|(a, b)| a != b);
            let is_same_port = addr.port() == other.port() && addr.port() != 0;
            is_same_port && (is_any || addr.ip() == other.ip()) && !is_shared
        };
        if let Some((earlier, other, _)) = all[..position].iter().find(overlaps) {
            reader.fault(name, format!("another port than {earlier}={other}"));
        }
    }
}

/// The `unix://` and `unixs://` items among the addresses for clients.
fn sockets(reader: &mut Reader, is_tcp_served: bool) -> Option<Sockets> {
    let has_certificate = security::CLIENTS.is_on(reader);
    let check = |(path, tls): (&str, bool)| {
        if tls && !has_certificate {
            return Err(format!("{} to be set for unixs://", security::CLIENTS.cert));
        }
        if path.is_empty() || !path.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err("a path in ASCII without blanks, such as unix:///run/etcd.sock".to_owned());
        }
        Ok(Endpoint { address: PathBuf::from(path), tls })
    };
    let parse = |raw: &str| -> Result<Vec<_>, String> {
        value::items(raw).filter_map(socket).map(check).collect()
    };
    let listen = reader.get(CLIENT_LISTEN, parse);
    let (advertised, is_tcp_advertised) = match reader.raw(CLIENT_ADVERTISE) {
        Some(raw) => {
            let has_tcp = value::items(&raw).any(|item| socket(item).is_none());
            (reader.get(CLIENT_ADVERTISE, parse), has_tcp)
        }
        None if is_tcp_served => (Some(Vec::new()), true),
        None => (listen.clone(), false),
    };
    Some(Sockets { listen: listen?, advertised: advertised?, is_tcp_served, is_tcp_advertised })
}

/// The path in the URL of a Unix socket, and whether it has TLS.
fn socket(item: &str) -> Option<(&str, bool)> {
    match item.split_once("://")? {
        ("unix", path) => Some((path, false)),
        ("unixs", path) => Some((path, true)),
        _ => None,
    }
}

/// The TCP addresses in `RAFT_CLIENT_ADVERTISE`. Empty if the variable is unset or invalid.
pub(super) fn advertised(reader: &mut Reader, listen: Option<&Listen>) -> Vec<Endpoint<HostPort>> {
    let has_tls = listen.is_some_and(|listen| listen.has_tls);
    endpoints(reader, CLIENT_ADVERTISE, has_tls, value::advertise).unwrap_or_default()
}

/// Validates the `advertised` addresses, and splits them into the main address and the rest. The
/// main address defaults to the address of `listen.clients`.
pub(super) fn with_default(
    reader: &mut Reader,
    mut advertised: Vec<Endpoint<HostPort>>,
    listen: &Listen,
    peer_advertise: &HostPort,
) -> (HostPort, Vec<Endpoint<HostPort>>) {
    let has_tls = listen.has_tls;
    let serves_plain = !has_tls || listen.more_clients.iter().any(|endpoint| !endpoint.tls);
    if !serves_plain && advertised.iter().any(|endpoint| !endpoint.tls) {
        let expected = format!("https:// or no scheme: {CLIENT_LISTEN} has only TLS");
        reader.fault(CLIENT_ADVERTISE, expected);
    }
    if !has_tls && advertised.iter().any(|endpoint| endpoint.tls) {
        let expected = format!("http:// or no scheme: {CLIENT_LISTEN} has no https:// address");
        reader.fault(CLIENT_ADVERTISE, expected);
    }
    let first = take_first(&mut advertised, has_tls)
        .unwrap_or_else(|| client_address(listen.clients, peer_advertise));
    let sockets: usize =
        listen.sockets.advertised.iter().map(|endpoint| endpoint.url().len() + 1).sum();
    if published(&first, &advertised, has_tls).len() + sockets > PUBLISHED_BYTES_MAX {
        reader.fault(CLIENT_ADVERTISE, format!("at most {PUBLISHED_BYTES_MAX} bytes"));
    }
    (first, advertised)
}

/// Formats the client addresses as the Raft log stores them, normally without a scheme. If the
/// member serves both TLS and plain addresses, the plain ones get the prefix `http://`.
pub(super) fn published(first: &HostPort, more: &[Endpoint<HostPort>], has_tls: bool) -> String {
    let more = more.iter().map(|Endpoint { address, tls }| {
        let scheme = if *tls == has_tls { "" } else { "http://" };
        format!("{scheme}{address}")
    });
    [first.to_string()].into_iter().chain(more).collect::<Vec<_>>().join(",")
}

/// The default address to advertise to clients. Clients cannot dial `0.0.0.0`, so the host of the
/// peer address replaces it.
fn client_address(client_listen: SocketAddr, peer_advertise: &HostPort) -> HostPort {
    if !client_listen.ip().is_unspecified() {
        return reachable(client_listen);
    }
    peer_advertise.with_port(client_listen.port())
}

/// The TCP addresses in `name`. `tls` is the default for an item without a scheme.
fn endpoints<A>(
    reader: &mut Reader,
    name: &'static str,
    tls: bool,
    parse: fn(&str) -> Result<A, String>,
) -> Option<Vec<Endpoint<A>>> {
    let has_certificate = security::CLIENTS.is_on(reader);
    let endpoint = |item: &str| {
        let scheme = item.split_once("://").map(|(scheme, _)| scheme);
        let tls = scheme.map_or(tls, |scheme| scheme.eq_ignore_ascii_case("https"));
        if tls && !has_certificate {
            return Err(without_certificate(security::CLIENTS.cert));
        }
        Ok(Endpoint { address: parse(item)?, tls })
    };
    let is_tcp = |item: &&str| name == METRICS_LISTEN || socket(item).is_none();
    reader.get(name, |raw| value::items(raw).filter(is_tcp).map(endpoint).collect())
}

fn take_first<A>(endpoints: &mut Vec<Endpoint<A>>, tls: bool) -> Option<A> {
    let position = endpoints.iter().position(|endpoint| endpoint.tls == tls)?;
    Some(endpoints.remove(position).address)
}

fn without_certificate(variable: &str) -> String {
    format!("{variable} to be set too: https:// alone does not turn TLS on")
}

fn check_peer_schemes(reader: &mut Reader) {
    let cert = security::PEERS.cert;
    let (wrong, expected) = if security::PEERS.is_on(reader) {
        ("http", format!("https:// or no scheme: {cert} turns TLS on"))
    } else {
        ("https", without_certificate(cert))
    };
    for name in
        [PEER_LISTEN, "RAFT_PEER_ADVERTISE", "RAFT_PEERS", "RAFT_JOIN", "RAFT_PEER_OVERRIDES"]
    {
        if reader.has_scheme(name, wrong) {
            reader.fault(name, &expected);
        }
    }
}
