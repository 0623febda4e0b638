//! Tests every parser of external input, with random bytes and with mutations of valid input
//! (flipped, cut, extended and spliced), which find most bugs. The seed is fixed, so a failure is
//! repeatable, and proptest shrinks it. `fuzz/` runs the same functions in a fuzzer.
//!
//! The process may use one gigabyte of address space. So the run fails if a parser allocates memory
//! for a length that the input does not contain.

mod targets;

use std::sync::LazyLock;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use prost::Message as _;
use raft_node::kv::{
    AuthRequest, Command, DeleteRangeRequest, Envelope, Identity, Principal, PutRequest, RequestOp,
    TxnRequest,
};
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::raft as wire;
use raft_node::raft::types::Entry;
use rustix::process::{Resource, Rlimit, setrlimit};

/// The number of inputs for each parser when the suite runs in full, rather than as a sample.
const CASES: u64 = 6000;
const ADDRESSES_BYTES_MAX: u64 = 1 << 30;

static LIMITED: LazyLock<()> = LazyLock::new(|| {
    let limit = Rlimit { current: Some(ADDRESSES_BYTES_MAX), maximum: None };
    setrlimit(Resource::As, limit).expect("a limit may always be lowered");
});

/// A mutation of the input.
#[derive(Clone, Debug)]
enum Change {
    Flip {
        at: usize,
        bit: u8,
    },
    Cut {
        at: usize,
        bytes: usize,
    },
    Insert {
        at: usize,
        bytes: Vec<u8>,
    },
    /// Copies a piece of the input to another position.
    Splice {
        from: usize,
        to: usize,
        bytes: usize,
    },
    /// Overwrites bytes with `0xff`, which sets an integer field to its maximum.
    Fill {
        at: usize,
        bytes: usize,
    },
}

fn change() -> impl Strategy<Value = Change> {
    let at = || any::<u16>().prop_map(usize::from);
    prop_oneof![
        4 => (at(), 0..8_u8).prop_map(|(at, bit)| Change::Flip { at, bit }),
        1 => (at(), 1..40_usize).prop_map(|(at, bytes)| Change::Cut { at, bytes }),
        1 => (at(), vec(any::<u8>(), 1..20)).prop_map(|(at, bytes)| Change::Insert { at, bytes }),
        1 => (at(), at(), 1..200_usize)
            .prop_map(|(from, to, bytes)| Change::Splice { from, to, bytes }),
        1 => (at(), prop_oneof![Just(1), Just(2), Just(4), Just(8)])
            .prop_map(|(at, bytes)| Change::Fill { at, bytes }),
    ]
}

/// Applies the mutations; their positions are taken modulo the length.
fn changed(valid: &[u8], changes: &[Change]) -> Vec<u8> {
    let mut bytes = valid.to_vec();
    for change in changes {
        let length = bytes.len();
        if length == 0 {
            break;
        }
        let span = |at: usize, count: usize| at % length..(at % length + count).min(length);
        match change {
            Change::Flip { at, bit } => bytes[at % length] ^= 1 << bit,
            Change::Cut { at, bytes: count } => drop(bytes.drain(span(*at, *count))),
            Change::Insert { at, bytes: more } => {
                let at = at % length;
                bytes.splice(at..at, more.iter().copied());
            }
            Change::Splice { from, to, bytes: count } => {
                let piece = bytes[span(*from, *count)].to_vec();
                let to = span(*to, piece.len());
                let count = to.len();
                bytes[to].copy_from_slice(&piece[..count]);
            }
            Change::Fill { at, bytes: count } => bytes[span(*at, *count)].fill(0xff),
        }
    }
    bytes
}

