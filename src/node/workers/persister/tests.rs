//! Tests of the log writer: inline writes, group commit, a full disk and superseded snapshots.

use std::sync::mpsc as thread_channel;

use super::handle::{INLINE_MAX, QUICK};
use super::*;
use crate::node::replay::{Replayed, replay};
use crate::raft::{Configuration, HardState, Index, NodeId, Payload, Term};
use crate::storage::testing::{Fault, SimDisk};
use crate::storage::{Identity, Options, SnapshotWriter};

struct Fixture {
    disk: SimDisk,
    persister: Arc<Mutex<Persister<SimDisk>>>,
    wal_handle: WalHandle<SimDisk>,
    jobs: Receiver<Job<SimDisk>>,
    batches: u64,
}

fn open(disk: &SimDisk) -> Replayed<SimDisk> {
    let me = NodeId::new(1).expect("not zero");
    let identity = Identity { cluster_id: 7, node_id: me };
    let options = Options {
        segment_bytes: 8192,
        urgent_segment_bytes: 8192,
        recycled_max: 0,
        ..Options::default()
    };
    replay(&disk.for_process(), options, identity, &Configuration::of_voters([me]), 1 << 20)
        .unwrap_or_else(|error| panic!("the directory opens: {error}"))
}

impl Fixture {
    fn new() -> Self {
        let disk = SimDisk::new(1);
        let replayed = open(&disk);
        let persister = Persister::new(replayed.wal, replayed.snapshots);
        let persister = Arc::new(Mutex::new(persister));
        let (to_thread, jobs) = thread_channel::channel();
        let wal_handle =
            WalHandle::new(Arc::clone(&persister), to_thread, Arc::new(Metrics::new()));
        Self { disk, persister, wal_handle, jobs, batches: 0 }
    }

    fn batch(&mut self) -> Persist {
        self.batches += 1;
        let id = EntryId { index: Index(self.batches), term: Term(1) };
        Persist {
            seq: PersistSeq(self.batches),
            hard_state: HardState { term: Term(1), vote: None, commit: Index(0) },
            snapshot: None,
            entries: vec![Entry { id, payload: Payload::Noop }],
            messages_after: Vec::new(),
        }
    }

    /// Submits a batch as the event loop does, and returns whether it was written inline. Jobs for
    /// the thread stay in `jobs`. The disk counts as quick, however long the last sync took.
    fn write(&mut self) -> bool {
        self.persister.lock().expect("nobody panicked").last_sync = Duration::ZERO;
        let persist = self.batch();
        let given = persist.seq;
        let write = self.wal_handle.submit(persist, true);
        let Some(written) = write.and_then(InlineWrite::run) else { return false };
        assert_eq!(written, given);
        self.wal_handle.done(written);
        true
    }

    /// Runs the queued jobs, as the log writer's thread would.
    fn run_jobs(&mut self) -> Result<(), storage::Error> {
        let mut persister = self.persister.lock().expect("nobody panicked");
        for job in self.jobs.try_iter() {
            persister.take(job)?;
        }
        persister.take_held()?;
        if let Some(seq) = persister.sync()? {
            drop(persister);
            self.wal_handle.done(seq);
        }
        Ok(())
    }
}

#[test]
fn log_write_on_the_event_loop_survives_a_power_cut_once_acknowledged() {
    let mut fixture = Fixture::new();
    assert!(fixture.write() && fixture.write());
    let Fixture { disk, .. } = fixture;
    disk.power_cut();
    assert_eq!(open(&disk).wal.last().index, Index(2));
}

#[test]
fn event_loop_writes_no_batch_itself_while_the_log_writer_thread_has_jobs() {
    let mut fixture = Fixture::new();
    let first = fixture.batch();
    assert!(fixture.wal_handle.submit(first, false).is_none());
    assert!(!fixture.write(), "an inline write must not overtake the thread's batch");
    fixture.run_jobs().expect("the disk is sound");
    assert!(fixture.write(), "the thread has nothing left");
}

