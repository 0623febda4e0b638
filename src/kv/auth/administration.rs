//! Executes requests that read or change users and roles. The caller checks permissions first.

use super::super::error::Error;
use super::requests::{AuthAnswer, AuthRequest, Permission};
use super::{Auth, Permissions, ROOT, Role, User};

/// Executes `request`.
pub(in super::super) fn administer(
    auth: &mut Auth,
    request: &AuthRequest,
) -> Result<AuthAnswer, Error> {
    match request {
        AuthRequest::Enable { secret } => {
            if !auth.enabled {
                let root = auth.users.get(ROOT).ok_or(Error::RootUserMissing)?;
                if !root.roles.contains(ROOT) {
                    return Err(Error::RootRoleMissing);
                }
                auth.enabled = true;
            }
            if auth.secret.is_empty() {
                auth.secret = secret.clone();
            }
        }
        AuthRequest::Disable => {
            if auth.enabled {
                auth.enabled = false;
                auth.secret.clear();
                auth.bump_revision();
            }
        }
        AuthRequest::Status => return Ok(AuthAnswer::Enabled(auth.enabled)),
        AuthRequest::UserGet { name } => {
            let user = auth.user(name)?;
            return Ok(AuthAnswer::Names(user.roles.iter().cloned().collect()));
        }
        AuthRequest::UserList => {
            return Ok(AuthAnswer::Names(auth.users.keys().cloned().collect()));
        }
        AuthRequest::RoleGet { name } => return auth.permissions(name),
        AuthRequest::RoleList => {
            return Ok(AuthAnswer::Names(auth.roles.keys().cloned().collect()));
        }
        AuthRequest::UserAdd { .. }
        | AuthRequest::UserDelete { .. }
        | AuthRequest::UserChangePassword { .. }
        | AuthRequest::UserGrantRole { .. }
        | AuthRequest::UserRevokeRole { .. } => change_user(auth, request)?,
        AuthRequest::RoleAdd { .. }
        | AuthRequest::RoleDelete { .. }
        | AuthRequest::RoleGrantPermission { .. }
        | AuthRequest::RoleRevokePermission { .. } => change_role(auth, request)?,
    }
    Ok(AuthAnswer::Done)
}

fn change_user(auth: &mut Auth, request: &AuthRequest) -> Result<(), Error> {
    match request {
        AuthRequest::UserAdd { name, password_hash, no_password } => {
            if name.is_empty() {
                return Err(Error::UserEmpty);
            }
            if auth.users.contains_key(name) {
                return Err(Error::UserExists);
            }
            let (password_hash, no_password) = (password_hash.clone(), *no_password);
            let credential = auth.bump_revision();
            let user = User { password_hash, no_password, credential, ..User::default() };
            auth.set_user(name, Some(user));
        }
        AuthRequest::UserDelete { name } => {
            if auth.enabled && name == ROOT {
                return Err(Error::InvalidAuthManagement);
            }
            auth.user(name)?;
            auth.set_user(name, None);
            auth.bump_revision();
        }
        AuthRequest::UserChangePassword { name, password_hash } => {
            let user = auth.user(name)?.clone();
            let password_hash = password_hash.clone();
            let credential = auth.bump_revision();
            auth.set_user(name, Some(User { password_hash, credential, ..user }));
        }
        AuthRequest::UserGrantRole { name, role } => {
            auth.user(name)?;
            if role != ROOT {
                auth.role(role)?;
            }
            if auth.grant_role(name, role) {
                auth.bump_revision();
            }
        }
        AuthRequest::UserRevokeRole { name, role } => {
            if auth.enabled && name == ROOT && role == ROOT {
                return Err(Error::InvalidAuthManagement);
            }
            auth.user(name)?;
            if auth.revoke_role(Some(name), role) == 0 {
                return Err(Error::RoleNotGranted);
            }
            auth.bump_revision();
        }
        other => unreachable!("expected a request that changes a user, got {other:?}"),
    }
    Ok(())
}

fn change_role(auth: &mut Auth, request: &AuthRequest) -> Result<(), Error> {
    match request {
        AuthRequest::RoleAdd { name } => {
            if name.is_empty() {
                return Err(Error::RoleEmpty);
            }
            if auth.roles.contains_key(name) {
                return Err(Error::RoleExists);
            }
            auth.set_role(name, Some(Permissions::new()));
        }
        AuthRequest::RoleDelete { name } => {
            if auth.enabled && name == ROOT {
                return Err(Error::InvalidAuthManagement);
            }
            auth.role(name)?;
            auth.set_role(name, None);
            auth.revoke_role(None, name);
        }
        AuthRequest::RoleGrantPermission { name, permission } => {
            let Permission { kind, key, range_end } =
                permission.as_ref().ok_or(Error::PermissionMissing)?;
            let is_range = !range_end.is_empty() && range_end[..] != [0];
            if key.is_empty() || is_range && range_end <= key {
                return Err(Error::InvalidAuthManagement);
            }
            auth.set_permission(name, &(key.clone(), range_end.clone()), Some(*kind))?;
        }
        AuthRequest::RoleRevokePermission { name, key, range_end } => {
            let removed = auth.set_permission(name, &(key.clone(), range_end.clone()), None)?;
            removed.ok_or(Error::PermissionNotGranted)?;
        }
        other => unreachable!("expected a request that changes a role, got {other:?}"),
    }
    auth.bump_revision();
    Ok(())
}

impl Auth {
    /// Raises the auth revision after a change, and returns it.
    fn bump_revision(&mut self) -> u64 {
        self.revision = self.revision.checked_add(1).expect("the auth revision does not overflow");
        self.revision
    }

    fn user(&self, name: &str) -> Result<&User, Error> {
        self.users.get(name).ok_or(Error::UserNotFound)
    }

    fn role(&self, name: &str) -> Result<&Role, Error> {
        self.roles.get(name).ok_or(Error::RoleNotFound)
    }

    /// The permissions of role `name`. As in etcd 3.6, the role `root` is reported with read and
    /// write access to all keys.
    fn permissions(&self, name: &str) -> Result<AuthAnswer, Error> {
        let role = self.role(name)?;
        if name == ROOT {
            let (key, range_end) = (bytes::Bytes::new(), bytes::Bytes::from_static(b"\0"));
            let kind = super::PermissionKind::ReadWrite;
            return Ok(AuthAnswer::Permissions(vec![Permission { kind, key, range_end }]));
        }
        Ok(AuthAnswer::Permissions(role.listed()))
    }
}
