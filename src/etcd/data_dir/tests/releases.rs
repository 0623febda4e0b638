//! Tests the import of the files that `testdata/make-releases.sh` has made with etcd 3.4.23 and
//! 3.5.16.

use crate::backup::{Backup, Content, Export};

use super::*;

const RECEIVED_SNAPSHOT: u64 = 0x19;

impl Fixture {
    /// The members as sorted `name=address` strings, with `?` appended for a learner.
    fn members(&self) -> Vec<String> {
        let line = |member: &Member| {
            format!(
                "{}={}{}",
                member.name,
                member.address(),
                if member.is_learner { "?" } else { "" }
            )
        };
        let mut members: Vec<_> = self.open().expect("opens").members().iter().map(line).collect();
        members.sort();
        members
    }

    /// The value of `key`, and the revision of the store.
    fn value(&self) -> (Bytes, i64) {
        let machine = self.machine();
        let kvs = all_at(machine.store(), 0).expect("reads");
        let kv = kvs.into_iter().find(|kv| kv.key == "key").expect("exists");
        (kv.value, machine.store().revision())
    }

    fn snapshot_file(&self) -> PathBuf {
        let names = file_names(&self.path("member/snap")).expect("lists");
        let name = names.iter().find(|name| *name != "db").expect("a snapshot");
        self.path("member/snap").join(name)
    }

    fn replace_in_database(&self, old: &[u8], new: &[u8]) {
        let mut bytes = fs::read(self.path(DATABASE)).expect("reads");
        while let Some(at) = bytes.windows(old.len()).position(|window| window == old) {
            bytes[at..at + new.len()].copy_from_slice(new);
        }
        fs::write(self.path(DATABASE), bytes).expect("writes");
    }
}

/// The directory of a former leader that received a snapshot, wrote `records` more log records, and
/// then crashed.
fn crashed_after_snapshot(records: usize) -> Fixture {
    let fixture = Fixture::of("3.5.16/voided");
    let bytes = Bytes::from(fs::read(fixture.path(SEGMENT)).expect("reads"));
    let (mut marks, mut count) = (Vec::new(), 0);
    let mut visit = |record: messages::EtcdRecord| {
        count += 1;
        marks.extend((record.kind == messages::EtcdRecord::SNAPSHOT).then_some(count));
        Ok(())
    };
    wal::read_segment(&bytes, &mut None, true, &mut visit).expect("is whole");
    // Truncate the segment `records` records after its last snapshot record. `marks` holds the
    // zero-based indexes of the snapshot records: record 0, the checksum seed, is not visited.
    let end = wal::record_ends(&bytes)[marks.last().expect("a snapshot") + records];
    fs::write(fixture.path(SEGMENT), &bytes[..end]).expect("writes");
    fixture
}

/// Restores the state from before etcd moved the received database into place.
fn uninstall_snapshot(fixture: &Fixture) {
    let received = fixture.path(&format!("member/snap/{RECEIVED_SNAPSHOT:016x}.snap.db"));
    fs::rename(fixture.path(DATABASE), received).expect("moves");
    let before = Path::new(TESTDATA).join("3.5.16/voided/before-snapshot.db");
    fs::copy(before, fixture.path(DATABASE)).expect("copies");
}

#[test]
fn import_recovers_member_promotions_and_updates_that_etcds_database_lacks() {
    let fixture = Fixture::of("3.5.16/promoted");
    let expected = ["m1=127.0.0.1:23801", "m2=localhost:23802", "m3=localhost:23803"];
    assert_eq!(fixture.members(), expected);
    let opened = fixture.open().expect("opens");
    let turn = opened.offer().turn(opened.voters(), &[]);
    assert!(matches!(turn, Turn::Missing(missing) if missing.len() == 2));

    fs::remove_file(fixture.snapshot_file()).expect("removes");
    assert_eq!(fixture.members(), expected, "from the log alone");
}

#[test]
fn import_does_not_wait_for_a_removed_member_that_etcds_database_still_lists() {
    let fixture = Fixture::of("3.5.16/forced");
    assert_eq!(fixture.members(), ["m1=127.0.0.1:23801"]);
    let opened = fixture.open().expect("opens");
    assert_eq!(opened.offer().turn(opened.voters(), &[]), Turn::Own);
    assert_eq!(fixture.value().0, "after");
}

#[test]
fn import_omits_a_second_learner_that_etcd_refused_to_add() {
    let members = Fixture::of("3.4/refused-learner").members();
    assert_eq!(members, ["=127.0.0.1:23802?", "m1=127.0.0.1:23801"]);
}

