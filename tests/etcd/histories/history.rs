//! Runs the steps of a plan on a cluster. Each step verifies its own effect.

use std::cell::Cell;
use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::alarm_request::AlarmAction;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tonic::Code;

use crate::cluster::Cluster;
use crate::host::Role;
use crate::plan::{Ending, Plan, Return, Step};
use crate::requests::{
    Generator, PASSWORDS, Request, USERS, first_users, plain_put, write_beside_failing_read,
};
use crate::session::Session;
use crate::{Fallible, Tally, ensure, until};

pub struct History {
    pub cluster: Cluster,
    pub tally: Tally,
    rng: StdRng,
    has_doubts: bool,
}

impl History {
    pub async fn begin(etcd: &Path, plan: &Plan) -> Fallible<Self> {
        let cluster = Cluster::start(etcd, plan).await?;
        for request in first_users() {
            cluster.surely(request).await?;
        }
        let rng = StdRng::seed_from_u64(!plan.seed);
        let mut history =
            Self { cluster, tally: Tally::default(), rng, has_doubts: plan.has_doubts };
        if plan.has_auth {
            history.toggle_auth().await?;
        }
        history.requests(30, |_| true).await?;
        Ok(history)
    }

    pub async fn take(&mut self, step: Step) -> Fallible<()> {
        match step {
            Step::AddLearner => {
                let at = self.cluster.learner().await?;
                if self.rng.random_ratio(3, 4) {
                    self.cluster.join(at).await?;
                }
                self.cluster.add_second_learner().await?;
            }
            Step::AddVoter => {
                let at = self.cluster.add(Role::Voter).await?;
                self.cluster.join(at).await?;
            }
            Step::Promote => self.cluster.promote().await?,
            Step::Update => self.update().await?,
            Step::Remove => {
                if self.cluster.voters().len() == 1 {
                    self.cluster.promote().await?;
                }
                let at = self.rng.random_range(0..self.cluster.hosts.len());
                self.cluster.remove(at).await?;
            }
            Step::Partition => self.partition().await?,
            Step::Snapshot => self.snapshot().await?,
            Step::Crash => {
                let at = self.pick(&self.cluster.with_data());
                self.cluster.kill(&[at]);
                if self.cluster.voters().len() >= 3 {
                    self.some_requests().await?;
                }
                self.cluster.restart(&[at], &[]).await?;
            }
            Step::CrashAll => self.cluster.restart(&self.cluster.with_data(), &[]).await?,
            Step::Auth => self.toggle_auth().await?,
            Step::Alarm => self.alarm().await?,
            Step::Expiry => self.expiry().await?,
        }
        self.tally.add(format!("{step:?}"), 1);
        self.some_requests().await
    }

    /// Runs the plan's ending, after which all members are down.
    pub async fn end(&mut self, plan: &Plan) -> Fallible<()> {
        let ending = plan.ending;
        if matches!(ending, Ending::Partitioned | Ending::Lagging) {
            self.cluster.grow().await?;
        }
        self.requests(30, |request| !request.commits_database()).await?;
        if plan.ends_in_doubt {
            until("a read that fails", async || {
                let answer = self.cluster.root().await?.send(&write_beside_failing_read()).await;
                ensure(
                    answer.is_err_and(|why| why.code() == Code::OutOfRange),
                    "no OutOfRange error",
                )
            })
            .await?;
        }
        match ending {
            Ending::UnderLoad => self.load().await?,
            Ending::Partitioned => {
                self.isolate(self.cluster.leader().await?).await?;
                if self.rng.random() {
                    self.some_requests().await?;
                }
            }
            Ending::AfterSnapshot => self.snapshot().await?,
            Ending::Lagging => {
                let at = self.pick(&self.cluster.voters());
                self.cluster.kill(&[at]);
                self.some_requests().await?;
                if self.rng.random() {
                    self.update().await?;
                } else {
                    self.cluster.learner().await?;
                }
                self.cluster.settle().await?;
            }
            Ending::Idle => self.cluster.settle().await?,
            Ending::Sigterm => self.cluster.stop_all().await?,
        }
        self.cluster.kill_all();
        self.tally.add(format!("{ending:?}"), 1);
        Ok(())
    }

