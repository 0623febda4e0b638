//! The measured workloads. Each prepares its state, which costs the same for any number of
//! operations, and then repeats one operation.

use bytes::Bytes;
use prost::Message as _;
use raft_node::kv::{Command, LogPosition, Machine, PutRequest, RangeRequest};
use raft_node::proto::raft as wire;
use raft_node::raft::{
    Body, Configuration, Entry, EntryId, HardState, Index, Message, NodeId, Payload, Proposal,
    RequestId, Term,
};
use raft_node::storage::{self, Identity, Options, RealDisk};
use raft_node::transport::bare::{Decoder, Frame, encode};

use crate::consensus::{Cluster, id};
use crate::requests;

/// A workload's name, and a function that runs its operation a given number of times.
pub type Workload = (&'static str, fn(u64));

/// All workloads.
pub const WORKLOADS: [Workload; 11] = [
    ("raft_write", raft_write),
    ("raft_read", raft_read),
    ("transport_append", transport_append),
    ("wal_append", wal_append),
    ("kv_put", kv_put),
    ("kv_get", |operations| kv_range(operations, 1)),
    ("kv_range_of_100", |operations| kv_range(operations, 100)),
    ("kv_page_of_a_list", kv_page),
    ("request_put", requests::put),
    ("request_get", requests::get),
    ("request_txn", requests::txn),
];

const KEYS: u64 = 1000;
const VALUE_BYTES: usize = 256;
/// The number of log entries that are written or sent in one batch.
const BATCH: u64 = 4;

fn proposal(sequence: u64) -> Proposal {
    let id = RequestId { origin: id(1), sequence };
    Proposal { id, data: Bytes::from(vec![7; VALUE_BYTES]) }
}

fn entries(after: u64) -> Vec<Entry> {
    let entry = |index| Entry {
        id: EntryId { index: Index(index), term: Term(1) },
        payload: Payload::Command(proposal(index)),
    };
    (after + 1..=after + BATCH).map(entry).collect()
}

/// Measures a write, from its proposal at the leader until all three members have applied it.
fn raft_write(operations: u64) {
    let mut cluster = Cluster::new();
    for sequence in 0..operations {
        cluster.nodes[0].propose(vec![proposal(sequence)]);
        cluster.settle();
    }
    assert!(cluster.applied >= operations * 3 && cluster.messages > 0);
}

/// Measures a `ReadIndex` request, until a quorum has confirmed it.
fn raft_read(operations: u64) {
    let mut cluster = Cluster::new();
    for sequence in 0..operations {
        cluster.nodes[0].read_index(RequestId { origin: id(1), sequence });
        cluster.settle();
    }
    assert_eq!(cluster.reads, operations);
}

/// Measures the encoding and decoding of a leader's append message.
fn transport_append(operations: u64) {
    const CLUSTER: u64 = 1;
    let decoder = Decoder { cluster: CLUSTER, me: id(2), peer: id(1) };
    for number in 1..=operations {
        let body = Body::Append {
            prev: EntryId { index: Index(number), term: Term(1) },
            entries: entries(number),
            commit: Index(number),
        };
        let message = Message { from: id(1), to: id(2), term: Term(1), body };
        let Frame::Append(frame) = encode(CLUSTER, message) else {
            panic!("expected an append frame")
        };
        let bytes = Bytes::from(frame.encode_to_vec());
        let frame = wire::AppendRequest::decode(bytes).expect("just encoded");
        decoder.append_request(frame).expect("just encoded");
    }
}

/// Measures appending a batch to the log and syncing it. The kernel's instructions are not counted.
fn wal_append(operations: u64) {
    let folder = tempfile::tempdir().expect("a folder");
    let disk = RealDisk::open(folder.path()).expect("a disk");
    let identity = Identity { cluster_id: 1, node_id: id(1) };
    let first = Configuration::of_voters([id(1)]);
    let opening = storage::open(&disk, Options::default(), identity, &first).expect("it opens");
    let mut wal = opening.replay(|_| Ok::<(), storage::Error>(())).expect("it is empty").wal;
    for number in 0..operations {
        let hard_state =
            HardState { term: Term(1), vote: NodeId::new(1), commit: Index(number * BATCH) };
        wal.append(hard_state, None, &entries(number * BATCH)).expect("the disk write succeeds");
        wal.sync().expect("the disk write succeeds");
    }
}

fn key(number: u64) -> Bytes {
    Bytes::from(format!("key-{:08}", number % KEYS))
}

/// The command that puts the key `number`.
pub fn put(number: u64) -> Command {
    let value = Bytes::from(vec![7; VALUE_BYTES]);
    Command::Put(PutRequest { key: key(number), value, ..PutRequest::default() })
}

/// A store with all keys.
pub fn filled() -> Machine {
    let mut machine = Machine::new();
    for number in 0..KEYS {
        let at = LogPosition { term: 1, index: number + 1 };
        machine.apply(at, put(number)).expect("it is valid");
    }
    machine
}

/// Measures encoding, decoding and applying a put.
fn kv_put(operations: u64) {
    let mut machine = filled();
    for number in 0..operations {
        let command = Command::decode(&put(number).encode()).expect("just encoded");
        let at = LogPosition { term: 1, index: KEYS + number + 1 };
        machine.apply(at, command).expect("it is valid");
    }
}

fn kv_range(operations: u64, keys: usize) {
    let machine = filled();
    for number in 0..operations {
        let range_end = if keys > 1 { Bytes::from_static(b"\0") } else { Bytes::new() };
        let key = if keys > 1 { key(0) } else { key(number) };
        let limit = keys.cast_signed() as i64;
        let request = RangeRequest { key, range_end, limit, ..RangeRequest::default() };
        let found = machine.store().range(&request).expect("the revision exists");
        assert_eq!(found.kvs.len(), keys);
    }
}

/// Measures reading one page of a list at an old revision, with newer keys all over the range.
fn kv_page(operations: u64) {
    const LISTED: u64 = 30_000;
    const PAGE: u64 = 20;
    let key = |number: u64, suffix| Bytes::from(format!("/registry/pods/pod-{number:08}{suffix}"));
    let listed = (0..LISTED).map(|number| key(number, ""));
    let created = (0..LISTED).step_by(50).map(|number| key(number, "+"));
    let mut machine = Machine::new();
    for (key, index) in listed.chain(created).zip(1..) {
        let put = Command::Put(PutRequest { key, ..PutRequest::default() });
        machine.apply(LogPosition { term: 1, index }, put).expect("it is valid");
    }
    for first in (0..operations).map(|page| page * PAGE) {
        let request = RangeRequest {
            key: key(first, ""),
            range_end: Bytes::from_static(b"/registry/pods0"),
            limit: PAGE.cast_signed(),
            revision: LISTED.cast_signed() + 1,
            ..RangeRequest::default()
        };
        let page = machine.store().range(&request).expect("the revision exists");
        assert_eq!(page.count, (LISTED - first).cast_signed());
    }
}
