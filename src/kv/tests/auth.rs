//! Tests of permissions, and of the administration of users and roles.
//! `tests/sim/components/users.rs` also compares random requests with a model.

use super::*;
use crate::kv::{
    Access, AuthAnswer, AuthRequest, Envelope, Identity, KeySet, LeaseGrantRequest, LeaseId,
    LeaseRevokeRequest, Permission, PermissionKind, Principal, SnapshotCursor, SnapshotLoader,
};

impl Node {
    /// A node with authentication on. Each `(user, kind, key, range_end)` in `roles` grants that
    /// permission to that user, through a role of the same name.
    fn with_users(roles: &[(&str, PermissionKind, &str, &str)]) -> Self {
        let mut node = Self::new();
        node.administer(add_user("root")).unwrap();
        node.administer(grant_role("root", "root")).unwrap();
        for (name, kind, key, end) in roles {
            if node.administer(add_user(name)).is_ok() {
                node.administer(AuthRequest::RoleAdd { name: (*name).to_owned() }).unwrap();
                node.administer(grant_role(name, name)).unwrap();
            }
            node.administer(grant(name, *kind, key, end)).unwrap();
        }
        node.administer(AuthRequest::Enable { secret: bytes("secret") }).unwrap();
        node
    }

    fn apply_as(
        &mut self,
        principal: Principal,
        command: impl Into<Command>,
    ) -> Result<Response, Error> {
        self.index += 1;
        let envelope = Envelope { origin: principal, command: command.into() };
        let decoded = Envelope::decode(&envelope.encode()).expect("just encoded");
        assert_eq!(decoded, envelope);
        let answer = self.machine.apply_and_answer(at(self.index), envelope)?;
        Ok(answer.read(self.machine.store()).expect("the store was not replaced"))
    }

    fn administer(&mut self, request: AuthRequest) -> Result<AuthAnswer, Error> {
        self.apply_as(Principal::Member, request).map(|response| match response {
            Response::Auth(response) => response.answer,
            other => panic!("{other:?}"),
        })
    }

    fn auth_revision(&self) -> u64 {
        self.machine.store().auth().revision()
    }

    fn identity(&self, user: &str) -> Identity {
        Identity { user: user.into(), revision: self.auth_revision() }
    }

    /// Applies `command` as `user`, and returns the error, if any.
    fn refusal(&mut self, user: &str, command: impl Into<Command>) -> Option<Error> {
        let principal = Principal::Client(self.identity(user));
        self.apply_as(principal, command).err()
    }
}

fn add_user(name: &str) -> AuthRequest {
    AuthRequest::UserAdd { name: name.to_owned(), password_hash: bytes("hash"), no_password: false }
}

fn grant_role(name: &str, role: &str) -> AuthRequest {
    AuthRequest::UserGrantRole { name: name.to_owned(), role: role.to_owned() }
}

fn grant(name: &str, kind: PermissionKind, key: &str, range_end: &str) -> AuthRequest {
    let permission = Some(Permission { kind, key: bytes(key), range_end: bytes(range_end) });
    AuthRequest::RoleGrantPermission { name: name.to_owned(), permission }
}

const DENIED: Option<Error> = Some(Error::PermissionDenied);

#[test]
fn permission_check_combines_the_key_ranges_of_all_roles_of_the_user() {
    use PermissionKind::{Read, ReadWrite, Write};
    let mut node = Node::with_users(&[
        ("ann", Read, "a", "c"),
        ("ann", Write, "c", "e"),
        ("ann", ReadWrite, "c", ""),
        ("bob", ReadWrite, "m", "\0"),
    ]);
    let read = |node: &Node, user: &str, key: &str, end: &str| {
        let identity = node.identity(user);
        node.machine.store().permits(&identity, Access::Range(&between(key, end))).err()
    };
    assert_eq!(read(&node, "ann", "a", "c"), None);
    assert_eq!(read(&node, "ann", "a", "c\0"), None, "adjacent ranges are merged");
    assert_eq!(read(&node, "ann", "a", "d"), DENIED);
    assert_eq!(read(&node, "ann", "a", "\0"), DENIED);
    assert_eq!(read(&node, "bob", "m", "\0"), None);
    assert_eq!(read(&node, "bob", "x", "z"), None);
    assert_eq!(read(&node, "bob", "l", ""), DENIED);
    assert_eq!(node.refusal("ann", put("b", "")), DENIED, "key b is read-only for ann");
    assert_eq!(node.refusal("ann", put("d", "")), None);
    assert_eq!(node.refusal("ann", delete("c", "e")), None);
    assert_eq!(node.refusal("ann", delete("c", "f")), DENIED);
    assert_eq!(node.refusal("nobody", put("a", "")), DENIED);
    assert_eq!(node.refusal("root", put("a", "")), None);
}

