//! One function for each parser of bytes from outside. It accepts any bytes, and fails if the
//! parser panics, accepts what the encoder would not write, or trusts a length that the input does
//! not contain.
//!
//! `cargo test --test parsers` calls these functions with modified valid bytes, and `fuzz/` with
//! the input of a coverage-guided search. So nothing here may need a test harness.

#![allow(dead_code, reason = "each fuzzer uses only one function")]

use std::sync::LazyLock;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use prost::Message as _;
use raft_node::api::bare as api;
use raft_node::archive::Segment;
use raft_node::config::Config;
use raft_node::etcd::bare as etcd;
use raft_node::handlers::{JwtOptions, Tokens};
use raft_node::kv::{
    Command, CompactionRequest, Envelope, LogPosition, Machine, RangeRequest, Response,
    SnapshotCursor, SnapshotLoader, Store,
};
use raft_node::net::tls::bare as tls;
use raft_node::node::workers::snapshot_stream;
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::raft as wire;
use raft_node::raft::types::{
    Configuration, Entry, EntryId, HardState, Index, NodeId, Payload, Proposal, RequestId,
    SnapshotMeta, Term,
};
use raft_node::storage::disk::{Access, Disk, DiskFile};
use raft_node::storage::testing::SimDisk;
use raft_node::storage::{self, DataDir, Error, Identity, Options, Record};
use raft_node::transport::bare::{self as transport, Call, Decoder, Frame};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

const CLUSTER: u64 = 0xc1;
const OPTIONS: Options = Options {
    segment_bytes: 4096,
    urgent_segment_bytes: 4096,
    recycled_max: 1,
    large_sync_bytes: 512,
};

/// A sample data directory with a snapshot and some log entries.
pub static DIRECTORY: LazyLock<SimDisk> = LazyLock::new(make_directory);

/// The entries in the log of [`DIRECTORY`].
pub static ENTRIES: LazyLock<Vec<Entry>> =
    LazyLock::new(|| reopen(&DIRECTORY.fork()).expect("the sample directory is valid").1);

fn node(id: u64) -> NodeId {
    NodeId::new(id).expect("above 0")
}

fn members() -> Configuration {
    Configuration::of_voters([node(1), node(2), node(3)])
}

fn make_directory() -> SimDisk {
    let disk = SimDisk::new(1);
    let (mut dir, _) = reopen(&disk).expect("a new directory");
    let mut hard_state = HardState { term: Term(2), ..HardState::default() };
    for index in 1..=12 {
        let data = Bytes::from(vec![index as u8 ^ 0x5a; 40 * index as usize]);
        let id = RequestId { origin: node(2), sequence: index };
        let payload = match index {
            1 => Payload::Noop,
            2 => Payload::Config(Box::new(members())),
            _ => Payload::Command(Proposal { id, data }),
        };
        let entry = Entry { id: EntryId { index: Index(index), term: Term(2) }, payload };
        hard_state.commit = Index(index - 1);
        dir.wal.append(hard_state, None, &[entry]).expect("a healthy disk");
        dir.wal.sync().expect("a healthy disk");
        if index == 8 {
            let last = EntryId { index: Index(6), term: Term(2) };
            let meta = SnapshotMeta { last, config: members() };
            let mut writer = dir.snapshots.create(&meta).expect("a healthy disk");
            writer.write(&[7; 3000]).expect("a healthy disk");
            let info = writer.finish().expect("a healthy disk");
            dir.wal.release(&meta).expect("a healthy disk");
            dir.snapshots.adopt(info).expect("a healthy disk");
        }
    }
    dir.wal.write_durability_marker().expect("a healthy disk");
    drop(dir);
    disk.kill();
    disk
}

