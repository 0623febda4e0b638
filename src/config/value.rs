//! Parses the string of a variable: one function for each type, whose error says what it expected.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU64;
use std::ops::RangeInclusive;
use std::time::Duration;

use bytesize::ByteSize;
use tracing_subscriber::filter::{LevelFilter, Targets};

use crate::net::address::{HostPort, is_host, without_needless_brackets};
use crate::net::tls::{ClientAuth, MinVersion};

use super::Peer;

/// The maximum number of initial members. More voters only make writes slower.
const INITIAL_MEMBERS_MAX: usize = 15;
const NAME_CHARS_MAX: usize = 64;
const TOKEN_CHARS_MAX: usize = 128;

const COMPACTION_PERIOD_MIN: Duration = Duration::from_secs(1);
const COMPACTION_PERIOD_MAX: Duration = Duration::from_hours(10 * 365 * 24);

const CRATE: &str = "raft_node";

const UNITS: [(&str, u64); 4] =
    [("KiB", 1 << 10), ("MiB", 1 << 20), ("GiB", 1 << 30), ("TiB", 1 << 40)];

/// How a log line is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line, for machines.
    Json,
}

/// How much history automatic compaction keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AutoCompaction {
    /// Keep all history until a client compacts it.
    Off,
    /// Keep the history for this long.
    Period(Duration),
    /// Keep this many revisions.
    Revisions(u64),
}

/// The unit of the retention.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CompactionMode {
    Periodic,
    Revision,
}

pub(super) fn compaction_mode(raw: &str) -> Result<CompactionMode, String> {
    match raw.to_ascii_lowercase().as_str() {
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
        _ if switch(raw) == Ok(false) || period(raw) == Some(Duration::ZERO) => {
            Ok(AutoCompaction::Off)
        }
        CompactionMode::Revision => digits(raw)
            .filter(|kept| *kept > 0)
            .map(AutoCompaction::Revisions)
            .ok_or_else(|| "a number of revisions, or 0 to keep all".to_owned()),
        CompactionMode::Periodic => {
            let bounds = COMPACTION_PERIOD_MIN..=COMPACTION_PERIOD_MAX;
            let expected = "hours, or a time such as 90s, 1h30m or 7d, from 1s to 10 years; 0 \
                            keeps all history";
            period(raw)
                .filter(|period| bounds.contains(period))
                .map(AutoCompaction::Period)
                .ok_or_else(|| expected.to_owned())
        }
    }
}

/// A duration with units (`1h30m`), or a plain number of hours.
pub(super) fn period(raw: &str) -> Option<Duration> {
    match digits(raw) {
        Some(hours) => hours.checked_mul(3600).map(Duration::from_secs),
        None => duration(raw).ok(),
    }
}

/// Parses a duration with units, ignoring case. The error is a suffix for the caller's message.
fn duration(raw: &str) -> Result<Duration, &'static str> {
    if raw.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M") {
        return Err("; M may be minutes or months: write m for minutes, or give months in days");
    }
    humantime::parse_duration(&raw.to_ascii_lowercase()).map_err(|_| "")
}

/// The duration in a command's argument, by the same rules as in a variable.
pub(crate) fn parse_duration(raw: &str) -> Result<Duration, String> {
    duration(raw.trim())
        .map_err(|cause| format!("expected a duration such as 90s, 1h or 7d{cause}"))
}

/// Parses a plain number of milliseconds, or a duration with units.
pub(super) fn milliseconds(range: RangeInclusive<u64>, raw: &str) -> Result<u64, String> {
    let (least, most) = (range.start(), range.end());
    let expected = |cause: &str| {
        format!(
            "a whole number of milliseconds from {least} to {most}, plain or as a time such as \
             500ms, 1s or 1h{cause}"
        )
    };
    let time = match digits(raw) {
        Some(ms) => Duration::from_millis(ms),
        None if switch(raw) == Ok(false) => Duration::ZERO,
        None => duration(raw).map_err(expected)?,
    };
    let is_whole = time.subsec_nanos().is_multiple_of(1_000_000);
    let ms = u64::try_from(time.as_millis()).ok();
    ms.filter(|ms| is_whole && range.contains(ms)).ok_or_else(|| expected(""))
}

pub(super) fn log_format(raw: &str) -> Result<LogFormat, String> {
    match raw.to_ascii_lowercase().as_str() {
        "text" => Ok(LogFormat::Text),
        "json" => Ok(LogFormat::Json),
        _ => Err("text or json".to_owned()),
    }
}

