//! Parses the subject alternative names of a certificate, and matches hosts against them.

use std::net::IpAddr;

use super::der::{self, Element};
use super::x509::{self, Extension, X509Certificate};

/// A subject alternative name, of one of the types that Go supports.
#[derive(Clone, Copy, Debug)]
pub(super) enum Name<'a> {
    Mail(&'a [u8]),
    Dns(&'a [u8]),
    Uri(&'a [u8]),
    Ip(&'a [u8]),
}

impl<'a> Name<'a> {
    /// Parses a `GeneralName`. `None` if its type is not supported.
    pub(super) fn new(element: Element<'a>) -> Option<Self> {
        match element.whole.first()? {
            0x81 => Some(Self::Mail(element.content)),
            0x82 => Some(Self::Dns(element.content)),
            0x86 => Some(Self::Uri(element.content)),
            0x87 => Some(Self::Ip(element.content)),
            _ => None,
        }
    }
}

/// Returns the certificate's subject alternative names, or `None` if they are malformed.
pub(super) fn of<'a>(certificate: &X509Certificate<'a>) -> Option<Vec<Name<'a>>> {
    let mut names = Vec::new();
    for extension in x509::extensions(certificate, Extension::AlternativeNames) {
        names.extend(der::fields(extension.value)?.into_iter().filter_map(Name::new));
    }
    Some(names)
}

/// Whether `certificate` names a host or an IP address. Also true if its names are malformed.
pub(crate) fn has_host(certificate: &X509Certificate<'_>) -> bool {
    of(certificate)
        .is_none_or(|all| all.iter().any(|name| matches!(name, Name::Dns(_) | Name::Ip(_))))
}

/// Whether `certificate` is valid for `host`, a name or an IP address.
pub(crate) fn is_valid_for(certificate: &X509Certificate<'_>, host: &str) -> bool {
    of(certificate).is_some_and(|all| all.into_iter().any(|name| matches_host(name, host)))
}

/// Whether `name` matches `host`. A wildcard matches exactly one label. As in Go, and unlike in
/// `webpki`, the domain after the wildcard may be a single label: the pods behind a headless
/// service `etcd` share `*.etcd`.
fn matches_host(name: Name<'_>, host: &str) -> bool {
    match (name, host.parse()) {
        (Name::Ip(bytes), Ok(IpAddr::V4(ip))) => bytes == ip.octets(),
        (Name::Ip(bytes), Ok(IpAddr::V6(ip))) => bytes == ip.octets(),
        (Name::Dns(pattern), Err(_)) => {
            let host = host.strip_suffix('.').unwrap_or(host);
            let (pattern, compared) = match pattern.strip_prefix(b"*.") {
                Some(domain) => (domain, host.split_once('.').map_or("", |(_, domain)| domain)),
                None => (pattern, host),
            };
            host.split('.').all(|label| !label.is_empty())
                && !compared.is_empty()
                && pattern.eq_ignore_ascii_case(compared.as_bytes())
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_wildcard_matches_exactly_one_dns_label() {
        for (pattern, host, is_match) in [
            ("*.etcd", "n1.etcd", true),
            ("*.ETCD", "n1.etcd.", true),
            ("*.etcd.svc", "n1.etcd.svc", true),
            ("n1.etcd", "N1.etcd", true),
            ("*.etcd", "etcd", false),
            ("*.etcd", ".etcd", false),
            ("*.etcd", "a.n1.etcd", false),
            ("*.etcd", "n1.etcd.svc", false),
            ("n*.etcd", "n1.etcd", false),
            ("n1.*", "n1.etcd", false),
            ("*", "etcd", false),
            ("*.", "etcd", false),
            ("*.0.0.1", "127.0.0.1", false),
            ("127.0.0.1", "127.0.0.1", false),
        ] {
            let name = Name::Dns(pattern.as_bytes());
            assert_eq!(matches_host(name, host), is_match, "{pattern} {host}");
        }
    }
}