/// Guards against CVE-2026-44283.
#[test]
fn response_that_reveals_a_key_needs_read_permission() {
    let mut node = Node::with_users(&[("ann", PermissionKind::Write, "a", "b")]);
    assert_eq!(node.refusal("ann", put("a", "")), None);
    assert_eq!(node.refusal("ann", PutRequest { prev_kv: true, ..put("a", "") }), DENIED);
    assert_eq!(
        node.refusal("ann", DeleteRangeRequest { prev_kv: true, ..delete("a", "") }),
        DENIED
    );
    let inner = RequestOp::Put(PutRequest { prev_kv: true, ..put("a", "") });
    let txn = TxnRequest { success: vec![inner], ..TxnRequest::default() };
    assert_eq!(node.refusal("ann", txn), DENIED);
    let keeping = PutRequest { ignore_value: true, ..put("a", "") };
    assert_eq!(node.refusal("ann", keeping), None, "as in etcd, ignore_value is not a read");
}

/// Guards against CVE-2026-33343 and CVE-2026-44283.
#[test]
fn txn_needs_permission_for_both_branches_at_any_depth() {
    let mut node = Node::with_users(&[("ann", PermissionKind::ReadWrite, "a", "b")]);
    let txn = |ops: Vec<RequestOp>| TxnRequest { success: ops, ..TxnRequest::default() };
    let never = || vec![compare("a", CompareResult::Greater, CompareTarget::Version(99))];
    assert_eq!(node.refusal("ann", txn(vec![RequestOp::Put(put("a", ""))])), None);
    for op in [
        RequestOp::Range(get("x")),
        RequestOp::Put(put("x", "")),
        RequestOp::DeleteRange(delete("x", "")),
    ] {
        let inner = RequestOp::Txn(txn(vec![op.clone()]));
        let deeper = RequestOp::Txn(txn(vec![inner.clone()]));
        for op in [op, inner, deeper] {
            assert_eq!(node.refusal("ann", txn(vec![op.clone()])), DENIED, "{op:?}");
            let not_taken = TxnRequest { compare: never(), ..txn(vec![op.clone()]) };
            assert_eq!(node.refusal("ann", not_taken), DENIED, "{op:?}");
            let otherwise = TxnRequest { failure: vec![op.clone()], ..TxnRequest::default() };
            assert_eq!(node.refusal("ann", otherwise), DENIED, "{op:?}");
        }
    }
    let target = CompareTarget::Version(0);
    let compared = vec![compare("x", CompareResult::Equal, target)];
    let request = TxnRequest { compare: compared, ..txn(vec![RequestOp::Put(put("a", ""))]) };
    assert_eq!(node.refusal("ann", request), DENIED, "comparing key x needs read permission");
    let nothing = node.apply_as(Principal::default(), TxnRequest::default());
    assert!(nothing.is_ok(), "as in etcd, an empty transaction needs no identity");
}

