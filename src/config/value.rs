//! Parses the string of a variable: one function for each type, whose error says what it expected.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU64;
use std::ops::RangeInclusive;
use std::time::Duration;

use tracing_subscriber::filter::{LevelFilter, Targets};

use crate::address::{HostPort, is_host};
use crate::tls::{ClientAuth, MinVersion};

use super::Peer;

/// More voters than this make every write slower and no cluster safer.
const FIRST_MEMBERS_MAX: usize = 15;
const NAME_CHARS_MAX: usize = 64;
const TOKEN_CHARS_MAX: usize = 128;

const COMPACTION_PERIOD_MIN: Duration = Duration::from_secs(1);
const COMPACTION_PERIOD_MAX: Duration = Duration::from_hours(10 * 365 * 24);

const UNITS: [(&str, u64); 4] =
    [("KiB", 1 << 10), ("MiB", 1 << 20), ("GiB", 1 << 30), ("TiB", 1 << 40)];

/// How a log line is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// For people.
    Text,
    /// One JSON object a line, for machines.
    Json,
}

/// Which history the leader keeps; what is older is compacted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// All of it, until a client compacts it.
    Off,
    /// The history of this time.
    Period(Duration),
    /// So many revisions.
    Revisions(u64),
}

/// What the retention counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CompactionMode {
    Periodic,
    Revision,
}

pub(super) fn compaction_mode(raw: &str) -> Result<CompactionMode, String> {
    match raw {
        "periodic" => Ok(CompactionMode::Periodic),
        "revision" => Ok(CompactionMode::Revision),
        _ => Err("periodic or revision".to_owned()),
    }
}

pub(super) fn compaction_retention(
    mode: CompactionMode,
    raw: &str,
) -> Result<AutoCompaction, String> {
    match mode {
        _ if raw == "0" => Ok(AutoCompaction::Off),
        CompactionMode::Revision => digits(raw)
            .filter(|kept| *kept > 0)
            .map(AutoCompaction::Revisions)
            .ok_or_else(|| "a number of revisions, 0 for all".to_owned()),
        CompactionMode::Periodic => {
            let bounds = COMPACTION_PERIOD_MIN..=COMPACTION_PERIOD_MAX;
            let expected = "hours, or a time such as 90s, 30m or 1h30m, from 1s to 10 years; 0 for \
                            all of it";
            period(raw)
                .filter(|period| bounds.contains(period))
                .map(AutoCompaction::Period)
                .ok_or_else(|| expected.to_owned())
        }
    }
}

/// A time in hours, minutes and seconds (`1h30m`), or plain in hours.
pub(super) fn period(raw: &str) -> Option<Duration> {
    if let Some(hours) = digits(raw) {
        return hours.checked_mul(3600).map(Duration::from_secs);
    }
    let mut total_s: u64 = 0;
    let mut rest = raw;
    for (unit, unit_s) in [('h', 3600), ('m', 60), ('s', 1)] {
        let Some((number, behind)) = rest.split_once(unit) else { continue };
        total_s = total_s.checked_add(digits(number)?.checked_mul(unit_s)?)?;
        rest = behind;
    }
    rest.is_empty().then_some(Duration::from_secs(total_s))
}

pub(super) fn log_format(raw: &str) -> Result<LogFormat, String> {
    match raw {
        "text" => Ok(LogFormat::Text),
        "json" => Ok(LogFormat::Json),
        _ => Err("text or json".to_owned()),
    }
}

/// A tracing filter. A bare word must be a level: tracing would take a misspelt one for the name
/// of a module, and log nothing.
pub(super) fn log_filter(raw: &str) -> Result<String, String> {
    let expected = "a level (error, warn, info, debug, trace, off) or directives such as \
                    warn,raft_node::raft=debug";
    let directives: Vec<_> = raw.split(',').map(str::trim).filter(|one| !one.is_empty()).collect();
    if directives.is_empty() || raw.contains('[') {
        return Err(expected.to_owned());
    }
    for word in directives.iter().filter(|one| !one.contains('=')) {
        word.parse::<LevelFilter>().map_err(|_| format!("{expected}; {word:?} is no level"))?;
    }
    let filter = directives.join(",");
    filter.parse::<Targets>().map_err(|error| format!("{expected} ({error})"))?;
    Ok(filter)
}