/// Calls `target` with each of the `valid` inputs, with mutations of them, and with random bytes.
fn fuzz(valid: &[Vec<u8>], target: impl Fn(&[u8])) {
    *LIMITED;
    for bytes in valid {
        target(bytes);
    }
    let cases = harness::sweep::size(CASES) as u32;
    let config = Config { cases, failure_persistence: None, ..Config::default() };
    let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &[7; 32]);
    let mut runner = TestRunner::new_with_rng(config, rng);
    let of_valid = (0..valid.len().max(1), vec(change(), 1..6))
        .prop_map(|(which, changes)| valid.get(which).map(|bytes| changed(bytes, &changes)));
    let any = vec(any::<u8>(), 0..300).prop_map(Some);
    let bytes = prop_oneof![3 => of_valid, 1 => any];
    let outcome = runner.run(&bytes, |bytes| {
        target(&bytes.unwrap_or_default());
        Ok(())
    });
    outcome.unwrap_or_else(|failure| panic!("{failure}"));
}

/// Asserts that the replayed entries are a prefix of the written ones.
fn assert_prefix(found: Option<Vec<Entry>>) {
    if let Some(found) = found {
        let written = &targets::ENTRIES;
        assert!(written.starts_with(&found), "{found:?} is not a prefix of {written:?}");
    }
}

fn content_of(name: &str) -> Vec<u8> {
    targets::DIRECTORY.content(name).expect("the file exists")
}

#[test]
fn damaged_wal_segment_never_yields_altered_entries() {
    let name = targets::last_segment();
    fuzz(&[content_of(&name)], |bytes| assert_prefix(targets::replayed(&name, bytes)));
}

#[test]
fn a_damaged_snapshot_file_is_refused() {
    let name = targets::snapshot_name();
    fuzz(&[content_of(&name)], |bytes| assert_prefix(targets::replayed(&name, bytes)));
}

#[test]
fn opening_a_data_directory_does_not_panic_on_arbitrary_file_contents() {
    let names = targets::DIRECTORY.names();
    let files = names.iter().enumerate().map(|(place, name)| {
        let mut bytes = vec![u8::try_from(place).expect("few files")];
        bytes.extend(content_of(name));
        bytes
    });
    fuzz(&files.collect::<Vec<_>>(), targets::directory);
}

#[test]
fn wal_replay_does_not_panic_on_arbitrary_records_with_valid_checksums() {
    // Use the bodies of the segment's record groups as the valid inputs.
    let content = content_of(&targets::last_segment());
    let starts: Vec<usize> =
        (0..content.len()).step_by(64).filter(|at| content[at + 4..at + 8] == *b"RWAL").collect();
    let bodies = starts.iter().map(|at| {
        let bytes = u32::from_le_bytes(content[at + 32..at + 36].try_into().expect("four bytes"));
        content[at + 64..at + 64 + bytes as usize].to_vec()
    });
    fuzz(&bodies.collect::<Vec<_>>(), targets::records);
}

#[test]
fn arbitrary_snapshot_content_causes_no_panic() {
    fuzz(&[targets::some_image()], targets::content);
}

fn some_txn() -> TxnRequest {
    let put = PutRequest { key: "b".into(), value: "x".into(), ..PutRequest::default() };
    let delete = DeleteRangeRequest { key: "c".into(), ..DeleteRangeRequest::default() };
    let inner = TxnRequest { success: vec![RequestOp::DeleteRange(delete)], ..Default::default() };
    let success = vec![RequestOp::Put(put), RequestOp::Txn(inner)];
    TxnRequest { success, ..TxnRequest::default() }
}

#[test]
fn arbitrary_committed_entry_causes_no_panic() {
    let put =
        PutRequest { key: "a".into(), value: "v".into(), prev_kv: true, ..Default::default() };
    let range_end = "c".into();
    let delete = DeleteRangeRequest { key: "a".into(), range_end, prev_kv: true };
    let commands = [Command::Put(put), Command::DeleteRange(delete), Command::Txn(some_txn())];
    let identity = Identity { user: "ann".into(), revision: 3 };
    let origins = [Principal::default(), Principal::Client(identity), Principal::Member];
    let envelopes = commands.into_iter().flat_map(|command| {
        origins.clone().map(|origin| Envelope { origin, command: command.clone() })
    });
    let user = |name: &str| AuthRequest::UserGet { name: name.to_owned() };
    let lookup = Envelope::from(Command::Auth(user("ann")));
    let envelopes: Vec<_> =
        envelopes.chain([lookup]).map(|envelope| envelope.encode().to_vec()).collect();
    fuzz(&envelopes, targets::command);
}

