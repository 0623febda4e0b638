//! The event loop: it passes events to the [`Engine`] and executes its effects.
//!
//! One iteration handles everything that has arrived. It does not wait for the disk, the state
//! machine or a socket: these report by events. There are two exceptions, since switching threads
//! is most of the latency of a single client. The driver applies a few small commands itself while
//! the state machine is idle ([`applier::ApplierHandle`]), and on a follower its thread syncs a
//! small batch while the disk is fast ([`persister::WalHandle`]). If that sync hangs, another
//! thread runs the loop ([`Errands`]).
//!
//! Completions are handled first, and messages of peers before requests of clients, so that clients
//! cannot delay consensus. Ticks follow the messages. If several ticks are due at once, this thread
//! was busy and could not read messages, so only the last tick counts towards the peers' timeouts.
//! While nothing is in progress, the loop sleeps through ticks that have no effect.

mod status;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::{Fuse, FutureExt};
use tokio::sync::{mpsc, oneshot, watch};
use tracing::{info, warn};

use crate::os::errands::Errands;
use crate::os::timer::DeadlineTimer;
use crate::raft::{Index, Message, NodeId, PersistSeq, Role, SoftState};
use crate::storage::Disk;
use crate::telemetry::condition_log::{ConditionLog, Line, REPEAT_INTERVAL};
use crate::telemetry::metrics::{Metrics, Task, mirror};

use super::client::large_writes::LargeWrites;
use super::client::reply::{ProposalReply, Reply, ReplyChannels};
use super::clock::{Ticker, Watchdog};
use super::engine::{DueSnapshot, Engine};
use super::event::{Effect, Event, PeerTable};
use super::status::entry_times::EntryTimes;
use super::status::leader_changes::LeaderChanges;
use super::status::members::Members;
use super::status::report::Reporter;
use super::status::timeline::Timeline;
use super::status::timeouts::TimeoutReport;
use super::status::{MatchIndexes, Status};
use super::workers::disk_space::DiskSpace;
use super::workers::{applier, persister};

/// Maximum number of events from one source per iteration, so that no source starves the others.
const BURST_MAX: usize = 256;

/// Maximum number of timer resets within one tick. After that, the timer stays set to the next
/// tick.
///
/// One request on an idle member resets the timer twice, which is cheaper than an extra wake-up.
/// But each reset is a system call, so many resets cost more than the wake-up.
const TIMER_MOVES_MAX: u32 = 3;

/// Sends messages to the peers.
pub(crate) trait PeerSender {
    /// Sends a message, or drops it when the peer is slow or not connected. Never waits.
    fn send(&self, message: Message);
    /// Begins to send a snapshot; the outcome comes as [`Event::SnapshotSent`].
    fn send_snapshot(&self, to: NodeId);
    /// Whether bytes of entries or of a snapshot have reached `peer` since this last returned true.
    fn has_delivered(&self, peer: NodeId) -> bool;
    /// Replaces the table of peers.
    fn set_peers(&self, table: PeerTable);
}

/// The queues of events, all bounded.
pub(crate) struct Inboxes {
    /// Reports of the log writer, the state machine and the snapshotter.
    pub(crate) completions: mpsc::Receiver<Event<ReplyChannels>>,
    /// Received messages, and reports of peers that were reached or lost.
    pub(crate) peers: mpsc::Receiver<Event<ReplyChannels>>,
    /// Requests that come through [`Handle`](super::Handle).
    pub(crate) clients: mpsc::Receiver<Event<ReplyChannels>>,
}

/// The queues, in the order in which they are read.
#[derive(Clone, Copy)]
enum InputQueue {
    Completions,
    Peers,
    Clients,
}

impl Inboxes {
    fn of(&mut self, source: InputQueue) -> &mut mpsc::Receiver<Event<ReplyChannels>> {
        match source {
            InputQueue::Completions => &mut self.completions,
            InputQueue::Peers => &mut self.peers,
            InputQueue::Clients => &mut self.clients,
        }
    }
}

