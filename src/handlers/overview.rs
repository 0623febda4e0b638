//! The status of the whole cluster as this member sees it. It feeds the console and its advice,
//! measures replica lag, and lets the leader clear the alarm of a member that is down.
//!
//! Other members are polled often while there are subscribers, and less often otherwise. A dead
//! member's last events and values are thus available even if the console is opened only later.
//! Members are polled concurrently, with at most one call in flight each. A member is shown as
//! silent after [`REPORT_TIMEOUT`], unless it is still reachable and only its link is slow.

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

/// The interval at which views are published to subscribers.
const INTERVAL: Duration = Duration::from_millis(250);

/// The interval at which members are polled while there are no subscribers.
const UNWATCHED_INTERVAL: Duration = Duration::from_secs(5);

/// How many events and outages of each other member are kept.
const PAST_MAX: usize = 64;

/// The timeout for a member's report. It is shorter than two view intervals, so that a dead member
/// is shown as silent within a second.
const REPORT_TIMEOUT: Duration = Duration::from_millis(400);

/// The report timeout for a reachable member, whose report may share a slow link with a snapshot.
const SLOW_REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// A member counts as lagging if it has not applied an entry this long after its commit.
const LAG_MIN: Duration = Duration::from_secs(5);

/// The state of this member's contact with a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PeerContact {
    /// The other member.
    pub(crate) id: NodeId,
    /// Whether a connection to the peer is open and has recently delivered a message.
    pub(crate) reached: bool,
    /// The time since the peer's last message. None if no message has arrived yet.
    pub(crate) last_contact: Option<Duration>,
}

/// Fetches reports from other members, and tracks the last contact with each.
pub(crate) trait PeerReports: Send + Sync {
    /// Fetches the report of `member`, and adds its new load samples to `load`. An error says why
    /// the call failed.
    fn report(
        &self,
        member: NodeId,
        load: LoadHistory,
    ) -> BoxFuture<'static, Result<MemberReport, String>>;

    /// The contact state of each peer that this member connects to.
    fn contacts(&self) -> Vec<PeerContact>;

    /// Whether `member` announced its stop when it was last connected.
    fn has_stopped(&self, _member: NodeId) -> bool {
        false
    }
}

/// A member in a [`ClusterView`].
#[derive(Clone, Debug)]
pub(crate) struct MemberView {
    /// The member in the configuration.
    pub(crate) member: Member,
    /// Its last report.
    pub(crate) report: Option<Arc<MemberReport>>,
    /// The recent load that the member's clients cause.
    pub(crate) load: LoadHistory,
    /// How long the member has failed to report, and why. None while it reports.
    pub(crate) silent: Option<(Duration, String)>,
    /// Whether the member has announced its shutdown, and has not returned since.
    pub(crate) has_stopped: bool,
    /// Whether the member takes several seconds to apply committed entries.
    pub(crate) lags: bool,
    /// How far the member is behind the cluster, if it is a replica.
    pub(crate) replica_lag: Option<ReplicaLag>,
}

/// The status of the cluster at one time.
#[derive(Clone, Debug)]
pub(crate) struct ClusterView {
    /// The member that has collected this view.
    pub(crate) by: NodeId,
    /// All members, ordered by id.
    pub(crate) members: Vec<MemberView>,
}

impl ClusterView {
    /// Whether the member in `view` is silent only because it is waiting for a rebuild.
    pub(crate) fn awaits_rebuild(&self, view: &MemberView) -> bool {
        let present = self.members.iter().filter(|other| other.silent.is_none());
        let mut reports = present.filter_map(|other| other.report.as_ref());
        let id = view.member.id.get();
        view.silent.is_some()
            && reports.any(|report| report.conditions.rejoining_peers.contains_key(&id))
    }
}

/// A period during which a member was unreachable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Outage {
    /// The start and end, in Unix milliseconds.
    pub(crate) ms: Range<u64>,
    /// Whether the member had announced its shutdown.
    pub(crate) is_stop: bool,
}