/// Opens the directory and reads all that it holds.
fn reopen(disk: &SimDisk) -> Result<(DataDir<SimDisk>, Vec<Entry>), Error> {
    let identity = Identity { cluster_id: CLUSTER, node_id: node(1) };
    let opening = storage::open(&disk.for_process(), OPTIONS, identity, &members())?;
    if let Some(mut snapshot) = opening.read_snapshot()? {
        while snapshot.next_chunk()?.is_some() {}
    }
    let mut entries: Vec<Entry> = Vec::new();
    let dir = opening.replay(|record| {
        match record {
            Record::Entry(entry) => {
                entries.retain(|held| held.id.index < entry.id.index);
                entries.push(entry);
            }
            Record::HardState(_) => {}
            Record::Restart => entries.clear(),
        }
        Ok::<(), Error>(())
    })?;
    Ok((dir, entries))
}

/// Replays a directory in which one file was replaced, and returns its entries.
pub fn replayed(name: &str, content: &[u8]) -> Option<Vec<Entry>> {
    let disk = DIRECTORY.fork();
    if disk.content(name).is_some() {
        disk.remove(name).expect("the file exists");
    }
    let file = disk.open(name, Access::Create).expect("the name is free");
    file.write_at(content, 0).expect("a healthy disk");
    drop(file);
    let (mut dir, entries) = reopen(&disk).ok()?;
    // A log that opened successfully must also accept a new entry, and open again afterwards.
    let hard_state = dir.wal.hard_state();
    let index = dir.wal.last().index.next();
    let term = hard_state.term.max(dir.wal.last().term);
    // Skip the append if the index is huge. The storage does not bound the indexes in its log, so
    // arbitrary input can produce such an index.
    if index.0 < u64::MAX / 2 {
        let entry = Entry { id: EntryId { index, term }, payload: Payload::Noop };
        let same_term = term == hard_state.term;
        let hard_state =
            HardState { term, vote: hard_state.vote.filter(|_| same_term), ..hard_state };
        dir.wal.append(hard_state, None, std::slice::from_ref(&entry)).expect("a healthy disk");
        dir.wal.sync().expect("a healthy disk");
        drop(dir);
        disk.kill();
        let (_, again) = reopen(&disk).expect("an accepted log opens again");
        assert_eq!(again.split_last(), Some((&entry, entries.as_slice())));
    }
    Some(entries)
}

/// The name of the last segment of the log.
pub fn last_segment() -> String {
    let names = DIRECTORY.names().into_iter().filter(|name| name.starts_with("wal-"));
    names.max().expect("there is a log")
}

/// Uses arbitrary bytes as the last segment.
pub fn wal(bytes: &[u8]) {
    replayed(&last_segment(), bytes);
}

/// Appends a group with valid checksums and arbitrary record bytes to the last segment.
pub fn records(bytes: &[u8]) {
    let name = last_segment();
    let mut content = DIRECTORY.content(&name).expect("the file exists");
    let is_group = |at: &usize| &content[at + 4..at + 8] == b"RWAL";
    let last = (0..content.len()).step_by(64).rfind(is_group).expect("the segment has a group");
    let body_bytes =
        u32::from_le_bytes(content[last + 32..last + 36].try_into().expect("four bytes"));
    let end = last + 64 + (body_bytes as usize).next_multiple_of(64);
    let mut group = content[last..last + 64].to_vec();
    let link: [u8; 4] = group[..4].try_into().expect("four bytes");
    let mut body = bytes.to_vec();
    body.resize(body.len().next_multiple_of(64), 0);
    assert!(end + 64 + 1024 <= content.len(), "there is room for a group");
    if end + 64 + body.len() > content.len() {
        return;
    }
    group[12..16].copy_from_slice(&[0; 4]);
    group[24..32].copy_from_slice(&(end as u64).to_le_bytes());
    group[32..36].copy_from_slice(&(bytes.len() as u32).to_le_bytes());
    group[36..40].copy_from_slice(&crc32c::crc32c(&body).to_le_bytes());
    group[40..44].copy_from_slice(&link);
    let crc = crc32c::crc32c(&group[4..]);
    group[..4].copy_from_slice(&crc.to_le_bytes());
    content[end..end + 64].copy_from_slice(&group);
    content[end + 64..end + 64 + body.len()].copy_from_slice(&body);
    replayed(&name, &content);
}