#[test]
fn revoke_needs_write_permission_for_attached_keys() {
    let mut node = Node::with_users(&[("ann", PermissionKind::ReadWrite, "a", "c")]);
    let lease = LeaseGrantRequest { id: LeaseId(7), ttl_s: 9 };
    assert_eq!(node.apply_as(Principal::default(), lease).err(), Some(Error::UserEmpty));
    assert_eq!(node.refusal("ann", lease), None);
    let attached = |key| PutRequest { lease: 7, ..put(key, "") };
    assert_eq!(node.refusal("ann", attached("a")), None);
    assert_eq!(node.refusal("root", attached("x")), None);
    assert_eq!(node.refusal("ann", attached("b")), DENIED);
    let inner = TxnRequest { success: vec![RequestOp::Put(attached("b"))], ..Default::default() };
    assert_eq!(node.refusal("ann", inner), DENIED);
    let revoke = LeaseRevokeRequest { id: LeaseId(7), expired_in: None };
    assert_eq!(node.refusal("ann", revoke), DENIED);
    let access_error = |access| node.machine.store().permits(&node.identity("ann"), access).err();
    assert_eq!(access_error(Access::LeaseRenewal(LeaseId(7))), DENIED);
    assert_eq!(access_error(Access::LeaseKeys(LeaseId(7))), DENIED);
    assert_eq!(access_error(Access::LeasesKeys(&[LeaseId(3), LeaseId(7)])), DENIED);
    assert_eq!(access_error(Access::LeaseKeys(LeaseId(3))), None, "there is no such lease");
    let expired = LeaseRevokeRequest { id: LeaseId(7), expired_in: Some(1) };
    assert!(node.apply_as(Principal::default(), expired).is_ok(), "expiry needs no permission");
}

#[test]
fn request_with_an_old_auth_revision_is_refused() {
    let mut node = Node::with_users(&[("ann", PermissionKind::ReadWrite, "a", "")]);
    let before = node.identity("ann");
    node.administer(add_user("carl")).unwrap();
    let late = node.apply_as(Principal::Client(before.clone()), put("a", ""));
    assert_eq!(late, Err(Error::OldAuthRevision));
    let compact = CompactionRequest { revision: 1 };
    let old_root = Principal::Client(Identity { user: "root".into(), ..before });
    assert!(node.apply_as(old_root, compact).is_ok(), "root may compact with an old auth revision");
    assert_eq!(node.refusal("ann", compact), DENIED);
    assert_eq!(node.apply_as(Principal::default(), compact), Err(Error::UserEmpty));
    assert_eq!(node.refusal("gone", compact), Some(Error::UserNotFound));
}

#[test]
fn stale_auth_revision_is_accepted_when_a_request_accesses_no_key() {
    let mut node = Node::with_users(&[("ann", PermissionKind::ReadWrite, "a", "")]);
    let (empty, attached) = (LeaseId(7), LeaseId(8));
    for id in [empty, attached] {
        node.apply_as(Principal::Member, LeaseGrantRequest { id, ttl_s: 9 }).unwrap();
    }
    node.apply_as(Principal::Member, PutRequest { lease: attached.0, ..put("a", "") }).unwrap();
    let [ann, root] = ["ann", "root"].map(|user| node.identity(user));
    node.administer(add_user("carl")).unwrap();
    let (old, range) = (Some(Error::OldAuthRevision), get("a"));
    let store = node.machine.store();
    let access_error = |identity: &Identity, access| store.permits(identity, access).err();
    assert_eq!(access_error(&ann, Access::Anything), None);
    assert_eq!(access_error(&ann, Access::LeaseRenewal(empty)), None);
    assert_eq!(access_error(&ann, Access::LeaseRenewal(attached)), old);
    assert_eq!(access_error(&ann, Access::LeaseKeys(attached)), old);
    assert_eq!(access_error(&root, Access::LeaseRenewal(attached)), None);
    assert_eq!(access_error(&root, Access::Range(&range)), old);
    assert_eq!(access_error(&Identity::default(), Access::Anything), Some(Error::UserEmpty));

    // Every release rejects a stale auth revision when it applies a command. So the command
    // succeeds only if the proposing member first replaced that revision with the current one.
    let revoke = |id| Command::LeaseRevoke(LeaseRevokeRequest { id, expired_in: None });
    let grant = Command::LeaseGrant(LeaseGrantRequest { id: LeaseId(9), ttl_s: 9 });
    for (identity, command, renewed) in [
        (&ann, grant, true),
        (&ann, revoke(attached), false),
        (&ann, revoke(empty), true),
        (&ann, Command::Put(put("a", "")), false),
        (&root, revoke(attached), true),
    ] {
        let mut principal = Principal::Client(identity.clone());
        assert_eq!(node.apply_as(principal.clone(), command.clone()).err(), old, "{command:?}");
        node.machine.store().renew_identity(&mut principal, &command);
        let refusal = node.apply_as(principal, command.clone()).err();
        assert_eq!(refusal, old.filter(|_| !renewed), "{command:?}");
    }
}

