//! Tests of corrupted and missing files. A start must either replay all acknowledged data, or fail
//! with the reason.

use harness::sweep;

use crate::storage::testing::rng::Rng;
use crate::storage::testing::{Fault, SimDisk};
use crate::storage::wal::frame;
use crate::storage::{Error, Options, has_data};

use super::model::*;

const LAST_GROUPS: [usize; 3] = [3, 300, 1100];

/// Writes a log with several segments, a snapshot, and a synced last record group with values of
/// `last_bytes`. If `marked`, a durability marker follows. Returns the disk, and the log's content
/// before and after the last group.
fn small_log(last_bytes: usize, marked: bool) -> (SimDisk, Model, Model) {
    let disk = SimDisk::new(1);
    let (mut dir, mut model) = reopen(&disk, small()).unwrap();
    let groups = [(1, 1, 300), (1, 2, 400), (2, 3, 700), (2, 5, 100), (2, 6, last_bytes)];
    let mut before = model.clone();
    for (at, (term, index, bytes)) in groups.into_iter().enumerate() {
        before = model.clone();
        let first = command(index, term, vec![term as u8; bytes]);
        let second = command(index + 1, term, vec![0; bytes]);
        let hard_state = hard_state(term, 1, index);
        let entries = [first, second];
        dir.wal.append(hard_state, None, &entries).unwrap();
        model.append(hard_state, None, &entries);
        dir.wal.sync().unwrap();
        if at == 3 {
            take_snapshot(&mut dir.wal, &dir.snapshots, &meta(2, 1)).unwrap();
            model.release(&meta(2, 1));
        }
    }
    if marked {
        dir.wal.write_durability_marker().unwrap();
        dir.wal.sync().unwrap();
    }
    drop(dir);
    (disk, before, model)
}

fn newest(disk: &SimDisk) -> String {
    disk.names().into_iter().rfind(|name| name.starts_with("wal-")).unwrap()
}

fn is_damage(error: &Error) -> bool {
    matches!(error, Error::Corrupt { .. } | Error::Version { .. })
}

#[test]
fn directory_counts_as_blank_only_if_its_whole_log_is_readable_and_blank() {
    type Damage = fn(&SimDisk);
    let with_entries = |count| {
        let disk = SimDisk::new(1);
        let (mut dir, _) = reopen(&disk, small()).unwrap();
        for index in 1..=count {
            dir.wal.append(hard_state(1, 1, 0), None, &[command(index, 1, vec![1; 300])]).unwrap();
            dir.wal.sync().unwrap();
        }
        disk
    };
    let zero_beginning: Damage = |disk| disk.rot(&newest(disk), |bytes| bytes[..512].fill(0));
    let damages: [(Damage, &str); 4] = [
        (zero_beginning, "the first sector is blank"),
        (|disk| disk.rot(&newest(disk), |bytes| bytes.fill(0)), "the segment is blank"),
        (|disk| disk.rot(&newest(disk), Vec::clear), "the segment is empty"),
        (|disk| disk.lose_file(&newest(disk)), "the segment is missing"),
    ];
    for (damage, what) in damages {
        let disk = with_entries(3);
        damage(&disk);
        assert!(has_data(&disk), "{what}");
    }
    let without_owner = with_entries(3);
    zero_beginning(&without_owner);
    without_owner.lose_file("identity");
    assert!(has_data(&without_owner));
    assert_eq!([0, 1, 2].map(|count| has_data(&with_entries(count))), [false, false, true]);
}

