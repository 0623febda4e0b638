//! The node's protocol-independent interface for the rest of the process. It is cheap to clone.

mod status;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, RwLock};
use std::time::{Duration, Instant};

use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{sleep, timeout_at};

use crate::kv;
use crate::node::clock::Watchdog;
use crate::node::engine::lessor::LeaseTime;
use crate::node::error::RequestError;
use crate::node::event::{Event, LeaseRequest};
use crate::node::priority::Priority;
use crate::node::replica_lag::{Freshness, ReplicaLag};
use crate::node::space::{Claim, Quota, Replicated, Space};
use crate::node::status::Status;
use crate::node::status::conditions::Conditions;
use crate::node::status::entry_times::EntryTimes;
use crate::node::status::load::LoadHistory;
use crate::node::status::members::{Member, Members};
use crate::node::status::timeline::Timeline;
use crate::node::workers::disk_space::DiskSpace;
use crate::os::sync::RwLockExt;
use crate::raft::{Change, Configuration, Index, NodeId};
use crate::telemetry::stages::{self, Stage};

use super::admission::Admission;
use super::drain::Drain;
use super::large_writes::LargeWrites;
use super::leadership::Leadership;
use super::reply::{Applied, ReplyChannels};
use super::store_gate::{StoreGate, assert_may_lock};
use super::{proposal_batcher, read_batcher};

/// How often a drain checks whether the writes in flight have finished.
const DRAIN_INTERVAL: Duration = Duration::from_millis(20);

/// Limits on clients' requests.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The largest encoded command.
    pub request_bytes_max: usize,
    /// The data size past which commands that add data are refused.
    pub quota_bytes: u64,
    /// The timeout of a request.
    pub request_timeout: Duration,
}

/// The store of a [`Handle`]. A long command holds its lock for seconds.
pub(crate) type SharedStore = Arc<RwLock<kv::Machine>>;

/// The store type of a [`Handle`] on the consensus thread: it gives no access. That thread must
/// never wait for the store's lock, because heartbeats would stop.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NoStore;

/// The interface through which the modules that serve clients use the node.
#[derive(Clone)]
pub struct Handle<S = SharedStore> {
    requests: mpsc::Sender<Event<ReplyChannels>>,
    /// The task that requests one read index for many reads, if there is one.
    read_batcher: Option<mpsc::Sender<read_batcher::Waiting>>,
    proposal_batcher: Option<mpsc::Sender<proposal_batcher::Waiting>>,
    status: watch::Receiver<Arc<Status>>,
    watchdog: Watchdog,
    machine: S,
    store_gate: StoreGate,
    members: Members,
    admission: Admission,
    limits: Limits,
    space: Space,
    revisions: watch::Receiver<i64>,
    auth: kv::AuthSwitch,
    requires_authentication: bool,
    figures: kv::StoreFigures,
    timeline: Timeline,
    load: LoadHistory,
    conditions: Arc<Mutex<Conditions>>,
    entry_times: EntryTimes,
    leadership: Arc<Leadership>,
    freshness: Arc<Freshness>,
    drain: Arc<Drain>,
    reaches_ready_voter: Arc<AtomicBool>,
    created: Instant,
}

impl Handle {
    /// Creates a handle that sends its requests to the driver through `requests`.
    pub fn new(
        requests: mpsc::Sender<Event<ReplyChannels>>,
        status: watch::Receiver<Arc<Status>>,
        watchdog: Watchdog,
        machine: Arc<RwLock<kv::Machine>>,
        members: Vec<Member>,
        limits: Limits,
    ) -> Self {
        let members = Members::new(members);
        let admission = Admission::new(limits.request_timeout);
        // A placeholder until `with_revisions` sets the real channel.
        let revisions = watch::channel(0).1;
        let (auth, figures) = {
            let machine = machine.read_locked();
            (machine.auth_switch(), machine.figures())
        };
        Self {
            requests,
            read_batcher: None,
            proposal_batcher: None,
            status,
            watchdog,
            machine,
            store_gate: StoreGate::default(),
            members,
            admission,
            limits,
            space: Space::new(Quota::fixed(limits.quota_bytes), figures.clone()),
            revisions,
            auth,
            requires_authentication: false,
            figures,
            timeline: Timeline::default(),
            load: LoadHistory::default(),
            conditions: Arc::default(),
            entry_times: EntryTimes::default(),
            leadership: Arc::default(),
            freshness: Arc::default(),
            drain: Arc::default(),
            reaches_ready_voter: Arc::default(),
            created: Instant::now(),
        }
    }