/// Measures apply lag in time, since even a healthy member is thousands of entries behind under
/// load.
#[derive(Debug, Default)]
struct Lag {
    /// An entry that the member has not applied yet, and when it was seen to be committed.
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

/// The results of polling one member.
#[derive(Debug, Default)]
struct Polled {
    report: Option<Arc<MemberReport>>,
    reported_at: Option<Instant>,
    load: LoadHistory,
    failed: Option<FailedCalls>,
    outages: VecDeque<Outage>,
    lag: Lag,
    /// Whether a call is in progress.
    called: bool,
}

/// The failed attempts to fetch a member's report since the last success.
#[derive(Debug)]
struct FailedCalls {
    since: Instant,
    why: String,
    /// Whether the member was unreachable. A report that is merely late is not an outage.
    is_outage: bool,
    is_stop: bool,
}

impl Polled {
    fn reported(&mut self, mut report: MemberReport, now_ms: u64) {
        // Keep the older events of the previous report: a restarted member has lost them.
        let first_ms = report.events.first().map_or(u64::MAX, |event| event.at_ms);
        let known = self.report.iter().flat_map(|known| &known.events);
        report.events.splice(..0, known.take_while(|event| event.at_ms < first_ms).cloned());
        report.events.drain(..report.events.len().saturating_sub(PAST_MAX));
        self.report = Some(Arc::new(report));
        self.reported_at = Some(Instant::now());
        if let Some(FailedCalls { since, is_outage: true, is_stop, .. }) = self.failed.take() {
            if self.outages.len() == PAST_MAX {
                self.outages.pop_front();
            }
            let from_ms = now_ms.saturating_sub(since.elapsed().as_millis() as u64);
            self.outages.push_back(Outage { ms: from_ms..now_ms, is_stop });
        }
    }

    /// Records a failed call. `unreachable_for` is None if the member is still reachable.
    fn fail(&mut self, why: String, unreachable_for: Option<Duration>, has_stopped: bool) {
        let now = Instant::now();
        let earlier = self.failed.take();
        let heard_at = unreachable_for.and_then(|unreachable_for| now.checked_sub(unreachable_for));
        self.failed = Some(FailedCalls {
            since: heard_at.or(earlier.as_ref().map(|earlier| earlier.since)).unwrap_or(now),
            why,
            is_stop: has_stopped || earlier.as_ref().is_some_and(|earlier| earlier.is_stop),
            is_outage: unreachable_for.is_some()
                || earlier.is_some_and(|earlier| earlier.is_outage),
        });
    }
}

/// Polls the members and publishes cluster views. Clones share the state.
#[derive(Clone)]
pub(crate) struct Overview(Arc<Shared>);

struct Shared {
    handle: Handle,
    peers: Arc<dyn PeerReports>,
    polled: Mutex<BTreeMap<NodeId, Polled>>,
    views: watch::Sender<Arc<ClusterView>>,
    wanted: Notify,
}

impl Overview {
    /// Creates an overview for the member behind `handle`, which polls the others through `peers`.
    pub(crate) fn new(handle: Handle, peers: Arc<dyn PeerReports>) -> Self {
        let empty = ClusterView { by: handle.status().node_id, members: Vec::new() };
        let (views, polled) = (watch::Sender::new(Arc::new(empty)), Mutex::default());
        Self(Arc::new(Shared { handle, peers, polled, views, wanted: Notify::new() }))
    }

    /// The contact state of each peer that this member connects to. Makes no network calls.
    pub(crate) fn contacts(&self) -> Vec<PeerContact> {
        self.0.peers.contacts()
    }

    /// Subscribes to the views.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<ClusterView>> {
        let views = self.0.views.subscribe();
        self.0.wanted.notify_one();
        views
    }

    /// The past outages of `member`, oldest first. An ongoing outage is not included.
    pub(crate) fn outages(&self, member: NodeId) -> Vec<Outage> {
        self.polled().get(&member).map_or_default(|known| known.outages.clone().into())
    }

    /// The last report of `member`, if it has arrived since `time`.
    pub(crate) fn report_since(&self, member: NodeId, time: Instant) -> Option<Arc<MemberReport>> {
        self.polled().get(&member).filter(|known| known.reported_at >= Some(time))?.report.clone()
    }

