//! The reasons for rejecting a command or a read. Every member rejects a command with the same
//! error, and a rejected command has no effect.
//!
//! The texts are etcd's without the prefix `etcdserver: `, which the API adds. Clients identify
//! errors by the exact text, so it contains no details.

/// Why a request is rejected. The messages are etcd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum Error {
    /// A request names no key.
    #[error("key is not provided")]
    EmptyKey,
    /// A put sets `ignore_value` or `ignore_lease`, but the key does not exist.
    #[error("key not found")]
    KeyNotFound,
    /// A put sets both a value and `ignore_value`.
    #[error("value is provided")]
    ValueProvided,
    /// A put sets both a lease and `ignore_lease`.
    #[error("lease is provided")]
    LeaseProvided,
    /// A request names a lease that does not exist.
    #[error("requested lease not found")]
    LeaseNotFound,
    /// A lease with this id exists already.
    #[error("lease already exists")]
    LeaseExists,
    /// The time to live of a lease exceeds [`LEASE_TTL_MAX_S`](super::LEASE_TTL_MAX_S).
    #[error("too large lease TTL")]
    TtlTooLarge,
    /// A lease expiry or checkpoint is stale: the term of the leader that proposed it has ended.
    #[error("leader changed")]
    LeaderChanged,
    /// A transaction has too many operations, or is nested too deeply.
    #[error("too many operations in txn request")]
    TooManyOps,
    /// A transaction contains conflicting writes to the same key.
    #[error("duplicate key given in txn request")]
    DuplicateKey,
    /// An alarm reports that there is no space for more data.
    #[error("mvcc: database space exceeded")]
    NoSpace,
    /// An alarm reports that the members' data differs.
    #[error("corrupt cluster")]
    Corrupt,
    /// There are [`ALARMS_MAX`](super::ALARMS_MAX) alarms already.
    #[error("too many alarms")]
    TooManyAlarms,
    /// A request has no identity, or a user has no name.
    #[error("user name is empty")]
    UserEmpty,
    /// A user with this name exists already.
    #[error("user name already exists")]
    UserExists,
    /// The user does not exist.
    #[error("user name not found")]
    UserNotFound,
    /// The role has no name.
    #[error("role name is empty")]
    RoleEmpty,
    /// A role with this name exists already.
    #[error("role name already exists")]
    RoleExists,
    /// The role does not exist.
    #[error("role name not found")]
    RoleNotFound,
    /// The user does not have the role that is to be revoked.
    #[error("role is not granted to the user")]
    RoleNotGranted,
    /// The role does not have the permission that is to be revoked.
    #[error("permission is not granted to the role")]
    PermissionNotGranted,
    /// A grant request does not contain a permission.
    #[error("permission not given")]
    PermissionMissing,
    /// Authentication cannot be turned on without the user `root`.
    #[error("root user does not exist")]
    RootUserMissing,
    /// Authentication cannot be turned on while the user `root` does not have the role `root`.
    #[error("root user does not have root role")]
    RootRoleMissing,
    /// The change would leave no administrator, or the range of a permission is invalid.
    #[error("invalid auth management")]
    InvalidAuthManagement,
    /// The user does not have the permission for this request.
    #[error("permission denied")]
    PermissionDenied,
    /// Users, roles or permissions have changed since the request was authorised.
    #[error("revision of auth store is old")]
    OldAuthRevision,
    /// The revision is compacted.
    #[error("mvcc: required revision has been compacted")]
    Compacted,
    /// The revision does not exist yet.
    #[error("mvcc: required revision is a future revision")]
    FutureRevision,
}
