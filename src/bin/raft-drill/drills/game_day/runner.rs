//! Executes the steps of a game day on the containers, and reports the result of each.

use super::compose::{Compose, SPARES, Spare};
use super::health::{Health, HealthWatch};
use super::step::{Action, Change, Step};
use crate::drills::failover::docker::Docker;
use crate::drills::failover::round::{
    self, ELECTION_WAIT_MAX, Injection, RETURN_TIMEOUT, StepError, Trace, run_blocking,
};
use crate::drills::probe::{Impact, PaceArgs, Probe};
use crate::shared::cluster::control::{Cluster, Fault};
use crate::shared::cluster::survey::{self, Steady};
use crate::shared::docker::{docker, inspect};
use crate::shared::grpc::{self, CallError, Endpoint};
use crate::shared::output;
use raft_node::proto::etcdserverpb::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberRemoveRequest, MemberRemoveResponse,
};
use std::cell::Cell;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

const REQUEST_DEADLINE: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout for a change to show in every member's health, even on a busy machine.
pub const HEALTH_TIMEOUT: Duration = Duration::from_secs(10);
/// The peer port inside every container.
const PEER_PORT: u16 = 5001;
/// gRPC's code for a member that is removed already.
const NOT_FOUND: i32 = 5;

const NONE_JOINED: &str = "this step needs a machine that has joined in an earlier step";

/// A cluster under load, and the state of the game day.
pub struct Runner {
    compose: Compose,
    docker: Docker,
    /// The probe that writes and reads at every member.
    pub probe: Probe,
    /// The health that the members report.
    pub health: HealthWatch,
    joined: Vec<Joined>,
    /// The highest member id given to a machine that joined during this run.
    last_id: Option<u64>,
}

/// A machine that joined during the run.
#[derive(Clone, Copy)]
struct Joined {
    spare: Spare,
    id: u64,
    /// The machine's member index, once it has started.
    member: Option<usize>,
}

/// The result of a completed step.
pub struct Done {
    /// A one-sentence description.
    pub what: String,
    /// When the step began.
    pub from: Instant,
    /// The impact on clients.
    pub impact: Impact,
    /// The time from the fault until all members reported their health correctly; `None` for a step
    /// without a fault. The error describes a wrong report.
    pub health: Result<Option<Duration>, String>,
}

impl Runner {
    /// Starts the probe and the health polling, and waits until all members serve.
    pub async fn begin(
        compose: Compose,
        members: &[(String, Endpoint)],
        pace: &PaceArgs,
    ) -> Result<Self, String> {
        let (names, endpoints): (Vec<String>, Vec<Endpoint>) = members.iter().cloned().unzip();
        let docker = Docker::find(&names, &endpoints, None)?;
        let mut health = HealthWatch::start();
        for endpoint in &endpoints {
            health.add(endpoint);
        }
        let probe = Probe::start(&endpoints, pace);
        let runner = Self { compose, docker, probe, health, joined: Vec::new(), last_id: None };
        runner.steady().await?;
        runner.probe.all_writing(&runner.probe.members(), ELECTION_WAIT_MAX).await?;
        Ok(runner)
    }

    /// The container of a member.
    pub fn name(&self, member: usize) -> String {
        self.docker.name(member)
    }

    fn cluster(&self) -> Arc<dyn Cluster> {
        Arc::new(self.docker.clone())
    }

    async fn steady(&self) -> Result<Steady, String> {
        survey::until_steady(self.probe.links(), &self.probe.members(), ELECTION_WAIT_MAX).await
    }

    /// Why `step` cannot run here, or `None` if it can.
    pub async fn obstacle(&self, step: Step) -> Result<Option<String>, String> {
        let (docker, compose) = (self.docker.clone(), self.compose.clone());
        let none_joined = self.joined.is_empty();
        run_blocking(move || {
            Ok(match step.action() {
                Action::Inject(fault) => docker.obstacle(0, fault),
                Action::Change(Change::Restart) => None,
                Action::Change(Change::Grow) => {
                    SPARES.iter().find_map(|spare| compose.obstacle(*spare))
                }
                Action::Change(Change::LoseDisk | Change::Replace | Change::Shrink) => {
                    none_joined.then(|| NONE_JOINED.to_owned())
                }
            })
        })
        .await
    }