/// Parses a `tracing` filter. A bare word must be a level, because `tracing` would treat a misspelt
/// level as a module name and log nothing. If the filter names only other crates, this crate logs
/// at `info`.
pub(super) fn log_filter(raw: &str) -> Result<String, String> {
    let expected = "a level (error, warn, info, debug, trace, off) or directives such as \
                    warn,raft_node::raft=debug";
    let directives: Vec<_> =
        raw.split(',').map(str::trim).filter(|item| !item.is_empty()).collect();
    if directives.is_empty() || raw.contains('[') {
        return Err(expected.to_owned());
    }
    for word in directives.iter().filter(|item| !item.contains('=')) {
        word.parse::<LevelFilter>()
            .map_err(|_| format!("{expected}; {word:?} is not a log level"))?;
    }
    let mut directives: Vec<String> = directives.into_iter().map(directive).collect();
    let is_foreign = |item: &String| {
        let module = item.split_once('=').map(|(module, _)| module);
        module.is_some_and(|module| !module.starts_with(CRATE) && !CRATE.starts_with(module))
    };
    if directives.iter().all(is_foreign) {
        directives.insert(0, "info".to_owned());
    }
    let filter = directives.join(",");
    filter.parse::<Targets>().map_err(|error| format!("{expected} ({error})"))?;
    Ok(filter)
}

/// Normalises a `module=level` directive to Rust's spelling: `raft-node` becomes `raft_node`.
fn directive(raw: &str) -> String {
    match raw.split_once('=') {
        Some((module, level)) => format!("{}={}", module.trim().replace('-', "_"), level.trim()),
        None => raw.to_owned(),
    }
}

pub(crate) fn switch(raw: &str) -> Result<bool, String> {
    match raw.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        _ => Err("true or false".to_owned()),
    }
}