/// Decimal digits and nothing else: no sign, no blanks.
fn digits(raw: &str) -> Option<u64> {
    let plain = !raw.is_empty() && raw.bytes().all(|byte| byte.is_ascii_digit());
    plain.then(|| raw.parse().ok()).flatten()
}

pub(super) fn node_id(raw: &str) -> Result<NonZeroU64, String> {
    digits(raw)
        .and_then(NonZeroU64::new)
        .ok_or_else(|| format!("a positive integer up to {}", u64::MAX))
}

pub(super) fn integer(range: RangeInclusive<u64>, unit: &str, raw: &str) -> Result<u64, String> {
    digits(raw).filter(|number| range.contains(number)).ok_or_else(|| {
        format!("a whole number of {unit} from {} to {}", range.start(), range.end())
    })
}

/// A number of bytes, plain or with a binary unit: `2147483648`, `2GiB`.
pub(super) fn size(range: RangeInclusive<u64>, raw: &str) -> Result<u64, String> {
    let (number, unit) = UNITS
        .iter()
        .find_map(|(suffix, unit)| Some((raw.strip_suffix(suffix)?, *unit)))
        .unwrap_or((raw, 1));
    digits(number.trim_end())
        .and_then(|number| number.checked_mul(unit))
        .filter(|bytes| range.contains(bytes))
        .ok_or_else(|| {
            format!(
                "a number of bytes from {} to {}, plain or with KiB, MiB, GiB or TiB",
                shown(*range.start()),
                shown(*range.end())
            )
        })
}

/// `bytes` in the largest unit that divides it.
fn shown(bytes: u64) -> String {
    let unit = UNITS.iter().rev().find(|(_, unit)| bytes >= *unit && bytes.is_multiple_of(*unit));
    unit.map_or_else(|| bytes.to_string(), |(name, unit)| format!("{}{name}", bytes / unit))
}

/// A name for people that is also safe as the last part of a path.
pub(super) fn node_name(raw: &str) -> Result<String, String> {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let fits =
        raw.len() <= NAME_CHARS_MAX && raw.bytes().all(plain) && !raw.starts_with(['.', '-']);
    if fits {
        Ok(raw.to_owned())
    } else {
        Err(format!(
            "1 to {NAME_CHARS_MAX} letters, digits, '-', '_' or '.', first a letter or digit"
        ))
    }
}

pub(super) fn cluster_token(raw: &str) -> Result<String, String> {
    if raw.len() <= TOKEN_CHARS_MAX && raw.bytes().all(|byte| byte.is_ascii_graphic()) {
        Ok(raw.to_owned())
    } else {
        Err(format!("1 to {TOKEN_CHARS_MAX} printable ASCII characters without blanks"))
    }
}

/// An address to bind: no name, since a bind must not depend on a resolver.
pub(super) fn listen(raw: &str) -> Result<SocketAddr, String> {
    raw.parse::<SocketAddr>().ok().filter(|addr| addr.port() != 0).ok_or_else(|| {
        "an IP address and a port from 1, such as 127.0.0.1:5001, 0.0.0.0:5001 or [::]:5001"
            .to_owned()
    })
}

/// An address to dial.
pub(super) fn advertise(raw: &str) -> Result<HostPort, String> {
    let expected =
        "host:port that others can reach, such as node1:5001, 10.0.0.1:5001 or [fd00::1]:5001";
    raw.parse().map_err(|_| expected.to_owned())
}

