//! The settings with which a copy of the project could harm what is the user's, or with which the
//! lab cannot work.

use super::model::{entries, items, replicas, text};
use serde_json::Value;

const ALLOW: &str = "The faults could damage the data there. Give --allow-mounts, or list only \
                     the harmless mounts in a second --compose file, as `volumes: !override […]`";

/// Refuses the mounts through which a container could change what outlasts the run.
pub fn check_mounts(model: &Value) -> Result<(), String> {
    let mut found = Vec::new();
    for (name, service) in entries(&model["services"]).filter(|(_, it)| replicas(it) > 0) {
        let mounts = items(&service["volumes"]).filter_map(|mount| lasting_mount(model, mount));
        let borrowed = items(&service["volumes_from"])
            .filter_map(|from| text(from).strip_prefix("container:"))
            .map(|container| format!("the volumes of the container {container:?}"));
        let socket = (service["use_api_socket"] == true).then(|| "docker's socket".to_owned());
        let all = mounts.chain(borrowed).chain(socket);
        found.extend(all.map(|what| format!("\n  the service {name} mounts {what}")));
    }
    if found.is_empty() {
        return Ok(());
    }
    Err(format!("the project shares storage with this host:{}\n{ALLOW}", found.concat()))
}

fn lasting_mount(model: &Value, mount: &Value) -> Option<String> {
    let (source, is_writable) = (text(&mount["source"]), mount["read_only"] != true);
    let volume = &model["volumes"][source];
    let options = &volume["driver_opts"];
    let is_local = matches!(text(&volume["driver"]), "" | "local")
        && (entries(options).next().is_none() || options["type"] == "tmpfs");
    match text(&mount["type"]) {
        // A read-only mount of a socket still takes commands.
        "bind" if source.rsplit('.').next() == Some("sock") => {
            Some(format!("the socket {source:?}"))
        }
        "bind" if is_writable => Some(format!("{source:?}, as a writable bind mount")),
        "volume" if volume["external"] == true => {
            Some(format!("the external volume {:?}", volume["name"].as_str().unwrap_or(source)))
        }
        "volume" if is_writable && !is_local => {
            Some(format!("the volume {source:?}, whose driver keeps its data elsewhere"))
        }
        _ => None,
    }
}

/// Refuses the features that the lab cannot honour. `instances` names the services under test.
pub fn check_features(model: &Value, instances: &[String]) -> Result<(), String> {
    for (name, service) in entries(&model["services"]).filter(|(_, it)| replicas(it) > 0) {
        let refusal = |key: &str, why: &str| {
            Err(format!(
                "the lab cannot honour `{key}: {}` of the service {name}, because {why}. Remove \
                 the setting in a second --compose file, with `{key}: !reset null`",
                service[key]
            ))
        };
        match text(&service["network_mode"]) {
            "" => {}
            _ if instances.contains(name) => {
                return refusal("network_mode", "an instance needs a network of its own");
            }
            mode if mode == "none" || mode.starts_with("service:") => {}
            _ => return refusal("network_mode", "the run uses only its own networks"),
        }
        let is_foreign = |key: &&str| text(&service[key]).starts_with("container:");
        if let Some(key) = ["pid", "ipc"].into_iter().find(is_foreign) {
            return refusal(key, "the run touches no container that it has not started");
        }
        // In a shared process namespace, a daemon does not descend from the first process.
        if instances.contains(name) && !text(&service["pid"]).is_empty() {
            return refusal("pid", "a freeze would miss the instance's daemons");
        }
        if let Some(key) = ["external_links", "provider"].iter().find(|key| !service[key].is_null())
        {
            return refusal(key, "the run uses nothing outside its own project");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn mount_is_refused_by_name_if_it_can_change_what_outlasts_the_run() {
        let volumes = json!({
            "own": {"name": "shop_own"},
            "shared": {"name": "prod-data", "external": true},
            "folder": {"driver_opts": {"type": "none", "o": "bind", "device": "/srv"}},
            "memory": {"driver_opts": {"type": "tmpfs"}},
            "cloud": {"driver": "rexray"},
        });
        for (kind, source, is_read_only, named) in [
            ("bind", "/home/a/data", false, Some("/home/a/data")),
            ("bind", "/home/a/data", true, None),
            ("bind", "/var/run/docker.sock", true, Some("docker.sock")),
            ("volume", "own", false, None),
            ("volume", "", false, None),
            ("volume", "shared", true, Some("prod-data")),
            ("volume", "folder", false, Some("folder")),
            ("volume", "folder", true, None),
            ("volume", "memory", false, None),
            ("volume", "cloud", false, Some("cloud")),
            ("tmpfs", "", false, None),
        ] {
            let mount = json!({"type": kind, "source": source, "read_only": is_read_only});
            let model = json!({"services": {"app": {"volumes": [mount]}}, "volumes": volumes});
            let why = check_mounts(&model).err();
            assert_eq!(why.is_some(), named.is_some(), "{mount}");
            assert!(why.unwrap_or_default().contains(named.unwrap_or_default()), "{mount}");
        }
        let borrows = |from| json!({"services": {"app": {"volumes_from": [from]}}});
        assert!(check_mounts(&borrows("container:db")).unwrap_err().contains("\"db\""));
        assert_eq!(check_mounts(&borrows("db")), Ok(()));
    }

    #[test]
    fn feature_is_refused_by_name_if_it_reaches_beyond_the_project() {
        for (name, key, value, is_refused) in [
            ("app", "network_mode", json!("host"), true),
            ("app", "network_mode", json!("service:side"), true),
            ("side", "network_mode", json!("host"), true),
            ("side", "network_mode", json!("container:vpn"), true),
            ("side", "network_mode", json!("service:app"), false),
            ("side", "network_mode", json!("none"), false),
            ("app", "pid", json!("container:other"), true),
            ("app", "pid", json!("service:side"), true),
            ("app", "pid", json!("host"), true),
            ("side", "pid", json!("service:app"), false),
            ("app", "external_links", json!(["db"]), true),
            ("app", "links", json!(["db"]), false),
        ] {
            let model = json!({"services": {name: {key: value}}});
            let why = check_features(&model, &["app".to_owned()]).err();
            assert_eq!(why.is_some(), is_refused, "{model}");
            assert!(why.is_none_or(|why| why.contains(key) && why.contains(name)), "{model}");
        }
    }
}
