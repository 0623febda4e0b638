//! Reads etcd's configuration file, in YAML or JSON. Most keys are flag names. The TLS keys are in
//! two sections, one for clients and one for peers.

use super::flags::{self, Flag, Treatment};
use super::number;
use super::setting::{Setting, Settings};
use super::yaml::{self, Node};

const CLIENT_SECTION: &str = "client-transport-security";
const PEER_SECTION: &str = "peer-transport-security";

/// The keys of the TLS sections, as `(key, client flag, peer flag)`. An empty flag means none.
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
    ("skip-client-san-verification", "", "peer-skip-client-san-verification"),
];

/// Reads the settings from the configuration file whose path is the value of `file`.
pub(super) fn read(file: &Setting, warnings: &mut Vec<String>) -> Result<Settings, String> {
    crate::config::refuse_url(file.value.as_ref())
        .map_err(|expected| format!("{}: expected {expected}", file.label))?;
    let bytes = std::fs::read(&file.value).map_err(|why| format!("cannot be read: {why}"));
    bytes
        .and_then(|bytes| parse(&bytes, warnings))
        .map_err(|why| format!("{}={:?}: {why}", file.label, file.value))
}

fn parse(bytes: &[u8], warnings: &mut Vec<String>) -> Result<Settings, String> {
    let document = yaml::load(bytes).map_err(|why| format!("is not YAML: {why}"))?;
    let mut settings = Settings::new();
    let mut add = |path: String, flag: Option<Flag>, value: &Node| {
        let label = format!("{} in the configuration file", path.escape_debug());
        let Some(flag) = flag else {
            warnings.push(format!("{label} is ignored: it is not a setting of this member"));
            return Ok(());
        };
        let text = as_text(flag, value).ok_or_else(|| format!("{path} must be a plain value"))?;
        let setting = Setting { flag, value: text, label };
        if !matches!(value, Node::Null) && !setting.is_unset() {
            settings.insert(flag.name, setting);
        }
        Ok::<(), String>(())
    };
    for (key, value) in entries(&document, "the file")? {
        if key == CLIENT_SECTION || key == PEER_SECTION {
            for (inner, value) in entries(value, &key)? {
                add(format!("{key}.{inner}"), tls_flag(&key, &inner), value)?;
            }
        } else if key == "discovery-config" {
            let endpoints = entries(value, &key)?.into_iter().find(|(key, _)| key == "endpoints");
            let endpoints = endpoints.map_or(&Node::Null, |(_, value)| value);
            add(key, flags::find("discovery-endpoints"), endpoints)?;
        } else {
            // Ignore TLS settings outside the two TLS sections, as etcd does.
            let is_tls = |name| TLS_KEYS.iter().any(|keys| [keys.1, keys.2].contains(&name));
            let flag = flags::find(&key).filter(|flag| !is_tls(flag.name));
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
fn entries<'y>(mapping: &'y Node, what: &str) -> Result<Vec<(String, &'y Node)>, String> {
    match mapping {
        Node::Null => Ok(Vec::new()),
        Node::Map(all) => {
            Ok(all.iter().map(|(key, value)| (key.to_ascii_lowercase(), &**value)).collect())
        }
        _ => Err(format!("{what} must consist of `key: value` entries")),
    }
}

/// Formats `value` as it would be written on the command line.
fn as_text(flag: Flag, value: &Node) -> Option<String> {
    match value {
        Node::List(items) => {
            Some(items.iter().map(|item| scalar(flag, item)).collect::<Option<Vec<_>>>()?.join(","))
        }
        _ => scalar(flag, value),
    }
}

fn scalar(flag: Flag, value: &Node) -> Option<String> {
    Some(match value {
        Node::Null => String::new(),
        // etcd reads YAML 1.1, which has more spellings of booleans.
        Node::Plain(word) | Node::Quoted(word) if !flag.takes_value => {
            match word.to_ascii_lowercase().as_str() {
                "y" | "yes" | "on" | "true" => "true".to_owned(),
                "n" | "no" | "off" | "false" => "false".to_owned(),
                _ => word.clone(),
            }
        }
        Node::Plain(text) if matches!(flag.treatment, Treatment::Duration(_)) => {
            number::whole(text).map_or_else(|| text.clone(), |ns| format!("{ns}ns"))
        }
        Node::Plain(text) | Node::Quoted(text) => text.clone(),
        Node::List(_) | Node::Map(_) => return None,
    })
}