#[test]
fn arbitrary_peer_frame_causes_no_panic() {
    let id = Some(wire::EntryId { term: 3, index: 9 });
    let vote = wire::VoteRequest { term: 4, last: id, ..Default::default() };
    let entry = wire::Entry { term: 3, index: 10, ..Default::default() };
    let append = wire::Append { prev: id, entries: vec![entry], commit: 9 };
    let body = Some(wire::append_request::Body::Append(append));
    let append = wire::AppendRequest { term: 4, body, ..Default::default() };
    let rejected = wire::Rejected { prev: 9, hint: Some(wire::EntryId { term: 2, index: 5 }) };
    let body = Some(wire::append_reply::Body::Rejected(rejected));
    let reply = wire::AppendReply { term: 4, body, ..Default::default() };
    let kinds =
        [vote.encode_to_vec(), vec![], vec![], append.encode_to_vec(), reply.encode_to_vec()];
    let frames = kinds.into_iter().zip(0..).map(|(bytes, kind)| [vec![kind], bytes].concat());
    fuzz(&frames.collect::<Vec<_>>(), targets::frame);
}

#[test]
fn arbitrary_client_request_causes_no_panic() {
    let range = pb::RangeRequest {
        key: "a".into(),
        range_end: "z".into(),
        limit: 2,
        revision: 6,
        sort_order: 1,
        sort_target: 3,
        ..Default::default()
    };
    let put = pb::PutRequest { key: "a".into(), value: "v".into(), ..Default::default() };
    let delete = pb::DeleteRangeRequest { key: "a".into(), ..Default::default() };
    let op = |request| pb::RequestOp { request: Some(request) };
    let compare = pb::Compare {
        key: "a".into(),
        target: 3,
        target_union: Some(pb::compare::TargetUnion::Value("v".into())),
        ..Default::default()
    };
    let txn = pb::TxnRequest {
        compare: vec![compare],
        success: vec![op(pb::request_op::Request::RequestPut(put.clone()))],
        failure: vec![op(pb::request_op::Request::RequestRange(range.clone()))],
    };
    let kinds = [
        range.encode_to_vec(),
        put.encode_to_vec(),
        delete.encode_to_vec(),
        txn.encode_to_vec(),
        pb::CompactionRequest { revision: 5, physical: true }.encode_to_vec(),
    ];
    let requests = kinds.into_iter().zip(0..).map(|(bytes, kind)| [vec![kind], bytes].concat());
    fuzz(&requests.collect::<Vec<_>>(), targets::request);
}

#[test]
fn config_parser_does_not_panic_on_arbitrary_environment_variables() {
    let all = raft_node::config::VARIABLES;
    let lines = all.iter().map(|variable| format!("{}={}\n", variable.name, variable.default));
    let few = "RAFT_NODE_ID=2\nRAFT_PEERS=1=a:1,2=b:2\nRAFT_QUOTA_BYTES=2GiB\nRAFT_LOG=debug\n";
    let times = "RAFT_ELECTION_TIMEOUT_MIN_MS=150\nRAFT_ELECTION_TIMEOUT_MAX_MS=300\n";
    let environments = [lines.collect::<String>(), few.to_owned(), times.to_owned()];
    fuzz(&environments.map(String::into_bytes), targets::environment);
}

