//! Tests of the applier: inline application, ordering, halts, snapshots and compaction.

use std::sync::mpsc::{self as thread_channel, Receiver};

use bytes::Bytes;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::{oneshot, watch};

use crate::kv::{
    Alarm, AlarmAction, AlarmKind, AlarmRequest, Command, CompactionRequest, DeleteRangeRequest,
    LeaseGrantRequest, LeaseId, LeaseRevokeRequest, PutRequest, RequestOp, TxnRequest,
};
use crate::node::RequestError;
use crate::node::client::reply_batcher;
use crate::node::replay::replay;
use crate::node::workers::persister::{self, Persister};
use crate::node::workers::snapshotter::Saving;
use crate::raft::{HardState, Index, NodeId, Persist, PersistSeq, Proposal, RequestId, Term};
use crate::storage::testing::SimDisk;
use crate::storage::{Identity, Options};

use super::*;

type Answer = oneshot::Receiver<Result<Applied, RequestError>>;

impl<D: Disk> Applier<D> {
    pub(crate) fn for_tests(machine: Machine, snapshots: SnapshotStore<D>) -> Self {
        Self {
            machine: Arc::new(RwLock::new(machine)),
            gate: StoreGate::default(),
            applied: EntryId::default(),
            config: Configuration::of_voters(NodeId::new(1)),
            snapshots,
            metrics: Arc::new(Metrics::new()),
            revisions: watch::Sender::default(),
            halted: None,
            leases: Vec::new(),
            feed: None,
            staging: Staging::default(),
        }
    }
}

struct Fixture {
    machine: Arc<RwLock<Machine>>,
    applier: Arc<Mutex<Applier<SimDisk>>>,
    handle: ApplierHandle<SimDisk>,
    jobs: Receiver<Job<ProposalReply>>,
    to_callers: UnboundedSender<ReplyBatch>,
    replies: UnboundedReceiver<ReplyBatch>,
    last: u64,
}

impl Fixture {
    fn new() -> Self {
        let me = NodeId::new(1).expect("not zero");
        let identity = Identity { cluster_id: 7, node_id: me };
        let first = Configuration::of_voters([me]);
        let options =
            Options { segment_bytes: 4096, urgent_segment_bytes: 4096, ..Options::default() };
        let replayed = replay(&SimDisk::new(1), options, identity, &first, 0)
            .unwrap_or_else(|error| panic!("an empty disk opens: {error}"));
        let applier = Applier::for_tests(replayed.machine, replayed.snapshots);
        let (machine, applier) = (Arc::clone(&applier.machine), Arc::new(Mutex::new(applier)));
        let (to_thread, jobs) = thread_channel::channel();
        let (to_callers, replies) = mpsc::unbounded_channel();
        let handle = ApplierHandle::new(Arc::clone(&applier), to_thread, to_callers.clone());
        Self { machine, applier, handle, jobs, to_callers, replies, last: 0 }
    }

    fn entry(&mut self, data: &Bytes) -> (Vec<(Entry, Option<ProposalReply>)>, Answer) {
        self.last += 1;
        let (reply, answer) = oneshot::channel();
        let origin = NodeId::new(1).expect("not zero");
        let id = RequestId { origin, sequence: self.last };
        let payload = Payload::Command(Proposal { id, data: data.clone() });
        let id = EntryId { index: Index(self.last), term: Term(1) };
        (vec![(Entry { id, payload }, Some(reply))], answer)
    }

    /// Submits `command` as the event loop does. Returns whether it was applied inline, and its
    /// reply channel. Jobs for the thread stay in `jobs`.
    fn submit(&mut self, command: &Command) -> (bool, Answer) {
        let (entries, answer) = self.entry(&command.encode());
        let at_once = self.handle.submit(Job::Apply(entries)).is_some();
        self.send_replies();
        (at_once, answer)
    }

    /// Delivers the queued replies, as the reply batcher would.
    fn send_replies(&mut self) {
        while let Ok(batch) = self.replies.try_recv() {
            reply_batcher::send(batch);
        }
    }

    /// Runs the queued jobs, as the applier's thread would.
    fn run_jobs(&mut self) {
        while let Ok(job) = self.jobs.try_recv() {
            let Job::Apply(entries) = job else { panic!("only entries were given") };
            let mut applier = self.applier.lock().expect("nobody panicked");
            apply(&mut applier, entries.into_iter(), Instant::now(), &self.to_callers, None);
            drop(applier);
            self.send_replies();
            self.handle.job_done();
        }
    }
}

