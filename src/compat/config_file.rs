//! etcd's configuration file, in YAML or JSON. Most keys are the names of flags; those for TLS are
//! in a section for each port.

use yaml_rust2::{Yaml, YamlLoader};

use super::flags::{self, Flag, Treatment};
use super::setting::{Setting, Settings};

const CLIENT_SECTION: &str = "client-transport-security";
const PEER_SECTION: &str = "peer-transport-security";

/// Each key of these sections, with its flag for clients and for peers.
const TLS_KEYS: [(&str, &str, &str); 10] = [
    ("cert-file", "cert-file", "peer-cert-file"),
    ("key-file", "key-file", "peer-key-file"),
    ("client-cert-file", "client-cert-file", "peer-client-cert-file"),
    ("client-key-file", "client-key-file", "peer-client-key-file"),
    ("client-cert-auth", "client-cert-auth", "peer-client-cert-auth"),
    ("trusted-ca-file", "trusted-ca-file", "peer-trusted-ca-file"),
    ("auto-tls", "auto-tls", "peer-auto-tls"),
    ("allowed-cn", "client-cert-allowed-cn", "peer-cert-allowed-cn"),
    ("allowed-hostname", "client-cert-allowed-hostname", "peer-cert-allowed-hostname"),
    (
        "skip-client-san-verification",
        "peer-skip-client-san-verification",
        "peer-skip-client-san-verification",
    ),
];

/// The settings in the file that `file` names.
pub(super) fn read(file: &Setting, warnings: &mut Vec<String>) -> Result<Settings, String> {
    let text = std::fs::read_to_string(&file.value).map_err(|why| format!("cannot be read: {why}"));
    text.and_then(|text| parse(&text, warnings))
        .map_err(|why| format!("{}={:?}: {why}", file.origin, file.value))
}

fn parse(text: &str, warnings: &mut Vec<String>) -> Result<Settings, String> {
    let documents = YamlLoader::load_from_str(text.trim_start_matches('\u{feff}'))
        .map_err(|why| format!("is not YAML: {why}"))?;
    let mut settings = Settings::new();
    let mut add = |path: String, flag: Option<Flag>, value: &Yaml| {
        let origin = format!("{} in the configuration file", path.escape_debug());
        let Some(flag) = flag else {
            warnings.push(format!("{origin} is ignored: it is not a setting of this member"));
            return Ok(());
        };
        let value = as_text(flag, value).ok_or_else(|| format!("{path} must be a plain value"))?;
        if !value.is_empty() {
            settings.insert(flag.name, Setting { flag, value, origin });
        }
        Ok::<(), String>(())
    };
    for (key, value) in entries(documents.first().unwrap_or(&Yaml::Null), "the file")? {
        if key == CLIENT_SECTION || key == PEER_SECTION {
            for (inner, value) in entries(value, &key)? {
                add(format!("{key}.{inner}"), tls_flag(&key, &inner), value)?;
            }
        } else if key == "discovery-config" {
            let endpoints = Some(&value["endpoints"]).filter(|found| !found.is_badvalue());
            add(key, flags::find("discovery-endpoints"), endpoints.unwrap_or(&Yaml::Null))?;
        } else {
            // etcd does not read the flags for TLS outside of their sections.
            let is_tls = TLS_KEYS.iter().any(|(_, client, peer)| key == *client || key == *peer);
            let flag = flags::find(&key).filter(|_| !is_tls);
            add(key, flag, value)?;
        }
    }
    Ok(settings)
}

fn tls_flag(section: &str, key: &str) -> Option<Flag> {
    let (_, client, peer) = TLS_KEYS.iter().find(|(known, ..)| *known == key)?;
    flags::find(if section == CLIENT_SECTION { client } else { peer })
}

/// The entries of a mapping. As in Go's decoder, keys are case-insensitive.
fn entries<'y>(mapping: &'y Yaml, what: &str) -> Result<Vec<(String, &'y Yaml)>, String> {
    let entry = |(key, value): (&Yaml, _)| Some((key.as_str()?.to_ascii_lowercase(), value));
    let entries = match mapping {
        Yaml::Null => Some(Vec::new()),
        Yaml::Hash(hash) => hash.iter().map(entry).collect(),
        _ => None,
    };
    entries.ok_or_else(|| format!("{what} must consist of `key: value` entries"))
}

/// The value as it would follow the flag.
fn as_text(flag: Flag, value: &Yaml) -> Option<String> {
    Some(match value {
        Yaml::Null => String::new(),
        Yaml::Boolean(on) => on.to_string(),
        Yaml::Integer(ns) if matches!(flag.treatment, Treatment::Duration(_)) => format!("{ns}ns"),
        Yaml::Integer(number) => number.to_string(),
        // etcd reads YAML 1.1, which has more spellings of booleans.
        Yaml::String(word) if !flag.takes_value => match word.to_ascii_lowercase().as_str() {
            "y" | "yes" | "on" => "true".to_owned(),
            "n" | "no" | "off" => "false".to_owned(),
            _ => word.clone(),
        },
        Yaml::String(text) | Yaml::Real(text) => text.clone(),
        Yaml::Array(items) => {
            items.iter().map(|item| as_text(flag, item)).collect::<Option<Vec<_>>>()?.join(",")
        }
        Yaml::Hash(_) | Yaml::Alias(_) | Yaml::BadValue => return None,
    })
}