    /// How far `member` is behind, if it is a replica that has reported. A silent replica is
    /// assumed to have made no progress since its last report.
    pub(crate) fn replica_lag(&self, member: &Member) -> Option<ReplicaLag> {
        let handle = &self.0.handle;
        if member.id == handle.status().node_id {
            return handle.replica_lag();
        }
        let polled = self.polled();
        let known = polled.get(&member.id).filter(|_| member.replica)?;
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

    /// Whether `member` is able to clear its own alarm. It is `Absent` if it is unreachable, lacks
    /// data, has halted or hangs.
    pub(super) fn raiser(&self, member: NodeId) -> Raiser {
        let is_lost = self.contacts().iter().any(|peer| peer.id == member && !peer.reached);
        let report = self.polled().get(&member).and_then(|known| known.report.clone());
        let is_stuck = report.as_ref().is_some_and(|report| {
            report.conditions.lacks_data
                || report.conditions.halted_before.is_some()
                || !report.alive
                || (report.conditions.disk_hung && !report.conditions.disk_full)
        });
        if is_lost || is_stuck { Raiser::Absent } else { Raiser::Present }
    }

    /// Collects reports, and publishes views while there are subscribers. Spawn this as a task.
    pub(crate) async fn run(self) {
        let mut calls = FuturesUnordered::new();
        let mut changes = self.0.handle.member_registry().changes();
        loop {
            if self.0.views.receiver_count() == 0 {
                let late_reports = async {
                    while calls.next().await.is_some() {}
                    std::future::pending::<()>().await;
                };
                // Poll shortly after an election, once the other members have recorded it too.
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

    fn polled(&self) -> MutexGuard<'_, BTreeMap<NodeId, Polled>> {
        self.0.polled.locked()
    }

    fn observe_lags(&self) {
        let local = self.0.handle.status();
        let now = Instant::now();
        let mut polled = self.polled();
        let answering = polled.values().filter(|known| known.failed.is_none());
        let reports = answering.filter_map(|known| known.report.as_ref());
        let committed = reports.map(|report| report.commit_index).fold(local.commit, Index::max);
        let revisions = polled.values().filter_map(|known| Some(known.report.as_ref()?.revision));
        self.0.handle.freshness().note_newest(revisions.max().unwrap_or(0));
        polled.entry(local.node_id).or_default().lag.observe(local.applied, committed, now);
        for Polled { report, lag, .. } in polled.values_mut().filter(|known| !known.called) {
            if let Some(report) = report {
                lag.observe(report.applied_index, committed, now);
            }
        }
    }

    /// The members to show. While this member waits for its data, it may be missing from its own
    /// configuration. It is then added to the list, with the peers that it connects to.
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

    /// Returns the peers that have no report request in flight, and marks each as being polled.
    fn to_call(&self) -> Vec<Member> {
        let local = self.0.handle.status().node_id;
        let mut members = self.members();
        let mut polled = self.polled();
        polled.retain(|id, _| members.iter().any(|member| member.id == *id));
        members.retain(|member| {
            member.id != local
                && !std::mem::replace(&mut polled.entry(member.id).or_default().called, true)
        });
        members
    }

    async fn call(&self, id: NodeId) {
        let lost = || self.contacts().into_iter().find(|peer| peer.id == id && !peer.reached);
        // Do not call an unreachable member if no subscriber would see the connection error.
        let result = if self.0.views.receiver_count() == 0 && lost().is_some() {
            Err("not connected".to_owned())
        } else {
            let load = self.polled().get(&id).map_or_default(|known| known.load.clone());
            self.report(id, load).await
        };
        let unreachable_for =
            result.is_err().then(lost).flatten().and_then(|peer| peer.last_contact);
        if let Ok(report) = &result {
            self.0.handle.conditions().note_growth_refusal(id.get(), &report.conditions);
        }
        if let Some(known) = self.polled().get_mut(&id) {
            known.called = false;
            match result {
                Ok(report) => known.reported(report, clock::unix_ms()),
                Err(why) => known.fail(why, unreachable_for, self.0.peers.has_stopped(id)),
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

    /// The view by the members' last reports. Makes no network calls.
    pub(crate) fn view(&self) -> ClusterView {
        let by = self.0.handle.status().node_id;
        let view = |member: Member| {
            let (replica_lag, polled) = (self.replica_lag(&member), self.polled());
            let known = polled.get(&member.id);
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
                load: known.map_or_default(|known| known.load.clone()),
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

    /// Fake peers that return the report of `local` and one load sample. Member 2, which is called
    /// first, responds only while `second_lives` is set.
    struct Others {
        local: Handle,
        second_lives: Arc<AtomicBool>,
    }

    impl PeerReports for Others {
        fn report(
            &self,
            member: NodeId,
            load: LoadHistory,
        ) -> BoxFuture<'static, Result<MemberReport, String>> {
            let report = self.local.report();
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
    async fn unresponsive_member_does_not_delay_the_reports_of_others() {
        let local = handle();
        let others = Others { local: local.clone(), second_lives: Arc::default() };
        let overview = Overview::new(local, Arc::new(others));
        tokio::spawn(overview.clone().run());
        let mut views = overview.subscribe();
        let mut next = async || {
            views.changed().await.expect("the overview runs");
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
    async fn cluster_overview_collects_member_reports_even_without_subscribers() {
        let (local, second_lives) = (handle(), Arc::new(AtomicBool::new(true)));
        let others = Others { local: local.clone(), second_lives: Arc::clone(&second_lives) };
        let overview = Overview::new(local, Arc::new(others));
        tokio::spawn(overview.clone().run());
        sleep(UNWATCHED_INTERVAL + INTERVAL).await;
        second_lives.store(false, Ordering::Relaxed);
        let mut views = overview.subscribe();
        let is_silent = |second: &MemberView| second.silent.is_some();
        let view = views.wait_for(|view| view.members.get(1).is_some_and(is_silent)).await;
        let second = view.expect("the overview runs").members[1].clone();
        assert!(second.report.is_some());
        assert_eq!(second.load.latest_ms(), 5000);
    }

    #[tokio::test(start_paused = true)]
    async fn cluster_overview_polls_the_members_soon_after_an_election() {
        let local = handle();
        let others = Others { local: local.clone(), second_lives: Arc::default() };
        let overview = Overview::new(local.clone(), Arc::new(others));
        tokio::spawn(overview.clone().run());
        sleep(2 * INTERVAL).await;
        assert!(overview.view().members[2].report.is_none());
        local.timeline().add(Term(2), "follows member 3".to_owned());
        sleep(2 * INTERVAL).await;
        assert!(overview.view().members[2].report.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn cluster_overview_keeps_the_earlier_events_of_a_peer_that_restarts() {
        let report = |times: &[u64]| {
            let event = |&at_ms| TimelineEvent { at_ms, term: Term(1), text: String::new() };
            MemberReport { events: times.iter().map(event).collect(), ..handle().report() }
        };
        let mut polled = Polled::default();
        polled.reported(report(&[1]), 5000);
        polled.fail("no answer".to_owned(), None, false);
        polled.reported(report(&[1, 2]), 6000);
        assert!(polled.outages.is_empty(), "a late report is no outage");
        polled.fail("refused".to_owned(), Some(Duration::from_millis(300)), true);
        tokio::time::advance(Duration::from_millis(700)).await;
        polled.reported(report(&[8000]), 9000);
        polled.reported(report(&[8000, 8001]), 9250);
        assert_eq!(polled.report.expect("a report").events, report(&[1, 2, 8000, 8001]).events);
        assert_eq!(polled.outages, [Outage { ms: 8000..9000, is_stop: true }]);
    }

    #[test]
    fn member_counts_as_lagging_when_a_committed_entry_stays_unapplied_for_seconds() {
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
    async fn cluster_overview_shows_a_dead_member_as_unresponsive_within_a_second() {
        /// Repeat the test this often, because simultaneous timers fire in random order.
        const DEATHS: usize = 16;
        let (local, second_lives) = (handle(), Arc::new(AtomicBool::new(true)));
        let others = Others { local: local.clone(), second_lives: Arc::clone(&second_lives) };
        let overview = Overview::new(local, Arc::new(others));
        tokio::spawn(overview.clone().run());
        let mut views = overview.subscribe();
        for _ in 0..DEATHS {
            let lives = |view: &Arc<ClusterView>| {
                view.members.get(1).is_some_and(|second| second.silent.is_none())
            };
            drop(views.wait_for(lives).await.expect("the overview runs"));
            // Member 2 dies just after it was polled, which is the worst case.
            second_lives.store(false, Ordering::Relaxed);
            let died = tokio::time::Instant::now();
            drop(views.wait_for(|view| !lives(view)).await.expect("the overview runs"));
            assert!(died.elapsed() < Duration::from_secs(1), "after {:?}", died.elapsed());
            second_lives.store(true, Ordering::Relaxed);
        }
    }
}
