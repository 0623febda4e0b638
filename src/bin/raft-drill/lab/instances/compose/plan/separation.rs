//! Turns the user's project into a copy that shares no name, port, network or volume with the
//! original, so that both can run at once.

use crate::lab::instances::compose::model::{entries, entries_mut, items, remove, replicas, text};
use ipnet::{IpNet, Ipv4Net};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

/// Drops the networks and volumes that no service uses.
pub fn prune(model: &mut Value) {
    let services = || entries(&model["services"]).map(|(_, service)| service);
    let networks = services().flat_map(|service| entries(&service["networks"]));
    let networks: BTreeSet<String> = networks.map(|(name, _)| name.clone()).collect();
    let mounts = services().flat_map(|service| items(&service["volumes"]));
    let volumes: BTreeSet<String> = mounts.map(|mount| text(&mount["source"]).into()).collect();
    for (section, used) in [("networks", networks), ("volumes", volumes)] {
        if let Some(all) = model.get_mut(section).and_then(Value::as_object_mut) {
            all.retain(|name, _| used.contains(name));
        }
    }
}

/// Separates `model`, and returns a note on each setting that the copy does not honour.
/// `taken_subnets` are those of the networks that exist.
pub fn separate(model: &mut Value, taken_subnets: &[IpNet]) -> Result<Vec<String>, String> {
    let original = model.clone();
    for (name, service) in entries_mut(&mut model["services"]) {
        keep_host_names(&original, name, service);
        // A label could make the user's own proxy route to the copy, and a logging driver could
        // feed the user's own collector.
        for key in ["container_name", "ports", "profiles", "labels", "label_file", "logging"] {
            remove(service, key);
        }
        if let Some(build) = service.get_mut("build") {
            // A container inherits the labels of its image, and `cache_to` writes to a registry.
            remove(build, "labels");
            remove(build, "cache_to");
        }
    }
    for (_, volume) in model.get_mut("volumes").into_iter().flat_map(entries_mut) {
        if volume["external"] != true {
            remove(volume, "name");
        }
    }
    let mut notes = Vec::new();
    for (name, network) in model.get_mut("networks").into_iter().flat_map(entries_mut) {
        if network["external"] == true || !matches!(text(&network["driver"]), "" | "bridge") {
            *network = json!({});
            notes.push(format!("Not honoured: the copy has a private network in place of {name}."));
        }
        remove(network, "name");
        if let Some(options) = network.get_mut("driver_opts") {
            remove(options, "com.docker.network.bridge.name");
        }
        let is_taken = |subnet: &IpNet| {
            taken_subnets.iter().any(|taken| taken.contains(subnet) || subnet.contains(taken))
        };
        let Some(subnet) = subnets(network).find(is_taken) else { continue };
        if fixed_addresses(&original, name).next().is_some() {
            return Err(format!(
                "the lab cannot honour the fixed addresses in the network {name}, because its \
                 subnet {subnet} is in use: remove the network that has it, for example with \
                 `docker compose down`"
            ));
        }
        remove(network, "ipam");
        notes.push(format!("Not honoured: the subnet {subnet} of the network {name} is in use."));
    }
    Ok(notes)
}

/// `image` without the parts that docker assumes, so that two names of one image are equal.
pub fn short_name(image: &str) -> &str {
    let image = image.strip_prefix("docker.io/").unwrap_or(image);
    let image = image.strip_prefix("library/").unwrap_or(image);
    image.strip_suffix(":latest").unwrap_or(image)
}

/// The short names that the build of the service `name` gives to its image in the user's project.
pub fn built_images(model: &Value, name: &str) -> Vec<String> {
    let service = &model["services"][name];
    let usual = format!("{}-{name}", text(&model["name"]));
    let tags = items(&service["build"]["tags"]).map(text);
    let all = tags.chain([service["image"].as_str().unwrap_or(&usual)]);
    all.filter(|_| !service["build"].is_null()).map(|image| short_name(image).to_owned()).collect()
}