/// Uses arbitrary bytes as one file of the directory, which the first byte selects.
pub fn directory(bytes: &[u8]) {
    let Some((choice, content)) = bytes.split_first() else { return };
    let mut names = DIRECTORY.names();
    names.push("wal-0000000099".to_owned());
    names.push("snapshot-00000000000000000099-0000000009".to_owned());
    let name = names[usize::from(*choice) % names.len()].clone();
    if name != "lock" {
        replayed(&name, content);
    }
}

/// The file name of the current snapshot in [`DIRECTORY`].
pub fn snapshot_name() -> String {
    let names = DIRECTORY.names().into_iter();
    names.filter(|name| name.starts_with("snapshot-")).max().expect("there is a snapshot")
}

/// Uses arbitrary bytes as the snapshot file.
pub fn snapshot(bytes: &[u8]) {
    replayed(&snapshot_name(), bytes);
}

/// A sample store.
fn some_machine() -> Machine {
    let mut machine = Machine::new();
    for index in 1..=9_u64 {
        let key = Bytes::from(vec![b'a' + (index % 4) as u8]);
        let value = Bytes::from(vec![index as u8; index as usize]);
        let put = raft_node::kv::PutRequest { key, value, ..Default::default() };
        machine.apply(at(index), Command::Put(put)).expect("a plain put");
    }
    let compaction = Command::Compact(CompactionRequest { revision: 4 });
    machine.apply(at(10), compaction).expect("a plain compaction");
    machine
}

/// The log position of `index` in term 1.
fn at(index: u64) -> LogPosition {
    LogPosition { term: 1, index }
}

/// The snapshot content of the sample store.
pub fn some_image() -> Vec<u8> {
    image_of(some_machine().store())
}

fn image_of(store: &Store) -> Vec<u8> {
    let mut cursor = SnapshotCursor::new(store);
    let mut content = Vec::new();
    while let Some(chunk) = cursor.next_chunk(store, 64).expect("nobody replaces the store") {
        content.extend_from_slice(&snapshot_stream::head(&chunk));
        content.extend_from_slice(&chunk);
    }
    content
}

/// Uses arbitrary bytes as the content of a snapshot from a file or another member.
pub fn content(bytes: &[u8]) {
    let mut loader = snapshot_stream::Loader::default();
    if bytes.chunks(7).any(|piece| loader.take(piece).is_err()) {
        return;
    }
    let Ok(machine) = loader.finish(7) else { return };
    let store = machine.store();
    let everything = RangeRequest {
        key: Bytes::from_static(b"\0"),
        range_end: Bytes::from_static(b"\0"),
        ..RangeRequest::default()
    };
    let all = store.range(&everything).expect("the current revision is readable");
    let written = image_of(store);
    let mut again = snapshot_stream::Loader::default();
    again.take(&written).expect("a written snapshot loads");
    let again = again.finish(7).expect("a written snapshot is complete");
    assert_eq!(again.store().hash(0), store.hash(0), "the round trip changed the data");
    assert_eq!(again.store().range(&everything), Ok(all));
    let _ = SnapshotLoader::new().chunk(&Bytes::copy_from_slice(bytes));
    let _ = apply_to(machine, 8, Command::Compact(CompactionRequest { revision: i64::MAX }));
}

/// Uses arbitrary bytes as a committed entry.
pub fn command(bytes: &[u8]) {
    let bytes = Bytes::copy_from_slice(bytes);
    let Ok(command) = Envelope::decode(&bytes) else { return };
    assert_eq!(command.encode(), bytes, "a command must have exactly one encoding");
    let _ = command.command.cost_bytes();
    let first = apply_to(some_machine(), 11, command.clone());
    let second = apply_to(some_machine(), 11, command);
    assert_eq!(first, second, "applying a command must be deterministic");
}