fn put(key: &'static str) -> Command {
    let (key, value) = (key.into(), "value".into());
    Command::Put(PutRequest { key, value, ..PutRequest::default() })
}

fn put_keeping_value() -> Command {
    Command::Put(PutRequest { key: "a".into(), ignore_value: true, ..PutRequest::default() })
}

fn delete_all() -> Command {
    let (key, range_end) = ("a".into(), vec![0].into());
    Command::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false })
}

fn index(answer: &mut Answer) -> u64 {
    answer.try_recv().expect("answered").expect("applied").index.0
}

#[test]
fn single_put_is_applied_directly_on_the_event_loop() {
    let mut fixture = Fixture::new();
    let (at_once, mut answer) = fixture.submit(&put("a"));
    assert!(at_once);
    assert_eq!(index(&mut answer), 1);
}

#[test]
fn event_loop_applies_no_entry_itself_while_the_applier_thread_has_jobs() {
    let mut fixture = Fixture::new();
    let (at_once, mut first) = fixture.submit(&delete_all());
    assert!(!at_once, "a range can take long");
    let (at_once, mut second) = fixture.submit(&put("a"));
    assert!(!at_once, "the put must not overtake the deletion");
    assert!(first.try_recv().is_err() && second.try_recv().is_err());
    fixture.run_jobs();
    assert_eq!((index(&mut first), index(&mut second)), (1, 2));
    let (at_once, mut third) = fixture.submit(&put("b"));
    assert!(at_once, "the thread has nothing left");
    assert_eq!(index(&mut third), 3);
}

#[test]
fn slow_commands_are_applied_on_the_applier_thread_instead_of_inline() {
    let mut fixture = Fixture::new();
    let compact = Command::Compact(CompactionRequest { revision: 1 });
    assert!(!fixture.submit(&compact).0);
    fixture.run_jobs();
    let long = Command::Put(PutRequest {
        key: "a".into(),
        value: vec![0; AT_ONCE_BYTES_MAX].into(),
        ..PutRequest::default()
    });
    assert!(!fixture.submit(&long).0);
    fixture.run_jobs();
    assert!(!fixture.submit(&put_keeping_value()).0);
    fixture.run_jobs();
    let many: Vec<_> =
        (0..=AT_ONCE_MAX).flat_map(|_| fixture.entry(&put("a").encode()).0).collect();
    assert!(fixture.handle.apply_at_once(many).is_err());
}

#[test]
fn event_loop_never_waits_for_store_readers_or_the_applier_thread() {
    let mut fixture = Fixture::new();
    let machine = Arc::clone(&fixture.machine);
    let reader = machine.read().expect("nobody panicked");
    assert!(!fixture.submit(&put("a")).0, "a reader holds the lock");
    drop(reader);
    fixture.run_jobs();
    let applier = Arc::clone(&fixture.applier);
    let compacting = applier.lock().expect("nobody panicked");
    assert!(!fixture.submit(&put("a")).0, "the thread has the state machine");
    drop(compacting);
    fixture.run_jobs();
}

/// A write job that restarts the log at the received snapshot `meta`.
fn received(seq: u64, meta: &SnapshotMeta) -> persister::Job<SimDisk> {
    let hard_state = HardState { term: meta.last.term, vote: None, commit: meta.last.index };
    persister::Job::Write(Persist {
        seq: PersistSeq(seq),
        hard_state,
        snapshot: Some(meta.clone()),
        entries: Vec::new(),
        messages_after: Vec::new(),
    })
}

/// A command of a later release.
fn unknown() -> Bytes {
    Bytes::from_static(&[9, 9, 9])
}

fn outcome(answer: &mut Answer) -> Result<u64, RequestError> {
    answer.try_recv().expect("answered").map(|applied| applied.index.0)
}

