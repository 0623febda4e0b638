//! Tests of disk errors. After a failed write or sync, the log accepts no more writes.

use std::io::ErrorKind;

use super::model::*;
use crate::storage::Error;
use crate::storage::testing::{Fault, Life, SimDisk};

#[test]
fn storage_reports_every_disk_error_and_loses_no_durable_data() {
    let stride = if harness::sweep::is_whole() { 1 } else { 11 };
    for kind in [ErrorKind::Other, ErrorKind::StorageFull, ErrorKind::ReadOnlyFilesystem] {
        for at in (0..).step_by(stride) {
            let mut life = Life::new(77);
            life.disk.fault_at(at, Fault::Fail(kind));
            let mut failure = life.start().err();
            for _ in 0..50 {
                if failure.is_none() {
                    failure = life.step().err();
                }
            }
            let Some(failure) = failure else { break };
            let (Error::Io { source, path, .. } | Error::NoRoom { source, path }) = &failure else {
                panic!("{failure}")
            };
            assert_eq!(source.kind(), kind);
            assert!(path.starts_with("/sim"), "{failure}");
            assert_eq!(failure.is_full(), kind == ErrorKind::StorageFull);
            life.stop();
            if at % 2 == 0 {
                life.disk.power_cut();
            } else {
                life.disk.kill();
            }
            life.start().unwrap();
            life.stop();
            life.disk.power_cut();
            life.start().unwrap();
        }
    }
}

#[test]
fn wal_refuses_further_writes_after_a_disk_error() {
    for fail_sync in [true, false] {
        let disk = SimDisk::new(5);
        let (mut dir, _) = reopen(&disk, small()).unwrap();
        let entries = [command(1, 1, "one")];
        let hard_state = hard_state(1, 1, 0);
        disk.fault_at(disk.operations() + u64::from(fail_sync), Fault::Fail(ErrorKind::Other));
        let result = dir.wal.append(hard_state, None, &entries).and_then(|()| dir.wal.sync());
        assert!(matches!(result, Err(Error::Io { .. })));
        let again = [command(2, 1, "two")];
        let poisoned = |result| matches!(result, Err(Error::Poisoned { .. }));
        assert!(poisoned(dir.wal.append(hard_state, None, &again)));
        assert!(poisoned(dir.wal.sync()));
        assert!(poisoned(dir.wal.append(hard_state, None, &[])));
        assert!(dir.wal.spare_job().is_none());
    }
}

#[test]
fn storage_reports_a_full_disk_and_reopens_once_space_is_freed() {
    let mut life = Life::new(6);
    life.start().unwrap();
    for _ in 0..20 {
        life.append().unwrap();
        life.sync().unwrap();
    }
    life.disk.set_capacity(Some(40_000));
    let error = loop {
        if let Err(error) = life.append().and_then(|()| life.sync()) {
            break error;
        }
    };
    assert!(error.is_full(), "{error}");
    life.stop();
    life.disk.kill();
    // The restart fails too, because it needs a few free bytes.
    assert!(life.start().unwrap_err().is_full());
    life.stop();
    life.disk.set_capacity(None);
    life.disk.kill();
    life.start().unwrap();
    life.append().unwrap();
    life.sync().unwrap();
}

#[test]
fn read_error_is_not_reported_as_corruption() {
    let mut life = Life::new(9);
    life.start().unwrap();
    for _ in 0..60 {
        life.step().unwrap();
    }
    life.stop();
    for read in 0.. {
        let disk = life.disk.fork();
        disk.fail_read_at(disk.reads() + read, ErrorKind::Other);
        match reopen(&disk, small()) {
            Ok(_) => {
                assert!(read > 5, "a start must make more than five reads");
                break;
            }
            Err(error) => assert!(matches!(error, Error::Io { op: "read" | "rewrite", .. })),
        }
    }
}
