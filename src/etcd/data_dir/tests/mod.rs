//! Tests the import of the files that `testdata/make.sh` has made with etcd 3.5.30.

mod doubts;
mod new_releases;
mod releases;
mod written;

use tempfile::TempDir;

use crate::kv::{self, KeyValue, RangeRequest, Store};

use super::*;

const TESTDATA: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/etcd/data_dir/testdata");
const SEGMENT: &str = "member/wal/0000000000000000-0000000000000000.wal";
const DATABASE: &str = "member/snap/db";
/// Databases that have not applied the last entries of the log.
const BEHIND: [&str; 2] = ["before-users.db", "with-users.db"];

/// A copy of a data directory.
struct Fixture(TempDir);

impl Fixture {
    fn with(database: &str) -> Self {
        let fixture = Self::of("");
        fs::copy(Path::new(TESTDATA).join(database), fixture.path(DATABASE)).expect("copies");
        fixture
    }

    fn of(directory: &str) -> Self {
        let fixture = Self(tempfile::tempdir().expect("a directory"));
        let from = Path::new(TESTDATA).join(directory);
        for folder in ["member/snap", "member/wal"] {
            fs::create_dir_all(fixture.path(folder)).expect("creates");
            for name in file_names(&from.join(folder)).expect("lists") {
                fs::copy(from.join(folder).join(&name), fixture.path(folder).join(&name))
                    .expect("copies");
            }
        }
        fixture
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn open(&self) -> Result<DataDir, Error> {
        DataDir::open(&Paths::new(self.0.path(), None))
    }

    fn load(&self, history: History) -> Result<Machine, Error> {
        self.open()?.load(history, |txn| crate::api::etcd::convert::txn(txn).ok())
    }

    fn machine(&self) -> Machine {
        self.load(History::Kept).expect("loads")
    }

    /// Modifies the log. `edit` receives the segment's bytes and the offset of `text` in them.
    fn edit_log(&self, text: &[u8], edit: impl FnOnce(&mut Vec<u8>, usize)) {
        let mut bytes = fs::read(self.path(SEGMENT)).expect("reads");
        let at = bytes.windows(text.len()).position(|window| window == text).expect("is there");
        edit(&mut bytes, at);
        fs::write(self.path(SEGMENT), bytes).expect("writes");
    }
}

fn all_at(store: &Store, revision: i64) -> Result<Vec<KeyValue>, kv::Error> {
    let all = Bytes::from_static(b"\0");
    let range = RangeRequest { key: all.clone(), range_end: all, revision, ..Default::default() };
    store.range(&range).map(|response| response.kvs)
}

fn keys(store: &Store) -> Vec<String> {
    let kvs = all_at(store, 0).expect("reads");
    kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect()
}

#[test]
fn import_of_a_stopped_member_keeps_keys_history_leases_and_users() {
    let machine = Fixture::with(DATABASE).machine();
    let store = machine.store();
    assert_eq!(keys(store), ["app/b", "app/last", "counter", "kept2", "leased/new"]);
    assert_eq!((store.revision(), store.compacted_revision()), (15, 6));
    let counter = |revision| {
        let kvs = all_at(store, revision).expect("reads");
        let kv = kvs.into_iter().find(|kv| kv.key == "counter").expect("exists");
        (kv.create_revision, kv.mod_revision, kv.version, kv.value)
    };
    assert_eq!(counter(0), (5, 9, 3, "3".into()));
    assert_eq!(counter(6), (5, 6, 2, "2".into()));
    let leases: Vec<_> = store.leases().map(|lease| (lease.id.0, lease.ttl_s)).collect();
    assert_eq!(leases, [(32, 9000)]);
    let users: Vec<_> = store.auth().users().map(|user| user.name).collect();
    assert_eq!(users, ["alice", "bob", "root"]);
    assert!(store.auth().is_enabled());
}

#[test]
fn replaying_etcds_wal_gives_the_same_state_as_etcd_had() {
    let expected = Fixture::with(DATABASE).machine();
    let auth = |machine: &Machine| {
        let auth = machine.store().auth();
        let (users, roles): (Vec<_>, Vec<_>) = (auth.users().collect(), auth.roles().collect());
        (auth.is_enabled(), auth.revision(), users, roles)
    };
    for database in BEHIND {
        let fixture = Fixture::with(database);
        assert!(fixture.open().expect("opens").unapplied() > 10);
        let machine = fixture.machine();
        let (store, etcds) = (machine.store(), expected.store());
        for revision in 1..=etcds.revision() + 1 {
            assert_eq!(all_at(store, revision), all_at(etcds, revision), "{database} {revision}");
        }
        assert!(store.leases().eq(etcds.leases()), "{database}");
        assert_eq!(auth(&machine), auth(&expected), "{database}");
    }
}

#[test]
fn import_applies_the_membership_changes_in_etcds_log() {
    for database in [DATABASE, BEHIND[0]] {
        let opened = Fixture::with(database).open().expect("opens");
        let seen =
            |member: &Member| (member.name.clone(), member.address().to_owned(), member.is_learner);
        let mut members: Vec<_> = opened.members().iter().map(seen).collect();
        members.sort();
        let learner = (String::new(), "127.0.0.1:23802".to_owned(), true);
        assert_eq!(members, [learner, ("one".to_owned(), "127.0.0.1:23801".to_owned(), false)]);
        assert_eq!(opened.offer().turn(opened.voters(), &[]), Turn::Own);
    }
}

#[test]
fn import_without_history_keeps_the_current_keys() {
    let fixture = Fixture::with(DATABASE);
    let machine = fixture.load(History::Compacted).expect("loads");
    assert_eq!(all_at(machine.store(), 0), all_at(fixture.machine().store(), 0));
    assert_eq!(all_at(machine.store(), 14), Err(kv::Error::Compacted));
}

#[test]
fn import_without_history_fails_if_a_logged_transaction_reads_a_past_revision() {
    let error = Fixture::with(BEHIND[0]).load(History::Compacted).expect_err("reads revision 5");
    assert!(matches!(error, Error::Uncertain { .. }), "{error}");
}

#[test]
fn import_drops_a_torn_last_record_of_etcds_wal() {
    let cut: fn(&mut Vec<u8>, usize) = Vec::truncate;
    let unwritten: fn(&mut Vec<u8>, usize) = |bytes, at| {
        // Find the start of the record: it follows the length word, whose middle bytes are zero.
        let begin = (8..at).rev().find(|at| at % 8 == 0 && bytes[at - 7..at - 1] == [0; 6]);
        bytes[begin.expect("a length")..].fill(0);
    };
    for tear in [cut, unwritten] {
        let fixture = Fixture::with(BEHIND[1]);
        fixture.edit_log(b"app/last", tear);
        assert_eq!(keys(fixture.machine().store()), ["app/b", "counter", "kept2", "leased/new"]);
    }
}

#[test]
fn import_refuses_an_etcd_wal_with_a_damaged_record() {
    let fixture = Fixture::with(BEHIND[1]);
    fixture.edit_log(b"app/b", |bytes, at| bytes[at] ^= 1);
    let error = fixture.open().err().expect("the checksum differs");
    assert!(matches!(error, Error::Damaged { .. }), "{error}");
}

#[test]
fn import_refuses_an_etcd_directory_with_a_database_but_no_wal() {
    let fixture = Fixture::with(DATABASE);
    fs::rename(fixture.path("member/wal"), fixture.path("elsewhere")).expect("moves");
    assert!(Paths::new(fixture.0.path(), None).has_data().expect("looks"));
    assert!(matches!(fixture.open(), Err(Error::NoLog(_))));
    DataDir::open(&Paths::new(fixture.0.path(), Some(&fixture.path("elsewhere")))).expect("opens");
}

#[test]
fn import_refuses_an_etcd_directory_with_a_wal_but_no_database() {
    let fixture = Fixture::with(DATABASE);
    fs::remove_file(fixture.path(DATABASE)).expect("removes");
    assert!(Paths::new(fixture.0.path(), None).has_data().expect("looks"));
    assert!(matches!(fixture.open(), Err(Error::NoDatabase(_))));
}

#[test]
fn import_refuses_an_etcd_database_that_is_locked() {
    let fixture = Fixture::with(DATABASE);
    let etcd = File::open(fixture.path(DATABASE)).expect("opens");
    etcd.lock().expect("locks");
    assert!(matches!(fixture.open(), Err(Error::InUse)));
}
