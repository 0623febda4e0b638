//! A running cluster, and what the faults do to it.

use super::access::Access;
use super::client::{Client, within};
use super::login::Passwords;
use super::members::Members;
use super::monitor::BUSY_DEADLINE;
use super::rules::lock_keys;
use super::usage::Usage;
use super::wire::LOGIN;
use super::{login, monitor};
use crate::lab::check::quoted;
use crate::lab::faults::{Aim, Kind, Need};
use crate::lab::history::{Fault, History, Ms, member_name};
use crate::lab::run::Stage;
use crate::shared::cluster::member::System;
use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use raft_node::proto::etcdserverpb::{
    AuthEnableRequest, CompactionRequest, DeleteRangeRequest, MoveLeaderRequest, PutRequest,
};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};
use tonic::{Response, Status};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;

const SETTLE_WITHIN: Duration = Duration::from_mins(1);
const DEADLINE: Duration = Duration::from_secs(5);
/// The total timeout for one of the lab's own requests, including retries.
const ASK_WITHIN: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A key that the lab puts and deletes before it compacts, so that the compacted revision is ahead
/// of every watch, even of an idle key.
const COMPACTION_KEY: &str = "raft-drill/compact";

pub struct Cluster {
    pub stage: Arc<Stage>,
    pub access: Access,
    members: Members,
    clients: Vec<Client>,
    /// The time that a client may take to recover.
    limit: Ms,
}

impl Cluster {
    /// Starts the members, and waits until all of them serve.
    pub async fn start(
        stage: Arc<Stage>,
        members: Members,
        access: Access,
        limit: Ms,
    ) -> Result<Self, String> {
        members.start().await?;
        let clients: Vec<_> = (0..stage.size).map(|member| members.client(member)).collect();
        monitor::start(&stage, &clients);
        let cluster = Self { stage, access, members, clients, limit };
        cluster.settle().await?;
        if let Some(passwords) = &cluster.access.passwords {
            cluster.demand_logins(passwords).await?;
        }
        Ok(cluster)
    }

