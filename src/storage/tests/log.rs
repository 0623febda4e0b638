//! Tests of the log: which records replace others, and which are removed.

use crate::raft::types::{Configuration, Entry, Payload};
use crate::storage::disk::Access;
use crate::storage::testing::SimDisk;
use crate::storage::wal::spare::Zeros;
use crate::storage::{Disk, DiskFile, Error, Options, Record};

use super::model::*;

#[test]
fn appending_a_conflicting_entry_replaces_the_tail_of_the_wal() {
    let disk = SimDisk::new(1);
    let (mut dir, mut model) = reopen(&disk, small()).unwrap();
    let old: Vec<_> = (1..=5).map(|index| command(index, 1, "old")).collect();
    let new: Vec<_> = (3..=4).map(|index| command(index, 2, "new")).collect();
    for (term, entries) in [(1, &old), (2, &new)] {
        dir.wal.append(hard_state(term, 0, 2), None, entries).unwrap();
        model.append(hard_state(term, 0, 2), None, entries);
    }
    dir.wal.sync().unwrap();
    assert_eq!(dir.wal.last(), id(4, 2));
    drop(dir);
    assert_eq!(reopen(&disk, small()).unwrap().1, model);
}

#[test]
fn received_snapshot_resets_the_log_and_frees_old_segments() {
    let disk = SimDisk::new(1);
    let (mut dir, mut model) = reopen(&disk, small()).unwrap();
    for index in 1..=20 {
        let entries = [command(index, 1, vec![1; 900])];
        dir.wal.append(hard_state(1, 0, 3), None, &entries).unwrap();
        model.append(hard_state(1, 0, 3), None, &entries);
        dir.wal.sync().unwrap();
    }
    assert!(segments(&disk) > 5);
    // Receive a snapshot that ends before the log does, and that conflicts with the log's tail.
    let snapshot = meta(7, 2);
    let info = write_snapshot(&dir.snapshots, &snapshot).unwrap();
    let after = [command(8, 2, "after")];
    dir.wal.append(hard_state(2, 0, 7), Some(&snapshot), &after).unwrap();
    model.append(hard_state(2, 0, 7), Some(&snapshot), &after);
    dir.wal.sync().unwrap();
    dir.snapshots.adopt(info).unwrap();
    assert!(segments(&disk) <= 2, "only the active segment and its predecessor may remain");
    assert!(dir.wal.bytes_since_snapshot() < 1000);
    drop(dir);
    let (dir, replayed) = reopen(&disk, small()).unwrap();
    assert_eq!(replayed, model);
    assert_eq!(dir.wal.base(), &snapshot);
}

#[test]
fn reopening_the_wal_ignores_a_different_initial_membership() {
    let disk = SimDisk::new(1);
    reopen(&disk, small()).unwrap();
    let others = Configuration::of_voters([node(5)]);
    let opening = crate::storage::open(&disk, small(), identity(), &others).unwrap();
    assert_eq!(opening.base().config, members());
}

/// A member that has only voted and logged the first entry holds nothing worth keeping.
#[test]
fn directory_with_only_a_vote_and_the_first_log_entry_counts_as_having_no_data() {
    let disk = SimDisk::new(1);
    let has_data = || crate::storage::has_data(&disk);
    assert!(!has_data(), "it is empty");
    let (mut dir, _) = reopen(&disk, small()).unwrap();
    assert!(!has_data(), "a newly initialised directory has no data");
    let first = Entry { id: id(1, 1), payload: Payload::Noop };
    dir.wal.append(hard_state(1, 2, 0), None, &[first]).unwrap();
    dir.wal.sync().unwrap();
    assert!(!has_data());
    let damaged = disk.fork();
    damaged.flip_bit("wal-0000000001", 100);
    assert!(crate::storage::has_data(&damaged), "an unreadable file counts as data");
    take_snapshot(&mut dir.wal, &dir.snapshots, &meta(1, 1)).unwrap();
    assert!(!has_data(), "a snapshot at index 1 is only the initial backup");
    dir.wal.append(hard_state(1, 2, 1), None, &[command(2, 1, "a")]).unwrap();
    dir.wal.sync().unwrap();
    assert!(has_data());
}