    /// Makes the handle refuse commands that add data whenever `disk_space` reports too little free
    /// space.
    #[must_use]
    pub(crate) fn with_disk_space(mut self, disk_space: DiskSpace) -> Self {
        self.space.disk = disk_space;
        self
    }

    /// Sets the channel that announces each new revision of the store.
    #[must_use]
    pub fn with_revisions(self, revisions: watch::Receiver<i64>) -> Self {
        Self { revisions, ..self }
    }

    /// Sets the record of when the latest entries were written and applied.
    #[must_use]
    pub(crate) fn with_entry_times(self, entry_times: EntryTimes) -> Self {
        Self { entry_times, ..self }
    }

    /// Limits the writes in progress to `bytes`.
    pub(crate) fn with_write_memory(self, bytes: usize) -> Self {
        Self { admission: Admission::of_bytes(bytes, self.limits.request_timeout), ..self }
    }

    /// Replaces the fixed quota of the [`Limits`].
    pub(crate) fn with_quota(mut self, quota: Quota) -> Self {
        self.space.quota = quota;
        self
    }

    /// Sets whether the member serves clients only while authentication is on.
    pub(crate) fn with_required_authentication(self, requires_authentication: bool) -> Self {
        Self { requires_authentication, ..self }
    }

    pub(crate) fn with_priority(self, priority: Priority) -> Self {
        Self { leadership: Arc::new(Leadership::new(priority)), ..self }
    }

    /// Sets the maximum age of the data that this member may serve as a replica.
    pub(crate) fn with_lag_max(self, lag_max: Option<Duration>) -> Self {
        Self { freshness: Arc::new(Freshness::new(lag_max)), ..self }
    }

    /// Routes reads through the [`read_batcher::run`] task that receives from `reads`.
    #[must_use]
    pub(crate) fn with_read_batcher(self, reads: mpsc::Sender<read_batcher::Waiting>) -> Self {
        Self { read_batcher: Some(reads), ..self }
    }

    /// Routes commands through the [`proposal_batcher`] task that receives from `commands`.
    #[must_use]
    pub(crate) fn with_proposal_batcher(
        self,
        commands: mpsc::Sender<proposal_batcher::Waiting>,
    ) -> Self {
        Self { proposal_batcher: Some(commands), ..self }
    }

    /// Replicates a command. Resolves once it is applied on this member.
    ///
    /// # Errors
    ///
    /// [`RequestError`]. If it [is definite](RequestError::is_definite), the command has no effect.
    pub async fn propose(&self, command: impl Into<kv::Envelope>) -> Result<Applied, RequestError> {
        let envelope = command.into();
        let data = envelope.encode();
        let Limits { request_bytes_max, request_timeout, .. } = self.limits;
        if data.len() > request_bytes_max {
            return Err(RequestError::TooLarge);
        }
        // `Claim::of` consumes the command, so a waiting request usually keeps only `data`.
        let claim = Claim::of(envelope.command, request_bytes_max);
        let mut admitted = self.admission.admit(data.len()).await?;
        let charged =
            self.space.charge(claim, self, &mut admitted.deadline, request_timeout).await?;
        stages::enter(Stage::Commit);
        let (reply, outcome) = oneshot::channel();
        match &self.proposal_batcher {
            Some(batcher) => batcher.try_send((data, reply)).map_err(|refused| unsent(&refused))?,
            None => self.request(Event::Propose { data, reply })?,
        }
        let outcome = charged.until(outcome);
        let outcome = match admitted.deadline {
            None => outcome.await,
            Some(deadline) => timeout_at(deadline, outcome).await.or(Err(RequestError::Timeout))?,
        };
        if let Ok(Applied { index, batch_began, .. }) = outcome {
            stages::committed_at(index.0);
            if let Some(began) = batch_began {
                stages::enter_at(Stage::Apply, began);
            }
        }
        stages::enter(Stage::Other);
        outcome
    }

    /// Reads the store under its lock. Writes wait meanwhile, so `look` must be short.
    pub(crate) fn read_store<R>(
        &self,
        look: impl FnOnce(&kv::Store) -> R,
    ) -> impl Future<Output = R> {
        self.store_gate.when_open(move || self.with_store(look))
    }

    /// Like [`Self::read_store`], but blocks the thread during a write. A task calls this only
    /// inside the [`StoreGate`].
    pub fn with_store<R>(&self, look: impl FnOnce(&kv::Store) -> R) -> R {
        assert_may_lock();
        look(self.machine.read_locked().store())
    }

    pub(crate) fn store_gate(&self) -> &StoreGate {
        &self.store_gate
    }

