//! The status of the whole cluster as this member sees it: for the console and its advice, for the
//! lag of replicas, and for the alarm of a member that is away.
//!
//! Other members are polled often while there are subscribers, and less often without. So the
//! events and last values of a member outlive it, even if the console is opened only after its
//! death.
//!
//! Each member has at most one call in progress, so one that does not respond delays no other. It
//! is shown as silent after [`REPORT_TIMEOUT`], unless it is heard and only its link is slow.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::node::replica_lag::ReplicaLag;
use crate::node::space::Raiser;
use crate::node::{Handle, LoadHistory, Member, MemberReport, clock};
use crate::os::sync::MutexExt;
use crate::raft::{Index, NodeId};

/// The time between two views.
const INTERVAL: Duration = Duration::from_millis(250);

/// The time between two rounds of calls without subscribers.
const UNWATCHED_INTERVAL: Duration = Duration::from_secs(5);

/// How many events and outages of each other member are kept.
const PAST_MAX: usize = 64;

/// The time in which a member has to report. It is shorter than two intervals, so that the second
/// view after the call shows that a member does not answer: within a second of its death.
const REPORT_TIMEOUT: Duration = Duration::from_millis(400);

/// The same for a member that is heard. Its report may share a slow link with a snapshot.
const SLOW_REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// A member lags if it has not applied an entry this long after that was committed.
const LAG_MIN: Duration = Duration::from_secs(5);

/// When this member last heard another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerContact {
    /// The other member.
    pub id: NodeId,
    /// Whether a connection with it is open, and it was heard lately.
    pub reached: bool,
    /// The time since it was last heard. None if it was not heard yet.
    pub last_contact: Option<Duration>,
}

/// Calls other members for their reports, and knows when each was last heard.
pub trait PeerReports: Send + Sync {
    /// Returns the report of `member`, or the reason why there is none. Adds the samples that
    /// `load` does not have yet.
    fn report(
        &self,
        member: NodeId,
        load: LoadHistory,
    ) -> BoxFuture<'static, Result<MemberReport, String>>;

    /// The contact with each other member that this one connects to.
    fn contacts(&self) -> Vec<PeerContact>;

    /// Whether `member` announced its stop when it was last connected.
    fn has_stopped(&self, _member: NodeId) -> bool {
        false
    }
}

/// A member in a [`ClusterView`].
#[derive(Clone, Debug)]
pub struct MemberView {
    /// The member in the configuration.
    pub member: Member,
    /// Its last report.
    pub report: Option<Arc<MemberReport>>,
    /// The recent load that its clients cause.
    pub load: LoadHistory,
    /// The time since which it does not report, and the reason. None if it does.
    pub silent: Option<(Duration, String)>,
    /// Whether it has announced its stop, and has not returned.
    pub has_stopped: bool,
    /// Whether it takes seconds to apply what is committed.
    pub lags: bool,
    /// For a replica, its distance from the cluster.
    pub replica_lag: Option<ReplicaLag>,
}

/// The status of the cluster at one time.
#[derive(Clone, Debug)]
pub struct ClusterView {
    /// The member that has collected it.
    pub by: NodeId,
    /// All members, ordered by id.
    pub members: Vec<MemberView>,
}

impl ClusterView {
    /// Whether `view` is of a member that is silent only because it waits for a rebuild.
    pub(crate) fn awaits_rebuild(&self, view: &MemberView) -> bool {
        let present = self.members.iter().filter(|other| other.silent.is_none());
        let mut reports = present.filter_map(|other| other.report.as_ref());
        let id = view.member.id.get();
        view.silent.is_some() && reports.any(|one| one.conditions.rejoining_peers.contains_key(&id))
    }
}

/// A time in which a member was not reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Outage {
    /// In milliseconds since 1970.
    pub(crate) ms: Range<u64>,
    /// The member had announced its stop.
    pub(crate) is_stop: bool,
}

/// Measures lag in time: under load, a healthy member is thousands of entries behind.
#[derive(Debug, Default)]
struct Lag {
    /// An entry that the member has yet to apply, and a time at which it was committed.
    awaited: Option<(Index, Instant)>,
    is_long: bool,
}

impl Lag {
    fn observe(&mut self, applied: Index, committed: Index, now: Instant) {
        let is_old = self.awaited.is_some_and(|(_, since)| now - since >= LAG_MIN);
        if self.awaited.is_some_and(|(index, _)| applied < index) {
            self.is_long |= is_old;
        } else {
            self.awaited = (applied < committed).then_some((committed, now));
            self.is_long &= is_old && self.awaited.is_some();
        }
    }
}