#[test]
fn every_kind_of_entry_round_trips_through_the_wal() {
    let disk = SimDisk::new(1);
    let (mut dir, _) = reopen(&disk, small()).unwrap();
    let joint = Configuration {
        voters: [node(1), node(2)].into(),
        outgoing: [node(1), node(3)].into(),
        learners: [node(4), node(u64::MAX)].into(),
        ..Configuration::default()
    };
    let entries = [
        Entry { id: id(1, 1), payload: Payload::Noop },
        command(2, 1, ""),
        command(3, 1, vec![0; 3000]),
        Entry { id: id(4, u64::MAX), payload: Payload::Config(Box::new(joint)) },
    ];
    dir.wal.append(hard_state(u64::MAX, u64::MAX, 2), None, &entries).unwrap();
    dir.wal.sync().unwrap();
    drop(dir);
    let (_, model) = reopen(&disk, small()).unwrap();
    assert_eq!(model.entries, entries);
    assert_eq!(model.hard_state, hard_state(u64::MAX, u64::MAX, 2));
}

#[test]
fn wal_writes_nothing_when_only_the_commit_index_changes() {
    let disk = SimDisk::new(1);
    let (mut dir, _) = reopen(&disk, small()).unwrap();
    dir.wal.append(hard_state(1, 1, 0), None, &[command(1, 1, "a")]).unwrap();
    dir.wal.sync().unwrap();
    let before = disk.operations();
    dir.wal.append(hard_state(1, 1, 1), None, &[]).unwrap();
    dir.wal.sync().unwrap();
    assert_eq!(disk.operations(), before);
    dir.wal.append(hard_state(1, 1, 1), None, &[command(2, 1, "b")]).unwrap();
    dir.wal.sync().unwrap();
    assert_eq!(disk.operations(), before + 2, "one write, one sync");
    dir.wal.write_durability_marker().unwrap();
    dir.wal.write_durability_marker().unwrap();
    assert_eq!(disk.operations(), before + 3, "one marker is enough");
    drop(dir);
    assert_eq!(reopen(&disk, small()).unwrap().1.hard_state, hard_state(1, 1, 1));
}

#[test]
fn wal_segments_are_recycled_and_bounded_in_number() {
    let disk = SimDisk::new(1);
    let (mut dir, _) = reopen(&disk, small()).unwrap();
    let mut created = 0;
    for index in 1..=400 {
        dir.wal.append(hard_state(1, 1, index), None, &[command(index, 1, vec![3; 700])]).unwrap();
        dir.wal.sync().unwrap();
        if let Some(job) = dir.wal.spare_job() {
            let names = disk.names().len();
            let spare = job.run().unwrap();
            created += disk.names().len() - names;
            dir.wal.add_spare(spare);
        }
        if index % 10 == 0 {
            take_snapshot(&mut dir.wal, &dir.snapshots, &meta(index - 3, 1)).unwrap();
        }
        assert!(disk.names().len() < 12, "{:?}", disk.names());
    }
    let used = disk.names().iter().filter_map(|name| name.strip_prefix("wal-")?.parse().ok()).max();
    let used: usize = used.unwrap();
    assert!(used > 80 && created < used * 2 / 3, "{created} files for {used} segments");
}

#[test]
fn wal_preallocates_by_writing_zeros_after_small_syncs_but_not_after_large_syncs() {
    let (mut dir, _) = reopen(&SimDisk::new(1), small()).unwrap();
    let mut indexes = 1..;
    for (value_bytes, expected) in [(700, Zeros::Allocated), (1, Zeros::Written)] {
        let mut latest = None;
        for index in indexes.by_ref().take(80) {
            let entries = [command(index, 1, vec![3; value_bytes])];
            dir.wal.append(hard_state(1, 1, 0), None, &entries).unwrap();
            dir.wal.sync().unwrap();
            if let Some(job) = dir.wal.spare_job() {
                latest = Some(job.zeros);
                dir.wal.add_spare(job.run().unwrap());
            }
        }
        assert_eq!(latest, Some(expected), "with values of {value_bytes} bytes");
    }
}

