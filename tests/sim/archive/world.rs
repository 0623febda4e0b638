//! Three simulated members that run the production state machine and archive upload code. The test
//! commits log entries directly, and records the state after each entry to check restores against.

use std::cell::Cell;
use std::fs::File;
use std::rc::Rc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, RwLock};
use std::time::Duration;

use bytes::Bytes;
use raft_node::archive::{
    self, Archive, Catalog, DiskRoom, Error, Feed, Keys, Limits, Point, Range, RestoreFailure,
    Settings, Target, Uploader, Window, Writer,
};
use raft_node::kv::{
    AuthRequest, Command, CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseId,
    LeaseRevokeRequest, LogPosition, Machine, PutRequest, SnapshotCursor,
};
use raft_node::telemetry::metrics::{ArchiveMetrics, ArchiveReport};
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep};

use crate::rng::Rng;

use super::bucket::{Client, Server};

const EPOCH_MS: u64 = 1_800_000_000_000;

#[derive(Clone)]
pub struct Committed {
    pub at: Point,
    pub time_ms: u64,
    command: Option<Command>,
    /// The snapshot of the store after the entry: keys with their history, leases and users.
    state: Vec<u8>,
}

#[derive(Clone)]
struct Consensus {
    leadership: watch::Sender<Option<u64>>,
    is_cut_off: Rc<Cell<bool>>,
    peers: Vec<Writer>,
    free_disk_bytes: Rc<Cell<u64>>,
}

impl archive::Member for Consensus {
    async fn leadership_change(&self, known: Option<u64>) -> Option<u64> {
        *self.leadership.subscribe().wait_for(|term| *term != known).await.expect("a sender")
    }

    async fn catch_up(&self) -> bool {
        !self.is_cut_off.get()
    }

    fn peers(&self) -> Vec<Writer> {
        self.peers.clone()
    }

    fn spool_file(&self) -> Option<File> {
        tempfile::tempfile().ok()
    }

    fn disk_room(&self) -> DiskRoom {
        DiskRoom { free_bytes: self.free_disk_bytes.get(), reserve_bytes: 1 << 20 }
    }
}

struct Member {
    consensus: Consensus,
    machine: Arc<RwLock<Machine>>,
    feed: Arc<Feed>,
    applied: usize,
    metrics: ArchiveMetrics,
    task: JoinHandle<()>,
}

impl Drop for Member {
    fn drop(&mut self) {
        self.task.abort();
    }
}

pub struct World {
    pub server: Rc<Server>,
    pub rng: Rng,
    /// Changes to `settings`, `feed_bytes` and `key_file` take effect when a member starts.
    pub settings: Settings,
    pub feed_bytes: usize,
    pub key_file: String,
    pub free_disk_bytes: Rc<Cell<u64>>,
    clock_errors_ms: [Arc<AtomicI64>; 3],
    /// The committed entries by log index. Element 0 holds the initial state.
    pub log: Vec<Committed>,
    pub leader: usize,
    reference: Machine,
    members: Vec<Member>,
    began: Instant,
}

impl World {
    pub fn new(seed: u64) -> Self {
        let reference = Machine::new();
        let at = Point { index: 0, term: 0, revision: 1 };
        Self {
            server: Rc::new(Server::new(seed)),
            rng: Rng::new(seed, 0),
            settings: Settings {
                cluster_id: 7,
                writer: Writer(1),
                interval: Duration::from_secs(1),
                retention: Duration::from_hours(1),
                verify_interval: Duration::from_secs(20),
                replay_bytes: u64::MAX,
            },
            feed_bytes: 1 << 20,
            key_file: "none".to_owned(),
            free_disk_bytes: Rc::new(Cell::new(u64::MAX)),
            clock_errors_ms: Default::default(),
            log: vec![Committed { at, time_ms: 0, command: None, state: state_of(&reference) }],
            leader: 0,
            reference,
            members: Vec::new(),
            began: Instant::now(),
        }
    }

    pub fn now_ms(&self) -> u64 {
        EPOCH_MS + self.began.elapsed().as_millis() as u64
    }

    /// Offsets the wall clock of member `id` by `error_s` seconds.
    pub fn set_clock(&self, id: usize, error_s: i64) {
        self.clock_errors_ms[id].store(error_s * 1000, Ordering::Relaxed);
    }

    pub fn head(&self) -> Point {
        self.log[self.log.len() - 1].at
    }

    /// Starts all members with the log up to `index`, and elects member 0.
    pub async fn start_at(&mut self, index: u64) {
        self.log.truncate(index as usize + 1);
        self.reference = replayed(&self.log);
        self.members = (0..3).map(|id| self.started(id, 0)).collect();
        self.elect(0);
        self.idle(2).await;
    }

    /// Kills a member, and starts it from a snapshot at `index` and the log after it.
    pub fn crash(&mut self, id: usize, index: u64) {
        self.members[id] = self.started(id, index as usize);
        self.reconnect(id);
        if id == self.leader {
            let next = self.rng.below(3) as usize;
            self.elect(next);
        }
    }