#[test]
fn import_of_a_restored_etcd_directory_uses_the_members_set_by_the_restore() {
    let fixture = Fixture::of("3.4/restored");
    assert_eq!(fixture.members(), ["m4=127.0.0.1:23804", "m5=127.0.0.1:23805"]);
    assert_eq!(fixture.value(), ("value".into(), 2));
}

#[test]
fn import_from_etcd_3_6_takes_the_members_from_the_database() {
    let fixture = Fixture::of("3.5.16/promoted");
    fixture.replace_in_database(b"3.5.0", b"3.6.0");
    // The database lacks the first learner's promotion, but the import finds it in the snapshot's
    // list of voters.
    let expected = ["=127.0.0.1:23802", "=127.0.0.1:23803?", "m1=127.0.0.1:23801"];
    assert_eq!(fixture.members(), expected);
}

#[test]
fn import_from_etcd_3_6_fails_if_an_unapplied_entry_adds_a_second_learner() {
    let fixture = Fixture::of("3.4/refused-learner");
    fixture.replace_in_database(b"3.4.0", b"3.6.0");
    let error = fixture.open().err().expect("the limit is not known");
    assert!(error.to_string().contains("--max-learners"), "{error}");
}

#[test]
fn import_skips_etcd_log_entries_that_a_received_snapshot_discarded() {
    let fixture = crashed_after_snapshot(1);
    let (value, revision) = fixture.value();
    assert_eq!(value, "new");
    assert_eq!(fixture.open().expect("opens").offer().last.index, RECEIVED_SNAPSHOT);

    uninstall_snapshot(&fixture);
    assert_eq!(fixture.value(), (value.clone(), revision));
    assert_eq!(Fixture::of("3.5.16/voided").value(), (value, revision + 1), "a later write counts");
}

#[test]
fn import_ignores_an_etcd_snapshot_beyond_the_recorded_commit_index() {
    let fixture = crashed_after_snapshot(0);
    uninstall_snapshot(&fixture);
    let last = fixture.open().expect("opens").offer().last;
    let installed = crashed_after_snapshot(1).open().expect("opens").offer().last;
    assert!(last.index > installed.index && last < installed, "the stale log loses: {last:?}");
}

#[test]
fn import_fails_if_the_file_of_a_snapshot_that_etcd_received_is_missing() {
    let fixture = crashed_after_snapshot(1);
    fs::write(fixture.snapshot_file(), "damaged").expect("writes");
    let error = fixture.open().err().expect("the discarded entries cannot be identified");
    assert!(matches!(error, Error::Damaged { .. }), "{error}");
}

#[test]
fn import_accepts_an_etcd_database_compacted_at_revision_zero() {
    let fixture = Fixture::of("3.4/refused-learner");
    assert_eq!(fixture.value(), ("value".into(), 2));
    let file = fs::read(fixture.path(DATABASE)).expect("reads");
    assert!(file.windows(18).any(|window| window == b"finishedCompactRev"));
    assert_eq!(Content::check(file.as_slice()).expect("is valid").revision, 2);
    assert_eq!(Backup::read(file.as_slice()).expect("is valid").keys(), 1);
}

#[test]
fn import_refuses_an_unknown_etcd_storage_version() {
    let machine = Machine::new();
    let (mut export, mut file) = (Export::new(machine.store(), 2, 1), Vec::new());
    while let Some(bytes) = export.step(machine.store(), 100).expect("not replaced") {
        file.extend(bytes);
    }
    for (version, is_known) in [
        (b"3.6.1", true),
        (b"3.5.0", true),
        (b"3.7.0", true),
        (b"3.8.0", false),
        (b"4.0.0", false),
        (b"later", false),
    ] {
        let fixture = Fixture::of("3.4/restored");
        fs::write(fixture.path(DATABASE), &file).expect("writes");
        fixture.replace_in_database(b"3.6.0", version);
        let file = fs::read(fixture.path(DATABASE)).expect("reads");
        let errors = [
            fixture.open().err().map(|error| error.to_string()),
            Content::check(file.as_slice()).err().map(|error| error.to_string()),
            Backup::read(file.as_slice()).err().map(|error| error.to_string()),
        ];
        for error in errors {
            let names_version = error.map(|error| error.contains("storage version"));
            assert_eq!(names_version, (!is_known).then_some(true), "{version:?}");
        }
    }
}