/// Splits a comma-separated list. A trailing comma is ignored.
pub(super) fn items(raw: &str) -> impl Iterator<Item = &str> {
    raw.strip_suffix(',').unwrap_or(raw).split(',').map(str::trim)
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

/// A number of bytes, plain or with a unit. As in Kubernetes, `2G` is decimal and `2Gi` binary.
pub(super) fn size(range: RangeInclusive<u64>, raw: &str) -> Result<u64, String> {
    let bytes = raw.parse::<ByteSize>().ok().map(|size| size.as_u64());
    bytes.filter(|bytes| range.contains(bytes)).ok_or_else(|| {
        let (least, most) = (shown(*range.start()), shown(*range.end()));
        let cause = match bytes {
            Some(bytes) => format!("; this is {bytes} bytes"),
            None if raw.contains(',') => "; a comma may be a decimal point or a thousands \
                separator, so it is not allowed"
                .into(),
            None => String::new(),
        };
        format!("a number of bytes from {least} to {most}, such as 512MiB, 2Gi or 1.5GB{cause}")
    })
}

/// `bytes` in the largest unit that divides it.
fn shown(bytes: u64) -> String {
    let unit = UNITS.iter().rev().find(|(_, unit)| bytes >= *unit && bytes.is_multiple_of(*unit));
    unit.map_or_else(|| bytes.to_string(), |(name, unit)| format!("{}{name}", bytes / unit))
}

/// The name of a service in traces.
pub(super) fn service_name(raw: &str) -> Result<String, String> {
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

/// An address to bind. The only host name allowed is `localhost`, since a bind must not depend on a
/// resolver.
pub(super) fn listen(raw: &str) -> Result<SocketAddr, String> {
    let expected = "an IP address and a port, such as 127.0.0.1:5001, 0.0.0.0:5001 or [::]:5001";
    let address = without_url(raw);
    let address = match address.rsplit_once(':') {
        Some(("", port)) => format!("0.0.0.0:{port}"),
        Some((host, port)) if host.eq_ignore_ascii_case("localhost") => format!("127.0.0.1:{port}"),
        Some((host, port)) => format!("{}:{port}", without_needless_brackets(host)),
        None => address.to_owned(),
    };
    address.parse().map_err(|_| expected.to_owned())
}

/// Strips `http://` or `https://` and a trailing slash, which leaves `host:port`. The `addresses`
/// module checks that the scheme matches the TLS settings.
fn without_url(raw: &str) -> &str {
    let is_web = |scheme: &str| ["http", "https"].contains(&scheme.to_ascii_lowercase().as_str());
    let url = raw.strip_suffix(',').unwrap_or(raw);
    let rest = url.split_once("://").filter(|(scheme, _)| is_web(scheme)).map_or(url, |url| url.1);
    rest.strip_suffix('/').unwrap_or(rest)
}

/// An address to dial.
pub(super) fn advertise(raw: &str) -> Result<HostPort, String> {
    let expected =
        "host:port that others can reach, such as node1:5001, 10.0.0.1:5001 or [fd00::1]:5001";
    without_url(raw).parse().map_err(|why| format!("{expected}; this {why}"))
}

/// Parses a member list such as `1=node1:5001,2=node2:5001`, and sorts it by id. An error names the
/// invalid entry.
pub(super) fn peers(raw: &str) -> Result<Vec<Peer>, String> {
    let expected = "id=host:port for each member, such as 1=node1:5001,2=node2:5001";
    let mut peers = Vec::new();
    for entry in items(raw) {
        let parsed = entry.split_once('=').and_then(|(id, addr)| {
            Some(Peer { id: node_id(id.trim()).ok()?, addr: advertise(addr.trim()).ok()? })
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
    if peers.len() > INITIAL_MEMBERS_MAX {
        return Err(format!("at most {INITIAL_MEMBERS_MAX} members; got {}", peers.len()));
    }
    peers.sort();
    Ok(peers)
}

/// Peer addresses of a cluster to join, to be asked in this order.
pub(super) fn join(raw: &str) -> Result<Vec<HostPort>, String> {
    let addrs: Vec<&str> = items(raw).collect();
    if addrs.len() > INITIAL_MEMBERS_MAX {
        return Err(format!("at most {INITIAL_MEMBERS_MAX} addresses; got {}", addrs.len()));
    }
    let expected = "host:port of one or more members, such as node1:5001,node2:5001";
    let wrong = |addr: &str| format!("{expected}; {addr:?} is not of that form");
    addrs.into_iter().map(|addr| advertise(addr).map_err(|_| wrong(addr))).collect()
}

/// Parses a list of host names without ports. `*` stands for any host.
pub(super) fn hosts(raw: &str) -> Result<Vec<String>, String> {
    let expected = "host names without ports, such as etcd.example.com, or * for any";
    let host = |host: &str| match host {
        host if host == "*" || is_host(host) => Ok(host.to_owned()),
        host => Err(format!("{expected}; {host:?} is not of that form")),
    };
    items(raw).map(host).collect()
}

/// Origins as browsers send them, without the default port of their scheme; or `*` for any.
pub(super) fn origins(raw: &str) -> Result<Vec<String>, String> {
    let expected = "origins such as https://app.example.com:8443, or * for any";
    let origin = |item: &str| {
        let origin = item.trim_end_matches('/').to_ascii_lowercase();
        let default_port = match origin.split_once("://") {
            _ if origin == "*" => return Ok(origin),
            Some((scheme, host)) if is_host(host) || host.parse::<HostPort>().is_ok() => {
                if scheme == "https" { ":443" } else { ":80" }
            }
            _ => return Err(format!("{expected}; {item:?} is not of that form")),
        };
        Ok(origin.trim_end_matches(default_port).to_owned())
    };
    items(raw).map(origin).collect()
}

pub(super) fn client_auth(raw: &str) -> Result<ClientAuth, String> {
    match raw.to_ascii_lowercase().as_str() {
        "none" => Ok(ClientAuth::None),
        "optional" => Ok(ClientAuth::Optional),
        "required" => Ok(ClientAuth::Required),
        _ => Err("none, optional or required".to_owned()),
    }
}

pub(super) fn tls_version(raw: &str) -> Result<MinVersion, String> {
    match raw.to_ascii_lowercase().trim_start_matches("tls").trim_start_matches('v') {
        "1.2" => Ok(MinVersion::Tls12),
        "1.3" => Ok(MinVersion::Tls13),
        _ => Err("1.2 or 1.3".to_owned()),
    }
}

/// Common names of certificates, which may hold anything but a comma.
pub(super) fn common_names(raw: &str) -> Result<Vec<String>, String> {
    let names: Vec<&str> = items(raw).collect();
    if names.iter().any(|name| name.is_empty()) {
        return Err("common names, separated by commas, such as alice,backup".to_owned());
    }
    Ok(names.into_iter().map(str::to_owned).collect())
}

/// The host names and IP addresses for which certificates are valid.
pub(super) fn host_list(raw: &str) -> Result<Vec<String>, String> {
    let expected = "host names or IP addresses without ports, such as node1,10.0.0.1";
    let host = |host: &str| {
        let is_name = is_host(host) && !host.starts_with('[');
        let fits = is_name || host.parse::<IpAddr>().is_ok();
        if fits { Ok(host.to_owned()) } else { Err(format!("{expected}; {host:?} is invalid")) }
    };
    items(raw).map(host).collect()
}
