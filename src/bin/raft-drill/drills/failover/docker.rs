//! Members in containers. Faults are caused with the same `docker` commands that an operator would
//! type.

use super::kernel::Container;
use crate::shared::cluster::control::{Cluster, Fault};
use crate::shared::docker::{command, docker, inspect};
use crate::shared::grpc::Endpoint;
use std::path::PathBuf;

/// Docker compose names the peer network after the project, with this suffix.
const PEER_NETWORK_SUFFIX: &str = "_peers";

/// Where the image keeps a member's data.
const DATA: &str = "/data";

/// A cluster whose members are running containers.
#[derive(Clone)]
pub struct Docker {
    containers: Vec<String>,
    endpoints: Vec<Endpoint>,
    peer_network: Option<String>,
}

impl Docker {
    /// Checks that the containers run, and finds the network between them.
    pub fn find(
        containers: &[String],
        endpoints: &[Endpoint],
        network: Option<&str>,
    ) -> Result<Self, String> {
        if containers.len() != endpoints.len() {
            return Err("--containers and --endpoints must name the same members".to_owned());
        }
        for container in containers {
            let state = inspect(container, "{{.State.Status}}")?;
            if state != "running" {
                return Err(format!("container {container} is {state}, not running"));
            }
        }
        let networks = networks_of(&containers[0])?;
        let found = networks
            .iter()
            .find(|name| network.map_or_else(|| is_peer_network(name), |wanted| wanted == *name));
        if let (Some(wanted), None) = (network, found) {
            let container = &containers[0];
            let networks = networks.join(", ");
            return Err(format!("{container} is not on the network {wanted}, but on {networks}"));
        }
        Ok(Self {
            containers: containers.to_vec(),
            endpoints: endpoints.to_vec(),
            peer_network: found.cloned(),
        })
    }

    /// Returns a copy of this cluster with `container` added as a member.
    pub fn and(&self, container: &str, endpoint: Endpoint) -> Self {
        let mut more = self.clone();
        more.containers.push(container.to_owned());
        more.endpoints.push(endpoint);
        more
    }

    /// The network between the members.
    pub fn peer_network(&self) -> Result<&str, String> {
        let missing = "cannot find the containers' peer network, because no network name ends in \
                       _peers: name the network with `drill --network`";
        self.peer_network.as_deref().ok_or_else(|| missing.to_owned())
    }

    fn container(&self, member: usize) -> Result<Container, String> {
        let found = inspect(&self.containers[member], "{{.Id}} {{.State.Pid}}")?;
        let (id, pid) = found.split_once(' ').ok_or("docker reports no process id")?;
        let pid =
            pid.parse().map_err(|_| format!("docker reports an invalid process id: {pid}"))?;
        Ok(Container { id: id.to_owned(), pid })
    }

    /// The member's address on the peer network.
    fn peer_address(&self, member: usize) -> Result<String, String> {
        let network = self.peer_network()?;
        let format = format!("{{{{(index .NetworkSettings.Networks {network:?}).IPAddress}}}}");
        inspect(&self.containers[member], &format)
    }

    /// The member's data directory on this host.
    fn data(&self, member: usize) -> Result<PathBuf, String> {
        let format = "{{range .Mounts}}{{.Destination}}={{.Source}}\n{{end}}";
        let mounts = inspect(&self.containers[member], format)?;
        let source = mounts.lines().find_map(|line| line.strip_prefix(DATA)?.strip_prefix('='));
        source.map(PathBuf::from).ok_or_else(|| format!("nothing is mounted at {DATA}"))
    }

    fn find_obstacle(&self, member: usize, fault: Fault) -> Result<(), String> {
        match fault {
            Fault::Stop | Fault::Kill | Fault::Freeze => Ok(()),
            Fault::Partition => self.peer_network().map(drop),
            Fault::OneWay => {
                self.peer_address(member)?;
                self.container(member)?.obstacle().map_or(Ok(()), Err)
            }
            Fault::SlowDisk => {
                let container = self.container(member)?;
                let obstacle = container.obstacle();
                let data = || self.data(member).map(|data| container.disk_obstacle(&data));
                obstacle.map_or_else(data, |why| Ok(Some(why)))?.map_or(Ok(()), Err)
            }
        }
    }
}

impl Cluster for Docker {
    fn endpoints(&self) -> Vec<Endpoint> {
        self.endpoints.clone()
    }

    fn name(&self, member: usize) -> String {
        self.containers[member].clone()
    }

    fn obstacle(&self, member: usize, fault: Fault) -> Option<String> {
        self.find_obstacle(member, fault).err()
    }

    fn inject(&self, member: usize, fault: Fault) -> Result<(), String> {
        let container = self.containers[member].as_str();
        match fault {
            Fault::Stop => docker(&["stop", container]).map(drop),
            Fault::Kill => docker(&["kill", container]).map(drop),
            Fault::Freeze => docker(&["pause", container]).map(drop),
            Fault::Partition => {
                docker(&["network", "disconnect", self.peer_network()?, container]).map(drop)
            }
            Fault::OneWay => self.container(member)?.block_incoming(&self.peer_address(member)?),
            Fault::SlowDisk => self.container(member)?.slow_disk(&self.data(member)?, true),
        }
    }

    fn heal(&self, member: usize, fault: Fault) -> Result<(), String> {
        let container = self.containers[member].as_str();
        match fault {
            Fault::Stop | Fault::Kill => docker(&["start", container]).map(drop),
            Fault::Freeze => docker(&["unpause", container]).map(drop),
            Fault::Partition => {
                docker(&["network", "connect", self.peer_network()?, container]).map(drop)
            }
            Fault::OneWay => self.container(member)?.unblock_incoming(&self.peer_address(member)?),
            Fault::SlowDisk => self.container(member)?.slow_disk(&self.data(member)?, false),
        }
    }

    fn is_healthy(&self, member: usize) -> Result<bool, String> {
        let format = "{{if .State.Health}}{{.State.Health.Status}}{{else}}healthy{{end}}";
        let health = inspect(&self.containers[member], format)?;
        Ok(health == "healthy")
    }

    fn log_tail(&self, member: usize) -> String {
        // Read both streams: members log to standard error, and `docker logs` preserves that.
        let container = &self.containers[member];
        match command(&["logs", "--tail", "5", container]).output() {
            Ok(logs) => String::from_utf8_lossy(&[logs.stdout, logs.stderr].concat()).into_owned(),
            Err(error) => error.to_string(),
        }
    }
}

fn is_peer_network(name: &str) -> bool {
    name == "peers" || name.ends_with(PEER_NETWORK_SUFFIX)
}

fn networks_of(container: &str) -> Result<Vec<String>, String> {
    let format = "{{range $name, $_ := .NetworkSettings.Networks}}{{$name}} {{end}}";
    let names = inspect(container, format)?;
    Ok(names.split_whitespace().map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn docker_network_is_recognised_as_the_peer_network_when_its_name_ends_in_peers() {
        assert!(is_peer_network("raft-node_peers"));
        assert!(is_peer_network("peers"));
        assert!(!is_peer_network("raft-node_clients"));
        assert!(!is_peer_network("bridge"));
    }
}
