//! A running cluster, in which faults begin and end.

use super::table::{Aim, Kind, Need};
use super::targets::Strike;
use super::{DURATIONS, Request, outside, targets};
use crate::lab::check::wording::quoted;
use crate::lab::etcd::login::Passwords;
use crate::lab::etcd::members::Members;
use crate::lab::etcd::monitor::BUSY_DEADLINE;
use crate::lab::etcd::rules::lock_keys;
use crate::lab::etcd::wire::LOGIN;
use crate::lab::etcd::{login, monitor};
use crate::lab::history::History;
use crate::lab::history::fault::Fault;
use crate::lab::history::instance::Ms;
use crate::lab::history::traffic::Call;
use crate::lab::instances::compose::Containers;
use crate::lab::run::stage::Stage;
use crate::shared::cluster::member::System;
use crate::shared::cluster::processes::member_name;
use crate::shared::cluster::survey;
use crate::shared::grpc::{self, CallError, Link};
use futures_util::future::{join_all, try_join_all};
use prost::Message;
use raft_node::proto::etcdserverpb::{
    AuthEnableRequest, CompactionRequest, CompactionResponse, DeleteRangeRequest,
    MoveLeaderRequest, PutRequest,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

const DELAY: Ms = 100;
const DELAY_MAX: Ms = 60_000;
const RECENT: Ms = 10_000;
const SETTLE_WITHIN: Duration = Duration::from_mins(1);
const DEADLINE: Duration = Duration::from_secs(5);
/// The total timeout for one of the lab's own requests, including retries.
const ASK_WITHIN: Duration = Duration::from_secs(20);
/// For this long at the end of an outage, the proxy accepts connections and closes them at once,
/// like a load balancer. This makes a retry storm visible: the lab can record accepted connections,
/// but not refused ones.
const TURNING_AWAY: Ms = 2000;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A key that the lab puts and deletes before it compacts, so that the compacted revision is ahead
/// of every watch, even of an idle key.
const COMPACTION_KEY: &str = "raft-drill/compact";

pub struct Testbed {
    pub stage: Arc<Stage>,
    members: Members,
    /// The application's containers, if its instances are containers.
    containers: Option<Arc<Containers>>,
    links: Vec<Arc<Link>>,
    passwords: Option<Passwords>,
    /// The time that a client may take to recover.
    limit: Ms,
}

impl Testbed {
    /// Starts the members, and waits until all of them serve.
    pub async fn start(
        stage: Arc<Stage>,
        members: Members,
        containers: Option<Arc<Containers>>,
        passwords: Option<Passwords>,
        limit: Ms,
    ) -> Result<Arc<Self>, String> {
        members.start().await?;
        let links: Vec<_> = (0..stage.size).map(|member| members.link(member)).collect();
        monitor::start(&stage, &links);
        let testbed = Self { stage, members, containers, links, passwords, limit };
        testbed.settle().await?;
        if let Some(passwords) = &testbed.passwords {
            testbed.demand_logins(passwords).await?;
        }
        Ok(Arc::new(testbed))
    }

    async fn demand_logins(&self, passwords: &Passwords) -> Result<(), String> {
        for link in &self.links {
            tokio::spawn(login::stay_logged_in(link.clone(), passwords.root.clone()));
        }
        for (user, role) in passwords.users() {
            self.ask("/etcdserverpb.Auth/UserAdd", &user).await?;
            self.ask("/etcdserverpb.Auth/UserGrantRole", &role).await?;
        }
        self.ask(login::AUTH_ENABLE, &AuthEnableRequest {}).await?;
        self.await_followers().await;
        self.settle().await
    }

    pub fn system(&self) -> System {
        self.members.system()
    }

    /// The reason why this lab cannot inject `kind`, or `None` if it can.
    pub fn obstacle(&self, kind: Kind) -> Option<&'static str> {
        if kind == Kind::LoseDisk && self.system() == System::Etcd {
            return Some("an etcd member cannot restart after losing its log");
        }
        if kind == Kind::Isolate && self.containers.is_none() {
            return Some("only a container can be isolated: use `lab run --compose`");
        }
        if kind.hits_instance() {
            return targets::obstacle(kind, self.stage.history().roster);
        }
        (kind.row().need == Need::Login && self.passwords.is_none())
            .then_some("faults that invalidate tokens need --login")
    }

    /// The leader that `link`'s member follows, if that member is ready.
    async fn followed(&self, link: &Link) -> Option<u64> {
        let is_etcd = self.system() == System::Etcd;
        if !is_etcd && !survey::is_serving_within(link, "ready", BUSY_DEADLINE).await.ok()? {
            return None;
        }
        // Also test the member with a read if it is etcd, or if the lab has a login. Otherwise skip
        // the read, which would fail if the user has enabled authentication.
        if is_etcd || self.passwords.is_some() {
            monitor::read(link, BUSY_DEADLINE).await.ok()?;
        }
        Some(monitor::status(link, BUSY_DEADLINE).await?.leader)
    }

    async fn is_settled(&self) -> bool {
        let followed = join_all(self.links.iter().map(|link| self.followed(link))).await;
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
        if self.stage.is_scheduled { ASK_WITHIN } else { DEADLINE }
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
    async fn resolve(&self, target: &str, kind: Kind) -> Result<Option<usize>, String> {
        let size = if kind.row().aim == Aim::Voter { self.stage.voters } else { self.stage.size };
        let most =
            |counts: &[u64]| (0..size).filter(|at| counts[*at] > 0).max_by_key(|at| counts[*at]);
        let (busiest, watched, pinned) = {
            let history = self.stage.history();
            let mut watches = vec![0; self.stage.size];
            for watch in history.etcd.open_watches.values().filter(|watch| watch.created.is_some())
            {
                watches[watch.member] += 1;
            }
            let pinned = most(&pinned_calls(&history, self.stage.now()));
            let of_leader =
                targets::member_of_leader(&history, self.stage.now()).filter(|at| *at < size);
            (most(&history.etcd.requests), most(&watches), of_leader.or(pinned))
        };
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

    /// Checks `request`, and makes its fault active.
    async fn admit(&self, request: &Request) -> Result<Fault, String> {
        let (kind, name) = (request.kind, request.kind.name());
        let duration =
            request.duration_ms.or(request.planned_ms).unwrap_or(kind.default_duration());
        let delay = request.delay_ms.unwrap_or(DELAY);
        if !DURATIONS.contains(&duration) || delay > DELAY_MAX {
            return Err(format!(
                "the duration must be in {DURATIONS:?} ms, and the delay at most {DELAY_MAX} ms"
            ));
        }
        if let Some(why) = self.obstacle(kind) {
            return Err(format!("cannot inject the fault {name}: {why}"));
        }
        let target = request.target.as_deref().unwrap_or(kind.default_target());
        let (member, instance) = if kind.hits_instance() {
            (None, Some(targets::resolve(&self.stage, target, self.limit).await?))
        } else {
            (self.resolve(target, kind).await?, None)
        };
        if member.is_none() && kind.needs_member() {
            return Err(format!(
                "{name} needs one member as its target; to affect all members, use `outage` or \
                 `lose-quorum`"
            ));
        }
        if member.is_some() && kind.row().aim == Aim::All {
            return Err(format!("the fault {name} affects all members, so it takes no target"));
        }
        // Wipe a disk only while all members are ready. Otherwise it may hold one of the last
        // copies of a write.
        if kind == Kind::LoseDisk && !self.is_settled().await {
            return Err(format!(
                "injecting {name} now could lose data: wait until all members are ready"
            ));
        }
        let occupies = |kind: Kind| kind.of_process().is_some();
        let clashes = |other: &&Fault| {
            let both_lose_disks = kind == Kind::LoseDisk && other.kind == kind;
            let is_shared = member.is_none_or(|member| other.concerns(member));
            occupies(kind) && occupies(other.kind) && (is_shared || both_lose_disks)
                || instance.is_some() && other.instance == instance
        };
        let mut history = self.stage.history();
        if let Some(other) = history.faults.iter().filter(|other| !other.ended).find(clashes) {
            return Err(format!(
                "the new fault conflicts with an active one: wait for the end of `{}`, or heal it",
                other.title()
            ));
        }
        let fault = Fault {
            member,
            instance,
            aim: request.target.clone(),
            delay: Duration::from_millis(delay),
            duration: request.duration_ms,
            ..Fault::new(history.faults.len(), kind, self.stage.now(), duration)
        };
        history.faults.push(fault.clone());
        history.etcd.requests.fill(0);
        // Do not activate a fault that invalidates auth tokens yet: `begin` does so once the tokens
        // are invalid. Otherwise a client that reconnects and logs in could get a token that is
        // about to be invalidated.
        if kind.row().need != Need::Login {
            self.activate(&fault);
        }
        Ok(fault)
    }

    fn activate(&self, fault: &Fault) {
        self.stage.active.send_modify(|active| active.push(fault.clone()));
    }

    /// Starts a fault, and returns once it is in effect. The returned task completes when the fault
    /// ends.
    pub async fn inject(
        self: &Arc<Self>,
        request: &Request,
    ) -> Result<(Fault, JoinHandle<()>), String> {
        let fault = self.admit(request).await?;
        let (begun, has_begun) = oneshot::channel();
        let task = tokio::spawn(self.clone().play(fault.clone(), begun));
        has_begun.await.map_err(|stopped| stopped.to_string())??;
        Ok((fault, task))
    }

    /// Records each loss of the application's leader that the lab has not caused as a fault, so
    /// that all rules apply to it.
    pub async fn adopt_outside_faults(self: Arc<Self>) {
        let mut watcher = outside::Watcher::default();
        loop {
            sleep(outside::INTERVAL).await;
            let mut history = self.stage.history();
            if let Some(fault) = watcher.look(&mut history, self.stage.now(), self.limit) {
                history.faults.push(fault.clone());
                drop(history);
                self.activate(&fault);
                tokio::spawn(self.clone().play(fault, oneshot::channel().0));
            }
        }
    }

    /// Ends all faults early.
    pub fn heal(&self) {
        self.stage.active.send_modify(Vec::clear);
    }

    async fn play(self: Arc<Self>, fault: Fault, begun: oneshot::Sender<Result<(), String>>) {
        let leases = self.expiring_leases(&fault);
        let mut beginning = self.begin(&fault).await;
        let strike = Strike::begin(&self.stage, &fault, &leases);
        if let Some(containers) = self.containers.as_ref().filter(|_| beginning.is_ok()) {
            beginning = containers.inject(&fault).await;
        }
        begun.send(beginning.clone()).ok();
        if beginning.is_ok() {
            let healed =
                self.stage.until_faults(|all| all.iter().all(|other| other.id != fault.id));
            let goal = async {
                match strike.as_ref().filter(|_| fault.awaits_goal()) {
                    Some(strike) => strike.reach_goal(self.limit).await,
                    None if fault.kind == Kind::WithholdKeepAlives => {
                        self.await_expiry(&leases).await;
                    }
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = self.await_planned_end(&fault) => {}
                () = healed => {}
                () = goal => {}
            }
        }
        let of_strike = strike.map_or_default(|strike| strike.note());
        let outcome = self.finish(&fault, &leases).await.map(|note| note + &of_strike);
        let outcome = beginning.and(outcome);
        self.stage.active.send_modify(|active| active.retain(|other| other.id != fault.id));
        let recorded = &mut self.stage.history().faults[fault.id];
        recorded.to = self.stage.now();
        recorded.ended = true;
        recorded.has_failed = outcome.is_err();
        recorded.note = outcome.unwrap_or_else(|why| format!("failed: {why}"));
    }

    /// Waits for the planned end of `fault`.
    async fn await_planned_end(&self, fault: &Fault) {
        let until = |at: Ms| sleep(Duration::from_millis(at.saturating_sub(self.stage.now())));
        if fault.kind == Kind::Outage {
            until(fault.to.saturating_sub(TURNING_AWAY)).await;
            self.stage.listening.send_modify(|listening| listening.fill(true));
        }
        until(fault.to.max(self.stage.now() + DURATIONS.start())).await;
    }

    fn members_of(&self, fault: &Fault) -> impl Iterator<Item = usize> {
        (0..self.stage.size).filter(|member| fault.concerns(*member))
    }

    async fn begin(&self, fault: &Fault) -> Result<(), String> {
        if let Some(how) = fault.kind.of_process() {
            try_join_all(self.members_of(fault).map(|at| self.members.inject(at, how))).await?;
        }
        match (fault.kind, fault.member, &self.passwords) {
            (Kind::LoseDisk, Some(member), _) => self.members.wipe(member)?,
            (Kind::TransferLeadership, Some(member), _) => {
                let is_leader = self.leader().await? == member;
                let transferee = (member + usize::from(is_leader)) % self.stage.voters;
                let request =
                    MoveLeaderRequest { target_id: self.stage.history().etcd.ids[transferee] };
                self.ask("/etcdserverpb.Maintenance/MoveLeader", &request).await?;
            }
            (Kind::DeleteKey, ..) => self.delete_keys(fault).await?,
            (kind, _, Some(passwords)) if kind.row().need == Need::Login => {
                self.ask("/etcdserverpb.Auth/UserChangePassword", &passwords.renewal()).await?;
                self.await_followers().await;
                self.activate(fault);
            }
            _ => {}
        }
        Ok(())
    }

    /// Deletes the keys by which the instance of `fault` holds or awaits a lock, and notes them.
    async fn delete_keys(&self, fault: &Fault) -> Result<(), String> {
        let (instance, limit) = (fault.instance, self.limit);
        let keys = self.stage.review(move |history| lock_keys(history, limit, instance)).await;
        for key in &keys {
            let delete = DeleteRangeRequest { key: key.clone().into(), ..Default::default() };
            self.ask(grpc::DELETE_RANGE, &delete).await?;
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
            let status = monitor::status(&self.links[member], BUSY_DEADLINE).await;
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

    /// The clients' leases that would expire during `fault` if they were not renewed.
    fn expiring_leases(&self, fault: &Fault) -> BTreeSet<i64> {
        let duration_s = ((fault.to - fault.from) / 1000).cast_signed();
        let history = self.stage.history();
        history
            .etcd
            .ttls_s
            .iter()
            .filter(|(_, ttl_s)| **ttl_s < duration_s)
            .map(|(id, _)| *id)
            .collect()
    }

    /// Waits until `leases` have ended.
    async fn await_expiry(&self, leases: &BTreeSet<i64>) {
        // Give the monitor time to see the newest lease.
        sleep(Duration::from_millis(500)).await;
        while !self.stage.history().etcd.leases.is_disjoint(leases) {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Ends `fault`, and returns a description of its effect. `leases` is what `expiring_leases`
    /// returned when the fault began.
    async fn finish(&self, fault: &Fault, leases: &BTreeSet<i64>) -> Result<String, String> {
        if let Some(how) = fault.kind.of_process() {
            try_join_all(self.members_of(fault).map(|at| self.members.heal(at, how))).await?;
        }
        if let Some(containers) = &self.containers {
            containers.heal(fault).await?;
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

    async fn compact(&self) -> Result<String, String> {
        let key = bytes::Bytes::from(COMPACTION_KEY);
        self.ask(grpc::PUT, &PutRequest { key: key.clone(), ..PutRequest::default() }).await?;
        let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
        let revision = self.ask(grpc::DELETE_RANGE, &delete).await?;
        let request = CompactionRequest { revision, physical: false };
        self.ask("/etcdserverpb.KV/Compact", &request).await?;
        self.await_followers().await;
        Ok(format!("compacted at revision {revision}"))
    }

    /// Sends `request` to the leader, and returns the response's revision. Retries, because a busy
    /// host or an election can make an attempt fail.
    pub async fn ask(&self, path: &'static str, request: &impl Message) -> Result<i64, String> {
        let deadline = Instant::now() + ASK_WITHIN;
        loop {
            let link = &self.links[self.leader().await?];
            // Any response decodes as a `CompactionResponse`, whose only field is the common
            // header.
            match link.unary::<CompactionResponse>(path, request, DEADLINE).await {
                Ok(response) => return Ok(response.header.map_or(0, |header| header.revision)),
                // These errors mean that an earlier attempt was applied.
                Err(CallError::Status { message, .. })
                    if message.ends_with("already exists") || message.ends_with("compacted") =>
                {
                    return Ok(0);
                }
                Err(why) if Instant::now() > deadline => return Err(why.to_string()),
                Err(_) => sleep(5 * POLL_INTERVAL).await,
            }
        }
    }
}

/// Counts, per member, the recent calls from clients that have only ever used that member.
fn pinned_calls(history: &History, now: Ms) -> Vec<u64> {
    let mut clients: BTreeMap<&str, Vec<&Call>> = BTreeMap::new();
    for call in history.etcd.calls.iter().filter(|call| call.is_unary()) {
        clients.entry(&call.client).or_default().push(call);
    }
    let mut counts = vec![0; history.etcd.requests.len()];
    // Ignore clients with few calls, which may have all gone to one member by chance.
    for calls in clients.values().filter(|calls| calls.len() >= 10) {
        if calls.iter().all(|call| call.member == calls[0].member) {
            let recent = calls.iter().filter(|call| call.ended + RECENT > now);
            counts[calls[0].member] += recent.count() as u64;
        }
    }
    counts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pinned_fault_target_counts_only_recent_calls_of_clients_that_never_switch_members() {
        let calls = |client: &'static str, members: [usize; 2], ended: Ms| {
            (0..10).map(move |n| Call {
                client: client.into(),
                member: members[n % 2],
                ended,
                ..Call::default()
            })
        };
        let all = calls("gone", [0, 0], 0).chain(calls("moves", [0, 1], RECENT)).chain(calls(
            "stays",
            [2, 2],
            RECENT,
        ));
        let history = History::default().with_calls(all).with_requests(vec![0; 3]);
        assert_eq!(pinned_calls(&history, RECENT), [0, 0, 10]);
    }
}