#[test]
fn applier_halts_before_an_entry_with_an_unknown_command() {
    let mut fixture = Fixture::new();
    let (mut batch, mut before) = fixture.entry(&put("a").encode());
    let (poison, mut at) = fixture.entry(&unknown());
    let (next, mut after) = fixture.entry(&put("b").encode());
    batch.extend(poison);
    batch.extend(next);
    let batch =
        fixture.handle.apply_at_once(batch).expect_err("an unknown command goes to the thread");
    let mut applier = fixture.applier.lock().expect("nobody panicked");
    let halted = apply(&mut applier, batch.into_iter(), Instant::now(), &fixture.to_callers, None);
    assert_eq!(halted, Some(Index(2)));
    assert_eq!(applier.applied.index, Index(1));
    assert_eq!(applier.halted.expect("it halted").id.index, Index(2));
    drop(applier);
    fixture.send_replies();
    assert_eq!(outcome(&mut before), Ok(1));
    assert_eq!(outcome(&mut at), Err(RequestError::ApplyHalted));
    assert_eq!(outcome(&mut after), Err(RequestError::ApplyHalted));

    let (more, mut later) = fixture.entry(&put("c").encode());
    let report = fixture.handle.apply_at_once(more).expect("a halted applier answers inline");
    fixture.send_replies();
    assert!(matches!(report, Event::Applied { index: Index(1), .. }), "{report:?}");
    assert_eq!(outcome(&mut later), Err(RequestError::ApplyHalted));
    let machine = fixture.machine.read().expect("nobody panicked");
    assert_eq!(machine.store().revision(), 2, "entries after the unknown one are not applied");
}

/// An applier, and one received snapshot for each of `indexes`. All are installed on disk, and none
/// is restored yet.
fn with_received<const N: usize>(indexes: [u64; N]) -> (Applier<SimDisk>, [SnapshotMeta; N]) {
    let disk = SimDisk::new(1);
    let node_id = NodeId::new(1).expect("not zero");
    let config = Configuration::of_voters([node_id]);
    let identity = Identity { cluster_id: 7, node_id };
    let found =
        replay(&disk, Options::default(), identity, &config, 1 << 20).expect("an empty disk");
    let applier = Applier::for_tests(found.machine, found.snapshots.clone());
    let mut log = Persister::new(found.wal, found.snapshots.clone());
    let metas = indexes.map(|index| SnapshotMeta {
        last: EntryId { index: Index(index), term: Term(1) },
        config: config.clone(),
    });
    for (seq, meta) in (1..).zip(&metas) {
        let cursor = SnapshotCursor::new(applier.lock().store());
        let job = snapshotter::Job { meta: meta.clone(), cursor };
        let mut saving = Saving::begin(job, &found.snapshots).expect("the disk has space");
        while saving.write(&applier.machine).expect("the disk has space") {}
        saving.finish().expect("the disk has space");
        log.take(received(seq, meta)).expect("the disk has space");
    }
    assert_eq!(log.sync().expect("the disk works"), Some(PersistSeq(N as u64)));
    (applier, metas)
}

#[test]
fn applier_restores_a_snapshot_even_if_a_newer_one_is_already_on_disk() {
    let (mut applier, metas) = with_received([5, 9]);
    applier.halted = Some(UnknownCommand {
        id: EntryId { index: Index(1), term: Term(1) },
        source: DecodeError::Version(9),
    });
    for meta in &metas {
        applier.restore(meta, || true).expect("the disk works");
        assert_eq!(applier.applied, meta.last);
        assert_eq!(applier.halted, None, "a snapshot ends a halt");
    }
}

#[test]
fn shutdown_does_not_wait_for_a_snapshot() {
    let (mut applier, [meta]) = with_received([5]);
    applier.restore(&meta, || false).expect("the disk works");
    assert_eq!(applier.applied, EntryId::default(), "the state is unchanged");
}

/// Compacts `puts` versions of a key while the applier is idle. Asserts that the smaller size is
/// reported once, and returns the pauses between the steps.
fn compact_idly(puts: usize) -> Vec<Duration> {
    let mut fixture = Fixture::new();
    for _ in 0..puts {
        fixture.submit(&put("a"));
    }
    let revision = i64::try_from(puts).expect("it is small");
    fixture.submit(&Command::Compact(CompactionRequest { revision }));
    fixture.run_jobs();
    let Fixture { machine, applier, jobs, to_callers: replies, .. } = fixture;
    let (snapshotter, _snapshots) = thread_channel::channel();
    let (done, mut events) = mpsc::channel(4);
    let channels = Channels { jobs, snapshotter, done, replies, demand: Demand::default() };
    let mut reported_bytes = lock(&applier).data_bytes();
    let mut step = || compact_while_idle(&applier, &channels, &mut reported_bytes);
    let steps = std::iter::repeat_with(&mut step);
    let pauses = steps.take(10).take_while(|pause| *pause != Duration::MAX).collect();
    assert!(!machine.read().expect("nobody panicked").store().compaction_pending());
    assert!(matches!(events.try_recv(), Ok(Event::Shrunk { .. })));
    step();
    assert!(events.try_recv().is_err());
    pauses
}