#[test]
fn later_batch_waits_for_a_hung_inline_write() {
    let mut fixture = Fixture::new();
    assert!(fixture.write());
    fixture.persister.lock().expect("nobody panicked").last_sync = Duration::ZERO;
    let second = fixture.batch();
    let hung = fixture.wal_handle.submit(second, true).expect("the disk was quick");
    assert!(!fixture.write() && fixture.jobs.try_recv().is_err());
    fixture.wal_handle.done(hung.run().expect("the disk is sound"));
    fixture.run_jobs().expect("the disk is sound");
    let Fixture { disk, .. } = fixture;
    disk.power_cut();
    assert_eq!(open(&disk).wal.last().index, Index(3));
}

#[test]
fn event_loop_stops_writing_the_log_itself_when_the_disk_is_slow() {
    let mut fixture = Fixture::new();
    assert!(fixture.write());
    fixture.persister.lock().expect("nobody panicked").last_sync = 2 * QUICK;
    let next = fixture.batch();
    assert!(fixture.wal_handle.submit(next, true).is_none());
}

#[test]
fn event_loop_leaves_large_batches_and_new_segments_to_the_log_writer_thread() {
    let mut fixture = Fixture::new();
    let written = (0..64).take_while(|_| fixture.write()).count();
    assert!((2..63).contains(&written), "a segment is full after {written} batches");
    fixture.run_jobs().expect("the disk is sound");
    fixture.persister.lock().expect("nobody panicked").last_sync = Duration::ZERO;
    let mut large = fixture.batch();
    large.entries = (0..=INLINE_MAX as u64)
        .map(|at| {
            let index = Index(large.entries[0].id.index.0 + at);
            Entry { id: EntryId { index, term: Term(1) }, payload: Payload::Noop }
        })
        .collect();
    assert!(fixture.wal_handle.submit(large, true).is_none());
}

#[test]
fn group_commit_is_bounded_in_bytes() {
    let mut fixture = Fixture::new();
    let (small, mut large) = (fixture.batch(), fixture.batch());
    let id = crate::raft::RequestId { origin: NodeId::new(1).expect("not zero"), sequence: 1 };
    let data = vec![1; GROUP_BYTES_MAX].into();
    large.entries[0].payload = Payload::Command(crate::raft::Proposal { id, data });
    let mut persister = fixture.persister.lock().expect("nobody panicked");
    persister.take(Job::Write(small)).expect("the disk is sound");
    assert!(!persister.is_full());
    persister.take(Job::Write(large)).expect("the disk is sound");
    assert!(persister.is_full());
    assert_eq!(persister.sync().expect("the disk is sound"), Some(PersistSeq(2)));
    assert!(!persister.is_full());
}

#[test]
fn log_writer_thread_returns_the_error_when_a_write_on_the_event_loop_fails() {
    let mut fixture = Fixture::new();
    assert!(fixture.write());
    fixture.disk.fault_at(fixture.disk.operations(), Fault::Fail(std::io::ErrorKind::Other));
    assert!(!fixture.write());
    let error = fixture.run_jobs().expect_err("the disk failed");
    assert!(
        !matches!(error, storage::Error::Poisoned { .. }),
        "expected the original error: {error}"
    );
}

#[test]
fn log_writer_is_asked_to_mark_the_log_durable_after_a_tick_without_writes() {
    let mut fixture = Fixture::new();
    assert!(fixture.write());
    fixture.wal_handle.tick();
    assert!(fixture.jobs.try_recv().is_err());
    assert!(fixture.write(), "the second write is inline too");
    fixture.wal_handle.tick();
    assert!(fixture.jobs.try_recv().is_err());
    fixture.wal_handle.tick();
    assert!(matches!(fixture.jobs.try_recv(), Ok(Job::LogIdle)));
    fixture.wal_handle.tick();
    assert!(fixture.jobs.try_recv().is_err(), "LogIdle is sent only once");
}

