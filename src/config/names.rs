//! Unknown variables with this program's prefix: which to reject, and which variable was probably
//! meant.
//!
//! Kubernetes sets variables with the address of every Service in the namespace, and docker's
//! legacy links do so for every linked container. If one is called `raft` or `raft-something`, its
//! variables have this program's prefix. They are recognised by their form, and by their value
//! where the name alone could be a misspelling (`RAFT_PEER_PORT`).

use super::PREFIX;
use super::variables::VARIABLES;

const PROTOCOLS: [&str; 3] = ["TCP", "UDP", "SCTP"];

/// Whether Kubernetes or docker has injected the variable `name` to announce a service.
pub(crate) fn injected_for_a_service(name: &str, value: &str) -> bool {
    // RAFT_SERVICE_HOST, RAFT_SERVICE_PORT, RAFT_X_SERVICE_PORT_CLIENT
    if name.ends_with("_SERVICE_HOST") {
        return true;
    }
    if name.ends_with("_SERVICE_PORT") || name.contains("_SERVICE_PORT_") {
        return is_number(value);
    }
    // RAFT_PORT=tcp://10.0.0.7:5001
    if name.ends_with("_PORT") && is_service_url(value) {
        return true;
    }
    // RAFT_PORT_5001_TCP, optionally followed by _ADDR, _PORT, _PROTO, _PORT_START or _PORT_END
    let Some((_, after)) = name.split_once("_PORT_") else {
        return false;
    };
    let mut words = after.split('_');
    words.next().is_some_and(is_number)
        && words.next().is_some_and(|word| PROTOCOLS.contains(&word))
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn is_service_url(value: &str) -> bool {
    value
        .split_once("://")
        .is_some_and(|(scheme, _)| PROTOCOLS.contains(&scheme.to_ascii_uppercase().as_str()))
}

/// The suggestion for the unknown variable `name`.
pub(super) fn hint(name: &str) -> String {
    // Compare the names without `RAFT_`, which would make all of them look similar.
    let bare = |name: &'static str| &name[PREFIX.len()..];
    let known = VARIABLES.iter().map(|variable| bare(variable.name));
    match nearest(name.strip_prefix(PREFIX).unwrap_or(name), known) {
        Some(known) => format!("a known variable; did you mean {PREFIX}{known}?"),
        None => "a known variable; docs/configuration.md lists them".to_owned(),
    }
}

/// The name in `known` that is most similar to `name`. Returns `None` if even that name differs in
/// more than half of its characters.
pub(crate) fn nearest<'k>(name: &str, known: impl Iterator<Item = &'k str>) -> Option<&'k str> {
    let scored = known.map(|known| (strsim::normalized_levenshtein(name, known), known));
    let (similarity, known) = scored.max_by(|a, b| a.0.total_cmp(&b.0))?;
    (similarity >= 0.5).then_some(known)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hint_for_a_misspelt_variable_names_the_most_similar_known_one() {
        for (wrong, right) in [
            ("RAFT_NODEID", "RAFT_NODE_ID"),
            ("RAFT_PEER", "RAFT_PEERS"),
            ("RAFT_PEER_LISTEN_ADDR", "RAFT_PEER_LISTEN"),
            ("RAFT_HEARTBEAT_MS", "RAFT_HEARTBEAT_INTERVAL_MS"),
            ("RAFT_DATADIR", "RAFT_DATA_DIR"),
            ("RAFT_ELECTION_TIMEOUT_MAX", "RAFT_ELECTION_TIMEOUT_MAX_MS"),
        ] {
            let hint = hint(wrong);
            assert!(hint.ends_with(&format!("did you mean {right}?")), "{wrong}: {hint}");
        }
        assert!(!hint("RAFT_COLOUR_OF_THE_SKY").contains("did you mean"));
    }

    #[test]
    fn kubernetes_service_variables_are_distinguished_from_misspelt_settings() {
        for (name, value) in [
            ("RAFT_SERVICE_HOST", "10.0.0.7"),
            ("RAFT_SERVICE_PORT", "2379"),
            ("RAFT_SERVICE_PORT_CLIENT", "2379"),
            ("RAFT_NODE_1_SERVICE_PORT_HTTP_ADMIN", "8080"),
            ("RAFT_PORT", "tcp://10.0.0.7:2379"),
            ("RAFT_PORT_2379_TCP", "tcp://10.0.0.7:2379"),
            ("RAFT_PORT_2379_TCP_ADDR", "10.0.0.7"),
            ("RAFT_NODE1_PORT_5001_UDP_PROTO", "udp"),
        ] {
            assert!(injected_for_a_service(name, value), "{name}={value}");
        }
        for (name, value) in [
            ("RAFT_PEER_PORT", "5001"),
            ("RAFT_PORT", "5001"),
            ("RAFT_PORT_NUMBER", "5001"),
            ("RAFT_SERVICE_PORT", "http"),
            ("RAFT_SERVICE", "x"),
        ] {
            assert!(!injected_for_a_service(name, value), "{name}={value}");
        }
    }
}
