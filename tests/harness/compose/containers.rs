//! Injects faults into the members' containers, and reads the state that the members report.

use std::time::Duration;

use raft_node::proto::etcdserverpb as pb;

use super::docker::{MOVED, built_before, compose, compose_in, docker};
use crate::cluster::Lead;
use crate::{Client, eventually, within};

/// The published client port and peer port of members 1 to 5.
const PORTS: [(u16, u16); 5] =
    [(2379, 5001), (22379, 5002), (32379, 5003), (42379, 5004), (52379, 5005)];

/// The members that a new cluster has.
const FIRST: [u64; 3] = [1, 2, 3];

/// The member that the compose file makes the preferred leader.
pub const PREFERRED: u64 = 1;

/// The network that Raft runs over.
const PEERS: &str = "raft_peers";

/// The compose arguments that remove everything, including the members in optional compose
/// profiles. `--timeout=0` skips the graceful stop, because no data is kept and the last leader
/// would wait for a successor.
const DOWN: [&str; 6] =
    ["--profile=grow", "--profile=replica", "down", "--volumes", "--remove-orphans", "--timeout=0"];

/// A member that is silent for this long counts as unreachable.
const DEADLINE: Duration = Duration::from_secs(2);

/// The polling interval for docker's health checks, which run once a second. Each poll starts a
/// process, and the members need the same cores.
const HEALTH_LOOK_EVERY: Duration = Duration::from_millis(50);

/// Timeout for containers to start, join and catch up.
const GROWN_WITHIN: Duration = Duration::from_mins(1);

/// The cluster of the compose file.
pub struct Containers {
    /// The current members.
    ids: Vec<u64>,
}

/// The container of a member.
pub fn name(id: u64) -> String {
    format!("node{id}")
}

#[allow(clippy::unused_self, reason = "`self` proves that the containers exist")]
impl Containers {
    /// Builds the image, unless `NODE_IMAGE` is set, and starts three new members.
    pub fn up() -> Result<Self, String> {
        if built_before().is_none() {
            println!("building the image (some minutes, the first time)");
            compose(&["build"])?;
        }
        let mut containers = Self { ids: Vec::new() };
        containers.start_anew()?;
        Ok(containers)
    }

    /// Removes the containers and their data. The caller must then start members 1 to 3.
    pub fn clear(&mut self) -> Result<(), String> {
        compose(&DOWN)?;
        self.ids = FIRST.to_vec();
        Ok(())
    }

    /// Removes the containers and their data, and creates new containers without starting them.
    pub fn create_anew(&mut self) -> Result<(), String> {
        self.clear()?;
        compose(&["up", "--no-start", "--no-build"]).map(drop)
    }

    fn start_anew(&mut self) -> Result<(), String> {
        self.clear()?;
        compose(&["up", "-d", "--no-build"]).map(drop)
    }

    /// Replaces the cluster with three new members, and waits until they are healthy. Ids that an
    /// earlier test removed can then be used again.
    pub async fn begin_anew(&mut self) -> Lead {
        self.start_anew().unwrap_or_else(|error| panic!("{error}"));
        self.settled().await
    }

    /// Removes all containers, networks and volumes of the cluster.
    pub fn down(&self) {
        if let Err(error) = compose(&DOWN) {
            println!("the cluster could not be taken down: {error}");
        }
    }

    /// Prints the end of the members' logs.
    pub fn print_logs(&self) {
        for id in self.ids() {
            let log = docker(&["logs", "--timestamps", "--tail", "100", &name(id)]);
            println!("---- {}\n{}", name(id), log.unwrap_or_else(|error| error));
        }
    }

    /// The ids of all members.
    pub fn ids(&self) -> Vec<u64> {
        self.ids.clone()
    }

    /// The ids of all members except `id`.
    pub fn others(&self, id: u64) -> Vec<u64> {
        self.ids.iter().copied().filter(|other| *other != id).collect()
    }

