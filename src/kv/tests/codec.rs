//! Tests of encoding and decoding commands.

use std::ops::RangeInclusive;

use proptest::prelude::*;

use super::*;
use crate::kv::{
    Alarm, AlarmAction, AlarmKind, AlarmRequest, DecodeError, Envelope, Identity, LeaseCheckpoint,
    LeaseCheckpointRequest, LeaseGrantRequest, LeaseId, LeaseRevokeRequest, Principal,
    SnapshotLoader, TXN_DEPTH_MAX,
};

fn decode(bytes: &[u8]) -> Result<Command, DecodeError> {
    Command::decode(&Bytes::copy_from_slice(bytes))
}

#[test]
fn command_encoding_matches_the_recorded_bytes() {
    // These bytes may change only with a new format version, because later releases read old logs.
    let put = PutRequest { lease: -1, prev_kv: true, ..put("k", "vw") };
    assert_eq!(&Command::Put(put).encode()[..], b"\x01\x01\x01\x01k\x02vw\x01");
    let delete = Command::DeleteRange(delete("a", "\0"));
    assert_eq!(&delete.encode()[..], b"\x01\x02\x00\x01a\x01\x00");
    let compact = Command::Compact(CompactionRequest { revision: 300 });
    assert_eq!(&compact.encode()[..], b"\x01\x04\xd8\x04");
    let grant = Command::LeaseGrant(LeaseGrantRequest { id: LeaseId(-1), ttl_s: 2 });
    assert_eq!(&grant.encode()[..], b"\x01\x05\x01\x04");
    let revoke = |expired_in| LeaseRevokeRequest { id: LeaseId(1), expired_in };
    assert_eq!(&Command::LeaseRevoke(revoke(None)).encode()[..], b"\x01\x06\x00\x02");
    assert_eq!(&Command::LeaseRevoke(revoke(Some(3))).encode()[..], b"\x01\x06\x01\x02\x03");
    let leases = vec![LeaseCheckpoint { id: LeaseId(1), remaining_s: 3 }];
    let checkpoint = Command::LeaseCheckpoint(LeaseCheckpointRequest { term: 9, leases });
    assert_eq!(&checkpoint.encode()[..], b"\x01\x07\x09\x01\x02\x06");
    let alarm = Alarm { member: 300, kind: AlarmKind::Corrupt };
    let clear = AlarmRequest { action: AlarmAction::Clear, alarm, automatic: true };
    assert_eq!(&Command::Alarm(clear).encode()[..], b"\x01\x0a\x03\x02\xac\x02");
    let txn = Command::Txn(TxnRequest {
        compare: vec![compare("k", CompareResult::Greater, CompareTarget::Value(bytes("v")))],
        success: vec![RequestOp::Range(RangeRequest { keys_only: true, limit: 3, ..get("k") })],
        failure: vec![],
    });
    let expected =
        b"\x01\x03\x01\x01\x03\x01v\x01k\x00\x01\x00\x01\x00\x00\x01k\x00\x06\0\0\0\0\0\0";
    assert_eq!(&txn.encode()[..], expected);
}

#[test]
fn command_decoder_does_not_copy_values_out_of_the_input_buffer() {
    let encoded = Command::Put(put("key", "a value")).encode();
    let Ok(Command::Put(request)) = Command::decode(&encoded) else { panic!() };
    let within = encoded.as_ptr_range();
    assert!(within.contains(&request.value.as_ptr()) && within.contains(&request.key.as_ptr()));
}

#[test]
fn encoding_a_command_with_a_large_value_wastes_little_buffer_capacity() {
    let large = || put("key", &"v".repeat(100_000));
    let txn = TxnRequest {
        compare: vec![compare("key", CompareResult::Equal, CompareTarget::Version(1))],
        success: vec![RequestOp::Put(large())],
        failure: vec![RequestOp::Range(get("key"))],
    };
    let identity = Identity { user: "a user with a rather long name".into(), revision: 7 };
    for command in [Command::Put(large()), Command::Txn(txn)] {
        let envelope = Envelope { origin: Principal::Client(identity.clone()), command };
        let buffer = envelope.encode().try_into_mut().expect("the buffer is not shared");
        assert!(buffer.capacity() < buffer.len() * 5 / 4);
    }
}