/// The last reports of another member.
#[derive(Debug, Default)]
struct Heard {
    report: Option<Arc<MemberReport>>,
    reported_at: Option<Instant>,
    load: LoadHistory,
    failed: Option<FailedCalls>,
    outages: VecDeque<Outage>,
    lag: Lag,
    /// Whether a call is in progress.
    called: bool,
}

/// The failed calls since the last report.
#[derive(Debug)]
struct FailedCalls {
    since: Instant,
    why: String,
    /// The member was not heard at all. A report that is only late is no outage.
    is_outage: bool,
    is_stop: bool,
}

impl Heard {
    fn reported(&mut self, mut report: MemberReport, now_ms: u64) {
        // A member that has restarted has lost its events.
        let first_ms = report.events.first().map_or(u64::MAX, |event| event.at_ms);
        let known = self.report.iter().flat_map(|known| &known.events);
        report.events.splice(..0, known.take_while(|event| event.at_ms < first_ms).cloned());
        report.events.drain(..report.events.len().saturating_sub(PAST_MAX));
        (self.report, self.reported_at) = (Some(Arc::new(report)), Some(Instant::now()));
        if let Some(FailedCalls { since, is_outage: true, is_stop, .. }) = self.failed.take() {
            if self.outages.len() == PAST_MAX {
                self.outages.pop_front();
            }
            let from_ms = now_ms.saturating_sub(since.elapsed().as_millis() as u64);
            self.outages.push_back(Outage { ms: from_ms..now_ms, is_stop });
        }
    }

    /// `unheard`: the time since the last contact, if the member is not reached.
    fn fail(&mut self, why: String, unheard: Option<Duration>, has_stopped: bool) {
        let now = Instant::now();
        let earlier = self.failed.take();
        let heard_at = unheard.and_then(|unheard| now.checked_sub(unheard));
        self.failed = Some(FailedCalls {
            since: heard_at.or(earlier.as_ref().map(|earlier| earlier.since)).unwrap_or(now),
            why,
            is_stop: has_stopped || earlier.as_ref().is_some_and(|earlier| earlier.is_stop),
            is_outage: unheard.is_some() || earlier.is_some_and(|earlier| earlier.is_outage),
        });
    }
}

/// Collects the views. Clones share the state.
#[derive(Clone)]
pub struct Overview(Arc<Shared>);

struct Shared {
    handle: Handle,
    peers: Arc<dyn PeerReports>,
    heard: Mutex<BTreeMap<NodeId, Heard>>,
    views: watch::Sender<Arc<ClusterView>>,
    wanted: Notify,
}

impl Overview {
    /// `handle` is this member's, and `peers` calls the others.
    pub fn new(handle: Handle, peers: Arc<dyn PeerReports>) -> Self {
        let empty = ClusterView { by: handle.status().node_id, members: Vec::new() };
        let (views, heard) = (watch::Sender::new(Arc::new(empty)), Mutex::default());
        Self(Arc::new(Shared { handle, peers, heard, views, wanted: Notify::new() }))
    }

    /// The contact with each other member that this one connects to. Needs no calls.
    pub fn contacts(&self) -> Vec<PeerContact> {
        self.0.peers.contacts()
    }

    /// Subscribes to the views.
    pub fn subscribe(&self) -> watch::Receiver<Arc<ClusterView>> {
        let views = self.0.views.subscribe();
        self.0.wanted.notify_one();
        views
    }

    /// The times in which `member` was not reached and that have ended, oldest first.
    pub(crate) fn outages(&self, member: NodeId) -> Vec<Outage> {
        self.heard().get(&member).map(|known| known.outages.clone().into()).unwrap_or_default()
    }

    /// The last report of `member`, if it has arrived since `time`.
    pub(crate) fn report_since(&self, member: NodeId, time: Instant) -> Option<Arc<MemberReport>> {
        self.heard().get(&member).filter(|known| known.reported_at >= Some(time))?.report.clone()
    }

