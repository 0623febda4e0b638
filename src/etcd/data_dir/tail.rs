//! Translates the end of a member's log into entries of etcd (ADR 49). No I/O.
//!
//! The member does not know whether these entries are committed, so etcd's next leader has to
//! decide. Each entry keeps its term and index, and becomes the simplest etcd request with the same
//! effect. The effect depends only on earlier entries, so all members translate an entry
//! identically.

use bytes::Bytes;
use prost::Message;
use serde_json::json;

use crate::kv::{
    AuthRequest, Command, Envelope, Event, EventKind, KeyValue, LogPosition, Machine, RangeRequest,
    Store,
};
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::{authpb, etcdserverpb as pb};

use super::Position;
use super::messages::{Body, ConfChange, Entry, Header, Request};
use super::replay::may_list_twice;
use crate::backup::cluster::{Cluster, Peer};
use crate::backup::schema;

/// The log entries after the last known commit index, translated to etcd's format.
#[derive(Debug, Default)]
pub(crate) struct Tail {
    pub(super) entries: Vec<Entry>,
}

impl Tail {
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Appends a no-op entry.
    pub(crate) fn push_empty(&mut self, at: Position) {
        self.push(at, Entry::NORMAL, Vec::new());
    }

    /// Applies a command to `machine`, and appends an etcd entry with the same effect. Fails with
    /// the reason if no such entry exists.
    pub(crate) fn push_command(
        &mut self,
        at: Position,
        machine: &mut Machine,
        envelope: Envelope,
    ) -> Result<(), &'static str> {
        let command = envelope.command.clone();
        let revision = machine.store().revision();
        let is_doubtful = matches!(&command, Command::Auth(request)
            if may_list_twice(machine.store().auth(), request, false));
        let outcome = machine.apply(LogPosition { term: at.term, index: at.index }, envelope);
        let store = machine.store();
        let body = match command {
            _ if outcome.is_err() => None,
            _ if is_doubtful => return Err("narrows a permission, which etcd might not do"),
            Command::Put(_) | Command::DeleteRange(_) | Command::Txn(_) => {
                (store.revision() > revision).then(|| Body::Txn(last_revision(store)))
            }
            Command::LeaseGrant(grant) => {
                let (id, ttl) = (grant.id.0, grant.granted_ttl_s());
                Some(Body::LeaseGrant(pb::LeaseGrantRequest { id, ttl }))
            }
            Command::LeaseRevoke(revoke) => {
                Some(Body::LeaseRevoke(pb::LeaseRevokeRequest { id: revoke.id.0 }))
            }
            Command::Compact(compact) => {
                let revision = compact.revision;
                Some(Body::Compact(pb::CompactionRequest { revision, physical: false }))
            }
            Command::Auth(request) => Self::administration(request)?,
            Command::LeaseCheckpoint(_)
            | Command::Alarm(_)
            | Command::HashCheck(_)
            | Command::HashReport(_) => None,
        };
        // `machine` has already checked the permissions. Send the request as root, with an auth
        // revision so high that etcd never rejects it as outdated.
        let header = Some(Header { user: "root".to_owned(), auth_revision: u64::MAX >> 1 });
        let request = body.map(|body| Request { header, body: Some(body) }.encode_to_vec());
        self.push(at, Entry::NORMAL, request.unwrap_or_default());
        Ok(())
    }

    /// Appends the membership change from `before` to `after`. Fails if etcd cannot express it as a
    /// single change.
    pub(crate) fn push_change(
        &mut self,
        at: Position,
        before: &Cluster,
        after: &Cluster,
    ) -> Result<(), &'static str> {
        let mut changes = Vec::new();
        for gone in before.peers.iter().filter(|peer| after.peer(peer.id).is_none()) {
            changes.push((ConfChange::REMOVE, gone.id, String::new()));
        }
        for new in &after.peers {
            let Peer { id, is_learner, .. } = *new;
            let member = after.json(new).to_string();
            let Some(old) = before.peer(id) else {
                if is_learner && !before.learners().is_empty() {
                    return Err("adds a second learner, which etcd may reject");
                }
                let kind = if is_learner { ConfChange::ADD_LEARNER } else { ConfChange::ADD };
                changes.push((kind, id, member));
                continue;
            };
            if old.address != new.address {
                changes.push((ConfChange::UPDATE, id, member));
            }
            match (old.is_learner, is_learner) {
                (true, false) => {
                    let promotion = json!({ "id": id, "isPromote": true }).to_string();
                    changes.push((ConfChange::ADD, id, promotion));
                }
                (false, true) => return Err("makes a voter a learner, which etcd cannot do"),
                (true, true) | (false, false) => {}
            }
        }
        match changes.pop() {
            None => self.push_empty(at),
            Some(_) if !changes.is_empty() => return Err("changes several members at once"),
            Some((kind, member_id, context)) => {
                let change = ConfChange { request_id: 0, kind, member_id, context: context.into() };
                self.push(at, Entry::CONF_CHANGE, change.encode_to_vec());
            }
        }
        Ok(())
    }

    fn push(&mut self, Position { term, index }: Position, kind: i32, data: Vec<u8>) {
        self.entries.push(Entry { kind, term, index, data: data.into() });
    }

    /// Converts an auth request to etcd's format. Returns `None` for a read-only request.
    fn administration(request: AuthRequest) -> Result<Option<Body>, &'static str> {
        Ok(Some(match request {
            AuthRequest::Enable { .. } => Body::AuthEnable(pb::AuthEnableRequest {}),
            AuthRequest::Disable => Body::AuthDisable(pb::AuthDisableRequest {}),
            AuthRequest::UserAdd { name, no_password: true, .. } => {
                let options = Some(authpb::UserAddOptions { no_password: true });
                Body::UserAdd(pb::AuthUserAddRequest { name, options, ..<_>::default() })
            }
            // Refuse a request that sets a password. Only the password's hash is known, but the
            // revert may be to etcd 3.4, which needs the plain password.
            AuthRequest::UserAdd { .. } | AuthRequest::UserChangePassword { .. } => {
                return Err("sets a password, and etcd 3.4 cannot apply a password hash");
            }
            AuthRequest::UserDelete { name } => {
                Body::UserDelete(pb::AuthUserDeleteRequest { name })
            }
            AuthRequest::UserGrantRole { name, role } => {
                Body::UserGrantRole(pb::AuthUserGrantRoleRequest { user: name, role })
            }
            AuthRequest::UserRevokeRole { name, role } => {
                Body::UserRevokeRole(pb::AuthUserRevokeRoleRequest { name, role })
            }
            AuthRequest::RoleAdd { name } => Body::RoleAdd(pb::AuthRoleAddRequest { name }),
            AuthRequest::RoleDelete { name } => {
                Body::RoleDelete(pb::AuthRoleDeleteRequest { role: name })
            }
            AuthRequest::RoleGrantPermission { name, permission } => {
                let perm = permission.map(schema::permission_message);
                Body::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest { name, perm })
            }
            AuthRequest::RoleRevokePermission { name, key, range_end } => {
                let revoke = pb::AuthRoleRevokePermissionRequest { role: name, key, range_end };
                Body::RoleRevokePermission(revoke)
            }
            AuthRequest::Status
            | AuthRequest::UserGet { .. }
            | AuthRequest::UserList
            | AuthRequest::RoleGet { .. }
            | AuthRequest::RoleList => return Ok(None),
        }))
    }
}

