//! Tests on the real file system, for behaviour that the simulated disk does not cover.

use std::fs;
use std::io::{ErrorKind, read_to_string};
use std::os::unix::fs::PermissionsExt;

use crate::raft::types::{DirectoryId, Term};
use crate::storage::wal::spare::{SpareJob, Zeros};
use crate::storage::{self, Disk as _, Error, Identity, Options, RealDisk, Rejoined};

use super::model::*;

#[test]
fn wal_on_a_real_disk_survives_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let disk = RealDisk::open(dir.path().join("deep/data")).unwrap();
    let options = Options {
        segment_bytes: 1 << 20,
        urgent_segment_bytes: 4096,
        recycled_max: 1,
        ..Options::default()
    };
    let (mut data, mut model) = reopen(&disk, options).unwrap();
    assert_eq!(model, Model::new());
    for round in 0..40_u64 {
        let term = 1 + round / 10;
        let first = 1 + round * 8;
        let entries: Vec<_> =
            (first..first + 10).map(|index| command(index, term, vec![7; 500])).collect();
        let hard_state = hard_state(term, 1, first - 1);
        data.wal.append(hard_state, None, &entries).unwrap();
        data.wal.sync().unwrap();
        model.append(hard_state, None, &entries);
        if let Some(job) = data.wal.spare_job() {
            let spare = std::thread::spawn(move || job.run()).join().unwrap().unwrap();
            data.wal.add_spare(spare);
        }
        if round % 15 == 14 {
            let meta = meta(first, term);
            take_snapshot(&mut data.wal, &data.snapshots, &meta).unwrap();
            model.release(&meta);
        }
        if round % 7 == 6 {
            drop(data);
            let (reopened, replayed) = reopen(&disk, options).unwrap();
            data = reopened;
            assert_eq!(replayed, model);
        }
    }
}

/// On `/dev/shm`, Linux cannot mark blocks as zeroed. That directory therefore tests the fallback,
/// which writes the zeros.
#[test]
fn preallocated_segment_reads_as_zeros_on_every_file_system() {
    for parent in [std::env::temp_dir(), "/dev/shm".into()] {
        let dir = tempfile::tempdir_in(parent).unwrap();
        let disk = RealDisk::open(dir.path()).unwrap();
        fs::write(dir.path().join("used"), vec![0xaa; 1 << 16]).unwrap();
        for (name, reuse) in [("new", false), ("used", true)] {
            let job = SpareJob::new(&disk, name.to_owned(), 1 << 16);
            SpareJob { reuse, zeros: Zeros::Allocated, ..job }.run().unwrap();
            assert!(
                fs::read(dir.path().join(name)).unwrap() == vec![0; 1 << 16],
                "{name} in {dir:?}"
            );
        }
    }
}

#[test]
fn opening_a_data_directory_fails_while_it_is_locked() {
    let dir = tempfile::tempdir().unwrap();
    let disk = RealDisk::open(dir.path()).unwrap();
    let (data, _) = reopen(&disk, small()).unwrap();
    // A clone of the snapshot store is enough to keep the directory locked.
    let snapshots = data.snapshots.clone();
    drop(data);
    let error = open(&disk, small()).err().unwrap();
    assert!(matches!(error, Error::Locked { .. }), "{error}");
    assert!(error.to_string().contains(dir.path().to_str().unwrap()), "{error}");
    drop(snapshots);
    open(&disk, small()).unwrap();
}

#[test]
fn directory_of_another_member_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let disk = RealDisk::open(dir.path()).unwrap();
    reopen(&disk, small()).unwrap();
    for foreign in
        [Identity { node_id: node(2), ..identity() }, Identity { cluster_id: 7, ..identity() }]
    {
        let error = storage::open(&disk, small(), foreign, &members()).err().unwrap();
        let text = error.to_string();
        assert!(matches!(error, Error::ForeignDirectory { .. }), "{text}");
        assert!(text.contains(&identity().to_string()), "{text}");
        assert!(text.contains(&foreign.to_string()), "{text}");
    }
    reopen(&disk, small()).unwrap();
}

/// The directory must be reported as belonging to another member. If it were reported as damaged,
/// its data would be removed.
#[test]
fn opening_another_members_rebuilt_directory_reports_a_wrong_owner_instead_of_damage() {
    let dir = tempfile::tempdir().unwrap();
    let disk = RealDisk::open(dir.path()).unwrap();
    let rejoined = Rejoined { cluster_id: identity().cluster_id, term: Term(7) };
    storage::begin_again(&disk, DirectoryId(8), rejoined).unwrap();
    reopen(&disk, small()).unwrap();
    let foreign = Identity { node_id: node(2), ..identity() };
    let error = storage::open(&disk, small(), foreign, &members()).err().unwrap();
    assert!(matches!(error, Error::ForeignDirectory { .. }), "{error}");
}

