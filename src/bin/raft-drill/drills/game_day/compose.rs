//! The compose project of the running members: which containers it has, and how a machine is added
//! and removed.
//!
//! Docker's labels contain the path of the project's files, so the tool works in any directory. The
//! commands are those of `docs/membership.md`.

use crate::shared::docker::{compose, docker, inspect, output};
use crate::shared::grpc::Endpoint;
use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};

/// Machines of the compose file that are not initial members, and the variables for their ids.
pub const SPARES: [Spare; 2] = [
    Spare { name: "node4", id: "NODE4_ID", replaces: "NODE4_REPLACES" },
    Spare { name: "node5", id: "NODE5_ID", replaces: "NODE5_REPLACES" },
];
const PROFILE: &str = "grow";

/// The client port inside a container.
const CLIENT_PORT: &str = "2379/tcp";

/// A machine that may join.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Spare {
    /// The name of the service and of its container.
    pub name: &'static str,
    id: &'static str,
    replaces: &'static str,
}

/// A compose project, as read from a container's labels.
#[derive(Clone, Debug)]
pub struct Compose {
    name: String,
    files: Vec<String>,
    directory: PathBuf,
    /// The members' image, which may differ from the compose file's default.
    image: String,
}

impl Compose {
    /// The project of a running container.
    pub fn of(container: &str) -> Result<Self, String> {
        let label = |name: &str| {
            let format = format!("{{{{index .Config.Labels \"com.docker.compose.{name}\"}}}}");
            inspect(container, &format)
        };
        let name = label("project").map_err(|why| {
            format!("{why}\nIs the cluster running? `docker compose up --build -d` starts it")
        })?;
        if name.is_empty() {
            return Err(format!("{container} does not belong to a compose project"));
        }
        Ok(Self {
            name,
            files: label("project.config_files")?.split(',').map(str::to_owned).collect(),
            directory: label("project.working_dir")?.into(),
            image: inspect(container, "{{.Config.Image}}")?,
        })
    }

    /// The project's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The members' image.
    pub fn image(&self) -> &str {
        &self.image
    }

    /// The name and client endpoint of each running member, sorted by name.
    pub fn members(&self) -> Result<Vec<(String, Endpoint)>, String> {
        let project = format!("label=com.docker.compose.project={}", self.name);
        let names = docker(&["ps", "--filter", &project, "--format", "{{.Names}}"])?;
        let mut names: Vec<&str> = names.lines().collect();
        names.sort_unstable();
        let endpoint = |name: &&str| Some(((*name).to_owned(), client_endpoint(name).ok()?));
        Ok(names.iter().filter_map(endpoint).collect())
    }

    /// Why `spare` cannot be used, if so: its container exists already, or its volume holds data.
    pub fn obstacle(&self, spare: Spare) -> Option<String> {
        let name = spare.name;
        if docker(&["container", "inspect", name]).is_ok() {
            return Some(format!("there is a container {name} already"));
        }
        // Older compose versions create all volumes at once, so an empty one is no obstacle.
        let volume = format!("{}_{name}", self.name);
        match size(&volume) {
            Ok(None) => None,
            Ok(Some(size)) => Some(format!("the volume {volume} holds {size} already")),
            Err(why) => Some(why),
        }
    }

    /// Starts a machine as member `id`, replacing the dead member `replaces` if given.
    pub fn start(&self, spare: Spare, id: u64, replaces: Option<u64>) -> Result<Endpoint, String> {
        let replaces = replaces.map_or(String::new(), |old| old.to_string());
        let shell = [(spare.id, id.to_string()), (spare.replaces, replaces)];
        self.run(&shell, &["up", "-d", "--no-build", "--no-deps", spare.name])?;
        client_endpoint(spare.name)
    }