#[test]
fn flipped_bit_never_silently_changes_the_replayed_log() {
    // The stride is odd, so that the sample covers every bit position within a byte.
    let stride = if sweep::is_whole() { 1 } else { 61 };
    for last_bytes in LAST_GROUPS {
        for marked in [true, false] {
            let (disk, _, model) = small_log(last_bytes, marked);
            let names: Vec<_> = disk.names().into_iter().filter(|name| name != "lock").collect();
            let segments = names.iter().filter(|name| name.starts_with("wal-")).count();
            assert!(segments >= 2 && names.len() == segments + 3, "{names:?}");
            for name in names {
                // Test the older files only once. The outer loops vary only the last write, which
                // is in the newest segment.
                if name != newest(&disk) && (last_bytes, marked) != (300, true) {
                    continue;
                }
                let content = disk.content(&name).unwrap();
                // Damage to a seal (the trailer of a full segment) need not be reported, because a
                // start rewrites the seal.
                let is_sealed = name.starts_with("wal-") && name != newest(&disk);
                let data = &content[..content.len() - if is_sealed { 64 } else { 0 }];
                let used = data.iter().rposition(|byte| *byte != 0).unwrap() + 1;
                let mut found = 0;
                for bit in (0..content.len() * 8).step_by(stride) {
                    // Far into the zeroed part of the file all bits are equivalent, so flip only a
                    // sample of them.
                    if bit > (used + 1024) * 8 && bit % 37 != 0 {
                        continue;
                    }
                    let damaged = disk.fork();
                    damaged.flip_bit(&name, bit);
                    match reopen(&damaged, small()) {
                        Ok((_, replayed)) => {
                            assert_eq!(replayed, model, "bit {bit} of {name}");
                            assert!(bit >= used * 8, "bit {bit} of {name} went unseen");
                        }
                        Err(error) => {
                            assert!(is_damage(&error), "bit {bit} of {name}: {error}");
                            assert!(error.to_string().contains(&name), "{error} names {name}");
                            found += 1;
                        }
                    }
                }
                assert!(found >= used * 8 / stride, "{name}: a flipped content bit was missed");
            }
        }
    }
}

/// A zeroed sector looks like a torn write, so its records are normally discarded. But if a later
/// marker shows that the sector was synced, it must be reported as damage
/// (`docs/internals/wal.md`).
#[test]
fn zeroed_wal_sector_is_reported_as_damage_only_if_it_is_recorded_as_synced() {
    for (marked, found) in [(true, true), (false, false)] {
        let (disk, before, _) = small_log(1100, marked);
        let name = newest(&disk);
        let end = disk.content(&name).unwrap().iter().rposition(|byte| *byte != 0).unwrap();
        let marker = if marked { 128 } else { 0 };
        let sector = (end - marker) / 512 - 1;
        disk.rot(&name, |content| content[sector * 512..(sector + 1) * 512].fill(0));
        match reopen(&disk, small()) {
            Ok((_, replayed)) => {
                assert!(!found);
                assert_eq!(replayed, before);
            }
            Err(error) => assert!(found && is_damage(&error), "{error}"),
        }
    }
}

#[test]
fn wal_detects_a_write_that_the_disk_acknowledged_but_lost() {
    for (lie, marked) in [
        (Fault::LoseWrite, true),
        (Fault::MisdirectWrite { sectors: 4 }, true),
        (Fault::MisdirectWrite { sectors: 1 }, true),
        // Even without a durability marker, a record group at the wrong position must not be
        // replayed.
        (Fault::MisdirectWrite { sectors: 2 }, false),
    ] {
        let disk = SimDisk::new(3);
        let options = Options { urgent_segment_bytes: 8192, ..small() };
        let (mut dir, mut model) = reopen(&disk, options).unwrap();
        let mut states = vec![model.clone()];
        for index in 1..=4 {
            let entries = [command(index, 1, vec![9; 1100])];
            if index == 3 {
                disk.fault_at(disk.operations(), lie);
            }
            dir.wal.append(hard_state(1, 1, 0), None, &entries).unwrap();
            dir.wal.sync().unwrap();
            model.append(hard_state(1, 1, 0), None, &entries);
            states.push(model.clone());
            if index == 3 && !marked {
                break;
            }
        }
        drop(dir);
        disk.power_cut();
        match reopen(&disk, small()) {
            Err(error) => assert!(is_damage(&error), "{error}"),
            Ok((_, replayed)) => {
                assert!(!marked, "{lie:?} went unseen");
                assert_eq!(replayed, states[2]);
            }
        }
    }
}

