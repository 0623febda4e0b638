//! The log encoding of requests about users and roles. Each type of request has its own command
//! kind byte.

use bytes::Bytes;

use crate::kv::command::codec::{DecodeError, Reader, put_bytes};

use super::requests::{AuthRequest, Permission, PermissionKind};

impl PermissionKind {
    pub(in super::super) fn number(self) -> u8 {
        match self {
            Self::Read => 0,
            Self::Write => 1,
            Self::ReadWrite => 2,
        }
    }

    pub(in super::super) fn numbered(number: u8) -> Result<Self, DecodeError> {
        match number {
            0 => Ok(Self::Read),
            1 => Ok(Self::Write),
            2 => Ok(Self::ReadWrite),
            kind => Err(DecodeError::Kind { what: "permission", kind }),
        }
    }
}

/// Writes the kind and the fields of a request.
pub(in super::super) fn put_request(out: &mut Vec<u8>, request: &AuthRequest) {
    let mut put = |kind: u8, fields: &[&[u8]]| {
        out.push(kind);
        for field in fields {
            put_bytes(out, field);
        }
    };
    match request {
        AuthRequest::Enable { secret } => put(20, &[secret]),
        AuthRequest::Disable => put(21, &[]),
        AuthRequest::Status => put(22, &[]),
        AuthRequest::UserAdd { name, password_hash, no_password: false } => {
            put(23, &[name.as_bytes(), password_hash]);
        }
        AuthRequest::UserAdd { name, password_hash, no_password: true } => {
            put(24, &[name.as_bytes(), password_hash]);
        }
        AuthRequest::UserGet { name } => put(25, &[name.as_bytes()]),
        AuthRequest::UserList => put(26, &[]),
        AuthRequest::UserDelete { name } => put(27, &[name.as_bytes()]),
        AuthRequest::UserChangePassword { name, password_hash } => {
            put(28, &[name.as_bytes(), password_hash]);
        }
        AuthRequest::UserGrantRole { name, role } => put(29, &[name.as_bytes(), role.as_bytes()]),
        AuthRequest::UserRevokeRole { name, role } => put(30, &[name.as_bytes(), role.as_bytes()]),
        AuthRequest::RoleAdd { name } => put(31, &[name.as_bytes()]),
        AuthRequest::RoleGet { name } => put(32, &[name.as_bytes()]),
        AuthRequest::RoleList => put(33, &[]),
        AuthRequest::RoleDelete { name } => put(34, &[name.as_bytes()]),
        AuthRequest::RoleGrantPermission { name, permission: None } => put(35, &[name.as_bytes()]),
        AuthRequest::RoleGrantPermission { name, permission: Some(permission) } => {
            let Permission { kind, key, range_end } = permission;
            put(36, &[name.as_bytes(), key, range_end]);
            out.push(kind.number());
        }
        AuthRequest::RoleRevokePermission { name, key, range_end } => {
            put(37, &[name.as_bytes(), key, range_end]);
        }
    }
}

/// Reads a request of `kind`.
pub(in super::super) fn read_request(
    kind: u8,
    reader: &mut Reader<'_>,
) -> Result<AuthRequest, DecodeError> {
    let bytes = |reader: &mut Reader<'_>, what| -> Result<Bytes, DecodeError> {
        // Copy the bytes. These short values may live long, and a slice would keep the whole log
        // entry in memory.
        reader.slice(what).map(Bytes::copy_from_slice)
    };
    Ok(match kind {
        20 => AuthRequest::Enable { secret: bytes(reader, "secret")? },
        21 => AuthRequest::Disable,
        22 => AuthRequest::Status,
        23 | 24 => AuthRequest::UserAdd {
            name: reader.text("user")?,
            password_hash: bytes(reader, "password")?,
            no_password: kind == 24,
        },
        25 => AuthRequest::UserGet { name: reader.text("user")? },
        26 => AuthRequest::UserList,
        27 => AuthRequest::UserDelete { name: reader.text("user")? },
        28 => AuthRequest::UserChangePassword {
            name: reader.text("user")?,
            password_hash: bytes(reader, "password")?,
        },
        29 => AuthRequest::UserGrantRole { name: reader.text("user")?, role: reader.text("role")? },
        30 => {
            AuthRequest::UserRevokeRole { name: reader.text("user")?, role: reader.text("role")? }
        }
        31 => AuthRequest::RoleAdd { name: reader.text("role")? },
        32 => AuthRequest::RoleGet { name: reader.text("role")? },
        33 => AuthRequest::RoleList,
        34 => AuthRequest::RoleDelete { name: reader.text("role")? },
        35 => AuthRequest::RoleGrantPermission { name: reader.text("role")?, permission: None },
        36 => {
            let name = reader.text("role")?;
            let (key, range_end) = (bytes(reader, "key")?, bytes(reader, "range end")?);
            let kind = PermissionKind::numbered(reader.u8("permission")?)?;
            let permission = Some(Permission { kind, key, range_end });
            AuthRequest::RoleGrantPermission { name, permission }
        }
        37 => AuthRequest::RoleRevokePermission {
            name: reader.text("role")?,
            key: bytes(reader, "key")?,
            range_end: bytes(reader, "range end")?,
        },
        kind => return Err(DecodeError::Kind { what: "command", kind }),
    })
}