/// The identity of this member.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    /// The member's id.
    pub(crate) node_id: NodeId,
    /// The id of the member's cluster.
    pub(crate) cluster_id: u64,
    /// The member's name.
    pub(crate) name: Arc<str>,
}

/// The parts of the event loop, apart from its [`PeerSender`].
pub(crate) struct DriverParts<D: Disk> {
    /// The identity of this member.
    pub(crate) identity: Identity,
    /// The engine that the loop drives.
    pub(crate) engine: Engine<ReplyChannels>,
    /// The queues from which the loop reads events.
    pub(crate) inboxes: Inboxes,
    /// The log writer. The Raft core's flow control bounds its queue.
    pub(crate) persister: persister::WalHandle<D>,
    /// The state machine. The Raft core's flow control bounds its queue.
    pub(crate) applier: applier::ApplierHandle<D>,
    /// The source of ticks.
    pub(crate) ticker: Ticker,
    /// Lets other threads detect that the event loop hangs.
    pub(crate) watchdog: Watchdog,
    /// The channel on which the event loop publishes the member's status.
    pub(crate) status: watch::Sender<Arc<Status>>,
    /// The metrics that the loop updates.
    pub(crate) metrics: Arc<Metrics>,
    /// The free space on the disk.
    pub(crate) disk_space: DiskSpace,
    /// Records leader changes.
    pub(crate) timeline: Timeline,
    /// Records when entries are written and applied.
    pub(crate) entry_times: EntryTimes,
    /// Records small writes, so that large writes can be slowed down in their favour.
    pub(crate) large_writes: LargeWrites,
    /// A leader counts as confirmed while its last contact with a quorum is at most this many ticks
    /// old.
    pub(crate) confirm_ticks: u32,
}

/// The event loop.
pub(crate) struct Driver<S, D: Disk> {
    identity: Identity,
    engine: Engine<ReplyChannels>,
    inboxes: Inboxes,
    persister: persister::WalHandle<D>,
    errands: Errands,
    /// The batch that this thread writes before the iteration ends.
    inline_write: Option<persister::InlineWrite<D>>,
    /// The result of an inline write that the loop has stopped waiting for.
    late_write: Fuse<oneshot::Receiver<Option<PersistSeq>>>,
    applier: applier::ApplierHandle<D>,
    peer_sender: S,
    ticker: Ticker,
    watchdog: Watchdog,
    status: watch::Sender<Arc<Status>>,
    metrics: Arc<Metrics>,
    reporter: Reporter,
    leader_changes: LeaderChanges,
    timeouts: TimeoutReport,
    disk_stalls: ConditionLog,
    entry_times: EntryTimes,
    large_writes: LargeWrites,
    confirm_ticks: u32,
    disk_space: DiskSpace,
    /// Whether disk space is low, as last reported to the engine.
    disk_space_short: bool,
    /// The last index of the snapshot that a due one is to replace, as last recorded.
    snapshot_due_after: Option<Index>,
    match_indexes: MatchIndexes,
}

impl<S: PeerSender, D: Disk> Driver<S, D> {
    /// Creates an event loop that sends its messages through `peer_sender`. The loop must be part
    /// of the main future that belongs to `errands`.
    pub(crate) fn new(parts: DriverParts<D>, peer_sender: S, errands: Errands) -> Self {
        let DriverParts { identity, engine, inboxes, persister, applier, ticker, .. } = parts;
        let DriverParts { watchdog, status, metrics, disk_space, timeline, .. } = parts;
        let DriverParts { entry_times, large_writes, confirm_ticks, .. } = parts;
        let tick = ticker.length();
        Self {
            identity,
            engine,
            inboxes,
            persister,
            errands,
            inline_write: None,
            late_write: Fuse::terminated(),
            applier,
            peer_sender,
            ticker,
            watchdog,
            status,
            metrics,
            reporter: Reporter::new(tick, Instant::now(), timeline),
            leader_changes: LeaderChanges::new(Members::new(Vec::new())),
            timeouts: TimeoutReport::new(tick),
            disk_stalls: ConditionLog::ending_after(REPEAT_INTERVAL),
            entry_times,
            large_writes,
            confirm_ticks,
            disk_space,
            disk_space_short: false,
            snapshot_due_after: None,
            match_indexes: MatchIndexes::default(),
        }
    }

