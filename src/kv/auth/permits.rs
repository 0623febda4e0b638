//! Checks permissions (etcd: `auth/store.go` and `apply_auth.go`).

use std::sync::Arc;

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
use super::{Allowed, Auth, ROOT, Role, User};
use crate::testpoints::mutate;

/// An operation that needs a permission check but does not go through the log.
#[derive(Clone, Copy, Debug)]
pub enum Access<'a> {
    /// Reads a range.
    Range(&'a RangeRequest),
    /// Executes a read-only transaction. Needs the permissions for both branches.
    Txn(&'a TxnRequest),
    /// Watches keys.
    Watch(&'a KeySet),
    /// Lists the keys of a lease.
    LeaseKeys(LeaseId),
    /// Lists several leases. Needs read permission on the keys of each lease.
    LeasesKeys(&'a [LeaseId]),
    /// Keeps a lease alive. Needs write permission on its keys, since they stay alive too.
    LeaseRenewal(LeaseId),
    /// An operation that any authenticated user may perform.
    Anything,
    /// Needs an administrator.
    Administration,
}

/// The permissions that apply to a request: unrestricted for root, otherwise the user's.
enum Rights<'a> {
    Root,
    User(UserRoles<'a>),
}

/// The roles of a user.
struct UserRoles<'a> {
    auth: &'a Auth,
    user: &'a User,
    /// The ranges of all the roles together, if they are cached.
    merged: Option<Arc<Allowed>>,
}

impl UserRoles<'_> {
    fn union(&self, kind: Kind) -> Union<impl Iterator<Item = &Ranges> + Clone> {
        let separate = self.merged.is_none().then(|| self.auth.roles_of(self.user));
        let separate = separate.into_iter().flatten().map(Role::allowed);
        Union(self.merged.as_deref().into_iter().chain(separate).map(kind))
    }
}

/// Selects either the readable or the writable ranges of a role.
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
            Access::Range(request) => {
                self.permits_range(identity, READ, &request.key, &request.range_end)
            }
            Access::Txn(request) => self.permits_txn(identity, request),
            Access::Watch(KeySet::One(key)) => self.permits_range(identity, READ, key, b""),
            Access::Watch(KeySet::Range(range)) => {
                let end = range.end.as_ref().map_or(&b"\0"[..], |end| &end[..]);
                self.permits_range(identity, READ, &range.start, end)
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

    /// Raises the client's auth revision to the current one if `command` needs no key permissions.
    /// As in etcd, such a command is accepted with a token from before the last auth change.
    ///
    /// The proposing member calls this. Relaxing the check at apply time instead would make members
    /// diverge, because earlier releases still reject the old revision.
    pub(crate) fn renew_identity(&self, principal: &mut Principal, command: &Command) {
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

    /// Checks that `principal` may execute `command`. The check at apply time is authoritative,
    /// because permissions may have changed since the command was proposed.
    pub(crate) fn permits_command(
        &self,
        principal: &Principal,
        command: &Command,
    ) -> Result<(), Error> {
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
            // These commands need no permission, because only members propose them.
            Command::LeaseRevoke(_)
            | Command::LeaseCheckpoint(_)
            | Command::HashCheck(_)
            | Command::HashReport(_) => Ok(()),
            Command::Auth(request) => self.auth.permits_request(identity, request),
        }
    }

    fn permits_put(&self, identity: &Identity, request: &PutRequest) -> Result<(), Error> {
        self.permits_range(identity, WRITE, &request.key, b"")?;
        // Using a lease needs write permission on all its keys, since revoking it deletes them.
        self.permits_lease(identity, WRITE, LeaseId(request.lease))?;
        if request.prev_kv { self.permits_range(identity, READ, &request.key, b"") } else { Ok(()) }
    }

    fn permits_deletion(
        &self,
        identity: &Identity,
        request: &DeleteRangeRequest,
    ) -> Result<(), Error> {
        let DeleteRangeRequest { key, range_end, prev_kv } = request;
        self.permits_range(identity, WRITE, key, range_end)?;
        if *prev_kv { self.permits_range(identity, READ, key, range_end) } else { Ok(()) }
    }

    /// Checks the permissions for all comparisons and operations, in both branches and at every
    /// depth. Comparisons need read permission, because the response reveals their result.
    fn permits_txn(&self, identity: &Identity, request: &TxnRequest) -> Result<(), Error> {
        let compares = request.compare.as_slice();
        mutate!(CompareUnguarded => let compares = &[]);
        for compare in compares {
            self.permits_range(identity, READ, &compare.key, &compare.range_end)?;
        }
        request.success.iter().chain(&request.failure).try_for_each(|op| match op {
            RequestOp::Range(request) => {
                self.permits_range(identity, READ, &request.key, &request.range_end)
            }
            RequestOp::Put(request) => self.permits_put(identity, request),
            RequestOp::DeleteRange(request) => self.permits_deletion(identity, request),
            RequestOp::Txn(inner) => self.permits_txn(identity, inner),
        })
    }

    fn permits_lease(&self, identity: &Identity, kind: Kind, lease: LeaseId) -> Result<(), Error> {
        let Some(keys) = self.leases.keys(lease).filter(|keys| !keys.is_empty()) else {
            return Ok(());
        };
        // As in etcd, an administrator is permitted even with a stale auth revision.
        if self.auth.permits_administration(identity).is_ok() {
            return Ok(());
        }
        match self.auth.rights(identity)? {
            Rights::User(roles) if !roles.union(kind).covers_all(keys) => {
                Err(Error::PermissionDenied)
            }
            Rights::Root | Rights::User(_) => Ok(()),
        }
    }

    fn permits_range(
        &self,
        identity: &Identity,
        kind: Kind,
        key: &[u8],
        range_end: &[u8],
    ) -> Result<(), Error> {
        match self.auth.rights(identity)? {
            Rights::User(roles) if !roles.union(kind).covers(key, range_end) => {
                Err(Error::PermissionDenied)
            }
            Rights::Root | Rights::User(_) => Ok(()),
        }
    }
}

impl Auth {
    /// Checks that the user exists. As in etcd, a stale auth revision is accepted.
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
        if is_root(user) {
            return Ok(Rights::Root);
        }
        let merged = self.merged_roles(&identity.user, user);
        Ok(Rights::User(UserRoles { auth: self, user, merged }))
    }

    /// Checks that the user has the role `root`. As in etcd, a stale auth revision is accepted
    /// here, unlike in the checks for keys.
    fn permits_administration(&self, identity: &Identity) -> Result<(), Error> {
        if identity.user.is_empty() {
            return Err(Error::UserEmpty);
        }
        let user = self.users.get(&*identity.user).ok_or(Error::UserNotFound)?;
        if is_root(user) { Ok(()) } else { Err(Error::PermissionDenied) }
    }

    /// Checks the permission for an auth request. Any user may read the auth status, their own user
    /// entry and their own roles. All other requests need an administrator.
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
