//! Follows the containers of a run, and injects the faults of their instances.

use super::census::Census;
use super::cleanup::PROJECT_LABEL;
use super::hooks;
use super::inspection::{Inspection, Status};
use super::plan::Plan;
use crate::lab::faults::Action;
use crate::lab::history::InstanceId;
use crate::lab::instances::relay::{Pipe, Tunnel};
use crate::lab::report::secrets::output;
use crate::lab::run::Stage;
use crate::shared::docker;
use futures_util::future::{BoxFuture, Shared};
use futures_util::{FutureExt as _, TryFutureExt as _};
use serde_json::Value;
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::sync::oneshot;

const LOST_DOCKER: &str =
    "the lab lost sight of the containers: was one removed, or docker stopped?";
/// A relay also ends with its container, whose exit docker reports within this time.
const EXIT_REPORTED_WITHIN: Duration = Duration::from_secs(3);

/// The freezer runs without docker's usual security profile, because that profile allows signals
/// only between containers that both have it.
const FREEZER_OPTIONS: [&str; 6] = [
    "--network=none",
    "--pid=host",
    "--userns=host",
    "--user=0",
    "--cap-add=KILL",
    "--security-opt=apparmor=unconfined",
];
const NO_FREEZER: &str = "a freeze needs a container with --pid=host: allow that in docker, or \
                          leave freeze-instance out of --scenario";

/// The tunnel to a relay, once it is open.
type Relay = Shared<BoxFuture<'static, Result<Tunnel, String>>>;

pub struct Containers {
    stage: Arc<Stage>,
    project: String,
    image: String,
    /// The settings of each service, by its name.
    services: Value,
    census: Mutex<Census>,
    /// The relay of each instance's latest life. Each start gives a container a new network.
    relays: Mutex<BTreeMap<InstanceId, Relay>>,
    /// The relay that freezes instances. Only a freeze fails if docker refuses this relay.
    freezer: Relay,
    /// Keeps docker's reports in order.
    turn: tokio::sync::Mutex<()>,
}

/// The command that runs a relay of `project`, with the further `options` of `docker run`.
pub fn relay_command(project: &str, image: &str, options: &[&str]) -> Command {
    let mut command = docker::command(&["run", "--rm", "--interactive", "--pull=never"]);
    // A logging driver would store all that the relay carries.
    command.args(["--log-driver=none", "--no-healthcheck", "--read-only", "--cap-drop=ALL"]);
    command.arg(format!("--name={project}-relay-{:08x}", rand::random::<u32>()));
    command.arg(format!("--label={PROJECT_LABEL}={project}")).args(options);
    command.args(["--entrypoint=/raft-drill", "--", image, "lab", "relay"]);
    command
}

impl Containers {
    /// Follows the containers in `census`, which have not started yet.
    pub fn follow(stage: Arc<Stage>, project: &str, plan: &Plan, census: Census) -> Arc<Self> {
        let image = &plan.image;
        let freezer = Tunnel::open(relay_command(project, image, &FREEZER_OPTIONS));
        let freezer = freezer.map_ok(|(tunnel, _)| tunnel);
        let freezer = freezer.map_err(|why| format!("{NO_FREEZER} ({why})")).boxed().shared();
        tokio::spawn(freezer.clone());
        let containers = Arc::new(Self {
            stage,
            project: project.to_owned(),
            image: image.clone(),
            services: plan.model["services"].clone(),
            census: Mutex::new(census),
            relays: Mutex::default(),
            freezer,
            turn: tokio::sync::Mutex::default(),
        });
        let follower = containers.clone();
        tokio::spawn(async move {
            let why = follower.follow_events().await.err();
            follower.give_up(&why.unwrap_or_else(|| "`docker events` has ended".to_owned()));
        });
        containers
    }

