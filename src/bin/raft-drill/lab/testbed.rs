//! A running cluster, in which faults begin and end.

use super::fault::{FAILED, Fault, Group, Kind, Ms, Request, member_name};
use super::members::Members;
use super::monitor;
use super::record::{Call, Record, Stage};
use super::wire::LOGIN;
use crate::drill::member::System;
use crate::drill::survey;
use crate::grpc::{self, Link};
use prost::Message;
use raft_node::proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, MoveLeaderRequest, PutRequest,
};
use rustix::process::Signal;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

const DURATIONS: std::ops::RangeInclusive<Ms> = 100..=3_600_000;
const DELAY: Ms = 100;
const DELAY_MAX: Ms = 60_000;
const RECENT: Ms = 10_000;
const SETTLE_WITHIN: Duration = Duration::from_mins(1);
const DEADLINE: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Is put and deleted before a compaction, so that even the watch of an idle key falls behind it.
const COMPACTION_KEY: &str = "raft-drill/compact";

pub struct Testbed {
    pub stage: Arc<Stage>,
    members: Members,
    links: Vec<Arc<Link>>,
}

impl Testbed {
    /// Starts the members, and waits until all of them serve.
    pub async fn start(stage: Arc<Stage>, members: Members) -> Result<Arc<Self>, String> {
        members.start_all().await?;
        let links: Vec<_> = (0..stage.size).map(|member| members.link(member)).collect();
        monitor::start(&stage, &links);
        let testbed = Self { stage, members, links };
        testbed.settle().await?;
        Ok(Arc::new(testbed))
    }

    pub fn system(&self) -> System {
        self.members.system
    }

    /// Whether the members survive `kind`. etcd panics if a known member returns without its log.
    pub fn bears(&self, kind: Kind) -> bool {
        kind != Kind::LoseDisk || self.members.system != System::Etcd
    }

    async fn is_settled(&self) -> bool {
        for link in &self.links {
            let is_ready = match self.members.system {
                System::RaftNode => survey::is_serving(link, "ready").await.unwrap_or(false),
                System::Etcd => monitor::read(link).await.is_ok(),
            };
            if !is_ready {
                return false;
            }
        }
        let all: Vec<usize> = (0..self.stage.size).collect();
        let steady = survey::steady(&self.links, &all).await;
        steady.is_some_and(|steady| self.stage.record().leader == Some(steady.leader))
    }

    /// Waits until all members are ready, under one leader.
    pub async fn settle(&self) -> Result<(), String> {
        let settled = async {
            while !self.is_settled().await {
                if self.stage.record().blind_spot == Some(LOGIN) {
                    return Err(LOGIN.to_owned());
                }
                sleep(POLL_INTERVAL).await;
            }
            Ok(())
        };
        let late = |_| format!("the members are not ready:\n{}", self.members.last_words());
        timeout(SETTLE_WITHIN, settled).await.map_err(late)?
    }

    /// The leader, after an election that may be under way.
    async fn leader(&self) -> Result<usize, String> {
        let known = async {
            loop {
                let leader = self.stage.record().leader;
                match leader.filter(|leader| self.stage.listening.borrow()[*leader]) {
                    Some(leader) => return leader,
                    None => sleep(POLL_INTERVAL).await,
                }
            }
        };
        timeout(DEADLINE, known).await.map_err(|_| "no member leads now".to_owned())
    }