    /// Brings the migrated cluster into the state that `revert` starts from. Afterwards a quorum
    /// still runs, and has answered every request.
    pub async fn end_migrated(&mut self, revert: Return) -> Fallible<()> {
        if matches!(revert, Return::Diverged | Return::Lagging) {
            self.cluster.grow().await?;
            self.cluster.settle().await?;
            let at = self.cluster.leader().await?;
            if matches!(revert, Return::Diverged) {
                let root = Session::root(&self.cluster.hosts[at]).await?;
                let mut others = self.cluster.connected();
                others.retain(|other| *other != at);
                self.cluster.kill(&others);
                let writes: Vec<_> = (0..50).map(|number| plain_put("lost", number)).collect();
                let sent = join_all(writes.iter().map(|write| root.send(write)));
                drop(tokio::time::timeout(Duration::from_millis(400), sent).await);
                self.cluster.kill(&[at]);
                self.cluster.restart(&others, &[]).await?;
            }
            self.cluster.kill(&[at]);
        }
        self.some_requests().await?;
        // End with a plain put, because the revert refuses a log that ends with a password
        // change.
        self.cluster.surely(plain_put("a/0", 0)).await?;
        self.cluster.settle().await
    }

    fn pick(&mut self, members: &[usize]) -> usize {
        members[self.rng.random_range(0..members.len())]
    }

    /// A session of `root` at one of the voters that serve, and the revision of the store.
    async fn session(&mut self) -> Fallible<(Session, i64)> {
        let mut voters = self.cluster.connected();
        voters.retain(|at| self.cluster.hosts[*at].role == Role::Voter);
        let at = self.pick(&voters);
        until("a read", async || {
            self.cluster.leader().await?;
            let root = Session::root(&self.cluster.hosts[at]).await?;
            let revision = root.revision().await?;
            Ok((root, revision))
        })
        .await
    }

    async fn some_requests(&mut self) -> Fallible<()> {
        let count = self.rng.random_range(5..30);
        self.requests(count, |_| true).await
    }

    /// Generates `count` random requests, and sends those that `is_wanted` accepts.
    async fn requests(&mut self, count: usize, is_wanted: fn(&Request) -> bool) -> Fallible<()> {
        let (mut root, mut revision) = self.session().await?;
        for _ in 0..count {
            let mut user = None;
            if root.has_token() && self.rng.random() {
                let name = USERS[self.rng.random_range(0..USERS.len())];
                for password in PASSWORDS {
                    user = user.or(root.login(name, password).await.ok());
                }
            }
            let is_root = user.is_none();
            let has_doubts = self.has_doubts && !self.cluster.is_migrated;
            let (kind, request) =
                Generator { rng: &mut self.rng, revision, is_root, has_doubts }.request();
            if !is_wanted(&request) {
                continue;
            }
            match user.as_ref().unwrap_or(&root).send(&request).await.map_err(|why| why.code()) {
                Ok(()) => self.tally.add(kind, 1),
                Err(Code::DeadlineExceeded | Code::Unavailable | Code::Unauthenticated) => {
                    self.tally.add("unanswered", 1);
                    (root, revision) = self.session().await?;
                }
                Err(_) => self.tally.add("rejected", 1),
            }
            self.tally.add("by a user", usize::from(!is_root));
        }
        Ok(())
    }

    async fn update(&mut self) -> Fallible<()> {
        let at = self.rng.random_range(0..self.cluster.hosts.len());
        self.cluster.update(at).await
    }

    /// Partitions a voter, and sends it writes. If it leads, they stay uncommitted in its log.
    async fn isolate(&self, at: usize) -> Fallible<()> {
        let host = &self.cluster.hosts[at];
        self.cluster.settle().await?;
        let root = until("a login", async || Session::root(host).await).await?;
        self.cluster.isolate(Some(at));
        let writes: Vec<_> = (0..50).map(|number| plain_put("a/0", number)).collect();
        let sent = join_all(writes.iter().map(|write| root.send(write)));
        let answers = tokio::time::timeout(Duration::from_millis(400), sent).await;
        ensure(
            !answers.unwrap_or_default().iter().any(Result::is_ok),
            "a write crossed the partition",
        )
    }

    /// Checks that a new write does not reach the isolated member `at`, and then ends its
    /// isolation.
    async fn heal(&self, at: usize) -> Fallible<()> {
        self.cluster.surely(plain_put("a/0", 100)).await?;
        let (hosts, leader) = (&self.cluster.hosts, self.cluster.leader().await?);
        ensure(
            hosts[at].applied().await? < hosts[leader].applied().await?,
            "a write crossed the partition",
        )?;
        self.cluster.isolate(None);
        self.cluster.settle().await
    }