    fn census(&self) -> MutexGuard<'_, Census> {
        self.census.lock().expect("nothing panics with this lock")
    }

    /// Makes the run inconclusive, because the lab's own trouble must not fail the application.
    pub(super) fn give_up(&self, why: &str) {
        let mut history = self.stage.history();
        if history.end == 0 && history.blind_spot.is_none() {
            history.go_blind(LOST_DOCKER);
            output::progress(&format!("raft-drill: {why}"));
        }
    }

    async fn follow_events(self: &Arc<Self>) -> Result<(), String> {
        let mut command = docker::command(&["events", "--format={{.Action}}"]);
        command.args(["--filter=event=start", "--filter=event=die", "--filter=event=destroy"]);
        command.args(self.ids().iter().map(|id| format!("--filter=container={id}")));
        command.stdout(Stdio::piped()).stderr(Stdio::null());
        let mut events = docker::for_task(command).spawn().map_err(|why| why.to_string())?;
        let mut lines = BufReader::new(events.stdout.take().expect("the output is piped"));
        // One report covers all the events that have arrived.
        while let length @ 1.. = lines.fill_buf().await.map_err(|why| why.to_string())?.len() {
            lines.consume(length);
            self.refresh().await?;
        }
        Ok(())
    }

    fn ids(&self) -> Vec<String> {
        self.census().containers.iter().map(|container| container.latest.id.clone()).collect()
    }

    /// Asks docker for the state of all containers, and records what has changed.
    pub(super) async fn refresh(self: &Arc<Self>) -> Result<(), String> {
        let (_turn, now) = (self.turn.lock().await, self.stage.now());
        for (index, fresh) in Inspection::of_all(&self.ids()).await?.into_iter().enumerate() {
            let mut census = self.census();
            if census.update(index, fresh.clone(), &mut self.stage.history(), now) {
                let instance = census.containers[index].instance;
                let label =
                    instance.map_or_else(|| fresh.name(), |id| self.stage.history().name_of(id));
                tokio::spawn(read_output(self.stage.clone(), fresh.clone(), label));
                if let Some(id) = instance.filter(|_| fresh.status == Status::Alive) {
                    self.open_relay(id, fresh);
                }
            }
        }
        Ok(())
    }

    fn relays(&self) -> MutexGuard<'_, BTreeMap<InstanceId, Relay>> {
        self.relays.lock().expect("nothing panics with this lock")
    }

    fn open_relay(self: &Arc<Self>, id: InstanceId, life: Inspection) {
        let (opened, relay) = oneshot::channel();
        let relay = relay.map(|relay| relay.map_err(|ended| ended.to_string())?);
        self.relays().insert(id, relay.boxed().shared());
        tokio::spawn(self.clone().run_relay(id, life, opened));
    }

    /// Runs the relay for one `life` of an instance. An isolated instance that restarts is isolated
    /// again.
    async fn run_relay(
        self: Arc<Self>,
        id: InstanceId,
        life: Inspection,
        opened: oneshot::Sender<Result<Tunnel, String>>,
    ) {
        let network = format!("--network=container:{}", life.id);
        let options = [&*network, "--user=0", "--cap-add=NET_ADMIN"];
        let opening = async {
            let command = relay_command(&self.project, &self.image, &options);
            let (tunnel, closed) = Tunnel::open(command).await?;
            if self.suffers(id, Action::Isolate) {
                tunnel.isolate().await?;
            }
            Ok::<_, String>((tunnel, closed))
        };
        let why = match opening.await {
            Ok((tunnel, closed)) => {
                opened.send(Ok(tunnel)).ok();
                closed.await.ok();
                "the relay has exited".to_owned()
            }
            Err(why) => {
                opened.send(Err(why.clone())).ok();
                why
            }
        };
        tokio::time::sleep(EXIT_REPORTED_WITHIN).await;
        if !self.has_ended(id, &life).await {
            self.give_up(&format!("the lab cannot reach into {}: {why}", life.name()));
        }
    }

    async fn has_ended(self: &Arc<Self>, id: InstanceId, life: &Inspection) -> bool {
        let is_known = self.refresh().await.is_ok();
        let latest = self.of(id);
        is_known && (latest.status != Status::Alive || latest.started != life.started)
    }

    /// The latest report on the container of an instance.
    pub fn of(&self, id: InstanceId) -> Inspection {
        self.census().of_instance(id).expect("each instance has a container").clone()
    }

    /// Like [`of`](Self::of), for a container that runs.
    pub fn running(&self, id: InstanceId) -> Result<Inspection, String> {
        let container = Some(self.of(id)).filter(|container| container.status == Status::Alive);
        container.ok_or_else(|| "the container does not run".to_owned())
    }

    /// Whether a fault with this `action` now hits the instance `id`.
    pub(super) fn suffers(&self, id: InstanceId, action: Action) -> bool {
        self.stage
            .active
            .borrow()
            .iter()
            .any(|fault| fault.kind.action() == Some(action) && fault.hits(id))
    }

    async fn tunnel(&self, id: InstanceId) -> Result<Tunnel, String> {
        self.running(id)?;
        let relay = self.relays().get(&id).cloned().ok_or("the container has no relay")?;
        relay.await
    }

    /// Connects from within the network of an instance. `localhost` also stands for the container's
    /// own addresses, because a service may listen only there.
    pub async fn dial(&self, id: InstanceId, host: &str, port: u16) -> Result<Pipe, String> {
        let tunnel = self.tunnel(id).await?;
        if host != "localhost" {
            return tunnel.dial(host, port).await;
        }
        let first = tunnel.dial("127.0.0.1", port).await;
        let own = self.of(id).addresses.into_iter().map(|address| address.to_string());
        for address in own.chain(["::1".to_owned()]).filter(|_| first.is_err()) {
            if let Ok(pipe) = tunnel.dial(&address, port).await {
                return Ok(pipe);
            }
        }
        first
    }

    /// The index in `Etcd::processes` of the caller with the address `ip`.
    pub(super) async fn process_at(self: &Arc<Self>, ip: IpAddr) -> Option<usize> {
        let stage = &self.stage;
        let known = || self.census().process_at(ip, &mut stage.history(), stage.now());
        if known().is_none() && !ip.is_loopback() {
            self.refresh().await.ok();
        }
        known().or_else(|| self.census().stranger_at(ip, &mut stage.history(), stage.now()))
    }

    async fn command(self: &Arc<Self>, verb: &str, id: InstanceId) -> Result<(), String> {
        docker::run(docker::command(&[verb, &self.of(id).id])).await?;
        self.refresh().await
    }

    /// Runs the hooks with this `key`. The fault goes on without a hook that fails, as a real one
    /// would.
    async fn run_hooks(&self, key: &str, id: InstanceId) {
        let container = self.of(id);
        let all = &self.services[&container.replica.service][key];
        if let Err(why) = hooks::run(all, &container.id).await {
            let note = format!("The hook {key} of {} failed: {why}", container.name());
            self.stage.history().course.notes.push(note);
        }
    }

    async fn start(self: &Arc<Self>, id: InstanceId) -> Result<(), String> {
        self.command("start", id).await?;
        self.run_hooks("post_start", id).await;
        Ok(())
    }

    /// Returns once `action` is in effect.
    pub async fn inject(self: &Arc<Self>, id: InstanceId, action: Action) -> Result<(), String> {
        let kill = async {
            // Docker reports the death only after it has taken the container's network down.
            self.stage.history().instances[id.index()].end_life(self.stage.now());
            self.command("kill", id).await
        };
        match action {
            Action::Stop => {
                self.run_hooks("pre_stop", id).await;
                self.command("stop", id).await
            }
            Action::Kill => kill.await,
            Action::Restart => kill.and_then(|()| self.start(id)).await,
            Action::Freeze => {
                self.freezer.clone().await?.freeze(self.running(id)?.processes()).await
            }
            Action::Isolate => self.tunnel(id).await?.isolate().await,
        }
    }

    /// Undoes [`inject`](Self::inject), and starts a container that the `action` has ended.
    pub async fn heal(self: &Arc<Self>, id: InstanceId, action: Action) -> Result<(), String> {
        let life = self.of(id);
        let undoing = match action {
            Action::Freeze => self.freezer.clone().await?.thaw(life.processes()).await,
            Action::Isolate => async { self.tunnel(id).await?.rejoin().await }.await,
            _ if matches!(life.status, Status::Exited(_)) => return self.start(id).await,
            Action::Stop | Action::Kill | Action::Restart => Ok(()),
        };
        match undoing {
            Err(why) if !self.has_ended(id, &life).await => Err(why),
            _ => Ok(()),
        }
    }
}

/// Records the output of one `life` of a container.
async fn read_output(stage: Arc<Stage>, life: Inspection, label: String) -> io::Result<()> {
    let (from, to) = io::pipe()?;
    let since = format!("--since={}", life.started.unwrap_or_default());
    let mut command = docker::command(&["logs", "--follow", &since, &life.id]);
    command.stdout(to.try_clone()?).stderr(to);
    let mut logs = docker::for_task(command).spawn()?;
    stage.read_output(from, format!("{label}: "), None::<io::Sink>);
    logs.wait().await.map(drop)
}