    /// Sets the member list from which log messages take the names of members.
    pub(crate) fn with_names(mut self, members: Members) -> Self {
        self.leader_changes = LeaderChanges::new(members);
        self
    }

    /// Runs until every sender of client requests is dropped.
    pub(crate) async fn run(mut self) {
        // Execute the engine's initial effect, which passes the peer table to the transport.
        self.perform();
        let mut timer = DeadlineTimer::new(self.ticker.after(0).into());
        let mut moves_in_tick = 0;
        loop {
            let idle_ticks = self.ticker.sleepable(self.engine.idle_ticks());
            let (next_tick, wake) = (self.ticker.after(0), self.ticker.after(idle_ticks));
            let is_kept = moves_in_tick >= TIMER_MOVES_MAX && timer.deadline() == next_tick.into();
            if !is_kept && timer.deadline() != wake.into() {
                timer.set(wake.into());
                moves_in_tick += 1;
                // Publish the status before sleeping, or its indexes would be stale until the loop
                // wakes up.
                if idle_ticks > 0 {
                    self.update_figures();
                    self.publish(true);
                }
            }
            let Inboxes { completions, peers, clients } = &mut self.inboxes;
            let first = tokio::select! {
                biased;
                Some(event) = completions.recv() => Some(event),
                Ok(Some(seq)) = &mut self.late_write => Some(Event::Persisted { seq }),
                Some(event) = peers.recv() => Some(event),
                () = timer.expired() => None,
                request = clients.recv() => match request {
                    Some(event) => Some(event),
                    None => return,
                },
            };
            // Deliver the ticks that passed during the sleep as ordinary ticks, before the new
            // events.
            let slept = self.ticker.due_of(idle_ticks);
            (0..slept).for_each(|_| self.engine.handle(Event::Tick));
            if let Some(event) = first {
                self.take(event);
            }
            self.drain_inboxes();
            // Check for due ticks in every iteration, because under load events always arrive
            // before the timer fires.
            let ticks = self.ticker.due();
            self.tick(ticks);
            let ticked = slept + ticks > 0;
            if ticked {
                moves_in_tick = 0;
                self.persister.tick();
                self.check_periodically();
            }
            self.perform();
            while let Some(write) = self.inline_write.take() {
                let mut written = self.errands.run(|| write.run()).await;
                match written.try_recv() {
                    Ok(Some(seq)) => self.take(Event::Persisted { seq }),
                    Ok(None) => {}
                    Err(_) => self.late_write = written.fuse(),
                }
                self.perform();
            }
            self.report_contact(ticked);
            self.watchdog.beat();
            self.publish(ticked);
        }
    }

    fn tick(&mut self, ticks: u32) {
        if ticks > TICKS_PER_HEARTBEAT && self.engine.seen().leader == Some(self.identity.node_id) {
            self.metrics.delays.late_heartbeats.inc();
        }
        for late in (0..ticks).rev() {
            let tick = if late == 0 { Event::Tick } else { Event::LateTick };
            self.engine.handle(tick);
        }
    }