    /// See [`Machine::take_hash_check`](kv::Machine::take_hash_check).
    pub(crate) fn take_hash_check(&self) -> Option<kv::HashCheckScan> {
        assert_may_lock();
        self.machine.read_locked().take_hash_check()
    }

    /// The last entry that the store is known to hold. It covers every acknowledged command.
    pub fn applied_index(&self) -> Index {
        let applied = Index(self.figures.summary().applied);
        self.status.borrow().applied.max(applied)
    }

    /// Aborts the long reads that pin the oldest compacted history, if pinned history takes too
    /// much space. Returns whether it aborted any.
    pub(crate) fn free_held_history(&self, is_memory_short: bool) -> bool {
        assert_may_lock();
        self.space.level().ends_reader(is_memory_short)
            && self.machine.write_locked().revoke_oldest_pins()
    }
}

impl Replicated for Handle {
    fn charge_bytes(&self, command: &kv::Command) -> impl Future<Output = u64> + Send {
        self.read_store(|store| command.charge_bytes(|key| store.value_bytes(key)))
    }

    fn catch_up(&self) -> impl Future<Output = Result<(), RequestError>> + Send {
        self.read_index()
    }
}

impl<S> Handle<S> {
    /// A copy of this handle without access to the store, for the consensus thread.
    pub(crate) fn without_store(&self) -> Handle<NoStore> {
        Handle {
            requests: self.requests.clone(),
            read_batcher: self.read_batcher.clone(),
            proposal_batcher: None,
            status: self.status.clone(),
            watchdog: self.watchdog.clone(),
            machine: NoStore,
            store_gate: self.store_gate.clone(),
            members: self.members.clone(),
            admission: self.admission.clone(),
            limits: self.limits,
            space: self.space.clone(),
            revisions: self.revisions.clone(),
            auth: self.auth.clone(),
            requires_authentication: self.requires_authentication,
            figures: self.figures.clone(),
            timeline: self.timeline.clone(),
            load: self.load.clone(),
            conditions: Arc::clone(&self.conditions),
            entry_times: self.entry_times.clone(),
            leadership: Arc::clone(&self.leadership),
            freshness: Arc::clone(&self.freshness),
            drain: Arc::clone(&self.drain),
            reaches_ready_voter: Arc::clone(&self.reaches_ready_voter),
            created: self.created,
        }
    }

    /// The space accounting, which decides whether a write fits.
    pub(crate) fn space(&self) -> &Space {
        &self.space
    }

    /// The store's statistics, which can be read without its lock.
    pub(crate) fn figures(&self) -> &kv::StoreFigures {
        &self.figures
    }

    /// The state that decides when this member requests leadership.
    pub(crate) fn leadership(&self) -> &Leadership {
        &self.leadership
    }

    pub(crate) fn freshness(&self) -> &Freshness {
        &self.freshness
    }

    /// How far this member is behind, if it is a replica.
    pub(crate) fn replica_lag(&self) -> Option<ReplicaLag> {
        let is_replica = self.status.borrow().replica;
        is_replica.then(|| self.freshness.lag(self.figures.revision(), Instant::now()))
    }

    /// Whether this member is a replica whose data may be older than its operator allows.
    pub(crate) fn is_stale(&self) -> bool {
        let is_replica = self.status.borrow().replica;
        is_replica && self.freshness.is_stale(Instant::now())
    }

    /// Subscribes to revision changes. Replacing the store also counts as a change.
    pub(crate) fn revisions(&self) -> watch::Receiver<i64> {
        self.revisions.clone()
    }

    /// The free space on the disk.
    pub(crate) fn disk_space(&self) -> &DiskSpace {
        &self.space.disk
    }

    /// Waits until the store contains every write that was acknowledged before the call (read
    /// index, thesis §6.4).
    ///
    /// # Errors
    ///
    /// [`RequestError`]; a read never has an effect.
    pub async fn read_index(&self) -> Result<(), RequestError> {
        stages::enter(Stage::ReadIndex);
        self.large_writes().note_small_request();
        let (reply, outcome) = oneshot::channel();
        match &self.read_batcher {
            Some(reads) => reads.try_send(reply).map_err(|refused| unsent(&refused))?,
            None => self.request(Event::Read { reply })?,
        }
        let outcome = outcome.await.unwrap_or(Err(RequestError::Stopped));
        stages::enter(Stage::Other);
        outcome
    }

    /// Whether authentication is enabled, as of this member's applied index.
    pub fn auth(&self) -> &kv::AuthSwitch {
        &self.auth
    }

    /// The history of leader changes.
    pub fn timeline(&self) -> &Timeline {
        &self.timeline
    }

    /// The recent request load of this member.
    pub fn load(&self) -> &LoadHistory {
        &self.load
    }

