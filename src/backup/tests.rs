//! Tests of exporting and importing backups, including backups written by etcd.

use prost::Message;
use sha2::{Digest, Sha256};

use super::cluster::Cluster;
use super::page::PAGE_BYTES;
use super::reader::Reader;
use super::{Backup, Content, Error, Export, schema};
use crate::kv::{
    AuthRequest, Command, DeleteRangeRequest, KeyValue, LeaseGrantRequest, LeaseId, LogPosition,
    Machine, Permission, PermissionKind, PutRequest, RangeRequest, SnapshotError, SnapshotLoader,
    Store,
};
use crate::proto::authpb;

/// A backup that `etcdctl` saved from etcd 3.5.1. Its history has writes, a compaction, a lease,
/// and a transaction with two puts. The last change is a deletion.
const OF_ETCD: &[u8] = include_bytes!("testdata/etcd-3.5.1.db");

/// A backup saved from etcd 3.5.30 after `etcdutl snapshot restore --bump-revision`.
const BUMPED: &[u8] = include_bytes!("testdata/etcd-3.5.30-bumped.db");

fn apply(machine: &mut Machine, command: Command) {
    let at = LogPosition { term: 1, index: machine.applied() + 1 };
    machine.apply(at, command).expect("an effect");
}

fn put(machine: &mut Machine, key: &str, value: &str, lease: i64) {
    let (key, value) = (key.to_owned().into(), value.to_owned().into());
    apply(machine, Command::Put(PutRequest { key, value, lease, ..PutRequest::default() }));
}

/// A store with two leases and `size` keys, some of which have long values.
fn filled(size: usize) -> Machine {
    let mut machine = Machine::new();
    for id in [-5, 7] {
        let id = LeaseId(id);
        apply(&mut machine, Command::LeaseGrant(LeaseGrantRequest { id, ttl_s: 60 }));
    }
    for key in 0..size {
        let value = "v".repeat(if key % 500 == 3 { 20_000 } else { key % 300 });
        let lease = if key % 10 == 1 { -5 } else { 0 };
        put(&mut machine, &format!("key/{:05}", key * 7919 % size), &value, lease);
    }
    machine
}

fn exported(machine: &Machine, keys_max: usize) -> Vec<u8> {
    let mut export = Export::new(machine.store(), 7, 3);
    let mut file = Vec::new();
    while let Some(bytes) = export.step(machine.store(), keys_max).expect("not replaced") {
        file.extend(bytes);
    }
    assert_eq!(export.total_bytes(), Some(file.len() as u64));
    file
}

/// Appends the hash, as `etcdctl` does.
fn saved(mut file: Vec<u8>) -> Vec<u8> {
    let hash = Sha256::digest(&file);
    file.extend(hash);
    file
}

fn imported(file: &[u8]) -> Result<Store, Error> {
    let backup = Backup::read(file)?;
    let mut store = SnapshotLoader::new();
    let written = backup.write(|chunk| store.chunk(&chunk));
    written.map_err(|_| Error::Content("no store"))?;
    store.finish().map_err(|_: SnapshotError| Error::Content("no store"))
}

fn all(store: &Store) -> Vec<KeyValue> {
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
    store.range(&all).expect("a read").kvs
}

#[test]
fn backup_export_is_deterministic_and_page_aligned() {
    for size in [0, 1, 3000] {
        let machine = filled(size);
        let file = exported(&machine, usize::MAX);
        assert_eq!(file.len() % PAGE_BYTES, 0);
        assert_eq!(exported(&machine, 7), file);
    }
}

#[test]
fn backup_export_and_import_round_trip() {
    for size in [0, 1, 60, 3000] {
        let mut machine = filled(size);
        for deleted_last in [false, true] {
            if deleted_last {
                let everything = ("key/00000".to_owned().into(), "key/00040".to_owned().into());
                let (key, range_end) = everything;
                let delete = DeleteRangeRequest { key, range_end, ..Default::default() };
                apply(&mut machine, Command::DeleteRange(delete));
            }
            let file = saved(exported(&machine, 100));
            let content = Content::check(&file[..]).expect("a sound file");
            let store = imported(&file).expect("a store");
            assert_eq!((content.revision, content.leases), (store.revision(), 2));
            assert_eq!(content.changes, all(&store).len() as u64);
            let original = machine.store();
            assert_eq!(store.revision(), original.revision());
            assert_eq!(all(&store), all(original));
            assert!(store.leases().eq(original.leases()));
            let compacted = if size == 0 { -1 } else { original.revision() };
            assert_eq!(store.compacted_revision(), compacted);
            let again = Machine::restore(store, 1);
            assert_eq!(
                imported(&saved(exported(&again, 100))).map(|s| all(&s)).ok(),
                Some(all(original))
            );
        }
    }
}

