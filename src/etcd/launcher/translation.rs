//! The state of the translation from etcd's settings to `RAFT_*` variables. It records which
//! settings were read, so that no setting is dropped silently: at the end, each unread setting is
//! handled as the flag table specifies.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv6Addr;

use crate::config;

use super::flags::{self, Bounded, Treatment};
use super::number;
use super::setting::{Setting, Settings};
use super::url::{self, Url};

const HEARTBEAT_MS: u64 = 100;
const ELECTION_TIMEOUT_MS: u64 = 1000;
const ELECTION_TIMEOUT_MAX_MS: u64 = 60_000;
const YEAR_MS: u64 = 365 * 24 * 3_600_000;

pub(super) struct Translation {
    settings: Settings,
    read: BTreeSet<&'static str>,
    errors: Vec<String>,
    pub(super) variables: BTreeMap<&'static str, String>,
    pub(super) warnings: Vec<String>,
}

impl Translation {
    pub(super) fn new(settings: Settings, warnings: Vec<String>) -> Self {
        Self {
            settings,
            read: BTreeSet::new(),
            errors: Vec::new(),
            variables: BTreeMap::new(),
            warnings,
        }
    }

    /// Parses the value of `flag` and marks the flag as read. If `parse` fails, its description of
    /// the expected format is recorded as an error.
    pub(super) fn parse<T>(
        &mut self,
        flag: &'static str,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Option<T> {
        debug_assert!(flags::find(flag).is_some(), "--{flag} is not in the table");
        let Setting { value, label, .. } = self.settings.get(flag)?;
        self.read.insert(flag);
        let fault = |expected| format!("{label}={value:?}: expected {expected}");
        parse(value).map_err(|expected| self.errors.push(fault(expected))).ok()
    }

    pub(super) fn text(&mut self, flag: &'static str) -> Option<String> {
        self.parse(flag, |value| Ok(value.to_owned()))
    }

    pub(super) fn urls(&mut self, flag: &'static str) -> Option<Vec<Url>> {
        self.parse(flag, Url::parse_list)
    }

    pub(super) fn is_on(&mut self, flag: &'static str) -> bool {
        self.parse(flag, switch).unwrap_or(false)
    }

    /// Whether `flag` is set. Does not mark it as read.
    pub(super) fn has(&self, flag: &str) -> bool {
        self.settings.contains_key(flag)
    }

    /// The value of `flag`. Does not mark it as read.
    pub(super) fn peek(&self, flag: &str) -> Option<&str> {
        self.settings.get(flag).map(|setting| setting.value.as_str())
    }

    pub(super) fn set(&mut self, variable: &'static str, value: impl Into<String>) {
        self.variables.insert(variable, value.into());
    }

    /// Sets `variable` to the comma-separated `items`. Does nothing if there are no items.
    pub(super) fn set_list(
        &mut self,
        variable: &'static str,
        items: impl IntoIterator<Item = impl ToString>,
    ) {
        let list = url::join(items);
        if !list.is_empty() {
            self.set(variable, list);
        }
    }

    pub(super) fn copy(&mut self, flag: &'static str, variable: &'static str) {
        if let Some(value) = self.text(flag) {
            self.set(variable, value);
        }
    }

    /// Sets `flag` to `value` unless it is already set.
    pub(super) fn default_to(&mut self, flag: &'static str, value: &str, label: &str) {
        let flag = flags::find(flag).expect("it is in the table");
        let setting = Setting { flag, value: value.to_owned(), label: label.to_owned() };
        self.settings.entry(flag.name).or_insert(setting);
    }

    pub(super) fn unset(&mut self, flag: &str) {
        self.settings.remove(flag);
    }

    /// If `flag` is set, adds a warning that consists of its label followed by `remark`.
    pub(super) fn warn(&mut self, flag: &str, remark: &str) {
        if let Some(Setting { label, .. }) = self.settings.get(flag) {
            self.warnings.push(format!("{label}{remark}"));
        }
    }

    /// If `flag` is set, records an error with `reason`, which prevents the member from starting.
    pub(super) fn refuse(&mut self, flag: &str, reason: &str) {
        if let Some(Setting { label, .. }) = self.settings.get(flag) {
            self.errors.push(format!("{label} is refused: {reason}"));
        }
    }

    pub(super) fn fail(&mut self, error: impl Into<String>) {
        self.errors.push(error.into());
    }

    /// The labels of the settings from which `variable` is derived.
    pub(super) fn labels(&self, variable: &str) -> Vec<&str> {
        let sources =
            self.settings.values().filter(|setting| setting.flag.treatment.sets(variable));
        sources.map(|setting| setting.label.as_str()).collect()
    }

