//! `etcdserverpb.Auth`: logins, users, roles and permissions.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost::Message;
use tonic::Status;
use tonic::body::Body;

use crate::api::pipeline::response_body::{any, small};
use crate::handlers::{Error, Outcome, Password};
use crate::kv::{self, AuthRead, AuthRequest, AuthResponse, Permission, PermissionKind};
use crate::proto::authpb::permission::Type;
use crate::proto::{authpb, etcdserverpb as pb};

use super::context::Call;
use super::error::to_status;

/// Builds the response body for `outcome` with `message`. A large response keeps its memory
/// reservation until it has been sent.
fn respond<A, M: Message>(
    call: &Call,
    outcome: Result<Outcome<AuthResponse<A>>, Error>,
    message: impl FnOnce(Option<pb::ResponseHeader>, AuthResponse<A>) -> M,
) -> Result<Body, Status> {
    let Outcome { response, term, reservation } = outcome.map_err(to_status)?;
    let header = Some(call.context.header(response.revision, term));
    any(call.recipient(), reservation, &message(header, response))
}

fn permission(permission: authpb::Permission) -> Result<Permission, kv::Error> {
    let kind = match permission.perm_type() {
        Type::Read if permission.perm_type != 0 => return Err(kv::Error::InvalidAuthManagement),
        Type::Read => PermissionKind::Read,
        Type::Write => PermissionKind::Write,
        Type::Readwrite => PermissionKind::ReadWrite,
    };
    let authpb::Permission { key, range_end, .. } = permission;
    Ok(Permission { kind, key, range_end })
}

fn permission_message(permission: Permission) -> authpb::Permission {
    let Permission { kind, key, range_end } = permission;
    let kind = match kind {
        PermissionKind::Read => Type::Read,
        PermissionKind::Write => Type::Write,
        PermissionKind::ReadWrite => Type::Readwrite,
    };
    authpb::Permission { perm_type: kind.into(), key, range_end }
}

pub(crate) async fn enable(call: Call, body: Body) -> Result<Body, Status> {
    let pb::AuthEnableRequest {} = call.receive(body).await?;
    let outcome = call.context.server.auth_enable(&call.caller).await;
    respond(&call, outcome, |header, _| pb::AuthEnableResponse { header })
}

pub(crate) async fn disable(call: Call, body: Body) -> Result<Body, Status> {
    let pb::AuthDisableRequest {} = call.receive(body).await?;
    let outcome = call.context.server.auth_disable(&call.caller).await;
    respond(&call, outcome, |header, _| pb::AuthDisableResponse { header })
}

pub(crate) async fn status(call: Call, body: Body) -> Result<Body, Status> {
    let pb::AuthStatusRequest {} = call.receive(body).await?;
    let outcome = call.context.server.administer(&call.caller, AuthRead::status()).await;
    respond(&call, outcome, |header, status| pb::AuthStatusResponse {
        header,
        enabled: status.answer,
        auth_revision: status.auth_revision,
    })
}

pub(crate) async fn authenticate(call: Call, body: Body) -> Result<Body, Status> {
    let pb::AuthenticateRequest { name, password } = call.receive(body).await?;
    if let Some(login) = &call.login {
        login.note(&name);
    }
    let outcome = call.context.server.authenticate(&name, password, call.client).await;
    let Outcome { response: (revision, token), term, .. } = outcome.map_err(to_status)?;
    let header = Some(call.context.header(revision, term));
    Ok(small(&pb::AuthenticateResponse { header, token }))
}

pub(crate) async fn user_add(call: Call, body: Body) -> Result<Body, Status> {
    let pb::AuthUserAddRequest { name, password, options, .. } = call.receive(body).await?;
    let no_password = options.is_some_and(|options| options.no_password);
    let password = (!no_password).then_some(password);
    let outcome = call.context.server.user_add(&call.caller, name, password).await;
    respond(&call, outcome, |header, _| pb::AuthUserAddResponse { header })
}

pub(crate) async fn user_get(call: Call, body: Body) -> Result<Body, Status> {
    let pb::AuthUserGetRequest { name } = call.receive(body).await?;
    let outcome = call.context.server.administer(&call.caller, AuthRead::user(name)).await;
    respond(&call, outcome, |header, roles| pb::AuthUserGetResponse { header, roles: roles.answer })
}

pub(crate) async fn user_list(call: Call, body: Body) -> Result<Body, Status> {
    let pb::AuthUserListRequest {} = call.receive(body).await?;
    let outcome = call.context.server.administer(&call.caller, AuthRead::users()).await;
    respond(&call, outcome, |header, users| pb::AuthUserListResponse {
        header,
        users: users.answer,
    })
}

