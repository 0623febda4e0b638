//! Sorts the variables of a process into settings, errors and warnings, and strips the quotes and
//! whitespace that files and shells leave around a value.
//!
//! `docker run --env-file` keeps quotes, a file from Windows ends its lines with CR, and neither
//! expands `~`. A value that is valid with those characters is used unchanged, with a warning.
//! Altering a token or a path would separate a member from its cluster or from its data.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;

use super::fault::has_comment;
use super::paths::{refuse_url, url_fault};
use super::variables::{Kind, VARIABLES, Variable};
use super::{Fault, PREFIX, names, value};

const ETCD_PREFIX: &str = "ETCD_";
const LOG: &str = "RAFT_LOG";
const RUST_LOG: &str = "RUST_LOG";
const NOTIFY_SOCKET: &str = "NOTIFY_SOCKET";

/// A protection that a user can ask for. If the user asks by a variable that the member ignores,
/// the member must not serve without the protection.
struct Protection {
    /// Each of these variables puts the protection in force.
    variables: &'static [&'static str],
    /// The variables that ask for it in etcd, or in Bitnami's image.
    of_etcd: &'static [&'static str],
}

const PROTECTIONS: [Protection; 6] = [
    Protection {
        variables: &["RAFT_ROOT_PASSWORD", "RAFT_ROOT_PASSWORD_FILE"],
        of_etcd: &["ETCD_ROOT_PASSWORD", "ETCD_ROOT_PASSWORD_FILE"],
    },
    Protection {
        variables: &["RAFT_TLS_CERT_FILE", "RAFT_TLS_SELF_SIGNED"],
        of_etcd: &["ETCD_CERT_FILE", "ETCD_AUTO_TLS"],
    },
    Protection {
        variables: &["RAFT_TLS_CA_FILE"],
        of_etcd: &["ETCD_TRUSTED_CA_FILE", "ETCD_CLIENT_CERT_AUTH"],
    },
    Protection {
        variables: &["RAFT_PEER_TLS_CERT_FILE", "RAFT_PEER_TLS_SELF_SIGNED"],
        of_etcd: &["ETCD_PEER_CERT_FILE", "ETCD_PEER_AUTO_TLS"],
    },
    Protection { variables: &["RAFT_PEER_SECRET_FILE"], of_etcd: &[] },
    Protection { variables: &["RAFT_ARCHIVE_KEY_FILE"], of_etcd: &[] },
];

/// This program's variables in the environment.
#[derive(Default)]
pub(super) struct Environment {
    /// The known variables that are set.
    pub(super) set: BTreeMap<&'static str, String>,
    pub(super) faults: Vec<Fault>,
    pub(super) warnings: Vec<String>,
    pub(super) has_notify_socket: bool,
}