    /// The member that `target` names; none for all.
    async fn resolve(&self, target: &str, kind: Kind) -> Result<Option<usize>, String> {
        let size = if kind.needs_voter() { self.stage.voters } else { self.stage.size };
        let most =
            |counts: &[u64]| (0..size).filter(|at| counts[*at] > 0).max_by_key(|at| counts[*at]);
        let (busiest, watched, pinned) = {
            let record = self.stage.record();
            (
                most(&record.requests),
                most(&record.open_watches),
                most(&pinned_calls(&record, self.stage.now())),
            )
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
        let duration = request.duration_ms.unwrap_or(kind.default_duration());
        let delay = request.delay_ms.unwrap_or(DELAY);
        if !DURATIONS.contains(&duration) || delay > DELAY_MAX {
            return Err(format!("a duration is {DURATIONS:?} ms, a delay at most {DELAY_MAX} ms"));
        }
        if !self.bears(kind) {
            return Err(format!("a member of etcd does not start again after {name}"));
        }
        let member =
            self.resolve(request.target.as_deref().unwrap_or(kind.default_target()), kind).await?;
        if member.is_none() && kind.needs_member() {
            return Err(format!("{name} needs one member as its target"));
        }
        if member.is_some() && kind.is_global() {
            return Err(format!("{name} concerns all members, and takes no target"));
        }
        // The disk may hold one of the last copies of a write.
        if kind == Kind::LoseDisk && !self.is_settled().await {
            return Err(format!("{name} could lose data now: wait until all members are ready"));
        }
        let occupies = |kind: Kind| kind.group() == Group::Members && kind != Kind::HandOver;
        let clashes = |other: &&Fault| {
            let both_lose_disks = kind == Kind::LoseDisk && other.kind == kind;
            let is_shared = member.is_none_or(|member| other.concerns(member));
            occupies(kind) && occupies(other.kind) && (is_shared || both_lose_disks)
        };
        let mut record = self.stage.record();
        if let Some(other) = record.faults.iter().filter(|other| !other.ended).find(clashes) {
            return Err(format!("wait for the end of `{}`, or heal it", other.title()));
        }
        let (id, from, delay) =
            (record.faults.len(), self.stage.now(), Duration::from_millis(delay));
        let (to, note) = (from + duration, String::new());
        let fault = Fault { id, kind, member, delay, from, to, ended: false, note };
        record.faults.push(fault.clone());
        record.requests.fill(0);
        self.stage.active.send_modify(|active| active.push(fault.clone()));
        Ok(fault)
    }

    /// Returns once the fault is in effect. The task ends with the fault.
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

    /// Ends all faults early.
    pub fn heal(&self) {
        self.stage.active.send_modify(Vec::clear);
    }

    async fn play(self: Arc<Self>, fault: Fault, begun: oneshot::Sender<Result<(), String>>) {
        let leases = self.mortal_leases(&fault);
        let beginning = self.begin(&fault).await;
        begun.send(beginning.clone()).ok();
        if beginning.is_ok() {
            let healed = async {
                let mut active = self.stage.active.subscribe();
                drop(active.wait_for(|all| all.iter().all(|one| one.id != fault.id)).await);
            };
            tokio::select! {
                () = sleep(Duration::from_millis(fault.to.saturating_sub(self.stage.now()))) => {}
                () = healed => {}
                () = self.starve(&leases), if fault.kind == Kind::WithholdKeepAlives => {}
            }
        }
        let outcome = self.finish(&fault, &leases).await;
        let note = beginning.and(outcome).unwrap_or_else(|why| format!("{FAILED}{why}"));
        self.stage.active.send_modify(|active| active.retain(|one| one.id != fault.id));
        let id = fault.id;
        self.stage.record().faults[id] = Fault { to: self.stage.now(), ended: true, note, ..fault };
    }

    async fn begin(&self, fault: &Fault) -> Result<(), String> {
        if fault.kind == Kind::Outage {
            let ends = (0..self.stage.size).map(|member| self.members.end(member, Signal::KILL));
            futures_util::future::join_all(ends).await;
        }
        let Some(member) = fault.member else { return Ok(()) };
        match fault.kind {
            Kind::Stop => self.members.end(member, Signal::TERM).await,
            Kind::Kill => self.members.end(member, Signal::KILL).await,
            Kind::Freeze => self.members.signal(member, Signal::STOP),
            Kind::LoseDisk => {
                self.members.end(member, Signal::KILL).await;
                self.members.wipe(member)?;
            }
            Kind::HandOver => {
                let is_leader = self.leader().await? == member;
                let heir = (member + usize::from(is_leader)) % self.stage.voters;
                let request = MoveLeaderRequest { target_id: self.stage.record().ids[heir] };
                self.ask("/etcdserverpb.Maintenance/MoveLeader", &request).await?;
            }
            _ => {}
        }
        Ok(())
    }

    /// The clients' leases that end during `fault`, if nobody renews them.
    fn mortal_leases(&self, fault: &Fault) -> BTreeSet<i64> {
        let duration_s = ((fault.to - fault.from) / 1000).cast_signed();
        let record = self.stage.record();
        record.ttls_s.iter().filter(|(_, ttl_s)| **ttl_s < duration_s).map(|(id, _)| *id).collect()
    }

    /// Waits until `leases` have ended.
    async fn starve(&self, leases: &BTreeSet<i64>) {
        // The monitor may not know the newest lease yet.
        sleep(Duration::from_millis(500)).await;
        while !self.stage.record().leases.is_disjoint(leases) {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the fault's note. `leases` are those that were mortal at its beginning.
    async fn finish(&self, fault: &Fault, leases: &BTreeSet<i64>) -> Result<String, String> {
        match (fault.kind, fault.member) {
            (Kind::Stop | Kind::Kill | Kind::LoseDisk, Some(at)) => self.members.start(at).await?,
            (Kind::Outage, _) => self.members.start_all().await?,
            (Kind::Freeze, Some(member)) => self.members.signal(member, Signal::CONT),
            (Kind::Compact, _) => return self.compact().await,
            (Kind::LoseReply, _) => {
                let lost = std::mem::take(&mut self.stage.record().lost_replies);
                return Ok(format!("replies lost: {}", lost.len()));
            }
            (Kind::WithholdKeepAlives, _) => {
                let record = self.stage.record();
                let ended = leases.iter().filter(|id| !record.ttls_s.contains_key(id));
                return Ok(format!("leases ended: {}", ended.count()));
            }
            _ => {}
        }
        Ok(String::new())
    }

    async fn compact(&self) -> Result<String, String> {
        let key = bytes::Bytes::from(COMPACTION_KEY);
        self.ask(grpc::PUT, &PutRequest { key: key.clone(), ..PutRequest::default() }).await?;
        let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
        let revision = self.ask(grpc::DELETE_RANGE, &delete).await?;
        let request = CompactionRequest { revision, physical: false };
        self.ask("/etcdserverpb.KV/Compact", &request).await?;
        Ok(format!("compacted at revision {revision}"))
    }

    /// Calls the leader, and returns the revision of its response. A busy host or an election can
    /// spoil an attempt.
    pub async fn ask(&self, path: &'static str, request: &impl Message) -> Result<i64, String> {
        let deadline = Instant::now() + DEADLINE;
        loop {
            let link = &self.links[self.leader().await?];
            // Its only field is the header, with which every response begins.
            match link.unary::<CompactionResponse>(path, request, DEADLINE).await {
                Ok(response) => return Ok(response.header.map_or(0, |header| header.revision)),
                Err(why) if Instant::now() > deadline => return Err(why.to_string()),
                Err(_) => sleep(5 * POLL_INTERVAL).await,
            }
        }
    }
}

/// For each member, the recent calls of the clients that have never called another member.
fn pinned_calls(record: &Record, now: Ms) -> Vec<u64> {
    let mut clients: BTreeMap<&str, Vec<&Call>> = BTreeMap::new();
    for call in record.calls.iter().filter(|call| call.is_unary()) {
        clients.entry(&call.client).or_default().push(call);
    }
    let mut counts = vec![0; record.requests.len()];
    // A client that has made only a few calls may have been lucky.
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
    fn pinned_client_still_calls_its_only_member() {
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
        let record = Record { calls: all.collect(), requests: vec![0; 3], ..Record::default() };
        assert_eq!(pinned_calls(&record, RECENT), [0, 0, 10]);
    }
}