    /// How far `member` is behind, if it is a replica that has reported. One that has fallen silent
    /// counts as getting nothing since.
    pub(crate) fn replica_lag(&self, member: &Member) -> Option<ReplicaLag> {
        let handle = &self.0.handle;
        if member.id == handle.status().node_id {
            return handle.replica_lag();
        }
        let heard = self.heard();
        let known = heard.get(&member.id).filter(|_| member.replica)?;
        let report = known.report.as_ref()?;
        let lag = report.conditions.replica_lag?;
        let Some(reported_at) = known.reported_at.filter(|_| known.failed.is_some()) else {
            return Some(lag);
        };
        let missed = handle.figures().revision().saturating_sub(report.revision);
        Some(ReplicaLag {
            revisions: lag.revisions.max(u64::try_from(missed).unwrap_or(0)),
            ms: lag.ms.map(|ms| ms.saturating_add(reported_at.elapsed().as_millis() as u64)),
        })
    }

    /// Whether `member` can clear an alarm that it has raised.
    pub(super) fn raiser(&self, member: NodeId) -> Raiser {
        let is_lost = self.contacts().iter().any(|peer| peer.id == member && !peer.reached);
        let report = self.heard().get(&member).and_then(|known| known.report.clone());
        let is_stuck = report.as_ref().is_some_and(|report| {
            report.conditions.lacks_data
                || report.conditions.halted_before.is_some()
                || !report.alive
        });
        if is_lost || is_stuck { Raiser::Absent } else { Raiser::Present }
    }

    /// Collects reports, and makes views while there are subscribers. To be spawned.
    pub async fn run(self) {
        let mut calls = FuturesUnordered::new();
        let mut changes = self.0.handle.member_registry().changes();
        loop {
            if self.0.views.receiver_count() == 0 {
                let late_reports = async {
                    while calls.next().await.is_some() {}
                    std::future::pending::<()>().await;
                };
                // The others record their parts of an election a moment later.
                let election = async {
                    self.0.handle.timeline().added().await;
                    sleep(INTERVAL).await;
                };
                tokio::select! {
                    () = self.0.wanted.notified() => {}
                    () = election => {}
                    Ok(()) = changes.changed() => {}
                    () = late_reports => {}
                    () = sleep(UNWATCHED_INTERVAL) => {}
                }
            }
            let next_round = Instant::now() + INTERVAL;
            calls.extend(self.to_call().into_iter().map(|member| self.call(member.id)));
            let _ = timeout_at(next_round, async { while calls.next().await.is_some() {} }).await;
            self.observe_lags();
            if self.0.views.receiver_count() > 0 {
                self.0.views.send_replace(Arc::new(self.view()));
                sleep_until(next_round).await;
            }
        }
    }