    /// Polls the state that no event reports, such as election timeouts and disk space. This must
    /// also run for ticks that the loop slept through: on a follower that constantly receives
    /// entries, all ticks may pass that way.
    fn check_periodically(&mut self) {
        let (least, longest) = self.engine.election_ticks();
        let seconds = self.timeouts.report(least, longest);
        self.metrics.election_timeout_seconds.set(seconds);
        let is_slow = self.engine.disk_stalled() && !self.engine.disk_hung();
        match self.disk_stalls.observe(is_slow, Instant::now()) {
            Some(Line::Holds) => {
                warn!("the disk has stalled: a write takes longer than an election timeout");
            }
            Some(Line::Ended) if !self.engine.disk_hung() => {
                info!("the disk has not stalled for a minute");
            }
            Some(Line::Ended) | None => {}
        }
        let short = self.disk_space.is_short();
        if std::mem::replace(&mut self.disk_space_short, short) != short {
            self.engine.handle(Event::DiskSpaceShort(short));
        }
        let due = self.engine.due_snapshot();
        let due_after = due.map(|due| due.after);
        if std::mem::replace(&mut self.snapshot_due_after, due_after) != due_after {
            self.metrics.tasks.succeeded(Task::Snapshot, due.map_or(Duration::MAX, time_limit));
        }
        self.update_figures();
    }

    fn update_figures(&mut self) {
        mirror(&self.metrics.leases.renewed, self.engine.leases_renewed());
        self.update_match_indexes();
    }

    /// Updates the followers' match indexes for the status. A disconnected follower keeps its last
    /// known index here, although the Raft core resets it.
    fn update_match_indexes(&mut self) {
        let known = &self.match_indexes;
        let latest = |(id, index): (NodeId, Index)| {
            let index = if index == Index(0) { known.get(&id).copied() } else { Some(index) };
            Some((id, index?))
        };
        let latest: BTreeMap<NodeId, Index> =
            self.engine.raft().match_indexes().filter_map(latest).collect();
        if latest != **known {
            self.match_indexes = Arc::new(latest);
        }
    }

    fn take(&mut self, event: Event<ReplyChannels>) {
        match &event {
            Event::Applied { .. } => self.applier.job_done(),
            Event::Persisted { seq } => self.persister.done(*seq),
            Event::Message(message) => self.leader_changes.message(message),
            Event::PeerLost(peer) => self.leader_changes.connection(*peer, false),
            Event::PeerReached { peer, .. } => self.leader_changes.connection(*peer, true),
            _ => {}
        }
        self.handle(event);
    }

    /// Records the timing of an event, and passes the event to the engine.
    fn handle(&mut self, event: Event<ReplyChannels>) {
        match &event {
            Event::Applied { index, .. } => self.entry_times.applied(*index),
            Event::Persisted { seq } => self.entry_times.written(*seq),
            Event::Message(message) => self.reporter.received(&message.body, Instant::now),
            _ => {}
        }
        self.engine.handle(event);
    }

    fn drain_inboxes(&mut self) {
        for source in [InputQueue::Completions, InputQueue::Peers, InputQueue::Clients] {
            for _ in 0..BURST_MAX {
                let Ok(event) = self.inboxes.of(source).try_recv() else { break };
                self.take(event);
            }
        }
    }

    /// Executes the effects of the engine until there are none.
    fn perform(&mut self) {
        loop {
            let effects = self.engine.flush();
            if effects.is_empty() {
                return;
            }
            for effect in effects {
                self.perform_one(effect);
            }
        }
    }