    /// Runs a step, and observes its effects for `hold` and `settle`.
    pub async fn run(
        &mut self,
        step: Step,
        hold: Duration,
        settle: Duration,
    ) -> Result<Done, StepError> {
        let change = match step.action() {
            Action::Inject(fault) => {
                return self.inject(Injection { fault, hold, settle }).await;
            }
            Action::Change(change) => change,
        };
        let start = self.probe.mark();
        let what = self.uninterrupted(change).await?;
        let (health, impact) = round::interruptible(async {
            tokio::time::sleep(settle).await;
            let health = self.await_correct_health(None).await.map(|_| None);
            Ok((health, self.probe.impact_since(&start).await?))
        })
        .await?;
        Ok(Done { what, from: start.at, impact, health })
    }

    async fn inject(&self, injection: Injection) -> Result<Done, StepError> {
        let fault = injection.fault;
        let checked = Cell::new(None);
        let before_heal = async |faulty| {
            checked.set(Some(self.await_correct_health(Some((faulty, health_while(fault)))).await));
        };
        let (_, trace) = injection.run(&self.cluster(), &self.probe, 1, before_heal).await?;
        let Trace { member, next_leader, injected_at, impact } = trace;
        let after = |at: Instant| Some(at.saturating_duration_since(injected_at));
        let health = match checked.take() {
            Some(Ok(at)) => self.await_correct_health(None).await.map(|_| after(at)),
            Some(Err(why)) => Err(format!("during the fault, {why}")),
            None => Err("the fault ended before health was checked".to_owned()),
        };
        let (faulty, next) = (self.name(member), self.name(next_leader));
        let what = format!("{faulty} led and {}; {next} took over", in_words(fault));
        Ok(Done { what, from: injected_at, impact, health })
    }