/// Applies a command, and returns its result and the store's hash. Asserts that neither a refused
/// command nor physical compaction changes the hash.
fn apply_to(
    mut machine: Machine,
    index: u64,
    command: impl Into<Envelope>,
) -> (Result<Response, raft_node::kv::Error>, u32) {
    let before = machine.store().hash(0).expect("a hash");
    let answer = machine.apply_and_answer(at(index), command);
    let result = answer.map(|answer| answer.read(machine.store()).expect("the same store"));
    let after = machine.store().hash(0).expect("a hash");
    assert!(result.is_ok() || before == after, "a refusal leaves no effect");
    machine.compact_step(usize::MAX);
    assert_eq!(
        machine.store().hash(0).expect("a hash"),
        after,
        "physical compaction changed the hash"
    );
    (result, after.hash)
}

/// Uses arbitrary bytes as a peer's frame; the first byte selects its kind. The frame's route is
/// replaced by a valid one, because a wrong route is refused before anything else is parsed.
pub fn frame(bytes: &[u8]) {
    let Some((kind, bytes)) = bytes.split_first() else { return };
    let decoder = Decoder { cluster: CLUSTER, me: node(1), peer: node(2) };
    let route = Some(transport::route(CLUSTER, node(2), node(1)));
    let message = match kind % 9 {
        0 => wire::VoteRequest::decode(bytes)
            .ok()
            .and_then(|frame| decoder.vote_request(&wire::VoteRequest { route, ..frame }).ok()),
        1 => wire::VoteReply::decode(bytes)
            .ok()
            .and_then(|frame| decoder.vote_reply(&wire::VoteReply { route, ..frame }).ok()),
        2 => wire::TimeoutNowRequest::decode(bytes).ok().and_then(|frame| {
            decoder.timeout_now(&wire::TimeoutNowRequest { route, ..frame }).ok()
        }),
        3 => wire::AppendRequest::decode(bytes)
            .ok()
            .and_then(|frame| decoder.append_request(wire::AppendRequest { route, ..frame }).ok()),
        4 => wire::AppendReply::decode(bytes)
            .ok()
            .and_then(|frame| decoder.append_reply(&wire::AppendReply { route, ..frame }).ok()),
        5 => wire::ForwardRequest::decode(bytes).ok().and_then(|frame| {
            decoder.forward_request(wire::ForwardRequest { route, ..frame }).ok()
        }),
        6 => wire::ForwardReply::decode(bytes)
            .ok()
            .and_then(|frame| decoder.forward_reply(wire::ForwardReply { route, ..frame }).ok()),
        7 => wire::SnapshotHeader::decode(bytes).ok().and_then(|header| {
            let (term, meta) = transport::snapshot(&header).ok()?;
            let again = transport::snapshot_header(term, &meta);
            assert_eq!(
                transport::snapshot(&again),
                Ok((term, meta)),
                "the round trip changed the data"
            );
            None
        }),
        // Leave the frame's cluster, sender and receiver ids as they are, so that their validation
        // is tested too.
        _ => wire::AppendRequest::decode(bytes)
            .ok()
            .and_then(|frame| decoder.append_request(frame).ok()),
    };
    let Some(message) = message else { return };
    let again = match transport::encode(CLUSTER, message.clone()) {
        Frame::Call(Call::Vote(frame)) => decoder.vote_request(&frame),
        Frame::Call(Call::TimeoutNow(frame)) => decoder.timeout_now(&frame),
        Frame::VoteReply(frame) => decoder.vote_reply(&frame),
        Frame::Append(frame) | Frame::Heartbeat(frame) => decoder.append_request(frame),
        Frame::AppendReply(frame) | Frame::HeartbeatReply(frame) => decoder.append_reply(&frame),
        Frame::Forward(frame) => decoder.forward_request(frame),
        Frame::ForwardReply(frame) => decoder.forward_reply(frame),
        Frame::Snapshot(_) => return,
    };
    assert_eq!(again, Ok(message), "an accepted message must survive a round trip");
}

