//! The URLs in etcd's flags.

use std::fmt;
use std::net::IpAddr;

use crate::net::address::without_needless_brackets;

/// etcd's default peer port.
const PEER_PORT: u16 = 2380;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Url {
    pub(super) is_https: bool,
    /// The host, in brackets if it is an IPv6 address. An empty host means all interfaces.
    host: String,
    pub(super) port: u16,
}

impl Url {
    pub(super) fn http(host: &str, port: u16) -> Self {
        Self { is_https: false, host: host.to_owned(), port }
    }

    /// Parses an http or https URL. The error describes the expected format.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if is_socket(text) {
            return Err("http or https URLs: unix sockets work only for clients".to_owned());
        }
        let parse = || {
            let (scheme, rest) = text.split_once("://")?;
            let is_https = scheme.eq_ignore_ascii_case("https");
            let (host, port) = rest.strip_suffix('/').unwrap_or(rest).rsplit_once(':')?;
            let host = without_needless_brackets(host).to_owned();
            let url = Self { is_https, host, port: port.parse().ok()? };
            (is_https || scheme.eq_ignore_ascii_case("http")).then_some(url)
        };
        parse().ok_or_else(|| format!("URLs such as http://10.0.0.1:2379; {text:?} is invalid"))
    }

    /// Parses a comma-separated list of URLs, and drops duplicates as etcd does.
    pub(super) fn parse_list(text: &str) -> Result<Vec<Self>, String> {
        let mut urls = Vec::new();
        for item in text.strip_suffix(',').unwrap_or(text).split(',') {
            let url = Self::parse(item)?;
            if !urls.contains(&url) {
                urls.push(url);
            }
        }
        Ok(urls)
    }

    /// Like `parse_list`, but returns Unix socket URLs unparsed in a separate list.
    pub(super) fn parse_with_sockets(text: &str) -> Result<(Vec<Self>, Vec<String>), String> {
        let items = text.strip_suffix(',').unwrap_or(text).split(',').map(str::trim);
        let (mut sockets, others): (Vec<&str>, Vec<&str>) = items.partition(|item| is_socket(item));
        sockets.sort_unstable();
        sockets.dedup();
        let urls =
            if others.is_empty() { Vec::new() } else { Self::parse_list(&others.join(","))? };
        Ok((urls, sockets.into_iter().map(str::to_owned).collect()))
    }

    /// Converts an advertised URL to one that can be dialled.
    ///
    /// The host `0.0.0.0`, which etcd lets a member advertise, becomes the loopback address. Port 0
    /// becomes the default port: no peer dials such a member, but the log needs a valid address.
    pub(super) fn dialable(self) -> Self {
        let is_unspecified =
            self.host.is_empty() || self.ip().is_some_and(|ip| ip.is_unspecified());
        let host = if is_unspecified { "127.0.0.1".to_owned() } else { self.host };
        Self { host, port: if self.port == 0 { PEER_PORT } else { self.port }, ..self }
    }

    pub(super) fn is_loopback(&self) -> bool {
        self.host.eq_ignore_ascii_case("localhost") || self.ip().is_some_and(|ip| ip.is_loopback())
    }

    pub(super) fn has_host_of(&self, other: &Self) -> bool {
        self.host == other.host
    }

    fn ip(&self) -> Option<IpAddr> {
        self.host.trim_matches(['[', ']']).parse().ok()
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.is_https { "https" } else { "http" };
        write!(f, "{scheme}://{}:{}", self.host, self.port)
    }
}

pub(super) fn is_socket(url: &str) -> bool {
    url.starts_with("unix:") || url.starts_with("unixs:")
}

pub(super) fn join<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(",")
}
