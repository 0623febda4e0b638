//! Applies the entries of etcd's log that its database lacks.
//!
//! The log also contains requests that etcd rejected, so the replay must accept and reject the same
//! requests as etcd. If etcd's outcome for a request is uncertain, the import fails.

use std::collections::BTreeSet;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;

use crate::kv::{
    self, Access, AuthRequest, Command, Envelope, Identity, LeaseId, LogPosition, Machine,
    Principal, RequestOp,
};
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::alarm_request::AlarmAction;
use crate::proto::etcdserverpb::request_op::Request as Op;

use super::database::History;
use super::messages::{Body, Entry, Payload};
use crate::backup::schema;

/// Converts a transaction as the API does. Returns `None` if the API rejects it.
pub(crate) type ConvertTxn = fn(pb::TxnRequest) -> Option<kv::TxnRequest>;

/// Emulates etcd's state machine on top of a [`Machine`].
pub(super) struct Replay {
    pub(super) machine: Machine,
    /// The active alarms by member and kind. They are not imported, so `machine` does not hold
    /// them.
    pub(super) alarms: BTreeSet<(u64, i32)>,
    /// Whether some role in etcd may have two permissions for the same key range. In `machine`,
    /// such duplicates are merged.
    pub(super) repeats_a_range: bool,
    pub(super) history: History,
    pub(super) convert: ConvertTxn,
}

impl Replay {
    pub(super) fn has_alarm(&self, kind: pb::AlarmType) -> bool {
        self.alarms.iter().any(|(_, active)| *active == kind as i32)
    }