#[test]
fn discarded_log_records_are_not_replayed_after_new_appends() {
    // Write three record groups without a sync, and lose the first. The restart must discard all
    // three.
    let disk = SimDisk::new(4);
    let (mut dir, _) = reopen(&disk, small()).unwrap();
    dir.wal.append(hard_state(1, 1, 0), None, &[]).unwrap();
    dir.wal.sync().unwrap();
    let name = newest(&disk);
    let end = disk.content(&name).unwrap().iter().rposition(|byte| *byte != 0).unwrap() + 1;
    let end = end.next_multiple_of(64);
    for index in 1..=3 {
        let entries = [command(index, 1, vec![5; 150])];
        dir.wal.append(hard_state(1, 1, 0), None, &entries).unwrap();
    }
    drop(dir);
    let stale = disk.content(&name).unwrap();
    disk.kill();
    disk.rot(&name, |content| content[end..end + 256].fill(0));
    let (mut dir, model) = reopen(&disk, small()).unwrap();
    assert!(model.entries.is_empty());
    let rest = &disk.content(&name).unwrap()[end..];
    assert!(frame::is_blank(&rest[128..]), "everything after the marker must be zeroed");

    // Append a new record group of the same length as the lost group.
    dir.wal.append(hard_state(2, 2, 0), None, &[command(1, 2, vec![6; 150])]).unwrap();
    dir.wal.sync().unwrap();
    drop(dir);
    let (_, model) = reopen(&disk, small()).unwrap();
    assert_eq!(model.last(), id(1, 2));
    // Put back the discarded records, which the restart has zeroed. They must not be replayed as a
    // continuation of the new records.
    disk.rot(&name, |content| {
        let now = content.iter().rposition(|byte| *byte != 0).unwrap() + 1;
        let now = now.next_multiple_of(64);
        content[now..].copy_from_slice(&stale[now..]);
    });
    match reopen(&disk, small()) {
        Ok((_, replayed)) => assert_eq!(replayed, model),
        Err(error) => assert!(is_damage(&error), "{error}"),
    }
}

/// Mixes two diverged logs. Every record group is valid and at its original position, so only the
/// checksum chain reveals the mix.
#[test]
fn records_copied_from_a_diverged_log_are_detected_as_damage() {
    let base = SimDisk::new(2);
    let (mut dir, _) = reopen(&base, small()).unwrap();
    dir.wal.append(hard_state(1, 1, 0), None, &[]).unwrap();
    dir.wal.sync().unwrap();
    drop(dir);
    let histories = [1_u8, 2].map(|fill| {
        let disk = base.fork();
        let (mut dir, _) = reopen(&disk, small()).unwrap();
        for index in 1..=8 {
            let entries = [command(index, 1, vec![fill; 400])];
            dir.wal.append(hard_state(1, 1, 0), None, &entries).unwrap();
            dir.wal.sync().unwrap();
        }
        disk
    });
    let first = "wal-0000000001";
    let foreign = histories[0].content(first).unwrap();
    let mixed = histories[1].fork();
    mixed.rot(first, |content| content.clone_from(&foreign));
    assert_corrupt(&mixed, "wal-0000000002", "does not continue the previous");

    let mixed = histories[1].fork();
    let last = newest(&mixed);
    let foreign = histories[0].content(&last).unwrap();
    let (at, _) = groups(&foreign).last().unwrap();
    mixed.rot(&last, |content| content[at..].copy_from_slice(&foreign[at..]));
    assert_corrupt(&mixed, &last, "does not continue the previous");
}

#[test]
fn storage_detects_a_file_that_is_missing_or_belongs_to_another_member() {
    let (disk, ..) = small_log(500, true);
    let segments: Vec<_> =
        disk.names().into_iter().filter(|name| name.starts_with("wal-")).collect();
    assert!(segments.len() >= 2);
    let newest = &segments[segments.len() - 1];
    let first = disk.fork();
    first.lose_file(&segments[0]);
    assert_corrupt(&first, &segments[0], "missing");

    let snapshot = disk.names().into_iter().find(|name| name.starts_with("snapshot")).unwrap();
    let none = disk.fork();
    none.lose_file(&snapshot);
    assert_corrupt(&none, &snapshot, "missing");

    let log = disk.fork();
    for segment in &segments {
        log.lose_file(segment);
    }
    assert_corrupt(&log, "/sim/", "the log is missing");

    let identity = disk.fork();
    identity.lose_file("identity");
    assert_corrupt(&identity, "identity", "is missing, but");

    let swapped = disk.fork();
    let other = disk.content(newest).unwrap();
    swapped.rot(&segments[0], |content| content.clone_from(&other));
    assert_corrupt(&swapped, &segments[0], "found a misplaced record group");

    let short = disk.fork();
    short.rot(newest, |content| content.truncate(1024));
    assert_corrupt(&short, newest, "length has changed");
}

/// A blank newest segment is normal after a crash. If its predecessor is missing too, the log must
/// not appear to simply end earlier.
#[test]
fn wal_detects_a_missing_segment_even_if_the_following_segment_is_blank() {
    let disk = SimDisk::new(1);
    let (mut dir, _) = reopen(&disk, small()).unwrap();
    for index in 1..=12 {
        dir.wal.append(hard_state(1, 1, 0), None, &[command(index, 1, vec![7; 700])]).unwrap();
        dir.wal.sync().unwrap();
    }
    drop(dir);
    let segments: Vec<_> =
        disk.names().into_iter().filter(|name| name.starts_with("wal-")).collect();
    let [.., _, lost, blank] = &segments[..] else { panic!("too few segments: {segments:?}") };
    disk.lose_file(lost);
    disk.rot(blank, |content| content.fill(0));
    assert_corrupt(&disk, blank, "the previous segment is missing");
}