    async fn partition(&mut self) -> Fallible<()> {
        self.cluster.grow().await?;
        let any = self.pick(&self.cluster.voters());
        let at = if self.rng.random() { any } else { self.cluster.leader().await? };
        self.isolate(at).await?;
        self.some_requests().await?;
        self.heal(at).await
    }

    async fn snapshot(&mut self) -> Fallible<()> {
        self.cluster.grow().await?;
        // Send the snapshot to the voter with the lowest id, because the import reads that member's
        // data if all logs are equal.
        let lowest = self.cluster.voters().into_iter().min_by_key(|at| self.cluster.hosts[*at].id);
        let at = lowest.expect("there are three voters");
        let received =
            |cluster: &Cluster| cluster.hosts[at].log().matches("applying snapshot").count();
        self.cluster.lead(at).await?;
        self.isolate(at).await?;
        let before = received(&self.cluster);
        let others = self.cluster.connected();
        self.cluster.restart(&others, &["--snapshot-count=2"]).await?;
        for number in 0..6 {
            self.cluster.surely(plain_put("b/0", number)).await?;
        }
        // Restart the other members, so that the isolated member can catch up only by snapshot.
        // Until it restarts, etcd 3.4 keeps 5,000 older entries, and would send those instead.
        self.cluster.settle().await?;
        self.cluster.restart(&others, &[]).await?;
        self.heal(at).await?;
        ensure(received(&self.cluster) > before, "the member has caught up without a snapshot")
    }

    async fn toggle_auth(&mut self) -> Fallible<()> {
        let was_on = self.session().await?.0.has_token();
        let request = if was_on {
            Request::AuthDisable(pb::AuthDisableRequest {})
        } else {
            Request::AuthEnable(pb::AuthEnableRequest {})
        };
        self.cluster.surely(request).await?;
        self.cluster.settle().await?;
        ensure(self.session().await?.0.has_token() != was_on, "authentication was not toggled")
    }

    async fn alarm(&mut self) -> Fallible<()> {
        let (member_id, alarm) = (self.cluster.hosts[0].id, pb::AlarmType::Nospace.into());
        let request = |action: AlarmAction| {
            Request::Alarm(pb::AlarmRequest { action: action.into(), member_id, alarm })
        };
        self.cluster.surely(request(AlarmAction::Activate)).await?;
        until("the refusal of a put", async || {
            let answer = self.cluster.root().await?.send(&plain_put("a/1", 0)).await;
            ensure(answer.is_err_and(|why| why.code() == Code::ResourceExhausted), "there is none")
        })
        .await?;
        self.some_requests().await?;
        self.cluster.surely(request(AlarmAction::Deactivate)).await
    }

    async fn expiry(&self) -> Fallible<()> {
        const LEASE: i64 = 99;
        let grant = Request::LeaseGrant(pb::LeaseGrantRequest { id: LEASE, ttl: 1 });
        let put =
            Request::Put(pb::PutRequest { key: "a/3".into(), lease: LEASE, ..<_>::default() });
        until("a key with a short lease", async || {
            let root = self.cluster.root().await?;
            root.surely(&grant).await?;
            root.surely(&put).await
        })
        .await?;
        until("the lease to expire", async || {
            let keys = self.cluster.root().await?.keys(0).await?.kvs;
            ensure(keys.iter().all(|kv| kv.lease != LEASE), "its key exists")
        })
        .await
    }

    /// Lets several clients write, and returns while their writes are in flight.
    async fn load(&mut self) -> Fallible<()> {
        let mut sessions = Vec::new();
        for _ in 0..4 {
            sessions.push(self.session().await?.0);
        }
        let acknowledged = Cell::new(0);
        let enough = self.rng.random_range(10..60);
        let write = async |session: &Session| {
            for number in 0.. {
                session.send(&plain_put("b/3", number)).await?;
                acknowledged.set(acknowledged.get() + 1);
            }
            Ok::<_, tonic::Status>(())
        };
        let wait = until("writes", async || ensure(acknowledged.get() >= enough, "too few"));
        tokio::select! {
            failures = join_all(sessions.iter().map(|session| Box::pin(write(session)))) => {
                Err(format!("{failures:?}").into())
            }
            waited = wait => waited,
        }
    }
}
