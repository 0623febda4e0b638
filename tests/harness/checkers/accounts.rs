//! A model of users, roles and permissions, written after etcd's documentation and independent of
//! the production code. It keeps permissions as they were granted, and searches all of them for
//! each request.
//!
//! Deliberately absent: requests that only read users or roles, since no history contains them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use raft_node::kv::{
    AuthRequest, Command, DeleteRangeRequest, Error, KeySet, PermissionKind, PutRequest, RequestOp,
    TxnRequest,
};

use super::history::Request;

/// The user and the role that may do anything.
const ROOT: &str = "root";

/// On whose behalf a request was sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Sender {
    /// No identity was presented.
    #[default]
    Nobody,
    /// An authenticated user.
    User(Arc<str>),
    /// A member, which may do anything.
    Member,
}

/// The permissions of a role, by key and range end.
type Role = BTreeMap<(Bytes, Bytes), PermissionKind>;

/// All users and roles at one time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Accounts {
    /// Whether authentication is on, so that requests need an identity.
    enabled: bool,
    revision: u64,
    /// The roles of each user.
    users: BTreeMap<String, BTreeSet<String>>,
    roles: BTreeMap<String, Role>,
}

impl Default for Accounts {
    fn default() -> Self {
        Self { enabled: false, revision: 1, users: BTreeMap::new(), roles: BTreeMap::new() }
    }
}

impl Accounts {
    /// The auth revision.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Whether `sender` may do what `request` asks for.
    pub fn permit(&self, sender: &Sender, request: &Request) -> Result<(), Error> {
        if !self.enabled || *sender == Sender::Member {
            return Ok(());
        }
        let mut needs = Needs::default();
        match request {
            Request::Write(Command::Put(put)) => needs.put(put),
            Request::Write(Command::DeleteRange(delete)) => needs.delete(delete),
            Request::Write(Command::Txn(txn)) | Request::ReadTxn(txn, _) => needs.txn(txn),
            Request::Range(range, _) => needs.read(&range.key, &range.range_end),
            Request::Write(Command::Auth(_) | Command::Compact(_)) => {
                return self.permit_administration(sender);
            }
            // The other commands, such as leases and alarms, occur in no history (see `model`).
            Request::Write(_) => return Ok(()),
        }
        self.permit_all(sender, &needs)
    }

    /// Whether `sender` may watch `keys`.
    pub fn permit_watch(&self, sender: &Sender, keys: &KeySet) -> bool {
        let wanted = match keys {
            KeySet::One(key) => span(&Bytes::copy_from_slice(key), &Bytes::new()),
            KeySet::Range(interval) => {
                let end = interval.end.as_deref().map(Bytes::copy_from_slice);
                (Bytes::copy_from_slice(&interval.start), end)
            }
        };
        let needs = Needs { reads: vec![wanted], writes: Vec::new() };
        !self.enabled || self.permit_all(sender, &needs).is_ok()
    }

    fn permit_administration(&self, sender: &Sender) -> Result<(), Error> {
        let Sender::User(name) = sender else { return Err(Error::UserEmpty) };
        let roles = self.users.get(&**name).ok_or(Error::UserNotFound)?;
        if roles.contains(ROOT) { Ok(()) } else { Err(Error::PermissionDenied) }
    }

    fn permit_all(&self, sender: &Sender, needs: &Needs) -> Result<(), Error> {
        if needs.reads.is_empty() && needs.writes.is_empty() {
            return Ok(());
        }
        let Sender::User(name) = sender else { return Err(Error::UserEmpty) };
        let roles = self.users.get(&**name).ok_or(Error::PermissionDenied)?;
        let granted = |excluded: PermissionKind| -> Vec<Span> {
            let permissions = roles.iter().filter_map(|role| self.roles.get(role)).flatten();
            let counting = permissions.filter(|(_, kind)| **kind != excluded);
            counting.map(|((key, range_end), _)| span(key, range_end)).collect()
        };
        let reads = granted(PermissionKind::Write);
        let writes = granted(PermissionKind::Read);
        let permitted = needs.reads.iter().all(|wanted| is_covered(wanted, &reads))
            && needs.writes.iter().all(|wanted| is_covered(wanted, &writes));
        if permitted || roles.contains(ROOT) { Ok(()) } else { Err(Error::PermissionDenied) }
    }

