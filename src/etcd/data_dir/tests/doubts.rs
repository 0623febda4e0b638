//! Tests the import of logged requests whose outcome differs between etcd's members or releases,
//! and similar requests whose outcome is certain.

use prost::Message;

use crate::proto::authpb::{self, permission::Type};
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::request_op::Request as Op;

use super::messages::{Body, Entry, Header, Request};
use super::*;

const LEASE: i64 = 32;

/// A simulated etcd store with two users. User `root` has written `app/key` with a lease. User
/// `ann` has only write permission, for the prefix `app/`.
struct Etcd(Replay);

impl Etcd {
    fn new() -> Self {
        let convert = |txn| crate::api::etcd::convert::txn(txn).ok();
        let (machine, alarms) = (Machine::new(), BTreeSet::new());
        let mut etcd = Self(Replay {
            machine,
            alarms,
            repeats_a_range: false,
            history: History::Kept,
            convert,
        });
        let mut set_up = Vec::new();
        for name in ["root", "ann"] {
            let options = Some(authpb::UserAddOptions { no_password: true });
            let (user, role) = (name.to_owned(), name.to_owned());
            set_up.extend([
                Body::UserAdd(pb::AuthUserAddRequest {
                    name: name.into(),
                    options,
                    ..<_>::default()
                }),
                Body::RoleAdd(pb::AuthRoleAddRequest { name: name.into() }),
                Body::UserGrantRole(pb::AuthUserGrantRoleRequest { user, role }),
            ]);
        }
        set_up.extend([
            grant(Type::Write, "app0"),
            Body::AuthEnable(pb::AuthEnableRequest {}),
            Body::LeaseGrant(pb::LeaseGrantRequest { id: LEASE, ttl: 60 }),
            Body::Put(pb::PutRequest { key: "app/key".into(), lease: LEASE, ..<_>::default() }),
        ]);
        for body in set_up {
            etcd.send("root", body).expect("is certain");
        }
        etcd
    }

    fn store(&self) -> &Store {
        self.0.machine.store()
    }

    fn send(&mut self, user: &str, body: Body) -> Result<(), &'static str> {
        self.send_at(self.store().auth().revision(), user, body)
    }

    fn send_at(&mut self, auth_revision: u64, user: &str, body: Body) -> Result<(), &'static str> {
        let header = Some(Header { user: user.into(), auth_revision });
        let data = Request { header, body: Some(body) }.encode_to_vec().into();
        self.0.apply(&Entry { data, ..Entry::default() })
    }
}

fn grant(kind: Type, range_end: &'static str) -> Body {
    let (key, range_end) = ("app/".into(), range_end.into());
    let perm = Some(authpb::Permission { perm_type: kind.into(), key, range_end });
    Body::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest { name: "ann".into(), perm })
}

/// A transaction that reads `key` at `revision` and then deletes it.
fn read_and_delete(revision: i64, key: &'static str) -> Body {
    let read = Op::RequestRange(pb::RangeRequest { key: key.into(), revision, ..<_>::default() });
    let delete =
        Op::RequestDeleteRange(pb::DeleteRangeRequest { key: key.into(), ..<_>::default() });
    let success = [read, delete].map(|op| pb::RequestOp { request: Some(op) }).to_vec();
    Body::Txn(pb::TxnRequest { success, ..<_>::default() })
}

#[test]
fn import_refuses_a_transaction_with_a_write_and_a_failing_read() {
    for (user, revision) in [("root", 1), ("root", 99), ("ann", 0)] {
        let mut etcd = Etcd::new();
        let compact = pb::CompactionRequest { revision: 2, physical: false };
        etcd.send("root", Body::Compact(compact)).expect("is certain");
        etcd.send(user, read_and_delete(revision, "app/none")).expect("changes nothing anyway");
        etcd.send(user, read_and_delete(revision, "app/key")).expect_err("followers delete it");
    }
}

#[test]
fn import_applies_a_logged_transaction_only_if_its_user_has_permission() {
    let mut etcd = Etcd::new();
    etcd.send("nobody", read_and_delete(0, "app/key")).expect("is denied everywhere");
    assert_eq!(keys(etcd.store()), ["app/key"]);
    etcd.send("root", read_and_delete(2, "app/key")).expect("is applied everywhere");
    assert!(keys(etcd.store()).is_empty());
}

#[test]
fn import_refuses_a_lease_revocation_with_an_outdated_token() {
    let mut etcd = Etcd::new();
    let revoke = || Body::LeaseRevoke(pb::LeaseRevokeRequest { id: LEASE });
    etcd.send_at(1, "root", revoke()).expect_err("3.4 rejects it, and 3.5 does not");
    etcd.send_at(1, "ann", revoke()).expect("is rejected everywhere");
    assert_eq!(keys(etcd.store()), ["app/key"]);
    etcd.send("root", revoke()).expect("is applied everywhere");
    assert!(keys(etcd.store()).is_empty());
}

