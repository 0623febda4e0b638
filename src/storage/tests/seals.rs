//! Tests of seals, the trailers which record that a next segment exists. A lost newest segment must
//! be reported as damage, but a crash during a segment switch must not.

use super::model::*;
use crate::storage::testing::{Fault, SimDisk};
use crate::storage::{DataDir, Error, inspect};

const SEAL_BYTES: usize = 64;

fn append(dir: &mut DataDir<SimDisk>, index: u64) -> Result<(), Error> {
    dir.wal.append(hard_state(1, 1, 0), None, &[command(index, 1, vec![7; 700])])?;
    dir.wal.sync()
}

fn segments(disk: &SimDisk) -> Vec<String> {
    disk.names().into_iter().filter(|name| name.starts_with("wal-")).collect()
}

fn log_of(entries: u64) -> SimDisk {
    let disk = SimDisk::new(1);
    let (mut dir, _) = reopen(&disk, small()).unwrap();
    (1..=entries).try_for_each(|index| append(&mut dir, index)).unwrap();
    drop(dir);
    disk.power_cut();
    disk
}

/// Asserts that both a start and an inspection report `file` as damaged, and that the start adds or
/// removes no files.
fn assert_damaged(disk: &SimDisk, file: &str) {
    let report = inspect::directory(disk).unwrap();
    assert!(report.all_damages().any(|error| error.to_string().contains(file)), "{report:?}");
    let names = disk.names();
    let error = reopen(disk, small()).err().expect("acknowledged entries are gone");
    assert!(matches!(error, Error::Corrupt { .. }) && error.to_string().contains(file), "{error}");
    assert_eq!(disk.names(), names);
}

#[test]
fn missing_newest_segments_are_reported_as_damage() {
    for entries in 3..10 {
        let disk = log_of(entries);
        let names = segments(&disk);
        assert!(names.len() > 1);
        for name in names[1..].iter().rev() {
            disk.lose_file(name);
            assert_damaged(&disk, name);
        }
    }
}

#[test]
fn emptied_newest_segment_is_reported_as_damage() {
    let changes: [fn(&mut Vec<u8>); 2] = [Vec::clear, |content| content.fill(0)];
    for change in changes {
        let disk = log_of(5);
        let newest = segments(&disk).pop().unwrap();
        disk.rot(&newest, change);
        assert_damaged(&disk, &newest);
    }
}

#[test]
fn startup_adds_missing_trailers_to_full_wal_segments() {
    let disk = log_of(7);
    let names = segments(&disk);
    for name in &names {
        disk.rot(name, |content| content.rchunks_mut(SEAL_BYTES).next().unwrap().fill(0));
    }
    assert_eq!(reopen(&disk, small()).unwrap().1.last(), id(7, 1));
    disk.power_cut();
    for name in names[1..].iter().rev() {
        disk.lose_file(name);
        assert_damaged(&disk, name);
    }
}

#[test]
fn crash_during_a_wal_segment_switch_is_not_reported_as_damage() {
    for (at, seed) in (0..40).flat_map(|at| (0..8).map(move |seed| (at, seed))) {
        let disk = SimDisk::new(seed);
        let (mut dir, _) = reopen(&disk, small()).unwrap();
        disk.fault_at(disk.operations() + at, Fault::PowerCut);
        let acknowledged = (1..99).take_while(|index| append(&mut dir, *index).is_ok()).count();
        drop(dir);
        disk.power_cut();
        assert_eq!(inspect::directory(&disk).unwrap().all_damages().count(), 0, "at {at}");
        assert!(reopen(&disk, small()).unwrap().1.entries.len() >= acknowledged, "at {at}");
    }
}