#[test]
fn command_decoder_rejects_an_unknown_format_version_or_command_kind() {
    assert_eq!(decode(&[4, 1]), Err(DecodeError::Version(4)));
    assert_eq!(decode(&[0]), Err(DecodeError::Version(0)));
    for kind in [0, 8, 255] {
        assert_eq!(decode(&[1, kind]), Err(DecodeError::Kind { what: "command", kind }));
    }
}

/// The byte values that the decoder accepts after the prefix `start`. That next byte is a version,
/// a kind or a set of flags.
fn understood(start: &[u8]) -> Vec<u8> {
    let is_understood = |next: &u8| {
        let command = Bytes::from([start, &[*next]].concat());
        match Envelope::decode(&command) {
            Err(DecodeError::Version(_) | DecodeError::Kind { .. }) => false,
            Err(DecodeError::Malformed(what)) => what != "flags",
            Ok(_) | Err(_) => true,
        }
    };
    (0..=u8::MAX).filter(is_understood).collect()
}

/// Members of the previous release halt at any command that is not listed here. A new command must
/// not be written until all members understand it: see docs/adr/0024-the-version-of-a-cluster.md.
#[test]
fn command_decoder_accepts_only_the_command_kinds_and_flags_already_released() {
    let kinds: Vec<u8> = (1..=7).chain(10..=13).chain(20..=37).collect();
    assert_eq!(understood(b"\x01"), kinds);
    let parts: [(&str, &[u8], RangeInclusive<u8>); 13] = [
        ("version", b"", 1..=3),
        ("flags of a put", b"\x01\x01", 0..=7),
        ("flags of a deletion", b"\x01\x02", 0..=1),
        ("comparison", b"\x01\x03\x01", 0..=3),
        ("comparison target", b"\x01\x03\x01\x00", 0..=4),
        ("operation", b"\x01\x03\x00\x01", 0..=3),
        ("flags of a range", b"\x01\x03\x00\x01\x00", 0..=3),
        ("sort order", b"\x01\x03\x00\x01\x00\x00", 0..=2),
        ("sort target", b"\x01\x03\x00\x01\x00\x00\x00", 0..=4),
        ("flags of a revocation", b"\x01\x06", 0..=1),
        ("flags of an alarm", b"\x01\x0a", 0..=3),
        ("alarm", b"\x01\x0a\x00", 1..=2),
        ("permission", b"\x01\x24\x01r\x01k\x00", 0..=2),
    ];
    for (what, start, known) in parts {
        assert_eq!(understood(start), known.collect::<Vec<u8>>(), "{what}");
    }
}

#[test]
fn transaction_of_any_size_is_read_from_both_of_its_kinds() {
    for (operations, written_kind) in [(128, 3), (129, 13)] {
        let put = RequestOp::Put(PutRequest { key: "key".into(), ..PutRequest::default() });
        let txn = Command::Txn(TxnRequest { success: vec![put; operations], ..Default::default() });
        let mut bytes = txn.encode().to_vec();
        assert_eq!(bytes[1], written_kind);
        for kind in [3, 13] {
            bytes[1] = kind;
            assert_eq!(Command::decode(&bytes.clone().into()).as_ref(), Ok(&txn));
        }
    }
}