    fn heard(&self) -> MutexGuard<'_, BTreeMap<NodeId, Heard>> {
        self.0.heard.locked()
    }

    fn observe_lags(&self) {
        let (own, now, mut heard) = (self.0.handle.status(), Instant::now(), self.heard());
        let answering = heard.values().filter(|known| known.failed.is_none());
        let reports = answering.filter_map(|known| known.report.as_ref());
        let committed = reports.map(|report| report.commit_index).fold(own.commit, Index::max);
        let revisions = heard.values().filter_map(|known| Some(known.report.as_ref()?.revision));
        self.0.handle.freshness().note_newest(revisions.max().unwrap_or(0));
        heard.entry(own.node_id).or_default().lag.observe(own.applied, committed, now);
        for Heard { report, lag, .. } in heard.values_mut().filter(|known| !known.called) {
            if let Some(report) = report {
                lag.observe(report.applied_index, committed, now);
            }
        }
    }

    /// The members to show. A member that waits for its data is in no configuration that it knows,
    /// but it dials those that have accepted it.
    fn members(&self) -> Vec<Member> {
        let (status, mut members) = (self.0.handle.status(), self.0.handle.members());
        let is_listed = |members: &[Member], id| members.iter().any(|member| member.id == id);
        if status.lacks_data && !is_listed(&members, status.node_id) {
            let unlisted = |id, name: &str, learner| Member {
                id,
                name: name.to_owned(),
                peer_addr: String::new(),
                client_addrs: Vec::new(),
                learner,
                replica: false,
            };
            members.push(unlisted(status.node_id, &status.name, true));
            for peer in self.contacts() {
                if !is_listed(&members, peer.id) {
                    members.push(unlisted(peer.id, "", false));
                }
            }
            members.sort_by_key(|member| member.id);
        }
        members
    }

    /// The other members without a call in progress.
    fn to_call(&self) -> Vec<Member> {
        let own = self.0.handle.status().node_id;
        let mut members = self.members();
        let mut heard = self.heard();
        heard.retain(|id, _| members.iter().any(|member| member.id == *id));
        members.retain(|member| {
            member.id != own
                && !std::mem::replace(&mut heard.entry(member.id).or_default().called, true)
        });
        members
    }

    async fn call(&self, id: NodeId) {
        let lost = || self.contacts().into_iter().find(|peer| peer.id == id && !peer.reached);
        // The call would only fail to connect, and no subscriber would read the error.
        let result = if self.0.views.receiver_count() == 0 && lost().is_some() {
            Err("not connected".to_owned())
        } else {
            let load = self.heard().get(&id).map(|known| known.load.clone()).unwrap_or_default();
            self.report(id, load).await
        };
        let unheard = result.is_err().then(lost).flatten().and_then(|peer| peer.last_contact);
        if let Some(known) = self.heard().get_mut(&id) {
            known.called = false;
            match result {
                Ok(report) => known.reported(report, clock::unix_ms()),
                Err(why) => known.fail(why, unheard, self.0.peers.has_stopped(id)),
            }
        }
    }

    async fn report(&self, id: NodeId, load: LoadHistory) -> Result<MemberReport, String> {
        let (began, mut report) = (Instant::now(), self.0.peers.report(id, load));
        loop {
            if let Ok(report) = timeout(REPORT_TIMEOUT, &mut report).await {
                return report;
            }
            let is_heard = self.contacts().iter().any(|peer| peer.id == id && peer.reached);
            if !is_heard || began.elapsed() >= SLOW_REPORT_TIMEOUT {
                return Err("no answer".to_owned());
            }
        }
    }

    fn view(&self) -> ClusterView {
        let by = self.0.handle.status().node_id;
        let view = |member: Member| {
            let (replica_lag, heard) = (self.replica_lag(&member), self.heard());
            let known = heard.get(&member.id);
            let lags = known.is_some_and(|known| known.lag.is_long);
            if member.id == by {
                let report = Some(Arc::new(self.0.handle.report()));
                let load = self.0.handle.load().clone();
                return MemberView {
                    member,
                    report,
                    load,
                    silent: None,
                    has_stopped: false,
                    lags,
                    replica_lag,
                };
            }
            let failed = known.and_then(|known| known.failed.as_ref());
            MemberView {
                member,
                report: known.and_then(|known| known.report.clone()),
                load: known.map(|known| known.load.clone()).unwrap_or_default(),
                silent: failed.map(|failed| (failed.since.elapsed(), failed.why.clone())),
                has_stopped: failed.is_some_and(|failed| failed.is_stop),
                lags,
                replica_lag,
            }
        };
        ClusterView { by, members: self.members().into_iter().map(view).collect() }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;
    use crate::node::{LoadSample, TimelineEvent};
    use crate::raft::Term;

    /// Member 3 reports what `own` does, and a sample. Member 2, which is called first, does not
    /// answer unless it is alive.
    struct Others {
        own: Handle,
        second_lives: Arc<AtomicBool>,
    }

    impl PeerReports for Others {
        fn report(
            &self,
            member: NodeId,
            load: LoadHistory,
        ) -> BoxFuture<'static, Result<MemberReport, String>> {
            let report = self.own.report();
            let answers = member.get() != 2 || self.second_lives.load(Ordering::Relaxed);
            Box::pin(async move {
                if !answers {
                    std::future::pending::<()>().await;
                }
                load.add([LoadSample { at_ms: 5000, ..LoadSample::default() }]);
                Ok(report)
            })
        }

        fn contacts(&self) -> Vec<PeerContact> {
            Vec::new()
        }
    }

    fn handle() -> Handle {
        let member = |id| Member {
            id: NodeId::new(id).expect("positive"),
            name: format!("node{id}"),
            peer_addr: format!("node{id}:5001"),
            client_addrs: vec![],
            learner: false,
            replica: false,
        };
        Handle::for_tests(Arc::default(), [1, 2, 3].map(member).to_vec()).0
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_that_does_not_answer_delays_no_other() {
        let own = handle();
        let others = Others { own: own.clone(), second_lives: Arc::default() };
        let overview = Overview::new(own, Arc::new(others));
        tokio::spawn(overview.clone().run());
        let mut views = overview.subscribe();
        let mut next = async || {
            views.changed().await.expect("it runs");
            Arc::clone(&views.borrow_and_update())
        };
        let first = next().await;
        assert_eq!(first.members.len(), 3);
        assert!(first.members[2].report.is_some() && first.members[1].silent.is_none());
        assert_eq!(first.members[2].load.latest_ms(), 5000);
        let later = loop {
            let view = next().await;
            if view.members[1].silent.is_some() {
                break view;
            }
        };
        assert!(later.members[2].silent.is_none() && later.members[1].report.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn last_report_is_kept_without_subscribers() {
        let (own, second_lives) = (handle(), Arc::new(AtomicBool::new(true)));
        let others = Others { own: own.clone(), second_lives: Arc::clone(&second_lives) };
        let overview = Overview::new(own, Arc::new(others));
        tokio::spawn(overview.clone().run());
        sleep(UNWATCHED_INTERVAL + INTERVAL).await;
        second_lives.store(false, Ordering::Relaxed);
        let mut views = overview.subscribe();
        let is_silent = |second: &MemberView| second.silent.is_some();
        let view = views.wait_for(|view| view.members.get(1).is_some_and(is_silent)).await;
        let second = view.expect("it runs").members[1].clone();
        assert!(second.report.is_some());
        assert_eq!(second.load.latest_ms(), 5000);
    }

    #[tokio::test(start_paused = true)]
    async fn reports_are_fetched_after_an_election() {
        let own = handle();
        let others = Others { own: own.clone(), second_lives: Arc::default() };
        let overview = Overview::new(own.clone(), Arc::new(others));
        tokio::spawn(overview.clone().run());
        sleep(2 * INTERVAL).await;
        assert!(overview.view().members[2].report.is_none());
        own.timeline().add(Term(2), "follows member 3".to_owned());
        sleep(2 * INTERVAL).await;
        assert!(overview.view().members[2].report.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn events_and_outage_survive_a_restart() {
        let report = |times: &[u64]| {
            let event = |&at_ms| TimelineEvent { at_ms, term: Term(1), text: String::new() };
            MemberReport { events: times.iter().map(event).collect(), ..handle().report() }
        };
        let mut heard = Heard::default();
        heard.reported(report(&[1]), 5000);
        heard.fail("no answer".to_owned(), None, false);
        heard.reported(report(&[1, 2]), 6000);
        assert!(heard.outages.is_empty(), "a late report is no outage");
        heard.fail("refused".to_owned(), Some(Duration::from_millis(300)), true);
        tokio::time::advance(Duration::from_millis(700)).await;
        heard.reported(report(&[8000]), 9000);
        heard.reported(report(&[8000, 8001]), 9250);
        assert_eq!(heard.report.expect("a report").events, report(&[1, 2, 8000, 8001]).events);
        assert_eq!(heard.outages, [Outage { ms: 8000..9000, is_stop: true }]);
    }

    #[test]
    fn lag_is_measured_in_time_and_not_in_entries() {
        let (mut lag, start) = (Lag::default(), Instant::now());
        for (second, applied, committed, is_long) in [
            (0, 0, 90_000, false),
            (6, 90_000, 180_000, false),
            (7, 179_999, 180_000, false),
            (11, 179_999, 180_000, true),
            (12, 180_000, 190_000, true),
            (13, 190_000, 200_000, false),
        ] {
            lag.observe(Index(applied), Index(committed), start + Duration::from_secs(second));
            assert_eq!(lag.is_long, is_long, "after {second} s");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_that_dies_is_silent_within_a_second() {
        /// Two timers that expire together fire in random order, so the test is repeated.
        const DEATHS: usize = 16;
        let (own, second_lives) = (handle(), Arc::new(AtomicBool::new(true)));
        let others = Others { own: own.clone(), second_lives: Arc::clone(&second_lives) };
        let overview = Overview::new(own, Arc::new(others));
        tokio::spawn(overview.clone().run());
        let mut views = overview.subscribe();
        for _ in 0..DEATHS {
            let lives = |view: &Arc<ClusterView>| {
                view.members.get(1).is_some_and(|second| second.silent.is_none())
            };
            drop(views.wait_for(lives).await.expect("it runs"));
            // Just after it was called.
            second_lives.store(false, Ordering::Relaxed);
            let died = tokio::time::Instant::now();
            drop(views.wait_for(|view| !lives(view)).await.expect("it runs"));
            assert!(died.elapsed() < Duration::from_secs(1), "after {:?}", died.elapsed());
            second_lives.store(true, Ordering::Relaxed);
        }
    }
}