/// Guards against security advisory GHSA-xg4h-6gfc-h4m8.
#[test]
fn open_ended_watch_needs_an_open_ended_permission() {
    let node = Node::with_users(&[
        ("ann", PermissionKind::Read, "a", ""),
        ("bob", PermissionKind::Read, "a", "\0"),
    ]);
    let watch = |user: &str, end: &str| {
        let keys = KeySet::new(bytes("a"), bytes(end)).expect("not empty");
        node.machine.store().permits(&node.identity(user), Access::Watch(&keys)).err()
    };
    assert_eq!(watch("ann", ""), None);
    assert_eq!(watch("ann", "\0"), DENIED);
    assert_eq!(watch("bob", "\0"), None);
}

#[test]
fn auth_admin_errors_match_etcd() {
    let mut node = Node::new();
    let name = |name: &str| name.to_owned();
    let revision = |node: &Node| node.auth_revision();
    let enable = || AuthRequest::Enable { secret: bytes("secret") };
    assert_eq!(node.administer(enable()), Err(Error::RootUserMissing));
    node.administer(add_user("root")).unwrap();
    assert_eq!(node.administer(enable()), Err(Error::RootRoleMissing));
    node.administer(grant_role("root", "root")).unwrap();
    let before = revision(&node);
    for (request, error) in [
        (add_user(""), Error::UserEmpty),
        (add_user("root"), Error::UserExists),
        (AuthRequest::UserGet { name: name("x") }, Error::UserNotFound),
        (AuthRequest::UserDelete { name: name("x") }, Error::UserNotFound),
        (grant_role("x", "r"), Error::UserNotFound),
        (grant_role("root", "r"), Error::RoleNotFound),
        (
            AuthRequest::UserRevokeRole { name: name("root"), role: name("r") },
            Error::RoleNotGranted,
        ),
        (AuthRequest::RoleAdd { name: name("") }, Error::RoleEmpty),
        (AuthRequest::RoleGet { name: name("r") }, Error::RoleNotFound),
        (AuthRequest::RoleDelete { name: name("r") }, Error::RoleNotFound),
        (grant("r", PermissionKind::Read, "a", ""), Error::RoleNotFound),
        (grant("r", PermissionKind::Read, "", ""), Error::InvalidAuthManagement),
        (grant("r", PermissionKind::Read, "b", "a"), Error::InvalidAuthManagement),
        (
            AuthRequest::RoleGrantPermission { name: name("r"), permission: None },
            Error::PermissionMissing,
        ),
    ] {
        assert_eq!(node.administer(request.clone()), Err(error), "{request:?}");
    }
    assert_eq!(revision(&node), before, "rejected requests keep the auth revision");
    node.administer(grant_role("root", "root")).unwrap();
    node.administer(enable()).unwrap();
    assert_eq!(revision(&node), before, "a repeated grant and Enable keep the auth revision");
    for request in [
        AuthRequest::UserDelete { name: name("root") },
        AuthRequest::UserRevokeRole { name: name("root"), role: name("root") },
        AuthRequest::RoleDelete { name: name("root") },
    ] {
        assert_eq!(node.administer(request), Err(Error::InvalidAuthManagement));
    }
    node.administer(AuthRequest::Disable).unwrap();
    assert_eq!(revision(&node), before + 1);
    node.administer(AuthRequest::Disable).unwrap();
    assert_eq!(revision(&node), before + 1);
    node.administer(AuthRequest::UserDelete { name: name("root") }).unwrap();
}