#[test]
fn idle_applier_pauses_between_compaction_steps() {
    let pauses = compact_idly(3 * COMPACT_CHANGES);
    assert!((2..10).contains(&pauses.len()), "{pauses:?}");
    assert!(pauses.iter().all(|pause| !pause.is_zero() && *pause < HELD_PAUSE), "{pauses:?}");
}

#[test]
fn compaction_that_ends_in_its_first_idle_step_is_reported_too() {
    assert_eq!(compact_idly(COMPACT_CHANGES / 2).len(), 0);
}

#[test]
fn shutdown_does_not_wait_for_physical_compaction() {
    let mut fixture = Fixture::new();
    // Write more versions than one step of compaction can free.
    let puts = 1000;
    for _ in 0..puts {
        assert!(fixture.submit(&put("a")).0);
    }
    fixture.submit(&Command::Compact(CompactionRequest { revision: puts }));
    fixture.run_jobs();
    let Fixture { machine, applier, handle, jobs, to_callers: replies, .. } = fixture;
    // The driver ends, and drops its ends of the channels.
    drop(handle);
    let (snapshotter, _) = thread_channel::channel();
    let (done, _) = mpsc::channel(1);
    run(&applier, &Channels { jobs, snapshotter, done, replies, demand: Demand::default() })
        .expect("nothing goes wrong");
    assert!(machine.read().expect("nobody panicked").store().compaction_pending());
}

#[test]
fn lessor_learns_of_revocations_blocked_by_an_alarm() {
    let mut fixture = Fixture::new();
    let grant = LeaseGrantRequest { id: LeaseId(7), ttl_s: 9 };
    let alarm = Alarm { member: 0, kind: AlarmKind::Corrupt };
    let raise = AlarmRequest { action: AlarmAction::Raise, alarm, automatic: true };
    let revoke = LeaseRevokeRequest { id: LeaseId(7), expired_in: Some(1) };
    for command in [Command::LeaseGrant(grant), Command::Alarm(raise), Command::LeaseRevoke(revoke)]
    {
        let (entries, _) = fixture.entry(&command.encode());
        let mut applier = fixture.applier.lock().expect("nobody panicked");
        let slice = applier.apply_slice(&mut entries.into_iter());
        assert_eq!(slice.answers.len(), 1);
    }
    let applier = fixture.applier.lock().expect("nobody panicked");
    assert_eq!(applier.leases.last(), Some(&LeaseChange::NotRevoked(LeaseId(7))));
}

#[test]
fn applier_releases_the_store_lock_between_writes_of_large_values() {
    let mut fixture = Fixture::new();
    let value = vec![b'v'; SLICE_BYTES / 2].into();
    let put = Command::Put(PutRequest { key: "a".into(), value, ..PutRequest::default() }).encode();
    let commands = [&put, &put, &put, &put_keeping_value().encode(), &put_keeping_value().encode()];
    let entries: Vec<_> = commands.into_iter().flat_map(|data| fixture.entry(data).0).collect();
    let mut batch = entries.into_iter();
    let mut applier = fixture.applier.lock().expect("nobody panicked");
    assert_eq!([(); 3].map(|()| applier.apply_slice(&mut batch).answers.len()), [2, 2, 1]);
}

#[test]
fn compaction_keeps_up_with_a_replay_of_large_transactions() {
    let mut fixture = Fixture::new();
    let put = |at| RequestOp::Put(PutRequest { key: format!("{at}").into(), ..Default::default() });
    let txn = TxnRequest { success: (0..100).map(put).collect(), ..TxnRequest::default() };
    let mut entries = Vec::new();
    for revision in 2..1000 {
        entries.extend(fixture.entry(&Command::Txn(txn.clone()).encode()).0);
        entries.extend(fixture.entry(&Command::Compact(CompactionRequest { revision }).encode()).0);
    }
    let mut batch = entries.into_iter();
    let mut applier = fixture.applier.lock().expect("nobody panicked");
    while batch.len() > 0 {
        applier.apply_slice(&mut batch);
    }
    assert!(applier.data_bytes() < SLICE_BYTES as u64, "{} bytes", applier.data_bytes());
}
