//! Users, roles and permissions in the replicated state (etcd's `server/auth`).
//!
//! A user has roles, and a role has permissions on ranges of keys. A request is permitted if the
//! permissions of all roles of its user together cover its keys. A user with the role `root` may do
//! everything. Each change raises the *auth revision*. A request contains the auth revision at
//! which its user was identified, and is rejected at apply if the revision has changed since. So a
//! change affects all requests after it in the log, whichever member received them.
//!
//! The order of checks and the errors are etcd's. A password is stored as a hash, which is computed
//! by the member that receives the request. The secret with which members sign tokens is part of
//! the command that turns authentication on. So a token is valid on all members, but not after
//! authentication was turned off.
//!
//! Deliberately absent: the verification of passwords and tokens, which is in `handlers`.

mod administration;
mod encoding;
mod envelope;
mod merged;
mod permits;
mod ranges;
pub(crate) mod read;
mod requests;
mod role;
mod snapshot;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

use super::error::Error;

use self::merged::MergedRoles;
use self::role::{Allowed, Permissions, Role};

pub(super) use self::administration::administer;
pub(super) use self::encoding::{put_request, read_request};
pub use self::envelope::{Envelope, Identity, Principal};
pub use self::permits::Access;
pub use self::requests::{AuthAnswer, AuthRequest, AuthResponse, Permission, PermissionKind};
pub(super) use self::snapshot::AuthTable;
pub(crate) use self::snapshot::UserRecord;

/// The name of the administrator, and of the role that permits everything.
pub(crate) const ROOT: &str = "root";

/// The estimated size in memory of a user, a role or a permission, without names and keys.
const ENTRY_BYTES: usize = 256;

/// The memory for granting one role to one user, excluding the role's name.
const GRANT_BYTES: u64 = 64;

/// The auth revision before the first change, as in etcd.
const FIRST_REVISION: u64 = 1;

/// All users and roles, and whether authentication is on.
#[derive(Debug)]
pub struct Auth {
    enabled: bool,
    revision: u64,
    /// The secret with which members sign tokens. Empty while authentication is off.
    secret: Bytes,
    users: BTreeMap<String, User>,
    roles: BTreeMap<String, Role>,
    bytes: u64,
    /// The total number of role grants, over all users.
    grants: u64,
    merged: MergedRoles,
}

impl Default for Auth {
    fn default() -> Self {
        Self {
            enabled: false,
            revision: FIRST_REVISION,
            secret: Bytes::new(),
            users: BTreeMap::new(),
            roles: BTreeMap::new(),
            bytes: 0,
            grants: 0,
            merged: MergedRoles::default(),
        }
    }
}

#[derive(Clone, Debug, Default)]
struct User {
    /// The bcrypt hash of the password. An empty hash matches no password.
    password_hash: Bytes,
    /// Whether the user can only authenticate with its certificate.
    no_password: bool,
    roles: BTreeSet<String>,
    /// The auth revision at which the password was last set. Earlier tokens are invalid.
    credential: u64,
}

/// The data for verifying a user's passwords and tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Credential {
    /// The bcrypt hash of the password. An empty hash matches no password.
    pub(crate) password_hash: Bytes,
    /// Whether the user has no password and can only authenticate with its certificate.
    pub(crate) no_password: bool,
    /// The auth revision at which the password was set. It changes with each new password, and if
    /// the user is deleted and added again.
    pub(crate) revision: u64,
}

impl Auth {
    /// Whether requests need an identity.
    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// The auth revision. Each change of users and roles raises it.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The secret with which members sign tokens. Empty while authentication is off.
    pub(crate) fn secret(&self) -> &Bytes {
        &self.secret
    }

    /// The credential of user `name`, if it exists.
    pub(crate) fn credential(&self, name: &str) -> Option<Credential> {
        self.users.get(name).map(|user| Credential {
            password_hash: user.password_hash.clone(),
            no_password: user.no_password,
            revision: user.credential,
        })
    }

    /// The combined permissions of all roles of user `name`. `None` means unrestricted access,
    /// because the user has the role `root`.
    pub(crate) fn permissions_of(&self, name: &str) -> Option<Vec<Permission>> {
        let Some(user) = self.users.get(name) else { return Some(Vec::new()) };
        (!user.roles.contains(ROOT)).then(|| self.roles_of(user).flat_map(Role::listed).collect())
    }

