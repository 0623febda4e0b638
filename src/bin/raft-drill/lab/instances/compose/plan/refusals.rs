//! The settings with which a copy of the project could harm what is the user's, or with which the
//! lab cannot work.

use crate::lab::instances::compose::model::{entries, items, replicas, text};
use crate::lab::instances::compose::mounts::{
    COPY_BYTES_MAX, Examinations, Kind, is_harmless_device, is_writable_bind, read_only_paths,
};
use serde_json::Value;

const ALLOW: &str = "Change the settings in a second --compose file, as with `volumes: !override \
     […]`. Or give --allow-mounts, with which the run writes to the originals and may damage them";
/// The capabilities that act on the host's kernel, and not on the container's own namespaces.
const HOST_CAPABILITIES: [&str; 5] = ["ALL", "SYS_ADMIN", "SYS_MODULE", "SYS_RAWIO", "SYS_TIME"];

/// Refuses the mounts and privileges through which a container could change what outlasts the run.
/// `examined` says what the mounted paths hold, as far as that is known.
pub fn check_mounts(model: &Value, examined: &Examinations) -> Result<(), String> {
    let mut found = Vec::new();
    for (name, service) in entries(&model["services"]).filter(|(_, it)| replicas(it) > 0) {
        let mounts =
            items(&service["volumes"]).filter_map(|mount| lasting_mount(model, mount, examined));
        let paths = read_only_paths(model, service).filter(|it| !is_harmless_device(it));
        let hazards = paths
            .filter_map(|path| Some(format!("{path:?}, {}", examined.get(path)?.hazard.as_ref()?)));
        let borrowed = items(&service["volumes_from"])
            .filter_map(|from| text(from).strip_prefix("container:"))
            .map(|container| format!("the volumes of the container {container:?}"));
        let socket = (service["use_api_socket"] == true).then(|| "docker's socket".to_owned());
        let all = mounts.chain(hazards).chain(borrowed).chain(socket);
        found.extend(all.map(|what| format!("\n  the service {name} mounts {what}")));
        found.extend(privileges(service).map(|what| format!("\n  the service {name} has {what}")));
    }
    if found.is_empty() {
        return Ok(());
    }
    Err(format!("the project shares storage or devices with this host:{}\n{ALLOW}", found.concat()))
}

/// A writable bind mount lasts only if the lab cannot copy it.
fn lasting_mount(model: &Value, mount: &Value, examined: &Examinations) -> Option<String> {
    let source = text(&mount["source"]);
    let written = examined.get(source).filter(|_| is_writable_bind(mount));
    let volume = &model["volumes"][source];
    let options = &volume["driver_opts"];
    let is_memory = options["type"] == "tmpfs" && !text(&options["o"]).contains("bind");
    let is_local = matches!(text(&volume["driver"]), "" | "local")
        && (entries(options).next().is_none() || is_memory);
    match text(&mount["type"]) {
        "bind" if is_harmless_device(source) => None,
        // A read-only mount of a socket still takes commands.
        "bind" if source.rsplit('.').next() == Some("sock") => {
            Some(format!("the socket {source:?}"))
        }
        "bind" if let Some(found) = written.filter(|it| it.kind == Kind::Channel) => {
            Some(format!("{source:?}, {}", found.hazard.as_deref().unwrap_or("which is no file")))
        }
        "bind" if written.is_some_and(|found| found.is_large) => Some(format!(
            "{source:?} without `:ro`, and the lab copies no more than {} GiB of a mount",
            COPY_BYTES_MAX >> 30
        )),
        "volume" if volume["external"] == true => {
            Some(format!("the external volume {:?}", volume["name"].as_str().unwrap_or(source)))
        }
        // Even for a read-only mount, docker calls the volume's server, and fills an empty volume.
        "volume" if !is_local => {
            Some(format!("the volume {source:?}, whose driver keeps its data elsewhere"))
        }
        "bind" | "volume" | "tmpfs" | "image" => None,
        other => Some(format!("{source:?}, of the type {other:?}")),
    }
}

