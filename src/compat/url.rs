//! The URLs in etcd's flags.

use std::fmt;
use std::net::IpAddr;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Url {
    pub(super) is_https: bool,
    /// An IPv6 address is in brackets. Empty stands for all interfaces.
    host: String,
    pub(super) port: u16,
}

impl Url {
    pub(super) fn http(host: &str, port: u16) -> Self {
        Self { is_https: false, host: host.to_owned(), port }
    }

    /// The error says what was expected.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if text.starts_with("unix:") || text.starts_with("unixs:") {
            return Err("http or https URLs: unix sockets are not supported".to_owned());
        }
        let parse = || {
            let (scheme, rest) = text.split_once("://")?;
            let is_https = scheme.eq_ignore_ascii_case("https");
            let (host, port) = rest.strip_suffix('/').unwrap_or(rest).rsplit_once(':')?;
            let url = Self { is_https, host: host.to_owned(), port: port.parse().ok()? };
            (is_https || scheme.eq_ignore_ascii_case("http")).then_some(url)
        };
        parse().ok_or_else(|| format!("URLs such as http://10.0.0.1:2379; {text:?} is invalid"))
    }

    /// Without duplicates, as in etcd.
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

    /// etcd lets a member advertise `0.0.0.0`. Dialling that reaches the loopback interface.
    pub(super) fn dialable(self) -> Self {
        let is_unspecified =
            self.host.is_empty() || self.ip().is_some_and(|ip| ip.is_unspecified());
        if is_unspecified { Self { host: "127.0.0.1".to_owned(), ..self } } else { self }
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

pub(super) fn join<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(",")
}