pub(crate) async fn user_delete(call: Call, body: Body) -> Result<Body, Status> {
    let pb::AuthUserDeleteRequest { name } = call.receive(body).await?;
    let change = AuthRequest::UserDelete { name };
    let outcome = call.context.server.administer(&call.caller, change).await;
    respond(&call, outcome, |header, _| pb::AuthUserDeleteResponse { header })
}

pub(crate) async fn user_change_password(call: Call, body: Body) -> Result<Body, Status> {
    let pb::AuthUserChangePasswordRequest { name, password, hashed_password } =
        call.receive(body).await?;
    let password = if password.is_empty() {
        let hash = STANDARD.decode(hashed_password);
        Password::Hashed(hash.map_err(|_| to_status(Error::NoPassword))?.into())
    } else {
        Password::Plain(password)
    };
    let outcome = call.context.server.user_change_password(&call.caller, name, password).await;
    respond(&call, outcome, |header, _| pb::AuthUserChangePasswordResponse { header })
}

pub(crate) async fn user_grant_role(call: Call, body: Body) -> Result<Body, Status> {
    let pb::AuthUserGrantRoleRequest { user: name, role } = call.receive(body).await?;
    let change = AuthRequest::UserGrantRole { name, role };
    let outcome = call.context.server.administer(&call.caller, change).await;
    respond(&call, outcome, |header, _| pb::AuthUserGrantRoleResponse { header })
}

pub(crate) async fn user_revoke_role(call: Call, body: Body) -> Result<Body, Status> {
    let pb::AuthUserRevokeRoleRequest { name, role } = call.receive(body).await?;
    let change = AuthRequest::UserRevokeRole { name, role };
    let outcome = call.context.server.administer(&call.caller, change).await;
    respond(&call, outcome, |header, _| pb::AuthUserRevokeRoleResponse { header })
}

pub(crate) async fn role_add(call: Call, body: Body) -> Result<Body, Status> {
    let pb::AuthRoleAddRequest { name } = call.receive(body).await?;
    let change = AuthRequest::RoleAdd { name };
    let outcome = call.context.server.administer(&call.caller, change).await;
    respond(&call, outcome, |header, _| pb::AuthRoleAddResponse { header })
}

pub(crate) async fn role_get(call: Call, body: Body) -> Result<Body, Status> {
    let pb::AuthRoleGetRequest { role: name } = call.receive(body).await?;
    let outcome = call.context.server.administer(&call.caller, AuthRead::role(name)).await;
    respond(&call, outcome, |header, role| pb::AuthRoleGetResponse {
        header,
        perm: role.answer.into_iter().map(permission_message).collect(),
    })
}

pub(crate) async fn role_list(call: Call, body: Body) -> Result<Body, Status> {
    let pb::AuthRoleListRequest {} = call.receive(body).await?;
    let outcome = call.context.server.administer(&call.caller, AuthRead::roles()).await;
    respond(&call, outcome, |header, roles| pb::AuthRoleListResponse {
        header,
        roles: roles.answer,
    })
}

pub(crate) async fn role_delete(call: Call, body: Body) -> Result<Body, Status> {
    let pb::AuthRoleDeleteRequest { role: name } = call.receive(body).await?;
    let change = AuthRequest::RoleDelete { name };
    let outcome = call.context.server.administer(&call.caller, change).await;
    respond(&call, outcome, |header, _| pb::AuthRoleDeleteResponse { header })
}

pub(crate) async fn role_grant_permission(call: Call, body: Body) -> Result<Body, Status> {
    let pb::AuthRoleGrantPermissionRequest { name, perm } = call.receive(body).await?;
    let permission = perm.map(permission).transpose().map_err(to_status)?;
    let change = AuthRequest::RoleGrantPermission { name, permission };
    let outcome = call.context.server.administer(&call.caller, change).await;
    respond(&call, outcome, |header, _| pb::AuthRoleGrantPermissionResponse { header })
}

pub(crate) async fn role_revoke_permission(call: Call, body: Body) -> Result<Body, Status> {
    let pb::AuthRoleRevokePermissionRequest { role: name, key, range_end } =
        call.receive(body).await?;
    let change = AuthRequest::RoleRevokePermission { name, key, range_end };
    let outcome = call.context.server.administer(&call.caller, change).await;
    respond(&call, outcome, |header, _| pb::AuthRoleRevokePermissionResponse { header })
}