/// Reads the only `snap` or `wal` file of an etcd fixture. A WAL's zero padding is cut off.
fn etcd_file(directory: &str, kind: &str) -> Vec<u8> {
    let testdata = concat!(env!("CARGO_MANIFEST_DIR"), "/src/etcd/data_dir/testdata");
    let entries = std::fs::read_dir(format!("{testdata}/{directory}/member/{kind}"));
    let mut paths = entries.expect("a fixture").map(|entry| entry.expect("an entry").path());
    let path = paths.find(|path| path.extension().is_some_and(|ending| ending == kind));
    let mut bytes = path.map_or_default(|path| std::fs::read(path).expect("a fixture"));
    if kind == "wal" {
        let end = bytes.iter().rposition(|byte| *byte != 0).expect("it has records");
        bytes.truncate(end + 16);
    }
    bytes
}

#[test]
fn damaged_etcd_log_is_never_replayed_out_of_order() {
    let fixtures = [(".", 0), ("3.4/refused-learner", 0), ("3.5.16/promoted", 3)];
    let valid = fixtures.into_iter().chain([("3.5.16/voided", 25)]).map(|(directory, applied)| {
        targets::etcd_files(applied, &etcd_file(directory, "snap"), &etcd_file(directory, "wal"))
    });
    let valid: Vec<_> = valid.collect();
    assert!(
        valid.iter().all(|bytes| targets::etcd_log(bytes) > Some(0)),
        "each fixture must replay entries"
    );
    fuzz(&valid, |bytes| {
        targets::etcd_log(bytes);
    });
}

#[test]
fn tampered_certificate_is_refused() {
    let elaborate = include_bytes!("../fixtures/pki/files/elaborate.der").to_vec();
    let as_intermediate = [&targets::CHAINS[0][..], &elaborate].concat();
    let others = [elaborate, as_intermediate];
    fuzz(&[&targets::CHAINS[..], &others].concat(), targets::certificate);
}

#[test]
fn jwt_parser_does_not_panic_on_arbitrary_bytes() {
    let claims =
        r#"{"username":"ann","revision":7.0,"exp":9999999999,"nbf":1,"iat":1.5,"aud":["a"]}"#;
    fuzz(&[claims.into()], targets::token);
}

#[test]
fn tls_parsers_do_not_panic_on_arbitrary_files_or_handshake_bytes() {
    let ca = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/pki/files/ca.pem");
    let config = raft_node::net::tls::client_config(ca.as_ref(), None).expect("a CA");
    let client = rustls::ClientConnection::new(config, "node".try_into().expect("a name"));
    let mut hello = Vec::new();
    client.expect("a client").write_tls(&mut hello).expect("memory");
    assert!(raft_node::net::tls::bare::transcript(&hello).is_some(), "it has a server name");
    let files: [&[u8]; 6] = [
        include_bytes!("../fixtures/pki/files/ca.pem"),
        include_bytes!("../fixtures/pki/files/chain.crl"),
        include_bytes!("../fixtures/pki/files/cfssl-base64.crl"),
        include_bytes!("../fixtures/pki/files/plain-old.key"),
        include_bytes!("../fixtures/pki/files/rsa.pub"),
        &hello,
    ];
    fuzz(&files.map(<[u8]>::to_vec), targets::tls_input);
}

#[test]
fn archive_decoder_accepts_only_segments_that_survive_a_round_trip() {
    let link: &[u8] = b"\x0d\x0a\x06\x08\x07\x10\x02\x18\x05\x15abcd";
    let record: &[u8] = b"\x0d\x08\x02\x10\x06\x18\x09\x20\x01\x2a\x03put";
    let valid = [link, record, record].concat();
    assert!(targets::archive_segment(&valid));
    assert!(!targets::archive_segment(&valid[..valid.len() - 1]));
    assert!(!targets::archive_segment(&[link, &vec![0; 1 << 24]].concat()), "empty records");
    fuzz(&[valid], |bytes| _ = targets::archive_segment(bytes));
}