    fn started(&self, id: usize, applied: usize) -> Member {
        let (began, error_ms) = (self.began, Arc::clone(&self.clock_errors_ms[id]));
        let clock = move || {
            let now_ms = EPOCH_MS + began.elapsed().as_millis() as u64;
            now_ms.saturating_add_signed(error_ms.load(Ordering::Relaxed))
        };
        let feed = Arc::new(Feed::new(self.log[applied].at, self.feed_bytes, clock));
        let machine = Arc::new(RwLock::new(replayed(&self.log[..=applied])));
        let peers: Vec<Writer> = (0..3).map(|id| Writer(self.settings.writer.0 + id)).collect();
        let settings = Settings { writer: peers[id], ..self.settings };
        let consensus = Consensus {
            leadership: watch::Sender::new(None),
            is_cut_off: Rc::default(),
            peers,
            free_disk_bytes: Rc::clone(&self.free_disk_bytes),
        };
        let metrics = ArchiveMetrics::default();
        let uploader = Uploader::new(
            self.archive(true),
            consensus.clone(),
            Arc::clone(&machine),
            Arc::clone(&feed),
            settings,
            metrics.clone(),
        );
        let task = spawn_local(async move { match uploader.run().await {} });
        Member { consensus, machine, feed, applied, metrics, task }
    }

    /// Makes member `id` the leader of a new term. A partitioned old leader keeps acting as leader.
    pub fn elect(&mut self, id: usize) {
        self.reconnect(id);
        self.leader = id;
        let term = self.head().term + 1;
        self.commit(term, None);
        self.members[id].consensus.leadership.send_replace(Some(term));
    }

    pub fn cut_off(&mut self, id: usize) {
        self.members[id].consensus.is_cut_off.set(true);
        if id == self.leader {
            self.elect((id + 1) % 3);
        }
    }

    pub fn reconnect(&mut self, id: usize) {
        let member = &mut self.members[id];
        assert!(!member.task.is_finished(), "the uploader has panicked");
        member.consensus.is_cut_off.set(false);
        if id != self.leader {
            member.consensus.leadership.send_replace(None);
        }
        for Committed { at, command, .. } in &self.log[member.applied + 1..] {
            apply(&mut member.machine.write().expect("a lock"), *at, command.as_ref());
            member.feed.appender().push(*at, command.as_ref().map_or_default(Command::encode));
        }
        member.applied = self.log.len() - 1;
    }

    pub fn commit(&mut self, term: u64, command: Option<Command>) {
        let mut at = Point { index: self.log.len() as u64, term, revision: 0 };
        apply(&mut self.reference, at, command.as_ref());
        at.revision = self.reference.store().revision();
        let (time_ms, state) = (self.now_ms(), state_of(&self.reference));
        self.log.push(Committed { at, time_ms, command, state });
        for id in 0..3 {
            if !self.members[id].consensus.is_cut_off.get() {
                self.reconnect(id);
            }
        }
    }

    pub fn put(&mut self, value: &'static str) {
        let put = PutRequest { key: "key".into(), value: value.into(), ..PutRequest::default() };
        self.commit(self.head().term, Some(Command::Put(put)));
    }

    /// Commits `count` random commands, about four per second.
    pub async fn write(&mut self, count: u64) {
        for _ in 0..count {
            let command = self.command();
            self.commit(self.head().term, Some(command));
            sleep(Duration::from_millis(self.rng.between(5, 500))).await;
        }
    }

    fn command(&mut self) -> Command {
        let number = self.rng.between(1, 6);
        let (name, id) = (number.to_string(), LeaseId(number.cast_signed()));
        let (key, value) = (Bytes::from(name.clone()), Bytes::from(self.rng.next().to_string()));
        match self.rng.below(14) {
            0 => Command::DeleteRange(DeleteRangeRequest { key, ..Default::default() }),
            1 => Command::Compact(CompactionRequest { revision: self.head().revision }),
            2 => Command::LeaseGrant(LeaseGrantRequest { id, ttl_s: 60 }),
            3 => {
                Command::LeaseRevoke(LeaseRevokeRequest { id, expired_in: Some(self.head().term) })
            }
            4 => Command::Auth(AuthRequest::UserAdd {
                name,
                password_hash: value,
                no_password: false,
            }),
            5 => Command::Auth(AuthRequest::UserDelete { name }),
            6 | 7 => Command::Put(PutRequest { key, value, lease: id.0, ..Default::default() }),
            _ => Command::Put(PutRequest { key, value, ..Default::default() }),
        }
    }

    pub async fn idle(&self, seconds: u64) {
        sleep(Duration::from_secs(seconds)).await;
        assert!(
            self.members.iter().all(|member| !member.task.is_finished()),
            "an uploader has panicked"
        );
    }

    /// Grants a lease in the leader's store only, bypassing the log. The revision does not change.
    pub fn corrupt_leader(&mut self) {
        self.commit(self.head().term, None);
        let grant = Command::LeaseGrant(LeaseGrantRequest { id: LeaseId(99), ttl_s: 60 });
        let mut machine = self.members[self.leader].machine.write().expect("a lock");
        apply(&mut machine, self.head(), Some(&grant));
    }

