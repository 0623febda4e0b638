//! Tests of the default file sizes: the log's files begin small, and grow as the member writes.

use crate::storage::testing::SimDisk;
use crate::storage::{DataDir, Disk as _, DiskFile as _, Options, disk::Access};

use super::model::*;

const MIB: u64 = 1 << 20;

fn started(disk: &SimDisk, options: Options) -> DataDir<SimDisk> {
    let (mut dir, _) = reopen(disk, options).unwrap();
    make_spares(&mut dir);
    dir
}

fn make_spares(dir: &mut DataDir<SimDisk>) {
    while let Some(job) = dir.wal.spare_job() {
        dir.wal.add_spare(job.run().unwrap());
    }
}

fn append(dir: &mut DataDir<SimDisk>, bytes: u64) {
    let entry = command(dir.wal.last().index.0 + 1, 1, vec![3; bytes as usize]);
    dir.wal.append(hard_state(1, 1, 0), None, &[entry]).unwrap();
    dir.wal.sync().unwrap();
}

/// The lengths in MiB of the files whose names begin with `prefix`.
fn lengths(disk: &SimDisk, prefix: &str) -> Vec<u64> {
    let names = disk.names().into_iter().filter(|name| name.starts_with(prefix));
    names.map(|name| disk.open(&name, Access::Read).unwrap().len_bytes().unwrap() / MIB).collect()
}

#[test]
fn idle_member_uses_little_disk_space_across_restarts() {
    let disk = SimDisk::new(1);
    for _ in 0..4 {
        let mut dir = started(&disk, Options::default());
        append(&mut dir, 100);
        make_spares(&mut dir);
        assert!(dir.wal.has_spare() && dir.wal.has_reserve());
        assert_eq!(disk.used_bytes() / MIB, 5);
    }
}

#[test]
fn wal_segments_and_reserved_disk_space_double_in_size_up_to_their_limits() {
    let (disk, options) = (SimDisk::new(1), Options::for_disk(128 * MIB));
    let mut dir = started(&disk, options);
    let mut reserves = Vec::new();
    while lengths(&disk, "wal-").len() < 5 {
        append(&mut dir, MIB / 2);
        make_spares(&mut dir);
        reserves.extend(lengths(&disk, "reserve"));
    }
    reserves.dedup();
    assert_eq!(reserves, [2, 4, 8, 16]);
    assert_eq!(lengths(&disk, "wal-"), [1, 2, 4, 8, 8]);
    let last = dir.wal.last();
    drop(dir);
    assert_eq!(started(&disk, options).wal.last(), last);
    assert_eq!(lengths(&disk, "spare-"), [8]);
}

#[test]
fn wal_extends_a_preallocated_segment_that_was_too_short_for_an_append() {
    let disk = SimDisk::new(1);
    let mut dir = started(&disk, Options::default());
    append(&mut dir, 3 * MIB);
    make_spares(&mut dir);
    assert_eq!((lengths(&disk, "wal-"), lengths(&disk, "spare-")), (vec![1, 4], vec![4]));
}

#[test]
fn disk_space_reserve_grows_to_its_maximum_after_a_received_snapshot() {
    let disk = SimDisk::new(1);
    let mut dir = started(&disk, Options::default());
    dir.wal.append(hard_state(1, 1, 9), Some(&meta(9, 1)), &[]).unwrap();
    make_spares(&mut dir);
    assert_eq!(lengths(&disk, "reserve"), [16]);
}

#[test]
fn disk_space_reserve_stays_usable_when_it_cannot_grow() {
    let disk = SimDisk::new(1);
    let mut dir = started(&disk, Options::default());
    disk.set_capacity(Some(disk.used_bytes()));
    append(&mut dir, 3 * MIB / 2);
    assert!(dir.wal.spare_job().unwrap().run().is_err(), "no room for the next segment");
    dir.wal.spare_failed();
    let reserve = dir.wal.spare_job().unwrap().run().unwrap();
    dir.wal.add_spare(reserve);
    append(&mut dir, 3 * MIB / 2);
    assert_eq!((lengths(&disk, "wal-"), lengths(&disk, "reserve")), (vec![1, 2, 2], vec![]));
}

/// Earlier releases create the preallocated log files at their maximum length. A segment must
/// record the actual length of its file, or the next start reports it as damaged.
#[test]
fn wal_uses_the_full_length_of_an_oversized_preallocated_segment() {
    let (disk, options) = (SimDisk::new(1), Options::for_disk(64 * MIB));
    drop(started(&disk, options));
    for name in disk.names().iter().filter(|name| name.starts_with("spare-") || *name == "reserve")
    {
        disk.open(name, Access::Write).unwrap().allocate_zeros(4 * MIB).unwrap();
    }
    let mut dir = started(&disk, options);
    disk.set_capacity(Some(disk.used_bytes()));
    append(&mut dir, 3 * MIB);
    disk.set_capacity(None);
    drop(dir);
    assert_eq!(started(&disk, options).wal.last().index.0, 1);
    assert_eq!(lengths(&disk, "wal-"), [1, 4]);
}