    /// Why this cluster lacks what a fault needs, or `None` if it has that.
    pub fn obstacle(&self, need: Need) -> Option<&'static str> {
        match need {
            Need::RaftNode if self.system() == System::Etcd => {
                Some("an etcd member cannot restart after losing its log")
            }
            Need::Login if self.access.passwords.is_none() => {
                Some("faults that invalidate tokens need --login")
            }
            Need::Nothing | Need::Cluster | Need::RaftNode | Need::Login => None,
        }
    }

    async fn demand_logins(&self, passwords: &Passwords) -> Result<(), String> {
        for client in &self.clients {
            tokio::spawn(login::stay_logged_in(client.clone(), passwords.root.clone()));
        }
        for (user, role) in passwords.users() {
            self.ask(user, |to, user| async move { to.auth().user_add(user).await }).await?;
            self.ask(role, |to, role| async move { to.auth().user_grant_role(role).await }).await?;
        }
        self.ask(AuthEnableRequest {}, |to, it| async move { to.auth().auth_enable(it).await })
            .await?;
        self.await_followers().await;
        self.settle().await
    }

    pub fn system(&self) -> System {
        self.members.system()
    }

    /// The leader that `client`'s member follows, if that member is ready.
    async fn followed(&self, client: &Client) -> Option<u64> {
        let is_etcd = self.system() == System::Etcd;
        if !is_etcd {
            let ready = HealthCheckRequest { service: "ready".to_owned() };
            let health = within(BUSY_DEADLINE, client.health().check(ready)).await.ok()?;
            if health.status() != ServingStatus::Serving {
                return None;
            }
        }
        // Also test the member with a read if it is etcd, or if the lab has a login. Otherwise skip
        // the read, which would fail if the user has enabled authentication.
        if is_etcd || self.access.passwords.is_some() {
            monitor::read(client, BUSY_DEADLINE).await?;
        }
        Some(monitor::status(client, BUSY_DEADLINE).await?.leader)
    }

    pub async fn is_settled(&self) -> bool {
        let followed = join_all(self.clients.iter().map(|client| self.followed(client))).await;
        let history = self.stage.history();
        history
            .etcd
            .leader
            .is_some_and(|at| followed.iter().all(|id| *id == Some(history.etcd.ids[at])))
    }

    /// Waits until all members are ready, under one leader.
    pub async fn settle(&self) -> Result<(), String> {
        let settled = async {
            while !self.is_settled().await {
                if self.stage.history().blind_spot == Some(LOGIN) {
                    return Err(LOGIN.to_owned());
                }
                sleep(POLL_INTERVAL).await;
            }
            Ok(())
        };
        let late = |_| format!("the members are not ready:\n{}", self.members.last_words());
        timeout(SETTLE_WITHIN, settled).await.map_err(late)?
    }

    /// How long to wait for members. The timeout is short in an interactive lab, where the user may
    /// have stopped them and wants a prompt error.
    fn member_timeout(&self) -> Duration {
        if self.stage.is_unattended { ASK_WITHIN } else { DEADLINE }
    }

    /// Returns the leader, waiting for an election if necessary.
    async fn leader(&self) -> Result<usize, String> {
        let known = async {
            loop {
                let leader = self.stage.history().etcd.leader;
                match leader.filter(|leader| self.stage.listening.borrow()[*leader]) {
                    Some(leader) => return leader,
                    None => sleep(POLL_INTERVAL).await,
                }
            }
        };
        let no_leader = |_| "the cluster has no leader".to_owned();
        timeout(self.member_timeout(), known).await.map_err(no_leader)
    }

    /// Resolves `target` to a member's index, or to `None` for the target `all`.
    pub async fn resolve(&self, target: &str, kind: Kind) -> Result<Option<usize>, String> {
        let size = if kind.row().aim == Aim::Voter { self.stage.voters } else { self.stage.size };
        let usage = self.stage.review(move |history| Usage::of(history, size)).await;
        let Usage { busiest, watched, pinned } = usage;
        let found = match target {
            "all" => return Ok(None),
            "leader" => None,
            "follower" => Some((self.leader().await? + 1) % self.stage.voters),
            "busiest" => busiest.or(watched),
            "watched" => watched.or(pinned).or(busiest),
            "pinned" => pinned.or(watched).or(busiest),
            name => {
                Some((0..size).find(|member| member_name(*member) == name).ok_or_else(|| {
                    format!(
                        "this fault has no target {name:?}: choose node1 to node{size}, leader, \
                         follower, busiest, watched, pinned or all"
                    )
                })?)
            }
        };
        if found.is_some() { Ok(found) } else { self.leader().await.map(Some) }
    }

    fn members_of(&self, fault: &Fault) -> impl Iterator<Item = usize> {
        (0..self.stage.size).filter(|member| fault.concerns(*member))
    }

    /// Does to the cluster what `fault` demands, and returns once that is in effect.
    pub async fn begin(&self, fault: &Fault) -> Result<(), String> {
        if let Some(how) = fault.kind.of_process() {
            try_join_all(self.members_of(fault).map(|at| self.members.inject(at, how))).await?;
        }
        match (fault.kind, fault.member, &self.access.passwords) {
            (Kind::LoseDisk, Some(member), _) => self.members.wipe(member)?,
            (Kind::TransferLeadership, Some(member), _) => {
                let is_leader = self.leader().await? == member;
                let transferee = (member + usize::from(is_leader)) % self.stage.voters;
                let request =
                    MoveLeaderRequest { target_id: self.stage.history().etcd.ids[transferee] };
                let send = |to: Client, it| async move { to.maintenance().move_leader(it).await };
                self.ask(request, send).await?;
            }
            (Kind::DeleteKey, ..) => self.delete_keys(fault).await?,
            (kind, _, Some(passwords)) if kind.row().need == Need::Login => {
                let send = |to: Client, it| async move { to.auth().user_change_password(it).await };
                self.ask(passwords.renewal(), send).await?;
                self.await_followers().await;
                self.stage.activate(fault);
            }
            _ => {}
        }
        Ok(())
    }

    /// Deletes the keys by which the instances of `fault` hold or await a lock, and notes them.
    async fn delete_keys(&self, fault: &Fault) -> Result<(), String> {
        let (instances, limit) = (fault.instances.clone(), self.limit);
        let of_all = move |history: &History| -> Vec<_> {
            instances.into_iter().flat_map(|id| lock_keys(history, limit, Some(id))).collect()
        };
        let keys = self.stage.review(of_all).await;
        for key in &keys {
            self.delete(key.clone().into()).await?;
        }
        let names: Vec<String> = keys.iter().map(|key| quoted(key)).collect();
        self.stage.history().faults[fault.id].note = if keys.is_empty() {
            "the instance had no lock with a lease".to_owned()
        } else {
            format!("deleted: {}", names.join(", "))
        };
        Ok(())
    }

    /// Waits until the running members reach the leader's applied index. A timeout is ignored,
    /// because in an interactive lab another fault may block a member.
    async fn await_followers(&self) {
        let applied = async |member: usize| {
            let status = monitor::status(&self.clients[member], BUSY_DEADLINE).await;
            status.map(|status| status.raft_applied_index)
        };
        let all = async {
            let mut goal = None;
            while goal.is_none() {
                sleep(POLL_INTERVAL).await;
                let Ok(leader) = self.leader().await else { continue };
                goal = applied(leader).await;
            }
            for member in 0..self.stage.size {
                while self.stage.listening.borrow()[member] && applied(member).await < goal {
                    sleep(POLL_INTERVAL).await;
                }
            }
        };
        timeout(self.member_timeout(), all).await.ok();
    }

    /// Ends `fault`, and returns a description of its effect. `leases` could have expired
    /// during the fault.
    pub async fn finish(&self, fault: &Fault, leases: &BTreeSet<i64>) -> Result<String, String> {
        if let Some(how) = fault.kind.of_process() {
            try_join_all(self.members_of(fault).map(|at| self.members.heal(at, how))).await?;
        }
        match fault.kind {
            Kind::Compact => self.compact().await,
            Kind::DeleteKey => Ok(self.stage.history().faults[fault.id].note.clone()),
            Kind::LoseReply => {
                let lost = std::mem::take(&mut self.stage.history().etcd.lost_replies);
                Ok(format!("replies lost: {}", lost.len()))
            }
            Kind::LoseRequest => {
                let history = self.stage.history();
                let lost = history.etcd.lost_requests.get(&fault.id).map_or(0, BTreeSet::len);
                Ok(format!("requests lost: {lost}"))
            }
            Kind::WithholdKeepAlives => {
                let history = self.stage.history();
                let ended = leases.iter().filter(|id| !history.etcd.ttls_s.contains_key(id));
                Ok(format!("leases starved: {}", ended.count()))
            }
            _ => Ok(String::new()),
        }
    }

    /// Deletes `key`, and returns the store's revision.
    async fn delete(&self, key: Bytes) -> Result<i64, String> {
        let request = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
        let answer =
            self.ask(request, |to, it| async move { to.kv().delete_range(it).await }).await?;
        Ok(answer.header.map_or(0, |header| header.revision))
    }

    async fn compact(&self) -> Result<String, String> {
        let put = PutRequest { key: COMPACTION_KEY.into(), ..PutRequest::default() };
        self.ask(put, |to, put| async move { to.kv().put(put).await }).await?;
        let revision = self.delete(COMPACTION_KEY.into()).await?;
        let request = CompactionRequest { revision, physical: false };
        self.ask(request, |to, it| async move { to.kv().compact(it).await }).await?;
        self.await_followers().await;
        Ok(format!("compacted at revision {revision}"))
    }

    /// Lets `send` pass `request` to the leader. Retries, because a busy host or an election can
    /// make an attempt fail. The response is empty if an attempt was applied but not answered.
    pub async fn ask<R: Clone, T: Default, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        request: R,
        send: impl Fn(Client, R) -> F,
    ) -> Result<T, String> {
        let deadline = Instant::now() + ASK_WITHIN;
        loop {
            let leader = self.clients[self.leader().await?].clone();
            let why = match within(DEADLINE, send(leader, request.clone())).await {
                Ok(response) => return Ok(response),
                Err(status) => status.message().to_owned(),
            };
            // These errors mean that an earlier attempt was applied.
            if why.ends_with("already exists") || why.ends_with("compacted") {
                return Ok(T::default());
            }
            if Instant::now() > deadline {
                return Err(why);
            }
            sleep(5 * POLL_INTERVAL).await;
        }
    }
}