    /// Waits until the member on machine `by` lists `ids` as voters.
    pub async fn voters(&self, ids: &[u64], by: u64) {
        let client = self.client(by);
        within(GROWN_WITHIN, &format!("{ids:?} to be the voters"), async || {
            let request = pb::MemberListRequest { linearizable: true };
            let list = client.timely(client.members().member_list(request)).await;
            let members = list.map_err(|status| status.to_string())?.members;
            let seen: Vec<_> =
                members.iter().map(|member| (member.id, member.is_learner)).collect();
            let wanted: Vec<_> = ids.iter().map(|id| (*id, false)).collect();
            if seen == wanted { Ok(()) } else { Err(format!("(id, learner): {seen:?}")) }
        })
        .await;
    }

    /// Asserts that a removed member exits with code 0, and that docker does not restart it.
    pub async fn stays_down(&self, id: u64) {
        self.ends(id, 0, 0).await;
        self.assert_restart_policy(id);
    }

    /// Waits until docker has restarted the member `restarts` times, and leaves it stopped after an
    /// exit with `code`.
    pub async fn ends(&self, id: u64, code: i32, restarts: u32) {
        let wanted = format!("exited {code} {restarts}");
        eventually(&format!("{id} to have {wanted}"), async || {
            let state = self.inspect(id, "{{.State.Status}} {{.State.ExitCode}} {{.RestartCount}}");
            if state == wanted { Ok(()) } else { Err(state) }
        })
        .await;
    }

    /// Asserts the restart policy of the compose file: ten retries after a non-zero exit code.
    fn assert_restart_policy(&self, id: u64) {
        let policy = "{{.HostConfig.RestartPolicy.Name}} \
                      {{.HostConfig.RestartPolicy.MaximumRetryCount}}";
        assert_eq!(self.inspect(id, policy), "on-failure 10");
    }

    /// Recreates a member's container with its data and another variable, and starts it. Docker
    /// restarts it only `restarts` times: with its exponential backoff, the ten retries of the
    /// compose file would take two minutes.
    pub fn start_with(&self, id: u64, variable: String, restarts: u32) {
        self.discard(id);
        compose_in(&[variable], &["up", "--no-start", "--no-build", &name(id)])
            .unwrap_or_else(|error| panic!("{error}"));
        self.assert_restart_policy(id);
        let fewer = format!("--restart=on-failure:{restarts}");
        docker(&["update", &fewer, &name(id)]).unwrap_or_else(|error| panic!("{error}"));
        self.docker("start", id);
    }

    /// Removes a container, as if its machine was lost.
    pub fn discard(&self, id: u64) {
        docker(&["rm", "--force", &name(id)]).unwrap_or_else(|error| panic!("{error}"));
    }

    /// Recreates a member's container with its data, at the address that [`MOVED`] gives it.
    pub fn relocate(&self, id: u64) {
        compose(&["-f", MOVED, "up", "-d", "--no-build", "--no-deps", &name(id)])
            .unwrap_or_else(|error| panic!("{error}"));
    }

    /// A new client that reaches a member through its published ports.
    pub fn client(&self, id: u64) -> Client {
        let (client, peer) = PORTS[id as usize - 1];
        let (client, peer) = (format!("127.0.0.1:{client}"), format!("127.0.0.1:{peer}"));
        Client::new(id, &client, &peer).with_deadline(DEADLINE)
    }

    /// Where a member's client port is published.
    pub fn client_addr(&self, id: u64) -> String {
        format!("127.0.0.1:{}", PORTS[id as usize - 1].0)
    }

    /// `docker <verb> node<id>`, which must succeed.
    pub fn docker(&self, verb: &str, id: u64) {
        docker(&[verb, &name(id)]).unwrap_or_else(|error| panic!("{error}"));
    }

    /// Cuts a member off from its peers; its clients still reach it.
    pub fn cut(&self, id: u64) {
        let words = ["network", "disconnect", PEERS, &name(id)];
        docker(&words).unwrap_or_else(|error| panic!("{error}"));
    }

    /// Undoes [`Self::cut`] with a plain `docker network connect`, as a user would.
    pub fn reconnect(&self, id: u64) {
        let words = ["network", "connect", PEERS, &name(id)];
        docker(&words).unwrap_or_else(|error| panic!("{error}"));
    }