#[test]
fn log_writes_stay_queued_in_order_while_the_disk_is_full() {
    let mut fixture = Fixture::new();
    let disk_space = DiskSpace::default();
    {
        let mut persister = fixture.persister.lock().expect("nobody panicked");
        persister.disk_space = disk_space.clone();
    }
    fixture.disk.set_capacity(Some(fixture.disk.used_bytes()));
    let mut reported = 0;
    while !disk_space.is_short() {
        let next = fixture.batch();
        assert!(fixture.wal_handle.submit(next, false).is_none());
        fixture.run_jobs().expect("nothing fails");
        reported = fixture.batches;
        assert!(reported < 1000, "the disk should be full by now");
    }
    assert!(disk_space.log_is_waiting());
    let durable = fixture.persister.lock().expect("nobody panicked").wal.last().index;
    assert_eq!(durable, Index(reported - 1), "the last batch waits for space");
    for _ in 0..3 {
        let next = fixture.batch();
        assert!(fixture.wal_handle.submit(next, true).is_none(), "no write overtakes a held batch");
        fixture.run_jobs().expect("nothing fails");
    }
    let persister = Arc::clone(&fixture.persister);
    let last = || persister.lock().expect("nobody panicked").wal.last().index;
    assert_eq!(last(), durable);
    fixture.disk.set_capacity(None);
    let look = |fixture: &mut Fixture| {
        let mut persister = fixture.persister.lock().expect("nobody panicked");
        persister.take(Job::DiskSpaceShort).expect("nothing fails");
        persister.take_held().expect("nothing fails");
        persister.sync().expect("nothing fails")
    };
    assert_eq!(look(&mut fixture), Some(PersistSeq(fixture.batches)));
    assert_eq!(last(), Index(fixture.batches));
    assert!(!disk_space.log_is_waiting() && !disk_space.is_short());
}

#[test]
fn log_writer_keeps_running_when_a_received_snapshot_supersedes_a_local_one() {
    let mut fixture = Fixture::new();
    for _ in 0..4 {
        let next = fixture.batch();
        assert!(fixture.wal_handle.submit(next, false).is_none());
    }
    fixture.run_jobs().expect("the disk is sound");
    let mut persister = fixture.persister.lock().expect("nobody panicked");
    let config = persister.wal.base().config.clone();
    let snapshot = |persister: &Persister<SimDisk>, index| {
        let last = EntryId { index: Index(index), term: Term(1) };
        let meta = SnapshotMeta { last, config: config.clone() };
        persister
            .snapshots
            .create(&meta)
            .and_then(SnapshotWriter::finish)
            .expect("the disk has space");
        meta
    };
    let (own, received) = (snapshot(&persister, 4), snapshot(&persister, 8));
    let hard_state = HardState { term: Term(1), vote: None, commit: Index(8) };
    let install = Persist {
        seq: PersistSeq(5),
        hard_state,
        snapshot: Some(received.clone()),
        entries: Vec::new(),
        messages_after: Vec::new(),
    };
    persister.take(Job::Write(install)).expect("the disk is sound");
    persister.take(Job::Release(own.clone())).expect("the disk is sound");
    assert_eq!(persister.sync().expect("the disk is sound"), Some(PersistSeq(5)));
    assert_eq!(persister.release().expect("a superseded snapshot is no error"), Some(own));
    // A snapshot that completes later is removed too.
    let late = snapshot(&persister, 5);
    persister.take(Job::Release(late.clone())).expect("the disk is sound");
    assert_eq!(persister.release().expect("a superseded snapshot is no error"), Some(late));
    assert_eq!(persister.wal.base(), &received);
    let names = fixture.disk.names();
    assert_eq!(names.iter().filter(|name| name.starts_with("snapshot")).count(), 1, "{names:?}");
}
