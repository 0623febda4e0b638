//! Variables for the addresses to listen at, and for those that are advertised to clients.
//!
//! An address without a scheme has TLS if its port has a certificate. A scheme must not promise
//! TLS to a port without one, and a certificate must not go unused. Only clients may be served in
//! plain text beside TLS.

use std::net::SocketAddr;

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
pub struct Endpoint<A> {
    /// The address.
    pub address: A,
    /// Whether it has the TLS of the client port.
    pub tls: bool,
}

pub(super) struct Listen {
    pub(super) peers: SocketAddr,
    /// It has TLS if the client port has a certificate.
    pub(super) clients: SocketAddr,
    pub(super) more_clients: Vec<Endpoint<SocketAddr>>,
    pub(super) metrics: Vec<Endpoint<SocketAddr>>,
}

pub(super) fn listen(reader: &mut Reader) -> Option<Listen> {
    check_peer_schemes(reader);
    let has_tls = security::CLIENTS.is_on(reader);
    let peers = reader.get(PEER_LISTEN, value::listen);
    let metrics = endpoints(reader, METRICS_LISTEN, false, value::listen).unwrap_or_default();
    let mut more_clients = endpoints(reader, CLIENT_LISTEN, has_tls, value::listen)?;
    let Some(clients) = take_first(&mut more_clients, has_tls) else {
        let cert = security::CLIENTS.cert;
        reader.fault(CLIENT_LISTEN, format!("https:// or no scheme: {cert} turns TLS on"));
        return None;
    };
    let listen = Listen { peers: peers?, clients, more_clients, metrics };
    check_overlaps(reader, &listen);
    Some(listen)
}

fn check_overlaps(reader: &mut Reader, listen: &Listen) {
    let mut all = vec![(PEER_LISTEN, listen.peers), (CLIENT_LISTEN, listen.clients)];
    all.extend(listen.more_clients.iter().map(|one| (CLIENT_LISTEN, one.address)));
    all.extend(listen.metrics.iter().map(|one| (METRICS_LISTEN, one.address)));
    for (position, (name, addr)) in all.iter().enumerate() {
        let overlaps = |(_, other): &&(&str, SocketAddr)| {
            let is_any = addr.ip().is_unspecified() || other.ip().is_unspecified();
            addr.port() == other.port() && (is_any || addr.ip() == other.ip())
        };
        if let Some((earlier, other)) = all[..position].iter().find(overlaps) {
            reader.fault(name, format!("another port than {earlier}={other}"));
        }
    }
}

/// The addresses for clients, as far as they are set.
pub(super) fn advertised(reader: &mut Reader) -> Vec<Endpoint<HostPort>> {
    let has_tls = security::CLIENTS.is_on(reader);
    endpoints(reader, CLIENT_ADVERTISE, has_tls, value::advertise).unwrap_or_default()
}

/// The address that belongs to `listen.clients`, and the other `advertised` ones.
pub(super) fn with_default(
    reader: &mut Reader,
    mut advertised: Vec<Endpoint<HostPort>>,
    listen: &Listen,
    peer_advertise: &HostPort,
) -> (HostPort, Vec<Endpoint<HostPort>>) {
    let has_tls = security::CLIENTS.is_on(reader);
    let serves_plain = !has_tls || listen.more_clients.iter().any(|one| !one.tls);
    if !serves_plain && advertised.iter().any(|one| !one.tls) {
        let expected = format!("https:// or no scheme: {CLIENT_LISTEN} has only TLS");
        reader.fault(CLIENT_ADVERTISE, expected);
    }
    let first = take_first(&mut advertised, has_tls)
        .unwrap_or_else(|| client_address(listen.clients, peer_advertise));
    if published(&first, &advertised, has_tls).len() > PUBLISHED_BYTES_MAX {
        reader.fault(CLIENT_ADVERTISE, format!("at most {PUBLISHED_BYTES_MAX} bytes"));
    }
    (first, advertised)
}

/// The list in the log. An address has a scheme only if it is plain beside TLS.
pub(super) fn published(first: &HostPort, more: &[Endpoint<HostPort>], has_tls: bool) -> String {
    let more = more.iter().map(|Endpoint { address, tls }| {
        let scheme = if *tls == has_tls { "" } else { "http://" };
        format!("{scheme}{address}")
    });
    [first.to_string()].into_iter().chain(more).collect::<Vec<_>>().join(",")
}

/// Clients cannot dial `0.0.0.0`, so they get the host that the peers dial.
fn client_address(client_listen: SocketAddr, peer_advertise: &HostPort) -> HostPort {
    if !client_listen.ip().is_unspecified() {
        return reachable(client_listen);
    }
    let address = format!("{}:{}", peer_advertise.host(), client_listen.port());
    address.parse().expect("a host and a port")
}

/// The list in `name`. `tls` is the default for an item without a scheme.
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
    reader.get(name, |raw| value::items(raw).map(endpoint).collect())
}

fn take_first<A>(endpoints: &mut Vec<Endpoint<A>>, tls: bool) -> Option<A> {
    let position = endpoints.iter().position(|endpoint| endpoint.tls == tls)?;
    Some(endpoints.remove(position).address)
}

fn without_certificate(variable: &str) -> String {
    format!("{variable} beside it: https:// alone does not turn TLS on")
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