    /// Runs `docker inspect` on a member's container with `format`.
    pub fn inspect(&self, id: u64, format: &str) -> String {
        docker(&["inspect", "--format", format, &name(id)])
            .unwrap_or_else(|error| panic!("{error}"))
    }

    /// Runs `docker inspect` on the containers of `ids`, in their order.
    pub fn inspect_all(&self, ids: &[u64], format: &str) -> Vec<String> {
        let names: Vec<String> = ids.iter().map(|id| name(*id)).collect();
        let mut words = vec!["inspect", "--format", format];
        words.extend(names.iter().map(String::as_str));
        let found = docker(&words).unwrap_or_else(|error| panic!("{error}"));
        found.lines().map(str::to_owned).collect()
    }

    /// The latest result of docker's health check: `starting`, `healthy` or `unhealthy`.
    pub fn docker_health(&self, id: u64) -> String {
        self.inspect(id, "{{.State.Health.Status}}")
    }

    /// Waits until docker reports the health of these members as `wanted`.
    pub async fn docker_says(&self, ids: &[u64], wanted: &str) {
        eventually(&format!("docker to call {ids:?} {wanted}"), async || {
            let found = self.inspect_all(ids, "{{.State.Health.Status}}");
            if found.iter().all(|health| health == wanted) {
                return Ok(());
            }
            tokio::time::sleep(HEALTH_LOOK_EVERY).await;
            Err(format!("{found:?}"))
        })
        .await;
    }

    /// Heals all faults, and waits until all members are healthy under one leader.
    pub async fn settled(&self) -> Lead {
        let state_and_networks = "{{.State.Status}} \
            {{range $name, $_ := .NetworkSettings.Networks}}{{$name}} {{end}}";
        let found = self.inspect_all(&self.ids, state_and_networks);
        for (id, found) in self.ids().into_iter().zip(found) {
            match found.split(' ').next() {
                Some("running") => {}
                Some("paused") => self.docker("unpause", id),
                _ => self.docker("start", id),
            }
            if !found.contains(PEERS) {
                self.reconnect(id);
            }
        }
        self.docker_says(&self.ids(), "healthy").await;
        self.no_transfer_pending().await;
        self.led(&self.ids()).await
    }

    /// Waits until no leadership transfer to the preferred leader is pending. It asks that member
    /// directly, because docker's health status may date from before a short fault.
    pub async fn no_transfer_pending(&self) {
        if !self.ids.contains(&PREFERRED) {
            return;
        }
        let client = self.client(PREFERRED);
        eventually("the preferred leader to expect no transfer", async || {
            client
                .serves("preferred-leader")
                .await
                .then_some(())
                .ok_or("a transfer is pending".to_owned())
        })
        .await;
    }

    /// Waits until these members agree that one of them leads.
    pub async fn led(&self, ids: &[u64]) -> Lead {
        let clients: Vec<Client> = ids.iter().map(|id| self.client(*id)).collect();
        eventually(&format!("{ids:?} to agree on a leader"), async || agreed(&clients).await).await
    }

    /// Waits until member `id` has applied up to the current Raft index of member `with`.
    pub async fn caught_up(&self, id: u64, with: u64) {
        let goal = self.client(with).status().await.expect("a healthy member").raft_index;
        let client = self.client(id);
        let what = format!("member {id} to apply up to {goal}");
        eventually(&what, async || {
            let status = client.status().await.map_err(|error| error.to_string())?;
            let applied = status.raft_applied_index;
            if applied >= goal { Ok(()) } else { Err(format!("applied {applied}")) }
        })
        .await;
    }
}

async fn agreed(clients: &[Client]) -> Result<Lead, String> {
    let mut leads = Vec::new();
    for client in clients {
        let status = client.status().await.map_err(|error| format!("{}: {error}", client.id))?;
        leads.push(Lead { id: status.leader, term: status.raft_term });
    }
    let first = leads[0];
    let is_one_of_them = clients.iter().any(|client| client.id == first.id);
    let agreed = is_one_of_them && leads.iter().all(|lead| *lead == first);
    agreed.then_some(first).ok_or_else(|| format!("{leads:?}"))
}