    /// Report lines that show which variables each setting becomes. A setting without effect gets a
    /// line too, unless a warning or an error already mentions it.
    pub(super) fn fates(&self) -> Vec<String> {
        let fate = |Setting { flag, label, .. }: &Setting| {
            let set = self.variables.iter().filter(|(name, _)| flag.treatment.sets(name));
            let set: Vec<_> = set.map(|(name, value)| format!("{name}={value}")).collect();
            let is_about = |line: &String| {
                line.strip_prefix(label).is_some_and(|rest| rest.starts_with([' ', ':', '=']))
            };
            if self.read.contains(flag.name) && !set.is_empty() {
                return Some(format!("{label} becomes {}", set.join(" ")));
            }
            let is_explained = self.warnings.iter().chain(&self.errors).any(is_about);
            (!is_explained).then(|| format!("{label} changes nothing"))
        };
        self.settings.values().filter_map(fate).collect()
    }

    /// Translates the settings that have not been read yet. The error lists all problems found.
    pub(super) fn finish(&mut self) -> Result<(), String> {
        self.timeouts();
        self.browsers();
        self.log();
        self.traces();
        self.logins();
        self.retention();
        for flag in flags::all() {
            if self.has(flag.name) && !self.read.contains(flag.name) {
                self.treat(flag.name, flag.treatment);
            }
        }
        if self.errors.is_empty() { Ok(()) } else { Err(self.errors.join("\n")) }
    }

    fn treat(&mut self, flag: &'static str, treatment: Treatment) {
        match treatment {
            Treatment::Copied(variable) => self.copy(flag, variable),
            Treatment::Number(bounded) => self.limit(flag, bounded, limit),
            Treatment::Duration(bounded) => self.limit(flag, bounded, milliseconds),
            // Do not warn about `false`: configuration files list unused switches with that value.
            Treatment::Derived(..) if self.settings[flag].value == "false" => {}
            Treatment::Derived(_, remark) => {
                self.warn(flag, &format!(" is ignored: it applies {remark}"));
            }
            Treatment::Ignored(reason) => self.warn(flag, &format!(" is ignored: {reason}")),
            Treatment::Refused(_) if self.settings[flag].value == "off" => {}
            Treatment::Refused(reason) => self.refuse(flag, reason),
        }
    }

    fn limit(
        &mut self,
        flag: &'static str,
        Bounded { variable, min, max }: Bounded,
        parse: fn(&str) -> Result<u64, String>,
    ) {
        let Some(given) = self.parse(flag, parse).filter(|given| *given > 0) else { return };
        let value = given.clamp(min, max);
        if value != given {
            self.warn(
                flag,
                &format!(" is outside the range of {variable}, so {value} is used instead"),
            );
        }
        self.set(variable, value.to_string());
    }

    /// Translates `--heartbeat-interval` and `--election-timeout`. If neither is set, the node
    /// keeps its own defaults, which are shorter than etcd's.
    fn timeouts(&mut self) {
        let heartbeat = self.parse("heartbeat-interval", integer);
        let election = self.parse("election-timeout", integer);
        if heartbeat.is_none() && election.is_none() {
            return;
        }
        let heartbeat = heartbeat.unwrap_or(HEARTBEAT_MS);
        let shortest = election.unwrap_or(ELECTION_TIMEOUT_MS);
        // Keep the maximum election timeout close to the minimum, because the maximum determines
        // the shortest lease TTL. etcd's default timeout of 1 s then gives a shortest TTL of 2 s,
        // as in etcd.
        let longest = shortest.saturating_add(heartbeat.max(shortest / 3));
        self.set("RAFT_HEARTBEAT_INTERVAL_MS", heartbeat.to_string());
        self.set("RAFT_ELECTION_TIMEOUT_MIN_MS", shortest.to_string());
        self.set("RAFT_ELECTION_TIMEOUT_MAX_MS", longest.min(ELECTION_TIMEOUT_MAX_MS).to_string());
    }

    fn browsers(&mut self) {
        if let Some(is_on) = self.parse("enable-grpc-gateway", switch) {
            self.set("RAFT_GATEWAY", is_on.to_string());
        }
        let origins = self.text("cors").unwrap_or_default();
        let names = self.text("host-whitelist").unwrap_or_default();
        self.set_list("RAFT_ALLOWED_ORIGINS", items(&origins).map(with_schemes));
        self.set_list("RAFT_PLAIN_HTTP_HOSTS", items(&names).map(host));
        // Drop `*` from `--host-whitelist`: in `RAFT_ALLOWED_HOSTS` it would allow all origins too.
        let hosts = items(&origins).chain(items(&names).filter(|name| *name != "*"));
        self.set_list("RAFT_ALLOWED_HOSTS", hosts.map(host).collect::<BTreeSet<_>>());
    }

    fn logins(&mut self) {
        if let Some(token) = self.text("auth-token") {
            self.set("RAFT_AUTH_TOKEN", if token.is_empty() { "none" } else { &token });
        }
        let ttl = Bounded { variable: "RAFT_AUTH_TOKEN_TTL_MS", min: 1000, max: YEAR_MS };
        self.limit("auth-token-ttl", ttl, seconds);
        match self.parse("bcrypt-cost", integer) {
            Some(cost @ 4..=31) => self.set("RAFT_BCRYPT_COST", cost.to_string()),
            Some(_) => {
                self.warn("bcrypt-cost", " is outside 4 to 31: as in etcd, the default is used");
            }
            None => {}
        }
    }