    fn roles_of<'a>(&'a self, user: &'a User) -> impl Iterator<Item = &'a Role> + Clone {
        user.roles.iter().filter_map(|role| self.roles.get(role))
    }

    /// The estimated size in memory, which is equal on all members.
    pub(super) fn size_bytes(&self) -> u64 {
        self.bytes
    }

    /// The memory of role grants, which `size_bytes` omits. The formula of `size_bytes` must not
    /// change, because members of all releases compare its result with their quotas.
    pub(super) fn uncounted_bytes(&self) -> u64 {
        self.grants * GRANT_BYTES
    }

    /// Inserts or replaces user `name`. `None` removes the user.
    fn set_user(&mut self, name: &str, user: Option<User>) {
        let weight = |user: &User| {
            let roles: usize = user.roles.iter().map(String::len).sum();
            (ENTRY_BYTES + name.len() + user.password_hash.len() + roles) as u64
        };
        let grants = |user: &User| user.roles.len() as u64;
        self.bytes += user.as_ref().map_or(0, weight);
        self.grants += user.as_ref().map_or(0, grants);
        let before = match user {
            Some(user) => self.users.insert(name.to_owned(), user),
            None => self.users.remove(name),
        };
        self.bytes -= before.as_ref().map_or(0, weight);
        self.grants -= before.as_ref().map_or(0, grants);
    }

    /// Grants `role` to user `name`. Returns whether the user exists and lacked the role.
    fn grant_role(&mut self, name: &str, role: &str) -> bool {
        let is_new =
            self.users.get_mut(name).is_some_and(|user| user.roles.insert(role.to_owned()));
        if is_new {
            self.bytes += role.len() as u64;
            self.grants += 1;
        }
        is_new
    }

    /// Takes `role` from user `name`, or from all users if `name` is `None`. Returns how many users
    /// had the role.
    fn revoke_role(&mut self, name: Option<&str>, role: &str) -> u64 {
        let revoke = |user: &mut User| u64::from(user.roles.remove(role));
        let holders = match name {
            Some(name) => self.users.get_mut(name).map_or(0, revoke),
            None => self.users.values_mut().map(revoke).sum(),
        };
        self.bytes -= holders * role.len() as u64;
        self.grants -= holders;
        holders
    }

    /// Inserts or replaces role `name`. `None` removes the role.
    fn set_role(&mut self, name: &str, permissions: Option<Permissions>) {
        let weight = |role: &Role| {
            let ranges = role.permissions().keys().map(permission_bytes);
            (ENTRY_BYTES + name.len()) as u64 + ranges.sum::<u64>()
        };
        let role = permissions.map(Role::new);
        self.bytes += role.as_ref().map_or(0, weight);
        let before = match role {
            Some(role) => self.roles.insert(name.to_owned(), role),
            None => self.roles.remove(name),
        };
        self.bytes -= before.as_ref().map_or(0, weight);
    }

    /// Sets the permission of role `name` on `range`. `None` removes the permission. Returns the
    /// former one.
    fn set_permission(
        &mut self,
        name: &str,
        range: &(Bytes, Bytes),
        kind: Option<PermissionKind>,
    ) -> Result<Option<PermissionKind>, Error> {
        let before = self.roles.get_mut(name).ok_or(Error::RoleNotFound)?.set(range, kind);
        self.bytes += kind.map_or(0, |_| permission_bytes(range));
        self.bytes -= before.map_or(0, |_| permission_bytes(range));
        Ok(before)
    }
}

fn permission_bytes((key, range_end): &(Bytes, Bytes)) -> u64 {
    (ENTRY_BYTES + key.len() + range_end.len()) as u64
}

/// Shows whether authentication is on, without taking the store's lock. Clones share the state.
#[derive(Clone, Debug, Default)]
pub struct AuthSwitch(Arc<AtomicU64>);

impl AuthSwitch {
    /// The auth revision while authentication is on, and none while it is off.
    pub fn revision(&self) -> Option<u64> {
        // This value already reflects every acknowledged auth change, because `follow` updates it
        // before the response is sent.
        let revision = self.0.load(Ordering::Acquire);
        (revision > 0).then_some(revision)
    }

    pub(super) fn follow(&self, auth: &Auth) {
        let revision = if auth.enabled { auth.revision } else { 0 };
        self.0.store(revision, Ordering::Release);
    }
}