/// The settings of `service` that give it the host's devices, memory or processes.
fn privileges(service: &Value) -> impl Iterator<Item = String> {
    let is_hosts = |capability: &&Value| {
        HOST_CAPABILITIES.contains(&text(capability).to_uppercase().trim_start_matches("CAP_"))
    };
    let hooks = ["pre_start", "post_start", "pre_stop"].iter().flat_map(|key| items(&service[key]));
    let is_privileged = hooks.chain([service]).any(|it| it["privileged"] == true);
    let devices = [
        ("devices", &service["devices"]),
        ("device_cgroup_rules", &service["device_cgroup_rules"]),
        ("gpus", &service["gpus"]),
        ("reservations.devices", &service["deploy"]["resources"]["reservations"]["devices"]),
    ];
    let devices = devices.into_iter().filter(|(_, list)| items(list).next().is_some());
    let shared = ["pid", "ipc"].into_iter().filter(|key| service[key] == "host");
    let capabilities = items(&service["cap_add"]).filter(is_hosts);
    // With this option, a container writes to the settings of the host's kernel.
    let is_unmasked = |option: &&Value| text(option).starts_with("systempaths");
    let options = items(&service["security_opt"]).filter(is_unmasked);
    (devices.map(|(key, _)| format!("`{key}`")))
        .chain(is_privileged.then(|| "`privileged`".to_owned()))
        .chain(shared.map(|key| format!("`{key}: host`")))
        .chain(capabilities.map(|capability| format!("`cap_add: {}`", text(capability))))
        .chain(options.map(|option| format!("`security_opt: {}`", text(option))))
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
        let outside = ["external_links", "provider", "models"];
        if let Some(key) = outside.iter().find(|key| !service[key].is_null()) {
            return refusal(key, "the run uses nothing outside its own project");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::instances::compose::mounts::Examination;
    use serde_json::json;

    fn check_mounts(model: &Value) -> Result<(), String> {
        let found = |kind, what: &str| Examination {
            kind,
            hazard: Some(what.into()),
            ..Default::default()
        };
        let examined = [
            ("/run/db", found(Kind::Channel, "a socket")),
            ("/dev/null", found(Kind::Channel, "a device")),
            ("/run", found(Kind::Folder, "a folder with the socket")),
            ("/huge", Examination { kind: Kind::Folder, is_large: true, ..Default::default() }),
        ];
        super::check_mounts(model, &examined.map(|(path, it)| (path.to_owned(), it)).into())
    }

    #[test]
    fn device_and_privilege_are_refused_like_a_mount() {
        let reserved = json!({"resources": {"reservations": {"devices": [{}]}}});
        let files = json!({"socket": {"file": "/run/db"}, "plain": {"file": "/key"}});
        for (key, value, named) in [
            ("devices", json!([{"source": "/dev/sda", "permissions": "r"}]), Some("`devices`")),
            ("device_cgroup_rules", json!(["b 8:* r"]), Some("device_cgroup_rules")),
            ("gpus", json!([{"count": -1}]), Some("gpus")),
            ("deploy", reserved, Some("reservations.devices")),
            ("privileged", json!(true), Some("privileged")),
            ("post_start", json!([{"privileged": true}]), Some("privileged")),
            ("post_start", json!([{"user": "root"}]), None),
            ("pid", json!("host"), Some("pid: host")),
            ("ipc", json!("host"), Some("ipc: host")),
            ("ipc", json!("shareable"), None),
            ("cap_add", json!(["cap_sys_admin"]), Some("cap_sys_admin")),
            ("cap_add", json!(["NET_ADMIN", "IPC_LOCK"]), None),
            ("security_opt", json!(["systempaths=unconfined"]), Some("systempaths")),
            ("security_opt", json!(["no-new-privileges:true"]), None),
            ("secrets", json!([{"source": "socket"}]), Some("a socket")),
            ("configs", json!([{"source": "socket"}]), Some("a socket")),
            ("secrets", json!([{"source": "plain"}]), None),
        ] {
            let services = json!({"app": {key: value}});
            let model = json!({"services": services, "secrets": files, "configs": files});
            let why = check_mounts(&model).err();
            assert_eq!(why.is_some(), named.is_some(), "{services}");
            assert!(why.unwrap_or_default().contains(named.unwrap_or_default()), "{services}");
        }
    }

    #[test]
    fn mount_is_refused_by_name_if_it_can_change_what_outlasts_the_run() {
        let volumes = json!({
            "own": {"name": "shop_own"},
            "shared": {"name": "prod-data", "external": true},
            "folder": {"driver_opts": {"type": "none", "o": "bind", "device": "/srv"}},
            "memory": {"driver_opts": {"type": "tmpfs"}},
            "disguised": {"driver_opts": {"type": "tmpfs", "o": "bind", "device": "/srv"}},
            "cloud": {"driver": "rexray"},
        });
        for (kind, source, is_read_only, named) in [
            ("bind", "/home/a/data", false, None),
            (
                "bind",
                "/huge",
                false,
                Some("\"/huge\" without `:ro`, and the lab copies no more than 1 GiB"),
            ),
            ("bind", "/huge", true, None),
            ("bind", "/run", false, None),
            ("bind", "/run", true, Some("a folder with the socket")),
            ("bind", "/run/db", false, Some("a socket")),
            ("bind", "/home/a/data", true, None),
            ("bind", "/var/run/docker.sock", true, Some("docker.sock")),
            ("volume", "own", false, None),
            ("volume", "", false, None),
            ("volume", "shared", true, Some("prod-data")),
            ("volume", "folder", false, Some("folder")),
            ("volume", "folder", true, Some("folder")),
            ("volume", "memory", false, None),
            ("volume", "cloud", false, Some("cloud")),
            ("volume", "disguised", false, Some("disguised")),
            ("tmpfs", "", false, None),
            ("npipe", "engine", true, Some("engine")),
            ("bind", "/run/db", true, Some("\"/run/db\", a socket")),
            ("bind", "/dev/null", true, None),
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
            ("app", "models", json!({"llm": null}), true),
            ("app", "links", json!(["db"]), false),
        ] {
            let model = json!({"services": {name: {key: value}}});
            let why = check_features(&model, &["app".to_owned()]).err();
            assert_eq!(why.is_some(), is_refused, "{model}");
            assert!(why.is_none_or(|why| why.contains(key) && why.contains(name)), "{model}");
        }
    }
}