    fn retention(&mut self) {
        const FLAG: &str = "auto-compaction-retention";
        const VARIABLE: &str = "RAFT_AUTO_COMPACTION_RETENTION";
        let Some(retention) = self.text(FLAG) else { return };
        let mode = self.settings.get("auto-compaction-mode");
        let is_by_revision = mode.is_some_and(|mode| mode.value.eq_ignore_ascii_case("revision"));
        match config::go_duration(&retention).filter(|time| !time.is_zero()) {
            Some(time) if is_by_revision => {
                let kept = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
                self.warn(
                    FLAG,
                    &format!(
                        " is a duration, but the mode is `revision`: as in etcd, \
                         {kept} revisions are kept"
                    ),
                );
                self.set(VARIABLE, kept.to_string());
            }
            Some(_) => {
                let bounded = Bounded { variable: VARIABLE, min: 1000, max: 10 * YEAR_MS };
                self.limit(FLAG, bounded, milliseconds);
                // Append the unit, because the variable treats a plain number as hours.
                self.variables.entry(VARIABLE).and_modify(|ms| ms.push_str("ms"));
            }
            None => self.set(VARIABLE, retention),
        }
    }

    fn log(&mut self) {
        let level = self.parse("log-level", |level| match level.to_ascii_lowercase().as_str() {
            "dpanic" | "panic" | "fatal" => Ok("error".to_owned()),
            level @ ("debug" | "info" | "warn" | "error") => Ok(level.to_owned()),
            _ => Err("debug, info, warn, error, panic or fatal".to_owned()),
        });
        if let Some(level) = self.is_on("debug").then(|| "debug".to_owned()).or(level) {
            self.set("RAFT_LOG", level);
        }
        let logger = self.parse("logger", |name| match name {
            "zap" => Ok("json"),
            "capnslog" => Ok("text"),
            _ => Err("zap or capnslog".to_owned()),
        });
        let format = self.parse("log-format", |format| match format {
            "json" => Ok("json"),
            "console" => Ok("text"),
            _ => Err("json or console".to_owned()),
        });
        if let Some(format) = format.or(logger) {
            self.set("RAFT_LOG_FORMAT", format);
        }
        let lists = ["log-outputs", "log-output"].map(|flag| self.text(flag).unwrap_or_default());
        let outputs = lists.iter().flat_map(|list| items(list)).map(|output| match output {
            "default" | "systemd/journal" => "stderr",
            file => file.strip_prefix("file://").unwrap_or(file),
        });
        self.set_list("RAFT_LOG_OUTPUTS", outputs);
    }

    fn traces(&mut self) {
        if self.is_on("enable-distributed-tracing") {
            self.set("RAFT_TRACING_ADDRESS", "localhost:4317");
            self.set("RAFT_TRACING_SERVICE_NAME", "etcd");
            self.copy("distributed-tracing-address", "RAFT_TRACING_ADDRESS");
            self.copy("distributed-tracing-service-name", "RAFT_TRACING_SERVICE_NAME");
            if let Some(samples) = self.parse("distributed-tracing-sampling-rate", integer) {
                self.set("RAFT_TRACING_SAMPLES_PER_MILLION", samples.to_string());
            }
        }
    }
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// Expands a bare host to its http and https origins.
fn with_schemes(origin: &str) -> String {
    let is_whole = origin == "*" || origin.contains("://");
    if is_whole { origin.to_owned() } else { format!("http://{origin},https://{origin}") }
}

/// Extracts the host from an origin such as `https://example.com:8443`. An IPv6 address is returned
/// in brackets.
fn host(origin: &str) -> String {
    if origin.parse::<Ipv6Addr>().is_ok() {
        return format!("[{origin}]");
    }
    let address = origin.rsplit("://").next().unwrap_or_default().trim_end_matches('/');
    let with_port = address.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
    with_port.map_or(address, |(host, _)| host).to_owned()
}

/// Parses a boolean. Accepts the words of Go's `strconv.ParseBool`, but in any letter case.
fn switch(value: &str) -> Result<bool, String> {
    match value.to_ascii_lowercase().as_str() {
        "1" | "t" | "true" => Ok(true),
        "0" | "f" | "false" => Ok(false),
        _ => Err("true or false".to_owned()),
    }
}

fn integer(value: &str) -> Result<u64, String> {
    let number = number::whole(value).and_then(|number| number.try_into().ok());
    number.ok_or_else(|| "a whole number".to_owned())
}

fn limit(value: &str) -> Result<u64, String> {
    if number::whole(value).is_some_and(i128::is_negative) { Ok(u64::MAX) } else { integer(value) }
}

fn seconds(value: &str) -> Result<u64, String> {
    integer(value).map(|seconds| seconds.saturating_mul(1000))
}

fn milliseconds(value: &str) -> Result<u64, String> {
    let duration = config::go_duration(value).ok_or("a duration such as 500ms or 5m")?;
    Ok(u64::try_from(duration.as_micros().div_ceil(1000)).unwrap_or(u64::MAX))
}
