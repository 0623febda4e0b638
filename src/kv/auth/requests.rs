//! Requests about users and roles, with etcd's names.

use bytes::Bytes;

/// The access that a permission allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum PermissionKind {
    /// Reading.
    Read,
    /// Writing and deleting.
    Write,
    /// Reading, writing and deleting.
    ReadWrite,
}

impl PermissionKind {
    pub(super) fn reads(self) -> bool {
        matches!(self, Self::Read | Self::ReadWrite)
    }

    pub(super) fn writes(self) -> bool {
        matches!(self, Self::Write | Self::ReadWrite)
    }
}

/// A permission on a range of keys.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Permission {
    /// The permitted access.
    pub kind: PermissionKind,
    /// The first key.
    pub key: Bytes,
    /// The end of the range, as in [`RangeRequest::range_end`](crate::kv::RangeRequest::range_end).
    pub range_end: Bytes,
}

/// Reads or changes users and roles.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum AuthRequest {
    /// Turns authentication on. From then on, requests need an identity.
    Enable {
        /// The secret with which members sign tokens. Ignored if the store already has a secret. A
        /// cluster restored from another cluster's data may have authentication on but no secret.
        secret: Bytes,
    },
    /// Turns authentication off.
    Disable,
    /// Returns whether authentication is on.
    Status,
    /// Adds a user.
    UserAdd {
        /// The name of the user.
        name: String,
        /// The bcrypt hash of the password. An empty hash matches no password.
        password_hash: Bytes,
        /// Whether the user can only authenticate with a certificate.
        no_password: bool,
    },
    /// Returns the roles of a user.
    UserGet {
        /// The user.
        name: String,
    },
    /// Returns all users.
    UserList,
    /// Removes a user.
    UserDelete {
        /// The user.
        name: String,
    },
    /// Changes the password of a user.
    UserChangePassword {
        /// The user.
        name: String,
        /// The bcrypt hash of the new password. An empty hash matches no password.
        password_hash: Bytes,
    },
    /// Grants a role to a user.
    UserGrantRole {
        /// The user.
        name: String,
        /// The role.
        role: String,
    },
    /// Revokes a role from a user.
    UserRevokeRole {
        /// The user.
        name: String,
        /// The role.
        role: String,
    },
    /// Adds a role without permissions.
    RoleAdd {
        /// The name of the role.
        name: String,
    },
    /// Returns the permissions of a role.
    RoleGet {
        /// The role.
        name: String,
    },
    /// Returns all roles.
    RoleList,
    /// Removes a role, and revokes it from all users.
    RoleDelete {
        /// The role.
        name: String,
    },
    /// Grants a permission to a role. It replaces a permission on the same range.
    RoleGrantPermission {
        /// The role.
        name: String,
        /// The permission. As in etcd, a request without one is rejected.
        permission: Option<Permission>,
    },
    /// Revokes a permission from a role.
    RoleRevokePermission {
        /// The role.
        name: String,
        /// The first key of the permission, exactly as it was granted.
        key: Bytes,
        /// The end of the permission's key range, exactly as it was granted.
        range_end: Bytes,
    },
}

impl AuthRequest {
    /// The number of bytes that the request may add to the store.
    pub(in super::super) fn cost_bytes(&self) -> u64 {
        let bytes = match self {
            Self::UserAdd { name, password_hash, .. } => name.len() + password_hash.len(),
            Self::UserGrantRole { role, .. } => role.len(),
            Self::RoleAdd { name } => name.len(),
            Self::RoleGrantPermission { permission: Some(permission), .. } => {
                permission.key.len() + permission.range_end.len()
            }
            Self::Enable { .. }
            | Self::Disable
            | Self::Status
            | Self::UserGet { .. }
            | Self::UserList
            | Self::UserDelete { .. }
            | Self::UserChangePassword { .. }
            | Self::UserRevokeRole { .. }
            | Self::RoleGet { .. }
            | Self::RoleList
            | Self::RoleDelete { .. }
            | Self::RoleGrantPermission { permission: None, .. }
            | Self::RoleRevokePermission { .. } => return 0,
        };
        (super::ENTRY_BYTES + bytes) as u64
    }
}

/// The answer to an [`AuthRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum AuthAnswer {
    /// The change was made, or was not necessary.
    #[default]
    Done,
    /// Whether authentication is on.
    Enabled(bool),
    /// The names of users or roles, in order.
    Names(Vec<String>),
    /// The permissions of a role, ordered by key.
    Permissions(Vec<Permission>),
}

impl AuthAnswer {
    /// The memory that the names or permissions in this answer occupy.
    pub(crate) fn held_bytes(&self) -> u64 {
        let of_permission = |permission: &Permission| {
            size_of::<Permission>() + permission.key.len() + permission.range_end.len()
        };
        let bytes: usize = match self {
            Self::Done | Self::Enabled(_) => 0,
            Self::Names(names) => names.iter().map(|name| size_of::<String>() + name.len()).sum(),
            Self::Permissions(permissions) => permissions.iter().map(of_permission).sum(),
        };
        bytes as u64
    }
}

/// The response to an [`AuthRequest`], with an answer of type `A`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthResponse<A = AuthAnswer> {
    /// The current revision of the store. Changes to users and roles do not raise it.
    pub revision: i64,
    /// The auth revision.
    pub auth_revision: u64,
    /// The answer.
    pub answer: A,
}