#[test]
fn recycled_wal_segment_is_zeroed_before_reuse() {
    let disk = SimDisk::new(1);
    let file = disk.open("spare-0000000042", Access::Create).unwrap();
    file.write_at(&[0xaa; 4096], 0).unwrap();
    file.sync_data().unwrap();
    disk.sync_dir().unwrap();
    drop(file);
    reopen(&disk, small()).unwrap();
    assert!(
        !disk.names().contains(&"spare-0000000042".to_owned()),
        "a first start must remove existing spare files"
    );

    let file = disk.open("spare-0000000042", Access::Create).unwrap();
    file.write_at(&[0xaa; 4096], 0).unwrap();
    drop(file);
    let (mut dir, _) = reopen(&disk, small()).unwrap();
    let spare = dir.wal.spare_job().unwrap().run().unwrap();
    dir.wal.add_spare(spare);
    let reserve = dir.wal.spare_job().unwrap().run().unwrap();
    dir.wal.add_spare(reserve);
    assert!(dir.wal.has_spare() && dir.wal.has_reserve());
    assert!(dir.wal.spare_job().is_none(), "one spare and one reserve are enough");
    for index in 1..=4 {
        dir.wal.append(hard_state(1, 1, 0), None, &[command(index, 1, vec![3; 700])]).unwrap();
    }
    dir.wal.sync().unwrap();
    let second = disk.content("wal-0000000002").unwrap();
    assert_eq!(second.len(), 4096);
    assert!(!second.contains(&0xaa));
}

#[test]
fn wal_replay_stops_at_the_first_error_from_its_callback() {
    #[derive(Debug)]
    struct Unknown;
    impl From<Error> for Unknown {
        fn from(error: Error) -> Self {
            panic!("unexpected storage error: {error}")
        }
    }
    let disk = SimDisk::new(1);
    let (mut dir, _) = reopen(&disk, small()).unwrap();
    let entries: Vec<_> = (1..=9).map(|index| command(index, 1, "x")).collect();
    dir.wal.append(hard_state(1, 1, 0), None, &entries).unwrap();
    dir.wal.sync().unwrap();
    drop(dir);
    let mut seen = 0;
    let result = open(&disk, small()).unwrap().replay(|record| match record {
        Record::Entry(entry) if entry.id.index.0 == 4 => Err(Unknown),
        Record::Entry(_) => {
            seen += 1;
            Ok(())
        }
        Record::HardState(_) | Record::Restart => Ok(()),
    });
    assert!(matches!(result, Err(Unknown)) && seen == 3);
}

#[test]
fn log_size_since_the_snapshot_is_recovered_after_a_restart() {
    let disk = SimDisk::new(1);
    let options = Options { segment_bytes: 1 << 20, urgent_segment_bytes: 1 << 19, ..small() };
    let (mut dir, _) = reopen(&disk, options).unwrap();
    for index in 1..=100 {
        dir.wal
            .append(hard_state(1, 1, index), None, &[command(index, 1, vec![3; 60_000])])
            .unwrap();
    }
    dir.wal.sync().unwrap();
    let all = dir.wal.bytes_since_snapshot();
    assert!((6_000_000..6_200_000).contains(&all), "{all}");
    take_snapshot(&mut dir.wal, &dir.snapshots, &meta(50, 1)).unwrap();
    let half = dir.wal.bytes_since_snapshot();
    assert!((3_000_000..4_100_000).contains(&half), "{half}");
    drop(dir);
    let (dir, _) = reopen(&disk, options).unwrap();
    let again = dir.wal.bytes_since_snapshot();
    assert!((3_000_000..5_200_000).contains(&again), "{again}");
}

#[test]
#[should_panic(expected = "one vote in a term")]
fn appending_a_second_vote_in_a_term_panics() {
    let (mut dir, _) = reopen(&SimDisk::new(1), small()).unwrap();
    dir.wal.append(hard_state(4, 1, 0), None, &[]).unwrap();
    dir.wal.append(hard_state(4, 2, 0), None, &[]).ok();
}

#[test]
#[should_panic(expected = "entries continue the log")]
fn appending_after_a_gap_in_the_log_panics() {
    let (mut dir, _) = reopen(&SimDisk::new(1), small()).unwrap();
    dir.wal.append(hard_state(1, 1, 0), None, &[command(2, 1, "")]).ok();
}

fn segments(disk: &SimDisk) -> usize {
    disk.names().iter().filter(|name| name.starts_with("wal-")).count()
}
