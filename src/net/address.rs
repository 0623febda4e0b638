//! The syntax of `host:port` addresses.
//!
//! The host is a name, an IPv4 address, or an IPv6 address in brackets. Names are resolved at each
//! dial, not here, since a restarted container can have another address.
//!
//! The Raft log stores addresses as plain text, because `raft` does not depend on this module. An
//! address is validated when it arrives in a request.

use std::fmt;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

/// The maximum length of a DNS name.
const NAME_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;

/// An address to dial, as it was written.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostPort(String);

/// Why a text is not a valid [`HostPort`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotHostPort {
    /// The text exceeds [`HostPort::BYTES_MAX`].
    #[error("exceeds {} bytes", HostPort::BYTES_MAX)]
    TooLong,
    /// The text has no colon.
    #[error("has no port: expected host:port")]
    WithoutPort,
    /// The part after the colon is not a port.
    #[error("has no port in the valid range of 1 to 65535")]
    Port,
    /// The part before the colon is not a host.
    #[error("has an invalid host: expected a name or an IP address")]
    Host,
}

impl HostPort {
    /// The longest address, in bytes.
    pub(crate) const BYTES_MAX: usize = 260;

    /// The address as it was written.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The host part. An IPv6 address keeps its brackets.
    pub fn host(&self) -> &str {
        let (host, _) = self.0.rsplit_once(':').expect("a parsed address has a colon");
        host
    }

    /// The port.
    pub fn port(&self) -> u16 {
        self.0[self.host().len() + 1..].parse().expect("a parsed address has a valid port")
    }

    /// Returns the address with its port replaced. `port` may be 0, for a listener whose port the
    /// system has yet to choose.
    pub(crate) fn with_port(&self, port: u16) -> Self {
        Self(format!("{}:{port}", self.host()))
    }
}

impl FromStr for HostPort {
    type Err = NotHostPort;

    fn from_str(text: &str) -> Result<Self, NotHostPort> {
        if text.len() > Self::BYTES_MAX {
            return Err(NotHostPort::TooLong);
        }
        let (host, port) = text.rsplit_once(':').ok_or(NotHostPort::WithoutPort)?;
        let digits = port.bytes().all(|byte| byte.is_ascii_digit());
        if !digits || port.parse::<u16>().unwrap_or(0) == 0 {
            return Err(NotHostPort::Port);
        }
        let host = without_needless_brackets(host);
        if is_host(host) { Ok(Self(format!("{host}:{port}"))) } else { Err(NotHostPort::Host) }
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl PartialEq<HostPort> for String {
    fn eq(&self, other: &HostPort) -> bool {
        *self == other.0
    }
}

/// Removes the brackets around an IPv4 address. Some configuration templates put every address in
/// brackets, and Go programs have accepted that form.
pub(crate) fn without_needless_brackets(host: &str) -> &str {
    let inside = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    inside.filter(|inside| inside.parse::<Ipv4Addr>().is_ok()).unwrap_or(host)
}

/// Whether `host` is a DNS name or an IP address that can be dialled. A name consists of letters,
/// digits, `-`, `_` and `.`. Its labels must not be empty, but it may end with a dot.
pub(crate) fn is_host(host: &str) -> bool {
    if let Some(ip) = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        return ip.parse::<Ipv6Addr>().is_ok_and(|ip| !ip.is_unspecified());
    }
    // A host of only digits and dots must be a valid IPv4 address. Otherwise a mistyped address
    // would be looked up as a name at every dial.
    if host.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        return host.parse::<Ipv4Addr>().is_ok_and(|ip| !ip.is_unspecified());
    }
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let is_label =
        |label: &str| (1..=LABEL_BYTES_MAX).contains(&label.len()) && label.bytes().all(plain);
    let name = host.strip_suffix('.').unwrap_or(host);
    name.len() <= NAME_BYTES_MAX && name.split('.').all(is_label)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_parses_only_with_a_valid_host_and_port() {
        for good in ["node1:5001", "127.0.0.1:1", "[::1]:65535", "a.b-c.d_e:80", "rooted.:80"] {
            let parsed: HostPort = good.parse().unwrap_or_else(|why| panic!("{good:?} {why}"));
            assert_eq!(parsed.to_string(), good);
            assert_eq!(format!("{}:", parsed.host()), good[..=good.rfind(':').expect("a port")]);
        }
        assert_eq!("[10.0.0.1]:1".parse::<HostPort>(), "10.0.0.1:1".parse());
        let long = format!("{}:1", "a".repeat(300));
        for (bad, why) in [
            ("", NotHostPort::WithoutPort),
            ("node1", NotHostPort::WithoutPort),
            ("node1:", NotHostPort::Port),
            ("node1:0", NotHostPort::Port),
            ("node1:65536", NotHostPort::Port),
            ("node1:+1", NotHostPort::Port),
            ("[::1]", NotHostPort::Port),
            (":5001", NotHostPort::Host),
            ("no de:1", NotHostPort::Host),
            ("::1:5001", NotHostPort::Host),
            ("[nonsense]:1", NotHostPort::Host),
            ("a..b:1", NotHostPort::Host),
            ("http://a:1", NotHostPort::Host),
            ("1.2.3.400:1", NotHostPort::Host),
            ("0.0.0.0:1", NotHostPort::Host),
            (long.as_str(), NotHostPort::TooLong),
        ] {
            assert_eq!(bad.parse::<HostPort>(), Err(why), "{bad:?}");
        }
    }
}