#[test]
fn users_and_roles_are_imported_from_a_backup() {
    let mut machine = filled(3);
    let name = |name: &str| name.to_owned();
    let permission =
        Permission { kind: PermissionKind::Write, key: "a".into(), range_end: "\0".into() };
    for request in [
        AuthRequest::UserAdd {
            name: name("root"),
            password_hash: "hash".into(),
            no_password: false,
        },
        AuthRequest::UserAdd { name: name("ann"), password_hash: "".into(), no_password: true },
        AuthRequest::RoleAdd { name: name("r") },
        AuthRequest::RoleGrantPermission { name: name("r"), permission: Some(permission) },
        AuthRequest::UserGrantRole { name: name("root"), role: name("root") },
        AuthRequest::UserGrantRole { name: name("ann"), role: name("r") },
        AuthRequest::Enable { secret: "secret".into() },
    ] {
        apply(&mut machine, Command::Auth(request));
    }
    let store = imported(&saved(exported(&machine, 100))).expect("a store");
    let (again, original) = (store.auth(), machine.store().auth());
    assert!(again.users().eq(original.users()) && again.roles().eq(original.roles()));
    assert_eq!((again.is_enabled(), again.revision()), (true, original.revision()));
    assert!(again.secret().is_empty(), "a backup does not allow signing tokens");
}

#[test]
fn backup_of_etcd_is_imported() {
    let content = Content::check(OF_ETCD).expect("a sound file");
    assert_eq!((content.revision, content.leases, content.users), (8, 1, 0));
    let store = imported(OF_ETCD).expect("a store");
    let kv = |key: &str, value: &str, (create, last, version): (i64, i64, i64), lease| KeyValue {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        create_revision: create,
        mod_revision: last,
        version,
        lease,
    };
    let lease = 2_324_035_629_365_671_432;
    let expected = [
        kv("a", "2", (2, 3, 2), 0),
        kv("big", &"z".repeat(9000), (6, 6, 1), 0),
        kv("leased", "x", (5, 5, 1), lease),
        kv("t1", "v1", (7, 7, 1), 0),
        kv("t2", "v2", (7, 7, 1), 0),
    ];
    assert_eq!(all(&store), expected);
    assert_eq!((store.revision(), store.compacted_revision()), (8, 8));
    let leases: Vec<_> = store.leases().map(|lease| (lease.id.0, lease.ttl_s)).collect();
    assert_eq!(leases, [(lease, 600)]);
    let mut machine = Machine::restore(store, 1);
    put(&mut machine, "a", "3", 0);
    assert_eq!(machine.store().revision(), 9);
}

#[test]
fn backup_with_bumped_revision_is_imported() {
    let content = Content::check(BUMPED).expect("a sound file");
    assert_eq!((content.revision, content.changes), (1004, 3));
    let store = imported(BUMPED).expect("a store");
    let revisions: Vec<_> = all(&store).into_iter().map(|kv| (kv.key, kv.mod_revision)).collect();
    assert_eq!(revisions, [("a".into(), 2), ("b".into(), 3), ("c".into(), 1004)]);
    assert_eq!(store.revision(), 1004);
}

#[test]
fn damaged_backup_is_refused() {
    let stride = if harness::sweep::is_whole() { 61 } else { 1021 };
    for at in (0..OF_ETCD.len()).step_by(stride) {
        let mut damaged = OF_ETCD.to_vec();
        damaged[at] ^= 1;
        assert!(matches!(imported(&damaged), Err(Error::HashDiffers)), "byte {at}");
        assert!(matches!(Content::check(&damaged[..]), Err(Error::HashDiffers)), "byte {at}");
    }
    for bytes in [0, 31, 32, 4096, OF_ETCD.len() - 1, OF_ETCD.len() - 32 - 4096] {
        let cut = &OF_ETCD[..bytes];
        imported(cut).expect_err("cut off");
    }
    imported(&saved(vec![0; 8192])).expect_err("no meta page");
}