/// Members and where they are, ascending by id: `1=node1:5001,2=node2:5001`. The message of an
/// error names the entry that is wrong.
pub(super) fn peers(raw: &str) -> Result<Vec<Peer>, String> {
    let expected = "id=host:port for each member, such as 1=node1:5001,2=node2:5001";
    let mut peers = Vec::new();
    for entry in raw.split(',').map(str::trim) {
        let parsed = entry.split_once('=').and_then(|(id, addr)| {
            Some(Peer { id: node_id(id).ok()?, addr: advertise(addr).ok()? })
        });
        peers.push(parsed.ok_or_else(|| format!("{expected}; {entry:?} is not of that form"))?);
    }
    let mut ids = BTreeSet::new();
    let mut addrs = BTreeSet::new();
    for peer in &peers {
        if !ids.insert(peer.id) {
            return Err(format!("{expected}, each id once; {} is there twice", peer.id));
        }
        if !addrs.insert(peer.addr.as_str().to_ascii_lowercase()) {
            return Err(format!("{expected}, each address once; {} is there twice", peer.addr));
        }
    }
    if peers.len() > FIRST_MEMBERS_MAX {
        return Err(format!("at most {FIRST_MEMBERS_MAX} members; these are {}", peers.len()));
    }
    peers.sort();
    Ok(peers)
}

/// Peer addresses of a cluster to join, to be asked in this order.
pub(super) fn join(raw: &str) -> Result<Vec<HostPort>, String> {
    let addrs: Vec<&str> = raw.split(',').map(str::trim).collect();
    if addrs.len() > FIRST_MEMBERS_MAX {
        return Err(format!("at most {FIRST_MEMBERS_MAX} addresses; these are {}", addrs.len()));
    }
    let expected = "host:port of one or more members, such as node1:5001,node2:5001";
    let wrong = |addr: &str| format!("{expected}; {addr:?} is not of that form");
    addrs.into_iter().map(|addr| advertise(addr).map_err(|_| wrong(addr))).collect()
}

/// Names without ports, or `*` for any.
pub(super) fn hosts(raw: &str) -> Result<Vec<String>, String> {
    let expected = "host names without ports, such as etcd.example.com, or * for any";
    let host = |host: &str| match host {
        host if host == "*" || is_host(host) => Ok(host.to_owned()),
        host => Err(format!("{expected}; {host:?} is not of that form")),
    };
    raw.split(',').map(str::trim).map(host).collect()
}

pub(super) fn client_auth(raw: &str) -> Result<ClientAuth, String> {
    match raw {
        "none" => Ok(ClientAuth::None),
        "optional" => Ok(ClientAuth::Optional),
        "required" => Ok(ClientAuth::Required),
        _ => Err("none, optional or required".to_owned()),
    }
}

pub(super) fn tls_version(raw: &str) -> Result<MinVersion, String> {
    match raw {
        "1.2" => Ok(MinVersion::Tls12),
        "1.3" => Ok(MinVersion::Tls13),
        _ => Err("1.2 or 1.3".to_owned()),
    }
}

/// Common names of certificates, which may hold anything but a comma.
pub(super) fn common_names(raw: &str) -> Result<Vec<String>, String> {
    let names: Vec<&str> = raw.split(',').map(str::trim).collect();
    if names.iter().any(|name| name.is_empty()) {
        return Err("common names, separated by commas, such as alice,backup".to_owned());
    }
    Ok(names.into_iter().map(str::to_owned).collect())
}

/// What certificates are valid for: host names and IP addresses.
pub(super) fn host_list(raw: &str) -> Result<Vec<String>, String> {
    let expected = "host names or IP addresses without ports, such as node1,10.0.0.1";
    let host = |host: &str| {
        let is_name = is_host(host) && !host.starts_with('[');
        let fits = is_name || host.parse::<IpAddr>().is_ok();
        if fits { Ok(host.to_owned()) } else { Err(format!("{expected}; {host:?} is none")) }
    };
    raw.split(',').map(str::trim).map(host).collect()
}