    /// Applies the next entry. Fails with the reason if the entry's outcome in etcd is uncertain.
    pub(super) fn apply(&mut self, entry: &Entry) -> Result<(), &'static str> {
        let Payload::Request(request) = entry.payload().ok_or("the entry cannot be decoded")?
        else {
            return Ok(());
        };
        let header = request.header.unwrap_or_default();
        let identity = Identity { user: header.user.into(), revision: header.auth_revision };
        let Some(body) = request.body else { return Ok(()) };
        let Some(command) = self.admit(body, &identity)? else { return Ok(()) };
        match (self.execute(command.clone())?, command) {
            (Some(kv::Error::Compacted | kv::Error::FutureRevision), Command::Txn(txn)) => self
                .expect_no_change(
                    txn,
                    "the entry is a transaction with a failed read, which only some etcd members \
                     abort",
                ),
            (
                Some(kv::Error::InvalidAuthManagement),
                Command::Auth(AuthRequest::RoleGrantPermission { .. }),
            ) => Err("only some releases of etcd grant a permission for an empty range"),
            // In all other cases, the store accepts and rejects the same requests as etcd.
            _ => Ok(()),
        }
    }

    /// Applies `command`. Returns `Some` with the store's error if the store rejects it.
    fn execute(&mut self, command: Command) -> Result<Option<kv::Error>, &'static str> {
        // Use a synthetic position, because one etcd entry may need two commands. The store does
        // not record positions.
        let at = LogPosition { term: 1, index: self.machine.applied() + 1 };
        let is_txn = matches!(command, Command::Txn(_));
        match self.machine.apply(at, Envelope { origin: Principal::Member, command }) {
            // etcd validates a request before logging it, so etcd has accepted this transaction.
            Err(kv::Error::TooManyOps | kv::Error::DuplicateKey) => {
                Err("the entry is a transaction that etcd accepts but raft-node rejects")
            }
            Err(kv::Error::Compacted) if is_txn && self.history == History::Compacted => {
                Err("the entry is a transaction that reads an old revision, which the import does \
                     not keep")
            }
            outcome => Ok(outcome.err()),
        }
    }

    /// Handles a transaction that etcd may have either applied or rejected. Fails with `why` if it
    /// changes the store, because the two outcomes then differ.
    ///
    /// The transaction's top-level reads are dropped first. etcd also drops them before its checks,
    /// on every member except the one that answers the client.
    fn expect_no_change(
        &mut self,
        mut txn: kv::TxnRequest,
        why: &'static str,
    ) -> Result<(), &'static str> {
        for branch in [&mut txn.success, &mut txn.failure] {
            branch.retain(|op| !matches!(op, RequestOp::Range(_)));
        }
        let before = self.machine.store().revision();
        self.execute(Command::Txn(txn))?;
        if self.machine.store().revision() == before { Ok(()) } else { Err(why) }
    }

    /// Converts `body` to a command. Returns `None` if there is nothing to apply, for example
    /// because etcd's permissions or alarms reject the request.
    fn admit(&mut self, body: Body, identity: &Identity) -> Result<Option<Command>, &'static str> {
        let store = self.machine.store();
        let permits = |access| store.permits(identity, access).is_ok();
        Ok(match body {
            Body::Put(put) => self.admit_write(Op::RequestPut(put), identity)?,
            Body::DeleteRange(range) => {
                self.admit_write(Op::RequestDeleteRange(range), identity)?
            }
            Body::Txn(txn) => self.admit_write(Op::RequestTxn(txn), identity)?,
            Body::Compact(pb::CompactionRequest { revision, .. }) => {
                Some(Command::Compact(kv::CompactionRequest { revision }))
            }
            Body::LeaseGrant(pb::LeaseGrantRequest { id, ttl }) => {
                let grant = kv::LeaseGrantRequest { id: LeaseId(id), ttl_s: ttl };
                (!self.has_alarm(pb::AlarmType::Nospace)).then_some(Command::LeaseGrant(grant))
            }
            Body::LeaseRevoke(pb::LeaseRevokeRequest { id }) => {
                let id = LeaseId(id);
                let has_keys = store.lease_keys_above(id, b"").next().is_some();
                let is_permitted = !has_keys || permits(Access::LeaseRenewal(id));
                let auth = store.auth();
                let is_outdated = auth.is_enabled() && identity.revision < auth.revision();
                if has_keys && is_permitted && is_outdated {
                    return Err(
                        "only some releases of etcd accept this request's outdated auth token",
                    );
                }
                let revoke = kv::LeaseRevokeRequest { id, expired_in: None };
                is_permitted.then_some(Command::LeaseRevoke(revoke))
            }
            Body::Alarm(request) => {
                let alarm = (request.member_id, request.alarm);
                match request.action() {
                    AlarmAction::Activate => self.alarms.insert(alarm),
                    AlarmAction::Deactivate => self.alarms.remove(&alarm),
                    AlarmAction::Get => false,
                };
                None
            }
            Body::UserChangePassword(change)
                if change.password.is_empty() && change.hashed_password.is_empty() =>
            {
                return Err(
                    "the entry sets an empty password, which only some releases of etcd accept",
                );
            }
            body if permits(Access::Administration) => match administration(body) {
                Some(request) if may_list_twice(store.auth(), &request, self.repeats_a_range) => {
                    return Err(
                        "it is unknown whether etcd replaces or keeps the role's old permission",
                    );
                }
                request => {
                    let repeats = |request| may_repeat_a_range(store.auth(), request);
                    self.repeats_a_range |= request.as_ref().is_some_and(repeats);
                    request.map(Command::Auth)
                }
            },
            _ => None,
        })
    }

    fn admit_write(
        &mut self,
        op: Op,
        identity: &Identity,
    ) -> Result<Option<Command>, &'static str> {
        let is_txn = matches!(op, Op::RequestTxn(_));
        let txn = match op {
            Op::RequestTxn(txn) => txn,
            op => {
                let success = vec![pb::RequestOp { request: Some(op) }];
                pb::TxnRequest { success, ..pb::TxnRequest::default() }
            }
        };
        let txn = (self.convert)(txn)
            .ok_or("the entry is a transaction that etcd accepts but raft-node rejects")?;
        let is_full = self.has_alarm(pb::AlarmType::Nospace);
        if is_full && operations(&txn).any(|op| matches!(op, RequestOp::Put(_))) {
            return Ok(None);
        }
        let store = self.machine.store();
        let permits = |txn: &kv::TxnRequest| store.permits(identity, Access::Txn(txn)).is_ok();
        if permits(&txn) {
            // Since 3.5.33, 3.6.14 and 3.7.1, etcd's quota also counts nested transactions.
            if is_full && has_put(&txn) {
                let why = "only some releases of etcd apply a nested put under the alarm NOSPACE";
                return self.expect_no_change(txn, why).map(|()| None);
            }
            return Ok(Some(Command::Txn(txn)));
        }
        if is_txn && permits(&always_checked(&txn)) {
            self.expect_no_change(
                txn,
                "the request's user lacks a permission that etcd does not always check",
            )?;
        }
        Ok(None)
    }
}

fn operations(txn: &kv::TxnRequest) -> impl Iterator<Item = &RequestOp> {
    txn.success.iter().chain(&txn.failure)
}

/// Whether there is a put in any branch, at any depth.
fn has_put(txn: &kv::TxnRequest) -> bool {
    operations(txn).any(|op| match op {
        RequestOp::Put(_) => true,
        RequestOp::Txn(nested) => has_put(nested),
        RequestOp::Range(_) | RequestOp::DeleteRange(_) => false,
    })
}