#[test]
fn last_row_of_a_backup_has_the_current_revision_even_after_a_deletion() {
    let mut machine = filled(3);
    for key in ["key/00001", "key/00000", "key/00002"] {
        let delete = DeleteRangeRequest { key: key.into(), ..Default::default() };
        apply(&mut machine, Command::DeleteRange(delete));
        let file = saved(exported(&machine, 100));
        let reader = Reader::open(&file[..]).expect("a sound file");
        let keys = &reader.buckets().expect("buckets")[schema::KEYS.as_bytes()];
        let mut last = 0;
        let mut visit = |key: &[u8], _| schema::parse_revision(key).map(|row| last = row.0);
        reader.walk(keys, &mut visit).expect("rows");
        assert_eq!(last, machine.store().revision());
        assert_eq!(super::revision(&file[..]).ok(), Some(last));
    }
}

#[test]
fn backup_reader_merges_a_roles_permissions_for_the_same_key_range() {
    use authpb::permission::Type::{Read, Readwrite, Write};
    for (kinds, united) in [
        ([Read, Write], PermissionKind::ReadWrite),
        ([Readwrite, Read], PermissionKind::ReadWrite),
        ([Write, Write], PermissionKind::Write),
    ] {
        let permission =
            |kind: authpb::permission::Type, range_end: &'static str| authpb::Permission {
                perm_type: kind.into(),
                key: "a".into(),
                range_end: range_end.into(),
            };
        let key_permission =
            vec![permission(kinds[0], "b"), permission(Read, ""), permission(kinds[1], "b")];
        let role = authpb::Role { name: "r".into(), key_permission }.encode_to_vec();
        let (_, found) = schema::parse_role(role.into()).expect("a role");
        let found: Vec<_> =
            found.into_iter().map(|permission| (permission.range_end, permission.kind)).collect();
        assert_eq!(found, [("".into(), PermissionKind::Read), ("b".into(), united)]);
    }
}

#[test]
fn restore_with_a_revision_bump_keeps_the_keys_and_compacts_at_the_new_revision() {
    let read = || Backup::read(OF_ETCD).expect("a sound file");
    let mut store = SnapshotLoader::new();
    read().bump(1000).expect("room").write(|chunk| store.chunk(&chunk)).expect("a store");
    let store = store.finish().expect("a store");
    assert_eq!((store.revision(), store.compacted_revision()), (1008, 1008));
    assert_eq!(all(&store), all(&imported(OF_ETCD).expect("a store")));
    read().bump(u64::MAX).expect_err("the revision would overflow");
}

#[test]
fn backup_without_a_trailing_hash_is_read_and_its_structure_checked() {
    let database = &OF_ETCD[..OF_ETCD.len() - 32];
    let keys = |file| imported(file).map(|store| all(&store)).expect("a store");
    assert_eq!(keys(database), keys(OF_ETCD));
    let hash = |file| Backup::read(file).expect("a sound file").hash();
    assert_eq!(hash(database), hash(OF_ETCD));
    assert_eq!([database, OF_ETCD].map(|file| super::hash(file).unwrap()), [hash(OF_ETCD); 2]);

    let database = exported(&filled(300), 100);
    for end in (0..database.len()).step_by(PAGE_BYTES) {
        imported(&database[..end]).expect_err("cut off");
    }
    let is_tree =
        |at: &usize| database[at + 4..at + 10] == [0, 0, 0, 0, 2, 0] && database[at + 10] > 1;
    let leaves: Vec<_> = (0..database.len()).step_by(PAGE_BYTES).filter(is_tree).collect();
    assert!(leaves.len() > 10);
    for at in leaves {
        let (mut blank, mut shorter) = (database.clone(), database.clone());
        blank[at..at + PAGE_BYTES].fill(0);
        shorter[at + 10] -= 1;
        for damaged in [blank, shorter] {
            assert!(matches!(imported(&damaged), Err(Error::Damaged { .. })), "page at {at}");
        }
    }
}

#[test]
fn error_for_a_compressed_backup_names_the_format() {
    let formats: [(&[u8], &str); 3] =
        [(b"\x1f\x8b\x08", "gzip"), (b"\x28\xb5\x2f\xfd", "zstd"), (b"PK\x03\x04", "zip")];
    for ((magic, name), bytes) in formats.into_iter().zip([77, 512 + 32, 4096]) {
        let mut file = magic.to_vec();
        file.resize(bytes, 1);
        let error = imported(&file).expect_err("it is no database").to_string();
        assert!(error.contains("compressed") && error.contains(name), "{error}");
    }
}

