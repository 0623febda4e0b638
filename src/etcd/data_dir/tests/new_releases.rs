//! Tests that importing the files of etcd 3.6 and 3.7 yields the data that those releases served
//! (`testdata/README.md`).

use serde_json::{Map, Value, json};

use crate::backup::Backup;
use crate::kv::PermissionKind;

use super::*;

fn expected(case: &str) -> Value {
    let text = fs::read(Path::new(TESTDATA).join(case).join("expected.json")).expect("reads");
    serde_json::from_slice(&text).expect("is JSON")
}

fn latin1(bytes: &[u8]) -> String {
    bytes.iter().copied().map(char::from).collect()
}

fn assert_store(case: &str, store: &Store) {
    let key = |kv: KeyValue| {
        let KeyValue { create_revision, mod_revision, version, lease, .. } = kv;
        let fields = json!({ "value": latin1(&kv.value), "create_revision": create_revision,
            "mod_revision": mod_revision, "version": version, "lease": lease });
        (latin1(&kv.key), fields)
    };
    let role = |(name, permissions): (String, Vec<kv::Permission>)| {
        let row = |permission: &kv::Permission| {
            let kind = match permission.kind {
                PermissionKind::Read => "READ",
                PermissionKind::Write => "WRITE",
                PermissionKind::ReadWrite => "READWRITE",
            };
            [kind.to_owned(), latin1(&permission.key), latin1(&permission.range_end)]
        };
        (name, json!(permissions.iter().map(row).collect::<BTreeSet<_>>()))
    };
    let auth = store.auth();
    let mut expected = expected(case);
    // etcd's API reports a permission for the role `root` that is not stored, so do not expect it.
    if let Some(root) = expected["roles"].get_mut("root") {
        *root = json!([]);
    }
    let leases = store.leases().map(|lease| (lease.id.0.to_string(), json!(lease.ttl_s)));
    let found = json!({
        "revision": store.revision(),
        "keys": all_at(store, 0).expect("reads").into_iter().map(key).collect::<Map<_, _>>(),
        "leases": leases.collect::<Map<_, _>>(),
        "auth_enabled": auth.is_enabled(),
        "users": auth.users().map(|user| (user.name, json!(user.roles))).collect::<Map<_, _>>(),
        "roles": auth.roles().map(role).collect::<Map<_, _>>(),
    });
    for (item, value) in found.as_object().expect("an object") {
        assert_eq!(*value, expected[item], "{case}: {item}");
    }
}

#[test]
fn imported_directories_match_the_data_that_etcd_served() {
    let of_both = ["clean-stop", "killed-with-tail", "members-changed"];
    let of_both = of_both.iter().flat_map(|case| [format!("3.6/{case}"), format!("3.7/{case}")]);
    let others = ["3.6/updated-learner", "3.7/upgraded-from-3.5"].map(str::to_owned);
    for case in of_both.chain(others) {
        let expected = expected(&case);
        let members = expected["members"].as_object().expect("an object");
        let learners = expected["learners_in_raft"].as_array().expect("a list");
        let listed = |(name, member): (&String, &Value)| {
            let url = member["peer_urls"][0].as_str().expect("a URL");
            (name.clone(), url.to_owned(), learners.contains(&json!(name)))
        };
        let seen = |member: &Member| {
            (member.name.clone(), format!("http://{}", member.address()), member.is_learner)
        };
        for name in members.keys() {
            let fixture = Fixture::of(&format!("{case}/{name}"));
            assert_store(&case, fixture.machine().store());
            let opened = fixture.open().expect("opens");
            assert_eq!(json!(opened.offer().cluster_id.to_string()), expected["cluster_id"]);
            let found: BTreeSet<_> = opened.members().iter().map(seen).collect();
            assert_eq!(found, members.iter().map(listed).collect(), "{case}/{name}");
        }
    }
}

#[test]
fn imported_backups_match_the_data_that_etcd_served() {
    for case in ["3.6/backup", "3.7/backup"] {
        let file = fs::read(Path::new(TESTDATA).join(case).join("backup.db")).expect("reads");
        let backup = Backup::read(file.as_slice()).expect("is valid");
        assert_store(case, &backup.into_store().expect("is a store"));
    }
}

#[test]
fn import_fails_on_a_nested_put_logged_under_the_nospace_alarm() {
    let fixture = Fixture::of("3.6/refused-nested-put/m1");
    let error = fixture.load(History::Kept).expect_err("the outcome depends on the release");
    assert!(error.to_string().contains("nested put under the alarm NOSPACE"), "{error}");
}