    fn perform_one(&mut self, effect: Effect<ReplyChannels>) {
        match effect {
            Effect::Send(message) => self.peer_sender.send(message),
            Effect::Persist(persist) => {
                // A leader must not wait for the write, because that would delay replication.
                let may_wait = self.engine.seen().role != Role::Leader;
                self.entry_times.writing(&persist);
                if let Some(write) = self.persister.submit(persist, may_wait) {
                    self.inline_write = Some(write);
                }
            }
            Effect::Apply(entries) => {
                self.entry_times.applying(&entries);
                self.large_writes.note_committed(entries.iter().map(|(entry, _)| entry));
                self.submit(applier::Job::Apply(entries));
            }
            Effect::Restore(meta) => self.submit(applier::Job::Restore(Box::new(meta))),
            Effect::RemoveReceived(last) => self.persister.remove_received(last),
            Effect::SaveSnapshot => self.submit(applier::Job::SaveSnapshot),
            Effect::SendSnapshot { to } => self.peer_sender.send_snapshot(to),
            Effect::MeasureDelivery(voters) => self.measure_delivery(voters),
            // Send errors are ignored, because a caller may have stopped waiting.
            Effect::ReadReady(replies) => {
                for reply in replies {
                    let _ = reply.send(Ok(()));
                }
            }
            Effect::LeaseTimes(reply, times) => {
                let _ = reply.send(Ok(times));
            }
            Effect::TransferDone(reply) | Effect::ChangeDone(reply) => {
                let _ = reply.send(Ok(()));
            }
            Effect::Peers(table) => {
                self.reporter.membership(&table.configuration);
                self.peer_sender.set_peers(table);
            }
            Effect::Removed => {
                info!("removed from the cluster");
                self.status.send_modify(|status| Arc::make_mut(status).removed = true);
            }
            Effect::Fail(reply, why) => {
                if matches!(reply, Reply::Proposal(_)) {
                    self.metrics.proposals_failed.inc();
                }
                reply.fail(why);
            }
            Effect::Notice(notice) => {
                self.leader_changes.notice(&notice);
                self.reporter.notice(notice, Instant::now());
            }
            Effect::SoftState(soft_state) => self.report(soft_state),
        }
    }

    /// Measures every voter, so that no old transfer is left to count as progress later.
    fn measure_delivery(&mut self, voters: Vec<NodeId>) {
        for voter in voters {
            if self.peer_sender.has_delivered(voter) {
                self.engine.handle(Event::Delivered);
            }
        }
    }

    fn submit(&mut self, job: applier::Job<ProposalReply>) {
        if let Some(applied) = self.applier.submit(job) {
            self.handle(applied);
        }
    }

    fn report(&mut self, now: SoftState) {
        let before = {
            let status = self.status.borrow();
            SoftState { term: status.term, role: status.role, leader: status.leader }
        };
        if now.leader.is_some() && (before.leader, before.term) != (now.leader, now.term) {
            self.metrics.leader_changes.inc();
        }
        self.reporter.transition(before, now, Instant::now());
        // Forget the match indexes, which belong to an earlier term.
        self.match_indexes = MatchIndexes::default();
        // Publish these status fields now, because the next call of this function compares its new
        // values with them. The full status is published at the end of the loop iteration.
        self.status.send_modify(|status| {
            let status = Arc::make_mut(status);
            status.role = now.role;
            status.term = now.term;
            status.leader = now.leader;
        });
    }

    /// Notifies the election logger of the last contact with the leader, and of a new leader's
    /// first commit.
    fn report_contact(&mut self, ticked: bool) {
        let (raft, seen) = (self.engine.raft(), self.engine.seen());
        let leads = seen.role == Role::Leader;
        if self.reporter.awaits_commit()
            && seen.leader.is_some()
            && raft.term_at(raft.committed()) == Some(seen.term)
            && let Some(gap) = self.reporter.committed(seen.term, leads, Instant::now())
        {
            self.metrics.write_gap_seconds.observe(gap.as_secs_f64());
            self.leader_changes.announce(seen.leader, seen.term, Some(gap));
        } else if !(leads && self.reporter.awaits_commit()) {
            self.leader_changes.announce(seen.leader, seen.term, None);
        }
        if ticked {
            let now = Instant::now();
            if let Some(ticks) = raft.leader_contact_ticks() {
                self.reporter.leader_heard(ticks, now);
            }
            self.reporter.tick(seen.term, now);
        }
    }
}

/// How long a snapshot may take before it is overdue: a minute, and a second for each MiB.
fn time_limit(snapshot: DueSnapshot) -> Duration {
    Duration::from_mins(1) + Duration::from_secs(snapshot.data_bytes >> 20)
}

const TICKS_PER_HEARTBEAT: u32 = 10;

/// The tick length: fine enough for the short delay after a lost connection, and coarse enough for
/// negligible overhead.
pub(crate) fn tick_length(heartbeat_interval: Duration) -> Duration {
    (heartbeat_interval / TICKS_PER_HEARTBEAT).max(Duration::from_millis(1))
}
