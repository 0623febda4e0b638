//! `--client`: the container in which the commands run, if not in each instance's own.
//!
//! The lab adds an idle service for that. It has the named image, or it is a twin of the named
//! service. The twin takes over once the service's own container has ended, as an init container
//! or a box of tools does.

use super::separation;
use crate::lab::instances::compose::model::{entries, remove, replicas};
use serde_json::{Value, json};

/// The name of the idle service.
pub const SERVICE: &str = "raft-lab-client";
/// Where a client from an image has the folder of the compose file.
const PROJECT_FOLDER: &str = "/project";
/// The settings that would make a twin work, or pass for the original.
const OWN_SETTINGS: [&str; 14] = [
    "command",
    "container_name",
    "depends_on",
    "deploy",
    "hostname",
    "mac_address",
    "networks",
    "post_start",
    "pre_start",
    "pre_stop",
    "restart",
    "scale",
    "stop_signal",
    "tty",
];

pub struct Choice {
    pub name: String,
    /// Whether docker has an image of that name.
    pub is_present_image: bool,
    /// The folder of the compose file, as the model would spell it.
    pub folder: String,
}

/// Adds the idle service to `model`. Returns the services whose first container may run the
/// commands, in the order of preference. The services in `taken` do not run as the user wrote them,
/// or get faults.
pub fn add(model: &mut Value, choice: &Choice, taken: &[String]) -> Result<Vec<String>, String> {
    let Choice { name, is_present_image, folder } = choice;
    if model["services"].get(SERVICE).is_some() {
        return Err(format!("the lab needs the name {SERVICE} for itself: rename that service"));
    }
    let original = model["services"].get(name);
    let mut idle = match original {
        Some(service) => service.clone(),
        // A mistyped service must not make docker pull a stranger's image.
        None if *is_present_image || name.contains([':', '/']) => json!({
            "image": name, "working_dir": PROJECT_FOLDER, "networks": model["networks"],
            "volumes": [
                {"type": "bind", "source": folder, "target": PROJECT_FOLDER, "read_only": true},
            ],
        }),
        None => {
            let known: Vec<&str> = entries(&model["services"]).map(|(name, _)| &**name).collect();
            return Err(format!(
                "--client: the project has no service {name:?}, and docker has no such image. The \
                 services are {}. To have an image pulled, add its tag, as in {:?}",
                known.join(", "),
                format!("{name}:latest")
            ));
        }
    };
    let runs = original.is_some_and(|it| replicas(it) > 0) && !taken.contains(name);
    let networks = separation::spare_places(model, entries(&idle["networks"]).map(|it| it.0));
    for key in OWN_SETTINGS {
        remove(&mut idle, key);
    }
    if idle["network_mode"].is_null() {
        idle["networks"] = networks;
    }
    idle["healthcheck"] = json!({"disable": true});
    idle["stdin_open"] = json!(true);
    model["services"][SERVICE] = idle;
    Ok(runs.then(|| name.clone()).into_iter().chain([SERVICE.to_owned()]).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add_to_shop(name: &str, is_present_image: bool) -> Result<(Vec<String>, Value), String> {
        let fixed = json!({"back": {"ipv4_address": "10.5.0.254", "aliases": ["sql"]}});
        let mut model = json!({
            "services": {
                "db": {"image": "pg", "networks": fixed, "environment": {"A": "b"}, "scale": 2},
                "tools": {"image": "box", "networks": {"front": null}, "command": ["sh"]},
            },
            "networks": {"back": {"ipam": {"config": [{"subnet": "10.5.0.0/24"}]}}, "front": {}},
        });
        let choice = Choice { name: name.to_owned(), is_present_image, folder: "/shop".to_owned() };
        let services = add(&mut model, &choice, &["db".to_owned()])?;
        Ok((services, model["services"][SERVICE].take()))
    }

    #[test]
    fn service_is_preferred_to_its_twin_unless_it_gets_faults() {
        let (services, twin) = add_to_shop("tools", true).unwrap();
        assert_eq!(services, ["tools", SERVICE]);
        assert_eq!((&twin["image"], &twin["command"]), (&json!("box"), &Value::Null));
        assert_eq!(twin["networks"], json!({"front": {}}));

        let (services, twin) = add_to_shop("db", false).unwrap();
        assert_eq!(services, [SERVICE]);
        assert_eq!((&twin["environment"]["A"], replicas(&twin)), (&json!("b"), 1));
        assert_eq!(twin["networks"], json!({"back": {"ipv4_address": "10.5.0.253"}}));
    }

    #[test]
    fn image_joins_all_networks_and_is_pulled_only_if_it_cannot_be_a_mistyped_service() {
        for (name, is_present) in [("box", true), ("box:1", false), ("natsio/nats-box", false)] {
            let (services, idle) = add_to_shop(name, is_present).unwrap();
            assert_eq!((services, &idle["image"]), (vec![SERVICE.to_owned()], &json!(name)));
            assert_eq!(entries(&idle["networks"]).count(), 2);
            assert_eq!(idle["volumes"][0]["read_only"], true);
        }
        let why = add_to_shop("tool", false).unwrap_err();
        assert!(why.contains("db, tools") && why.contains("\"tool:latest\""), "{why}");
    }
}