/// Makes Compose build each image anew, under a name of `project`. The user's own tag may be stale,
/// and must not move. The lab's image is never built.
pub fn rename_builds(model: &mut Value, project: &str, lab_image: &str) {
    let (original, mut renamed) = (model.clone(), BTreeMap::new());
    for (name, service) in entries_mut(&mut model["services"]) {
        if service["image"] == lab_image {
            remove(service, "build");
            service["pull_policy"] = json!("never");
        } else if let Some(build) = service.get_mut("build") {
            remove(build, "tags");
            let own = json!(format!("{project}-{}", name.to_lowercase()));
            for former in built_images(&original, name) {
                renamed.entry(former).or_insert(own.clone());
            }
            service["image"] = own;
            service["pull_policy"] = json!("build");
        }
    }
    let others = entries_mut(&mut model["services"]).filter(|(_, it)| it["image"] != lab_image);
    for (_, service) in others {
        if let Some(own) = renamed.get(short_name(text(&service["image"]))) {
            service["image"] = own.clone();
            service["pull_policy"] = json!("never");
        }
    }
}

/// Adds the names that docker derives from the original's container and networks as aliases.
fn keep_host_names(original: &Value, name: &str, service: &mut Value) {
    let container = match service["container_name"].as_str() {
        Some(container) => container.to_owned(),
        None if replicas(service) == 1 => format!("{}-{name}-1", text(&original["name"])),
        None => name.to_owned(),
    };
    for (network, joined) in service.get_mut("networks").into_iter().flat_map(entries_mut) {
        let domain = text(&original["networks"][network]["name"]);
        let derived = [format!("{name}.{domain}"), format!("{container}.{domain}")];
        let given = items(&joined["aliases"]).map(|alias| text(alias).to_owned());
        let aliases: BTreeSet<String> = given.chain(derived).chain([container.clone()]).collect();
        joined["aliases"] = json!(aliases);
    }
}

fn subnets(network: &Value) -> impl Iterator<Item = IpNet> {
    items(&network["ipam"]["config"]).filter_map(|pool| text(&pool["subnet"]).parse().ok())
}

fn fixed_addresses<'m>(model: &'m Value, network: &'m str) -> impl Iterator<Item = &'m str> {
    let joined = entries(&model["services"]).map(move |(_, service)| &service["networks"][network]);
    joined.filter_map(|joined| joined["ipv4_address"].as_str().or(joined["ipv6_address"].as_str()))
}

/// The setting `networks` with which a service of the lab joins the `networks` of `model`.
pub fn spare_places<'n>(model: &Value, networks: impl Iterator<Item = &'n String>) -> Value {
    let place = |name: &String| {
        let address = spare_address(model, name);
        (name.clone(), address.map_or(json!({}), |address| json!({"ipv4_address": address})))
    };
    Value::Object(networks.map(place).collect())
}

