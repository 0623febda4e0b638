//! The configuration: environment variables, and nothing else. [`launcher`](crate::etcd::launcher)
//! translates etcd's flags to them.
//!
//! A node does not start with a wrong configuration. All errors are reported at once, each in one
//! line with the variable, its value and what was expected. An unknown variable is an error too,
//! since otherwise a misspelt name would be ignored silently.
//!
//! figment layers the environment over the defaults of [`VARIABLES`]. Both contain raw strings,
//! which the functions in [`value`] parse. figment's own environment provider would guess types (it
//! read a cluster token of `00123` as a number) and stop at the first error.
//!
//! This module deliberately reads no flags or configuration files, and resolves no host names. If a
//! variable names a file, the module that reads the file reports its errors.

mod addresses;
mod archive;
mod auth;
mod backups;
mod cgroup;
mod check;
mod clients;
mod environment;
mod fault;
pub(crate) mod member_name;
mod memory;
mod names;
mod node;
mod paths;
mod pod;
mod recovery;
mod role;
mod security;
mod traces;
mod usage;
mod value;
mod variables;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::num::NonZeroU64;

use figment::Figment;
use figment::providers::Serialized;

use crate::net::address::HostPort;

use environment::Environment;

pub(crate) use addresses::Endpoint;
pub(crate) use auth::{AuditLog, Authentication, RootPassword, TokenKind};
pub(crate) use backups::Backups;
pub(crate) use clients::ClientLimits;
pub use fault::{Fault, Faults};
pub(crate) use memory::MemoryLimit;
pub use node::Config;
pub(crate) use recovery::{BootstrapPolicy, ForceNewCluster, LastMember};
pub(crate) use traces::Traces;
pub(crate) use usage::USAGE;
pub(crate) use value::{AutoCompaction, LogFormat};
#[doc(hidden)]
pub use variables::VARIABLES;
pub(crate) use variables::Variable;

pub(crate) use addresses::Sockets;
#[cfg(feature = "archive")]
pub(crate) use archive::Cloud;
pub(crate) use archive::{ArchiveAccess, ArchiveUrl, ArchivedState, Archiving, ForeignVariables};
pub(crate) use auth::{ROOT_PASSWORD, ROOT_PASSWORD_FILE, go_duration};
pub(crate) use cgroup::SocketMemory;
pub(crate) use names::{injected_for_a_service, nearest};
pub(crate) use node::LogOutput;
pub(crate) use paths::refuse_url;
pub(crate) use pod::{Pod, PodAddress};
pub(crate) use usage::{USUAL, reference};
pub(crate) use value::{parse_duration, switch};

/// The prefix of every variable's name.
pub(crate) const PREFIX: &str = "RAFT_";

/// An initial member of the cluster.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Peer {
    /// The member's id.
    pub id: NonZeroU64,
    /// The peer address at which this node reaches the member.
    pub addr: HostPort,
}

impl Config {
    /// The configuration in `pairs`, under the memory limit of this process's cgroup.
    pub(crate) fn for_this_process(
        pairs: impl Iterator<Item = (OsString, OsString)>,
    ) -> Result<Self, Faults> {
        let memory_limit = cgroup::memory_limit(|path| std::fs::read_to_string(path).ok());
        Self::read(pairs, memory_limit)
    }

    fn read(
        pairs: impl Iterator<Item = (OsString, OsString)>,
        cgroup_limit: Option<u64>,
    ) -> Result<Self, Faults> {
        let mut reader = Reader::new(Environment::collect(pairs));
        let read = check::read(&mut reader, cgroup_limit);
        if reader.faults.is_empty() {
            Ok(read.expect("a value is missing only if a fault was recorded"))
        } else {
            Err(Faults::new(reader.faults))
        }
    }
}

/// Derives a member's id from its name, for members that are configured only by name, as in etcd.
///
/// Data directories store the result, so this function must never change. The id has 48 bits, so
/// that a JSON number holds it exactly.
pub(crate) fn member_id(name: &str) -> NonZeroU64 {
    let mut hash = Fnv1a::new();
    hash.write(b"raft-node member 1");
    hash.write(name.as_bytes());
    NonZeroU64::new(hash.finish() >> 16).unwrap_or(NonZeroU64::MIN)
}

/// The address at which this machine reaches its own listener. A wildcard address such as `0.0.0.0`
/// becomes loopback.
pub(crate) fn reachable(listen: SocketAddr) -> HostPort {
    let ip = match listen.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
        IpAddr::V6(ip) if ip.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
        ip => ip,
    };
    // Drop any IPv6 zone (`%2`): a listen address may have one, but a `HostPort` may not.
    let address = SocketAddr::new(ip, 1).to_string().parse::<HostPort>();
    address.expect("an IP address and a port").with_port(listen.port())
}

/// The 64-bit FNV-1a hash, with murmur3's finaliser. Unlike the standard library's hasher, it is
/// stable across releases.
struct Fnv1a(u64);

impl Fnv1a {
    const fn new() -> Self {
        Self(0xcbf2_9ce4_8422_2325)
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }

    fn finish(&self) -> u64 {
        let mut hash = self.0;
        hash = (hash ^ (hash >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
        hash = (hash ^ (hash >> 33)).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
        hash ^ (hash >> 33)
    }
}

/// Reads one variable at a time and collects the faults.
struct Reader {
    /// The effective value of each variable: as set, or else its fixed default.
    values: BTreeMap<String, String>,
    set: BTreeMap<&'static str, String>,
    faults: Vec<Fault>,
    warnings: Vec<String>,
    has_notify_socket: bool,
}

impl Reader {
    fn new(environment: Environment) -> Self {
        let Environment { set, faults, warnings, has_notify_socket } = environment;
        // The defaults are written as a user would write them, and are read by the same code.
        let defaults =
            VARIABLES.iter().filter_map(|variable| Some((variable.name, variable.fixed?)));
        let layers = defaults.fold(Figment::new(), Figment::merge).merge(Serialized::globals(&set));
        let values = layers.extract().expect("strings");
        Self { values, set, faults, warnings, has_notify_socket }
    }

    /// Parses the variable `name` with `parse`, whose error says what was expected. Returns `None`
    /// if the variable has no value or an invalid one. An invalid value is recorded as a fault.
    fn get<T>(
        &mut self,
        name: &'static str,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Option<T> {
        let raw = self.raw(name)?;
        match parse(&raw) {
            Ok(value) => Some(value),
            Err(expected) => {
                self.fault(name, expected);
                None
            }
        }
    }

    /// The value of `name`, or else its fixed default.
    fn raw(&self, name: &str) -> Option<String> {
        self.values.get(name).cloned()
    }

    fn is_set(&self, name: &str) -> bool {
        self.set.contains_key(name)
    }

    /// Whether an address in `name` is a URL with this scheme.
    fn has_scheme(&self, name: &str, scheme: &str) -> bool {
        let start = format!("{scheme}://");
        self.set.get(name).is_some_and(|raw| raw.to_ascii_lowercase().contains(&start))
    }

    /// Records a fault: the value of `name` is not what was `expected`.
    fn fault(&mut self, name: &str, expected: impl Into<String>) {
        let raw = self.raw(name).unwrap_or_default();
        let fault = Fault::new(name, &raw, expected);
        self.faults.push(if self.is_set(name) { fault } else { fault.of_default() });
    }
}

#[cfg(test)]
mod tests;