#[test]
fn permission_error_names_the_directory() {
    let dir = tempfile::tempdir().unwrap();
    let disk = RealDisk::open(dir.path()).unwrap();
    reopen(&disk, small()).unwrap();
    fs::set_permissions(dir.path().join("identity"), fs::Permissions::from_mode(0o000)).unwrap();
    // Opening succeeds if the test runs as root, which ignores file permissions.
    if let Err(error) = open(&disk, small()) {
        let Error::Io { path, op, source } = &error else { panic!("{error}") };
        assert_eq!((source.kind(), *op), (ErrorKind::PermissionDenied, "open"));
        assert_eq!(path, &dir.path().join("identity"));
    }
    let file = dir.path().join("a-file");
    fs::write(&file, "").unwrap();
    let error = RealDisk::open(&file).unwrap_err();
    assert!(error.to_string().starts_with("cannot create the directory"), "{error}");
}

#[test]
fn cluster_id_is_read_from_other_files_if_the_identity_file_is_damaged() {
    let dir = tempfile::tempdir().unwrap();
    let disk = RealDisk::open(dir.path()).unwrap();
    assert_eq!(storage::cluster(&disk).unwrap(), None, "it is empty");
    let (mut data, _) = reopen(&disk, small()).unwrap();
    data.wal.append(hard_state(1, 1, 0), None, &[command(1, 1, vec![7; 500])]).unwrap();
    data.wal.sync().unwrap();
    take_snapshot(&mut data.wal, &data.snapshots, &meta(1, 1)).unwrap();
    drop(data);
    fs::write(dir.path().join("identity"), "nonsense").unwrap();
    assert_eq!(storage::cluster(&disk).unwrap(), Some(identity().cluster_id), "the log");
    let names = storage::Disk::list(&disk).unwrap();
    for segment in names.iter().filter(|name| name.starts_with("wal-")) {
        fs::write(dir.path().join(segment), "nonsense").unwrap();
    }
    assert_eq!(storage::cluster(&disk).unwrap(), Some(identity().cluster_id), "the snapshot");
}

#[test]
fn resetting_a_directory_keeps_unrelated_files() {
    let dir = tempfile::tempdir().unwrap();
    let disk = RealDisk::open(dir.path()).unwrap();
    let (mut data, _) = reopen(&disk, small()).unwrap();
    data.wal.append(hard_state(1, 1, 0), None, &[command(1, 1, vec![7; 500])]).unwrap();
    data.wal.sync().unwrap();
    take_snapshot(&mut data.wal, &data.snapshots, &meta(1, 1)).unwrap();
    drop(data);
    fs::create_dir_all(dir.path().join("lost+found")).unwrap();
    fs::create_dir_all(dir.path().join("backups")).unwrap();
    fs::write(dir.path().join("old.db"), "an operator's").unwrap();
    let rejoined = Rejoined { cluster_id: identity().cluster_id, term: Term(7) };
    storage::begin_again(&disk, DirectoryId(8), rejoined).unwrap();
    let mut names: Vec<_> = fs::read_dir(dir.path())
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    assert_eq!(names, ["backups", "instances", "lock", "lost+found", "old.db"]);
    reopen(&disk, small()).unwrap();
}

#[test]
fn removed_file_is_unlinked_at_once_but_its_blocks_are_freed_later() {
    let dir = tempfile::tempdir().unwrap();
    let (removed, files) = std::sync::mpsc::sync_channel(1);
    let disk = RealDisk::open(dir.path()).unwrap().with_deferred_freeing(removed);
    for name in ["first", "second"] {
        fs::write(disk.path(name), name).unwrap();
        disk.remove(name).unwrap();
    }
    assert!(disk.list().unwrap().is_empty());
    assert_eq!(disk.remove("first").unwrap_err().kind(), ErrorKind::NotFound);
    let open: Vec<_> = files.try_iter().map(|file| read_to_string(file).unwrap()).collect();
    let is_ample = disk.free_bytes().unwrap() > storage::disk::AMPLE_FREE_BYTES;
    assert_eq!(open, Vec::from_iter(is_ample.then_some("first")), "the channel holds one file");
}