    /// Waits until all members, including the `faulty` one, report their health correctly. Returns
    /// the time since which they do.
    async fn await_correct_health(
        &self,
        faulty: Option<(usize, Health)>,
    ) -> Result<Instant, String> {
        let members = self.probe.members();
        let begun = Instant::now();
        loop {
            let name = |member| self.name(member);
            match self.health.timeline().correct_since(&members, faulty, name) {
                Err(_) if begun.elapsed() < HEALTH_TIMEOUT => {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                checked => return checked,
            }
        }
    }

    /// Runs `change` to its end even after Ctrl-C, because a partial change would leave a machine
    /// behind.
    async fn uninterrupted(&mut self, change: Change) -> Result<String, StepError> {
        let mut changing = pin!(self.change(change));
        tokio::select! {
            what = &mut changing => return what.map_err(StepError::Failed),
            _interrupted = tokio::signal::ctrl_c() => {}
        }
        output::progress("interrupted: finishing the current change first");
        changing.await.map_err(StepError::Failed)?;
        Err(StepError::Interrupted)
    }

    async fn change(&mut self, change: Change) -> Result<String, String> {
        match change {
            Change::Restart => self.restart().await,
            Change::Grow => self.grow().await,
            Change::LoseDisk => self.lose_disk().await,
            Change::Replace => self.replace().await,
            Change::Shrink => self.shrink().await,
        }
    }

    /// Restarts the members one by one. The leader goes last, so that leadership changes only once.
    async fn restart(&self) -> Result<String, String> {
        let leader = self.steady().await?.leader;
        let mut order = self.probe.members();
        order.retain(|member| *member != leader);
        order.push(leader);
        let cluster = self.cluster();
        for member in &order {
            round::inject(&cluster, *member, Fault::Stop).await?;
            round::heal(&cluster, *member, Fault::Stop).await?;
            self.until_back(*member).await?;
        }
        let names: Vec<String> = order.iter().map(|member| self.name(*member)).collect();
        Ok(format!("{} restarted, one after the other", names.join(", ")))
    }

    async fn until_back(&self, member: usize) -> Result<(), String> {
        let leader = self.steady().await?.leader;
        let links = self.probe.links();
        survey::until_back(&self.cluster(), links, member, leader, RETURN_TIMEOUT).await?;
        self.probe.all_writing(&[member], ELECTION_WAIT_MAX).await
    }

    async fn grow(&mut self) -> Result<String, String> {
        let joined = self.join(SPARES[0], None).await?;
        self.serves(joined).await?;
        Ok(format!("{} joined as member {}", joined.spare.name, joined.id))
    }

    async fn serves(&self, joined: Joined) -> Result<(), String> {
        match joined.member {
            Some(member) => self.until_back(member).await,
            None => Err(format!("{} has not started", joined.spare.name)),
        }
    }

    /// Starts a machine, and waits until it is a voter.
    async fn join(&mut self, spare: Spare, replaces: Option<u64>) -> Result<Joined, String> {
        let id = match replaces {
            None => self.add_member(spare).await?,
            // This run assigned the last id, so the next one is free.
            Some(old) => self.last_id.unwrap_or(old) + 1,
        };
        self.last_id = Some(id);
        self.joined.push(Joined { spare, id, member: None });
        let compose = self.compose.clone();
        let endpoint = run_blocking(move || compose.start(spare, id, replaces)).await?;
        self.docker = self.docker.and(spare.name, endpoint.clone());
        self.health.add(&endpoint);
        let joined = Joined { spare, id, member: Some(self.probe.add(&endpoint)) };
        *self.joined.last_mut().expect("just added") = joined;
        self.until(&format!("{} to vote", spare.name), |members| {
            members.iter().any(|member| member.id == id && !member.is_learner)
        })
        .await?;
        Ok(joined)
    }

    /// Adds a member whose machine has not started yet. The cluster chooses the id, since only it
    /// knows which ids were never used.
    async fn add_member(&self, spare: Spare) -> Result<u64, String> {
        let url = format!("http://{}.{}:{PEER_PORT}", spare.name, self.docker.peer_network()?);
        let request = MemberAddRequest { peer_ur_ls: vec![url.clone()], is_learner: false };
        let begun = Instant::now();
        loop {
            let listed = self.members().await.ok().and_then(|members| {
                members
                    .iter()
                    .find(|member| member.peer_ur_ls.contains(&url))
                    .map(|member| member.id)
            });
            if let Some(id) = listed {
                return Ok(id);
            }
            let link = &self.probe.links()[0];
            let added: Result<MemberAddResponse, _> =
                link.unary(grpc::MEMBER_ADD, &request, REQUEST_DEADLINE).await;
            if let Err(why) = added
                && begun.elapsed() > ELECTION_WAIT_MAX
            {
                return Err(format!("could not add {}: {why}", spare.name));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Restarts the last joined machine with the same id and an empty disk.
    async fn lose_disk(&self) -> Result<String, String> {
        let Some(lost) = self.joined.last().copied() else {
            return Err(NONE_JOINED.to_owned());
        };
        let (name, compose) = (lost.spare.name, self.compose.clone());
        run_blocking(move || {
            docker(&["kill", name])?;
            compose.discard(lost.spare)?;
            compose.start(lost.spare, lost.id, None)
        })
        .await?;
        self.serves(lost).await?;
        Ok(format!("{name} lost its disk; the others rebuilt it"))
    }

    /// Destroys the machine that joined, with its disk. The dead member is replaced in one
    /// membership change, so that the quorum size stays the same.
    async fn replace(&mut self) -> Result<String, String> {
        let Some(lost) = self.joined.last().copied() else {
            return Err(NONE_JOINED.to_owned());
        };
        let name = lost.spare.name;
        let compose = self.compose.clone();
        run_blocking(move || {
            docker(&["kill", name])?;
            compose.discard(lost.spare)
        })
        .await?;
        let free = SPARES.into_iter().find(|spare| *spare != lost.spare);
        let joined = self.join(free.ok_or("no machine is free")?, Some(lost.id)).await?;
        self.gone(lost).await?;
        self.serves(joined).await?;
        let new = joined.spare.name;
        Ok(format!("{name} was lost with its disk; {new} took its place as member {}", joined.id))
    }

    async fn shrink(&mut self) -> Result<String, String> {
        let Some(joined) = self.joined.last().copied() else {
            return Err(NONE_JOINED.to_owned());
        };
        let name = joined.spare.name;
        self.remove(joined).await?;
        let begun = Instant::now();
        loop {
            let state =
                run_blocking(move || inspect(name, "{{.State.Status}} {{.State.ExitCode}}"));
            let state = state.await?;
            if state == "exited 0" {
                break;
            }
            if begun.elapsed() > RETURN_TIMEOUT {
                return Err(format!("{name} was removed, but has not exited: it is {state}"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let compose = self.compose.clone();
        run_blocking(move || compose.discard(joined.spare)).await?;
        Ok(format!("{name} was removed, and ended by itself"))
    }

    async fn remove(&mut self, joined: Joined) -> Result<(), String> {
        let request = MemberRemoveRequest { id: joined.id };
        let begun = Instant::now();
        loop {
            let link = &self.probe.links()[0];
            let removed: Result<MemberRemoveResponse, _> =
                link.unary(grpc::MEMBER_REMOVE, &request, REQUEST_DEADLINE).await;
            match removed {
                Ok(_) | Err(CallError::Status { code: NOT_FOUND, .. }) => break,
                Err(why) if begun.elapsed() > ELECTION_WAIT_MAX => {
                    return Err(format!("could not remove {}: {why}", joined.spare.name));
                }
                Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
        self.gone(joined).await
    }

    /// Stops the traffic to a member, and waits until it has left the member list.
    async fn gone(&mut self, joined: Joined) -> Result<(), String> {
        self.joined.retain(|other| other.id != joined.id);
        if let Some(member) = joined.member {
            self.health.retire(member);
            self.probe.retire(member).await;
        }
        self.until(&format!("{} to leave the member list", joined.spare.name), |members| {
            members.iter().all(|member| member.id != joined.id)
        })
        .await
    }

    async fn until(&self, what: &str, condition: impl Fn(&[Member]) -> bool) -> Result<(), String> {
        let begun = Instant::now();
        while !self.members().await.is_ok_and(|members| condition(&members)) {
            if begun.elapsed() > RETURN_TIMEOUT {
                return Err(format!(
                    "timed out after {} s waiting for {what}",
                    RETURN_TIMEOUT.as_secs()
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn members(&self) -> Result<Vec<Member>, CallError> {
        let request = MemberListRequest { linearizable: true };
        let link = &self.probe.links()[0];
        let list: MemberListResponse =
            link.unary(grpc::MEMBER_LIST, &request, REQUEST_DEADLINE).await?;
        Ok(list.members)
    }

    /// Recovers from a failed step: removes the joined machines, starts stopped members, and waits
    /// until all serve again.
    pub async fn recover(&mut self) -> Result<(), String> {
        self.remove_joined().await;
        for member in self.probe.members() {
            round::heal(&self.cluster(), member, Fault::Stop).await?;
        }
        for member in self.probe.members() {
            self.until_back(member).await?;
        }
        Ok(())
    }

    /// Removes the machines that joined and are still there.
    pub async fn remove_joined(&mut self) {
        for joined in self.joined.clone() {
            let _best_effort = self.remove(joined).await;
            let compose = self.compose.clone();
            let _it_may_be_gone = run_blocking(move || compose.discard(joined.spare)).await;
        }
    }

    /// Saves the next free ids for machines that are added later. Returns a message with the path.
    pub fn remember_ids(&self) -> Option<Result<String, String>> {
        let next = self.last_id? + 1;
        let said =
            |path: std::path::PathBuf| format!("saved the next member ids in {}", path.display());
        Some(self.compose.remember_ids(next).map(said))
    }
}

/// The health that the faulty member must report during `fault`.
fn health_while(fault: Fault) -> Health {
    match fault {
        Fault::Stop | Fault::Kill | Fault::Freeze => Health::Silent,
        Fault::Partition | Fault::OneWay | Fault::SlowDisk => Health::Unready,
    }
}

fn in_words(fault: Fault) -> &'static str {
    match fault {
        Fault::Stop => "was stopped",
        Fault::Kill => "was killed",
        Fault::Freeze => "was frozen",
        Fault::Partition => "was cut off from the others",
        Fault::OneWay => "stopped receiving from the other members",
        Fault::SlowDisk => "needed seconds for a write to its disk",
    }
}