#[test]
fn import_refuses_a_permission_grant_for_an_empty_range() {
    Etcd::new().send("root", grant(Type::Read, "app")).expect_err("3.4 accepts it");
    Etcd::new().send("ann", grant(Type::Read, "app")).expect("is denied everywhere");
}

#[test]
fn import_fails_if_it_is_unknown_whether_etcd_narrowed_a_permission() {
    let mut etcd = Etcd::new();
    etcd.send("root", grant(Type::Read, "app0")).expect("replaces the key's only permission");
    etcd.send("root", grant(Type::Read, "app/z")).expect("is another range");
    etcd.send("root", grant(Type::Readwrite, "app/z")).expect("only widens the permission");
    etcd.send("root", grant(Type::Read, "app/z")).expect_err("etcd still permits writes");
}

#[test]
fn import_refuses_a_change_to_a_permission_stored_twice() {
    let role = |kinds: [Type; 2], second_end: &'static str| {
        let listed = kinds.into_iter().zip(["app0", second_end]).map(|(kind, end)| {
            authpb::Permission { perm_type: kind.into(), key: "app/".into(), range_end: end.into() }
        });
        let role = authpb::Role { name: "ann".into(), key_permission: listed.collect() };
        let mut etcd = Etcd::new();
        etcd.0.repeats_a_range =
            crate::backup::schema::repeats_a_range(role.encode_to_vec().into());
        etcd.send("root", grant(Type::Read, "app0"))
    };
    role([Type::Write; 2], "app0").expect_err("etcd keeps the second, and so permits writes");
    role([Type::Write; 2], "app1").expect("each range is listed once");
}

#[test]
fn import_refuses_a_change_to_a_permission_granted_twice() {
    let mut etcd = Etcd::new();
    etcd.send("root", grant(Type::Read, "app/z")).expect("is another range");
    etcd.send("root", grant(Type::Readwrite, "app/z")).expect("etcd may list it twice");
    let (role, key, range_end) = ("ann".into(), "app/".into(), "app0".into());
    let revoke = pb::AuthRoleRevokePermissionRequest { role, key, range_end };
    etcd.send("root", Body::RoleRevokePermission(revoke)).expect("leaves one range");
    etcd.send("root", grant(Type::Read, "app/z")).expect_err("etcd's second entry permits writes");
}

#[test]
fn import_refuses_a_nested_put_only_under_the_nospace_alarm() {
    let txn = |op| pb::TxnRequest {
        success: vec![pb::RequestOp { request: Some(op) }],
        ..<_>::default()
    };
    let put = || Op::RequestPut(pb::PutRequest { key: "app/new".into(), ..<_>::default() });
    let delete = || {
        Op::RequestDeleteRange(pb::DeleteRangeRequest { key: "app/key".into(), ..<_>::default() })
    };
    let nested = |op| Body::Txn(txn(Op::RequestTxn(txn(op))));
    let full = || {
        let mut etcd = Etcd::new();
        etcd.0.alarms.insert((1, pb::AlarmType::Nospace.into()));
        etcd
    };
    Etcd::new().send("root", nested(put())).expect("is applied everywhere");
    full().send("root", nested(put())).expect_err("releases differ");
    full().send("root", nested(Op::RequestTxn(txn(put())))).expect_err("at any depth");
    let mut unused_put = txn(delete());
    unused_put.failure = txn(Op::RequestTxn(txn(put()))).success;
    full().send("root", Body::Txn(unused_put)).expect_err("the quota counts both branches");

    let mut etcd = full();
    etcd.send("root", Body::Txn(txn(put()))).expect("is rejected everywhere");
    etcd.send("root", nested(delete())).expect("is applied everywhere");
    assert!(keys(etcd.store()).is_empty());
}

#[test]
fn import_hashes_the_empty_password_of_a_user_added_by_etcd_3_4() {
    let mut etcd = Etcd::new();
    let add = pb::AuthUserAddRequest { name: "bob".into(), ..<_>::default() };
    etcd.send("root", Body::UserAdd(add)).expect("is certain");
    let bob = etcd.store().auth().users().find(|user| user.name == "bob").expect("exists");
    let hash = std::str::from_utf8(&bob.password_hash).expect("is text");
    assert!(bcrypt::verify("", hash).expect("is a hash"));
}

#[test]
fn import_refuses_a_log_entry_that_makes_a_users_password_empty() {
    let change = |password: &str| {
        let (name, password) = ("ann".into(), password.into());
        let request = pb::AuthUserChangePasswordRequest { name, password, ..<_>::default() };
        Etcd::new().send("root", Body::UserChangePassword(request))
    };
    change("").expect_err("3.4 hashes it, and 3.5 stores no hash");
    change("secret").expect("is hashed everywhere");
}
