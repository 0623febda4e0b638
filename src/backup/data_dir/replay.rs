//! Applies the entries of etcd's log that its database lacks.
//!
//! The log also has the requests that etcd rejected, so each must have etcd's outcome here. If
//! that outcome is not certain, the import fails.

use std::collections::BTreeSet;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;

use crate::kv::{
    self, Access, AuthRequest, Command, Envelope, Identity, LeaseId, LogPosition, Machine, Origin,
    RequestOp,
};
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::alarm_request::AlarmAction;
use crate::proto::etcdserverpb::request_op::Request as Op;

use super::super::schema;
use super::database::History;
use super::messages::{Body, Entry, Payload};

/// Converts a transaction as the API does; none if the API rejects it.
pub(crate) type ConvertTxn = fn(pb::TxnRequest) -> Option<kv::TxnRequest>;

/// etcd's state machine.
pub(super) struct Replay {
    pub(super) machine: Machine,
    /// Kept apart from the machine, because they are not imported.
    pub(super) alarms: BTreeSet<(u64, i32)>,
    pub(super) history: History,
    pub(super) convert: ConvertTxn,
}

impl Replay {
    pub(super) fn has_alarm(&self, kind: pb::AlarmType) -> bool {
        self.alarms.iter().any(|(_, active)| *active == kind as i32)
    }

    /// Applies the next entry. The error says why its outcome in etcd is not known.
    pub(super) fn apply(&mut self, entry: &Entry) -> Result<(), &'static str> {
        let Payload::Request(request) = entry.payload().ok_or("it cannot be decoded")? else {
            return Ok(());
        };
        let header = request.header.unwrap_or_default();
        let identity = Identity { user: header.user.into(), revision: header.auth_revision };
        let Some(body) = request.body else { return Ok(()) };
        let Some(command) = self.admit(body, &identity)? else { return Ok(()) };
        let at = LogPosition { term: entry.term, index: entry.index };
        let is_txn = matches!(command, Command::Txn(_));
        match self.machine.apply(at, Envelope { origin: Origin::Member, command }) {
            // etcd validates a request before it writes it to the log.
            Err(kv::Error::TooManyOps | kv::Error::DuplicateKey) => {
                Err("it is a transaction that only etcd accepts")
            }
            Err(kv::Error::Compacted) if is_txn && self.history == History::Compacted => {
                Err("it reads history that is not imported")
            }
            // etcd rejected the request too in all other cases.
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// The command for `body`; none if etcd's permissions or alarms reject it.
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
                let revoke = kv::LeaseRevokeRequest { id, expired_in: None };
                (!has_keys || permits(Access::LeaseRenewal(id)))
                    .then_some(Command::LeaseRevoke(revoke))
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
            body if permits(Access::Administration) => administration(body).map(Command::Auth),
            _ => None,
        })
    }

    fn admit_write(&self, op: Op, identity: &Identity) -> Result<Option<Command>, &'static str> {
        let is_txn = matches!(op, Op::RequestTxn(_));
        let txn = match op {
            Op::RequestTxn(txn) => txn,
            op => {
                let success = vec![pb::RequestOp { request: Some(op) }];
                pb::TxnRequest { success, ..pb::TxnRequest::default() }
            }
        };
        let txn = (self.convert)(txn).ok_or("it is a transaction that only etcd accepts")?;
        // For its quota, etcd does not look into nested transactions.
        let puts = txn.success.iter().chain(&txn.failure).any(|op| matches!(op, RequestOp::Put(_)));
        if puts && self.has_alarm(pb::AlarmType::Nospace) {
            return Ok(None);
        }
        let store = self.machine.store();
        let permits = |txn: &kv::TxnRequest| store.permits(identity, Access::Txn(txn)).is_ok();
        if permits(&txn) {
            Ok(Some(Command::Txn(txn)))
        } else if is_txn && permits(&checked_by_all_releases(&txn)) {
            Err("whether its user may do that depends on the release of etcd")
        } else {
            Ok(None)
        }
    }
}

/// Earlier releases of etcd check no permissions for nested transactions, nor for the lease and
/// the previous value of a put in a transaction.
fn checked_by_all_releases(txn: &kv::TxnRequest) -> kv::TxnRequest {
    let checked = |op: &RequestOp| match op {
        RequestOp::Put(put) => {
            Some(RequestOp::Put(kv::PutRequest { lease: 0, prev_kv: false, ..put.clone() }))
        }
        RequestOp::Txn(_) => None,
        RequestOp::Range(_) | RequestOp::DeleteRange(_) => Some(op.clone()),
    };
    kv::TxnRequest {
        compare: txn.compare.clone(),
        success: txn.success.iter().filter_map(checked).collect(),
        failure: txn.failure.iter().filter_map(checked).collect(),
    }
}

/// The change of users and roles in `body`; none if it has no valid one.
fn administration(body: Body) -> Option<AuthRequest> {
    Some(match body {
        // The members agree on a secret when they serve.
        Body::AuthEnable(_) => AuthRequest::Enable { secret: Bytes::new() },
        Body::AuthDisable(_) => AuthRequest::Disable,
        Body::UserAdd(add) => {
            let no_password = add.options.is_some_and(|options| options.no_password);
            let password_hash = password_hash(&add.password, &add.hashed_password)?;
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

/// etcd 3.4 writes the password to its log; later releases write the hash, in base64.
fn password_hash(password: &str, hashed: &str) -> Option<Bytes> {
    const ETCD_COST: u32 = 10;
    if password.is_empty() {
        STANDARD.decode(hashed).ok().map(Bytes::from)
    } else {
        bcrypt::hash(password, ETCD_COST).ok().map(Bytes::from)
    }
}