    /// The size of the leader's store, including compacted revisions that a snapshot still pins.
    pub fn leader_bytes(&self) -> u64 {
        let mut machine = self.members[self.leader].machine.write().expect("a lock");
        while !machine.compact_step(1000) {}
        machine.store().size_bytes()
    }

    pub fn report(&self, id: usize) -> ArchiveReport {
        self.members[id].metrics.report().expect("a report")
    }

    fn archive(&self, meets_faults: bool) -> Archive<Client> {
        let keys = Keys::parse(&self.key_file).expect("keys");
        Archive::new(Client { server: Rc::clone(&self.server), meets_faults }, keys)
    }

    pub async fn catalogs(&self) -> Vec<Catalog> {
        self.archive(false).catalogs().await.expect("a listing")
    }

    pub async fn newest(&self) -> Catalog {
        self.catalogs().await.pop().expect("a history")
    }

    /// Restores `target`, and asserts that the result equals the cluster's state at that point.
    /// Returns the log index of the restored state.
    pub async fn restore(
        &self,
        catalog: &Catalog,
        target: Target,
    ) -> Result<usize, RestoreFailure> {
        let (archive, limits) = (self.archive(false), Limits::offline(None));
        let restored = archive::restore(&archive, catalog, target, limits, &mut |_, _| {}).await?;
        let index = restored.end.index as usize;
        assert!(
            state_of(&restored.machine) == self.log[index].state,
            "{target}: restored the wrong state"
        );
        match target {
            Target::Latest => {}
            Target::Revision(revision) => assert_eq!(restored.end.revision, revision),
            Target::Entry { index, .. } => assert_eq!(restored.end.index, index),
            Target::Time(time_ms) => {
                let is_command = |entry: &&Committed| entry.command.is_some();
                let last = self.log[..=index].iter().rfind(is_command);
                assert!(last.is_none_or(|last| last.time_ms <= time_ms), "{target}: too new");
                let next = self.log[index + 1..].iter().find(is_command);
                assert!(
                    next.is_none_or(|next| next.time_ms + 1000 >= time_ms),
                    "{target}: too old"
                );
            }
        }
        Ok(index)
    }

    /// The revisions that `archive log` lists, and its number of gaps.
    pub async fn changes(&self, window: Window) -> (Vec<i64>, usize) {
        let (archive, catalog) = (self.archive(false), self.newest().await);
        let (mut revisions, limits) = (Vec::new(), Limits::offline(None));
        let visit = &mut |change: &archive::Change<'_>| revisions.push(change.at.revision);
        let gaps =
            archive::changes(&archive, &catalog, window, limits, &mut |_, _| {}, visit).await;
        (revisions, gaps.expect("a replay").0.len())
    }

    /// Restores every revision in the newest history's restorable ranges, and one point in time per
    /// second. Returns the ranges.
    pub async fn check(&self) -> Vec<Range> {
        let catalog = self.newest().await;
        for Range { from, to } in catalog.ranges() {
            for revision in from.revision..=to.revision {
                let index = self.restore(&catalog, Target::Revision(revision)).await;
                let index = index.unwrap_or_else(|why| panic!("revision {revision}: {why}"));
                assert!(revision == to.revision || self.log[index + 1].at.revision > revision);
            }
            // Where several entries share a revision, restore the earlier ones by log index.
            for pair in self.log.windows(2) {
                let Point { index, revision, .. } = pair[0].at;
                let is_inside = from.revision < revision && revision < to.revision;
                if is_inside && pair[1].at.revision == revision {
                    let restored = self.restore(&catalog, Target::Entry { revision, index }).await;
                    restored.unwrap_or_else(|why| panic!("entry {index}: {why}"));
                }
            }
            for time_ms in (from.time_ms..=to.time_ms).step_by(1000).chain([to.time_ms]) {
                if let Err(why) = self.restore(&catalog, Target::Time(time_ms)).await {
                    assert!(matches!(why.error, Error::InexactTime(..)), "at {time_ms}: {why}");
                }
            }
        }
        catalog.ranges()
    }

    /// Like [`check`](Self::check), but also asserts that the last entry is archived.
    pub async fn check_complete(&self) -> Vec<Range> {
        let latest = self.restore(&self.newest().await, Target::Latest).await;
        assert_eq!(latest, Ok(self.log.len() - 1));
        self.check().await
    }
}

fn apply(machine: &mut Machine, at: Point, command: Option<&Command>) {
    if let Some(command) = command {
        let _ = machine.apply(LogPosition { term: at.term, index: at.index }, command.clone());
        machine.compact_step(4);
    }
}

fn replayed(log: &[Committed]) -> Machine {
    let mut machine = Machine::new();
    for entry in log {
        apply(&mut machine, entry.at, entry.command.as_ref());
    }
    machine
}

fn state_of(machine: &Machine) -> Vec<u8> {
    let mut cursor = SnapshotCursor::new(machine.store());
    let next = || cursor.next_chunk(machine.store(), 4096).expect("the same store");
    std::iter::from_fn(next).collect::<Vec<_>>().concat()
}