    /// When the latest entries were written and applied here.
    pub(crate) fn entry_times(&self) -> &EntryTimes {
        &self.entry_times
    }

    /// The pacing of large writes.
    pub(crate) fn large_writes(&self) -> &LargeWrites {
        self.admission.large_writes()
    }

    /// The current members.
    pub fn members(&self) -> Vec<Member> {
        self.members.list()
    }

    /// The list behind [`members`](Self::members), for the tasks that update it.
    pub(crate) fn member_registry(&self) -> Members {
        self.members.clone()
    }

    /// The configuration in force here.
    pub fn membership(&self) -> Configuration {
        self.members.configuration()
    }

    /// The bounds on requests.
    pub(crate) fn limits(&self) -> Limits {
        self.limits
    }

    /// Transfers leadership to `to`, or to the most caught-up voter. Resolves once another member
    /// leads.
    ///
    /// # Errors
    ///
    /// [`RequestError::NotLeader`], [`RequestError::BadTransferee`], or a timeout.
    pub async fn transfer_leadership(&self, to: Option<NodeId>) -> Result<(), RequestError> {
        self.request_leadership_transfer(to, false).await
    }

    /// Transfers leadership. `is_outranked` is set if the cause is the higher priority of `to`,
    /// rather than an operator's request.
    pub(crate) async fn request_leadership_transfer(
        &self,
        to: Option<NodeId>,
        is_outranked: bool,
    ) -> Result<(), RequestError> {
        let transfer = async {
            let (reply, outcome) = oneshot::channel();
            self.request(Event::Transfer { to, reply })?;
            outcome.await.unwrap_or(Err(RequestError::Stopped))
        };
        let stays = to == Some(self.status().node_id);
        if stays { transfer.await } else { self.leadership.count(is_outranked, transfer).await }
    }

    /// Changes the membership, in one step. Resolves once that is committed and known here.
    ///
    /// # Errors
    ///
    /// [`RequestError::Change`] if the change was refused. After a timeout, the change may still
    /// take effect.
    pub async fn change_membership(&self, changes: Vec<Change>) -> Result<(), RequestError> {
        stages::enter(Stage::Commit);
        let (reply, outcome) = oneshot::channel();
        self.request(Event::Change { changes, reply })?;
        outcome.await.unwrap_or(Err(RequestError::Stopped))
    }

    /// The remaining time of leases, in the order of the requests. None if a lease does not exist.
    /// Leases with `keep_alive` have been renewed when this resolves. Only a leader that a quorum
    /// has confirmed replies.
    ///
    /// # Errors
    ///
    /// [`RequestError::NotLeader`], [`RequestError::LeaderChanged`], or a timeout.
    pub(crate) async fn lease_times(
        &self,
        requests: Vec<LeaseRequest>,
    ) -> Result<Vec<Option<LeaseTime>>, RequestError> {
        let (reply, outcome) = oneshot::channel();
        self.request(Event::LeaseTimes { requests, reply })?;
        outcome.await.unwrap_or(Err(RequestError::Stopped))
    }

    /// Begins the shutdown: the member becomes unready and transfers leadership. Does not wait.
    ///
    /// # Errors
    ///
    /// [`RequestError::Stopped`] if it has stopped already.
    pub(crate) async fn begin_stop(&self) -> Result<(), RequestError> {
        self.requests.send(Event::Stop).await.map_err(|_| RequestError::Stopped)
    }

    /// Sends the new calls of clients to other members for a while, and waits for the writes and
    /// the reads in progress.
    pub(crate) async fn drain(&self) {
        self.drain.begin(Instant::now());
        sleep(DRAIN_INTERVAL).await;
        while self.is_draining() && self.status().proposals_pending > 0 {
            sleep(DRAIN_INTERVAL).await;
        }
        // Wait for the reads in progress by queueing one more read behind them. Ignore its error,
        // which means that the earlier reads have failed too.
        let _ = self.read_index().await;
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.drain.is_active(Instant::now)
    }

    fn request(&self, event: Event<ReplyChannels>) -> Result<(), RequestError> {
        self.requests.try_send(event).map_err(|refused| unsent(&refused))
    }

    /// The driver's request queue, for tasks that send events to it directly.
    pub fn requests(&self) -> mpsc::Sender<Event<ReplyChannels>> {
        self.requests.clone()
    }
}

fn unsent<T>(refused: &mpsc::error::TrySendError<T>) -> RequestError {
    match refused {
        mpsc::error::TrySendError::Full(_) => RequestError::TooManyRequests,
        mpsc::error::TrySendError::Closed(_) => RequestError::Stopped,
    }
}
