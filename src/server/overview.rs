//! The status of the whole cluster as this member sees it, for the status page.
//!
//! Other members are called only while there are subscribers. Each member has at most one call in
//! progress, so one that does not respond delays no other. It is shown as silent after
//! [`REPORT_TIMEOUT`].

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{Notify, watch};

use crate::node::{Handle, LoadHistory, Member, MemberReport};
use crate::raft::NodeId;
use crate::sync::MutexExt;

/// The time between two views.
const INTERVAL: Duration = Duration::from_millis(250);

/// The time in which a member has to report. It is shorter than two intervals, so that the second
/// view after the call shows that a member does not answer: within a second of its death.
const REPORT_TIMEOUT: Duration = Duration::from_millis(400);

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
}

/// The status of the cluster at one time.
#[derive(Clone, Debug)]
pub struct ClusterView {
    /// The member that has collected it.
    pub by: NodeId,
    /// All members, ordered by id.
    pub members: Vec<MemberView>,
}

/// The last reports of another member.
#[derive(Debug, Default)]
struct Heard {
    report: Option<Arc<MemberReport>>,
    load: LoadHistory,
    /// The time and the reason of the first failure since the last report.
    failed: Option<(Instant, String)>,
    /// Whether a call is in progress.
    called: bool,
}

/// Collects the views. Clones are the same.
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

    /// Collects views while there are subscribers. To be spawned.
    pub async fn run(self) {
        let mut calls = FuturesUnordered::new();
        loop {
            if self.0.views.receiver_count() == 0 {
                calls.clear();
                self.heard().clear();
                self.0.wanted.notified().await;
            }
            calls.extend(self.to_call().into_iter().map(|member| self.call(member.id)));
            let mut interval = pin!(tokio::time::sleep(INTERVAL));
            loop {
                tokio::select! {
                    () = &mut interval => break,
                    Some(()) = calls.next() => {}
                }
            }
            self.0.views.send_replace(Arc::new(self.view()));
        }
    }

    fn heard(&self) -> MutexGuard<'_, BTreeMap<NodeId, Heard>> {
        self.0.heard.locked()
    }

    /// The other members without a call in progress.
    fn to_call(&self) -> Vec<Member> {
        let own = self.0.handle.status().node_id;
        let mut members = self.0.handle.members();
        let mut heard = self.heard();
        heard.retain(|id, _| members.iter().any(|member| member.id == *id));
        members.retain(|member| {
            member.id != own
                && !std::mem::replace(&mut heard.entry(member.id).or_default().called, true)
        });
        members
    }

    async fn call(&self, id: NodeId) {
        let load = self.heard().get(&id).map(|known| known.load.clone()).unwrap_or_default();
        let report = self.0.peers.report(id, load);
        let result = match tokio::time::timeout(REPORT_TIMEOUT, report).await {
            Ok(result) => result,
            Err(_) => Err("no answer".to_owned()),
        };
        if let Some(known) = self.heard().get_mut(&id) {
            known.called = false;
            match result {
                Ok(report) => (known.report, known.failed) = (Some(Arc::new(report)), None),
                Err(why) => {
                    let since = known.failed.take().map_or_else(Instant::now, |(since, _)| since);
                    known.failed = Some((since, why));
                }
            }
        }
    }

    fn view(&self) -> ClusterView {
        let by = self.0.handle.status().node_id;
        let heard = self.heard();
        let view = |member: Member| {
            if member.id == by {
                let report = Some(Arc::new(self.0.handle.report()));
                let load = self.0.handle.load().clone();
                return MemberView { member, report, load, silent: None };
            }
            let known = heard.get(&member.id);
            let failed = known.and_then(|known| known.failed.as_ref());
            MemberView {
                member,
                report: known.and_then(|known| known.report.clone()),
                load: known.map(|known| known.load.clone()).unwrap_or_default(),
                silent: failed.map(|(since, why)| (since.elapsed(), why.clone())),
            }
        };
        ClusterView { by, members: self.0.handle.members().into_iter().map(view).collect() }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;
    use crate::node::LoadSample;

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
    async fn a_member_that_dies_is_silent_within_a_second() {
        /// Which of two timers that end together is seen first is random.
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