/// The highest free address of `network`, if its services have fixed addresses. A container that
/// the lab adds starts first, so docker would give it an address that a service claims later.
fn spare_address(model: &Value, network: &str) -> Option<Ipv4Addr> {
    let fixed: Vec<Ipv4Addr> =
        fixed_addresses(model, network).filter_map(|address| address.parse().ok()).collect();
    let pools = items(&model["networks"][network]["ipam"]["config"]);
    pools.filter(|_| !fixed.is_empty()).find_map(|pool| {
        let subnet: Ipv4Net = text(&pool["subnet"]).parse().ok()?;
        // The first address is the gateway's by default.
        let gateway = subnet.hosts().next();
        let mut all = subnet.hosts().rev().filter(|address| Some(*address) != gateway);
        all.find(|address| !fixed.contains(address) && pool["gateway"] != address.to_string())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shop() -> Value {
        json!({
            "name": "shop",
            "services": {
                "db": {
                    "container_name": "pg", "ports": [{"target": 5432, "published": "5432"}],
                    "labels": {"traefik.enable": "true"}, "profiles": ["full"],
                    "label_file": ["/shop/labels"],
                    "networks": {"back": {"aliases": ["sql"]}, "edge": null},
                    "volumes": [{"type": "volume", "source": "data"}],
                },
                "web": {"networks": {"back": null}, "build": {"cache_to": ["a"], "labels": {}}},
            },
            "networks": {
                "back": {"name": "backend", "ipam": {"config": [{"subnet": "10.5.0.0/24"}]}},
                "edge": {"name": "proxy", "external": true},
            },
            "volumes": {"data": {"name": "precious"}, "unused": {"external": true}},
        })
    }

    #[test]
    fn copy_shares_nothing_with_the_original_and_keeps_its_host_names() {
        let mut model = shop();
        prune(&mut model);
        let notes = separate(&mut model, &[]).unwrap();
        let keys: Vec<_> = entries(&model["services"]["db"]).map(|(key, _)| key).collect();
        assert_eq!(keys, ["networks", "volumes"]);
        assert_eq!(model["services"]["web"]["build"], json!({}));
        assert_eq!(model["volumes"], json!({"data": {}}));
        let back = json!({"ipam": {"config": [{"subnet": "10.5.0.0/24"}]}});
        assert_eq!(model["networks"], json!({"back": back, "edge": {}}));
        let aliases = |name: &str| &model["services"][name]["networks"]["back"]["aliases"];
        assert_eq!(*aliases("db"), json!(["db.backend", "pg", "pg.backend", "sql"]));
        assert_eq!(*aliases("web"), json!(["shop-web-1", "shop-web-1.backend", "web.backend"]));
        assert_eq!(notes, ["Not honoured: the copy has a private network in place of edge."]);
    }

    #[test]
    fn images_are_built_under_the_runs_own_names_except_the_labs() {
        let mut model = json!({"services": {
            "App": {"build": {}, "image": "shop:1"}, "job": {"image": "shop:1"},
            "db": {"image": "postgres"}, "node": {"build": {}, "image": "ours"},
        }});
        rename_builds(&mut model, "run", "ours");
        let expected = json!({
            "App": {"build": {}, "image": "run-app", "pull_policy": "build"},
            "job": {"image": "run-app", "pull_policy": "never"},
            "db": {"image": "postgres"}, "node": {"image": "ours", "pull_policy": "never"},
        });
        assert_eq!(model["services"], expected);
    }

    #[test]
    fn service_gets_the_fresh_build_under_any_name_of_that_build() {
        for (image, expected) in [
            ("shop-app", "run-app"),
            ("docker.io/library/shop-app:latest", "run-app"),
            ("tagged:1", "run-app"),
            ("shop-app:1", "shop-app:1"),
            ("shop-db", "shop-db"),
        ] {
            let mut model = json!({"name": "shop", "services": {
                "app": {"build": {"tags": ["tagged:1"]}}, "db": {"image": "postgres"},
                "job": {"image": image},
            }});
            rename_builds(&mut model, "run", "ours");
            assert_eq!(model["services"]["job"]["image"], expected);
            assert_eq!(model["services"]["app"]["build"], json!({}));
        }
    }

    #[test]
    fn subnet_in_use_is_dropped_unless_a_service_has_a_fixed_address_in_it() {
        let (mut model, taken) = (shop(), ["10.5.0.0/24".parse().unwrap()]);
        assert_eq!(spare_address(&model, "back"), None);
        assert!(separate(&mut model, &taken).unwrap()[0].contains("10.5.0.0/24"));
        assert_eq!(model["networks"]["back"], json!({}));

        let mut model = shop();
        model["services"]["web"]["networks"]["back"]["ipv4_address"] = json!("10.5.0.254");
        assert_eq!(spare_address(&model, "back"), Some(Ipv4Addr::new(10, 5, 0, 253)));
        assert!(separate(&mut model.clone(), &taken).unwrap_err().contains("network back"));
    }

    #[test]
    fn subnet_is_in_use_if_it_overlaps_another() {
        for (taken, is_in_use) in [
            ("10.5.0.0/16", true),
            ("10.5.0.128/25", true),
            ("10.5.1.0/24", false),
            ("fd00::/64", false),
        ] {
            let mut model = shop();
            model["services"]["web"]["networks"]["back"]["ipv4_address"] = json!("10.5.0.254");
            let refusal = separate(&mut model, &[taken.parse().unwrap()]).err();
            assert_eq!(refusal.is_some(), is_in_use, "{taken}");
        }
    }
}