impl Environment {
    pub(super) fn collect(pairs: impl Iterator<Item = (OsString, OsString)>) -> Self {
        let pairs: BTreeMap<String, OsString> = pairs
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value)))
            .filter(|(_, value)| !value.is_empty())
            .collect();
        let has_notify_socket = pairs.contains_key(NOTIFY_SOCKET);
        let mut found = Self { has_notify_socket, ..Self::default() };
        let mut of_etcd = Vec::new();
        for (name, value) in &pairs {
            let text = value.to_string_lossy();
            if let Some(variable) = known(name) {
                match value.to_str() {
                    Some(raw) => found.add(variable, raw),
                    None => found.faults.push(Fault::new(name, &text, "UTF-8 text")),
                }
            } else if bare(&text).is_empty() || names::injected_for_a_service(name, &text) {
                // Ignore empty values, and variables that Kubernetes or docker injected.
            } else if name.starts_with(PREFIX) {
                found.faults.push(Fault::new(name, &text, names::hint(name)));
            } else if name.starts_with(ETCD_PREFIX) {
                of_etcd.push(name.escape_debug().to_string());
            } else if let Some(Variable { name: meant, .. }) = known(&normal_name(name)) {
                found.warnings.push(format!("{name:?} is ignored: did you mean {meant}?"));
            }
        }
        found.refuse_ignored_protections(&pairs);
        if !of_etcd.is_empty() {
            // Log only the names, because the values may include ETCD_ROOT_PASSWORD.
            found.warnings.push(format!(
                "etcd's settings are ignored: {}. They configure no members, data directory, TLS \
                 or users here. Set RAFT_* variables instead, or run `raft-node etcd`",
                of_etcd.join(", ")
            ));
        }
        if let Some(raw) = pairs.get(RUST_LOG) {
            found.add_rust_log(&raw.to_string_lossy());
        }
        found
    }

    /// Records a fault for each ignored variable that asks for a protection which is not in force.
    fn refuse_ignored_protections(&mut self, pairs: &BTreeMap<String, OsString>) {
        for Protection { variables, of_etcd } in PROTECTIONS {
            if variables.iter().any(|name| self.set.contains_key(name)) {
                continue;
            }
            for (name, value) in pairs.iter().filter(|(name, _)| known(name).is_none()) {
                let (normal, value) = (normal_name(name), value.to_string_lossy());
                let is_off = bare(&value).is_empty() || value::switch(bare(&value)) == Ok(false);
                let remedy = if of_etcd.contains(&name.as_str()) {
                    format!("set {} instead, or run `raft-node etcd`", variables.join(" or "))
                } else if variables.contains(&normal.as_str()) && !name.starts_with(PREFIX) {
                    format!("spell it {normal}")
                } else {
                    continue;
                };
                if !is_off {
                    let expected = format!(
                        "no such variable, because the member would ignore it and serve without \
                         that protection: {remedy}"
                    );
                    // Show no value, because it may be a password.
                    self.faults.push(Fault::new(&name.escape_debug().to_string(), "…", expected));
                }
            }
        }
    }

    fn add(&mut self, variable: &Variable, raw: &str) {
        let Variable { name, kind, .. } = *variable;
        let value = match kind {
            Kind::Text => bare(raw),
            Kind::Switch => match value::switch(bare(raw)) {
                Ok(true) => "true",
                Ok(false) => "",
                Err(_) => bare(raw),
            },
            Kind::Literal => self.literal(name, raw),
            Kind::Path => match refuse_url(bare(raw).as_ref()) {
                Ok(()) => self.path(name, raw),
                Err(expected) => {
                    return self.add_faulty(name, url_fault(name, bare(raw), expected));
                }
            },
            Kind::PathOrUrl => self.path(name, raw),
            Kind::Secret => raw,
        };
        if !value.is_empty() {
            self.set.insert(name, value.to_owned());
        }
    }

    /// Records that variable `name` is invalid. The variable still counts as set, so that variables
    /// that depend on it cause no further errors. Its value is stored in redacted form.
    fn add_faulty(&mut self, name: &'static str, fault: Fault) {
        self.set.insert(name, fault.value.clone());
        self.faults.push(fault);
    }

    fn literal<'a>(&mut self, name: &str, raw: &'a str) -> &'a str {
        let value = raw.trim();
        if bare(value) != value {
            self.warnings.push(format!(
                "{name}={value:?}: the quotes are part of the value; \
                remove them if that is not intended"
            ));
        }
        value
    }

    fn path<'a>(&mut self, name: &str, raw: &'a str) -> &'a str {
        let path = bare(raw);
        let expected = if path.starts_with('~') {
            Some("a path without `~`, which only a shell expands: write the full path")
        } else if path.starts_with(['"', '\'']) || path.ends_with(['"', '\'']) {
            Some("a path with matching quotes, or without any")
        } else {
            has_comment(path).then_some("a path")
        };
        if (path != raw || expected.is_some()) && has_content(Path::new(raw)) {
            self.warnings.push(format!(
                "{name}={raw:?} is used as written, because it exists under exactly this name, \
                 including its quotes, blanks or `~`. Stop the member, rename the path and \
                 correct the variable"
            ));
            return raw;
        }
        if let Some(expected) = expected {
            self.faults.push(Fault::new(name, raw, expected));
        } else if path.starts_with('$') {
            self.warnings.push(format!(
                "{name}={raw:?}: `$` is not expanded; it is used literally as part of the path"
            ));
        }
        path
    }

    /// Uses `RUST_LOG` as the log filter if `RAFT_LOG` is unset. An invalid value is only a
    /// warning, because it may be meant for another program.
    fn add_rust_log(&mut self, raw: &str) {
        if self.set.contains_key(LOG) || bare(raw).is_empty() {
            return;
        }
        match value::log_filter(bare(raw)) {
            Ok(filter) => drop(self.set.insert(LOG, filter)),
            Err(expected) => {
                self.warnings.push(format!("{RUST_LOG}={raw:?} is ignored: expected {expected}"));
            }
        }
    }
}

fn known(name: &str) -> Option<&'static Variable> {
    VARIABLES.iter().find(|variable| variable.name == name)
}

/// Converts `name` to upper case, and strips whitespace and a leading byte order mark.
fn normal_name(name: &str) -> String {
    name.trim_start_matches('\u{feff}').trim().to_ascii_uppercase()
}

/// Strips surrounding whitespace and matching quotes from `raw`.
pub(super) fn bare(raw: &str) -> &str {
    const QUOTES: [(char, char); 4] = [('"', '"'), ('\'', '\''), ('“', '”'), ('‘', '’')];
    let mut text = raw.trim();
    while let Some(inside) =
        QUOTES.iter().find_map(|(open, close)| text.strip_prefix(*open)?.strip_suffix(*close))
    {
        text = inside.trim();
    }
    text
}

/// Whether `path` is a file, or a directory with something in it.
fn has_content(path: &Path) -> bool {
    match path.read_dir() {
        Ok(mut entries) => entries.next().is_some(),
        Err(_) => path.exists(),
    }
}