/// Uses arbitrary bytes as a client request; the first byte selects its kind.
pub fn request(bytes: &[u8]) {
    let Some((kind, bytes)) = bytes.split_first() else { return };
    let command = match kind % 5 {
        0 => {
            let range = pb::RangeRequest::decode(bytes).ok();
            if let Some(range) = range.and_then(|range| api::range(range).ok()) {
                let _ = some_machine().store().range(&range);
            }
            None
        }
        1 => {
            pb::PutRequest::decode(bytes).ok().and_then(|put| api::put(put).ok()).map(Command::Put)
        }
        2 => pb::DeleteRangeRequest::decode(bytes)
            .ok()
            .and_then(|delete| api::delete_range(delete).ok())
            .map(Command::DeleteRange),
        3 => {
            pb::TxnRequest::decode(bytes).ok().and_then(|txn| api::txn(txn).ok()).map(Command::Txn)
        }
        _ => pb::CompactionRequest::decode(bytes)
            .ok()
            .map(|request| CompactionRequest { revision: request.revision })
            .map(Command::Compact),
    };
    let Some(command) = command else { return };
    if let Command::Txn(txn) = &command
        && txn.is_read_only()
    {
        let _ = some_machine().store().read_txn(txn);
    }
    let decoded = Command::decode(&command.encode());
    assert_eq!(decoded.as_ref(), Ok(&command), "an accepted command must survive a round trip");
    let _ = apply_to(some_machine(), 11, command);
}

/// Uses arbitrary `NAME=value` lines as the environment.
pub fn environment(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let pairs = text.lines().filter_map(|line| line.split_once('='));
    match Config::from_pairs(pairs) {
        Ok(config) => {
            assert_ne!(config.cluster_id(), 0, "0 stands for no cluster");
            assert!(config.election_timeout_min_ms <= config.election_timeout_max_ms);
            let _ = config.client_loopback();
        }
        Err(faults) => {
            assert!(faults.iter().count() > 0, "a refusal has a reason");
            assert!(!faults.to_string().is_empty());
        }
    }
}

/// The input of [`etcd_log`]: the index that the database has applied, a `.snap` file, a segment.
pub fn etcd_files(applied: u8, snapshot: &[u8], segment: &[u8]) -> Vec<u8> {
    let length = u16::try_from(snapshot.len()).expect("a small snapshot");
    [&[applied][..], &length.to_le_bytes(), snapshot, segment].concat()
}

/// Uses arbitrary bytes as [files of etcd](etcd_files), with and without their checksums. Returns
/// the number of replayed entries, or none for a refusal.
pub fn etcd_log(bytes: &[u8]) -> Option<usize> {
    let ([applied, length @ ..], files) = bytes.split_first_chunk::<3>()?;
    let (snapshot, segment) = files.split_at_checked(u16::from_le_bytes(*length).into())?;
    etcd::checked_records(segment);
    let applied = u64::from(*applied);
    let (replayed, machine) = etcd::import(segment, snapshot, applied, |txn| api::txn(txn).ok())?;
    let expected = (applied + 1..).take(replayed.len());
    assert!(expected.eq(replayed.iter().copied()), "each entry after {applied} once: {replayed:?}");
    let mut loader = snapshot_stream::Loader::default();
    loader.take(&image_of(machine.store())).expect("the imported store's snapshot loads");
    let again = loader.finish(1).expect("the imported store's snapshot is complete");
    assert_eq!(again.store().hash(0), machine.store().hash(0), "the round trip changed the data");
    Some(replayed.len())
}

/// A time at which the files of `tests/fixtures/pki` are valid: the year 2064.
const PKI_NOW_S: u64 = 3_000_000_000;
const CA: &[u8] = include_bytes!("../fixtures/pki/files/ca.pem");