#[test]
fn zeroed_start_of_the_newest_segment_is_detected() {
    let (disk, ..) = small_log(500, true);
    let last = newest(&disk);
    let blank = disk.fork();
    blank.rot(&last, |content| content[..512].fill(0));
    // Expect damage rather than a torn write: later records show that the zeroed bytes had been
    // synced.
    assert_corrupt(&blank, &last, "had been synced beyond");
}

#[test]
fn directory_of_a_newer_release_gives_a_version_error() {
    let (disk, ..) = small_log(30, true);
    let name = newest(&disk);
    disk.rot(&name, |content| {
        content[8..10].copy_from_slice(&7_u16.to_le_bytes());
        let crc = crc32c::crc32c(&content[4..64]);
        content[..4].copy_from_slice(&crc.to_le_bytes());
    });
    let error = open(&disk, small()).err().unwrap();
    assert!(matches!(error, Error::Version { found: 7, supported: 1, .. }), "{error}");

    let (disk, ..) = small_log(30, true);
    let body = "raft-node data directory\nversion 2\nanything\n";
    let text = format!("{body}crc32c {:08x}\n", crc32c::crc32c(body.as_bytes()));
    disk.rot("identity", |content| *content = text.clone().into_bytes());
    let error = open(&disk, small()).err().unwrap();
    assert!(matches!(error, Error::Version { found: 2, .. }), "{error}");

    let (disk, ..) = small_log(30, true);
    disk.rot("restarts", |content| *content = b"version 2\nanything\n".to_vec());
    let error = open(&disk, small()).err().unwrap();
    assert!(matches!(error, Error::Version { found: 2, .. }), "{error}");
}

/// Simulates a buggy writer or a forged file: the checksums are valid, but the records are not.
#[test]
fn invalid_record_with_a_valid_checksum_is_an_error() {
    let (disk, _, model) = small_log(1100, false);
    let mut rng = Rng::new(12);
    let mut refused = 0;
    for name in disk.names().into_iter().filter(|name| name.starts_with("wal-")) {
        let content = disk.content(&name).unwrap();
        for _ in 0..sweep::size(3000) {
            let forged = disk.fork();
            let which = rng.below(4);
            let group = groups(&content).cycle().nth(which as usize).unwrap();
            let body_bytes = group.1.body_bytes as usize;
            let mut bytes = content[group.0..group.0 + 64 + body_bytes].to_vec();
            for _ in 0..=rng.below(3) {
                let at = 64 + rng.below(body_bytes as u64) as usize;
                let values = [0, 1, 0x7f, 0xff, rng.next() as u8];
                bytes[at] = values[rng.below(5) as usize];
            }
            frame::seal(&mut bytes, group.1.place, group.1.durable_bytes);
            forged.rot(&name, |content| {
                content[group.0..group.0 + bytes.len()].copy_from_slice(&bytes);
            });
            // Any result is acceptable as long as nothing panics.
            match crate::storage::open(&forged, small(), identity(), &members()) {
                Err(_) => refused += 1,
                Ok(opening) => match opening.replay(|_| Ok::<(), Error>(())) {
                    Err(_) => refused += 1,
                    Ok(dir) => drop(dir),
                },
            }
        }
    }
    assert!(refused > sweep::size(1000), "only {refused} forgeries of {model:?} were refused");
}

/// The offsets and headers of a segment's record groups, except those whose body is XOR-masked.
fn groups(content: &[u8]) -> impl Iterator<Item = (usize, frame::Header)> + Clone + '_ {
    (0..content.len()).step_by(64).filter_map(|at| {
        match frame::Header::decode(content[at..at + 64].try_into().unwrap()) {
            frame::HeaderBytes::Valid(header) if header.mask == 0 => Some((at, header)),
            _ => None,
        }
    })
}

fn assert_corrupt(disk: &SimDisk, file: &str, what: &str) {
    let error = reopen(disk, small()).err().expect("damage is found");
    assert!(matches!(error, Error::Corrupt { .. }), "{error}");
    let text = error.to_string();
    assert!(text.contains(file) && text.contains(what), "{text}");
}
