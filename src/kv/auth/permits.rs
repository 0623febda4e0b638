//! Checks permissions (etcd: `auth/store.go` and `apply_auth.go`).

use super::super::command::Command;
use super::super::error::Error;
use super::super::store::Store;
use super::super::types::{
    DeleteRangeRequest, LeaseId, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use super::super::watch::KeySet;
use super::envelope::{Identity, Principal};
use super::ranges::{Ranges, Union};
use super::requests::AuthRequest;
use super::{Allowed, Auth, ROOT, User};
use crate::testpoints::mutate;

/// An access that is not a command.
#[derive(Clone, Copy, Debug)]
pub enum Access<'a> {
    /// Reads a range.
    Range(&'a RangeRequest),
    /// Executes a read-only transaction. Both branches count.
    Txn(&'a TxnRequest),
    /// Watches keys.
    Watch(&'a KeySet),
    /// Lists the keys of a lease.
    LeaseKeys(LeaseId),
    /// Lists several leases, as if with their keys.
    LeasesKeys(&'a [LeaseId]),
    /// Keeps a lease alive, and so its keys.
    LeaseRenewal(LeaseId),
    /// Requires an identity, but no permission.
    Anything,
    /// Needs an administrator.
    Administration,
}

/// The permissions that apply to a request: all, or those of a user.
enum Rights<'a> {
    Root,
    User(&'a User),
}

/// Selects the permissions to read or those to write.
type Kind = fn(&Allowed) -> &Ranges;

const READ: Kind = |allowed| &allowed.reads;
const WRITE: Kind = |allowed| &allowed.writes;

impl Store {
    /// Checks that `identity` has the permission for `access`. While authentication is off,
    /// everything is permitted.
    pub fn permits(&self, identity: &Identity, access: Access<'_>) -> Result<(), Error> {
        if !self.auth.enabled {
            return Ok(());
        }
        match access {
            Access::Range(request) => self.may(identity, READ, &request.key, &request.range_end),
            Access::Txn(request) => self.permits_txn(identity, request),
            Access::Watch(KeySet::One(key)) => self.may(identity, READ, key, b""),
            Access::Watch(KeySet::Range(range)) => {
                let end = range.end.as_ref().map_or(&b"\0"[..], |end| &end[..]);
                self.may(identity, READ, &range.start, end)
            }
            Access::LeaseKeys(lease) => self.permits_lease(identity, READ, lease),
            Access::LeasesKeys(leases) => {
                leases.iter().try_for_each(|lease| self.permits_lease(identity, READ, *lease))
            }
            Access::LeaseRenewal(lease) => {
                self.auth.identified(identity)?;
                self.permits_lease(identity, WRITE, lease)
            }
            Access::Anything => self.auth.identified(identity),
            Access::Administration => self.auth.permits_administration(identity),
        }
    }

    /// Raises the auth revision of a client to the current one, if `command` needs no permission
    /// for keys: as in etcd, a token from before the last change is enough then. The member that
    /// proposes the command calls this. When it is applied, every member still compares the
    /// revisions. That comparison must stay, because members of earlier releases make it.
    pub fn renew_identity(&self, principal: &mut Principal, command: &Command) {
        let Principal::Client(identity) = principal else { return };
        let needs_no_keys = match command {
            Command::LeaseGrant(_) => true,
            Command::LeaseRevoke(request) => {
                self.permits_lease(identity, WRITE, request.id).is_ok()
            }
            _ => false,
        };
        if needs_no_keys && identity.revision > 0 {
            identity.revision = identity.revision.max(self.auth.revision);
        }
    }

    /// Checks that a command may be applied. This check is decisive: permissions may have changed
    /// since the command was proposed.
    pub fn permits_command(&self, principal: &Principal, command: &Command) -> Result<(), Error> {
        if !self.auth.enabled {
            return Ok(());
        }
        let Principal::Client(identity) = principal else { return Ok(()) };
        match command {
            Command::Put(request) => self.permits_put(identity, request),
            Command::DeleteRange(request) => self.permits_deletion(identity, request),
            Command::Txn(request) => self.permits_txn(identity, request),
            Command::LeaseGrant(_) => self.auth.rights(identity).map(drop),
            Command::LeaseRevoke(request) if request.expired_in.is_none() => {
                self.auth.rights(identity)?;
                self.permits_lease(identity, WRITE, request.id)
            }
            Command::Alarm(request) if request.automatic => Ok(()),
            Command::Compact(_) | Command::Alarm(_) => self.auth.permits_administration(identity),
            // Only members propose these.
            Command::LeaseRevoke(_)
            | Command::LeaseCheckpoint(_)
            | Command::HashCheck(_)
            | Command::HashReport(_) => Ok(()),
            Command::Auth(request) => self.auth.permits_request(identity, request),
        }
    }

    fn permits_put(&self, identity: &Identity, request: &PutRequest) -> Result<(), Error> {
        self.may(identity, WRITE, &request.key, b"")?;
        // Revoking the lease deletes its keys.
        self.permits_lease(identity, WRITE, LeaseId(request.lease))?;
        if request.prev_kv { self.may(identity, READ, &request.key, b"") } else { Ok(()) }
    }

    fn permits_deletion(
        &self,
        identity: &Identity,
        request: &DeleteRangeRequest,
    ) -> Result<(), Error> {
        let DeleteRangeRequest { key, range_end, prev_kv } = request;
        self.may(identity, WRITE, key, range_end)?;
        if *prev_kv { self.may(identity, READ, key, range_end) } else { Ok(()) }
    }

    /// The response reveals the compared keys, and which branch was executed. So the permission for
    /// all operations is needed, in both branches and at every depth.
    fn permits_txn(&self, identity: &Identity, request: &TxnRequest) -> Result<(), Error> {
        let compares = request.compare.as_slice();
        mutate!(CompareUnguarded => let compares = &[]);
        for compare in compares {
            self.may(identity, READ, &compare.key, &compare.range_end)?;
        }
        request.success.iter().chain(&request.failure).try_for_each(|op| match op {
            RequestOp::Range(request) => self.may(identity, READ, &request.key, &request.range_end),
            RequestOp::Put(request) => self.permits_put(identity, request),
            RequestOp::DeleteRange(request) => self.permits_deletion(identity, request),
            RequestOp::Txn(inner) => self.permits_txn(identity, inner),
        })
    }

    fn permits_lease(&self, identity: &Identity, kind: Kind, lease: LeaseId) -> Result<(), Error> {
        let Some(keys) = self.leases.keys(lease).filter(|keys| !keys.is_empty()) else {
            return Ok(());
        };
        // As in etcd, the auth revision does not matter here either.
        if self.auth.permits_administration(identity).is_ok() {
            return Ok(());
        }
        match self.auth.rights(identity)? {
            Rights::User(user) if !self.auth.union(user, kind).covers_all(keys) => {
                Err(Error::PermissionDenied)
            }
            Rights::Root | Rights::User(_) => Ok(()),
        }
    }

    fn may(
        &self,
        identity: &Identity,
        kind: Kind,
        key: &[u8],
        range_end: &[u8],
    ) -> Result<(), Error> {
        match self.auth.rights(identity)? {
            Rights::User(user) if !self.auth.union(user, kind).covers(key, range_end) => {
                Err(Error::PermissionDenied)
            }
            Rights::Root | Rights::User(_) => Ok(()),
        }
    }
}

impl Auth {
    /// Checks that the user exists. As in etcd, it may have been identified at an older auth
    /// revision.
    fn identified(&self, identity: &Identity) -> Result<(), Error> {
        if identity.revision == 0 {
            return Err(Error::UserEmpty);
        }
        if self.users.contains_key(&*identity.user) { Ok(()) } else { Err(Error::PermissionDenied) }
    }

    fn rights(&self, identity: &Identity) -> Result<Rights<'_>, Error> {
        if identity.revision == 0 {
            return Err(Error::UserEmpty);
        }
        let is_old = identity.revision < self.revision;
        mutate!(AuthRevisionStale => let is_old = false);
        if is_old {
            return Err(Error::OldAuthRevision);
        }
        let user = self.users.get(&*identity.user).ok_or(Error::PermissionDenied)?;
        if is_root(user) { Ok(Rights::Root) } else { Ok(Rights::User(user)) }
    }

    fn union<'a>(
        &'a self,
        user: &'a User,
        kind: Kind,
    ) -> Union<impl Iterator<Item = &'a Ranges> + Clone> {
        Union(self.roles_of(user).map(move |role| kind(role.allowed())))
    }

    /// Unlike for keys, the auth revision does not matter: as in etcd, an administrator with an old
    /// one may continue.
    fn permits_administration(&self, identity: &Identity) -> Result<(), Error> {
        if identity.user.is_empty() {
            return Err(Error::UserEmpty);
        }
        let user = self.users.get(&*identity.user).ok_or(Error::UserNotFound)?;
        if is_root(user) { Ok(()) } else { Err(Error::PermissionDenied) }
    }

    /// Users may read their own entry and the roles that they have.
    fn permits_request(&self, identity: &Identity, request: &AuthRequest) -> Result<(), Error> {
        let holds = |role: &str| {
            self.users.get(&*identity.user).is_some_and(|user| user.roles.contains(role))
        };
        match request {
            AuthRequest::Status => Ok(()),
            AuthRequest::UserGet { name } if **name == *identity.user => Ok(()),
            AuthRequest::RoleGet { name } if holds(name) => Ok(()),
            _ => self.permits_administration(identity),
        }
    }
}

fn is_root(user: &User) -> bool {
    user.roles.contains(ROOT)
}
