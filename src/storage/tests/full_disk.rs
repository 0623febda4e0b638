//! Tests of a full disk. The log first uses its reserve file and then waits for space.
//! Preallocation never takes the last free space.

use crate::raft::peer_claim::{Claim, ClaimCheck};
use crate::raft::types::{DirectoryId, Term};
use crate::storage::testing::SimDisk;
use crate::storage::{self, DataDir, Error, Options, PeerDirectories, Rejoined};

use super::model::*;

/// Opens a log, and preallocates its next segment and its reserve file.
fn ready(disk: &SimDisk) -> DataDir<SimDisk> {
    let (mut dir, _) = reopen(disk, small()).unwrap();
    while let Some(job) = dir.wal.spare_job() {
        let blank = job.run().unwrap();
        dir.wal.add_spare(blank);
    }
    assert!(dir.wal.has_spare() && dir.wal.has_reserve());
    dir
}

/// Appends entries until the disk is full. Returns the index of the last appended entry.
fn fill(dir: &mut DataDir<SimDisk>) -> u64 {
    for index in dir.wal.last().index.0 + 1.. {
        let entry = [command(index, 1, "x".repeat(200))];
        match dir.wal.append(hard_state(1, 1, 0), None, &entry).and_then(|()| dir.wal.sync()) {
            Ok(()) => {}
            Err(error) => {
                assert!(error.may_be_tried_again() && error.is_full(), "{error}");
                return index - 1;
            }
        }
    }
    unreachable!("no disk is that large")
}

#[test]
fn wal_on_a_full_disk_returns_a_retryable_error_once_its_reserved_space_is_used() {
    let disk = SimDisk::new(5);
    let mut dir = ready(&disk);
    disk.set_capacity(Some(disk.used_bytes()));
    let count = fill(&mut dir);
    assert!(!dir.wal.has_reserve() && !disk.names().contains(&"reserve".to_owned()));
    assert_eq!(fill(&mut dir), count, "a retry must fail in the same way");
    // Every acknowledged entry is durable.
    let after_cut = disk.fork();
    after_cut.power_cut();
    after_cut.set_capacity(None);
    let (found, _) = reopen(&after_cut, small()).unwrap();
    assert_eq!(found.wal.last().index.0, count);
    // With free space, the log continues normally.
    disk.set_capacity(Some(disk.used_bytes() + 2 * small().urgent_segment_bytes));
    assert!(fill(&mut dir) > count);
    disk.set_capacity(None);
    let entry = [command(dir.wal.last().index.0 + 1, 1, "more")];
    dir.wal.append(hard_state(1, 1, 0), None, &entry).unwrap();
    dir.wal.sync().unwrap();
}

#[test]
fn wal_preallocation_never_takes_the_last_free_disk_space() {
    let Options { segment_bytes, .. } = small();
    let disk = SimDisk::new(6);
    let (mut dir, _) = reopen(&disk, small()).unwrap();
    let used_bytes = disk.used_bytes();
    disk.set_capacity(Some(used_bytes + segment_bytes + small().reserve_bytes() - 1));
    let operations = disk.operations();
    let error = dir.wal.spare_job().unwrap().run().err().expect("too little is left");
    assert!(matches!(error, Error::NoRoom { .. }), "{error}");
    assert_eq!(
        (disk.operations(), disk.used_bytes()),
        (operations, used_bytes),
        "the job must not write to the disk"
    );
    dir.wal.spare_failed();
    // After the preallocation of a segment has failed, the next job creates the file that is
    // reserved for a full disk.
    let reserve = dir.wal.spare_job().unwrap().run().unwrap();
    dir.wal.add_spare(reserve);
    assert!(dir.wal.has_reserve() && !dir.wal.has_spare());
}

#[test]
fn disk_space_reserve_is_reused_after_a_restart() {
    let disk = SimDisk::new(7);
    drop(ready(&disk));
    disk.kill();
    disk.set_capacity(Some(disk.used_bytes() + 1024));
    let (mut dir, _) = reopen(&disk, small()).unwrap();
    while let Some(job) = dir.wal.spare_job() {
        match job.run() {
            Ok(blank) => dir.wal.add_spare(blank),
            Err(error) => panic!("{error}"),
        }
    }
    assert!(dir.wal.has_reserve());
}

#[test]
fn storage_opens_on_a_full_disk_by_using_its_reserved_space() {
    let disk = SimDisk::new(8);
    drop(ready(&disk));
    disk.kill();
    disk.set_capacity(Some(disk.used_bytes()));
    let (dir, _) = reopen(&disk, small()).unwrap();
    assert!(!dir.wal.has_reserve() && !disk.names().contains(&"reserve".to_owned()));
}

#[test]
fn directory_can_be_reset_on_a_full_disk() {
    let disk = SimDisk::new(10);
    drop(ready(&disk));
    disk.kill();
    disk.set_capacity(Some(disk.used_bytes()));
    let rejoined = Rejoined { cluster_id: identity().cluster_id, term: Term(7) };
    storage::begin_again(&disk, DirectoryId(8), rejoined).unwrap();
    assert_eq!(disk.names(), ["instances", "lock"]);
}

#[test]
fn recording_a_peers_directory_id_can_be_retried_after_a_full_disk() {
    let disk = SimDisk::new(9);
    let mut directories = PeerDirectories::open(&disk, DirectoryId(7)).unwrap();
    let member = |directory| {
        let directory = Some(DirectoryId(directory));
        Claim { id: node(2), directory, is_member: true, is_proven: true }
    };
    disk.set_capacity(Some(disk.used_bytes()));
    let error = directories.verify(&member(20)).unwrap_err();
    assert!(error.is_full(), "{error}");
    // The failed call recorded nothing, so another directory id is still accepted.
    disk.set_capacity(None);
    assert_eq!(directories.verify(&member(21)).unwrap(), ClaimCheck::Current);
    assert_eq!(directories.verify(&member(20)).unwrap(), ClaimCheck::Other);
}