/// Builds an unconditional transaction that reproduces the events of the store's last revision.
fn last_revision(store: &Store) -> pb::TxnRequest {
    let events: Vec<Event> = store.events(store.revision()).collect();
    let mut operations = Vec::new();
    let delete = |key: &Bytes, range_end| {
        let key = key.clone();
        Op::RequestDeleteRange(pb::DeleteRangeRequest { key, range_end, prev_kv: false })
    };
    for run in events.chunk_by(|a, b| a.kind == b.kind && a.kv.key < b.kv.key) {
        let (first, last) = (&run[0].kv.key, &run[run.len() - 1].kv.key);
        let end = Bytes::from([&last[..], &[0]].concat());
        let count = |revision| {
            let (key, range_end) = (first.clone(), end.clone());
            let all = RangeRequest { key, range_end, revision, count_only: true, ..<_>::default() };
            store.range(&all).ok().and_then(|found| usize::try_from(found.count).ok())
        };
        if run[0].kind == EventKind::Put {
            operations.extend(run.iter().map(|event| {
                let KeyValue { key, value, lease, .. } = event.kv.clone();
                Op::RequestPut(pb::PutRequest { key, value, lease, ..<_>::default() })
            }));
        } else if count(store.revision() - 1) == Some(run.len()) && count(0) == Some(0) {
            // Use a single range deletion. Listing millions of deleted keys would not fit into an
            // entry.
            operations.push(delete(first, end));
        } else {
            operations.extend(run.iter().map(|event| delete(&event.kv.key, Bytes::new())));
        }
    }
    let success = operations.into_iter().map(|op| pb::RequestOp { request: Some(op) }).collect();
    pb::TxnRequest { success, ..pb::TxnRequest::default() }
}