    /// Removes a machine's container and volume.
    pub fn discard(&self, spare: Spare) -> Result<(), String> {
        let format = "{{range .Mounts}}{{.Name}} {{end}}";
        let volumes = inspect(spare.name, format)?;
        self.run(&[], &["rm", "--stop", "--force", spare.name])?;
        volumes
            .split_whitespace()
            .try_for_each(|volume| docker(&["volume", "rm", volume]).map(drop))
    }

    /// Appends unused member ids to the project's `.env`. The game day has used up the compose
    /// file's default ids, and a member id must not be reused.
    pub fn remember_ids(&self, next: u64) -> Result<PathBuf, String> {
        let path = self.directory.join(".env");
        let lines: Vec<String> =
            SPARES.iter().zip(next..).map(|(spare, id)| format!("{}={id}\n", spare.id)).collect();
        let file = File::options().create(true).append(true).open(&path);
        let written = file.and_then(|mut file| file.write_all(lines.concat().as_bytes()));
        written.map(|()| path.clone()).map_err(|error| format!("{}: {error}", path.display()))
    }

    fn run(&self, shell: &[(&str, String)], words: &[&str]) -> Result<(), String> {
        let mut command = compose();
        command.args(["--project-name", &self.name]);
        for file in &self.files {
            command.args(["--file", file]);
        }
        command
            .args(["--profile", PROFILE])
            .args(words)
            .current_dir(directory_or_here(&self.directory))
            .env("NODE_IMAGE", &self.image)
            .envs(shell.iter().map(|(name, value)| (name, value)));
        output(&mut command).map(drop)
    }
}

/// Returns `directory` if it exists, else the current directory. The project's directory may be on
/// another host, and absolute paths of compose files work without it.
fn directory_or_here(directory: &Path) -> &Path {
    if directory.is_dir() { directory } else { Path::new(".") }
}

/// A volume's size as docker prints it; `None` if it is empty or does not exist.
fn size(volume: &str) -> Result<Option<String>, String> {
    let volumes = docker(&["system", "df", "--verbose", "--format", "{{json .Volumes}}"])?;
    size_in(&volumes, volume)
}

fn size_in(volumes: &str, wanted: &str) -> Result<Option<String>, String> {
    #[derive(serde::Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Volume {
        name: String,
        size: String,
    }
    let volumes: Vec<Volume> = serde_json::from_str(volumes)
        .map_err(|error| format!("cannot parse docker's volume list: {error}"))?;
    let found = volumes.into_iter().find(|volume| volume.name == wanted);
    Ok(found.map(|volume| volume.size).filter(|size| size != "0B"))
}

/// The address on this host at which docker publishes the container's client port.
fn client_endpoint(container: &str) -> Result<Endpoint, String> {
    let published = docker(&["port", container, CLIENT_PORT])?;
    reachable(published.lines().next().unwrap_or_default()).parse()
}

/// Replaces a wildcard host in a published address with loopback.
fn reachable(published: &str) -> String {
    match published.rsplit_once(':') {
        Some(("0.0.0.0" | "[::]" | "::", port)) => format!("127.0.0.1:{port}"),
        Some(_) | None => published.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn docker_volume_size_is_none_when_the_volume_is_empty_or_missing() {
        let volumes = r#"[{"Name":"p_node4","Size":"0B"},{"Name":"p_node5","Size":"12kB"}]"#;
        assert_eq!(size_in(volumes, "p_node4"), Ok(None));
        assert_eq!(size_in(volumes, "p_node5"), Ok(Some("12kB".to_owned())));
        assert_eq!(size_in(volumes, "p_node6"), Ok(None));
        assert!(size_in("", "p_node4").is_err());
    }

    #[test]
    fn docker_port_published_on_a_wildcard_address_is_dialled_on_loopback() {
        assert_eq!(reachable("127.0.0.1:2379"), "127.0.0.1:2379");
        assert_eq!(reachable("0.0.0.0:2379"), "127.0.0.1:2379");
        assert_eq!(reachable("[::]:2379"), "127.0.0.1:2379");
    }
}
