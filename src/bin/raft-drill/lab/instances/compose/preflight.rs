//! Checks docker and the images, before a run starts anything.

use super::model::{entries, replicas, text};
use super::plan::Plan;
use super::plan::separation::{built_images, short_name};
use crate::lab::report::secrets::output;
use crate::shared::docker::{self, docker};
use ipnet::IpNet;
use std::collections::BTreeSet;

const SOCKET_ADVICE: &str = "Start docker. If the lab itself runs in a container, grant it \
     docker's socket with `--volume /var/run/docker.sock:/var/run/docker.sock`";

/// Checks that docker's engine answers, and that Compose is installed.
pub fn check_tools() -> Result<(), String> {
    docker(&["--version"]).map_err(|why| format!("--compose needs docker: {why}"))?;
    docker(&["version", "--format", "{{.Server.Version}}"])
        .map_err(|why| format!("--compose needs a running docker: {why}\n{SOCKET_ADVICE}"))?;
    docker(&["compose", "version"]).map(drop).map_err(|_| {
        "--compose needs Compose v2, which is the command `docker compose`: install it".to_owned()
    })
}

/// The subnets of all networks that exist.
pub fn taken_subnets() -> Result<Vec<IpNet>, String> {
    let networks = docker(&["network", "ls", "--quiet"])?;
    let format = "{{range .IPAM.Config}}{{.Subnet}} {{end}}";
    let mut command = docker::command(&["network", "inspect", "--format", format]);
    // The exit code is ignored, because a network may vanish between the two commands.
    let found = command.args(networks.lines()).output().map_err(|why| why.to_string())?;
    let subnets = String::from_utf8_lossy(&found.stdout);
    Ok(subnets.split_whitespace().filter_map(|subnet| subnet.parse().ok()).collect())
}

pub fn has_image(image: &str) -> bool {
    docker(&["image", "inspect", "--format", "{{.Id}}", "--", image]).is_ok()
}

/// Checks the lab's own image, and pulls those of the project that Compose would pull.
pub fn check_images(plan: &Plan) -> Result<(), String> {
    if !has_image(&plan.image) {
        return Err(format!(
            "the lab's image {:?} is missing, and is never pulled: run `docker compose build` in a \
             clone of raft-node, or name the image in NODE_IMAGE",
            plan.image
        ));
    }
    let services = || entries(&plan.model["services"]);
    let built: BTreeSet<String> =
        services().flat_map(|(name, _)| built_images(&plan.model, name)).collect();
    for (name, service) in services().filter(|(_, service)| replicas(service) > 0) {
        let image = text(&service["image"]);
        if image.is_empty() || built.contains(short_name(image)) || has_image(image) {
            continue;
        }
        let missing = format!("the image {image:?} of the service {name} is missing");
        if service["pull_policy"] == "never" {
            return Err(format!(
                "{missing}, and its pull_policy is never: build or load the image"
            ));
        }
        output::progress(&format!("The lab pulls {image:?}"));
        let platform = service["platform"].as_str().map(|name| format!("--platform={name}"));
        let mut pull = docker::command(&["pull", "--quiet"]);
        docker::output(pull.args(platform).args(["--", image]))
            .map_err(|why| format!("{missing}: build or pull the image. {why}"))?;
    }
    Ok(())
}