#[test]
fn command_decoder_rejects_truncated_input_and_trailing_bytes() {
    let encoded = Command::Put(put("key", "value")).encode();
    for length in 0..encoded.len() {
        assert!(decode(&encoded[..length]).is_err(), "cut to {length}");
    }
    let longer = [&encoded[..], b"x"].concat();
    assert_eq!(decode(&longer), Err(DecodeError::Trailing(1)));
    // An overlong number, a number of more than 64 bits, and an invalid flag.
    assert_eq!(decode(b"\x01\x04\x80\x00"), Err(DecodeError::Malformed("revision")));
    let wide = [b"\x01\x04".as_slice(), &[0xff; 9], &[0x02]].concat();
    assert_eq!(decode(&wide), Err(DecodeError::Malformed("revision")));
    let endless = [b"\x01\x04".as_slice(), &[0x80; 20]].concat();
    assert_eq!(decode(&endless), Err(DecodeError::Malformed("revision")));
    assert_eq!(decode(b"\x01\x02\x02\x01a\x00"), Err(DecodeError::Malformed("flags")));
}

#[test]
fn command_encoding_preserves_the_minimum_and_maximum_revision() {
    for revision in [i64::MIN, -1, 0, 1, i64::MAX] {
        let command = Command::Compact(CompactionRequest { revision });
        assert_eq!(Command::decode(&command.encode()), Ok(command));
    }
}

#[test]
fn command_decoder_rejects_txns_nested_beyond_the_depth_limit() {
    let mut request = TxnRequest::default();
    for _ in 1..TXN_DEPTH_MAX {
        request = TxnRequest { success: vec![RequestOp::Txn(request)], ..TxnRequest::default() };
    }
    let command = Command::Txn(request);
    assert_eq!(Command::decode(&command.encode()), Ok(command));
    // Each `[0, 1, 3]` nests one level deeper: no comparisons, and one operation of kind txn.
    let bomb = [b"\x01\x03".as_slice(), &[0, 1, 3].repeat(100_000)].concat();
    assert_eq!(decode(&bomb), Err(DecodeError::TooDeep));
}

#[test]
fn command_with_a_huge_forged_list_length_is_rejected_as_truncated() {
    let many = b"\x01\x03\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01";
    assert_eq!(decode(many), Err(DecodeError::Truncated("comparison")));
}

#[test]
fn commands_count_the_same_bytes_against_the_quota_as_in_etcd() {
    assert_eq!(Command::Put(put("key", "value")).cost_bytes(), 256 + 3 + 5);
    assert_eq!(Command::DeleteRange(delete("key", "")).cost_bytes(), 0);
    assert_eq!(Command::LeaseGrant(LeaseGrantRequest::default()).cost_bytes(), 64);
    let two_puts = || vec![RequestOp::Put(put("a", "1")), RequestOp::Put(put("b", "22"))];
    let one_put = || vec![RequestOp::Put(put("c", "1"))];
    let inner = TxnRequest { success: two_puts(), failure: one_put(), ..TxnRequest::default() };
    let txn = TxnRequest {
        success: one_put(),
        failure: vec![RequestOp::Txn(inner)],
        ..TxnRequest::default()
    };
    assert_eq!(Command::Txn(txn).cost_bytes(), 2 * 256 + 5, "the larger branch counts");
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn any_command_is_unchanged_after_encoding_and_decoding(command in super::strategy::command()) {
        let encoded = command.encode();
        prop_assert_eq!(Command::decode(&encoded), Ok(command));
    }

    #[test]
    fn command_decoder_never_panics_on_arbitrary_bytes(
        bytes in prop::collection::vec(any::<u8>(), 0..200)
    ) {
        let bytes = Bytes::from(bytes);
        let _ = SnapshotLoader::new().chunk(&bytes);
        if let Ok(command) = Command::decode(&bytes) {
            // The encoding is canonical.
            prop_assert_eq!(command.encode(), bytes);
        }
    }

    #[test]
    fn decoder_accepts_a_damaged_command_only_if_it_reencodes_identically(
        command in super::strategy::command(),
        place: prop::sample::Index,
        byte: u8,
    ) {
        let mut bytes = command.encode().to_vec();
        *place.get_mut(&mut bytes) = byte;
        let bytes = Bytes::from(bytes);
        if let Ok(command) = Command::decode(&bytes) {
            prop_assert_eq!(command.encode(), bytes);
            // Applying a successfully decoded command must never panic.
            let mut node = Node::with(&["a", "b"]);
            let _ = node.apply(command);
        }
    }
}