/// A valid hash does not prove valid content: someone may have edited the file and rehashed it.
#[test]
fn reading_a_corrupt_backup_with_a_valid_hash_does_not_panic() {
    let small = exported(&filled(60), 100);
    let databases = [&OF_ETCD[..OF_ETCD.len() - 32], &small];
    let mut state = 1_u64;
    let mut random = || {
        state =
            state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as usize
    };
    for file in databases {
        for _ in 0..harness::sweep::size(300) {
            let mut changed = file.to_vec();
            for _ in 0..=random() % 3 {
                // Prefer the start of a page, which holds the header and the element offsets.
                let page = random() % (changed.len() / PAGE_BYTES) * PAGE_BYTES;
                let at = page + random() % if random() % 2 == 0 { 64 } else { PAGE_BYTES };
                changed[at] = random() as u8;
            }
            let file = saved(changed);
            let sound = Content::check(&file[..]).is_ok();
            // `Content::check` must accept every file that can be imported. The reverse need not
            // hold: the import has all keys in memory, and so finds more errors.
            assert!(sound || imported(&file).is_err(), "the check rejected an importable file");
        }
    }
}

/// The keys of the events from `revision` on. If `revision` is compacted, the error is the revision
/// at which a watch may resume.
fn watched(store: &Store, revision: i64) -> Result<Vec<bytes::Bytes>, i64> {
    let all = crate::kv::KeySet::new("\0".into(), "\0".into()).expect("all keys");
    let history = store.history(&all, revision, false, 100, 1 << 20).map_err(|at| at.revision)?;
    Ok(history.events.into_iter().map(|event| event.kv.key).collect())
}

#[test]
fn deletions_in_a_backups_last_revision_can_be_watched_after_a_restore() {
    use crate::kv::{RequestOp, TxnRequest};
    let delete = |key: &'static str| {
        RequestOp::DeleteRange(DeleteRangeRequest { key: key.into(), ..Default::default() })
    };
    let write = RequestOp::Put(PutRequest { key: "b".into(), ..Default::default() });
    for success in [vec![delete("\0")], vec![delete("c"), write, delete("a")]] {
        let mut machine = Machine::new();
        for key in ["\0", "a", "c"] {
            put(&mut machine, key, "", 0);
        }
        apply(&mut machine, Command::Txn(TxnRequest { success, ..Default::default() }));
        let (last, file) = (machine.store().revision(), exported(&machine, 1));
        let restored = |bump| {
            let backup = Backup::read(&file[..]).and_then(|backup| backup.bump(bump));
            Machine::restore(backup.expect("is valid").into_store().expect("a store"), 1)
        };
        assert_eq!(watched(restored(0).store(), last), watched(machine.store(), last));

        let bumped = restored(10);
        assert_eq!(watched(bumped.store(), last + 10), Ok(Vec::new()));
        // The last row of this export only records the revision, and changes no key. Earlier
        // releases also wrote such a row if the last change was a deletion.
        let marked = imported(&exported(&bumped, 1)).expect("a store");
        assert_eq!(watched(&marked, last + 10), Err(last + 11));
        assert_eq!(watched(&marked, last + 11), Ok(Vec::new()));
    }
}

#[test]
fn backup_omits_the_remaining_time_of_a_lease() {
    use prost::Message;
    let state = crate::kv::LeaseState { id: LeaseId(7), ttl_s: 600, remaining_s: 20 };
    let row = schema::Lease::decode(&schema::lease(state)[..]).expect("decodes");
    assert_eq!((row.id, row.ttl, row.remaining), (7, 600, 0));
}

#[test]
fn only_backups_written_by_raft_node_provide_a_cluster_id_and_members() {
    let text = r#"{"id":9,"peers":[{"id":4,"name":"a","address":"a:1","is_learner":false}]}"#;
    let cluster: Cluster = serde_json::from_str(text).expect("is the first format");
    assert_eq!(cluster.entry_of_backup(), ("raftNodeCluster1", text.into()));
    let machine = filled(3);
    let named = |mut export: Export| {
        let mut file = Vec::new();
        while let Some(bytes) = export.step(machine.store(), 100).expect("not replaced") {
            file.extend(bytes);
        }
        Cluster::of_backup(&file[..]).expect("reads")
    };
    let export = || Export::new(machine.store(), 7, 3);
    let last = LogPosition { term: 3, index: 7 };
    assert_eq!(named(export().naming(&cluster)), Some((cluster.clone(), last)));
    assert_eq!(named(export()), None);
    assert_eq!(named(export().for_member_of(&cluster, machine.store()).naming(&cluster)), None);
}