#[test]
fn user_may_read_their_own_account_and_roles() {
    let mut node = Node::with_users(&[
        ("ann", PermissionKind::Read, "a", "b"),
        ("bob", PermissionKind::Read, "a", "b"),
    ]);
    let name = |name: &str| name.to_owned();
    assert_eq!(node.refusal("ann", AuthRequest::UserGet { name: name("ann") }), None);
    assert_eq!(node.refusal("ann", AuthRequest::UserGet { name: name("bob") }), DENIED);
    assert_eq!(node.refusal("ann", AuthRequest::RoleGet { name: name("ann") }), None);
    assert_eq!(node.refusal("ann", AuthRequest::RoleGet { name: name("bob") }), DENIED);
    assert_eq!(node.refusal("ann", AuthRequest::UserList), DENIED);
    let change = AuthRequest::UserChangePassword { name: name("ann"), password_hash: bytes("") };
    assert_eq!(node.refusal("ann", change), DENIED, "as in etcd, only root changes passwords");
    assert!(node.apply_as(Principal::default(), AuthRequest::Status).is_ok());
}

#[test]
fn users_and_roles_survive_in_a_snapshot() {
    let mut node = Node::with_users(&[
        ("ann", PermissionKind::Read, "a", "c"),
        ("ann", PermissionKind::Write, "b", "\0"),
        ("bob", PermissionKind::ReadWrite, "x", ""),
    ]);
    let credentials = |node: &Node| {
        ["root", "ann", "bob", "x"].map(|name| node.machine.store().auth().credential(name))
    };
    let store = node.machine.store();
    let (mut cursor, mut loader) = (SnapshotCursor::new(store), SnapshotLoader::new());
    while let Some(chunk) = cursor.next_chunk(store, 10).unwrap() {
        loader.chunk(&chunk).unwrap();
    }
    let restored = Machine::restore(loader.finish().unwrap(), node.index);
    let switch = node.machine.auth_switch();
    let mut again = Node { machine: restored, index: node.index };
    assert_eq!(credentials(&again), credentials(&node));
    assert_eq!(again.machine.store().size_bytes(), node.machine.store().size_bytes());
    assert_eq!(again.machine.store().auth().secret(), node.machine.store().auth().secret());
    for node in [&mut node, &mut again] {
        assert_eq!(node.refusal("ann", put("b", "")), None);
        assert_eq!(node.refusal("ann", put("a", "")), DENIED);
        assert_eq!(node.administer(AuthRequest::RoleList).unwrap(), names(&["ann", "bob"]));
    }
    let mut empty = Machine::new();
    let empty_switch = empty.auth_switch();
    assert_eq!(empty_switch.revision(), None);
    drop(empty.replace(again.machine));
    assert_eq!(empty_switch.revision(), switch.revision(), "the switch tracks the new store");
}

fn names(names: &[&str]) -> AuthAnswer {
    AuthAnswer::Names(names.iter().map(|name| (*name).to_owned()).collect())
}

#[test]
fn command_without_a_user_is_encoded_in_format_version_1() {
    let command = Command::Put(put("k", "vw"));
    assert_eq!(&Envelope::from(command.clone()).encode()[..], b"\x01\x01\x00\x01k\x02vw\x00");
    let identity = Identity { user: "ann".into(), revision: 9 };
    let principal = Principal::Client(identity);
    let of_ann = Envelope { origin: principal, command: command.clone() }.encode();
    assert_eq!(&of_ann[..], b"\x02\x03ann\x09\x01\x00\x01k\x02vw\x00");
    assert!(Command::decode(&of_ann).is_err(), "a user's command must not decode as anonymous");
    let of_a_member = Envelope { origin: Principal::Member, command }.encode();
    assert_eq!(&of_a_member[..], b"\x03\x01\x00\x01k\x02vw\x00");
    let nobody = Bytes::from_static(b"\x02\x00\x00\x01\x00\x01k\x02vw\x00");
    assert!(Envelope::decode(&nobody).is_err(), "an anonymous command has only one encoding");
}