/// Valid certificate chains in DER, issued by [`CA`]: three certificates of unusual forms that need
/// special handling, and one with its intermediate.
pub static CHAINS: LazyLock<[Vec<u8>; 4]> = LazyLock::new(|| {
    [
        include_str!("../fixtures/pki/files/version-1.pem"),
        include_str!("../fixtures/pki/files/leaf-ca.pem"),
        include_str!("../fixtures/pki/files/policy.pem"),
        include_str!("../fixtures/pki/files/of-middle.pem"),
    ]
    .map(|pem| {
        let chain = CertificateDer::pem_slice_iter(pem.as_bytes());
        chain.flat_map(|der| der.expect("PEM").to_vec()).collect()
    })
});

/// Uses arbitrary bytes as a client's certificate chain. Asserts that they are refused unless they
/// contain the unmodified signed part of a certificate in [`CHAINS`].
pub fn certificate(bytes: &[u8]) {
    let is_accepted = tls::accepts(CA, None, bytes, PKI_NOW_S).is_ok();
    assert!(is_accepted || !CHAINS.iter().any(|chain| chain == bytes), "a valid chain is refused");
    let has_signed_part = |chain: &Vec<u8>| {
        // Compare only the signed part, which follows a 4-byte header. The signature may differ,
        // because each ECDSA signature has a second valid form.
        let length = match chain[5] {
            0x81 => 3 + usize::from(chain[6]),
            _ => 4 + usize::from(u16::from_be_bytes([chain[6], chain[7]])),
        };
        bytes.windows(length).any(|window| *window == chain[4..4 + length])
    };
    assert!(!is_accepted || CHAINS.iter().any(has_signed_part), "a forgery is accepted");
}

/// Uses arbitrary bytes as a CRL file, a CA file, a key file, and the first record of a connection.
pub fn tls_input(bytes: &[u8]) {
    let _ = tls::accepts(CA, Some(bytes), &CHAINS[0], PKI_NOW_S);
    let _ = tls::accepts(bytes, None, &CHAINS[0], PKI_NOW_S);
    tls::keys(bytes);
    // Skip input with 0xffd7, the extension type under which the server hides the server name. A
    // client that sends this type only breaks its own handshake.
    if !bytes.windows(2).any(|window| window == [0xff, 0xd7]) {
        assert!(tls::transcript(bytes).is_none_or(|transcript| transcript == bytes[5..]));
    }
}

/// Checks that arbitrary bytes are refused as a JSON Web Token. Also feeds them to the parser as
/// the claims of a correctly signed token.
pub fn token(bytes: &[u8]) {
    static TOKENS: LazyLock<[Tokens; 2]> = LazyLock::new(|| {
        [("HS256", CA), ("ES256", include_bytes!("../fixtures/pki/files/plain-old.key"))].map(
            |(method, key)| {
                let (method, private_key) = (method.to_owned(), Some(key.to_vec()));
                Tokens::jwt(&JwtOptions { method, private_key, ..JwtOptions::default() })
                    .expect("a key")
            },
        )
    });
    let signed = [br#"{"alg":"HS256"}"#, bytes].map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");
    let forged = format!("{signed}.{}", URL_SAFE_NO_PAD.encode(&bytes[..bytes.len().min(64)]));
    for tokens in &*TOKENS {
        assert_eq!(tokens.user_in(&String::from_utf8_lossy(bytes)), None);
        assert_eq!(tokens.user_in(&forged), None);
    }
    let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, CA);
    let signature = URL_SAFE_NO_PAD.encode(ring::hmac::sign(&key, signed.as_bytes()));
    TOKENS[0].user_in(&format!("{signed}.{signature}"));
}

/// Uses arbitrary bytes as a segment of the archive. Returns whether they were accepted.
pub fn archive_segment(bytes: &[u8]) -> bool {
    let Some(segment) = Segment::decode(Bytes::copy_from_slice(bytes)) else { return false };
    let again = Segment::decode(segment.encode().into()).expect("an encoded segment decodes");
    assert_eq!((again.end(), &again), (segment.end(), &segment));
    true
}
