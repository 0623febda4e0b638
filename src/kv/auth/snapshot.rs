//! Encodes users and roles in a snapshot, as three tables: settings, roles and users. An unused
//! table has no rows.

use bytes::Bytes;

use crate::kv::command::codec::{Reader, put_bytes, put_u64};
use crate::kv::snapshot::error::SnapshotError;

use super::{Auth, FIRST_REVISION, Permission, PermissionKind, Permissions, User};

/// A user, in the form used to import from and export to other snapshot formats.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserRecord {
    /// The name of the user.
    pub name: String,
    /// The bcrypt hash of the password. An empty hash matches no password.
    pub password_hash: Bytes,
    /// Whether the user can only authenticate with a certificate.
    pub no_password: bool,
    /// The user's roles, in order.
    pub roles: Vec<String>,
}

/// The snapshot tables that hold the auth state, in the order in which they are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in super::super) enum AuthTable {
    /// A single row: whether authentication is on, the auth revision and the token secret.
    Settings,
    Roles,
    Users,
}

impl Auth {
    /// Builds the auth state from another cluster's users and roles. The result has no token
    /// secret, even if authentication is on; see
    /// [`AuthRequest::Enable`](super::AuthRequest::Enable).
    pub(crate) fn of_another_cluster(
        enabled: bool,
        revision: u64,
        roles: impl IntoIterator<Item = (String, Vec<Permission>)>,
        users: impl IntoIterator<Item = UserRecord>,
    ) -> Self {
        let mut auth = Self::default();
        for (name, permissions) in roles {
            let range =
                |permission: Permission| ((permission.key, permission.range_end), permission.kind);
            auth.set_role(&name, Some(permissions.into_iter().map(range).collect()));
        }
        let revision = revision.max(FIRST_REVISION + 1);
        for user in users {
            let UserRecord { name, password_hash, no_password, roles } = user;
            let roles = roles.into_iter().collect();
            let user = User { password_hash, no_password, roles, ..User::default() };
            auth.set_user(&name, Some(User { credential: revision, ..user }));
        }
        if enabled || !auth.users.is_empty() || !auth.roles.is_empty() {
            auth.enabled = enabled;
            auth.revision = revision;
        }
        auth
    }

    /// All users, by name.
    pub fn users(&self) -> impl Iterator<Item = UserRecord> + '_ {
        self.users.iter().map(|(name, user)| UserRecord {
            name: name.clone(),
            password_hash: user.password_hash.clone(),
            no_password: user.no_password,
            roles: user.roles.iter().cloned().collect(),
        })
    }

    /// All roles with their permissions, by name.
    pub(crate) fn roles(&self) -> impl Iterator<Item = (String, Vec<Permission>)> + '_ {
        self.roles.iter().map(|(name, role)| (name.clone(), role.listed()))
    }

    /// Encodes the auth settings, roles and users for a snapshot, one row at a time. The callback
    /// `row` receives each row in a buffer, and must clear that buffer.
    pub(in super::super) fn write(&self, mut row: impl FnMut(AuthTable, &mut Vec<u8>)) {
        let mut out = Vec::new();
        if self.revision > FIRST_REVISION {
            out.push(u8::from(self.enabled));
            put_u64(&mut out, self.revision);
            put_bytes(&mut out, &self.secret);
            row(AuthTable::Settings, &mut out);
        }
        for (name, role) in &self.roles {
            put_bytes(&mut out, name.as_bytes());
            put_u64(&mut out, role.permissions().len() as u64);
            for ((key, range_end), kind) in role.permissions() {
                put_bytes(&mut out, key);
                put_bytes(&mut out, range_end);
                out.push(kind.number());
            }
            row(AuthTable::Roles, &mut out);
        }
        for (name, user) in &self.users {
            put_bytes(&mut out, name.as_bytes());
            put_bytes(&mut out, &user.password_hash);
            out.push(u8::from(user.no_password));
            put_u64(&mut out, user.credential);
            put_u64(&mut out, user.roles.len() as u64);
            for role in &user.roles {
                put_bytes(&mut out, role.as_bytes());
            }
            row(AuthTable::Users, &mut out);
        }
    }

    /// Reads the next row of a table.
    pub(in super::super) fn read(
        &mut self,
        table: AuthTable,
        reader: &mut Reader<'_>,
    ) -> Result<(), SnapshotError> {
        let is_valid = match table {
            AuthTable::Settings => self.read_settings(reader)?,
            AuthTable::Roles => self.read_role(reader)?,
            AuthTable::Users => self.read_user(reader)?,
        };
        if is_valid { Ok(()) } else { Err(SnapshotError::Invalid("invalid users or roles")) }
    }

    fn read_settings(&mut self, reader: &mut Reader<'_>) -> Result<bool, SnapshotError> {
        let enabled = reader.u8("enabled")?;
        let revision = reader.u64("auth revision")?;
        let secret = Bytes::copy_from_slice(reader.slice("secret")?);
        let is_valid = enabled <= 1 && self.revision == FIRST_REVISION && revision > FIRST_REVISION;
        self.enabled = enabled == 1;
        self.revision = revision;
        self.secret = secret;
        Ok(is_valid)
    }

    fn read_role(&mut self, reader: &mut Reader<'_>) -> Result<bool, SnapshotError> {
        let name = reader.text("role")?;
        let mut role = Permissions::new();
        let mut is_valid = self.roles.last_key_value().is_none_or(|(last, _)| *last < name);
        for _ in 0..reader.u64("permissions")? {
            let key = Bytes::copy_from_slice(reader.slice("key")?);
            let range_end = Bytes::copy_from_slice(reader.slice("range end")?);
            let kind = PermissionKind::numbered(reader.u8("permission")?)?;
            let range = (key, range_end);
            is_valid &= role.last_key_value().is_none_or(|(last, _)| *last < range);
            role.insert(range, kind);
        }
        self.set_role(&name, Some(role));
        Ok(is_valid)
    }

    fn read_user(&mut self, reader: &mut Reader<'_>) -> Result<bool, SnapshotError> {
        let name = reader.text("user")?;
        let password_hash = Bytes::copy_from_slice(reader.slice("password")?);
        let no_password = reader.u8("no password")?;
        let credential = reader.u64("credential")?;
        let mut user =
            User { password_hash, no_password: no_password == 1, credential, ..User::default() };
        let in_order = self.users.last_key_value().is_none_or(|(last, _)| *last < name);
        let mut is_valid = in_order && no_password <= 1 && credential <= self.revision;
        for _ in 0..reader.u64("roles")? {
            let role = reader.text("role")?;
            is_valid &= user.roles.last().is_none_or(|last| *last < role);
            user.roles.insert(role);
        }
        self.set_user(&name, Some(user));
        Ok(is_valid)
    }
}