    /// Applies an administrator's request. An error changes nothing.
    pub fn change(&mut self, request: &AuthRequest) -> Result<(), Error> {
        let before = self.clone();
        match request {
            AuthRequest::Enable { .. } => {
                if !self.enabled {
                    let root = self.users.get(ROOT).ok_or(Error::RootUserMissing)?;
                    if !root.contains(ROOT) {
                        return Err(Error::RootRoleMissing);
                    }
                }
                self.enabled = true;
                // Enabling is the only change that does not raise the auth revision.
                return Ok(());
            }
            AuthRequest::Disable => self.enabled = false,
            AuthRequest::UserAdd { name, .. } => {
                if self.users.contains_key(name) {
                    return Err(Error::UserExists);
                }
                self.users.insert(name.clone(), BTreeSet::new());
            }
            AuthRequest::UserDelete { name } => {
                self.keep_root(name)?;
                self.users.remove(name).ok_or(Error::UserNotFound)?;
            }
            AuthRequest::UserGrantRole { name, role } => {
                let known = role == ROOT || self.roles.contains_key(role);
                let held = self.users.get_mut(name).ok_or(Error::UserNotFound)?;
                if !known {
                    return Err(Error::RoleNotFound);
                }
                held.insert(role.clone());
            }
            AuthRequest::UserRevokeRole { name, role } => {
                if role == ROOT {
                    self.keep_root(name)?;
                }
                let held = self.users.get_mut(name).ok_or(Error::UserNotFound)?;
                if !held.remove(role) {
                    return Err(Error::RoleNotGranted);
                }
            }
            AuthRequest::RoleAdd { .. }
            | AuthRequest::RoleDelete { .. }
            | AuthRequest::RoleGrantPermission { .. }
            | AuthRequest::RoleRevokePermission { .. } => self.change_role(request)?,
            AuthRequest::Status
            | AuthRequest::UserGet { .. }
            | AuthRequest::UserList
            | AuthRequest::UserChangePassword { .. }
            | AuthRequest::RoleGet { .. }
            | AuthRequest::RoleList => panic!("histories with {request:?} are not judged"),
        }
        // A grant raises the auth revision even if the role already has the permission.
        let grants = matches!(request, AuthRequest::RoleGrantPermission { .. });
        self.revision += u64::from(grants || *self != before);
        Ok(())
    }

    fn change_role(&mut self, request: &AuthRequest) -> Result<(), Error> {
        match request {
            AuthRequest::RoleAdd { name } => {
                if self.roles.contains_key(name) {
                    return Err(Error::RoleExists);
                }
                self.roles.insert(name.clone(), Role::new());
            }
            AuthRequest::RoleDelete { name } => {
                self.keep_root(name)?;
                self.roles.remove(name).ok_or(Error::RoleNotFound)?;
                for held in self.users.values_mut() {
                    held.remove(name);
                }
            }
            AuthRequest::RoleGrantPermission { name, permission } => {
                let permission = permission.as_ref().ok_or(Error::PermissionMissing)?;
                let role = self.roles.get_mut(name).ok_or(Error::RoleNotFound)?;
                let range = (permission.key.clone(), permission.range_end.clone());
                role.insert(range, permission.kind);
            }
            AuthRequest::RoleRevokePermission { name, key, range_end } => {
                let role = self.roles.get_mut(name).ok_or(Error::RoleNotFound)?;
                let range = (key.clone(), range_end.clone());
                role.remove(&range).ok_or(Error::PermissionNotGranted)?;
            }
            other => unreachable!("{other:?} changes no role"),
        }
        Ok(())
    }

    /// Refuses to remove the user or role `root` while authentication is on.
    fn keep_root(&self, name: &str) -> Result<(), Error> {
        if self.enabled && name == ROOT { Err(Error::InvalidAuthManagement) } else { Ok(()) }
    }
}

/// A half-open range of keys; `None` means no upper bound.
type Span = (Bytes, Option<Bytes>);

fn span(key: &Bytes, range_end: &Bytes) -> Span {
    let behind = |key: &Bytes| Some([&key[..], b"\0"].concat().into());
    match &range_end[..] {
        [] => (key.clone(), behind(key)),
        [0] => (key.clone(), None),
        // The range is empty, because its end is not after its start. As in etcd, the request still
        // needs permission for both bounds and for all keys between them.
        end if *end <= key[..] => (range_end.clone(), behind(key)),
        _ => (key.clone(), Some(range_end.clone())),
    }
}

/// Whether `spans` together cover the wanted range, by walking from one span to the next.
fn is_covered((first, end): &Span, spans: &[Span]) -> bool {
    let mut from = first.clone();
    while end.as_ref().is_none_or(|end| from < *end) {
        let around = spans
            .iter()
            .find(|(first, end)| *first <= from && end.as_ref().is_none_or(|end| from < *end));
        match around {
            None => return false,
            Some((_, None)) => return true,
            Some((_, Some(end))) => from = end.clone(),
        }
    }
    true
}

/// The keys that a request may read and write, in any of its branches.
#[derive(Default)]
struct Needs {
    reads: Vec<Span>,
    writes: Vec<Span>,
}

impl Needs {
    fn read(&mut self, key: &Bytes, range_end: &Bytes) {
        self.reads.push(span(key, range_end));
    }

    fn put(&mut self, put: &PutRequest) {
        let keys = span(&put.key, &Bytes::new());
        if put.prev_kv {
            self.reads.push(keys.clone());
        }
        self.writes.push(keys);
    }

    fn delete(&mut self, delete: &DeleteRangeRequest) {
        let all = span(&delete.key, &delete.range_end);
        if delete.prev_kv {
            self.reads.push(all.clone());
        }
        self.writes.push(all);
    }

    fn txn(&mut self, txn: &TxnRequest) {
        for compare in &txn.compare {
            self.read(&compare.key, &compare.range_end);
        }
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                RequestOp::Range(range) => self.read(&range.key, &range.range_end),
                RequestOp::Put(put) => self.put(put),
                RequestOp::DeleteRange(delete) => self.delete(delete),
                RequestOp::Txn(inner) => self.txn(inner),
            }
        }
    }
}
