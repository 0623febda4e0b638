//! The writes of the simulation, and the stores that hold them.

use std::collections::BTreeSet;

use bytes::Bytes;
use raft_node::backup::{Backup, Export};
use raft_node::kv::{
    Command, Envelope, LogPosition, Machine, Principal, PutRequest, RangeRequest, SnapshotCursor,
    SnapshotError,
};
use raft_node::node::replay::{self, Replayed};
use raft_node::node::workers::snapshot_stream::{self, Loader};
use raft_node::raft::{Configuration, Entry, Payload};
use raft_node::storage::testing::SimDisk;
use raft_node::storage::{self, Options};

pub const SOUND: &str = "the simulated disk has no fault";

/// The number of a write, which is also the key that it puts. Later writes have higher numbers.
pub type Write = u64;
pub type Writes = BTreeSet<Write>;

pub fn put(write: Write) -> Envelope {
    let put = PutRequest { key: write.to_string().into(), ..PutRequest::default() };
    Envelope { origin: Principal::Member, command: Command::Put(put) }
}

/// Applies `entry` if it is a write. Returns the write and its revision.
pub fn apply(machine: &mut Machine, entry: &Entry) -> Option<(Write, i64)> {
    let Payload::Command(proposal) = &entry.payload else { return None };
    let envelope = Envelope::decode(&proposal.data).expect("a command");
    let Command::Put(put) = &envelope.command else { return None };
    let write = std::str::from_utf8(&put.key).ok()?.parse().ok()?;
    let at = LogPosition { term: entry.id.term.0, index: entry.id.index.0 };
    Some((write, machine.apply(at, envelope).expect("a put")))
}

pub fn writes_in(machine: &Machine) -> Writes {
    let everything = Bytes::from_static(b"\0");
    let all =
        RangeRequest { key: everything.clone(), range_end: everything, ..RangeRequest::default() };
    let found = machine.store().range(&all).expect("the present revision").kvs;
    found.iter().filter_map(|kv| std::str::from_utf8(&kv.key).ok()?.parse().ok()).collect()
}

fn chunks(machine: &Machine) -> Vec<Bytes> {
    let mut cursor = SnapshotCursor::new(machine.store());
    std::iter::from_fn(|| {
        cursor.next_chunk(machine.store(), 64 << 10).expect("the store is unchanged")
    })
    .collect()
}

/// Serialises `machine` as a snapshot.
pub fn save(machine: &Machine) -> Bytes {
    frame(chunks(machine))
}

fn frame(chunks: Vec<Bytes>) -> Bytes {
    let framed = |chunk: Bytes| snapshot_stream::head(&chunk).into_iter().chain(chunk);
    chunks.into_iter().flat_map(framed).collect()
}

/// Creates a backup file, like `etcdctl snapshot save`. Each `number` gives a different hash.
pub fn backup(machine: &Machine, number: u64) -> Bytes {
    let mut export = Export::new(machine.store(), number, 1);
    std::iter::from_fn(|| export.step(machine.store(), 1000).expect("the store is unchanged"))
        .flatten()
        .collect()
}

/// Loads the store from a backup file.
pub fn restore(file: &[u8]) -> Machine {
    let mut chunks = Vec::new();
    let keep = |chunk| {
        chunks.push(chunk);
        Ok::<_, SnapshotError>(())
    };
    Backup::read(file).expect("a sound backup").write(keep).expect("a valid store");
    load(&frame(chunks), &[])
}

/// Loads the snapshot `content`, and applies the `later` writes.
pub fn load(content: &[u8], later: &[Write]) -> Machine {
    let mut loader = Loader::default();
    loader.take(content).expect("a snapshot");
    let mut machine = loader.finish(0).expect("a whole snapshot");
    for (write, index) in later.iter().zip(1..) {
        machine.apply(LogPosition { term: 1, index }, put(*write)).expect("a put");
    }
    machine
}

/// Reads a copy of a directory, and applies its whole log. `None` if it is unused or damaged.
pub fn inspect(disk: &SimDisk, options: Options) -> Option<Replayed<SimDisk>> {
    let disk = disk.fork();
    let owner = storage::identity(&disk).ok()??;
    let first = Configuration::default();
    let mut replayed = replay::replay(&disk, options, owner, &first, 1 << 30).ok()?;
    let applied = replayed.applied.index;
    for entry in replayed.restored.entries.iter().filter(|entry| entry.id.index > applied) {
        apply(&mut replayed.machine, entry);
    }
    Some(replayed)
}
