//! Tests of reading the old configuration layout of commit 392f18e, and of refusing unknown
//! layouts.

use crate::raft::types::{Configuration, Entry, Payload, RequestId, SnapshotMeta};
use crate::storage::meta::small_file;
use crate::storage::testing::SimDisk;
use crate::storage::wal::frame;
use crate::storage::wal::record::{self, LogRecord};
use crate::storage::{Error, inspect};

use super::model::*;

/// Builds a configuration with voter 1 and the given removed members and addresses. Also returns
/// its encoding in the old, short layout.
fn short(removed: &[u64], addresses: &[u64], sequence: u64) -> (Configuration, Vec<u8>) {
    const ADDRESS: &str = "node:5001";
    let count = |count: usize| u16::try_from(count).unwrap().to_le_bytes();
    let mut bytes = [&[0xff, 0xff][..], &count(1), &1_u64.to_le_bytes(), &[0; 6]].concat();
    bytes.extend(count(removed.len()));
    bytes.extend(removed.iter().flat_map(|id| id.to_le_bytes()));
    bytes.extend(count(addresses.len()));
    for id in addresses {
        bytes.extend([&id.to_le_bytes()[..], &count(ADDRESS.len()), ADDRESS.as_bytes()].concat());
    }
    bytes.extend([u64::from(sequence > 0), sequence].map(u64::to_le_bytes).concat());
    let config = Configuration {
        removed: removed.iter().copied().map(node).collect(),
        addresses: addresses.iter().map(|id| (node(*id), ADDRESS.to_owned())).collect(),
        request: (sequence > 0).then(|| RequestId { origin: node(1), sequence }),
        ..Configuration::of_voters([node(1)])
    };
    (config, bytes)
}

/// Some trailing bytes make an encoded configuration parse in the wrong layout too, so the test
/// tries many different trailing bytes.
#[test]
fn old_and_current_membership_encodings_decode_whatever_bytes_follow() {
    let shapes: [(&[u64], &[u64]); 4] = [(&[3], &[]), (&[], &[4]), (&[3], &[1, 4]), (&[], &[])];
    let sequences = [0, 1, 2, 3, 4, 5].map(|low| if low == 0 { 0 } else { (1 << 40) + low });
    for ((removed, addresses), sequence) in shapes.iter().flat_map(|s| sequences.map(|q| (*s, q))) {
        let (config, bytes) = short(removed, addresses, sequence);
        let meta = SnapshotMeta { last: id(7, 2), config: config.clone() };
        let last = [7_u64, 2].map(u64::to_le_bytes).concat();
        assert_eq!(record::decode_meta(&[&last[..], &bytes].concat().into()), Some(meta));

        let entry = Entry { id: id(7, 2), payload: Payload::Config(Box::new(config)) };
        let mut current = Vec::new();
        record::put_entry(&mut current, &entry);
        let earlier = [&[3][..], &last, &[2], &bytes].concat();
        for (front, data_bytes) in (0..80).flat_map(|n| [(&current, n), (&earlier, n)]) {
            let (next, state) = (command(8, 2, vec![0; data_bytes]), hard_state(2, 1, 6));
            let mut body = front.clone();
            record::put_entry(&mut body, &next);
            record::put_hard_state(&mut body, state);
            let expected = [
                LogRecord::Entry(entry.clone()),
                LogRecord::Entry(next),
                LogRecord::HardState(state),
            ];
            assert_eq!(record::decode(&body.into()).unwrap(), expected);
        }
    }
}

#[test]
fn unknown_record_layout_is_not_reported_as_damage() {
    fn segment(content: &mut Vec<u8>) {
        let frame::HeaderBytes::Valid(header) =
            frame::Header::decode(content[..64].try_into().unwrap())
        else {
            panic!("a segment begins with a header")
        };
        let mut group = [&content[..64], &[0xee; 40]].concat();
        frame::seal(&mut group, header.place, 0);
        content.splice(..group.len(), group);
    }
    fn snapshot(content: &mut Vec<u8>) {
        let bytes = u32::from_le_bytes(content[12..16].try_into().unwrap()) + 2;
        content.splice(12..16, bytes.to_le_bytes());
        let checksum = crc32c::crc32c(&content[4..bytes as usize]);
        content[..4].copy_from_slice(&checksum.to_le_bytes());
    }
    fn text(content: &mut Vec<u8>) {
        *content = small_file::with_checksum("something new\n").into_bytes();
    }
    let changes = [
        ("wal-", segment as fn(&mut Vec<u8>)),
        ("snapshot-", snapshot),
        ("identity", text),
        ("restarts", text),
    ];
    for (kind, change) in changes {
        let disk = SimDisk::new(1);
        let (mut dir, _) = reopen(&disk, small()).unwrap();
        dir.wal.append(hard_state(1, 1, 1), None, &[command(1, 1, "one")]).unwrap();
        take_snapshot(&mut dir.wal, &dir.snapshots, &meta(1, 1)).unwrap();
        drop(dir);
        let names = disk.names();
        disk.rot(names.iter().find(|name| name.starts_with(kind)).unwrap(), change);
        let is_unknown = |error: &Error| {
            matches!(error, Error::Version { .. }) && error.to_string().contains("a layout")
        };
        let error = reopen(&disk, small()).err().expect("it cannot be read");
        assert!(is_unknown(&error), "{error}");
        assert_eq!(disk.names(), names);
        let report = inspect::directory(&disk).unwrap();
        assert!(report.all_damages().map(is_unknown).eq([true]), "{report:?}");
    }
}

/// The restart count must not reset: request ids contain it, and must not repeat the ids already in
/// the log.
#[test]
fn restart_count_continues_from_the_legacy_file() {
    let disk = SimDisk::new(1);
    small_file::replace(&disk, "openings", &small_file::with_checksum("openings 5\n")).unwrap();
    for expected in [6, 7] {
        assert_eq!(open(&disk, small()).unwrap().restarts(), expected);
    }
}