/// The part of `txn` whose permissions every etcd release and member checks.
///
/// Earlier releases do not check nested transactions, nor the lease and `prev_kv` of a put in a
/// transaction. Reads are checked only on the member where the client waits.
fn always_checked(txn: &kv::TxnRequest) -> kv::TxnRequest {
    let checked = |op: &RequestOp| match op {
        RequestOp::Put(put) => {
            Some(RequestOp::Put(kv::PutRequest { lease: 0, prev_kv: false, ..put.clone() }))
        }
        RequestOp::Range(_) | RequestOp::Txn(_) => None,
        RequestOp::DeleteRange(_) => Some(op.clone()),
    };
    kv::TxnRequest {
        compare: txn.compare.clone(),
        success: txn.success.iter().filter_map(checked).collect(),
        failure: txn.failure.iter().filter_map(checked).collect(),
    }
}

/// Whether the grant `request` may have different results here and in etcd. This store replaces the
/// old permission, but etcd may keep both. etcd compares a grant only with the role's first
/// permission for the same key, and this store does not know which permission is first.
pub(super) fn may_list_twice(
    auth: &kv::Auth,
    request: &AuthRequest,
    repeats_a_range: bool,
) -> bool {
    let Some((new, held)) = same_key(auth, request) else { return false };
    let changes_kind = held.iter().any(|old| old.range_end == new.range_end && old != new);
    (held.len() > 1 || repeats_a_range) && changes_kind && new.kind != kv::PermissionKind::ReadWrite
}

/// Whether `request` may leave a role in etcd with two permissions for the same key range, even if
/// the duplicate has no effect yet.
fn may_repeat_a_range(auth: &kv::Auth, request: &AuthRequest) -> bool {
    same_key(auth, request).is_some_and(|(new, held)| {
        held.len() > 1 && held.iter().any(|old| old.range_end == new.range_end)
    })
}

/// The permission that `request` grants, and the role's existing permissions with the same start
/// key.
fn same_key<'a>(
    auth: &kv::Auth,
    request: &'a AuthRequest,
) -> Option<(&'a kv::Permission, Vec<kv::Permission>)> {
    let AuthRequest::RoleGrantPermission { name, permission: Some(new) } = request else {
        return None;
    };
    let held = auth.roles().filter(|(role, _)| role == name).flat_map(|(_, held)| held);
    Some((new, held.filter(|old| old.key == new.key).collect()))
}

/// Converts `body` to an auth request. Returns `None` if it is not a valid auth request.
fn administration(body: Body) -> Option<AuthRequest> {
    Some(match body {
        // Leave the token secret empty. The members agree on one when they begin to serve.
        Body::AuthEnable(_) => AuthRequest::Enable { secret: Bytes::new() },
        Body::AuthDisable(_) => AuthRequest::Disable,
        Body::UserAdd(add) => {
            let no_password = add.options.is_some_and(|options| options.no_password);
            let password_hash = match (no_password, add.hashed_password.as_str()) {
                (true, _) => Bytes::new(),
                (false, "") => hash(&add.password)?,
                (false, hashed) => password_hash(&add.password, hashed)?,
            };
            AuthRequest::UserAdd { name: add.name, password_hash, no_password }
        }
        Body::UserChangePassword(change) => {
            let password_hash = password_hash(&change.password, &change.hashed_password)?;
            AuthRequest::UserChangePassword { name: change.name, password_hash }
        }
        Body::UserDelete(pb::AuthUserDeleteRequest { name }) => AuthRequest::UserDelete { name },
        Body::UserGrantRole(pb::AuthUserGrantRoleRequest { user, role }) => {
            AuthRequest::UserGrantRole { name: user, role }
        }
        Body::UserRevokeRole(pb::AuthUserRevokeRoleRequest { name, role }) => {
            AuthRequest::UserRevokeRole { name, role }
        }
        Body::RoleAdd(pb::AuthRoleAddRequest { name }) => AuthRequest::RoleAdd { name },
        Body::RoleDelete(pb::AuthRoleDeleteRequest { role }) => {
            AuthRequest::RoleDelete { name: role }
        }
        Body::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest { name, perm }) => {
            AuthRequest::RoleGrantPermission {
                name,
                permission: perm.as_ref().map(schema::permission),
            }
        }
        Body::RoleRevokePermission(pb::AuthRoleRevokePermissionRequest {
            role,
            key,
            range_end,
        }) => AuthRequest::RoleRevokePermission { name: role, key, range_end },
        _ => return None,
    })
}

/// Decodes the base64 hash `hashed`, or hashes `password` if there is no hash. etcd 3.4 logs the
/// password. Later releases log the hash, and prefer it if a request has both.
fn password_hash(password: &str, hashed: &str) -> Option<Bytes> {
    if hashed.is_empty() { hash(password) } else { STANDARD.decode(hashed).ok().map(Bytes::from) }
}

fn hash(password: &str) -> Option<Bytes> {
    const ETCD_COST: u32 = 10;
    bcrypt::hash(password, ETCD_COST).ok().map(Bytes::from)
}
