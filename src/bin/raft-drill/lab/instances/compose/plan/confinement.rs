//! Closes the networks of the copy, so that its containers reach only each other (ADR 64).

use crate::lab::instances::compose::model::{entries, entries_mut, items, remove, text};
use serde_json::{Value, json};

pub const CLOSED: &str = "The copy's networks are closed, so its containers reach neither this \
                          host nor other systems. --allow-network opens them.";

/// An internal network still reaches the host, through the bridge's address. With this option the
/// bridge has none.
const NO_HOST_ADDRESS: &str = "com.docker.network.bridge.inhibit_ipv4";
/// The options of a bridge that open no way out.
const HARMLESS_OPTIONS: [&str; 3] = [
    "com.docker.network.driver.mtu",
    "com.docker.network.bridge.enable_icc",
    "com.docker.network.container_iface_prefix",
];
/// The server to which docker forwards the names that are not the project's. Docker may ask the
/// host's server from the host's own network, but it asks this one from the container's, where the
/// query fails at once.
const NO_NAME_SERVER: &str = "127.0.0.254";

/// Closes all networks of `model`, which are bridges of the copy's own. Returns a note on each
/// setting that this overrides.
pub fn close(model: &mut Value) -> Vec<String> {
    let mut uses_default = false;
    for (_, service) in entries_mut(&mut model["services"]) {
        if !text(&service["network_mode"]).is_empty() {
            continue;
        }
        uses_default |= entries(&service["networks"]).next().is_none();
        if items(&service["dns"]).next().is_none() {
            service["dns"] = json!([NO_NAME_SERVER]);
        }
        for (_, joined) in service.get_mut("networks").into_iter().flat_map(entries_mut) {
            remove(joined, "ipv6_address");
        }
    }
    if uses_default {
        model["networks"]["default"] = model["networks"]["default"].take();
    }
    let mut notes = Vec::new();
    for (name, network) in model.get_mut("networks").into_iter().flat_map(entries_mut) {
        // Before Docker 28, no option keeps the host's IPv6 address off a bridge.
        if network["enable_ipv6"] == true {
            notes.push(format!("Not honoured: IPv6 in the network {name} needs --allow-network."));
        }
        *network = closed(network);
    }
    notes
}

/// Keeps only the settings of `network` that are known to be harmless.
fn closed(network: &Value) -> Value {
    let mut closed = json!({
        "driver": "bridge", "internal": true, "enable_ipv6": false,
        "driver_opts": {NO_HOST_ADDRESS: "true"},
    });
    for (option, value) in entries(&network["driver_opts"]) {
        if HARMLESS_OPTIONS.contains(&&**option) {
            closed["driver_opts"][option] = value.clone();
        }
    }
    let pools = items(&network["ipam"]["config"]);
    let pools: Vec<_> = pools.filter(|pool| !text(&pool["subnet"]).contains(':')).collect();
    if !pools.is_empty() {
        closed["ipam"] = json!({"config": pools});
    }
    closed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_network_is_closed_whatever_the_file_says() {
        let pool = json!({"subnet": "10.5.0.0/24"});
        let mut model = json!({
            "services": {"app": {}, "db": {"networks": {"wide": {"ipv6_address": "fd00::5"}}}},
            "networks": {"wide": {
                "internal": false, "enable_ipv6": true, "enable_ipv4": false,
                "ipam": {"driver": "corporate", "config": [pool, {"subnet": "fd00::/64"}]},
                "driver_opts": {
                    NO_HOST_ADDRESS: "false", HARMLESS_OPTIONS[0]: "1400",
                    "com.docker.network.bridge.gateway_mode_ipv4": "routed",
                },
            }},
        });
        assert!(close(&mut model)[0].contains("IPv6 in the network wide"));
        let mut expected = json!({
            "driver": "bridge", "internal": true, "enable_ipv6": false,
            "driver_opts": {NO_HOST_ADDRESS: "true"},
        });
        assert_eq!(model["networks"]["default"], expected);
        expected["ipam"] = json!({"config": [pool]});
        expected["driver_opts"][HARMLESS_OPTIONS[0]] = json!("1400");
        assert_eq!(model["networks"]["wide"], expected);
        assert_eq!(model["services"]["db"]["networks"], json!({"wide": {}}));
    }

    #[test]
    fn no_name_is_forwarded_to_the_hosts_server() {
        for (service, servers) in [
            (json!({}), json!([NO_NAME_SERVER])),
            (json!({"dns": ["10.5.0.53"]}), json!(["10.5.0.53"])),
            (json!({"network_mode": "service:db"}), json!(null)),
        ] {
            let mut model = json!({"services": {"app": service}});
            assert_eq!(close(&mut model), [""; 0]);
            assert_eq!(model["services"]["app"]["dns"], servers);
        }
    }
}
